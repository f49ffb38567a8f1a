"""Lists and cancels queued jobs, and archives jobs that have ended."""

from __future__ import annotations

from .. import _client
from .._errors import NotFoundError, RefusedError
from . import data_frames, deployment

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Callable, Dict, Iterable, Tuple

    import pandas  # type: ignore[import-untyped]

_QUEUED = ("queued", "preparing")
_ENDED = ("completed", "failed", "stopped", "skipped")
_COLUMNS = ["job_id", "queued_time", "project_name", "time_since_queued"]


def get_queued_jobs() -> pandas.DataFrame:
    """Returns a data frame with one row for each job that has not started yet.

    :returns: the columns ``job_id``, ``queued_time`` (`datetime` in UTC without a time zone), ``project_name`` and
        ``time_since_queued`` (in seconds).
    :raises MissingPackageError: pandas is not installed.
    :raises DaemonError: no daemon runs.

    Example::

        import foundations
        foundations.cancel_queued_jobs(foundations.get_queued_jobs()["job_id"])
    """
    pandas = data_frames.import_pandas("get_queued_jobs")
    now = deployment.now()
    rows = []
    # An array is `running` even if some of its jobs are still queued, so the filter must include running jobs.
    for job in _client.default().jobs(state="unfinished"):
        if job["state"] in _QUEUED:
            queued_unix_ms = job["submitted_unix_ms"]
            row = (job["id"], data_frames.utc(queued_unix_ms), job["project"], now - queued_unix_ms / 1000.0)
            rows.append(dict(zip(_COLUMNS, row)))
    return pandas.DataFrame(rows, columns=_COLUMNS)


def cancel_queued_jobs(list_of_job_ids: Iterable[str]) -> Dict[str, bool]:
    """Cancels jobs that have not started yet.

    :param list_of_job_ids: complete ids of jobs.
    :returns: for each id, whether the job was cancelled. False for jobs that have started or do not exist, and for
        those that you may not change.
    :raises DaemonError: no daemon runs.

    Example::

        >>> import foundations
        >>> foundations.cancel_queued_jobs([])
        {}
    """
    return _for_each(list_of_job_ids, _QUEUED, _client.Client.stop)


def archive_jobs(list_of_job_ids: Iterable[str]) -> Dict[str, bool]:
    """Hides jobs that have ended in lists. Their data stays.

    :param list_of_job_ids: complete ids of jobs.
    :returns: for each id, whether the job is hidden now. False for jobs that have not ended or do not exist, and for
        those that you may not change.
    :raises DaemonError: no daemon runs.

    Example::

        >>> import foundations
        >>> foundations.archive_jobs([])
        {}
    """
    return _for_each(list_of_job_ids, _ENDED, _client.Client.archive)


def _for_each(
    job_ids: Iterable[str], states: Tuple[str, ...], change: Callable[[_client.Client, str], None]
) -> Dict[str, bool]:
    """Calls `change` for the jobs that are in one of `states`. Returns for each job whether it was changed."""
    if isinstance(job_ids, str):
        raise TypeError("the argument must be a list of job ids, not a single string")
    client = _client.default()
    results = {}
    for job_id in job_ids:
        try:
            job = client.job(str(job_id)) if job_id else {}
            # The daemon also finds a job by the beginning of its id. That is too risky for these functions.
            results[job_id] = job.get("id") == job_id and job["state"] in states
            if results[job_id]:
                change(client, job["id"])
        except NotFoundError:
            results[job_id] = False
        except RefusedError as error:
            # The state of the job has changed since it was read, the id is invalid, or the job is a colleague's.
            if error.code not in ("conflict", "ambiguous", "bad_input", "forbidden"):
                raise
            results[job_id] = False
    return results
