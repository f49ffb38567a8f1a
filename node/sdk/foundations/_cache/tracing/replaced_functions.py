"""Records operations that have no audit event, by replacing functions of the standard library.

The replaced functions do the same as before. They are `os.stat`, `os.access`, `os.readlink`, `os.getcwd`, `os.mkdir`,
`os.path.expanduser`, the functions that read `os.environ`, and the functions that import modules by name.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Mapping

from ..code import packages
from . import untraced
from .filters import IGNORED_VARIABLE_PREFIXES, input_path, is_location_variable
from .pause import pause_tracing, paused_threads
from .trace import READS_WORKING_DIRECTORY, SET_BY_CALL, recording_traces, traces_by_thread

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Iterator, Optional, Tuple

# Modules that look for files to import a module or to read its metadata. Imported modules are recorded in another way.
IMPORT_MODULES = frozenset(
    "importlib._bootstrap_external _frozen_importlib_external importlib.metadata importlib_metadata "
    "pkg_resources".split()
)
# Modules of the standard library that read files and variables for their callers.
_FORWARDING_MODULES = frozenset(
    "os collections collections.abc _collections_abc genericpath posixpath pathlib pathlib._local pathlib._abc string "
    "configparser functools contextlib".split()
)
# These packages look for dozens of others, and no two colleagues have the same ones.
_PROBING_PACKAGES = frozenset("torch transformers accelerate huggingface_hub datasets sentence_transformers".split())
_COPY_FUNCTIONS = frozenset("copy copy2 copyfile copymode copystat _samefile _stat".split())


def install() -> None:
    """Replaces all functions. Call this once per process."""
    _replace_os_in_path_modules()
    _replace_os_functions()
    _replace_expanduser()
    _replace_environment(os.environ)
    _replace_import_functions()


class _TracedOs:
    """Stands for the module `os` in `pathlib` and `genericpath`, and records which files they check."""

    def __getattr__(self, name: str) -> Any:
        return getattr(os, name)

    def stat(self, path: Any, *arguments: Any, **options: Any) -> Any:
        """Does the same as `os.stat`."""
        if traces_by_thread and threading.get_ident() not in paused_threads and not isinstance(path, int):
            frame: Any = sys._getframe(1)
            function = frame.f_code.co_name
            # Other functions, such as `exists`, do not return the size or the time of the file.
            returns_details = function in ("getsize", "getmtime", "getctime") or (
                function == "stat" and frame.f_back.f_globals.get("__name__", "") not in _FORWARDING_MODULES
            )
            record_stat(path, returns_details, function in ("getmtime", "getctime"))
        return untraced.plain_stat(path, *arguments, **options)


def record_stat(path: Any, returns_details: bool, returns_only_time: bool = False) -> None:
    """Records that the program checks a file.

    :param returns_details: whether the program gets the size and the times of the file. Then its content counts.
    """
    try:
        location = input_path(path)
    except (TypeError, ValueError):
        return
    if location is None:
        return
    absolute, is_relative = location
    if not returns_details and _is_copying() and untraced.kind_of(absolute) != "directory":
        # A copy replaces its target. It does not matter whether the target was there.
        return
    # A package may take what it has derived from the file out of a cache of its own.
    is_read = untraced.kind_of(absolute) == "file" and (
        returns_details or _calling_package() in ("datasets", "fsspec", "joblib")
    )
    for trace in recording_traces():
        trace.record_check(absolute, is_relative)
        if returns_details:
            was_only_time = trace.timed_files.get(absolute, (False, False))[1]
            trace.timed_files[absolute] = (is_relative, returns_only_time or was_only_time)
        if is_read:
            trace.record_read(absolute, is_relative)


def _is_copying() -> bool:
    """Returns whether `shutil` checks a file to copy it."""
    for frame in _frames():
        module = frame.f_globals.get("__name__")
        if module != __name__ and module not in _FORWARDING_MODULES:
            return module == "shutil" and frame.f_code.co_name in _COPY_FUNCTIONS
    return False


def _calling_package() -> Optional[str]:
    """Returns the package of the function that reads a file or a variable. None is the project."""
    for frame in _frames():
        package = packages.of_code(frame.f_code.co_filename, frame.f_globals.get("__name__"))
        if package != packages.OWN and frame.f_globals.get("__name__") not in _FORWARDING_MODULES:
            return package
    return packages.PYTHON


def _frames() -> Iterator[Any]:
    frame: Any = sys._getframe(2)
    while frame is not None:
        yield frame
        frame = frame.f_back


def _replace_os_in_path_modules() -> None:
    import genericpath
    import pathlib

    traced_os = _TracedOs()
    for module in (genericpath, pathlib, sys.modules.get("pathlib._local")):
        if module is not None and getattr(module, "os", None) is os:
            module.os = traced_os  # type: ignore[attr-defined]
    accessor = getattr(pathlib, "_NormalAccessor", None)
    if accessor is not None:
        # Before Python 3.11, `pathlib` stores the functions of `os` in this class.
        accessor.stat = staticmethod(traced_os.stat)


def _replace_os_functions() -> None:
    import pathlib

    _replace_os_function("readlink", _on_readlink)
    _replace_os_function("stat", _on_stat)
    _replace_os_function("access", _on_access)
    _replace_os_function("getcwd", _on_getcwd)
    _replace_os_function("mkdir", _on_mkdir)
    accessor = getattr(pathlib, "_NormalAccessor", None)
    if accessor is not None and hasattr(accessor, "readlink"):
        accessor.readlink = staticmethod(os.readlink)


def _replace_os_function(name: str, record: Callable[..., None]) -> None:
    """Replaces a function of `os`. `record` is called with the result and the arguments."""
    import functools

    original = getattr(os, name)

    @functools.wraps(original)
    def traced(*arguments: Any, **options: Any) -> Any:
        result = original(*arguments, **options)
        if traces_by_thread and threading.get_ident() not in paused_threads and not options:
            try:
                record(result, *arguments)
            except (TypeError, ValueError, OSError):
                # The argument is the number of an open file, and not a path.
                return result
        return result

    for supported in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks, os.supports_effective_ids):
        if original in supported:
            supported.add(traced)
    setattr(os, name, traced)


def _replace_expanduser() -> None:
    """Libraries for tables pass each path to this function first. So its directory is watched, wherever it is."""
    import functools

    original = os.path.expanduser

    @functools.wraps(original)
    def expanduser(path: Any) -> Any:
        expanded = original(path)
        for trace in recording_traces():
            if _calling_package() in (None, "polars", "pyarrow", "pandas"):
                trace.native.name([os.fsdecode(expanded)])
                trace.native.search(os.path.abspath(os.fsdecode(expanded)))
        return expanded

    os.path.expanduser = expanduser


def _input_path_untraced(path: Any) -> Optional[Tuple[str, bool]]:
    # `input_path` may read links itself.
    with pause_tracing():
        return input_path(path)


def _on_readlink(target: Any, path: Any) -> None:
    location = _input_path_untraced(path)
    # Packages resolve the paths of their own files.
    if location is not None and not (sys.prefix + os.sep).startswith(location[0] + os.sep):
        absolute, is_relative = location
        for trace in recording_traces():
            trace.record_link(absolute, is_relative, os.fsdecode(target))


def _on_stat(info: Any, path: Any) -> None:
    if sys._getframe(2).f_globals.get("__name__", "") not in IMPORT_MODULES and not isinstance(path, int):
        record_stat(path, packages.of_code(sys._getframe(2).f_code.co_filename, None) is None)


def _on_access(is_allowed: bool, path: Any, mode: int) -> None:
    location = _input_path_untraced(path)
    if location is not None:
        absolute, is_relative = location
        for trace in recording_traces():
            trace.access_checks.setdefault((absolute, mode), (is_relative, is_allowed))


def _on_mkdir(_: None, path: Any, *mode: int) -> None:
    location = _input_path_untraced(path)
    if location is not None:
        for trace in recording_traces():
            trace.native.touch(location[0])


def _on_getcwd(directory: str) -> None:
    frame = sys._getframe(2)
    # Since Python 3.12, `Path.cwd` calls another method of `pathlib`, which calls `os.getcwd`.
    functions = [caller.f_code.co_name for caller in (frame, frame.f_back) if caller is not None]
    if "cwd" in functions or packages.of_code(frame.f_code.co_filename, None) is None:
        for trace in recording_traces():
            trace.flags.add(READS_WORKING_DIRECTORY)


# The original function that converts the name of a variable to bytes.
_encode_key: Any = None


def _replace_environment(environment: Any) -> None:
    """Replaces two functions of `os.environ`: each access encodes the name, and a loop over all names decodes them."""
    global _encode_key
    _encode_key, decode_key = environment.encodekey, environment.decodekey

    def encode(key: Any) -> Any:
        if traces_by_thread and threading.get_ident() not in paused_threads and isinstance(key, (str, bytes)):
            _record_variable(key)
        return _encode_key(key)

    def decode(key: Any) -> Any:
        name = decode_key(key)
        for trace in recording_traces():
            trace.listed_variables.add(name)
        return name

    environment.encodekey, environment.decodekey = encode, decode


def _record_variable(key: Any) -> None:
    name = os.fsdecode(key)
    if is_location_variable(name):
        value = _current_value(key)
        for trace in recording_traces() if not name.startswith(IGNORED_VARIABLE_PREFIXES) else ():
            trace.location_variables[name] = value
        return
    # The method of `os.environ` that was called.
    method = sys._getframe(2)
    default = _default_argument(method.f_back)
    traces = [trace for trace in recording_traces() if (name, default) not in trace.variable_defaults]
    if not traces:
        return
    is_set = method.f_code.co_name in ("__setitem__", "__delitem__")
    if is_set or _calling_package() is None:
        value = _current_value(key)
        for trace in traces:
            trace.variable_defaults.add((name, default))
            variables = trace.copied_variables if name in trace.listed_variables else trace.variables
            if name not in trace.variables and name not in trace.copied_variables:
                variables[name] = SET_BY_CALL if is_set else value
                if value and variables is trace.variables:
                    trace.native.name([value])


def _current_value(key: Any) -> Optional[str]:
    value = os.environ._data.get(_encode_key(key))  # type: ignore[attr-defined]
    return None if value is None else os.fsdecode(value)


def _default_argument(frame: Any) -> Optional[str]:
    """Returns the default that the program has passed to `os.environ.get`, if it is a string."""
    if frame is None or frame.f_code is not Mapping.get.__code__:
        return None
    default = frame.f_locals.get("default")
    return default if type(default) is str else None


def _record_search(name: str) -> None:
    for trace in recording_traces():
        callers = (frame.f_globals.get("__name__", "").partition(".")[0] for frame in _frames())
        if (
            next((caller for caller in callers if caller not in ("importlib", packages.OWN)), "")
            not in _PROBING_PACKAGES
        ):
            trace.searched_modules.add(name)


def _replace_import_functions() -> None:
    """Replaces the functions behind `importlib.import_module` and `importlib.util.find_spec`."""
    import importlib
    import importlib.util

    bootstrap: Any = importlib._bootstrap  # type: ignore[attr-defined]
    original_import = bootstrap._gcd_import

    def import_module(name: str, package: Any = None, level: int = 0) -> Any:
        try:
            module = original_import(name, package, level)
        except ImportError:
            _record_search(name)
            raise
        if traces_by_thread:
            full_name = getattr(module, "__name__", name)
            module_package = packages.of_module(full_name)
            for trace in recording_traces():
                if module_package not in (packages.PYTHON, packages.OWN):
                    trace.native.start()
                if module_package is None:
                    trace.imported_modules.add(full_name)
                else:
                    trace.packages.add(module_package)
        return module

    bootstrap._gcd_import = import_module
    util: Any = importlib.util
    original_find_spec = util._find_spec

    def find_spec(name: str, *arguments: Any) -> Any:
        _record_search(name)
        return original_find_spec(name, *arguments)

    util._find_spec = find_spec
