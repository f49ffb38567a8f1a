"""Client for the HTTP API of this machine's daemon.

`Client` has a method for each route that this package uses. It sends its requests with a `Transport`. This is
`SocketTransport`, `HttpsTransport` on a laptop without a node, or `foundations.testing.FakeTransport` in tests.
"""

from __future__ import annotations

import json
import os
import sys
from abc import ABC, abstractmethod

from . import _home, _restarts
from ._errors import DaemonError, DaemonTimeoutError, NoDaemonError, NotFoundError, RefusedError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterator, List, Optional, Tuple

    from ._http import Connection

API_PREFIX = "/api/fnode/v1"
VERSION_HEADER = "fnode-version"
ATTEMPT_HEADER = "fnode-attempt"
CONTEXT_HEADER = "fnode-context"
NOTE_HEADER = "fnode-note"

# Maximum time in seconds for a response. The daemon itself waits less long, and then responds with the reason.
TIMEOUT_S = 90.0
# Maximum time in seconds between two pieces of a stream. The daemon sends something more often.
STREAM_TIMEOUT_S = 3600.0
# Maximum number of jobs on a page of a list.
PAGE_SIZE = 1000

# Foundations has the same text.
NO_SERVER = "Cannot currently find Atlas server. Start Atlas server with `atlas-server start`."


class Response:
    """The response of a daemon.

    :param status: HTTP status, for example 200.
    :param headers: the headers. Their names are in lower case.
    :param chunks: the body in pieces.
    """

    def __init__(self, status: int, headers: Dict[str, str], chunks: Iterator[bytes]) -> None:
        self.status = status
        self.headers = headers
        self.chunks = chunks

    def read(self) -> bytes:
        """Reads the whole body."""
        return b"".join(self.chunks)


class Transport(ABC):
    """Sends requests to a daemon."""

    @abstractmethod
    def send(self, method: str, path: str, body: Optional[bytes], timeout_s: float, stream: bool) -> Response:
        """Sends a request and returns the response, whatever its status is.

        :param path: path and query, without the prefix of the API. Paths of other APIs begin with ``/api/``.
        :param body: JSON, or None.
        :param timeout_s: maximum time in seconds for the whole response.
        :param stream: whether the body has no end in sight. Then there is a time limit only for each piece.
        :raises NoDaemonError: no daemon answers.
        :raises DaemonTimeoutError: the response takes too long.
        :raises DaemonError: the response is incomplete, or it comes from another program.
        """


