"""Changes the writers of the packages tensorboard and tensorboardX. The node reads their files, but only in the
directories of the job, and they may keep values in memory for minutes.
"""

from __future__ import annotations

import functools
import os
from typing import Any, BinaryIO

from .. import _console
from .._sweeps.reports import _untraced
from .media import is_inside, is_inside_job


def connect(module: Any) -> None:
    """Changes the class `RecordWriter` of the module. Both packages keep its file in the attribute ``_writer``."""
    original = module.RecordWriter.__init__

    @functools.wraps(original)
    def init(self: Any, *args: Any, **kwargs: Any) -> None:
        original(self, *args, **kwargs)
        file = getattr(self, "_writer", None)
        path = getattr(self, "path", None) or getattr(file, "filename", None) or getattr(file, "name", None)
        if isinstance(path, (str, bytes, os.PathLike)) and "FNODE_TRACK" in os.environ:
            self._writer = _untraced(_EventFile, file, os.fsdecode(path))

    module.RecordWriter.__init__ = init


class _EventFile:
    """Writes without a buffer. A file outside of the job's directories gets a copy in its temporary directory."""

    def __init__(self, file: Any, path: str) -> None:
        self._file = file
        temporary = os.path.join(os.path.dirname(os.environ["FNODE_TRACK"]), ".fnode-tmp")
        self._is_inside = "://" not in path and (is_inside_job(path) or is_inside(path, temporary))
        self._copy: BinaryIO | None = None
        if not self._is_inside and "tfevents" in os.path.basename(path):
            copy = temporary + "/tensorboard" + os.path.abspath("/" + path if "://" in path else path)
            try:
                os.makedirs(os.path.dirname(copy), exist_ok=True)
                self._copy = open(copy, "wb", buffering=0)  # noqa: SIM115
            except OSError as error:
                self._give_up(error)

    def write(self, data: bytes) -> None:
        self._file.write(data)
        if self._is_inside:
            self._file.flush()
        elif self._copy is not None:
            try:
                self._copy.write(data)
            except OSError as error:
                self._give_up(error)

    def close(self) -> None:
        self._file.close()
        if self._copy is not None:
            self._copy.close()
            self._copy = None

    def _give_up(self, error: OSError) -> None:
        self._copy = None
        _console.warning_once(f"The job gets no more values of TensorBoard, because they cannot be copied: {error}")

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_file"), name)
