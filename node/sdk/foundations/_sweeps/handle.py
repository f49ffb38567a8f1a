"""Sweeps and their trials as Python objects."""

from __future__ import annotations

import sys
from time import monotonic, sleep

from .. import _client, _console
from .._errors import ConfigurationError, DaemonError, NotFoundError, RefusedError, RemoteException
from .._jobs.deployment import _ENDED, Deployment, _retry
from .._jobs.metric_values import shown_values
from .._stages import driver_script
from .space import SpaceEncoder, flatten, nest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterable, List, Mapping, Optional

_PAGE_SIZE = 10_000
# Time in seconds between two updates of the progress line, and between two requests without it.
_PROGRESS_EVERY_S = 1
_WAIT_S = 30
# The state of a sweep can change a moment after the end of its last array.
_RECHECK_S = 0.01
# The states of a sweep that has not ended.
UNFINISHED = ("running", "paused")
_ENDED_TRIALS = ("completed", "pruned", "failed", "stopped")


class Trial:
    """One trial of a sweep, at the time when it was read.

    - `number`: its position in the sweep. The first trial has the number 0.
    - `state`: ``waiting``, ``running``, ``paused``, ``completed``, ``pruned``, ``failed`` or ``stopped``.
    - `params`: its parameters. Classes and other objects appear with their names, and tuples as lists.
    - `value` and `step`: the compared value of the objective and its step. A missing or infinite value is None.
    - `job`: its job, with logs and all other results.
    """

    def __init__(self, info: Dict[str, Any], names: Any) -> None:
        self.number: int = info["number"]
        self.state: str = info["state"]
        self.params: Dict[str, Any] = nest(info["params"], names)
        self.value: Optional[float] = info.get("value")
        self.step: Optional[int] = info.get("step")
        self.job = Deployment(info["job"])
        self._info = info

    @property
    def metrics(self) -> Dict[str, Any]:
        """The last value of each metric. Each access is a request to the node."""
        return _last_values(_retry(lambda: _client.default().job(self.job.job_name(), current=True)))

    def __repr__(self) -> str:
        return "<trial {} {}: {} for {}>".format(self.number, self.state, self.value, self.params)