class SocketTransport(Transport):
    """Sends requests over the daemon's Unix socket, or over loopback with the token from its data directory."""

    def __init__(self, address: Optional[_home.Address] = None) -> None:
        self._address = address

    def send(self, method: str, path: str, body: Optional[bytes], timeout_s: float, stream: bool) -> Response:
        """Sends a request, as described in `Transport`. In a job, it waits for a daemon that restarts."""
        # A caller with a short time limit can do without the response.
        if self._address is not None or timeout_s < TIMEOUT_S or not _restarts.is_in_job():
            return self._send_once(method, path, body, timeout_s, stream, {})
        wait = _restarts.RestartWait()
        response = self._send_patiently(method, path, body, timeout_s, stream, wait)
        # The readers of a stream without an end know how to continue it.
        if stream and method == "GET" and path != "/events" and "follow=1" not in path:
            response.chunks = self._continued(response.chunks, path, timeout_s, wait)
        return response

    def _send_patiently(
        self, method: str, path: str, body: Optional[bytes], timeout_s: float, stream: bool, wait: _restarts.RestartWait
    ) -> Response:
        # The routes of MLflow do not recognize a repeated request.
        may_repeat = method != "POST" or not path.startswith("/api/")
        while True:
            try:
                response = self._send_once(method, path, body, timeout_s, stream, wait.headers)
                if stream and response.status < 400:
                    return response
                content = response.read()
            except NoDaemonError as error:
                # A new socket is closed to other users for a moment.
                if (getattr(error, "is_denied", False) and not wait.has_begun) or not wait.after_no_daemon():
                    raise
            except DaemonError as error:
                if not (may_repeat and _is_lost_connection(error) and wait.after_lost_connection()):
                    raise
            else:
                response.chunks = iter([content])
                if response.status < 400 or not wait.after_refusal(_error_fields(content, response.status)[0]):
                    return response

    def _continued(self, chunks: Iterator[bytes], path: str, timeout_s: float, wait: _restarts.RestartWait) -> Iterator[bytes]:
        """The pieces of a download. After a restart, it is read again, and must begin with the same bytes."""
        from zlib import crc32

        count, checksum = 0, 0
        while True:
            to_skip, of_skipped = count, 0
            try:
                for piece in chunks:
                    known, piece = piece[:to_skip], piece[to_skip:]
                    to_skip, of_skipped = to_skip - len(known), crc32(known, of_skipped)
                    if known and not to_skip and of_skipped != checksum:
                        raise DaemonError("{} has changed while the daemon restarted".format(path))
                    count, checksum = count + len(piece), crc32(piece, checksum)
                    if piece:
                        yield piece
                if to_skip:
                    raise DaemonError("{} has changed while the daemon restarted".format(path))
                return
            except DaemonError as error:
                if not (_is_lost_connection(error) and wait.after_lost_connection()):
                    raise
            response = self._send_patiently("GET", path, None, timeout_s, True, wait)
            if response.status >= 400:
                raise _refused_error(response)
            chunks = response.chunks

    def _send_once(
        self, method: str, path: str, body: Optional[bytes], timeout_s: float, stream: bool, of_job: Dict[str, str]
    ) -> Response:
        from . import _http

        # Read for each request, because a daemon that was started again has a new token.
        address = self._address or _home.find()
        token = _personal_token()
        connection, headers = self._connect(address, timeout_s)
        headers.update(of_job)
        headers[CONTEXT_HEADER] = name_context()
        if token:
            headers["Authorization"] = "Bearer " + token
        if body is not None:
            headers["Content-Type"] = "application/json"
        try:
            connection.send(method, path if path.startswith("/api/") else API_PREFIX + path, headers, body or b"")
        except (OSError, _http.ProtocolError) as error:
            connection.close()
            raise _daemon_error(error, address, timeout_s) from error
        except BaseException:
            connection.close()
            raise
        if VERSION_HEADER not in connection.headers:
            connection.close()
            text = "the program that answers for {} is not fnode; another program may use its port"
            raise DaemonError(text.format(address.home))
        if stream and connection.status < 400:
            timeout_s = STREAM_TIMEOUT_S
            connection.set_timeout_per_piece(timeout_s)
        return Response(connection.status, connection.headers, _read_body(connection, address, timeout_s))

    @classmethod
    def _connect(cls, address: _home.Address, timeout_s: float) -> Tuple[Connection, Dict[str, str]]:
        """Opens a connection. Returns it with the headers that its requests need."""
        from . import _http

        socket_headers = {"Host": "localhost"}
        is_denied = False
        for path in filter(None, (_home.named_socket(), address.socket)):
            try:
                return _http.Connection(path, timeout_s), socket_headers
            except OSError as error:
                if _is_timeout(error):
                    raise _daemon_error(error, address, timeout_s) from error
                is_denied = is_denied or isinstance(error, PermissionError)
        # The path can be too long for a socket, or the socket is not visible in this container.
        connection = cls._connect_to_loopback(address, timeout_s)
        if connection is not None:
            return connection, {"Host": address.addr, "Authorization": "Bearer " + address.token}
        if not os.environ.get("FNODE_HOME"):
            try:
                return _http.Connection(_home.SHARED_SOCKET, timeout_s), socket_headers
            except OSError:
                # This machine has no node for all its users.
                pass
        if is_denied:
            text = "the daemon in {} belongs to another user; set FNODE_HOME to the data directory of your own node"
            denied = NoDaemonError(text.format(address.home))
            denied.is_denied = True
            raise denied
        raise NoDaemonError("{} (no fnode daemon runs in {}: fnode start)".format(NO_SERVER, address.home))

    @staticmethod
    def _connect_to_loopback(address: _home.Address, timeout_s: float) -> Optional[Connection]:
        """Connects to the daemon's port. Returns None if the daemon does not listen there."""
        from . import _http

        host_and_port = address.loopback()
        if host_and_port is None:
            return None
        try:
            connection = _http.Connection(host_and_port, timeout_s)
        except OSError as error:
            if _is_timeout(error):
                raise _daemon_error(error, address, timeout_s) from error
            return None
        try:
            if connection.peer_knows_token(API_PREFIX + "/node", address.addr, address.token):
                return connection
        except (OSError, _http.ProtocolError):
            # A daemon would have answered correctly.
            pass
        connection.close()
        return None


