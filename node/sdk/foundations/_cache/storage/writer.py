"""Writes cache entries: through the daemon in a background thread, or directly if there is no daemon.

At its normal end, a process waits until all its entries are stored. Forked children have no such end, so there the call
itself waits.
"""

from __future__ import annotations

import atexit
import os
import sys
import threading
import time
from base64 import b64encode

from ... import _console
from ..._system import register_at_fork
from ..tracing.pause import pause_tracing
from . import daemon, entry_files
from .container import Container

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Deque, Dict, Optional, Tuple

# Maximum time in seconds that the end of a process waits for the daemon.
_EXIT_TIMEOUT_S = 60.0
# Maximum number of entries in the queue. Further calls wait, so that the entries do not use up the memory.
_QUEUE_MAX = 256


class PendingEntry:
    """An entry that the daemon does not have yet. Its container is in memory, or in a file if it is large."""

    __slots__ = ("record", "lease", "parts_digest", "data", "file", "bytes")

    def __init__(self, record: Dict[str, Any], lease: Optional[str], parts_digest: str, container: Container) -> None:
        self.record = record
        self.lease = lease
        self.parts_digest = parts_digest
        self.bytes = container.bytes
        is_inline = container.bytes <= entry_files.INLINE_BYTES_MAX
        # The container is copied now, because the caller may change the result soon.
        self.data: Optional[bytes] = container.joined() if is_inline else None
        # Relative to the directory of the cache.
        self.file: Optional[str] = None if is_inline else entry_files.write_for_daemon(container)

    def request(self) -> Dict[str, Any]:
        """Returns the request that asks the daemon to store the entry."""
        fields = {
            name: self.record[name] for name in ("key", "function", "project", "user", "seconds", "expires_unix_ms")
        }
        inline = None if self.data is None else b64encode(self.data).decode("ascii")
        fields.update(lease=self.lease, inline=inline, file=self.file, parts_digest=self.parts_digest)
        object_store = os.environ.get("FNODE_CACHE_STORE")
        if object_store:
            fields["place"] = object_store
        return {"store": fields}


_condition = threading.Condition()
_queue: Optional[Deque[PendingEntry]] = None
# By key: the entries in the queue, and the one that is being sent.
_pending: Dict[str, PendingEntry] = {}
_thread: Optional[threading.Thread] = None
_pid = os.getpid()
# When the daemon has last shown that it still stores a large entry.
_last_report = 0.0


def write(
    record: Dict[str, Any], lease: Optional[str], parts_digest: str, container: Container, has_daemon: bool
) -> None:
    """Stores an entry. After this, the process finds it.

    :raises OSError: the entry could not be written.
    """
    if not has_daemon:
        entry_files.write(record, container)
        return
    entry = PendingEntry(record, lease, parts_digest, container)
    if _is_child_process():
        _send(entry)
        return
    _enqueue(entry)


def find_pending(key: str) -> Optional[Tuple[memoryview, Dict[str, Any]]]:
    """Returns the container and the record of an entry that the daemon does not have yet, or None.

    Waits if the daemon is storing the entry, so that the caller then finds it on this machine.
    """
    if not _pending:
        return None
    entry = _pending.get(key)
    if entry is None:
        return None
    if entry.data is not None:
        return memoryview(bytearray(entry.data)), entry.record
    from mmap import ACCESS_COPY, mmap

    try:
        with open(os.path.join(entry_files.directory(), str(entry.file)), "rb") as file:
            return memoryview(mmap(file.fileno(), 0, access=ACCESS_COPY)), entry.record
    except (OSError, ValueError):
        # The daemon has moved the file. The entry can be read again when the daemon has written its record.
        with _condition:
            _condition.wait_for(lambda: _pending.get(key) is not entry)
        return None


def flush(timeout_s: Optional[float] = None) -> bool:
    """Waits until all entries are stored. Returns False if this takes longer than the timeout."""
    with _condition:
        return _condition.wait_for(lambda: not _pending, timeout_s)


def _is_child_process() -> bool:
    if os.getpid() != _pid:
        return True
    module = sys.modules.get("multiprocessing")
    return module is not None and module.parent_process() is not None


def _enqueue(entry: PendingEntry) -> None:
    global _queue, _thread
    from collections import deque

    with _condition:
        _condition.wait_for(lambda: len(_pending) < _QUEUE_MAX)
        if _queue is None:
            _queue = deque()
        _queue.append(entry)
        _pending[entry.record["key"]] = entry
        if _thread is None:
            _thread = threading.Thread(target=_run_thread, name="foundations-cache-writer", daemon=True)
            _thread.start()
            atexit.register(_flush_at_exit)
        _condition.notify_all()


def _run_thread() -> None:
    with pause_tracing():
        while True:
            with _condition:
                _condition.wait_for(lambda: bool(_queue))
                entry = _queue.popleft()  # type: ignore[union-attr]
            try:
                _send(entry)
            except Exception as error:
                _console.warning_once("a result of {} is not cached: {}".format(entry.record["function"], error))
            finally:
                with _condition:
                    if _pending.get(entry.record["key"]) is entry:
                        del _pending[entry.record["key"]]
                    _condition.notify_all()


def _send(entry: PendingEntry) -> None:
    """Sends an entry to the daemon. If there is none any more, the entry is written directly."""
    try:
        response = daemon.connection().request(entry.request(), daemon.RESPONSE_TIMEOUT_S, _on_progress)
    except daemon.DaemonUnavailableError:
        _write_directly(entry)
        return
    if "error" in response:
        _console.warning_once(
            "the daemon did not store a result of {}: {}".format(
                entry.record["function"], daemon.error_message(response)
            )
        )
        if entry.file is not None:
            _remove_file(os.path.join(entry_files.directory(), entry.file))


def _write_directly(entry: PendingEntry) -> None:
    if entry.data is not None:
        entry_files.write(entry.record, Container([entry.data]))
        return
    path = os.path.join(entry_files.directory(), str(entry.file))
    try:
        entry_files.write_from_file(entry.record, entry.bytes, path)
    except FileNotFoundError:
        # The daemon had moved the file before it ended. It finds the file when it starts again.
        return


def _remove_file(path: str) -> None:
    try:
        os.unlink(path)
    except OSError:
        return


def _flush_at_exit() -> None:
    while os.getpid() == _pid and not flush(_EXIT_TIMEOUT_S):
        if time.monotonic() - _last_report > _EXIT_TIMEOUT_S / 2:
            _console.warning("{} results are not cached, because the daemon did not respond".format(len(_pending)))
            return


def _on_progress(progress: Any) -> None:
    global _last_report
    _last_report = time.monotonic()


def _after_fork() -> None:
    global _condition, _queue, _thread
    _condition = threading.Condition()
    _queue, _thread = None, None
    _pending.clear()


register_at_fork(after_in_child=_after_fork)
