"""Hashes large amounts of data with several threads.

The data is divided into blocks of 1 MiB. Each block is hashed with SHA-256, and then the hashes of all blocks. Threads
help, because `hashlib` releases the global interpreter lock.
"""

from __future__ import annotations

import os
import threading
from hashlib import sha256

from ..._system import register_at_fork

TYPE_CHECKING = False
if TYPE_CHECKING:
    from concurrent.futures import ThreadPoolExecutor
    from typing import Iterable, List, Optional

# The size of a block. Another size would change all digests.
BLOCK_BYTES = 1 << 20
# For less data, threads cost more time than they save.
_THREADS_BYTES_MIN = 4 * BLOCK_BYTES
# With more threads, the memory is the bottleneck.
_THREADS_MAX = 8
# Number of blocks that one thread reads from a file at a time.
_FILE_BLOCKS = 8

_pool: Optional[ThreadPoolExecutor] = None
_pool_pid = 0
_pool_lock = threading.Lock()


def digest(data: memoryview) -> bytes:
    """Returns the digest of contiguous bytes."""
    size = data.nbytes
    if size <= BLOCK_BYTES:
        return _combine(size, [sha256(data).digest()])
    starts = range(0, size, BLOCK_BYTES)

    def digest_block(start: int) -> bytes:
        return sha256(data[start : start + BLOCK_BYTES]).digest()

    if size < _THREADS_BYTES_MIN:
        return _combine(size, map(digest_block, starts))
    return _combine(size, _threads().map(digest_block, starts))


def digest_pieces(size: int, pieces: Iterable[memoryview]) -> bytes:
    """Returns the same digest for data that comes in pieces. All pieces but the last must consist of whole blocks."""
    digests: List[bytes] = []
    for piece in pieces:
        digests.extend(
            sha256(piece[start : start + BLOCK_BYTES]).digest() for start in range(0, piece.nbytes, BLOCK_BYTES)
        )
    return _combine(size, digests or [sha256(b"").digest()])


def digest_file(descriptor: int, size: int) -> bytes:
    """Returns the same digest for an open file. The position in the file does not change.

    :raises OSError: the file cannot be read, or is now shorter than `size`.
    """
    if size <= BLOCK_BYTES:
        return _combine(size, [sha256(_read(descriptor, 0, size)).digest()])

    def digest_blocks(first: int) -> List[bytes]:
        digests = []
        for start in range(first, min(size, first + _FILE_BLOCKS * BLOCK_BYTES), BLOCK_BYTES):
            digests.append(sha256(_read(descriptor, start, min(BLOCK_BYTES, size - start))).digest())
        return digests

    starts = range(0, max(size, 1), _FILE_BLOCKS * BLOCK_BYTES)
    groups = map(digest_blocks, starts) if size < _THREADS_BYTES_MIN else _threads().map(digest_blocks, starts)
    return _combine(size, [digest for group in groups for digest in group] or [sha256(b"").digest()])


def _read(descriptor: int, start: int, length: int) -> bytes:
    data = os.pread(descriptor, length, start)
    while len(data) < length:
        more = os.pread(descriptor, length - len(data), start + len(data))
        if not more:
            raise OSError("the file became shorter while it was read")
        data += more
    return data


def _combine(size: int, block_digests: Iterable[bytes]) -> bytes:
    root = sha256(b"tree" + size.to_bytes(8, "little"))
    for block_digest in block_digests:
        root.update(block_digest)
    return root.digest()


def _threads() -> ThreadPoolExecutor:
    """Returns the thread pool of this process. A forked child does not inherit the threads of its parent."""
    global _pool, _pool_pid
    with _pool_lock:
        if _pool is None or _pool_pid != os.getpid():
            from concurrent.futures import ThreadPoolExecutor

            _pool = ThreadPoolExecutor(min(_THREADS_MAX, os.cpu_count() or 1), "foundations-hash")
            _pool_pid = os.getpid()
        return _pool


def _after_fork() -> None:
    # A thread of the parent may have held the old lock.
    global _pool_lock
    _pool_lock = threading.Lock()


register_at_fork(after_in_child=_after_fork)
