"""The jobs of a project as a data frame. Only this module and ``queue.py`` need pandas."""

from __future__ import annotations

from .. import _client
from .._errors import MissingPackageError, NotFoundError, UnknownProjectError
from .._json_values import restored
from .._process import end
from .deployment import parameters_of
from .metric_values import shown_values, statistics

TYPE_CHECKING = False
if TYPE_CHECKING:
    from datetime import datetime
    from typing import Any, Dict, List, Optional, Tuple

    import pandas  # type: ignore[import-untyped]

# Foundations did not have these states.
_STATUS = {"preparing": "queued", "stopped": "failed", "skipped": "failed"}
_NO_TIME = "No time available"
# The first columns of the data frame. Columns for parameters, metrics and tags follow.
_FIRST_COLUMNS = [
    "project_name",
    "job_id",
    "user",
    "status",
    "start_time",
    "completed_time",
    "creation_time",
    "tags",
]


def get_metrics_for_all_jobs(
    project_name: str, include_input_params: bool = False, *, include_statistics: bool = False
) -> pandas.DataFrame:
    """Returns a data frame with one row for each job of a project, the newest first. It includes unfinished jobs.

    A script that has only submitted other jobs or read their results, and has logged no metric, has no row.

    :param project_name: name of the project.
    :param include_input_params: whether to add a column ``input_param_<key>`` for each value of the parameters file.
    :param include_statistics: whether each metric also gets the columns ``min:<key>``, ``max:<key>``, ``last:<key>``,
        ``min_step:<key>``, ``max_step:<key>`` and ``last_step:<key>``.
    :returns: the columns ``project_name``, ``job_id``, ``user``, ``status``, ``start_time`` and ``completed_time`` (ISO
        8601 in local time, or ``No time available``), ``creation_time`` (seconds since 1970), ``tags`` (a dict), one
        column for each parameter and each metric (its last value, or the one that the job has chosen),
        and ``tag_<key>`` for each tag. A metric hides a
        parameter of the same name. The data frame is empty if the project has no jobs.
    :raises UnknownProjectError: the project does not exist. This is also a `ValueError`.
    :raises MissingPackageError: pandas is not installed.
    :raises DaemonError: no daemon runs.

    Example::

        import foundations
        frame = foundations.get_metrics_for_all_jobs("mnist")
        print(frame.sort_values("accuracy").tail(1)["job_id"])
    """
    pandas = import_pandas("get_metrics_for_all_jobs")
    end.note_submission()
    rows, columns = metrics_table(project_name, include_input_params, include_statistics)
    return pandas.DataFrame(rows, columns=columns) if rows else pandas.DataFrame()


def metrics_table(
    project_name: str, include_input_params: bool, include_statistics: bool = False
) -> Tuple[List[Dict[str, Any]], List[str]]:
    """The rows and columns of `get_metrics_for_all_jobs`."""
    rows: List[Dict[str, Any]] = []
    # Dicts keep the order in which the names were found.
    parameter_columns: Dict[str, None] = {}
    metric_columns: Dict[str, None] = {}
    tag_columns: Dict[str, None] = {}
    for job in _jobs_of(project_name):
        row = _first_values(job)
        parameters = parameters_of(job)
        if include_input_params:
            for name, value in (job.get("input_params") or {}).items():
                parameters["input_param_" + name] = restored(value)
        metrics = shown_values(job.get("metrics") or {})
        if include_statistics:
            metrics = {**statistics(job.get("metrics") or {}), **metrics}
        tags = {"tag_" + name: value for name, value in row["tags"].items()}
        for values, columns in (
            (parameters, parameter_columns),
            (metrics, metric_columns),
            (tags, tag_columns),
        ):
            row.update(values)
            columns.update(dict.fromkeys(values))
        rows.append(row)
    return rows, list(dict.fromkeys([*_FIRST_COLUMNS, *parameter_columns, *metric_columns, *tag_columns]))


def import_pandas(function: str) -> Any:
    """Returns the package pandas.

    :param function: the function that needs it, for the error message.
    :raises MissingPackageError: pandas is not installed.
    """
    try:
        import pandas
    except ImportError:
        text = "{} works with pandas data frames, but pandas is not installed: pip install pandas"
        raise MissingPackageError(text.format(function)) from None
    return pandas


def utc(unix_ms: int) -> datetime:
    """Converts a time to a `datetime` in UTC, without a time zone."""
    from datetime import datetime, timezone

    return datetime.fromtimestamp(unix_ms / 1000.0, timezone.utc).replace(tzinfo=None)


def _jobs_of(project_name: str) -> List[Dict[str, Any]]:
    client = _client.default()
    # Without a name, the daemon would return the jobs of all projects.
    if not isinstance(project_name, str) or not project_name:
        raise UnknownProjectError("Project `{}` does not exist!".format(project_name))
    try:
        # `current` includes values that another node has just stored.
        jobs = list(client.jobs(project=project_name, current="1"))
    except NotFoundError:
        raise UnknownProjectError("Project `{}` does not exist!".format(project_name)) from None
    # Some daemons omit the metrics in lists.
    jobs = [job if "metrics" in job else client.job(job["id"]) for job in jobs]
    return [job for job in jobs if job.get("metrics") or not (job.get("record") or {}).get("submitted_jobs")]


def _first_values(job: Dict[str, Any]) -> Dict[str, Any]:
    return {
        "project_name": job["project"],
        "job_id": job["id"],
        "user": job["user"],
        "status": _STATUS.get(job["state"], job["state"]),
        "start_time": _local_time(job.get("started_unix_ms")),
        "completed_time": _local_time(job.get("ended_unix_ms")),
        "creation_time": job["submitted_unix_ms"] / 1000.0,
        "tags": dict(job.get("tags") or {}),
    }


def _local_time(unix_ms: Optional[int]) -> str:
    if unix_ms is None:
        return _NO_TIME
    from datetime import datetime

    return datetime.fromtimestamp(unix_ms / 1000.0).isoformat()
