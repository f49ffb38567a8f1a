"""Stores digests of files on disk, so that data is not read again whenever a program starts.

A table holds records of a file's identity and its digest. Files with neighbouring inodes share a table, so the files of
a directory usually need only a few.
"""

from __future__ import annotations

import os
import struct
from contextlib import suppress
from functools import lru_cache

from ..storage import entry_files

# Device, inode, size, and two numbers that change with the content.
_IDENTITY = struct.Struct("<QQQqq")
_DIGEST_BYTES = 32
_NEIGHBOURS = 64
# Together, they hold two million files in 150 MB. A full table starts again.
_TABLES, _TABLE_BYTES_MAX = 4093, 512 * (_IDENTITY.size + _DIGEST_BYTES)
_LOADED_TABLES_MAX = 1024


def _table_number(identity: tuple[int, ...]) -> int:
    return (identity[0] + identity[1] // _NEIGHBOURS) % _TABLES


@lru_cache(maxsize=_LOADED_TABLES_MAX)
def _load(number: int) -> tuple[str, bytearray]:
    path, records = "", bytearray()
    with suppress(OSError):
        path = f"{entry_files.directory()}/file-digests/{number}"
        try:
            with open(path, "rb", buffering=0) as file:
                records += file.read(_TABLE_BYTES_MAX)
        except FileNotFoundError:
            os.mkdir(os.path.dirname(path), 0o700)
    return path, records


def find(identity: tuple[int, ...]) -> bytes | None:
    """Returns the digest of a file, or None if it is not known."""
    try:
        digest = _load(_table_number(identity))[1].partition(_IDENTITY.pack(*identity))[2][:_DIGEST_BYTES]
    except struct.error:
        return None
    # Another process may be writing the last record.
    return bytes(digest) if len(digest) == _DIGEST_BYTES else None


def add(identity: tuple[int, ...], digest: bytes) -> None:
    """Stores a digest. Errors are ignored, because the file can be hashed again."""
    path, records = _load(_table_number(identity))
    with suppress(OSError, struct.error):
        record, flags = _IDENTITY.pack(*identity) + digest, os.O_WRONLY | os.O_APPEND | os.O_CREAT
        if len(records) >= _TABLE_BYTES_MAX or len(records) % len(record):
            records.clear()
            flags |= os.O_TRUNC
        records += record
        descriptor = os.open(path, flags, 0o600)
        try:
            os.write(descriptor, record)
        finally:
            os.close(descriptor)
