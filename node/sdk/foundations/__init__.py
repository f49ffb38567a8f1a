"""Track, submit and read machine-learning jobs on an fnode cluster, with the functions of Foundations (Atlas).

The functions that log something store metrics, parameters, tags and files with the job of this process. A script or
notebook that a user starts becomes a job when it imports this package, if the daemon of the node runs. Without a job,
these functions only check their arguments.

Example::

    import foundations

    params = foundations.load_parameters()
    for step in range(params.get("steps", 3)):
        foundations.log_metric("loss", 1.0 / (step + 1), step=step)
"""

# The folders and modules of this package:
#
# - `_tracking`: metrics, parameters, tags and files that a job logs.
# - `_jobs`: submits jobs, and reads their state and results.
# - `_stages`: graphs of functions that run as one job.
# - `_sweeps`: searches for hyperparameters. `tune` has their public helpers.
# - `_executor`: `Executor`, and the adapters for joblib, Hydra and submitit.
# - `_versions`: the functions of `datasets` and `models`.
# - `_cache`: cached results of functions.
# - `_process`: makes a script or notebook a job, and records how a job ends.
# - `_client`, `_http` and `_home`: the connection to the daemon.
# - `_laptop`: the same for a machine without a node. `_system` has what Windows lacks.
# - `_program`: requests to the program `fnode`, which reads configuration files and submits directories.
# - `_config`: settings of the process.
# - `_console`, `_context`, `_errors`, `_atomic_file` and `_json_values`: used by all of these.
# - Modules without an underscore have the names from which projects for Foundations import. `testing` is for tests.

from __future__ import annotations

import os as _os

from ._stages import import_hook as _import_hook

# Type checkers read this block. It is not executed, because the import of `typing` takes longer than that of this
# module.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from . import artifacts, datasets, global_state, job_parameters, models, parameters, prototype, services
    from . import pipelines, schedules, testing, tune
    from ._cache.cached import cache
    from ._cache.files import Directory, File
    from ._config import config_manager, set_environment, set_job_resources, set_project_name
    from ._console import log_manager
    from ._errors import (
        CommandError,
        ConfigurationError,
        DaemonError,
        DaemonTimeoutError,
        FoundationsError,
        MissingPackageError,
        NoDaemonError,
        NotAvailableYetError,
        NotFoundError,
        ParametersError,
        RefusedError,
        RemoteException,
        ServiceError,
        SubmissionError,
        TrackError,
        UnknownProjectError,
    )
    from ._executor.executor import Executor
    from ._jobs.data_frames import get_metrics_for_all_jobs
    from ._jobs.deployment import Deployment, JobStatus, wait_on_deployment_set
    from ._jobs.queue import archive_jobs, cancel_queued_jobs, get_queued_jobs
    from ._jobs.results_table import get_results
    from ._jobs.submit import deploy, submit
    from ._process.end import end_job
    from ._stages.context import context_aware
    from ._stages.results import Job, JobPersister, ResultReader
    from ._stages.stage import Hyperparameter, create_stage
    from ._sweeps.handle import Sweep, Trial, get_sweep
    from ._sweeps.hyperparameters import DiscreteHyperparameter, FloatingHyperparameter, IntegerHyperparameter
    from ._checkpoints import checkpoint_complete
    from ._sweeps.reports import checkpoint_dir, report
    from ._sweeps.start import sweep
    from ._tracking.artifacts import save_artifact
    from ._tracking.metrics import log_metric, log_metrics, progress, set_tag
    from ._tracking.parameters import flatten_parameter_dictionary, load_parameters, log_param, log_params
    from ._tracking.production import track_production_metrics
    from ._tracking.samples import log_table, log_text
    from ._tracking.syncable_directory import SyncableDirectory, create_syncable_directory, set_tensorboard_logdir
    from .parameters.generate_random_parameters import generate_random_parameters

__version__ = "0.7.0"

# The public names of each module. A module is imported when one of its names is used for the first time. Short jobs are
# frequent, and would otherwise spend most of their time with imports.
_NAMES = {
    "_cache.cached": ("cache",),
    "_cache.files": ("Directory", "File"),
    "_config": ("config_manager", "set_environment", "set_job_resources", "set_project_name"),
    "_console": ("log_manager",),
    "_errors": (
        "CommandError",
        "ConfigurationError",
        "DaemonError",
        "DaemonTimeoutError",
        "FoundationsError",
        "MissingPackageError",
        "NoDaemonError",
        "NotAvailableYetError",
        "NotFoundError",
        "ParametersError",
        "RefusedError",
        "RemoteException",
        "ServiceError",
        "SubmissionError",
        "TrackError",
        "UnknownProjectError",
    ),
    "_executor.executor": ("Executor",),
    "_jobs.data_frames": ("get_metrics_for_all_jobs",),
    "_jobs.deployment": ("Deployment", "JobStatus", "wait_on_deployment_set"),
    "_jobs.queue": ("archive_jobs", "cancel_queued_jobs", "get_queued_jobs"),
    "_jobs.results_table": ("get_results",),
    "_jobs.submit": ("deploy", "submit"),
    "_process.end": ("end_job",),
    "_stages.context": ("context_aware",),
    "_stages.results": ("Job", "JobPersister", "ResultReader"),
    "_stages.stage": ("Hyperparameter", "create_stage"),
    "_sweeps.handle": ("Sweep", "Trial", "get_sweep"),
    "_sweeps.hyperparameters": ("DiscreteHyperparameter", "FloatingHyperparameter", "IntegerHyperparameter"),
    "_checkpoints": ("checkpoint_complete",),
    "_sweeps.reports": ("checkpoint_dir", "report"),
    "_sweeps.start": ("sweep",),
    "_tracking.artifacts": ("save_artifact",),
    "_tracking.metrics": ("log_metric", "log_metrics", "progress", "set_tag"),
    "_tracking.parameters": ("flatten_parameter_dictionary", "load_parameters", "log_param", "log_params"),
    "_tracking.production": ("track_production_metrics",),
    "_tracking.samples": ("log_table", "log_text"),
    "_tracking.syncable_directory": ("SyncableDirectory", "create_syncable_directory", "set_tensorboard_logdir"),
    "parameters.generate_random_parameters": ("generate_random_parameters",),
}
_MODULE_OF = {name: module for module, names in _NAMES.items() for name in names}
_PUBLIC_MODULES = (
    "artifacts",
    "datasets",
    "global_state",
    "job_parameters",
    "models",
    "parameters",
    "pipelines",
    "prototype",
    "schedules",
    "services",
    "testing",
    "tune",
)

__all__ = sorted((*_MODULE_OF, *_PUBLIC_MODULES, "__version__"))


def __getattr__(name: str) -> object:
    from importlib import import_module

    # `optuna` is not in `__all__`, because `from foundations import *` would then hide the package of that name.
    if name in _PUBLIC_MODULES or name == "optuna":
        return import_module("." + name, __name__)
    module = _MODULE_OF.get(name)
    if module is None:
        raise AttributeError("module 'foundations' has no attribute " + repr(name))
    value = getattr(import_module("." + module, __name__), name)
    # Python calls this function only for missing attributes, so the next access is fast.
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return list(__all__)


_import_hook.install()
if _os.environ.get("FNODE_TRACK"):
    from ._process import end as _end

    _end.record_submitted_job()
elif "FNODE_JOB_ID" not in _os.environ and "FNODE_WARM_SERVER" not in _os.environ:
    # The process is neither a job nor a server for warm starts.
    from ._process import start as _start

    _start.start_job_at_import()
