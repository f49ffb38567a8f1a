"""`report` and `checkpoint_dir`: what a trial needs for a scheduler. ``docs/design/sweeps.md`` explains milestones.

The record of a job shows one attempt. So the reports are also stored with the checkpoint, and a resumed trial logs them
again before its first new one.
"""

from __future__ import annotations

import json
import operator
import os
import sys

from .. import _console, _context
from .._errors import brief
from .._json_values import is_single, scalar
from .._process.end import before_end
from .._tracking.metrics import log_metrics, set_tag

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterable, List, Mapping, Optional, Tuple, Union

    # The step, the metrics, and then the best value, the sum and the number of all finite values up to this step.
    Entry = List[Any]

# The name of the objective if the sweep does not give one.
DEFAULT_OBJECTIVE = "objective"
# A file in the directory of checkpoints. Each line is an `Entry` as JSON.
HISTORY_FILE = ".foundations_reports"
# With more reports than this, every second one is forgotten.
_HISTORY_MAX = 100_000


class Decision(str):
    """The answer to `report`: ``"continue"``, ``"pause"`` or ``"stop"``. Only ``"continue"`` is true."""

    __slots__ = ()

    def __bool__(self) -> bool:
        return self == "continue"


_CONTINUE = Decision("continue")


def report(step: int, value: Union[float, Mapping[str, Any]]) -> Decision:
    """Logs the objective of a trial, and asks the scheduler of its sweep whether the trial may go on.

    After ``"pause"``, the trial must save a checkpoint in `checkpoint_dir` and end. It may be started again, on any
    node. After ``"stop"``, it must end. If it goes on instead, its next report raises ``SystemExit(0)``.
    A trial that has had all its steps may still report a final evaluation, at the same step or the next one.

    The node is asked only at the milestones of the scheduler. Outside of a sweep, the function only logs.

    :param step: the number of steps that are complete, for example 1 after the first epoch.
    :param value: the objective, or a dict of metrics that contains it.
    :returns: ``"continue"``, ``"pause"`` or ``"stop"``. Only ``"continue"`` is true.
    :raises TypeError: the step is no whole number, or the objective is no number.
    :raises ValueError: the step is negative, or the dict does not contain the objective.

    Example::

        >>> import foundations
        >>> for epoch in range(1, 4):
        ...     if not foundations.report(epoch, 1 / epoch):
        ...         break
    """
    try:
        step = operator.index(scalar(step))  # type: ignore[arg-type]
    except TypeError:
        raise TypeError(brief("the step of a report must be a whole number, not {!r}".format(step))) from None
    if step < 0:
        raise ValueError("the step of a report counts completed work, so it cannot be {}".format(step))
    metrics = as_metrics(value)
    if "FNODE_SWEEP" not in os.environ:
        log_metrics(metrics, step=step)
        return _CONTINUE
    return current().report(step, metrics)


def checkpoint_dir() -> str:
    """The path of the directory for checkpoints. When a job runs again, on any node, the directory has the same files.

    Outside of a submitted job, it is a temporary directory, which is empty in each run of the program.

    Example::

        >>> import os, foundations
        >>> os.path.exists(os.path.join(foundations.checkpoint_dir(), "model.pkl"))
        False
    """
    global _temporary_dir
    path = os.environ.get("FNODE_CHECKPOINT_DIR")
    if path:
        if "FNODE_SWEEP" in os.environ:
            # A resumed trial may have nothing left to report. Its earlier reports are then logged at its end.
            current()
        return path
    if _temporary_dir is None:
        import atexit
        import tempfile

        _temporary_dir = tempfile.TemporaryDirectory(prefix="foundations-checkpoint-")
        atexit.register(_temporary_dir.cleanup)
    return str(_temporary_dir.name)


def objective_name(logged: Iterable[str] = ()) -> str:
    """The metric by which the trials of this job's sweep are compared.

    W&B's ``val_acc.max`` means the metric ``val_acc``, if only that is among the `logged` names.
    """
    name = os.environ.get("FNODE_OBJECTIVE") or DEFAULT_OBJECTIVE
    stem, _, suffix = name.rpartition(".")
    return stem if suffix in ("last", "min", "max", "mean", "first") and stem in logged and name not in logged else name


