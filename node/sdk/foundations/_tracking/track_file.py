"""The track file of a job. Each line is a JSON array, and its first element is the type of the line.

The node reads the file. Its format is documented in ``node/crates/metrics/src/line.rs``. Each call of this package
writes its lines with one system call to a file in append mode. Lines of several threads and processes therefore do not
mix, and a process that is killed loses no line whose call had returned.
"""

from __future__ import annotations

import errno
import os

from .._context import call_between_jobs
from .._errors import TrackError
from .._system import OPEN_FLAGS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Callable, Optional

# Maximum length of a line in bytes, including its end. The node skips longer lines.
LINE_MAX = 64 << 10

# The track file of this process's job. None until the first line.
open_file: Optional[TrackFile] = None
# Starts a new job when a value is logged after `foundations.end_job`.
start_next_job: Optional[Callable[[], None]] = None


class TrackFile:
    """An open track file. It stays open until the process ends, and forked children can use it."""

    __slots__ = ("path", "has_curves", "_descriptor", "_is_line_incomplete")

    def __init__(self, path: str) -> None:
        self.path = path
        # All processes of a distributed training on one node share the file, and the first one speaks for them.
        self.has_curves = "FNODE_NODES" not in os.environ or os.environ.get("LOCAL_RANK", "0") == "0"
        self._descriptor = _open(path)
        self._is_line_incomplete = False

    def write(self, lines: bytes) -> None:
        """Appends complete lines.

        :raises TrackError: the file does not contain all of them, for example because the disk is full.
        """
        if self._is_line_incomplete:
            # Ends the incomplete line, so that it does not destroy the next one.
            lines = b"\n" + lines
        try:
            written = os.write(self._descriptor, lines)
        except OSError as error:
            if error.errno != errno.EBADF:
                raise _track_error(self.path, error) from error
            # The program has closed all descriptors, as daemons do.
            self._descriptor = _open(self.path)
            written = os.write(self._descriptor, lines)
        self._is_line_incomplete = written != len(lines)
        if self._is_line_incomplete:
            raise _track_error(self.path, OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)))

    def close(self) -> None:
        """Closes the file."""
        try:
            os.close(self._descriptor)
        except OSError:
            # The program has already closed it.
            return


def current() -> Optional[TrackFile]:
    """The track file of this process's job, or None if the process belongs to no job."""
    global open_file
    if open_file is None:
        if start_next_job is not None and "FNODE_TRACK" not in os.environ:
            start_next_job()
        path = os.environ.get("FNODE_TRACK")
        if path:
            open_file = TrackFile(path)
    return open_file


@call_between_jobs
def close() -> None:
    """Closes the track file. The next call of `current` opens that of the job in the environment variables."""
    global open_file
    if open_file is not None:
        open_file.close()
        open_file = None


def encode_line(*values: str) -> bytes:
    """A line from the JSON text of its values. Characters that are not valid Unicode are replaced."""
    line = "[" + ",".join(values) + "]\n"
    # All readers of a job see its parameters, its tags and its exception.
    if values[0] in ('"p"', '"h"', '"P"', '"t"', '"e"'):
        from .._secrets import credential_in, masked

        is_named_text = values[0] != '"e"' and len(values) > 2 and values[2].startswith('"')
        credential = credential_in(values[1].rpartition(".")[2], values[2][1:-1]) if is_named_text else None
        if credential:
            value = '"' + values[2][1:-1].replace(credential, "*" * len(credential)) + '"'
            line = "[" + ",".join([*values[:2], value, *values[3:]]) + "]\n"
        line = masked(line)
    return line.encode("utf-8", "replace")


def check_length(line: bytes, name: str, remedy: str) -> None:
    """Checks that the node can read the line.

    :raises ValueError: the line is too long. The message contains `name` and `remedy`.
    """
    if len(line) > LINE_MAX:
        text = "{} needs {} bytes, but a line of the track file has at most {}; {}"
        raise ValueError(text.format(name, len(line), LINE_MAX, remedy))


def _open(path: str) -> int:
    try:
        return os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | OPEN_FLAGS, 0o600)
    except OSError as error:
        raise _track_error(path, error) from error


def _track_error(path: str, error: OSError) -> TrackError:
    return TrackError(error.errno, "cannot write {}: {}; the value is not stored".format(path, error.strerror))