class Client:
    """The routes of the API as methods. Creating a client opens no connection."""

    def __init__(self, transport: Optional[Transport] = None, timeout_s: float = TIMEOUT_S) -> None:
        self._transport = transport or _own_transport()
        self._timeout_s = timeout_s

    def request(self, method: str, path: str, body: Any = None, timeout_s: Optional[float] = None) -> Any:
        """Sends a request and returns the JSON value of the response.

        :raises NotFoundError: the path or the object does not exist.
        :raises RefusedError: the daemon rejected the request.
        :raises DaemonError: like `Transport.send`.
        """
        text = self._send(method, path, body, timeout_s or self._timeout_s).read()
        try:
            return json.loads(text.decode("utf-8")) if text else None
        except ValueError:
            raise DaemonError("the daemon's response to {} is not valid JSON".format(path)) from None

    def resolve(self, name: str, **options: str) -> Dict[str, Any]:
        """The kind, the id and the jobs of the work with a name. An unknown name is taken for a job."""
        try:
            return self.request("GET", "/names/{}?{}".format(segment(name), query(options)))
        except NotFoundError:
            return {"kind": "job", "id": name, "jobs": [name]}

    def check_change(self, name: str, kind: str, found: str) -> None:
        """Fails if the work with the id `found` must not be changed, because it came from an ambiguous `name`."""
        if name != found:
            self.resolve(name, kind=kind, change="true")

    def job(self, job_id: str, current: bool = False) -> Dict[str, Any]:
        """All information about a job.

        :param current: include the latest values from other nodes, and the files that a running job has stored. This
            takes longer.
        """
        path = "/jobs/" + segment(job_id)
        return self.request("GET", path + "?current=1" if current else path)

    def wait(self, job_id: str, seconds: float) -> Dict[str, Any]:
        """Waits for the end of a job, at most `seconds` (1 to 60), and returns the information about the job."""
        whole_seconds = max(1, min(60, int(seconds + 0.999)))
        path = "/jobs/{}/wait?timeout_s={}".format(segment(job_id), whole_seconds)
        return self.request("GET", path, timeout_s=whole_seconds + self._timeout_s)

    def jobs(self, **filters: str) -> Iterator[Dict[str, Any]]:
        """All matching jobs, the newest first. The jobs of an array are returned one by one."""
        for job in self._pages("/jobs", filters):
            if job.get("array"):
                member_filters = {name: value for name, value in filters.items() if name in ("state", "current", "all")}
                yield from self._pages("/jobs/{}/members".format(segment(job["id"])), member_filters)
            else:
                yield job

    def log(self, job_id: str) -> bytes:
        """The output of the job's latest attempt until now."""
        return without_marks(self._send("GET", "/jobs/{}/log".format(segment(job_id)), None, self._timeout_s).read())

    def follow_log(self, job_id: str, attempt: str = "", offset: int = 0, after_attempt: str = "", rank: int = 0) -> Response:
        """The output of an attempt, until the attempt ends. The header `ATTEMPT_HEADER` contains the id of the attempt.

        :param attempt: id of the attempt. The default is the first attempt after `after_attempt`.
        :param offset: number of bytes to skip.
        :param rank: the node of a job on several nodes.
        """
        parameters = {"follow": "1", "attempt": attempt, "offset": str(offset), "after_attempt": after_attempt}
        parameters["rank"] = str(rank or "")
        path = "/jobs/{}/log?{}".format(segment(job_id), query(parameters))
        return self._send("GET", path, None, self._timeout_s, stream=True)

    def submit_part(self, job_id: str, part: Dict[str, Any]) -> str:
        """Submits a part of a running job. Returns the id of the part."""
        return str(self.request("POST", "/jobs/{}/parts".format(segment(job_id)), part)["id"])

    def parts(self, job_id: str) -> Iterator[Dict[str, Any]]:
        """The parts of a job, the newest first."""
        return self._pages("/jobs", {"parent": job_id, "all": "true"})

    def stop(self, job_id: str) -> None:
        """Requests the end of a job."""
        self.request("POST", "/jobs/{}/stop".format(segment(job_id)))

    def archive(self, job_id: str) -> None:
        """Hides a job in lists. Its data stays."""
        self.request("PATCH", "/jobs/{}/marks".format(segment(job_id)), {"archived": True})

    def artifact(self, job_id: str, filename: str) -> Iterator[bytes]:
        """The content of an artifact in pieces."""
        return self.download("/jobs/{}/artifacts/{}".format(segment(job_id), segment(filename)))

    def download(self, path: str) -> Iterator[bytes]:
        """The body of a response in pieces."""
        return self._send("GET", path, None, self._timeout_s, stream=True).chunks

    def track_process(self, process: Dict[str, Any]) -> Dict[str, Any]:
        """Creates a job for a process that already runs. Returns the id of the job and the paths of its files."""
        return self.request("POST", "/runs", process)

    def _pages(self, path: str, filters: Dict[str, str]) -> Iterator[Dict[str, Any]]:
        after = ""
        while True:
            page = self.request("GET", "{}?{}".format(path, query(dict(filters, limit=str(PAGE_SIZE), after=after))))
            if page.get("behind"):
                _warn_of_missing_nodes(page["behind"])
            yield from page["jobs"]
            after = page.get("next", "")
            if not after:
                return

    def _send(self, method: str, path: str, body: Any, timeout_s: float, stream: bool = False) -> Response:
        if not path.endswith("/reports"):
            # A cached call depends on the response.
            sys.audit("foundations.request")
        encoded = body if body is None or isinstance(body, bytes) else json.dumps(body).encode("utf-8")
        response = self._transport.send(method, path, encoded, timeout_s, stream)
        if response.status >= 400:
            raise _refused_error(response)
        if NOTE_HEADER in response.headers:
            note = response.headers[NOTE_HEADER].encode("latin-1").decode("utf-8", "replace")
            print("fnode: " + "".join(filter(str.isprintable, note)), file=sys.stderr)
        return response


