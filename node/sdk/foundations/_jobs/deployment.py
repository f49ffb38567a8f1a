"""Submitted jobs as Python objects, with their state, output and results."""

from __future__ import annotations

import codecs
from time import monotonic, sleep, time

from .. import _client, _console
from .._errors import DaemonError, NotFoundError, RefusedError, brief
from .._json_values import restored
from .metric_values import shown_values, statistics

TYPE_CHECKING = False
if TYPE_CHECKING:
    from datetime import datetime
    from typing import Any, Callable, Dict, Iterator, Optional, TypeVar

    T = TypeVar("T")

# Time in seconds for which requests are repeated while the daemon restarts. It restarts within seconds after a crash.
_RETRY_MAX_S = 30.0
_RETRY_INTERVAL_S = 0.2

_ENDED = ("completed", "failed", "stopped", "skipped")
# The names that Atlas had for our states. A failed job was `completed` there.
_STATUS = {
    "queued": "queued",
    "preparing": "queued",
    "running": "running",
    "completed": "completed",
    "failed": "completed",
    "stopped": "completed",
    "skipped": "completed",
}
_TRUE_STATUS = dict(_STATUS, preparing="pending", failed="failed", stopped="failed", skipped="failed")
# The names that earlier releases of Foundations had for jobs in the environment `local`.
_LOCAL_STATUS = {
    "queued": "Queued",
    "preparing": "Queued",
    "running": "Running",
    "completed": "Completed",
    "failed": "Error",
    "stopped": "Error",
    "skipped": "Error",
}


class JobStatus(str):
    """The status of a job. The comparison with other strings ignores upper and lower case.

    Some releases of Foundations return ``"completed"`` and others ``"Completed"``. Projects compare with either of
    them.
    """

    __slots__ = ()

    def __eq__(self, other: object) -> bool:
        return str.__eq__(self.lower(), other.lower()) if isinstance(other, str) else NotImplemented

    def __ne__(self, other: object) -> bool:
        return str.__ne__(self.lower(), other.lower()) if isinstance(other, str) else NotImplemented

    def __hash__(self) -> int:
        return hash(self.lower())


