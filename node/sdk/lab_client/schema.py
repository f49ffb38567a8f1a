"""Descriptions of jobs and services, with the fields of contaxy. The objects of that package are accepted, too."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from typing import Any, Dict, List, Optional, Sequence, Tuple

from foundations import _console

from ._differences import also_fields, refuse

# Fields of contaxy that only describe something. They are not stored.
_DESCRIPTIONS = ("description", "icon", "metadata", "graphql_endpoint", "openapi_endpoint")
_NO_VOLUMES = "there are no volumes; use datasets, models or checkpoints"
# Fields of contaxy that are refused, with their remedies.
_REFUSED = {
    "requirements": "put a requirements.txt into the directory",
    "disabled": "deploy it when it should run",
    "is_stopped": "call stop() of the service",
    "idle_timeout": "use fnode service scale --min 0 --idle DURATION",
    "clear_volume_on_stop": _NO_VOLUMES,
    "volume_path": _NO_VOLUMES,
    "max_volume_size": _NO_VOLUMES,
    "max_container_size": "use the setting job_disk_max of the nodes",
    "min_lifetime": "leave it out",
}
_OF_JOBS = ("description", "icon", "metadata", "disabled", "requirements")
_OF_SERVICES = ("graphql_endpoint", "openapi_endpoint", "health_endpoint", "idle_timeout", "clear_volume_on_stop")


@also_fields("volume_path", "max_volume_size", "max_container_size", "min_lifetime")
@dataclass
class DeploymentCompute:
    """Resources. The maximum is reserved if it is given, and otherwise the minimum. Memory is in megabytes."""

    min_cpus: Optional[float] = None
    max_cpus: Optional[float] = None
    min_memory: Optional[int] = None
    max_memory: Optional[int] = None
    min_gpus: Optional[int] = None
    max_gpus: Optional[int] = None
    #: Only for services.
    max_replicas: Optional[int] = None


@also_fields(*_OF_JOBS, "endpoints")
@dataclass
class JobInput:
    """What a job runs: an image, a directory, or a directory in an image."""

    container_image: Optional[str] = None
    display_name: Optional[str] = None
    #: Environment variables.
    parameters: Dict[str, str] = field(default_factory=dict)
    #: The program. It replaces the entrypoint of an image.
    command: Optional[Sequence[str]] = None
    args: Optional[Sequence[str]] = None
    compute: Optional[DeploymentCompute] = None
    #: Not in ML Lab: the files of the job. Without an image and a command, Python runs its ``__main__.py``.
    directory: Optional[str] = None

    def __post_init__(self) -> None:
        if isinstance(self.compute, dict):
            self.compute = DeploymentCompute(**self.compute)


@also_fields(*_OF_JOBS, *_OF_SERVICES, "is_stopped")
@dataclass
class ServiceInput(JobInput):
    """What a service runs. Without an image, the command must listen on ``$PORT``.

    The argument ``health_endpoint``, such as ``8080/health``, names a path that answers when the server is ready.
    """

    #: The first one is the port of the server in the image, such as ``"8080"``.
    endpoints: Sequence[str] = ()
    #: Not in ML Lab: the key of a model, which is served without any code.
    model: Optional[str] = None


class ServiceUpdate(ServiceInput):
    """The fields of a service that change. The others stay as they are."""


def run_options(given: Any) -> Tuple[Optional[str], List[str], Dict[str, Any]]:
    """The directory, the command and the options of ``fnode`` that jobs and services have in common."""
    _check_fields(given)
    command, args = (_words(getattr(given, name, None)) for name in ("command", "args"))
    directory, image = getattr(given, "directory", None), getattr(given, "container_image", None)
    memory = _resource(given, "memory")
    options = {
        "image": image,
        "no_entrypoint": bool(image and command),
        "cpus": _resource(given, "cpus"),
        "memory": memory and "{}MB".format(memory),
        "gpus": _resource(given, "gpus"),
    }
    return directory and os.path.abspath(directory), command + args, options


def _check_fields(given: Any) -> None:
    for name, remedy in _REFUSED.items():
        if getattr(given, name, None) or getattr(getattr(given, "compute", None), name, None):
            refuse("The field " + name, remedy)
    for name in _DESCRIPTIONS:
        if getattr(given, name, None):
            _console.warning_once("The field {} is not stored.".format(name))


def _resource(given: Any, name: str) -> Any:
    compute = getattr(given, "compute", None)
    return getattr(compute, "max_" + name, None) or getattr(compute, "min_" + name, None) or None


def _words(words: Any) -> List[str]:
    if isinstance(words, str):
        raise TypeError("command and args are lists of words, not strings")
    return [str(word) for word in words or ()]