def _own_transport() -> Transport:
    if not _home.uses_lab():
        return SocketTransport()
    from ._laptop.transport import shared

    return shared()


def without_marks(log: bytes) -> bytes:
    """Removes the marks between the two streams of a job (``exec/src/log_marks.rs``). A terminal shows none."""
    return log.replace(b"\x1b[10;10;010m", b"").replace(b"\x1b[10;010;10m", b"")


def segment(text: str) -> str:
    """Escapes a text so that it is a single segment of a path, or a single value of a query."""
    from urllib.parse import quote

    return quote(text, safe="")


# The transport of this process. None stands for `SocketTransport`.
_transport: Optional[Transport] = None


def default() -> Client:
    """The client of this process."""
    return Client(_transport)


def default_with_timeout(timeout_s: float) -> Client:
    """Like `default`, with a different time limit for each response."""
    return Client(_transport, timeout_s)


def replace_transport(transport: Optional[Transport]) -> Optional[Transport]:
    """Sets the transport of `default`, and returns the previous one. None stands for `SocketTransport`."""
    global _transport
    previous, _transport = _transport, transport
    return previous


def query(parameters: Dict[str, str]) -> str:
    """The query of a URL. Empty values are omitted."""
    return "&".join("{}={}".format(name, segment(value)) for name, value in parameters.items() if value)


def name_context() -> str:
    """Tells the node whose work a name means first."""
    from . import _project

    user = os.environ.get("FNODE_USER") or os.environ.get("FOUNDATIONS_USER") or ""
    return query({"user": user, **_project.context()})


def _personal_token() -> str:
    """The value of ``FNODE_TOKEN``. A damaged one is an error, or the program would get the rights of its account."""
    token = os.environ.get("FNODE_TOKEN", "").strip()
    if token and not (token.startswith("fnt_") and token.isascii() and token[4:].isalnum()):
        raise DaemonError("FNODE_TOKEN is not a token; get one with: fnode token create")
    return token


def _read_body(connection: Connection, address: _home.Address, timeout_s: float) -> Iterator[bytes]:
    from ._http import ProtocolError

    try:
        yield from connection.chunks()
    except (OSError, ProtocolError) as error:
        raise _daemon_error(error, address, timeout_s) from error


def _daemon_error(error: Exception, address: _home.Address, timeout_s: float) -> DaemonError:
    """Converts an error of a connection."""
    if _is_timeout(error):
        text = "the daemon in {} did not answer in {:g} s; see its log"
        return DaemonTimeoutError(text.format(address.home, timeout_s))
    if isinstance(error, OSError):
        return DaemonError("the daemon in {} closed the connection: {}".format(address.home, error))
    return DaemonError("the daemon in {} {}".format(address.home, error))


def _is_lost_connection(error: DaemonError) -> bool:
    cause = error.__cause__
    return not isinstance(error, DaemonTimeoutError) and (isinstance(cause, OSError) or "closed the connection" in str(cause))


def _is_timeout(error: Exception) -> bool:
    # Before Python 3.10, `socket.timeout` is not a `TimeoutError`.
    return isinstance(error, TimeoutError) or type(error).__name__ == "timeout"


def _error_fields(content: bytes, status: int) -> Tuple[str, str, str]:
    """The code, the message and the hint in the body of an error."""
    try:
        error = json.loads(content.decode("utf-8"))["error"]
        return error["code"], error["message"], error.get("hint", "")
    except (ValueError, KeyError, TypeError):
        return "unknown", "the daemon answered with status {}".format(status), "see its log"


def _refused_error(response: Response) -> RefusedError:
    code, message, hint = _error_fields(response.read(), response.status)
    kind = NotFoundError if response.status == 404 else RefusedError
    return kind(response.status, code, message, hint)


def _warn_of_missing_nodes(nodes: List[str]) -> None:
    from . import _console

    text = "These nodes did not answer, so their latest jobs and values can be missing: {}"
    _console.warning_once(text.format(", ".join(nodes)))