class Sweep:
    """A sweep in the cluster. It goes on when this process ends. `foundations.sweep` and `get_sweep` return one.

    All methods raise `DaemonError` if no daemon runs, and `RefusedError` if the sweep cannot be changed in this way.
    """

    def __init__(self, sweep_id: str) -> None:
        self.id = self._named = sweep_id

    def __repr__(self) -> str:
        return "Sweep({!r})".format(self.id)

    def details(self) -> Dict[str, Any]:
        """All that the node knows, as in ``fnode sweep show --json``."""
        return _retry(lambda: _client.default().request("GET", self._path()))

    @property
    def state(self) -> str:
        """``running``, ``paused``, ``completed``, ``failed`` or ``stopped``."""
        driver = self._driver()
        return _state(self.details(), driver)

    @property
    def best(self) -> Optional[Trial]:
        """The best trial so far, or None if no trial has a value."""
        details = self.details()
        return Trial(details["best"], _names(details)) if details.get("best") else None

    def trials(self, state: Optional[str] = None, *, first: int = 0, limit: Optional[int] = None) -> List[Trial]:
        """The trials by number.

        :param state: only trials in this state.
        :param first: the number of trials to skip.
        :param limit: maximum number of trials. The default is all.
        """
        names = _names(self.details())
        query = "&state=" + _client.segment(state) if state else ""
        trials: List[Trial] = []
        while True:
            size = _PAGE_SIZE if limit is None else min(_PAGE_SIZE, limit - len(trials))
            path = self._path("/trials?offset={}&limit={}{}".format(first + len(trials), size, query))
            page = _retry(lambda: _client.default().request("GET", path))["trials"]  # noqa: B023
            trials += [Trial(info, names) for info in page]
            if len(page) < _PAGE_SIZE:
                return trials

    def to_dataframe(self) -> Any:
        """A pandas data frame with a row for each trial.

        :returns: the columns ``number``, ``state``, ``value``, ``step``, ``seconds`` and ``job_id``, each parameter
            and the last value of each metric. If a name is taken, its column starts with ``param.`` or ``metric.``.
        :raises MissingPackageError: pandas is not installed.
        """
        from .._jobs.data_frames import import_pandas

        pandas = import_pandas("to_dataframe")
        client, metrics = _client.default(), {}
        for array in self.details()["rounds"]:
            for job in client._pages("/jobs/{}/members".format(array), {"current": "1"}):
                metrics[job["id"]] = _last_values(job)
        rows = []
        for trial in self.trials():
            row = {"number": trial.number, "state": trial.state, "value": trial.value, "step": trial.step}
            row.update(seconds=trial._info["compute_ms"] / 1000, job_id=trial.job.job_name())
            for prefix, values in (("param.", flatten(trial.params)), ("metric.", metrics.get(row["job_id"], {}))):
                row.update({prefix + name if name in row else name: value for name, value in values.items()})
            rows.append(row)
        return pandas.DataFrame(rows)

    def wait(self, timeout: Optional[float] = None, progress: Optional[bool] = None) -> Sweep:
        """Waits until the sweep has ended, and returns it. The sweep goes on after Ctrl-C.

        :param timeout: maximum time in seconds. The default is no limit.
        :param progress: whether to show a line with the progress. By default, terminals and notebooks get one.
        :raises TimeoutError: the sweep has not ended in time.
        :raises RemoteException: all trials or too many of them have failed, or the generator of the search has.
        """
        if progress is None:
            progress = sys.stderr is not None and (sys.stderr.isatty() or "ipykernel" in sys.modules)
        deadline = monotonic() + (float("inf") if timeout is None else timeout)
        line = _ProgressLine()
        try:
            while True:
                # The driver is read first. If it has ended, no further round can appear.
                driver, details = self._driver(), self.details()
                if progress:
                    line.show(details)
                if _state(details, driver) not in UNFINISHED:
                    break
                if monotonic() >= deadline:
                    raise TimeoutError("sweep {} has not ended in {:g} s; it goes on".format(self.id, timeout))
                is_driven = driver is not None and driver["state"] not in _ENDED
                awaited = driver_id(self.id) if is_driven else details["rounds"][-1]
                wait_for_job(awaited, min(deadline - monotonic(), _PROGRESS_EVERY_S if progress else _WAIT_S))
        finally:
            line.close()
        self._check_end(details, driver)
        return self

    def pause(self) -> None:
        """Starts no further trial until `resume`. Running trials continue."""
        self._change("pause", None)

    def resume(self, failed: bool = False, *, restart: bool = False, **options: Any) -> None:
        """Continues a paused sweep, or runs the stopped trials of an ended one.

        :param failed: whether to run the failed trials again, too.
        :param restart: whether the trials start from the beginning, and not from their checkpoints.
        :param options: options of ``fnode submit`` that change for these trials, such as ``memory="32GiB"``.
        """
        self._change("resume", {"failed": failed, **({"restart": True} if restart else {}), **_changes(options)})

    def edit(self, *, max_concurrent: Optional[int]) -> None:
        """Changes how many trials run at the same time. Running trials continue.

        :param max_concurrent: the maximum number of trials, or ``None`` for no limit.
        """
        if max_concurrent == 0:
            raise ConfigurationError("max_concurrent is 0; give None for no limit, or call pause() to start no trials")
        if not driver_script.is_loading():
            _client.default().check_change(self._named, "sweep", self.id)
            _client.default().request("PATCH", self._path(), {"max_concurrent": max_concurrent or 0})

    def stop(self) -> None:
        """Stops all trials, and the generator of the search. Does nothing if the sweep has ended."""
        if driver_script.is_loading():
            return
        driver = self._driver()
        if driver is not None and driver["state"] not in _ENDED:
            _client.default().stop(driver["id"])
            # Until its end, it could add another round.
            Deployment(driver["id"]).wait_for_deployment_to_complete(log_output=False)
        try:
            self._change("stop", None)
        except RefusedError as error:
            if error.code != "conflict":
                raise

    def extend(self, trials: Optional[int] = None, params: Iterable[Mapping[str, Any]] = (), **options: Any) -> None:
        """Adds trials. They start when the present ones have ended, and the search knows all earlier results.

        :param trials: the number of trials to add. The default is the length of `params`.
        :param params: the parameters of the first new trials. The search chooses values that are missing.
        :param options: as for `resume`.
        """
        encoder = SpaceEncoder(allows_objects=False)
        pinned = [encoder.pinned(values) for values in params]
        self._change("extend", {"trials": trials, "params": pinned, **_changes(options)})

    def _path(self, rest: str = "") -> str:
        return "/sweeps/" + _client.segment(self.id) + rest

    def _change(self, action: str, body: Any) -> None:
        # A job executes the script only for the definitions in it.
        if not driver_script.is_loading():
            _client.default().check_change(self._named, "sweep", self.id)
            _client.default().request("POST", self._path("/" + action), body)

    def _driver(self) -> Optional[Dict[str, Any]]:
        """The job that runs the generator of the search, if there is one."""
        try:
            return _retry(lambda: _client.default().job(driver_id(self.id)))
        except NotFoundError:
            return None

    def _check_end(self, details: Dict[str, Any], driver: Optional[Dict[str, Any]]) -> None:
        if details["state"] == "failed" and not details["reason"].startswith("its generator"):
            first = [] if "objective" in details["reason"] else self.trials("failed", limit=1)
            cause = _failure(first[0].job.job_name()) if first else details["warning"]
            raise RemoteException("sweep {}: {}; {}".format(self.id, details["reason"], cause))
        if details["state"] == "failed" or (driver is not None and driver["state"] == "failed"):
            failure = _failure(driver_id(self.id))
            raise RemoteException("the generator of sweep {} has failed; {}".format(self.id, failure))
        if details["warning"]:
            _console.warning("In sweep {}, {}.".format(self.id, details["warning"]))
        failed = details["trials"]["failed"]
        if failed:
            text = "In sweep {}, {} of {} trials failed. resume(failed=True) runs them again."
            _console.warning(text.format(self.id, failed, details["trials"]["total"]))


