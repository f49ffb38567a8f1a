"""Sends files to a node. Python has no BLAKE3, so the node names each file, and this machine remembers the name under
the SHA-256 of the file. A file is therefore sent once, however it is renamed, copied or touched.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import os
import sqlite3
import sys
import time
from typing import Any, BinaryIO, Callable, Iterator, Sequence

from .. import _client, _home
from .._errors import SubmissionError
from .._system import has_writer
from . import listing
from .listing import Entry
from .text import size_text
from .transport import HttpsTransport

# Limits of `POST /blobs`, and the size up to which a file travels in such a batch.
_BATCH_BYTES_MAX = 8 << 20
_BATCH_FILES_MAX = 4096
_SMALL_MAX = 1 << 20
# A file that was written less than this time ago can be written again without a new time. FAT counts in 2 seconds.
_SETTLED_S = 3


class FileChangedError(SubmissionError):
    def __init__(self, entry: Entry) -> None:
        remedy = "submit again when no program writes to it, or exclude it with .fnodeignore"
        super().__init__(f"{entry.source!s} changed while it was sent; {remedy}")


class Memory:
    """Texts by key, in a file. If it cannot be used, files are only read and sent again."""

    def __init__(self, cluster: str) -> None:
        self._new: dict[str, str] = {}
        self._database: sqlite3.Connection | None = None
        # Each lab has its own file, so that the answers of one cannot change the bundles for another.
        path = os.path.join(_home.laptop_cache(), hashlib.sha256(cluster.encode()).hexdigest()[:16] + ".sqlite")
        with contextlib.suppress(OSError, sqlite3.Error):
            os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
            self._database = sqlite3.connect(path)
            self._database.execute("CREATE TABLE IF NOT EXISTS known (key TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID")

    def get(self, key: str) -> str:
        if key not in self._new and self._database is not None:
            with contextlib.suppress(sqlite3.Error):
                return "".join(row[0] for row in self._database.execute("SELECT value FROM known WHERE key = ?", [key]))
        return self._new.get(key, "")

    def set(self, key: str, value: str) -> None:
        self._new[key] = value

    def close(self) -> None:
        if self._database is not None:
            with contextlib.suppress(sqlite3.Error), contextlib.closing(self._database), self._database:
                self._database.executemany("REPLACE INTO known VALUES (?, ?)", self._new.items())


def send_bundle(
    transport: HttpsTransport, entries: dict[str, Entry], facts: dict[str, Any], may_be_empty: bool = False
) -> tuple[dict[str, Any], int]:
    """Makes the node have the bundle, and sets the content ids. Returns its ``BundleResponse`` and the bytes sent.

    `facts` are the other fields of the ``LaptopListing``.
    """
    with contextlib.closing(Memory(transport.login.cluster)) as memory:
        files = [(_digest(entry, memory), entry) for entry in entries.values() if entry.kind == "file"]
        distinct = dict(files)
        wanted = [digest for digest in distinct if not memory.get(digest)]
        sent = 0
        # The node lacks files that it has removed, or that another node has got.
        for _ in range(4):
            for digest, content in zip(wanted, send_files(transport, [distinct[it] for it in wanted], wanted)):
                memory.set(digest, content)
                sent += distinct[digest].size
            for digest, entry in files:
                entry.content = memory.get(digest)
            listed = dict(facts, entries=[entry.described(path) for path, entry in entries.items()])
            body = {"listing": listed, "may_be_empty": may_be_empty}
            answer = _client.Client(transport).request("POST", "/laptop/bundles", body)
            missing = set(answer["missing"])
            if not missing:
                return answer, sent
            wanted = [digest for digest, entry in distinct.items() if entry.content in missing]
    raise SubmissionError("the node does not keep the files that it has got; run fnode doctor on it")


def send_files(transport: HttpsTransport, files: Sequence[Entry], digests: Sequence[str] = ()) -> Iterator[str]:
    """Sends the files, and yields their content ids in the same order.

    :raises FileChangedError: a file does not have its size, or its SHA-256 in `digests`.
    """
    batch, count = bytearray(), 0
    with progress("sending", sum(entry.size for entry in files)) as advance:
        for index, entry in enumerate(files):
            is_full = count == _BATCH_FILES_MAX or len(batch) + 4 + entry.size > _BATCH_BYTES_MAX
            if count and (is_full or entry.size > _SMALL_MAX):
                yield from transport.upload("/blobs", [bytes(batch)], len(batch))["contents"]
                batch, count = bytearray(), 0
            pieces = _pieces(entry, digests[index] if digests else "", advance)
            if entry.size > _SMALL_MAX:
                yield transport.upload("/laptop/blobs", pieces, entry.size)["content"]
            else:
                batch += entry.size.to_bytes(4, "little") + b"".join(pieces)
                count += 1
    if count:
        yield from transport.upload("/blobs", [bytes(batch)], len(batch))["contents"]


@contextlib.contextmanager
def _open(entry: Entry) -> Iterator[BinaryIO]:
    try:
        with io.BytesIO(entry.source) if isinstance(entry.source, bytes) else open(entry.source, "rb") as file:
            yield file
    except OSError as error:
        error.filename = entry.source
        raise listing.unreadable(error) from None


def _pieces(entry: Entry, digest: str, advance: Callable[[int], None]) -> Iterator[bytes]:
    found, left = hashlib.sha256(), entry.size
    with _open(entry) as file:
        # A log may have grown since it was hashed.
        while piece := file.read(min(left, 256 << 10) if digest else 256 << 10):
            left -= len(piece)
            if left < 0:
                break
            found.update(piece)
            advance(len(piece))
            yield piece
    if left or digest not in ("", found.hexdigest()):
        raise FileChangedError(entry)


def _digest(entry: Entry, memory: Memory) -> str:
    """The SHA-256 of a file. It is read only if its size, its times or its inode have changed."""
    if isinstance(entry.source, bytes):
        return hashlib.sha256(entry.source).hexdigest()
    with _open(entry) as file:
        status, key, digest = os.fstat(file.fileno()), ascii(entry.source), hashlib.sha256()
        stamp, entry.size = (
            f"{status.st_size} {status.st_mtime_ns} {status.st_ctime_ns} {status.st_ino} ",
            status.st_size,
        )
        known = memory.get(key)
        if known.startswith(stamp):
            return known[len(stamp) :]
        is_settled = time.time() - max(status.st_mtime, status.st_ctime) > _SETTLED_S
        is_settled = is_settled and not has_writer(file.fileno())
        for piece in iter(lambda: file.read(min(entry.size - file.tell(), 1 << 20)), b""):
            digest.update(piece)
        if file.tell() != entry.size:
            raise FileChangedError(entry)
    if is_settled:
        memory.set(key, stamp + digest.hexdigest())
    return digest.hexdigest()


@contextlib.contextmanager
def progress(verb: str, total: int) -> Iterator[Callable[[int], None]]:
    """Shows on a terminal how much is done, if that takes more than a second."""
    done, shown_at, width = 0, time.monotonic(), 0

    def advance(count: int) -> None:
        nonlocal done, shown_at, width
        done += count
        if time.monotonic() - shown_at > 1 and sys.stderr is not None and sys.stderr.isatty():
            line = f"{verb} {size_text(done)} of {size_text(total)}".ljust(width)
            shown_at, width = time.monotonic(), len(line)
            print(line, end="\r", file=sys.stderr, flush=True)

    try:
        yield advance
    finally:
        if width:
            print(" " * width, end="\r", file=sys.stderr, flush=True)