def as_metrics(value: Any) -> Dict[str, Any]:
    """Converts a number or a dict to metrics with plain Python values.

    :raises TypeError: the objective is no number.
    """
    name = objective_name()
    metrics = {key: scalar(it) for key, it in (value.items() if hasattr(value, "items") else [(name, value)])}
    if name in metrics:
        if not isinstance(metrics[name], (int, float)):
            raise TypeError("the objective `{}` must be a number, not {}".format(name, type(metrics[name]).__name__))
        metrics[name] = float(metrics[name])
    return metrics


class Reporter:
    """The reports of the trial that runs in this process."""

    def __init__(self) -> None:
        self._objective = objective_name()
        self._better = max if os.environ.get("FNODE_GOAL") == "maximize" else min
        until = os.environ.get("FNODE_TRIAL_UNTIL")
        self._next_step = int(until) if until else None
        self._decision = _CONTINUE
        # The step at which the trial has had all its steps.
        self._completed_step: Optional[int] = None
        self._directory = os.environ.get("FNODE_CHECKPOINT_DIR", "")
        self._path = os.path.join(self._directory, HISTORY_FILE)
        # The reports of earlier attempts, until they are logged again. A final evaluation also waits here.
        self._earlier: List[Entry] = _untraced(self._read)
        self._history: List[Entry] = []
        # Whether the file contains exactly `_history`.
        self._is_stored = False

    def report(self, step: int, metrics: Dict[str, Any]) -> Decision:
        """Implements `foundations.report`."""
        self._objective = objective_name(metrics)
        if self._objective not in metrics and "FNODE_OBJECTIVE" in os.environ:
            text = "the report has no value for the objective `{}`; it has {}"
            raise ValueError(text.format(self._objective, ", ".join(map(repr, metrics)) or "no metrics"))
        if self._completed_step is not None and step <= self._completed_step + 1:
            self._earlier.append([step, metrics])
            return self._decision
        if not self._decision:
            self._earlier = []
            # The value at the milestone stays the result. But the checkpoint may already contain this step.
            _untraced(self._remember, step, metrics)
            self._end()
        if self._earlier and step <= self._earlier[0][0]:
            _console.warning("This trial starts again from zero. Load a checkpoint from foundations.checkpoint_dir().")
            set_tag("restarted_from_zero", "true")
        self.log_earlier(step)
        log_metrics(metrics, step=step)
        _untraced(self._remember, step, metrics)
        if self._next_step is not None and step >= self._next_step:
            self._ask(self._history[-1])
            if self._decision == "pause" and not self._is_stored:
                _untraced(self._write, self._history, "w")
        return self._decision

    def end_if_decided(self) -> None:
        """Call this before another logger logs the objective. A trial that calls `report` ends there instead."""
        if not self._decision and not self._history and self._completed_step is None:
            self._end()

    def ask_after(self, points: List[Tuple[int, float]]) -> None:
        """Call this with all points of the objective after another logger has logged one. Each point is one step."""
        if self._next_step is not None and len(points) >= self._next_step and not self._history:
            finite = [value for _, value in points if _finite(value) is not None]
            best = self._better(finite) if finite else None
            self._ask([len(points), {self._objective: points[-1][1]}, best, sum(finite), len(finite)])

    def _end(self) -> None:
        _console.info("The sweep has asked this trial to {}, so it ends now.".format(self._decision))
        raise SystemExit(0)

    def finish(self, metrics: Dict[str, Any]) -> None:
        """Logs the metrics that the function of the trial has returned, unless its last report had the same values."""
        self.log_earlier()
        step, last = self._history[-1][:2] if self._history else (None, {})
        self._objective = objective_name([*metrics, *last])
        if self._objective not in metrics and self._objective not in last and "FNODE_SWEEP" in os.environ:
            text = (
                "The function has returned {}, but not the objective `{}`. Unless it logs that metric, this trial has "
                "no value. Pass one of the keys as objective= to foundations.sweep."
            )
            _console.warning(text.format(", ".join(map(repr, metrics)) or "no metrics", self._objective))
        log_metrics({name: value for name, value in metrics.items() if last.get(name) != value}, step=step)

    def continue_after(self, lines: Iterable[List[Any]]) -> None:
        """Takes the last report from lines of a track file, because a cache hit has logged them instead of reports."""
        points = [line for line in lines if line[0] == "m" and line[3] is not None]
        self._objective = objective_name([line[1] for line in points])
        steps = [line[3] for line in points if line[1] == self._objective]
        if steps:
            self._history = [[steps[-1], {line[1]: line[2] for line in points if line[3] == steps[-1]}, None, 0.0, 0]]

    def log_earlier(self, next_step: Optional[int] = None) -> None:
        """Logs the reports of earlier attempts again, except for the steps that this attempt repeats."""
        earlier, self._earlier = self._earlier, []
        for entry in earlier:
            if next_step is None or entry[0] < next_step:
                log_metrics(entry[1], step=entry[0])
                self._history.append(entry)

    def _remember(self, step: int, metrics: Dict[str, Any]) -> None:
        best, total, count = self._history[-1][2:] if self._history else (None, 0.0, 0)
        value = _finite(metrics.get(self._objective))
        if value is not None:
            best, total, count = (value if best is None else self._better(best, value), total + value, count + 1)
        self._history.append([step, {name: it for name, it in metrics.items() if is_single(it)}, best, total, count])
        if len(self._history) > _HISTORY_MAX:
            self._history, self._is_stored = self._history[::2], False
        if self._is_stored and os.path.exists(self._path):
            self._write(self._history[-1:], "a")
        elif os.path.isdir(self._directory) and os.listdir(self._directory):
            # A trial without checkpoints starts from the beginning, so its node need not store this file.
            self._write(self._history, "w")

    def _ask(self, entry: Entry) -> None:
        from .. import _client
        from .._errors import DaemonError
        from .._jobs.deployment import _retry

        step, metrics, best, total, count = entry
        mean = _finite(total / count) if count else None
        body = {"step": step, "value": _finite(metrics.get(self._objective)), "best": best, "mean": mean}
        path = "/jobs/{}/reports".format(_client.segment(_context.job_id() or ""))
        try:
            response = _retry(lambda: _client.default().request("POST", path, body))
        except DaemonError as error:
            # The next report asks again.
            _console.warning_once("The trial goes on without an answer to its report: {}".format(error))
            return
        self._decision, self._next_step = (Decision(response["decision"]), response.get("next_step"))
        self._completed_step = step if response.get("is_complete") else None

    def _read(self) -> List[Entry]:
        entries: List[Entry] = []
        if not self._directory or not os.access(self._path, os.F_OK):
            return entries
        with open(self._path, "rb") as file:
            for line in file:
                try:
                    entry = json.loads(line)
                except ValueError:
                    # The directory was copied while this line was written.
                    continue
                # Several processes of one trial can report the same step.
                if not entries or entry[0] > entries[-1][0]:
                    entries.append(entry)
        return entries

    def _write(self, entries: List[Entry], mode: str) -> None:
        if self._directory:
            os.makedirs(self._directory, exist_ok=True)
            with open(self._path, mode, encoding="utf-8") as file:
                file.write("".join(json.dumps(entry) + "\n" for entry in entries))
            self._is_stored = True


_reporter: Optional[Reporter] = None
_temporary_dir: Any = None


def current() -> Reporter:
    """The reporter of this process, which is a trial."""
    global _reporter
    if _reporter is None:
        _reporter = Reporter()
        before_end(_log_earlier_at_end)
    return _reporter


@_context.call_between_jobs
def _forget_reports() -> None:
    """Forgets the reports, because this process begins another job."""
    global _reporter
    _reporter = None


def _log_earlier_at_end() -> None:
    if _reporter is not None:
        _reporter.log_earlier()


def _untraced(function: Callable[..., Any], *args: Any) -> Any:
    """Hides the use of `HISTORY_FILE` from a cached call, which must not depend on the directory of one job."""
    # Nothing is traced before this module is imported, and short trials save the time of its import.
    pause_tracing = getattr(sys.modules.get("foundations._cache.tracing.pause"), "pause_tracing", None)
    if pause_tracing is None:
        return function(*args)
    with pause_tracing():
        return function(*args)


def _finite(value: Optional[float]) -> Optional[float]:
    return value if value is not None and value - value == 0 else None
