"""Shares the records of a trace between a process and the processes that it forks.

Each of them appends its new records to a file in memory, and can add those of the others to its own trace.
"""

from __future__ import annotations

import marshal
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterator, Tuple

_LENGTH_BYTES = 4


class SharedFile:
    """The records of all processes, in the order in which they were made."""

    def __init__(self, descriptor: int) -> None:
        import fcntl

        self._descriptor = descriptor
        # Without this flag, processes that write at the same time overwrite each other's records.
        fcntl.fcntl(self._descriptor, fcntl.F_SETFL, os.O_APPEND)
        self._read_bytes = 0
        self._is_open = True

    def append(self, field: str, key: Any, value: Any = None) -> None:
        """Tells the other processes of a new element in a field of the trace."""
        if self._is_open:
            data = marshal.dumps((os.getpid(), field, _plain(key), _plain(value)))
            os.write(self._descriptor, len(data).to_bytes(_LENGTH_BYTES, "little") + data)

    def new_records(self) -> Iterator[Tuple[str, Any, Any]]:
        """Yields the field, the key and the value of what other processes have appended since the last time."""
        # Threads may do this at the same time. A record that is added twice does no harm.
        position = self._read_bytes
        while self._is_open:
            length = int.from_bytes(os.pread(self._descriptor, _LENGTH_BYTES, position), "little")
            data = os.pread(self._descriptor, length, position + _LENGTH_BYTES)
            if not data or len(data) < length:
                return
            process, field, key, value = marshal.loads(data)
            if process != os.getpid():
                yield field, key, value
            position = self._read_bytes = position + _LENGTH_BYTES + length

    def close(self) -> None:
        """Ends the sharing for this process."""
        self._is_open = False
        os.close(self._descriptor)


def _plain(value: Any) -> Any:
    """Converts subclasses of `str`, such as members of an enum, which `marshal` refuses."""
    if type(value) is tuple:
        return tuple(map(_plain, value))
    return str.__str__(value) if isinstance(value, str) else value


class SharedSet(set):  # type: ignore[type-arg]
    """A field of a trace that appends its new elements to the file."""

    def __init__(self, elements: Any, field: str, file: SharedFile) -> None:
        super().__init__(elements)
        self._field, self._file = field, file

    def add(self, element: Any) -> None:
        if element not in self:
            super().add(element)
            self._file.append(self._field, element)

    def update(self, *collections: Any) -> None:
        for collection in collections:
            for element in collection:
                self.add(element)

    def receive(self, element: Any, _: Any) -> None:
        """Adds a record of another process."""
        super().add(element)


class SharedDict(dict):  # type: ignore[type-arg]
    """A field of a trace that appends its new entries to the file."""

    def __init__(self, entries: Any, field: str, file: SharedFile) -> None:
        super().__init__(entries)
        self._field, self._file = field, file

    def __setitem__(self, key: Any, value: Any) -> None:
        if key not in self or self[key] != value:
            super().__setitem__(key, value)
            self._file.append(self._field, key, value)

    def setdefault(self, key: Any, value: Any = None) -> Any:
        if key not in self:
            self[key] = value
        return self[key]

    def receive(self, key: Any, value: Any) -> None:
        """Adds a record of another process, unless this one has its own."""
        super().setdefault(key, value)