class Deployment:
    """A submitted job. `submit` and `deploy` return one, and ``Deployment(job_id)`` creates one for any job.

    Methods that wait continue when the daemon restarts. All methods raise `DaemonError` if no daemon runs.

    Example::

        >>> import foundations
        >>> from foundations.testing import FakeTransport
        >>> with FakeTransport({"GET /jobs/1": {"id": "1", "state": "failed"}}):
        ...     job = foundations.Deployment("1")
        ...     print(job.get_job_status(), job.get_true_job_status(), job.is_job_complete())
        completed failed True
    """

    def __init__(self, job_id: str, project_name: str = "", local: bool = False) -> None:
        self._job_id = job_id
        self._project_name = project_name
        self._local = local

    def __repr__(self) -> str:
        return "Deployment({!r})".format(self._job_id)

    def job_name(self) -> str:
        """The id of the job."""
        return self._job_id

    def is_job_complete(self) -> bool:
        """Whether the job has ended, successfully or not."""
        return self._job()["state"] in _ENDED

    def get_job_status(self) -> Optional[JobStatus]:
        """The status with the names of Foundations. A job that failed is ``completed``, too.

        :returns: ``queued``, ``running`` or ``completed``, and None if the job does not exist. For a job that was
            deployed to the environment ``local``: ``Queued``, ``Running``, ``Completed`` or ``Error``.
        """
        return self._status(_LOCAL_STATUS if self._local else _STATUS)

    def get_true_job_status(self) -> Optional[JobStatus]:
        """The status, with a difference between successful and failed jobs.

        :returns: ``queued``, ``pending`` (the node prepares the files and the environment), ``running``, ``completed``
            or ``failed``, and None if the job does not exist.
        """
        return self._status(_TRUE_STATUS)

    def wait_for_deployment_to_complete(self, wait_seconds: float = 5, log_output: bool = True) -> None:
        """Waits until the job has ended, successfully or not.

        :param wait_seconds: time between two requests for the status, in seconds. The end is noticed immediately.
        :param log_output: whether to print a line when the status changes.
        :raises NotFoundError: the job does not exist.
        """
        printed = ""
        for job in self._wait_until_ended(wait_seconds):
            status = "queued" if job["state"] == "preparing" else job["state"]
            if log_output and status != printed:
                printed = status
                _console.info("Job '{}' is {}.".format(self._job_id, status))

    def get_job_logs(self) -> str:
        """The output of the job until now."""
        return _client.default().log(self._job_id).decode("utf-8", "replace")

    def stream_job_logs(self) -> Iterator[str]:
        """The lines of the job's output, as the job prints them. Ends with the job."""
        return self._stream_lines(None)

    def _stream_lines(self, on_start: Optional[Callable[[], None]]) -> Iterator[str]:
        """Like `stream_job_logs`. Calls `on_start` when the job starts, which can be long before its first line."""
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        incomplete = ""
        for piece in _LogReader(self._job_id, on_start).pieces():
            *lines, incomplete = (incomplete + decoder.decode(piece)).split("\n")
            yield from lines
        incomplete += decoder.decode(b"", True)
        if incomplete:
            yield incomplete

    def get_param(self, param_name: str, wait_seconds: float = 5) -> Any:
        """Waits until the job has ended, and returns one of its parameters.

        :raises KeyError: the job has no such parameter.
        """
        parameters = parameters_of(self._wait(wait_seconds))
        if param_name not in parameters:
            raise KeyError(brief("Parameter '{}' does not exist.".format(param_name)))
        return parameters[param_name]

    def get_metric(self, metric_name: str, wait_seconds: float = 5) -> Any:
        """Waits until the job has ended, and returns the first value of one of its metrics.

        :param metric_name: its name. With ``min:``, ``max:`` or ``last:`` before it, that value is returned instead,
            and with ``min_step:``, ``max_step:`` or ``last_step:`` its step.
        :raises KeyError: the job has no such metric.
        """
        metrics = self._wait(wait_seconds).get("metrics", {})
        values = {**statistics(metrics), **{name: restored(metric["first"]) for name, metric in metrics.items()}}
        if metric_name not in values:
            raise KeyError(brief("Metric '{}' does not exist.".format(metric_name)))
        return values[metric_name]

    def get_job_details(self, wait_seconds: float = 5) -> Dict[str, Any]:
        """Waits until the job has ended, and returns its record.

        :returns: a dict with ``project_name``, ``job_id``, ``user``, ``status``, ``start_time`` and ``completed_time``
            (`datetime` in UTC without a time zone, None if the job never started), ``creation_time`` (seconds since
            1970), ``tags`` (a list of keys), ``metrics`` (the last or the chosen values) and ``parameters``.
        """
        job = self._wait(wait_seconds)
        return {
            "project_name": job["project"],
            "job_id": job["id"],
            "user": job["user"],
            "status": JobStatus(_translate(job["state"], _TRUE_STATUS)),
            "start_time": _utc(job.get("started_unix_ms")),
            "completed_time": _utc(job.get("ended_unix_ms")),
            "creation_time": job["submitted_unix_ms"] / 1000.0,
            "tags": list(job.get("tags", {})),
            "metrics": shown_values(job.get("metrics", {})),
            "parameters": parameters_of(job),
        }

    def fetch_job_results(self, wait_seconds: float = 5) -> Dict[str, Any]:
        """Waits until the job has ended, and returns the results of its stages.

        :returns: a dict with ``provenance``, ``global_stage_context`` and ``stage_contexts``. The last one contains for
            each stage, by uuid, ``stage_output`` (the result, if the stage has called `persist`), ``stage_log`` (its
            metrics), ``error_information``, times and ``used_cache``.
        :raises RemoteException: the job failed.
        :raises NotFoundError: the job does not exist, or has no stages.
        """
        from .._stages.results import fetch

        return fetch(self, wait_seconds)

    def _job(self) -> Dict[str, Any]:
        return _client.default().job(self._job_id)

    def _status(self, names: Dict[str, str]) -> Optional[JobStatus]:
        try:
            return JobStatus(_translate(self._job()["state"], names))
        except NotFoundError:
            return None

    def _wait(self, wait_seconds: float) -> Dict[str, Any]:
        """The job after its end."""
        job: Dict[str, Any] = {}
        for job in self._wait_until_ended(wait_seconds):
            pass
        return job

    def _wait_until_ended(self, wait_seconds: float) -> Iterator[Dict[str, Any]]:
        """The job now, and then at least every `wait_seconds` until it has ended."""
        job = _retry(self._job)
        yield job
        while job["state"] not in _ENDED:
            job = _retry(lambda: _client.default().wait(self._job_id, wait_seconds))
            yield job


