"""Sends requests to the TLS port of the first node that answers. Its certificate is checked before that."""

from __future__ import annotations

import contextlib
import hashlib
import http.client
import io
import itertools
import json
import os
import queue
import re
import select
import socket
import ssl
import threading
from time import monotonic
from typing import Any, Callable, Iterable, Iterator, TypeVar
from urllib.parse import urlsplit

from .. import _client, _home
from .._cache.tracing.pause import pause_tracing
from .._errors import DaemonError, DaemonTimeoutError, NoDaemonError, RefusedError
from . import login as logins
from . import text
from .login import Login, Port
from .stream import TlsStream

T = TypeVar("T")
Connection = http.client.HTTPSConnection

# Maximum time in seconds for a connection and its handshake. Then the next node is tried.
_CONNECT_MAX_S = 5.0
# A connection is used again within this time in seconds. The node closes it after 5.
_IDLE_MAX_S = 2.0
# A connection without a sign of life for about twice this time in seconds has ended, as after a change of the network.
_SILENCE_S = 20
_BROKEN = (OSError, http.client.HTTPException)


class HttpsTransport(_client.Transport):
    """Requests that only read are repeated on the next node if the connection breaks. Others fail, see `repeat`."""

    def __init__(self, login: Login) -> None:
        self.login = login
        # Sends a bundle again, by the short id with which a node says that it lacks it.
        self.senders: dict[str, Callable[[], object]] = {}
        self._idle: list[tuple[Connection, Port, int, float]] = []

    def send(self, method: str, path: str, body: bytes | None, timeout_s: float, stream: bool) -> _client.Response:
        def once() -> _client.Response:
            response = self._exchange(method, path, [body or b""], len(body or b""), "json", timeout_s, stream)
            if not stream:
                response.chunks = iter([response.read()])
            return response

        if method == "GET":
            return self.repeat(once)
        response = once()
        if response.status == 409:
            answer = response.read()
            response.chunks = iter([answer])
            # Only the node that was asked before has the bundle, and it is gone.
            lacking = re.search(rb"bundle (\w+) is not complete", answer)
            if lacking and lacking[1].decode() in self.senders:
                self.senders[lacking[1].decode()]()
                return once()
        return response

    def upload(self, path: str, pieces: Iterable[bytes], size: int) -> Any:
        """Posts `size` raw bytes, and returns the JSON value of the response."""
        response = self._exchange("POST", path, pieces, size, "octet-stream", _client.TIMEOUT_S, False)
        if response.status >= 400:
            raise _client._refused_error(response)
        return json.loads(response.read())

    def switch(self, protocol: str, path: str, request: Any) -> io.BufferedReader[TlsStream]:
        """Posts a request that takes over its connection."""
        return self.repeat(lambda: self._switch(protocol, path, json.dumps(request)))

    def _switch(self, protocol: str, path: str, body: str) -> io.BufferedReader[TlsStream]:
        # An ordinary connection finds the node and checks its certificate. The stream must then see the same one.
        checked, port = self._connect(_client.TIMEOUT_S)
        head = [f"POST {_client.API_PREFIX}{path} HTTP/1.1", f"Host: {urlsplit(port.url).netloc}"]
        head += [f"Authorization: Bearer {self.login.token}", "Connection: upgrade", f"Upgrade: {protocol}"]
        head += ["Content-Type: application/json", f"Content-Length: {len(body)}"]
        try:
            with contextlib.closing(checked), contextlib.ExitStack() as unless_open:
                first: Any = checked.sock
                channel = socket.create_connection(first.getpeername()[:2], _client.TIMEOUT_S)
                stream = TlsStream(channel, _without_authority(), checked.host)
                reader = unless_open.enter_context(io.BufferedReader(stream))
                channel.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                _keep_alive(channel)
                if stream.shake_hands() != first.getpeercert(binary_form=True):
                    raise OSError("its certificate has changed")
                stream.send("\r\n".join([*head, "", body]).encode())
                status = int(reader.readline(1024)[9:12])
                names = {name.lower(): value for name, value in http.client.parse_headers(reader).items()}
                if status == 101:
                    channel.settimeout(None)
                    unless_open.pop_all()
                    return reader
                answer = reader.read(int(names.get("content-length", 0)))
        except (OSError, http.client.HTTPException, ValueError) as error:
            raise self._failure(port, error) from None
        raise _client._refused_error(self._explained(port, _client.Response(status, names, iter([answer]))))

    def repeat(self, work: Callable[[], T]) -> T:
        """Calls `work` again if its node fails meanwhile. Its requests then go to the next node."""
        for _ in range(len(self.login.ports)):
            try:
                return work()
            except (NoDaemonError, RefusedError):
                raise
            except DaemonError as error:
                if isinstance(error, DaemonTimeoutError) and len(self.login.ports) == 1:
                    raise
        return work()

    def learn_nodes(self, timeout_s: float = _client.TIMEOUT_S) -> None:
        """Asks a node for the addresses and certificates of all others."""
        self.login.learn(_client.Client(self, timeout_s).request("GET", "/laptop/ports"))

    def _exchange(
        self, method: str, path: str, pieces: Iterable[bytes], size: int, kind: str, timeout_s: float, stream: bool
    ) -> _client.Response:
        connection, port = self._connect(timeout_s)
        headers = {"Authorization": "Bearer " + self.login.token, "Content-Type": "application/" + kind}
        headers[_client.CONTEXT_HEADER] = _client.name_context()
        target = path if path.startswith("/api/") else _client.API_PREFIX + path
        try:
            channel = connection.sock
            channel.settimeout(timeout_s)
            try:
                connection.request(method, target, pieces, {**headers, "Content-Length": str(size)})
            except (ConnectionError, ssl.SSLError):
                # A node that refuses a large body closes the connection. Its response has the reason.
                pass
            answer = connection.getresponse()
            if stream and answer.status < 400:
                channel.settimeout(_client.STREAM_TIMEOUT_S)
        except BaseException as error:
            connection.close()
            raise (self._failure(port, error) if isinstance(error, _BROKEN) else error) from None
        names = {name.lower(): value for name, value in answer.getheaders()}
        response = _client.Response(answer.status, names, self._body(connection, port, answer))
        if _client.VERSION_HEADER not in names:
            connection.close()
            raise self._failure(port, "the program that answers is not fnode")
        return self._explained(port, response) if answer.status in (401, 404, 503) else response

    def _explained(self, port: Port, response: _client.Response) -> _client.Response:
        """Raises the errors whose remedy is different on a laptop."""
        body = response.read()
        response.chunks = iter([body])
        error = _client._refused_error(response)
        if error.status == 401:
            raise RefusedError(401, error.code, error.message, "get one with fnode token create, and run fnode login")
        if error.message == "this path does not exist":
            version = response.headers[_client.VERSION_HEADER]
            raise RefusedError(
                404, error.code, f"fnode {version} at {port.url} lacks this function", "upgrade that node"
            )
        if error.code == "shutting_down":
            raise self._failure(port, error.message)
        response.chunks = iter([body])
        return response

    def _body(self, connection: Connection, port: Port, answer: http.client.HTTPResponse) -> Iterator[bytes]:
        is_complete = False
        try:
            yield from iter(lambda: answer.read1(256 << 10), b"")
            if answer.length:
                raise http.client.IncompleteRead(b"", answer.length)
            is_complete = True
        except _BROKEN as error:
            raise self._failure(port, error) from None
        finally:
            answer.close()
            if is_complete and answer.status < 400 and connection.sock is not None:
                self._idle.append((connection, port, os.getpid(), monotonic()))
            else:
                connection.close()

    def _failure(self, port: Port, cause: object) -> DaemonError:
        """The error for a broken request. The next request prefers another node."""
        ports = self.login.ports
        if ports[0].url == port.url:
            self.login.ports = [*ports[1:], ports[0]]
        if isinstance(cause, socket.timeout):
            return DaemonTimeoutError(f"{port.url} did not answer in time; try again")
        return DaemonError(f"the request to {port.url} failed: {reason(cause)}; try again")

    def _connect(self, timeout_s: float) -> tuple[Connection, Port]:
        while True:
            try:
                connection, port, pid, since = self._idle.pop()
            except IndexError:
                break
            is_fresh = pid == os.getpid() and monotonic() - since < _IDLE_MAX_S and port.url == self.login.ports[0].url
            if is_fresh and not _has_ended(connection):
                return connection, self.login.ports[0]
            connection.close()
        ports, reasons, limit_s = self.login.ports, [], min(timeout_s, _CONNECT_MAX_S)
        # The others are tried at the same time, so that a lab that is out of reach costs the time limit only twice.
        for port, result in itertools.chain([(ports[0], _try(ports[0], limit_s))], _try_all(ports[1:], limit_s)):
            if not isinstance(result, str):
                self.login.prefer(port)
                return result, port
            reasons.append(result)
        remedy = "check the network, and run fnode login again if the lab has new addresses or certificates"
        raise NoDaemonError(f"no node of the lab can be used ({text.listed(reasons)}); {remedy}")


