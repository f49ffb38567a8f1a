"""Files in memory, which forked processes share. Only Linux has them.

The Pythons of conda and uv are built for an old C library, and so lack `os.memfd_create`. The C library with which they
run has that function.
"""

from __future__ import annotations

import functools
import os

from .pause import pause_tracing

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Callable

_MFD_CLOEXEC = 1


@functools.lru_cache(maxsize=None)
def creator() -> Callable[[str], int] | None:
    """The function that makes such a file and returns its descriptor, if this system has one."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create
    try:
        with pause_tracing():
            import ctypes

            of_library = ctypes.CDLL(None, use_errno=True).memfd_create
    except (AttributeError, ImportError, OSError, TypeError):
        return None

    def create(name: str) -> int:
        descriptor: int = of_library(name.encode(), _MFD_CLOEXEC)
        if descriptor < 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))
        return descriptor

    return create
