"""Finds what a call may have read without an event of Python or the kernel: the state of files, variables and modules.

They count if a string in the code or in the arguments is their name. This can cause an unnecessary computation, but
never an outdated result.
"""

from __future__ import annotations

import os
import sys

from ..code import packages
from . import untraced
from .filters import VARIABLE_NAME, is_location_variable, is_system_path, variable_names_in_file

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Dict, Iterable, List

    from ..key import CallKey
    from .project_paths import ProjectPaths
    from .trace import Trace

# Longer strings are no file names.
_NAME_LENGTH_MAX = 500
# Maximum number of directories that are searched, and of strings that are tried in all but the working directory.
_DIRECTORIES_MAX = 50
_STRINGS_MAX = 5000
# Maximum number of variables, and of files that are searched for their names.
_VARIABLES_MAX = 1000
_SEARCHED_FILES_MAX = 100
# Characters that are rare in file names. Strings with one of them are usually texts or patterns.
_NOT_IN_NAMES = frozenset("\0\n\t{}%<>|*?\"'")


def add_imported_modules(trace: Trace, key: CallKey) -> None:
    """Adds all modules of the project, if the call may have imported modules without an event."""
    if key.code_digest.imports_by_name:
        for name, module in list(sys.modules.items()):
            path = getattr(module, "__file__", None)
            if name != "__main__" and path and packages.of_module(name) is None:
                # The file counts, and not the module, because the call may have changed the module's globals.
                trace.imported_files.add((os.path.abspath(path), False))


def add_copied_variables(trace: Trace, strings: Iterable[str]) -> None:
    """Adds the variables that the call may have read from a copy of the environment.

    Their names, or the beginning of their names, must be in the code or in a file that the call has read.
    """
    if trace.copies_environment:
        names = {name for text in strings if len(text) < _NAME_LENGTH_MAX for name in VARIABLE_NAME.findall(text)}
        for path in list(trace.read_files)[:_SEARCHED_FILES_MAX]:
            names.update(variable_names_in_file(path))
        prefixes = sorted(name for name in names if not is_location_variable(name))
        trace.variable_prefixes.update(prefixes[:_VARIABLES_MAX])


def add_checked_files(trace: Trace, strings: Iterable[str], key: CallKey, project: ProjectPaths) -> None:
    """Adds files whose size, time or permissions the call may have read without an event.

    These are files that the code or the arguments name, and files in directories that the call has listed.
    """
    if not key.code_digest.reads_file_state:
        return
    for path in find_named_files(strings, key, project):
        trace.record_read(path, False)
    for text in strings:
        is_name = 0 < len(text) < _NAME_LENGTH_MAX and ("." in text[1:-1] or os.sep in text[:-1])
        if is_name and not set(text) & _NOT_IN_NAMES:
            path = os.path.abspath(text)
            if untraced.kind_of(path) == "nothing":
                trace.record_check(path, not os.path.isabs(text))
    for directory, (is_relative, names) in sorted(trace.listed_directories.items()):
        for name in names:
            path = os.path.join(directory, name)
            if untraced.kind_of(path) == "file":
                trace.record_read(path, is_relative)
                trace.timed_files.setdefault(path, (is_relative, False))


def find_named_files(strings: Iterable[str], key: CallKey, project: ProjectPaths) -> List[str]:
    """Returns the existing files that these strings name.

    A path can consist of several strings: ``ROOT / "data" / "a.csv"``.
    """
    names = {text for text in strings if 0 < len(text) < _NAME_LENGTH_MAX and "\0" not in text and "\n" not in text}
    sorted_names = sorted(names)
    argument_paths = [path for paths in key.paths.values() for path in paths]
    directories = list(dict.fromkeys([os.getcwd(), project.source, *argument_paths]))
    files: Dict[str, None] = {}
    # The loop also visits the directories that it adds.
    for directory in directories:
        for name in sorted_names if directory == directories[0] else sorted_names[:_STRINGS_MAX]:
            path = os.path.abspath(os.path.join(directory, name))
            kind = untraced.kind_of(path) if path not in files else "nothing"
            if kind == "file" and not is_system_path(path) and not path.endswith((".py", ".pyc")):
                files[path] = None
            elif (
                kind == "directory"
                and path not in directories
                and len(directories) < _DIRECTORIES_MAX
                and name not in (".", "..")
            ):
                directories.append(path)
    return list(files)
