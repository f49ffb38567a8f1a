"""Schedules: jobs and pipelines that the cluster starts at the times of a cron pattern.

Example::

    import foundations

    nightly = foundations.schedules.add("0 2 * * *", ["python", "train.py"], name="nightly", timezone="Europe/Berlin")
    print(nightly.words, nightly.next_runs[0])
"""

from __future__ import annotations

import datetime
import os
from typing import Any, Dict, List, Mapping, NamedTuple, Optional, Sequence, Union

from . import _client, _program, _project
from ._jobs import submit_options

__all__ = ["Schedule", "Tick", "add", "get", "list", "preview", "remove"]

_Path = Union[None, str, "os.PathLike[str]"]


class Tick(NamedTuple):
    """What happened at a time of the pattern."""

    time: datetime.datetime
    #: The id of the job or pipeline. None if the tick was skipped.
    run: Optional[str]
    #: The state of the run, or ``skipped``, or ``deleted``.
    state: str
    #: Why it was skipped, or what is special about the run.
    reason: str
    #: The number of ticks. The oldest ticks of a long gap share one entry.
    ticks: int


class Schedule:
    """A schedule. Its attributes are from the last request; `refresh` reads them again."""

    def __init__(self, info: Dict[str, Any]) -> None:
        self.name: str = info["name"]
        self._info = info

    def __repr__(self) -> str:
        return "<Schedule {} ({}): {}, {}>".format(self.name, self.state, self.words, self.timezone)

    @property
    def state(self) -> str:
        """``active``, ``paused``, or ``ended`` if it has no more ticks."""
        return str(self._info["state"])

    @property
    def pattern(self) -> str:
        """The cron pattern."""
        return str(self._info["pattern"])

    @property
    def timezone(self) -> str:
        """The time zone of the pattern."""
        return str(self._info["timezone"])

    @property
    def words(self) -> str:
        """The pattern in words."""
        return str(self._info["words"])

    @property
    def next_runs(self) -> List[datetime.datetime]:
        """The next three ticks, in UTC. Empty unless the schedule is active."""
        return [_time(tick) for tick in self._info["next"]]

    def refresh(self) -> Schedule:
        """Reads the state again."""
        self.details()
        return self

    def details(self) -> Dict[str, Any]:
        """The settings, the job and the history, as in ``fnode schedule show --json``."""
        self._info = self._request("GET")
        return self._info

    def history(self) -> List[Tick]:
        """The last 100 ticks and the last 20 runs that were started by hand, the newest first."""
        return [_tick(row) for row in self.details()["history"]]

    def pause(self) -> Schedule:
        """Starts no more runs until `resume`. Runs that have started continue."""
        self._info = self._request("PATCH", body={"paused": True})
        return self

    def resume(self) -> Schedule:
        """Starts runs again, from the next scheduled time."""
        self._info = self._request("PATCH", body={"paused": False})
        return self

    def run(self, tick: Union[str, datetime.date, None] = None) -> str:
        """Starts a run now, even if the schedule is paused. Returns the id of its job or pipeline.

        :param tick: the date or the time of a past tick, such as a missed one. It becomes ``FNODE_SCHEDULE_TICK``.
        :raises RefusedError: `tick` is not one past tick, or an earlier run has not ended and `overlap` is ``skip``.
        """
        started = self._request("POST", "/run", None if tick is None else {"tick": str(tick)})
        return str(_tick(started).run)

    def edit(
        self, pattern: Optional[str] = None, command: Sequence[str] = (), *, directory: _Path = None, **options: Any
    ) -> Schedule:
        """Changes only what is given. The arguments are those of `add`. With `directory`, runs get new files."""
        self._info = _run("edit", self.name, command, directory, dict(options, pattern=pattern))
        return self

    def remove(self) -> None:
        """Removes the schedule. Its jobs stay."""
        remove(self.name)

    def _request(self, method: str, path: str = "", body: Any = None) -> Any:
        return _client.default().request(method, _route(self.name) + path, body)


def add(
    pattern: str,
    command: Sequence[str] = (),
    *,
    directory: _Path = None,
    name: Optional[str] = None,
    project: Optional[str] = None,
    timezone: Optional[str] = None,
    overlap: Optional[str] = None,
    env: Optional[Mapping[str, str]] = None,
    **options: Any,
) -> Schedule:
    """Adds a schedule.

    :param pattern: minute, hour, day, month and weekday, as in cron.
    :param command: the program and its arguments.
    :param directory: the files of the job, by default the working directory. Each run gets them as they are now.
    :param name: name of the schedule and of its jobs. The default is that of the project.
    :param timezone: a zone such as ``Europe/Berlin``. The default is UTC.
    :param overlap: ``allow``, ``skip`` or ``replace``: what a tick does while an earlier run has not ended.
    :param env: environment variables of the jobs.
    :param options: further options of ``fnode schedule add``, such as ``gpus=1``, ``datasets="orders"``,
        ``params={"days": 7}``, ``catch_up="2h"`` or ``pipeline="pipeline.yaml"`` with ``param=["days=7"]``.
    :raises CommandError: the node refused the schedule.
    """
    options.update(name=name, project=project, timezone=timezone, overlap=overlap, env=env)
    return Schedule(_run("add", pattern, command, directory, options))


def get(name: str) -> Schedule:
    """The schedule with this name.

    :raises NotFoundError: there is no such schedule.
    """
    return Schedule(_client.default().request("GET", _route(name)))


def list(project: Optional[str] = None, user: Optional[str] = None) -> List[Schedule]:
    """All schedules, or those of a project or a user, sorted by name.

    :param project: the default is the project that ``fnode.toml`` names. Without that, or with ``""``, all projects count.
    """
    query = _client.query({"project": _project.of_list(project), "user": user or ""})
    found = _client.default().request("GET", "/schedules?" + query)
    return [Schedule(info) for info in found["schedules"]]


def remove(name: str) -> None:
    """Removes a schedule. Its jobs stay.

    :raises NotFoundError: there is no such schedule.
    """
    _client.default().request("DELETE", _route(name))


def preview(pattern: str, timezone: str = "UTC", count: int = 5) -> List[datetime.datetime]:
    """The next ticks of a pattern, in UTC.

    :raises RefusedError: the pattern or the zone is not valid.
    """
    query = _client.query({"pattern": pattern, "timezone": timezone, "count": str(count)})
    return [_time(tick) for tick in _client.default().request("GET", "/schedule-preview?" + query)["next"]]


def _run(verb: str, first: str, command: Sequence[str], directory: _Path, options: Dict[str, Any]) -> Any:
    if isinstance(command, str):
        raise TypeError("command must be a list of the program and its arguments, not a string")
    places = [] if directory is None else [os.path.abspath(directory)]
    flags = submit_options.words(options, is_change=verb == "edit")
    return _program.run("schedule", verb, first, *places, *flags, *(["--", *command] if command else []))


def _route(name: str) -> str:
    return "/schedules/" + _client.segment(name)


def _time(tick: Dict[str, Any]) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(tick["unix_ms"] / 1000, datetime.timezone.utc)


def _tick(row: Dict[str, Any]) -> Tick:
    run = row["job"] or row["pipeline"]
    return Tick(_time(row["tick"]), run, row["state"] or ("deleted" if run else "skipped"), row["reason"], row["count"])
