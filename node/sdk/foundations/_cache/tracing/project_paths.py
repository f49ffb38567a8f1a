"""Names files so that the names have the same meaning on every machine and in every checkout of the project."""

from __future__ import annotations

import os
from copy import copy
from functools import lru_cache

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Dict, List, Optional, Tuple

# A directory around the code that contains one of these names is the root of the project.
_ROOT_FILES = (".git", "pyproject.toml", "setup.py", "setup.cfg", "job.config.yaml", "requirements.txt")
# Number of directories around the code that are searched for them.
_SEARCHED_LEVELS = 4


class ProjectPaths:
    """The directories of the project that a function belongs to.

    :param file: the file that defines the function. It is empty for functions that are not in a file.
    :param module: the module of the function.
    """

    def __init__(self, file: str, module: str) -> None:
        # The cells of a notebook have names of files that do not exist.
        directory = os.path.dirname(os.path.abspath(file)) if file and "/ipykernel_" not in file else ""
        self._arguments: Dict[str, str] = {}
        if directory and module != "__main__":
            for _ in range(module.count(".") + (os.path.basename(file) == "__init__.py")):
                directory = os.path.dirname(directory)
        # The directory from which modules are imported.
        self.source = directory
        # The directory that contains all files of the project.
        self.root = next((parent for parent in _parents(directory) if _is_root(parent)), directory) if directory else ""

    def with_arguments(self, paths: Dict[str, List[str]]) -> ProjectPaths:
        """Returns a copy that names the files below these paths relative to them. See `CallKey.paths`."""
        project = copy(self)
        project._arguments = {
            path: f"{number}/{name}" for name, same_name in paths.items() for number, path in enumerate(same_name)
        }
        return project

    def relative(self, path: str, is_relative: bool) -> Tuple[str, str]:
        """Converts an absolute path to a base and a path relative to it.

        The base is ``project``, ``working directory``, ``NUMBER/NAME`` of an argument, or empty for other paths.

        :param is_relative: whether the program has used a path relative to the working directory.
        """
        parent = path if self._arguments else ""
        while parent:
            if parent in self._arguments:
                return self._arguments[parent], path[len(parent) + 1 :]
            parent = parent.rpartition(os.sep)[0]
        if is_relative:
            return "working directory", _relative(path, os.getcwd())
        if self.root and (path + os.sep).startswith(self.root.rstrip(os.sep) + os.sep):
            return "project", _relative(path, self.source)
        working_directory = os.getcwd()
        if path.startswith(working_directory.rstrip(os.sep) + os.sep):
            return "working directory", os.path.relpath(path, working_directory)
        return "", path

    def absolute(self, base: str, name: str, paths: Optional[Dict[str, List[str]]] = None) -> str:
        """Returns the absolute path on this machine for a result of `relative`. `paths` are those of the call."""
        if "/" in base:
            number, _, argument = base.partition("/")
            return os.path.normpath(os.path.join((paths or {})[argument][int(number)], name))
        return os.path.abspath(os.path.join(self.source, name) if base == "project" else name)


@lru_cache(maxsize=1024)
def project_of(file: str, module: str) -> ProjectPaths:
    """Returns the project of a function. See `ProjectPaths`."""
    return ProjectPaths(file, module)


def _relative(path: str, directory: str) -> str:
    is_plain = path.startswith(directory + os.sep) and os.path.normpath(path) == path
    return path[len(directory) + 1 :] if is_plain else os.path.relpath(path, directory)


def _parents(directory: str) -> List[str]:
    parents = []
    for _ in range(_SEARCHED_LEVELS):
        parents.append(directory)
        directory = os.path.dirname(directory)
    return parents


def _is_root(directory: str) -> bool:
    return directory != os.sep and any(os.path.exists(os.path.join(directory, name)) for name in _ROOT_FILES)
