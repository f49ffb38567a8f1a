"""Reads and writes the cache entries of this machine.

There is a file for each key. Its first line is the record in JSON. A small container follows in the same file, and a
large container has a file of its own. The daemon reads and writes these files, too.

A file is written under a temporary name and then renamed. So a reader finds a complete entry or none. An entry that is
damaged or incomplete is treated like a missing one, so the function runs again.
"""

from __future__ import annotations

import os
import time
from json import dumps, loads
from zlib import crc32

from ... import _durable, _home
from .container import Container, DamagedContainerError, read_header

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Optional, Tuple

_FORMAT_VERSION = 1
# Larger containers have a file of their own.
INLINE_BYTES_MAX = 64 << 10
# Maximum time of expiry in Unix milliseconds. Larger numbers cannot be stored exactly in JSON.
EXPIRES_UNIX_MS_MAX = 1 << 53
# Minimum time in seconds between two updates of a file's modification time. Eviction uses it to find old entries.
_TOUCH_INTERVAL_S = 60.0

# The value of FNODE_HOME, the process id, and the directory that belongs to them.
_directory: Optional[Tuple[Optional[str], int, str]] = None


def directory() -> str:
    """Returns the directory of the cache. It is created if necessary.

    :raises OSError: it cannot be created.
    """
    global _directory
    configured = os.environ.get("FNODE_HOME")
    if _directory is not None and _directory[0] == configured and _directory[1] == os.getpid():
        return _directory[2]
    home = _home.find().home
    if not os.access(home, os.W_OK) and home == _home.SYSTEM_HOME:
        home = _home.homes()[0]
    path = os.path.join(home, "cache")
    os.makedirs(path, mode=0o700, exist_ok=True)
    _directory = (configured, os.getpid(), path)
    return path


def is_own(path: str) -> bool:
    """Returns whether a path belongs to the cache itself, or to the node that keeps it."""
    home = _directory and _directory[2].rpartition(os.sep)[0]
    return bool(home) and path.startswith((f"{home}/cache/", f"{home}/blobs/", f"{home}/api.json"))


def record_path(key: str) -> str:
    """Returns the path of the file for a key."""
    return "{}/values/{}/{}".format(directory(), key[:2], key)


class StoredEntry:
    """A cache entry: its record, and the bytes of its container."""

    __slots__ = ("record", "data")

    def __init__(self, record: Dict[str, Any], data: memoryview) -> None:
        self.record = record
        self.data = data


def read(key: str) -> Optional[StoredEntry]:
    """Returns the entry for a key, or None if there is no valid entry on this machine."""
    try:
        path = record_path(key)
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return None
    try:
        info = os.fstat(descriptor)
        # A larger file is not an entry.
        content = os.read(descriptor, info.st_size) if info.st_size <= INLINE_BYTES_MAX * 4 else b""
    except OSError:
        return None
    finally:
        os.close(descriptor)
    try:
        line, separator, container = content.partition(b"\n")
        record = loads(line)
        if not separator or record["v"] != _FORMAT_VERSION or record["key"] != key:
            return None
        # Loading a pickle can run code of its author. The daemon writes here which user trusts the author.
        if record.get("reader") not in (None, os.getuid()):
            return None
        expires_unix_ms = record["expires_unix_ms"]
        now = time.time()
        if expires_unix_ms is not None and expires_unix_ms <= now * 1000:
            return None
        data = _check_inline(record, container) if record["inline"] else _map_file(record, path)
    except (ValueError, KeyError, TypeError, OSError, DamagedContainerError):
        return None
    if now - info.st_mtime > _TOUCH_INTERVAL_S:
        _touch(path)
    return StoredEntry(record, data)


def _check_inline(record: Dict[str, Any], container: bytes) -> memoryview:
    if len(container) != record["bytes"] or record.get("crc32", crc32(container)) != crc32(container):
        raise DamagedContainerError("the file is incomplete or was changed")
    # A writable copy, because the caller may change the arrays in it.
    return memoryview(bytearray(container))


