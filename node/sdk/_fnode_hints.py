"""Gives hints to the tracer of a cached job, and finds out whose code is running."""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

# The tracer reads the name of a hint and its text after this start (`node/crates/tracer/src/hints.rs`).
_START = b"/proc/self/fnode-trace/"
_STANDARD_LIBRARY = ("<frozen ", os.path.dirname(os.__file__) + "/")
SDK = os.path.dirname(os.path.abspath(__file__)) + "/"
# A cached function replaces the functions of `os` to see its own inputs.
look = os.access


def hint(name: str, text: "str | bytes" = "") -> None:
    look(_START + name.encode() + b"/" + os.fsencode(text).replace(b"\0", b""), os.F_OK)


def is_installed(path: str) -> bool:
    return "-packages/" in path or path.startswith((*_STANDARD_LIBRARY, SDK))


def is_own_code(frame: "Any") -> bool:
    """Whether the project runs in this frame, or has called the function of the standard library that does."""
    while frame is not None:
        path = frame.f_code.co_filename
        if not is_installed(path):
            return True
        is_helper = path.startswith((*_STANDARD_LIBRARY, SDK + "foundations/_cache/tracing/"))
        if "-packages/" in path or not is_helper or frame.f_code.co_name == "<module>":
            return False
        frame = frame.f_back
    return False


def caller() -> "Any":
    """The frame that has called the function which calls this one. None if compiled code has, in a thread of its own."""
    return sys._getframe(1).f_back
