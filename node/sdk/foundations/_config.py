"""Values that a process sets for the jobs that it submits, and `config_manager`, which user code reads and writes.

The program ``fnode`` reads the configuration files. It is only started if there is one.
"""

from __future__ import annotations

import os
from contextvars import ContextVar

from ._errors import brief

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Optional, Sequence

_VARIABLE = "FOUNDATIONS_"
# Environments that need no file.
_BUILT_IN = ("local", "scheduler")
# The program has the same limit.
_GPUS_MAX = 256


class ConfigManager:
    """Settings by key. Values that were set come first, then added files, then ``FOUNDATIONS_<KEY>`` variables.

    Example::

        >>> import foundations
        >>> foundations.config_manager["log_level"] = "ERROR"
        >>> foundations.config_manager["log_level"]
        'ERROR'
        >>> foundations.config_manager.reset()
    """

    def __init__(self) -> None:
        self._set: Dict[str, Any] = {}
        self._read: Dict[str, Any] = {}

    def __getitem__(self, key: str) -> Any:
        return self.config()[key]

    def __setitem__(self, key: str, value: Any) -> None:
        self._set[key] = value

    def __contains__(self, key: str) -> bool:
        return key in self.config()

    def get(self, key: str, default: Any = None) -> Any:
        """The value of a key, or `default`."""
        return self.config().get(key, default)

    def config(self) -> Dict[str, Any]:
        """All settings. The variable ``FOUNDATIONS_LOG_LEVEL`` has the keys ``LOG_LEVEL`` and ``log_level``."""
        merged: Dict[str, Any] = {}
        for name, value in os.environ.items():
            if name.startswith(_VARIABLE) and len(name) > len(_VARIABLE):
                merged[name[len(_VARIABLE) :]] = merged[name[len(_VARIABLE) :].lower()] = value
        merged.update(self._read)
        merged.update(self._set)
        return merged

    def add_config_path(self, path: str) -> None:
        """Reads a YAML file with settings. They replace those of files that were added before.

        :raises ConfigurationError: the file does not exist or is invalid. The text has the file and the line.
        """
        self._read.update(_read("read-config", os.fspath(path)))

    def reset(self) -> None:
        """Removes all values that were set or read."""
        self._set.clear()
        self._read.clear()


config_manager = ConfigManager()

_project_name: Optional[str] = None
_resources: Dict[str, Any] = {}
# The setting ``default_project``, by the content of its file. Each request to a node needs it.
_default_projects: Dict[bytes, Optional[str]] = {}
_is_reading_default = ContextVar("is_reading_default", default=False)


def set_project_name(project_name: str = "default") -> None:
    """Sets the project of the jobs that this process submits. Arguments and job.config.yaml have precedence.

    A script that is started by hand is itself a job. It belongs to this project if the name is written in quotes.

    Example::

        >>> import foundations
        >>> foundations.set_project_name("mnist")
    """
    global _project_name
    _project_name = project_name
    _warn_if_too_late(project_name)


def _warn_if_too_late(name: str) -> None:
    """The project of a script that is itself a job was chosen when the script imported this package."""
    from . import _console
    from ._process import end

    current = os.environ.get("FNODE_PROJECT")
    if end.has_own_job() and current and current != name:
        _console.warning_once(
            "this script is a job of project `{}` since it imported foundations; to have it in `{}`, call "
            "set_project_name with the name in quotes, or set FOUNDATIONS_PROJECT_NAME before".format(current, name)
        )


def project_name() -> Optional[str]:
    """The project from `set_project_name`, or None."""
    return _project_name


def default_project() -> Optional[str]:
    """The setting ``default_project``, or None. The program has the same rule for the jobs that it submits.

    :raises ConfigurationError: the file has this key, and is invalid.
    """
    name = os.environ.get("FOUNDATIONS_DEFAULT_PROJECT")
    path = None if name else find_execution_config()
    if path is None:
        return name or None
    with open(path, "rb") as file:
        content = file.read()
    # A laptop asks a node to read the file, and that request needs a project too.
    if content not in _default_projects and not _is_reading_default.get():
        before = _is_reading_default.set(True)
        try:
            _default_projects[content] = _default_project_in(path, content)
        finally:
            _is_reading_default.reset(before)
    return _default_projects.get(content)


def _default_project_in(path: str, content: bytes) -> Optional[str]:
    if b"default_project" not in content.replace(b"\0", b""):
        return None
    name = _read("read-config", path).get("default_project")
    return str(name) if name else None