def _map_file(record: Dict[str, Any], path: str) -> memoryview:
    from mmap import ACCESS_COPY, mmap

    with open(record.get("path") or path + ".value", "rb") as file:
        # To hash a large file at each hit would take too long. If the file was changed or replaced, the daemon checks
        # it.
        if record["seen"] != _file_identity(os.fstat(file.fileno())):
            raise DamagedContainerError("the file was changed")
        # The caller may change the arrays in it. Changed pages are copied, and the file stays the same.
        mapped = mmap(file.fileno(), 0, access=ACCESS_COPY)
    if len(mapped) != record["bytes"]:
        raise DamagedContainerError("the file has another size")
    return memoryview(mapped)


def _file_identity(info: os.stat_result) -> Dict[str, int]:
    return {"inode": info.st_ino, "mtime_ns": info.st_mtime_ns}


def _touch(path: str) -> None:
    try:
        os.utime(path)
    except OSError:
        # The entry was just removed, or belongs to another user.
        return


def write(record: Dict[str, Any], container: Container) -> None:
    """Stores an entry on this machine without a daemon. A daemon that starts later finds it.

    :raises OSError: the entry could not be written.
    """
    path = record_path(record["key"])
    os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    is_inline = container.bytes <= INLINE_BYTES_MAX
    record = dict(record, v=_FORMAT_VERSION, bytes=container.bytes, inline=is_inline)
    body = b""
    if is_inline:
        body = container.joined()
        record["crc32"] = crc32(body)
    else:
        _write_atomically(path + ".value", container)
        # A hit does not hash this file.
        _durable.sync(path + ".value")
        record.update(blob=None, path=path + ".value", seen=_file_identity(os.stat(path + ".value")))
    _write_record(path, record, body)


def write_from_file(record: Dict[str, Any], size: int, file: str) -> None:
    """Stores an entry whose container is already in a file of this file system. The file is moved.

    :raises OSError: the file could not be moved, or the record could not be written.
    """
    path = record_path(record["key"])
    os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
    _durable.sync(file)
    os.replace(file, path + ".value")
    record = dict(record, v=_FORMAT_VERSION, bytes=size, inline=False, blob=None, path=path + ".value")
    record["seen"] = _file_identity(os.stat(path + ".value"))
    _write_record(path, record, b"")


def _write_record(path: str, record: Dict[str, Any], body: bytes) -> None:
    line = dumps(record, separators=(",", ":")).encode("utf-8") + b"\n"
    _write_atomically(path, Container([line, body]))


def _write_atomically(path: str, container: Container) -> None:
    """Writes a file. Other processes see the complete file or none.

    :raises OSError: the file could not be written. The temporary file is removed.
    """
    temporary = "{}/.new-{}".format(os.path.dirname(path), os.urandom(8).hex())
    try:
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb") as file:
            container.write_to(file)
        os.replace(temporary, path)
    except BaseException:
        try:
            os.unlink(temporary)
        except OSError:
            pass
        raise


def write_for_daemon(container: Container) -> str:
    """Writes a large container to a file that the daemon moves to its place. Returns its path relative to `directory`.

    :raises OSError: the file could not be written.
    """
    name = "incoming/" + os.urandom(16).hex()
    os.makedirs(os.path.join(directory(), "incoming"), mode=0o700, exist_ok=True)
    _write_atomically(os.path.join(directory(), name), container)
    return name


def loads_without_call(key: str) -> bool:
    """Returns whether an entry is just a value. Only a call of its function can handle references and effects."""
    entry = read(key)
    try:
        header = None if entry is None else read_header(entry.data)
    except DamagedContainerError:
        return False
    return header is not None and not header.get("named") and not header.get("effects")


def remove(key: str) -> None:
    """Removes the entry for a key from this machine, if there is one."""
    try:
        path = record_path(key)
    except OSError:
        return
    for name in (path, path + ".value"):
        try:
            os.unlink(name)
        except OSError:
            continue


def unix_ms() -> int:
    """Returns the current time in milliseconds since 1970."""
    return int(time.time() * 1000)
