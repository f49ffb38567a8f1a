"""Helpers for tests of programs that use this package.

`FakeTransport` replaces the connection to the daemon, and `FakeCacheDaemon` that to its cache. `tracked_job` makes this
process a job, so that a test can read the metrics, parameters, tags and files that it logs. No daemon has to run.
"""

from __future__ import annotations

import json
import os
from contextlib import contextmanager

from . import _client, _console
from ._cache.storage.fake_daemon import FakeCacheDaemon
from ._context import forget_job
from ._json_values import restored

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterator, List, Optional, Union

    # A JSON value, bytes, a response, an exception to raise, or a function that returns one of these for a request.
    FakeResponse = Union[Any, bytes, _client.Response, Exception, Callable[["Request"], Any]]

__all__ = ["FakeCacheDaemon", "FakeTransport", "Request", "TrackedJob", "refusal", "tracked_job"]


class Request:
    """A request that was sent to a `FakeTransport`.

    `method` is for example ``GET``. `path` has no query, and `query` is a dict. `json` is the body, or None.
    `timeout_s` is the maximum time for the response in seconds.
    """

    def __init__(self, method: str, path: str, body: Optional[bytes], timeout_s: float) -> None:
        from urllib.parse import parse_qsl

        self.method = method
        self.path, _, query = path.partition("?")
        self.query: Dict[str, str] = dict(parse_qsl(query, keep_blank_values=True))
        self.json: Any = json.loads(body.decode("utf-8")) if body else None
        self.timeout_s = timeout_s

    def __repr__(self) -> str:
        return "Request({} {})".format(self.method, self.path)


class FakeTransport(_client.Transport):
    """Answers requests from a table. `requests` contains all requests. Use it in a ``with`` block.

    :param routes: the answers by method and path, for example ``{"GET /jobs/1": answer}``. Paths have no query. An
        answer is a JSON value, `bytes`, a `refusal`, an exception to raise, or a function that returns one of these for
        a `Request`. Other requests get status 404.

    Example::

        >>> import foundations
        >>> from foundations.testing import FakeTransport
        >>> with FakeTransport({"GET /jobs/1": {"id": "1", "state": "running"}}):
        ...     print(foundations.Deployment("1").get_job_status())
        running
    """

    def __init__(self, routes: Optional[Dict[str, FakeResponse]] = None) -> None:
        self.routes: Dict[str, FakeResponse] = dict(routes or {})
        self.requests: List[Request] = []
        self._sequences: Dict[str, List[FakeResponse]] = {}
        self._previous: Optional[_client.Transport] = None

    def in_turn(self, route: str, *answers: FakeResponse) -> FakeTransport:
        """Gives a route several answers, one for each request. The last one is repeated. Returns this object."""
        self._sequences[route] = list(answers)
        return self

    def send(self, method: str, path: str, body: Optional[bytes], timeout_s: float, stream: bool) -> _client.Response:
        """Called by the package for each request."""
        request = Request(method, path, body, timeout_s)
        self.requests.append(request)
        answer = self._find_response("{} {}".format(method, request.path), request)
        if callable(answer) and not isinstance(answer, type):
            answer = answer(request)
        if isinstance(answer, Exception):
            raise answer
        if isinstance(answer, _client.Response):
            return answer
        data = answer if isinstance(answer, bytes) else json.dumps(answer).encode("utf-8")
        return _client.Response(200, {}, iter([data]))

    def __enter__(self) -> FakeTransport:
        self._previous = _client.replace_transport(self)
        return self

    def __exit__(self, *error: object) -> None:
        _client.replace_transport(self._previous)

    def _find_response(self, route: str, request: Request) -> FakeResponse:
        sequence = self._sequences.get(route)
        if sequence:
            return sequence.pop(0) if len(sequence) > 1 else sequence[0]
        return self.routes.get(route, refusal(404, "not_found", "there is no {}".format(request.path)))


def refusal(status: int, code: str, message: str, hint: str = "") -> Callable[[Request], _client.Response]:
    """An answer with which a daemon rejects a request. The package then raises `RefusedError`.

    :param status: HTTP status, for example 409.
    :param code: the reason for programs, for example ``conflict``.

    Example::

        >>> from foundations.testing import FakeTransport, refusal
        >>> transport = FakeTransport({"POST /jobs/1/stop": refusal(409, "conflict", "the job has ended")})
    """
    body = json.dumps({"error": {"code": code, "message": message, "hint": hint}}).encode("utf-8")
    return lambda request: _client.Response(status, {}, iter([body]))


class TrackedJob:
    """What a program has logged since the start of `tracked_job`."""

    def __init__(self, directory: str) -> None:
        self.track = os.path.join(directory, "track")
        self.artifacts_dir = os.path.join(directory, "artifacts")

    @property
    def lines(self) -> List[List[Any]]:
        """All lines of the track file."""
        try:
            with open(self.track, encoding="utf-8") as file:
                return [json.loads(line) for line in file]
        except FileNotFoundError:
            return []

    @property
    def metrics(self) -> Dict[str, List[Any]]:
        """The values of each metric, in order."""
        metrics: Dict[str, List[Any]] = {}
        for line in self._lines_of_type("m"):
            metrics.setdefault(line[1], []).append(restored(line[2]))
        return metrics

    @property
    def params(self) -> Dict[str, Any]:
        """The last value of each parameter."""
        return {line[1]: restored(line[2]) for line in self._lines_of_type("p")}

    @property
    def tags(self) -> Dict[str, str]:
        """The value of each tag."""
        return {line[1]: line[2] for line in self._lines_of_type("t")}

    @property
    def artifacts(self) -> Dict[str, str]:
        """The path of the copy of each artifact."""
        return {line[1]: os.path.join(self.artifacts_dir, line[2]) for line in self._lines_of_type("a")}

    def _lines_of_type(self, kind: str) -> Iterator[List[Any]]:
        return (line for line in self.lines if line[0] == kind)


@contextmanager
def tracked_job(job_id: str = "test-job", project_name: str = "test") -> Iterator[TrackedJob]:
    """Makes this process a job within a ``with`` block. Its files are in a temporary directory.

    :param job_id: id of the job.
    :param project_name: project of the job.

    Example::

        >>> import foundations
        >>> from foundations.testing import tracked_job
        >>> with tracked_job() as job:
        ...     foundations.log_metric("loss", 0.5)
        ...     print(job.metrics)
        {'loss': [0.5]}
    """
    from tempfile import TemporaryDirectory

    with TemporaryDirectory(prefix="foundations-test-") as directory:
        job = TrackedJob(directory)
        os.mkdir(job.artifacts_dir)
        variables = {
            "FNODE_JOB_ID": job_id,
            "FNODE_PROJECT": project_name,
            "FNODE_TRACK": job.track,
            "FNODE_ARTIFACTS_DIR": job.artifacts_dir,
        }
        previous = {name: os.environ.get(name) for name in variables}
        os.environ.update(variables)
        _forget_all()
        try:
            yield job
        finally:
            for name, value in previous.items():
                if value is None:
                    os.environ.pop(name, None)
                else:
                    os.environ[name] = value
            _forget_all()


def _forget_all() -> None:
    forget_job()
    _console.forget_printed_warnings()