def set_job_resources(num_gpus: int = 0, ram: Optional[float] = None) -> None:
    """Sets the requirements of the jobs that this process submits. Arguments and job.config.yaml have precedence.

    :param num_gpus: the number of GPUs.
    :param ram: the memory in gigabytes (10**9 bytes), or None for no requirement.
    :raises ValueError: a value is invalid. Nothing changes then.

    Example::

        >>> import foundations
        >>> foundations.set_job_resources(num_gpus=0, ram=2)
    """
    values = job_values(None, num_gpus, ram)
    _resources.clear()
    _resources.update(values)


def process_values() -> Dict[str, Any]:
    """The values of `set_project_name` and `set_job_resources`."""
    return dict(job_values(_project_name, None, None), **_resources)


def job_values(project_name: Optional[str], num_gpus: Optional[int], ram: Optional[float]) -> Dict[str, Any]:
    """The values that are not None, in the format of the program.

    :raises ValueError: a value is invalid.
    """
    values: Dict[str, Any] = {}
    if project_name is not None:
        values["project_name"] = str(project_name)
    if num_gpus is not None:
        values["num_gpus"] = _check_gpus(num_gpus)
    if ram is not None:
        values["ram"] = _check_ram(ram)
    return values


def _check_gpus(num_gpus: Any) -> int:
    # Integers of numpy are also accepted, because searches create them.
    index = getattr(type(num_gpus), "__index__", None)
    count = -1 if index is None or isinstance(num_gpus, bool) else index(num_gpus)
    if not 0 <= count <= _GPUS_MAX:
        message = "Invalid GPU quantity {!r}: give a whole number from 0 to {}".format(num_gpus, _GPUS_MAX)
        raise ValueError(brief(message))
    return count


def _check_ram(ram: Any) -> float:
    if getattr(type(ram), "__index__", None) is not None and not isinstance(ram, bool):
        ram = int(ram)
    if isinstance(ram, bool) or not isinstance(ram, (int, float)) or not 0 < ram < float("inf"):
        raise ValueError(brief("Invalid RAM quantity {!r}: give gigabytes above 0".format(ram)))
    return ram


def set_environment(environment_name: str) -> None:
    """Reads ``<name>.config.yaml`` in the folder ``config`` of the working directory or of ``~/.foundations``.

    `local` and `scheduler` need no file.

    :raises ValueError: the environment does not exist.

    Example::

        >>> import foundations
        >>> foundations.set_environment("local")
    """
    path = _find(environment_name, ("config", os.path.join("config", "submission")))
    if path is not None:
        config_manager.add_config_path(path)
    elif environment_name not in _BUILT_IN:
        raise ValueError(
            "No environment {} found, please set a valid deployment environment with foundations.set_environment".format(
                environment_name
            )
        )


def foundations_home() -> str:
    """The directory with the configurations of the user: `FOUNDATIONS_HOME`, or ``~/.foundations``."""
    return os.path.expanduser(os.environ.get("FOUNDATIONS_HOME") or "~/.foundations")


def find_execution_config() -> Optional[str]:
    """The path of the configuration for scripts that are started by hand, or None."""
    return _find("default", (os.path.join("config", "execution"),))


def _find(name: str, folders: Sequence[str]) -> Optional[str]:
    """The path of a configuration, or None. It is searched in the working directory, then in `foundations_home`."""
    if os.sep in name:
        return None
    for base in (os.curdir, foundations_home()):
        for folder in folders:
            path = os.path.join(base, folder, name + ".config.yaml")
            if os.path.isfile(path):
                return path
    return None


def end_points(path: str) -> Dict[str, str]:
    """The URLs of object stores in a configuration file, with the keys ``archive`` and ``cache_store``.

    :raises ConfigurationError: the file is invalid. The text has the file and the line.
    """
    return _read("object-stores", path)


def process_end_points() -> Dict[str, str]:
    """The URLs of object stores in `config_manager`. Other values with these keys are ignored."""
    settings = config_manager.config()
    found = {}
    for name, section, key in (
        ("archive", "results_config", "archive_end_point"),
        ("cache_store", "cache_config", "end_point"),
    ):
        entries = settings.get(section)
        url = entries.get(key) if isinstance(entries, dict) else None
        if isinstance(url, str):
            found[name] = url
    return found


def has_parallel_stages(directory: str) -> bool:
    """Whether the ``job.config.yaml`` in a directory contains ``parallel_stages: true``.

    :raises ConfigurationError: the file is invalid. The text has the file and the line.
    """
    return os.path.lexists(os.path.join(directory, "job.config.yaml")) and _read("parallel-stages", directory)


def _read(name: str, path: str) -> Any:
    from . import _program
    from ._errors import ConfigurationError, SubmissionError

    try:
        return _program.request(name, path)
    except SubmissionError as error:
        raise ConfigurationError("cannot read {}: {}".format(path, error)) from None
