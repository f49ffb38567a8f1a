"""Sends requests of the cache to the daemon of this node. Requests and responses are lines of JSON.

Each process has one connection. The daemon must know which requests come from the same process, because it never lets a
process wait for another one that waits for the first. Responses come in any order, and a thread reads them.
"""

from __future__ import annotations

import os
import socket
import threading
from json import dumps, loads

from ..._system import register_at_fork
from ..tracing.pause import pause_tracing
from . import entry_files

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Optional

# Maximum length of a line in both directions. The daemon has the same limit.
_LINE_BYTES_MAX = 1 << 20
# Maximum time in seconds for the response to a request that does not wait for other programs.
RESPONSE_TIMEOUT_S = 30.0
_PROGRESS_INTERVAL_S = 3.0


class DaemonUnavailableError(Exception):
    """There is no daemon, or it did not respond. It may have executed the request."""


class Connection:
    """A connection to the daemon. After an error it cannot be used again."""

    def __init__(self, path: str) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            self._socket.settimeout(RESPONSE_TIMEOUT_S)
            self._socket.connect(path)
            self._socket.settimeout(None)
        except OSError:
            self._socket.close()
            raise
        self.is_broken = False
        self._lock = threading.Lock()
        self._last_id = 0
        self._pending: Dict[int, _PendingResponse] = {}
        threading.Thread(target=self._read, name="foundations-cache", daemon=True).start()

    def request(self, request: Dict[str, Any], timeout_s: float, on_progress: Any = None) -> Dict[str, Any]:
        """Sends a request and returns the response. A large result may take any time to arrive or to be stored.

        :param timeout_s: maximum time without a sign of life from the daemon.
        :param on_progress: gets the reports of the daemon in the meantime.
        :raises DaemonUnavailableError: the connection is broken, or no response came in time.
        """
        pending = _PendingResponse()
        with self._lock:
            if self.is_broken:
                raise DaemonUnavailableError("the connection is broken")
            self._last_id += 1
            request_id = self._last_id
            self._pending[request_id] = pending
            line = dumps(dict(request, id=request_id), separators=(",", ":")).encode("utf-8") + b"\n"
            try:
                self._socket.sendall(line)
            except OSError as error:
                self._pending.pop(request_id, None)
                raise DaemonUnavailableError(str(error)) from None
        slow = request.get("ask") or request.get("store")
        while slow and not pending.is_finished.wait(_PROGRESS_INTERVAL_S):
            # An older daemon responds with an error, which is a sign of life, too.
            report = self.request({"progress": {"key": slow["key"]}}, timeout_s)
            if on_progress is not None:
                on_progress(report.get("progress", {}))
        if not pending.is_finished.wait(timeout_s):
            with self._lock:
                self._pending.pop(request_id, None)
            raise DaemonUnavailableError("no response in {:g} s".format(timeout_s))
        if pending.response is None:
            raise DaemonUnavailableError("the connection is broken")
        return pending.response

    def _read(self) -> None:
        with pause_tracing():
            self._read_lines()
        self.close()

    def _read_lines(self) -> None:
        rest = b""
        try:
            while True:
                data = self._socket.recv(1 << 16)
                if not data or len(rest) > _LINE_BYTES_MAX:
                    break
                *lines, rest = (rest + data).split(b"\n")
                for line in lines:
                    self._handle_response(line)
        except (OSError, ValueError):
            pass

    def _handle_response(self, line: bytes) -> None:
        response = loads(line)
        request_id = response.pop("id", None) if isinstance(response, dict) else None
        with self._lock:
            pending = self._pending.pop(request_id, None)
        if pending is not None:
            pending.response = response
            pending.is_finished.set()

    def close(self) -> None:
        """Closes the connection. The daemon then ends the leases of this process."""
        with self._lock:
            self.is_broken = True
            unanswered, self._pending = self._pending, {}
        for pending in unanswered.values():
            pending.is_finished.set()
        try:
            # This wakes the thread that reads. Closing the socket alone does not.
            self._socket.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass
        self._socket.close()

    def abandon(self) -> None:
        """Closes the copy of the connection in a forked child. The parent continues to use it."""
        self.is_broken = True
        self._socket.close()


class _PendingResponse:
    """A request without a response so far. If the connection breaks, `response` stays None."""

    __slots__ = ("is_finished", "response")

    def __init__(self) -> None:
        self.is_finished = threading.Event()
        self.response: Optional[Dict[str, Any]] = None


_connection: Optional[Connection] = None
_connection_path = ""
_lock = threading.Lock()


def connection() -> Connection:
    """Returns the connection of this process. It connects again if the connection is broken.

    :raises DaemonUnavailableError: there is no daemon.
    """
    global _connection, _connection_path
    try:
        home = os.path.dirname(entry_files.directory())
        # A container has only the directory to which the link leads.
        path = os.path.join(home, "run/cache.sock" if "FNODE_IMAGE" in os.environ else "cache.sock")
    except OSError as error:
        raise DaemonUnavailableError(str(error)) from None
    with _lock:
        if _connection is not None and not _connection.is_broken and _connection_path == path:
            return _connection
        try:
            _connection = Connection(path)
        except OSError as error:
            raise DaemonUnavailableError(str(error)) from None
        _connection_path = path
        return _connection


def disconnect() -> None:
    """Closes the connection of this process, if there is one."""
    global _connection
    with _lock:
        if _connection is not None:
            _connection.close()
        _connection = None


def error_message(response: Dict[str, Any]) -> str:
    """Returns the message of a response that contains an error."""
    error = response.get("error")
    return str(error.get("message", error)) if isinstance(error, dict) else str(error)


def _after_fork() -> None:
    global _connection, _lock
    _lock = threading.Lock()
    if _connection is not None:
        _connection.abandon()
    _connection = None


register_at_fork(after_in_child=_after_fork)
