"""Changes of the whole process: environment variables, the working directory, `sys.path`, and settings of libraries."""

from __future__ import annotations

import contextlib
import os
import sys
import time

from ..._secrets import is_secret
from ..code import library_settings
from ..storage.container import NotStorableError
from ..tracing.pause import pause_tracing

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterator, Optional, Tuple

    from ..tracing.project_paths import ProjectPaths

# Kinds of effects. They are stored in cache entries.
VARIABLE, DIRECTORY, PATH, SETTINGS = "environment", "working directory", "sys.path", "settings"
# Variables of this package. They only configure it.
# torch sets the last one to a directory of the user whenever it needs it.
_OWN_PREFIXES = ("FNODE_", "FOUNDATIONS_", "TORCHINDUCTOR_CACHE_DIR")


class ProcessState:
    """The state of the process before a call. Create it before the call."""

    def __init__(self) -> None:
        self._variables = _read_variables()
        self._directory = self._directory_after_call = _working_directory()
        self._settings = library_settings.read_all()
        self._path = list(sys.path)

    @contextlib.contextmanager
    def in_original_directory(self) -> Iterator[None]:
        """Enters the working directory from before the call, so that relative paths mean the same as in the call."""
        self._directory_after_call = _working_directory()
        if self._directory_after_call == self._directory:
            yield
            return
        os.chdir(self._directory)
        try:
            yield
        finally:
            os.chdir(self._directory_after_call)

    def effects(self, project: ProjectPaths) -> Iterator[Tuple[Any, ...]]:
        """Yields what has changed since the call began.

        :raises NotStorableError: the call has set a variable that looks like a secret.
        """
        variables = _read_variables()
        for name in sorted(variables.keys() | self._variables.keys()):
            if variables.get(name) != self._variables.get(name) and not name.startswith(_OWN_PREFIXES):
                if name in variables and is_secret(name, variables[name]):
                    raise NotStorableError(
                        "the function sets the environment variable {}, which looks like a secret".format(name)
                    )
                yield (VARIABLE, name, variables.get(name))
        for position, entry in enumerate(sys.path):
            if entry not in self._path:
                yield (PATH, position, project.relative(entry, False) if os.path.isabs(entry) else entry)
        if self._directory_after_call != self._directory:
            yield (DIRECTORY, *project.relative(self._directory_after_call, False))
        for name, settings in library_settings.changes_since(self._settings):
            yield (SETTINGS, name, settings)


def _read_variables() -> Dict[str, str]:
    with pause_tracing():
        return dict(os.environ)


def _working_directory() -> str:
    try:
        return os.getcwd()
    except OSError:
        # It was deleted.
        return ""


def set_variable(name: str, value: Optional[str]) -> None:
    """Sets an environment variable, or deletes it if the value is None."""
    if value is not None:
        os.environ[name] = value
    elif name in os.environ:
        del os.environ[name]
    if name == "TZ" and hasattr(time, "tzset"):
        time.tzset()


def add_to_path(position: int, entry: str) -> None:
    """Adds a directory to `sys.path`, if it is not there already."""
    if entry not in sys.path:
        sys.path.insert(position, entry)


def change_directory(path: str) -> None:
    """Changes the working directory. The directory is created if necessary, because the call may have created it."""
    os.makedirs(path, exist_ok=True)
    os.chdir(path)