class _LogReader:
    """Reads the output of all attempts of a job. Continues without a gap when the daemon restarts."""

    def __init__(self, job_id: str, on_start: Optional[Callable[[], None]], rank: int = 0) -> None:
        self._job_id = job_id
        self._on_start = on_start
        self._rank = rank
        # The attempt that is being read, and the number of bytes that were read of it.
        self._attempt = ""
        self._offset = 0
        self._previous_attempt = ""

    def pieces(self, has_marks: bool = False) -> Iterator[bytes]:
        while True:
            try:
                yield from self._read_attempt() if has_marks else map(_client.without_marks, self._read_attempt())
            except DaemonError as error:
                if not _is_temporary(error):
                    raise
                # Waits until the daemon runs again.
                _retry(self._job)
                continue
            if _retry(self._job)["state"] in _ENDED:
                return

    def _job(self) -> Dict[str, Any]:
        return _client.default().job(self._job_id)

    def _read_attempt(self) -> Iterator[bytes]:
        after = "" if self._attempt else self._previous_attempt
        response = _client.default().follow_log(self._job_id, self._attempt, self._offset, after, self._rank)
        self._attempt = response.headers.get(_client.ATTEMPT_HEADER, self._attempt)
        if self._attempt:
            self._report_start()
        for piece in response.chunks:
            self._report_start()
            self._offset += len(piece)
            yield piece
        if self._attempt:
            self._previous_attempt, self._attempt, self._offset = self._attempt, "", 0

    def _report_start(self) -> None:
        if self._on_start is not None:
            self._on_start()
            self._on_start = None


def wait_on_deployment_set(
    deployments_map: Dict[str, Deployment],
    time_to_sleep: float = 5,
    error_handler: Optional[Callable[[str, Exception], None]] = None,
) -> None:
    """Waits until several jobs have ended.

    :param deployments_map: the jobs by name.
    :param time_to_sleep: maximum time in seconds between two requests for the status of a job.
    :param error_handler: called with the name and the error if the status of a job cannot be read.
    :raises DaemonError: the status of a job cannot be read, and there is no `error_handler`.

    Example::

        >>> import foundations
        >>> foundations.wait_on_deployment_set({})
    """
    for name, deployment in deployments_map.items():
        try:
            deployment.wait_for_deployment_to_complete(time_to_sleep, log_output=False)
        except DaemonError as error:
            if error_handler is None:
                raise
            error_handler(name, error)


def parameters_of(job: Dict[str, Any]) -> Dict[str, Any]:
    """The parameters in the record of a job."""
    parameters = job.get("params")
    return {name: restored(value) for name, value in parameters.items()} if isinstance(parameters, dict) else {}


def now() -> float:
    """The present time in seconds since 1970. Tests replace this function."""
    return time()


def _retry(request: Callable[[], T]) -> T:
    """Repeats a request while the daemon restarts, for at most `_RETRY_MAX_S`."""
    deadline = monotonic() + _RETRY_MAX_S
    while True:
        try:
            return request()
        except DaemonError as error:
            if not _is_temporary(error) or monotonic() > deadline:
                raise
        sleep(_RETRY_INTERVAL_S)


def _is_temporary(error: DaemonError) -> bool:
    """Whether the same request can succeed a moment later."""
    return not isinstance(error, RefusedError) or error.code in ("shutting_down", "timeout", "busy")


def _translate(state: str, names: Dict[str, str]) -> str:
    # A newer daemon can have other states. They stay as they are.
    return names.get(state, state)


def _utc(unix_ms: Optional[int]) -> Optional[datetime]:
    if unix_ms is None:
        return None
    from datetime import datetime, timezone

    return datetime.fromtimestamp(unix_ms / 1000.0, timezone.utc).replace(tzinfo=None)