def get_sweep(name: str) -> Sweep:
    """Finds a sweep, whoever has started it.

    :param name: its id, the beginning of its id, or its name. A name means your own newest sweep first.
    :raises NotFoundError: there is no such sweep.

    Example::

        import foundations
        print(foundations.get_sweep("mnist-rates").best)
    """
    sweep = Sweep(name)
    sweep.id = sweep.details()["id"]
    return sweep


def driver_id(sweep_id: str) -> str:
    """The id of the job that runs the generator of a sweep: the sweep's id with its last seven bytes inverted.

    The node finds the job by the same rule, in ``node/crates/server/src/sweeps/rounds.rs``.
    """
    return sweep_id[:21] + sweep_id[21:].translate(str.maketrans("0123456789abcdef", "fedcba9876543210"))


def wait_for_job(job_id: str, seconds: float) -> None:
    """Waits for the end of a job or an array, at most for about this time."""
    started = monotonic()
    _retry(lambda: _client.default().wait(job_id, seconds))
    sleep(max(0.0, started + _RECHECK_S - monotonic()))


def _state(details: Dict[str, Any], driver: Optional[Dict[str, Any]]) -> str:
    """The node takes an adaptive sweep for completed while its generator chooses the next trials."""
    if driver is None or details["state"] != "completed" or driver["state"] == "completed":
        return str(details["state"])
    return str(driver["state"]) if driver["state"] in _ENDED else "running"


def _names(details: Dict[str, Any]) -> Any:
    return {parameter["name"] for parameter in details["parameters"]}


def _last_values(job: Dict[str, Any]) -> Dict[str, Any]:
    metrics = job.get("metrics") or {}
    return {name: value for name, value in shown_values(metrics).items() if not name.startswith("system/")}


def _failure(job_id: str) -> str:
    """The last line of a failed job's log, which is usually its exception, and the command that shows the rest."""
    try:
        lines = _client.default().log(job_id).decode("utf-8", "replace").strip().splitlines()
    except DaemonError:
        lines = []
    last = "a job ended with `{}`; ".format(lines[-1][:300]) if lines else ""
    return "{}see fnode logs {}".format(last, job_id)


class _ProgressLine:
    """One line on standard error that is overwritten."""

    def __init__(self) -> None:
        self._length = 0

    def show(self, details: Dict[str, Any]) -> None:
        counts = details["trials"]
        parts = ["{} of {} trials".format(sum(counts[state] for state in _ENDED_TRIALS), counts["total"])]
        parts += ["{} {}".format(counts[it], it) for it in ("running", "paused", "pruned", "failed") if counts[it]]
        if details.get("best"):
            value = details["best"].get("mean", details["best"]["value"])
            parts.append("best {} {:.6g}".format(details["objective"]["metric"], value))
        if details["state"] == "paused":
            parts.append("the sweep is paused")
        elif details.get("remaining_ms"):
            parts.append("{}:{:02} left".format(*divmod(details["remaining_ms"] // 1000, 60)))
        text = ", ".join(parts)
        print("\r" + text.ljust(self._length), end="", file=sys.stderr, flush=True)
        self._length = len(text)

    def close(self) -> None:
        if self._length:
            print(file=sys.stderr, flush=True)


def _changes(options: Mapping[str, Any]) -> Dict[str, List[str]]:
    from .._jobs import submit_options

    return {"options": submit_options.words(options, is_change=True)} if options else {}