def _try_all(ports: list[Port], timeout_s: float) -> Iterator[tuple[Port, Connection | str]]:
    """Yields a connection or the reason for each port, the fastest first. Closes those that are not taken."""
    results: queue.SimpleQueue[tuple[Port, Connection | str]] = queue.SimpleQueue()
    lock, is_wanted = threading.Lock(), True

    def discard() -> None:
        with lock:
            while not is_wanted and not results.empty():
                unused = results.get()[1]
                if not isinstance(unused, str):
                    unused.close()

    def run(port: Port) -> None:
        with pause_tracing():
            results.put((port, _try(port, timeout_s)))
        discard()

    try:
        for port in ports:
            try:
                threading.Thread(target=run, args=(port,), daemon=True).start()
            except RuntimeError:
                # Python starts no threads while it ends.
                run(port)
        for _ in ports:
            yield results.get()
    finally:
        is_wanted = False
        discard()


def _try(port: Port, timeout_s: float) -> Connection | str:
    try:
        connection, found = connect(port.url, not port.fingerprints, timeout_s)
    except ssl.SSLCertVerificationError:
        return f"{port.url} has an unknown certificate, see FNODE_FINGERPRINT or fnode login"
    except Exception as error:
        return f"{port.url}: {reason(error)}"
    if not port.fingerprints or found in port.fingerprints:
        return connection
    connection.close()
    return f"{port.url} has another certificate than the pinned one, and gets no token"


