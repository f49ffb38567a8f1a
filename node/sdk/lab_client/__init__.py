"""The Python client of ML Lab, for an fnode cluster. ``docs/migrate/ml-lab.md`` in the repository says what differs."""

import sys

from . import _import  # noqa: F401
from ._differences import MissingModules, UnsupportedError
from .environment import Environment, FileHandler, FileInfo, __version__  # noqa: F401
from .handler.experiment_handler import Experiment, ExperimentGroup
from .handler.job_handler import Job, JobHandler, LabJobConfig
from .handler.service_handler import Service, ServiceHandler
from .schema import DeploymentCompute, JobInput, ServiceInput, ServiceUpdate

__all__ = [
    "DeploymentCompute",
    "Environment",
    "Experiment",
    "ExperimentGroup",
    "FileHandler",
    "FileInfo",
    "Job",
    "JobHandler",
    "JobInput",
    "LabJobConfig",
    "Service",
    "ServiceHandler",
    "ServiceInput",
    "ServiceUpdate",
    "UnsupportedError",
]

sys.meta_path.append(MissingModules())
