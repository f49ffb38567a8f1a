"""A daemon for tests. It runs in the process of the test and answers requests of the cache."""

from __future__ import annotations

import os
import socketserver
import threading
from base64 import b64decode
from json import dumps, loads

from . import daemon, entry_files, writer
from .container import Container

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, List, Optional, Tuple

# Maximum time in seconds for any wait, so that a broken test ends soon.
_WAIT_MAX_S = 10.0


class FakeCacheDaemon:
    """A daemon for tests of cached functions, with leases and with a second node that exists only in the test.

    Use it in a ``with`` statement. Programs find it through the socket ``cache.sock`` in the data directory.

    :param home: the data directory.

    Example::

        >>> import os
        >>> import foundations
        >>> from foundations.testing import FakeCacheDaemon
        >>> @foundations.cache
        ... def double(number):
        ...     return number * 2
        >>> with FakeCacheDaemon(os.environ["FNODE_HOME"]) as daemon:
        ...     _ = double(3)
        >>> [kind for kind, _ in daemon.requests]
        ['ask', 'store']
    """

    def __init__(self, home: str) -> None:
        self.home = home
        # All requests so far, as pairs of kind and fields.
        self.requests: List[Tuple[str, Dict[str, Any]]] = []
        # The fields of all entries that were stored, by key.
        self.stored: Dict[str, Dict[str, Any]] = {}
        # The containers that the other node has, by key. A request for one of them copies it to the data directory.
        self.other_node: Dict[str, bytes] = {}
        # If this is set, it is the response to all requests.
        self.error: Optional[Dict[str, str]] = None
        # The connection breaks at a request of this kind, as if the daemon was killed.
        self.disconnects_at: Optional[str] = None
        # Requests to store an entry wait for this event.
        self.may_store: Optional[threading.Event] = None
        self._changed = threading.Condition()
        # By key: the connection and the id of the lease. The other node has no connection.
        self._leases: Dict[str, Tuple[Any, str]] = {}
        # By the id of a connection: the keys that it waits for.
        self._waits: Dict[int, List[str]] = {}
        os.makedirs(home, exist_ok=True)
        self.path = os.path.join(home, "cache.sock")
        if os.path.exists(self.path):
            os.unlink(self.path)
        self._connections: List[Any] = []
        self._server = socketserver.ThreadingUnixStreamServer(self.path, _handler_class(self))
        self._server.daemon_threads = True
        self._server.handle_error = lambda request, address: None  # type: ignore[method-assign]
        self._thread = threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True)

    def __enter__(self) -> FakeCacheDaemon:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        if self.may_store is not None:
            self.may_store.set()
        if self.disconnects_at is None and self.error is None:
            writer.flush(_WAIT_MAX_S)
        self.kill()

    def kill(self) -> None:
        """Closes the socket and all connections."""
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()
        if os.path.exists(self.path):
            os.unlink(self.path)
        for connection in list(self._connections):
            connection.disconnect()
        daemon.disconnect()

    def leased_keys(self) -> List[str]:
        """Returns the keys that a program computes now."""
        with self._changed:
            return sorted(self._leases)

    def start_on_other_node(self, key: str) -> None:
        """Lets the other node compute a key."""
        with self._changed:
            self._leases[key] = (None, "other node")

    def finish_on_other_node(self, key: str, container: Optional[bytes]) -> None:
        """Ends the computation on the other node. Without a container, it has failed."""
        with self._changed:
            self._leases.pop(key, None)
            if container is not None:
                self.other_node[key] = container
            self._changed.notify_all()

    def wait_for(self, condition: Callable[[FakeCacheDaemon], Any]) -> bool:
        """Waits until a condition is true. It is checked after each request. Returns False after a timeout."""
        with self._changed:
            return self._changed.wait_for(lambda: condition(self), _WAIT_MAX_S)

    def _respond(self, connection: Any, request: Dict[str, Any]) -> Optional[Dict[str, Any]]:
        kind = next(name for name in request if name != "id")
        fields = request[kind]
        # These only serve explanations.
        if kind in ("progress", "why") or fields.get("function", "").startswith("job "):
            return {kind: {}}
        with self._changed:
            self.requests.append((kind, fields))
            self._changed.notify_all()
        if self.disconnects_at == kind:
            connection.disconnect()
            return None
        if self.error is not None:
            return {"error": self.error}
        return getattr(self, "_on_" + kind)(connection, fields)

    def _on_ask(self, connection: Any, fields: Dict[str, Any]) -> Dict[str, Any]:
        key = fields["key"]
        with self._changed:
            self._waits.setdefault(id(connection), []).append(key)
            try:
                if self._would_deadlock(key, id(connection)):
                    return {"alone": {}}
                timeout_s = min(fields["wait_ms"] / 1000, _WAIT_MAX_S)
                if not self._changed.wait_for(lambda: key not in self._leases, timeout_s):
                    return {"busy": {"node": "n2", "seconds": 1.0}}
                if key in self.other_node:
                    self._write_entry(key, self.other_node[key])
                if os.path.exists(self._record_path(key)):
                    return {"hit": {}}
                lease = os.urandom(8).hex()
                self._leases[key] = (connection, lease)
                return {"compute": {"lease": lease}}
            finally:
                self._waits[id(connection)].remove(key)

    def _would_deadlock(self, key: str, connection_id: int) -> bool:
        """Returns whether the program that computes a key waits, directly or not, for this connection."""
        leases, visited = [self._leases.get(key)], set()
        while leases:
            lease = leases.pop()
            if lease is None or id(lease[0]) in visited:
                continue
            if id(lease[0]) == connection_id:
                return True
            visited.add(id(lease[0]))
            leases.extend(self._leases.get(awaited) for awaited in self._waits.get(id(lease[0]), ()))
        return False

    def _on_store(self, connection: Any, fields: Dict[str, Any]) -> Dict[str, Any]:
        if self.may_store is not None:
            self.may_store.wait(_WAIT_MAX_S)
        if fields["inline"] is not None:
            data = b64decode(fields["inline"])
        else:
            path = os.path.join(self.home, "cache", fields["file"])
            with open(path, "rb") as file:
                data = file.read()
            os.unlink(path)
        with self._changed:
            self._write_entry(fields["key"], data, fields)
            self.stored[fields["key"]] = fields
            self._end_lease(fields["key"])
        return {"stored": {"bytes": len(data)}}

    def _on_drop(self, connection: Any, fields: Dict[str, Any]) -> Dict[str, Any]:
        with self._changed:
            self._end_lease(fields["key"])
        return {"dropped": {}}

    def _on_purge(self, connection: Any, fields: Dict[str, Any]) -> Dict[str, Any]:
        with self._changed:
            self.other_node.pop(fields["key"], None)
            self.stored.pop(fields["key"], None)
        entry_files.remove(fields["key"])
        return {"purged": {}}

    def _end_lease(self, key: str) -> None:
        self._leases.pop(key, None)
        self._changed.notify_all()

    def _record_path(self, key: str) -> str:
        return os.path.join(self.home, "cache", "values", key[:2], key)

    def _write_entry(self, key: str, data: bytes, fields: Optional[Dict[str, Any]] = None) -> None:
        fields = fields or {}
        record = {name: fields.get(name) for name in ("function", "user", "project", "expires_unix_ms")}
        record.update(key=key, made_unix_ms=entry_files.unix_ms(), seconds=fields.get("seconds", 0.0), node="n2")
        entry_files.write(record, Container([data]))

    def _end_leases_of(self, connection: Any) -> None:
        with self._changed:
            for key in [key for key, (holder, _) in self._leases.items() if holder is connection]:
                self._end_lease(key)
            self._changed.notify_all()


def _handler_class(fake: FakeCacheDaemon) -> Any:
    class Handler(socketserver.StreamRequestHandler):
        """One connection."""

        def handle(self) -> None:
            self._send_lock = threading.Lock()
            fake._connections.append(self)
            try:
                for line in self.rfile:
                    # A thread for each request, because some requests wait.
                    threading.Thread(target=self._handle_request, args=(loads(line),), daemon=True).start()
            except OSError:
                pass
            fake._connections.remove(self)
            fake._end_leases_of(self)

        def _handle_request(self, request: Dict[str, Any]) -> None:
            response = fake._respond(self, request)
            if response is not None:
                line = dumps(dict(response, id=request["id"])).encode() + b"\n"
                with self._send_lock:
                    try:
                        self.wfile.write(line)
                    except (OSError, ValueError):
                        # The program has ended.
                        return

        def disconnect(self) -> None:
            import socket

            try:
                self.connection.shutdown(socket.SHUT_RDWR)
            except OSError:
                return

    return Handler
