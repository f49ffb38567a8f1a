"""The job that this process belongs to. The node describes it with environment variables."""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Callable, List

# Each of these functions clears what one module remembers about the job.
_forgetters: List[Callable[[], None]] = []


def call_between_jobs(function: Callable[[], None]) -> Callable[[], None]:
    """A decorator that makes `forget_job` call the function."""
    _forgetters.append(function)
    return function


def forget_job() -> None:
    """Clears everything that this process remembers about its job. The environment variables must change separately."""
    for function in _forgetters:
        function()


def job_id() -> str | None:
    """The id of the job, or None if this process belongs to no job."""
    return os.environ.get("FNODE_JOB_ID") or None


def project_name() -> str | None:
    """The project of the job, or None if this process belongs to no job."""
    return os.environ.get("FNODE_PROJECT") or os.environ.get("FOUNDATIONS_PROJECT_NAME") or None


def user_name() -> str:
    """The user who submitted the job. Outside of a job, the user who runs this process."""
    for name in ("FNODE_USER", "FOUNDATIONS_USER", "USER", "LOGNAME"):
        if os.environ.get(name):
            return os.environ[name]
    return "default"


def artifacts_dir() -> str | None:
    """The directory whose files the node stores with the job, or None. It is outside of the job's working directory."""
    return os.environ.get("FNODE_ARTIFACTS_DIR") or None
