"""The standard streams of ``fnode run``, as in ``input.rs`` of ``node/crates/client/src/submit``."""

from __future__ import annotations

import os
import re
import select
import shutil
import stat
import sys
from typing import BinaryIO, Iterable, Iterator

# As in `node/crates/exec/src/log_marks.rs`.
_TO_ERRORS, _TO_OUTPUT = b"\x1b[10;10;010m", b"\x1b[10;010;10m"
_MARK = re.compile(b"(%s|%s)" % (re.escape(_TO_ERRORS), re.escape(_TO_OUTPUT)))


def are_apart() -> bool:
    """Whether standard output and standard error lead to different files. On Windows, all pipes have the inode 0."""
    output, errors = os.fstat(1), os.fstat(2)
    return not os.path.samestat(output, errors) or not (output.st_ino or os.isatty(1) and os.isatty(2))


def has_input() -> bool:
    """Whether standard input is a file or a pipe that has bytes now. A pipe of ssh or of a CI system stays idle."""
    try:
        status = os.fstat(0)
    except OSError:
        return False
    if stat.S_ISREG(status.st_mode):
        return status.st_size > os.lseek(0, 0, os.SEEK_CUR)
    if not stat.S_ISFIFO(status.st_mode) and not stat.S_ISSOCK(status.st_mode):
        return False
    if sys.platform == "win32":
        import _winapi
        import msvcrt

        try:
            return bool(_winapi.PeekNamedPipe(msvcrt.get_osfhandle(0))[0])
        except BrokenPipeError:
            return False
    return bool(select.select([0], [], [], 0)[0] and sys.stdin.buffer.peek(1))  # type: ignore[union-attr]


def copy_input(copy: BinaryIO) -> None:
    """A file keeps its position, so ``while read …; do fnode run …; done <list`` still gets its other lines."""
    position = os.lseek(0, 0, os.SEEK_CUR) if stat.S_ISREG(os.fstat(0).st_mode) else None
    shutil.copyfileobj(sys.stdin.buffer, copy)
    if position is not None:
        os.lseek(0, position, os.SEEK_SET)


def split(log: Iterable[bytes]) -> Iterator[tuple[bool, bytes]]:
    """The pieces of a log without its marks, each with whether it belongs to standard error."""
    held, is_error = b"", False
    for piece in log:
        *parts, held = _MARK.split(held + piece)
        for text, mark in zip(parts[::2], parts[1::2]):
            yield is_error, text
            is_error = mark == _TO_ERRORS
        start = held.rfind(_TO_ERRORS[:1])
        is_cut = start >= 0 and any(mark.startswith(held[start:]) for mark in (_TO_ERRORS, _TO_OUTPUT))
        yield is_error, held[:start] if is_cut else held
        held = held[start:] if is_cut else b""
    yield is_error, held
