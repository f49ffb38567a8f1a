"""Replaces files atomically. Other processes see the old file or the new one, but never an incomplete one."""

from __future__ import annotations

import os
from contextlib import contextmanager

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterator


@contextmanager
def atomic_file(path: str, mode: str = "wb") -> Iterator[Any]:
    """Opens a temporary file for writing. It replaces `path` if the ``with`` block ends without an exception."""
    # It is in the same directory, because a file cannot be renamed to another file system.
    temporary = os.path.join(os.path.dirname(path), ".{}.{}.part".format(os.path.basename(path), os.getpid()))
    try:
        with open(temporary, mode, encoding=None if "b" in mode else "utf-8") as file:
            yield file
        os.replace(temporary, path)
    except BaseException:
        remove_file(temporary)
        raise


def open_private(path: str, flags: int) -> int:
    """An `opener` for a file that other accounts may not read. In a job, only its user can fetch such a file."""
    return os.open(path, flags, 0o600)


def is_temporary(name: str) -> bool:
    """Whether a file with this name can be one of `atomic_file`. The node does not store such files with a job."""
    return name.startswith(".") and name.endswith(".part")


def remove_file(path: str) -> None:
    """Removes a file if this is possible."""
    try:
        os.remove(path)
    except OSError:
        return
