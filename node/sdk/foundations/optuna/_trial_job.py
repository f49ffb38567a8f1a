"""The program of a job that runs one trial: ``python -m foundations.optuna._trial_job``."""

from __future__ import annotations

import os
from typing import Any

from .._functions import script
from .._sweeps import shipping
from .._tracking.metrics import log_metric, set_tag
from .._tracking.parameters import log_param
from ._optimize import FIRST_VARIABLE, fill_slot, seeded_per_trial

# Maximum number of characters of an exception that the caller of `optimize` sees. The log of the job has all.
_ERROR_MAX = 1000


def main() -> None:
    """Fills the slot with the index of this job."""
    if script.is_repetition:
        raise SystemExit("a second process cannot run the same trial of Optuna; give Lightning strategy='ddp_spawn'")
    slot = int(os.environ["FNODE_ARRAY_INDEX"])
    _, run, study, objective, catch = shipping.receive(int(os.environ.get(FIRST_VARIABLE, 0)) + slot - 1)
    storage = study._storage
    # The caller of `optimize` searches for lost trials, so that not every job asks for all others.
    storage._next_search = float("inf")
    study._thread_local.in_optimize_loop = True
    try:
        trial = fill_slot(study, run, slot, seeded_per_trial(study.sampler, objective), catch)
    except Exception as error:
        reason = " ".join("{}: {}".format(type(error).__name__, error).split())[:_ERROR_MAX]
        storage._stop_run(run, "a trial raised {}; see fnode logs {}".format(reason, os.environ["FNODE_JOB_ID"]))
        raise
    if study._stop_flag:
        storage._stop_run(run)
    if trial is not None:
        _record(trial)


def _record(trial: Any) -> None:
    """Shows the trial in the record of the job."""
    set_tag("trial", str(trial.number))
    set_tag("trial_state", trial.state.name.lower())
    for name, value in trial.params.items():
        log_param(name, value if isinstance(value, (int, float)) else str(value))
    values = trial.values or []
    for index, value in enumerate(values):
        log_metric("value" if len(values) == 1 else "value_{}".format(index), value)


if __name__ == "__main__":
    main()
