"""The one way in which functions travel to jobs: for the executor, stages, sweeps and Optuna.

A job runs the set-up of the script, and then gets the caller's values of the globals that the function can reach.
``docs/design/functions.md`` in the repository explains it.

| caller                                        | job                                                  |
| --------------------------------------------- | ---------------------------------------------------- |
| `sending.py` finds the values                 | `receiving.py` sets them                             |
| `pickler.py` pickles functions and classes    | `rebuild.py` has what these pickles call             |
| `project.py` and `source.py` read the files   | `script.py` runs the set-up, also for `child.py`     |

`libraries.py` has random generators and settings, for both sides. Jobs can be short, so their modules import little.
Sweeps are stored for years. So all functions that a pickle names keep their names and arguments.
"""

# The node knows by this variable that a job runs a sent function.
FORMAT_VARIABLE = "FOUNDATIONS_CALL_FORMAT"
FORMAT_OPTION = f"--env={FORMAT_VARIABLE}=2"
