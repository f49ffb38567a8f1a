"""Finds files and variables that a call may have read without any event that Python reports.

Some libraries read files with their own system calls, which Python's audit hooks cannot see. So a file counts if a
string in the code or in the arguments is its name. This can add files that the call did not read. They cause an
unnecessary computation, but never an outdated result.
"""

from __future__ import annotations

import os
import re
import sys

from ..code import packages
from . import untraced
from .filters import VARIABLE_NAME, input_path, is_location_variable, is_system_path, variable_names_in_file

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Dict, Iterable, List

    from ..key import CallKey
    from .project_paths import ProjectPaths
    from .trace import Trace

_NATIVE_READERS = frozenset(
    "polars pyarrow h5py tables duckdb safetensors lightgbm xgboost catboost cv2 netCDF4 rasterio soundfile torchaudio "
    "torchvision av decord lmdb tensorflow fastparquet pyogrio fiona pysam".split()
)
# Longer strings are no file names.
_NAME_LENGTH_MAX = 500
_SUFFIX_LENGTH_MAX = len(".safetensors")
# Maximum number of directories that are searched, and of strings that are tried in all but the working directory.
_DIRECTORIES_MAX = 50
_STRINGS_MAX = 5000
# Maximum number of variables, and of files that are searched for their names.
_VARIABLES_MAX = 1000
_SEARCHED_FILES_MAX = 100
# Characters that are rare in file names. Strings with one of them are usually texts or patterns.
_NOT_IN_NAMES = frozenset("\0\n\t{}%<>|*?\"'")
# A file as a table in SQL: `read_csv('a.csv')` or `FROM 'a.csv'`. Or a database: `ATTACH 'a.db'`.
_SQL_PATH = re.compile(r"\b(?:read_\w+\s*\(|(?:from|join|attach|database)\s)\s*'([^'\n]+)'", re.IGNORECASE)
# SQLite opens a second database without an event.
_SQL_ATTACH = re.compile(r"\battach\s+(?:database\b|['?:])", re.IGNORECASE)
# Ways to start workers that are new processes and report nothing. `joblib.Parallel` uses one by default.
_START_METHODS = frozenset(("spawn", "forkserver"))


def paths_in_sql(query: str) -> List[str]:
    """Returns the files that a query of polars or DuckDB reads as tables."""
    return _SQL_PATH.findall(query)


def may_read_unseen(key: CallKey) -> bool:
    """Returns whether a call uses a library or workers that open files without an event in this process."""
    code = key.code_digest
    return (
        not _NATIVE_READERS.isdisjoint(key.packages)
        or ("joblib" in key.packages and "Parallel" in code.identifiers)
        or not _START_METHODS.isdisjoint(code.strings)
        or any(map(_SQL_ATTACH.search, code.strings))
    )


def add_library_path(trace: Trace, text: str, functions: List[str]) -> None:
    """Adds a file, a directory or a glob pattern that a library is about to open.

    :param functions: the running functions of the library. Their names say whether it reads or writes.
    """
    location = input_path(text)
    if location is None:
        return
    path, is_relative = location
    if any(name.startswith(("write_", "sink_")) for name in functions):
        trace.record_write(path)
        trace.created_files[path] = is_relative
    elif any(name.startswith(("read_", "scan_", "dataset")) for name in functions):
        directory = path
        while set(directory) & set("*?[") and untraced.kind_of(directory) == "nothing":
            directory = os.path.dirname(directory)
        if untraced.kind_of(directory) != "directory":
            trace.record_read(directory, is_relative)
            return
        pattern = os.path.join("**", "*") if directory == path else os.path.relpath(path, directory)
        names = untraced.glob(directory, pattern)
        trace.glob_results.setdefault((directory, pattern), (is_relative, names))
        for name in names:
            if untraced.kind_of(os.path.join(directory, name)) == "file":
                trace.record_read(os.path.join(directory, name), is_relative)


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


def find_files_in_arguments(key: CallKey) -> List[str]:
    """Returns the existing files that strings name in the lists, dicts and objects among the arguments."""
    names = set()
    for index in key.objects().arguments:
        for value in index:
            content = value if isinstance(value, (dict, list, tuple, set)) else getattr(value, "__dict__", None)
            if isinstance(content, (dict, list, tuple, set)):
                items = dict.values(content) if isinstance(content, dict) else content
                names.update(item for item in items if type(item) is str and "." in item[-_SUFFIX_LENGTH_MAX:-1])
    paths = [os.path.abspath(name) for name in names if untraced.kind_of(name) == "file"]
    return [path for path in paths if not is_system_path(path)]


def find_named_files(strings: Iterable[str], key: CallKey, project: ProjectPaths) -> List[str]:
    """Returns the existing files that these strings name.

    A path can consist of several strings: ``ROOT / "data" / "a.csv"``.
    """
    strings = [name for text in strings for name in (text, *paths_in_sql(text))]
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
