"""Runs a script for Weights & Biases as a trial: ``python -m foundations.wandb_trial train.py --lr=0.1``.

A node connects the package wandb in every Python process of a job, so this program is only needed on nodes of earlier
releases. With it, ``wandb.config`` also gets the parameters of a file that the project has brought.
"""

from __future__ import annotations

import os
import sys

from ._sweeps.after_import import after_import

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def connect(wandb: Any) -> None:
    """Changes ``wandb.init``, so that its runs belong to this trial.

    :param wandb: the module.
    """
    from ._loggers import wandb_calls

    wandb_calls.connect(wandb, reads_own_file=True)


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
