"""Writes the values of a run of W&B to the track file, with the steps that W&B's charts would show."""

from __future__ import annotations

import json
import mmap
import os
import sys
import threading
import zlib
from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from time import time
from typing import Any, Callable

from .. import _console
from .._json_values import json_text, quote, scalar, single_text
from .._sweeps import reports
from .._tracking import track_file
from . import media, wandb_earlier
from .wandb_configs import RunConfigs, value_line

# The node cuts longer texts.
_TEXT_MAX = 1024
# A dict with more entries, such as the labels of a model, is one parameter. A larger parameter would displace others.
_ENTRIES_MAX = 64
_PARAMETER_MAX = 4 << 10

# The steps and values of the objective of this trial, also those of earlier attempts.
_objective: list[tuple[int, float]] | None = None


class RunValues:
    """The values of one run. Its lines in the track file end with the number of the run, and with whether the step was
    counted."""

    def __init__(self, run_id: str, rewound_to: int | None = None) -> None:
        self.rank = _rank()
        directory = f"rank{self.rank}" if self.rank else ""
        if rewound_to is not None:
            # The points of a new source replace those with the same steps.
            run_id += f" {os.urandom(8).hex()}"
        self._source = _source(run_id, directory)
        self._lock = threading.RLock()
        # The step that the next call gets, and that of the last call.
        self.step: int = (
            reports._untraced(_next_step, self._source, directory) if rewound_to is None else rewound_to + 1
        )
        self._last_step = max(self.step - 1, 0)
        self._is_counted = True
        # The metrics whose values are steps, by the names or patterns of those that use them.
        self._axes: dict[str, str] = {}
        self._axis_of: dict[str, str | None] = {}
        self._last: dict[str, Any] = {}
        # Values of calls without a commit, whose step may follow.
        self._waiting: dict[str, Any] = {}
        self._parameters: dict[str, str] = {}
        self._configs = RunConfigs()
        # Other processes may join a run. The one that has begun it speaks for it.
        is_first = not self.rank and rewound_to is None
        self._has_begun = is_first and reports._untraced(_track).find(b'["L",%d,' % self._source) < 0
        _write(track_file.encode_line('"L"', str(self._source), '"wandb"', quote(directory)))

    def skip_to(self, step: int) -> None:
        """For a run whose earlier steps are in another job."""
        self.step, self._last_step = step, max(step - 1, 0)

    def define_axis(self, pattern: str, axis: str) -> None:
        """Implements the argument ``step_metric`` of ``define_metric``."""
        self._axes[pattern] = axis
        self._axis_of.clear()

    def define_summary(self, pattern: str, summary: str, goal: str | None) -> None:
        """Implements the argument ``summary`` of ``define_metric``. Of several values, the goal chooses one."""
        if goal is None and fnmatchcase(reports.objective_name(), pattern):
            goal = os.environ.get("FNODE_GOAL")
        best = (goal or "minimize")[:3].lower()
        words = [best if word == "best" else word for word in summary.lower().replace(" ", "").split(",")]
        if "min" in words and "max" in words:
            words = [best] if goal else []
        chosen = next((word for word in words if word in ("min", "max", "mean", "first", "last")), "last")
        _write(track_file.encode_line('"d"', quote(pattern), quote(chosen)))

    def log(self, data: Mapping[str, Any], step: Any = None, commit: bool | None = None) -> None:
        """Implements ``run.log``. In a trial that its sweep has ended, the next objective raises ``SystemExit(0)``."""
        values = dict(_flattened(data, ""))
        with self._lock:
            if step is not None:
                step = int(step)
                if step != self._last_step:
                    self.flush()
                self.step, self._is_counted = max(self.step, step), False
            self._last_step = self.step if step is None else step
            ends_step = commit or (step is None and commit is None)
            values, self._waiting = {**self._waiting, **values}, {}
            if not ends_step:
                self._waiting = {name: it for name, it in values.items() if (self._axis(name) or name) not in values}
            self._store({name: it for name, it in values.items() if name not in self._waiting}, is_history=True)
            if ends_step:
                self.step += 1

    def summarize(self, data: Mapping[str, Any]) -> None:
        """Implements assignments to ``run.summary``. A new value becomes the last point of its metric."""
        with self._lock:
            self.flush()
            values = dict(_flattened(data, ""))
            known = {name for name, it in values.items() if single_text(it) and self._last.get(name) == it}
            self._store({name: it for name, it in values.items() if name not in known}, is_history=False)

    def flush(self) -> None:
        """Stores the values that wait for their step."""
        with self._lock:
            values, self._waiting = self._waiting, {}
            self._store(values, is_history=True)

    def warn_of_earlier_metrics(self) -> None:
        """If this is the last of several runs, names the metrics that the job has only from earlier ones."""
        if self._has_begun:
            wandb_earlier.warn(reports._untraced(_track), self._source)

    def configure(self, config: Mapping[str, Any]) -> None:
        """Stores the entries of ``run.config`` that have changed. Those of rank 0 replace those of other ranks."""
        lines = []
        for name, value in _flattened(config, "", _ENTRIES_MAX):
            try:
                text = json_text(value, name)
            except (TypeError, ValueError):
                text = quote(str(value))
            if len(text) > _PARAMETER_MAX:
                _console.warning_once(
                    f"`{name}` of wandb.config has more than 4 KiB, so it is no parameter of the job."
                )
            elif self._parameters.get(name) != text:
                self._parameters[name] = text
                of_rank = track_file.encode_line('"h"', quote(name), text)
                lines.append(of_rank if self.rank else value_line(name, text, self._source))
        _write(b"".join(lines))
        if not self.rank:
            _write(self._configs.lines(reports._untraced(_track)))

    def tag(self, tags: dict[str, str], before: dict[str, str]) -> None:
        """Replaces the tags that the run has given to the job."""
        lines = [track_file.encode_line('"T"', quote(key)) for key in before if key not in tags]
        lines += [
            track_file.encode_line('"t"', quote(key), quote(it)) for key, it in tags.items() if before.get(key) != it
        ]
        _write(b"".join(lines))

    def _axis(self, name: str) -> str | None:
        if name not in self._axis_of:
            patterns = [it for it in self._axes if it == name or (it.endswith("*") and fnmatchcase(name, it))]
            self._axis_of[name] = self._axes[max(patterns, key=lambda it: (it == name, len(it)))] if patterns else None
        return self._axis_of[name]

    def _step_of(self, name: str) -> tuple[int, bool]:
        """The step of a value, and whether it was counted. Steps are whole numbers, so not every axis can be used."""
        step = self._last.get(self._axis(name) or "")
        if type(step) is int and abs(step) < 1 << 63:
            return step, False
        if isinstance(step, float) and step.is_integer() and abs(step) < 1 << 63:
            return int(step), False
        if step is not None:
            self._axis_of[name] = None
        return self._last_step, self._is_counted

    def _store(self, values: dict[str, Any], is_history: bool) -> None:
        compared = reports.objective_name(values)
        objective = values.get(compared)
        asks = (
            is_history and not self.rank and isinstance(objective, (int, float)) and "FNODE_TRIAL_UNTIL" in os.environ
        )
        if asks:
            reports.current().end_if_decided()
        texts = {name: single_text(it[:_TEXT_MAX] if isinstance(it, str) else it) for name, it in values.items()}
        self._last.update((name, values[name]) for name, text in texts.items() if text is not None)
        lines, now = [], round(time(), 3)
        for name, text in texts.items():
            if text is not None:
                step, is_counted = self._step_of(name)
                key = quote("wandb/" + name if name.startswith("system/") else name)
                lines.append(f'["m",{key},{text},{step},{now},{self._source},{"true" if is_counted else "false"}]\n')
        if asks:
            # This reads the track file, so it comes first.
            history = _with_objective(compared, self._step_of(compared)[0], float(objective or 0))
        _write("".join(lines).encode("utf-8", "replace"))
        for name in (name for name, text in texts.items() if text is None or _is_long(values[name])):
            folder = f"rank{self.rank}/{name}" if self.rank else name
            guarded(media.store_media, folder, self._step_of(name)[0], values[name])
        if asks:
            reports.current().ask_after(history)


