"""Runs a script for Weights & Biases as a trial: ``python -m foundations.wandb_trial train.py --lr=0.1``.

``wandb.config`` gets the parameters of the trial, and the numbers of ``wandb.log`` become its metrics. The package
wandb must be installed. It sends nothing, unless the job has the variable ``WANDB_MODE``. Trials of Python functions
get the same without this program.
"""

from __future__ import annotations

import os
import sys

from ._json_values import is_single, scalar
from ._sweeps import reports
from ._sweeps.after_import import after_import
from ._tracking.metrics import log_metrics
from ._tracking.parameters import load_parameters

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Mapping


def connect(wandb: Any) -> None:
    """Changes ``wandb.init``, so that its runs belong to this trial.

    :param wandb: the module.
    """
    original, params = (getattr(wandb, "init", None), load_parameters(log_parameters=False))
    if original is None:
        return

    def init(*args: Any, **kwargs: Any) -> Any:
        if "WANDB_MODE" not in os.environ:
            kwargs["mode"] = "disabled"
        run = original(*args, **kwargs)
        if not isinstance(run.log, _Log):
            run.log = wandb.log = _Log(run.log)
        _accept_normal_exit(type(run))
        # As in a sweep of W&B, the script cannot replace these values with its defaults.
        values = {name: _merged(run.config.get(name), value) for name, value in params.items()}
        run.config.update_locked(values, user="sweep", _allow_val_change=True)
        return run

    wandb.init = init


def _merged(default: Any, value: Any) -> Any:
    """Nested parameters keep the other keys of the script's default."""
    if not (isinstance(default, dict) and isinstance(value, dict)):
        return value
    return {**default, **{name: _merged(default.get(name), inner) for name, inner in value.items()}}


def _accept_normal_exit(run_class: Any) -> None:
    """A pruned trial ends with ``SystemExit(0)``. ``with wandb.init():`` would print it and fail the run."""
    original = getattr(run_class, "__exit__", None)
    if original is None or original.__module__ == __name__:
        return

    def leave(run: Any, kind: Any, error: Any, traceback: Any) -> Any:
        if isinstance(error, SystemExit) and error.code in (0, None):
            original(run, None, None, None)
            return False
        return original(run, kind, error, traceback)

    run_class.__exit__ = leave


class _Log:
    """Replaces ``run.log``. As in W&B's Hyperband, a step is one logged value of the objective."""

    def __init__(self, original: Any) -> None:
        self._original = original
        self._steps = 0

    def __call__(self, data: Mapping[str, Any], *args: Any, **kwargs: Any) -> None:
        metrics = _metrics(data, "")
        if isinstance(metrics.get(reports.objective_name()), (int, float)):
            self._steps += 1
            reports.report(self._steps, {reports.objective_name(): metrics.pop(reports.objective_name())})
        log_metrics(metrics)
        self._original(data, *args, **kwargs)


def _metrics(data: Mapping[str, Any], prefix: str) -> Dict[str, Any]:
    """The numbers and strings in the data, without images, tables and the like. W&B joins nested names with dots."""
    metrics: Dict[str, Any] = {}
    for name, value in data.items():
        if isinstance(value, dict):
            metrics.update(_metrics(value, "{}{}.".format(prefix, name)))
        elif is_single(value) and not str(name).startswith("system/"):
            metrics[prefix + str(name)] = scalar(value)
    return metrics


def main() -> None:
    """Runs the script in the first argument, with the other arguments."""
    import runpy

    if len(sys.argv) < 2:
        sys.exit("no script is given; write: python -m foundations.wandb_trial SCRIPT [ARGUMENTS]")
    del sys.argv[0]
    # As with `python SCRIPT`, `__file__` stays valid when the script changes its directory.
    script = os.path.abspath(sys.argv[0])
    sys.path[0] = os.path.dirname(script)
    after_import("wandb", connect)
    runpy.run_path(script, run_name="__main__")


if __name__ == "__main__":
    main()
