"""Receives the kernel's events for the files in single directories. `directory_watch.py` uses it.

fanotify says whether this process has caused an event. Without privileges it needs Linux 5.13, and many containers and
network file systems refuse it. Such directories get inotify, which reports the same events without the process.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Hashable, Iterator
from typing import Any, NamedTuple

from . import memory_file

# Both interfaces use the same bits.
READ, MODIFIED, CLOSED_WRITABLE, OPENED = 0x1, 0x2, 0x8, 0x20
MOVED_AWAY, MOVED_HERE, CREATED, REMOVED = 0x40, 0x80, 0x100, 0x200
WATCH_REMOVED, OVERFLOW, OF_DIRECTORY = 0x400, 0x4000, 0x4000_0000
CHANGES = MODIFIED | MOVED_AWAY | MOVED_HERE | CREATED | REMOVED
_EVENTS = READ | CLOSED_WRITABLE | OPENED | CHANGES | WATCH_REMOVED
# FAN_CLOEXEC, FAN_NONBLOCK and FAN_REPORT_DFID_NAME.
_FANOTIFY_FLAGS = 0x1 | 0x2 | 0xC00
_FAN_MARK_ADD, _FAN_EVENT_ON_CHILD = 0x1, 0x0800_0000
_AT_FDCWD, _AT_SYMLINK_FOLLOW = -100, 0x400
_HANDLE_BYTES_MAX = 128
# Length, mask, process, file system, and the length of the directory's handle. Its type and its bytes follow.
_FANOTIFY_EVENT = struct.Struct("=I4xQ4xi4xQI")
# Watch, mask, and the length of the name.
_INOTIFY_EVENT = struct.Struct("=iI4xI")
_READ_BYTES = 1 << 16


class Event(NamedTuple):
    """What has happened to a file. fanotify merges the events that wait in its queue, so their order is lost."""

    directory: Hashable
    # Empty for the directory itself.
    name: str
    mask: int
    # Whether this process has caused it. None if that is unknown.
    is_own: bool | None


class FileEvents:
    """The queues of the kernel.

    :raises OSError: the system has none.
    """

    def __init__(self) -> None:
        try:
            import ctypes
        except ImportError:
            raise OSError("this Python lacks the module ctypes") from None
        self._ctypes = ctypes
        self._libc: Any = ctypes.CDLL(None, use_errno=True)
        if not hasattr(self._libc, "inotify_init1") or not memory_file.creator():
            raise OSError("only Linux reports them")
        self._fanotify: int = self._libc.fanotify_init(_FANOTIFY_FLAGS, os.O_RDONLY)
        self._inotify = -1

    def add(self, directory: str) -> Hashable:
        """Watches a directory. Returns the value that its events have as `directory`."""
        path, ctypes, libc = os.fsencode(directory), self._ctypes, self._libc
        if self._fanotify >= 0:
            handle = ctypes.create_string_buffer(struct.pack("=I", _HANDLE_BYTES_MAX), 8 + _HANDLE_BYTES_MAX)
            mount, mask = ctypes.c_int(), ctypes.c_uint64(_EVENTS | OF_DIRECTORY | _FAN_EVENT_ON_CHILD)
            has_handle = libc.name_to_handle_at(_AT_FDCWD, path, handle, ctypes.byref(mount), _AT_SYMLINK_FOLLOW) == 0
            if has_handle and libc.fanotify_mark(self._fanotify, _FAN_MARK_ADD, mask, _AT_FDCWD, path) == 0:
                # Some C libraries report only the lower half of the file system's id.
                system = os.statvfs(path).f_fsid & 0xFFFF_FFFF
                return system, handle.raw[4 : 8 + struct.unpack_from("=I", handle)[0]]
        if self._inotify < 0:
            self._inotify = self._checked(libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
        return self._checked(libc.inotify_add_watch(self._inotify, path, _EVENTS))

    def _checked(self, result: int) -> int:
        import errno

        if result >= 0:
            return result
        code = self._ctypes.get_errno()
        limit = {errno.ENOSPC: "watches", errno.EMFILE: "instances"}.get(code)
        raise OSError(code, f"the setting fs.inotify.max_user_{limit} is too low" if limit else os.strerror(code))

    def read(self) -> Iterator[Event]:
        """Yields the events that wait."""
        own = os.getpid()
        for data in _blocks(self._fanotify):
            start = 0
            while start < len(data):
                # The event for an overflow is shorter.
                head = data[start : start + _FANOTIFY_EVENT.size].ljust(_FANOTIFY_EVENT.size, b"\0")
                length, mask, process, system, handle_bytes = _FANOTIFY_EVENT.unpack(head)
                rest = data[start + _FANOTIFY_EVENT.size : start + length]
                directory = (system & 0xFFFF_FFFF, rest[: 4 + handle_bytes])
                yield Event(directory, _name(rest[4 + handle_bytes :]), mask, process == own)
                start += length
        for data in _blocks(self._inotify):
            start = 0
            while start < len(data):
                watch, mask, length = _INOTIFY_EVENT.unpack_from(data, start)
                start += _INOTIFY_EVENT.size + length
                yield Event(watch, _name(data[start - length : start]), mask, None)

    def close(self) -> None:
        """Ends all watches. The kernel needs some milliseconds for this."""
        descriptors, self._fanotify, self._inotify = (self._fanotify, self._inotify), -1, -1
        for descriptor in descriptors:
            if descriptor >= 0:
                os.close(descriptor)


def _blocks(descriptor: int) -> Iterator[bytes]:
    while descriptor >= 0:
        try:
            data = os.read(descriptor, _READ_BYTES)
        except BlockingIOError:
            return
        yield data
        # The queue was empty. A busy program may fill it again and again.
        if len(data) < _READ_BYTES // 2:
            return


def _name(padded: bytes) -> str:
    name = padded.partition(b"\0")[0]
    return "" if name == b"." else os.fsdecode(name)
