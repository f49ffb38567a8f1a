"""Tells the tracer of a cached job which variables and which modification times Python reads.

Neither read is a system call. Without these hints, all variables would count, and the times of all examined files.
"""

import os
import posix
import sys

from _fnode_hints import SDK, caller, hint, is_installed, is_own_code

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_OF_MAPPING = ("os", "collections.abc", "_collections_abc")
_OF_PATHS = vars(os.path)
_TIMES = ("st_mtime", "st_mtime_ns", "st_ctime", "st_ctime_ns")
# A change of these changes the time of a path, or that of its last change.
_OTHER_FIELDS = ("st_mode", "st_nlink", "st_ino", "st_uid", "st_gid")
# They use a time to tell whether their own copy of a file is current, or give it to a copy.
_USE_NO_TIME = frozenset(
    "importlib._bootstrap_external _frozen_importlib_external zipimport linecache py_compile compileall shutil "
    "importlib.metadata importlib_metadata".split()
)
# These functions of the C library are not replaced for whoever asks a library for them by name.
_UNSEEN_SYMBOLS = ("getenv", "secure_getenv", "environ", "__environ")

# Whether the job's own code has read each variable and the time of each inode.
_variables: "dict[bytes, bool]" = {}
_times: "dict[int, bool]" = {}
# The instructions that go through all variables. They also fetch each value.
_walks: "set[tuple[Any, int]]" = set()


def _outside_of_mapping(frame: "Any") -> "Any":
    while frame is not None and frame.f_globals.get("__name__") in _OF_MAPPING:
        frame = frame.f_back
    return frame


def _report_read(name: "Any", frame: "Any") -> None:
    if not isinstance(name, bytes) or _variables.get(name):
        return
    frame = _outside_of_mapping(frame)
    if frame is None or (frame.f_code, frame.f_lasti) not in _walks:
        is_own = is_own_code(frame)
        if _variables.get(name) is not is_own:
            hint("own-variable" if is_own else "variable", name[:200] + b"*" if len(name) > 200 else name)
            _variables[name] = is_own


def report_walk(frame: "Any") -> None:
    frame = _outside_of_mapping(frame)
    if frame is None:
        hint("walk", "compiled code")
        return
    instruction = (frame.f_code, frame.f_lasti)
    if instruction in _walks:
        return
    # A comprehension has a frame of its own in some versions of Python.
    while frame.f_code.co_name in ("<genexpr>", "<dictcomp>", "<listcomp>", "<setcomp>") and frame.f_back is not None:
        frame = frame.f_back
    # Our own package masks secrets, and hands the variables to other processes.
    if not frame.f_code.co_filename.startswith(SDK):
        hint("walk", f"{frame.f_code.co_filename}:{frame.f_code.co_name}")
    _walks.add(instruction)


def _reading(method: "Any") -> "Any":
    def read(self: "Any", name: "Any", *default: "Any") -> "Any":
        _report_read(name, caller())
        return method(self, name, *default)

    return read


def _walking(method: "Any") -> "Any":
    def walk(self: "Any", *arguments: "Any") -> "Any":
        report_walk(caller())
        return method(self, *arguments)

    return walk


class _Variables(dict):  # type: ignore[type-arg]
    """The dictionary behind `os.environ` and `os.environb`."""

    def __reduce__(self) -> "Any":
        report_walk(caller())
        return dict, (dict(self),)


def _report_time(status: "Any", frame: "Any") -> None:
    if frame is not None and (
        frame.f_globals.get("__name__") in _USE_NO_TIME or frame.f_code.co_filename.startswith(SDK)
    ):
        return
    is_own, inode = is_own_code(frame), tuple.__getitem__(status, 1)
    if _times.get(inode) not in (True, is_own):
        hint("own-time" if is_own else "time", str(inode))
        _times[inode] = is_own


def _time(field: "Any") -> property:
    def read(status: "Any") -> "Any":
        _report_time(status, caller())
        return field.__get__(status)

    return property(read)


def _other_field(field: "Any") -> property:
    """Libraries read these to learn the type of a path, which counts anyway."""

    def read(status: "Any") -> "Any":
        frame = sys._getframe().f_back
        # `realpath` asks for each folder of each path, and a look at its code would be an audit event.
        if frame is not None and frame.f_globals is not _OF_PATHS and not is_installed(frame.f_code.co_filename):
            hint("attributes", str(tuple.__getitem__(status, 1)))
        return field.__get__(status)

    return property(read)


def _all_fields(method: "Any") -> "Any":
    def read(status: "Any", *arguments: "Any") -> "Any":
        _report_time(status, caller())
        return method(status, *arguments)

    return read


def _field_by_index(status: "Any", index: "Any") -> "Any":
    if isinstance(index, slice) or index in (8, 9, -1, -2):
        _report_time(status, caller())
    return tuple.__getitem__(status, index)


def on_library(event: str, arguments: "tuple[Any, ...]", frame: "Any") -> None:
    """For the audit events about compiled libraries. One with RTLD_DEEPBIND gets the real `getenv`."""
    if event == "ctypes.dlopen":
        is_unseen = (frame.f_locals.get("mode") or 0) & getattr(os, "RTLD_DEEPBIND", 0)
    elif event == "import":
        is_unseen = arguments[1] is not None and sys.getdlopenflags() & getattr(os, "RTLD_DEEPBIND", 0)
    else:
        is_unseen = arguments[1] in _UNSEEN_SYMBOLS
    if is_unseen:
        hint("walk", "a library that finds the variables itself")


def begin() -> None:
    for name in ("__getitem__", "__delitem__", "__contains__", "get", "pop", "setdefault"):
        setattr(_Variables, name, _reading(getattr(dict, name)))
    for name in ("__iter__", "__repr__", "__eq__", "copy", "items", "keys", "values", "popitem"):
        setattr(_Variables, name, _walking(getattr(dict, name)))
    mappings: Any = (os.environ, os.environb)
    mappings[0]._data = mappings[1]._data = posix.environ = _Variables(posix.environ)
    try:
        for name in _TIMES:
            setattr(os.stat_result, name, _time(getattr(os.stat_result, name)))
        for name in _OTHER_FIELDS:
            setattr(os.stat_result, name, _other_field(getattr(os.stat_result, name)))
        for name in ("__iter__", "__repr__", "__eq__", "__ne__"):
            setattr(os.stat_result, name, _all_fields(getattr(os.stat_result, name)))
        os.stat_result.__getitem__ = _field_by_index  # type: ignore[method-assign]
    except TypeError:
        # The tracer then takes this Python for any other program.
        return
    hint("python")