def guarded(function: Callable[..., Any], *args: Any) -> None:
    """The script has not asked for the copy of its values, so no failure of it may end a training."""
    try:
        function(*args)
    except Exception as error:
        _console.warning_once(f"Something that the script gave to W&B is not stored with the job: {error!r}")


def _is_long(value: Any) -> bool:
    return isinstance(value, str) and len(value.encode("utf-8", "replace")) > _TEXT_MAX


def _write(lines: bytes) -> None:
    file = track_file.current()
    if file is not None and lines:
        file.write(lines)


def _flattened(data: Mapping[str, Any], prefix: str, entries_max: int | None = None) -> Iterator[tuple[str, Any]]:
    """W&B joins nested names with dots, and keeps names with an underscore for itself."""
    for name, value in data.items():
        if isinstance(value, Mapping) and (entries_max is None or 0 < len(value) <= entries_max):
            yield from _flattened(value, f"{prefix}{name}.", entries_max)
        elif prefix or name not in ("_step", "_timestamp", "_runtime", "_wandb"):
            shape = getattr(value, "shape", None)
            is_one = isinstance(shape, tuple) and set(shape) == {1} and hasattr(value, "item")
            yield f"{prefix}{name}", value.item() if is_one else scalar(value)


def _source(run_id: str, directory: str) -> int:
    return zlib.crc32(f"{run_id} {directory}".encode()) + 2


