"""Runs Optuna studies on the cluster. Only the argument ``storage`` of a study changes.

Example::

    import foundations, optuna

    def objective(trial):
        return (trial.suggest_float("x", -10, 10) - 2) ** 2

    study = optuna.create_study(storage=foundations.optuna.Storage())
    study.optimize(objective, n_trials=100)
"""

# The modules of this folder import Optuna only in their functions:
#
# - `_journal`: reads and appends the entries of a journal of the cluster.
# - `_replay`: what the entries mean. It adds owners, lost trials and budgets to the journal format of Optuna.
# - `_storage`: the storage for Optuna.
# - `_optimize`: replaces the loop of `Study.optimize`, and runs trials in this process.
# - `_distribute`: runs trials as jobs. `_trial_job` is the program of these jobs.
# - `__main__`: the commands ``list``, ``export`` and ``delete``.

from ._journal import JournalChangedError
from ._storage import Storage

__all__ = ["JournalChangedError", "Storage"]
