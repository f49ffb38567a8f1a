"""`foundations.Executor`: calls of functions as jobs. ``docs/design/executor.md`` in the repository explains it.

The side that submits:

- `executor.py` has the public class. `pool.py` has its futures and threads, and `watch.py` follows their jobs.
- `submitter.py` sends calls as an array. `arguments.py` stores large values, and `pickling.py` finds them.
  Functions travel by `_functions`.

These modules reach the node only through `_client` and `_program.request`, so they also work without a local node.

`worker.py` is the program of the jobs. `outcome.py` is the way back. `joblib_backend.py` and `hydra_launcher.py` are
adapters. The one for submitit is `foundations_contrib._submitit`.
"""