def has_run(run_id: str) -> bool:
    """Whether this job, or the checkpoint from which it has continued, has had a run with this id."""
    return bool(reports._untraced(_track).find(b'["L",%d,' % _source(run_id, "")) >= 0)


def _rank() -> int:
    distributed = sys.modules.get("torch.distributed")
    if distributed is not None and distributed.is_available() and distributed.is_initialized():
        return int(distributed.get_rank())
    texts = (os.environ.get(name, "") for name in ("RANK", "LOCAL_RANK", "OMPI_COMM_WORLD_RANK"))
    return next((int(text) for text in texts if text.isdigit()), 0)


def _track() -> Any:
    """The content of the track file, which may have gigabytes."""
    try:
        with open(os.environ["FNODE_TRACK"], "rb") as file:
            return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
    except (KeyError, OSError, ValueError):
        return b""


def _next_step(source: int, directory: str) -> int:
    """Counted steps go on in a run with a known id, and in the first run after a restart from a checkpoint."""
    track = _track()
    end = track.rfind(b",%d,true]\n" % source)
    resumed = track.rfind(b'["R"]\n')
    if end < resumed and track.find(b',"wandb",%s]\n' % quote(directory).encode(), resumed) < 0:
        end = track.rfind(b",true]\n", 0, resumed)
    try:
        return int(json.loads(track[track.rfind(b"\n", 0, end) + 1 : track.find(b"\n", end)])[3]) + 1 if end > 0 else 0
    except (ValueError, TypeError, IndexError):
        return 0


def _with_objective(name: str, step: int, value: float) -> list[tuple[int, float]]:
    """Adds a value of the objective, and returns all of them."""
    global _objective
    if _objective is None:
        _objective = [point for point in reports._untraced(_earlier_objective, name) if point[0] < step]
    _objective.append((step, value))
    return _objective


def _earlier_objective(name: str) -> list[tuple[int, float]]:
    """The values that W&B has logged in earlier attempts, without those that were repeated."""
    track, start = _track(), b'["m",%s,' % quote(name).encode("utf-8", "replace")
    points: list[tuple[int, float]] = []
    at, end = track.find(start), track.rfind(b'["R"]\n')
    while 0 <= at < end:
        line = json.loads(track[at : track.find(b"\n", at)])
        if len(line) == 7:
            while points and points[-1][0] >= line[3]:
                points.pop()
            points.append((line[3], line[2] if isinstance(line[2], (int, float)) else float("nan")))
        at = track.find(start, at + 1)
    return points
