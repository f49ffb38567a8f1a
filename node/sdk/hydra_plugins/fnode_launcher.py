"""The launcher ``hydra/launcher=fnode``, which runs each combination of ``--multirun`` as a job.

Hydra imports this module in every program. So it imports `foundations`, which makes a script a job, only to launch.
This folder is a namespace package that other plug-ins share, and must not have an ``__init__.py``.
"""

from __future__ import annotations

from typing import Any, Sequence

from hydra.core.config_store import ConfigStore
from hydra.plugins.launcher import Launcher

# Other options of `fnode submit` need a plus: `+hydra.launcher.retries=2`.
_OPTIONS = "max_workers project name cpus memory gpus gpu_memory gpu_model gpu_share image timeout".split()

ConfigStore.instance().store(
    group="hydra/launcher",
    name="fnode",
    node={"_target_": f"{__name__}.FnodeLauncher", **dict.fromkeys(_OPTIONS)},
    provider="fnode",
)


class FnodeLauncher(Launcher):
    """Its configuration has the arguments of `foundations.Executor`."""

    def __init__(self, **_options: Any) -> None:
        self._setup: Sequence[Any] = ()

    def setup(self, *, hydra_context: Any, task_function: Any, config: Any) -> None:
        """Called by Hydra before `launch`."""
        self._setup = hydra_context, task_function, config

    def launch(self, job_overrides: Sequence[Sequence[str]], initial_job_idx: int) -> Sequence[Any]:
        """Runs the jobs, and returns a ``JobReturn`` for each."""
        from foundations._executor.hydra_launcher import launch

        return launch(job_overrides, initial_job_idx, *self._setup)
