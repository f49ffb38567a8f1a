"""Descriptions of jobs and services, with the fields of contaxy. The objects of that package are accepted, too."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from typing import Any, Dict, List, Optional, Sequence, Tuple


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


@dataclass
class ServiceInput(JobInput):
    """What a service runs. Without an image, the command must listen on ``$PORT``."""

    #: The first one is the port of the server in the image, such as ``"8080"``.
    endpoints: Sequence[str] = ()
    #: Not in ML Lab: the key of a model, which is served without any code.
    model: Optional[str] = None


class ServiceUpdate(ServiceInput):
    """The fields of a service that change. The others stay as they are."""


def run_options(given: Any) -> Tuple[Optional[str], List[str], Dict[str, Any]]:
    """The directory, the command and the options of ``fnode`` that jobs and services have in common."""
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


def _resource(given: Any, name: str) -> Any:
    compute = getattr(given, "compute", None)
    return getattr(compute, "max_" + name, None) or getattr(compute, "min_" + name, None) or None


def _words(words: Any) -> List[str]:
    if isinstance(words, str):
        raise TypeError("command and args are lists of words, not strings")
    return [str(word) for word in words or ()]