def connect(url: str, needs_authority: bool, timeout_s: float = _CONNECT_MAX_S) -> tuple[Connection, str]:
    """Opens a connection without sending anything. Returns it with the fingerprint of the certificate."""
    context = ssl.create_default_context() if needs_authority else _without_authority()
    parts = urlsplit(url)
    connection = Connection(parts.hostname or "", parts.port, timeout=timeout_s, context=context)
    try:
        connection.connect()
        # Otherwise `http.client` would replace a closed connection by one that nobody has checked.
        connection.auto_open = 0
        channel: Any = connection.sock
        _keep_alive(channel)
        return connection, hashlib.sha256(channel.getpeercert(binary_form=True)).hexdigest()
    except BaseException:
        connection.close()
        raise


def _without_authority() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def _keep_alive(channel: socket.socket) -> None:
    channel.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    # macOS has another name for the first option.
    idle = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"
    for name, value in (idle, _SILENCE_S), ("TCP_KEEPINTVL", _SILENCE_S // 4), ("TCP_KEEPCNT", 4):
        with contextlib.suppress(AttributeError, OSError):
            channel.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def _has_ended(connection: Connection) -> bool:
    try:
        return bool(select.select([connection.sock], [], [], 0)[0])
    except (OSError, ValueError):
        return True


def reason(cause: object) -> str:
    if isinstance(cause, socket.timeout):
        return "no answer"
    if isinstance(cause, ssl.SSLError) and "WRONG_VERSION" in str(cause):
        return "this port does not speak TLS"
    if isinstance(cause, (ssl.SSLError, http.client.HTTPException)):
        return "the connection has ended"
    return str(getattr(cause, "strerror", None) or cause)


_shared: dict[tuple[str, ...], HttpsTransport] = {}


def shared() -> HttpsTransport:
    """The transport of this process. It remembers which node answers."""
    names = ("FNODE_URL", "FNODE_TOKEN", "FNODE_FINGERPRINT")
    key = (_home.login_file(), *(os.environ.get(name, "") for name in names))
    return _shared.get(key) or _shared.setdefault(key, HttpsTransport(logins.current()))
