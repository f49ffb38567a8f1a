"""Keeps the config of each run of W&B in a job with several runs.

The last run has the plain names. Where run N differs from it, that value is the parameter ``NAME/N``, just as its curves
are ``NAME/N``. The runs may be in several processes, so they find each other in the track file. Their lines end with
the number of their run.
"""

from __future__ import annotations

import json
from typing import Any

from .._json_values import quote
from .._tracking import track_file

_RUN_END = b',"wandb",""]\n'
_VALUE_END = b',"wandb.config"]\n'
_RESUMED = b'["R"]\n'


def value_line(name: str, text: str, source: int) -> bytes:
    """The line with which a run sets a parameter to a JSON text."""
    return track_file.encode_line('"p"', quote(name), text, str(source), '"wandb.config"')


class RunConfigs:
    """Follows the configs of all runs of an attempt."""

    def __init__(self) -> None:
        self._offset = 0
        # The JSON texts of each run by their names, in the order in which the runs began.
        self._runs: dict[int, dict[str, str]] = {}
        # What the plain names stand for, and the other parameters that this object has written.
        self._shown: dict[str, str] = {}

    def lines(self, track: Any) -> bytes:
        """Reads the new part of the track file, and returns the lines that keep the runs apart."""
        start = max(self._offset, track.rfind(_RESUMED, self._offset))
        self._offset = max(start, track.rfind(b"\n", start) + 1)
        for line in self._ending_with(track, _RUN_END, start):
            self._runs.setdefault(line[1], {})
        for _, name, value, source, _ in self._ending_with(track, _VALUE_END, start):
            self._runs.setdefault(source, {})[name] = self._shown[name] = json.dumps(value)
        *earlier, last = list(self._runs.values()) or [{}]
        differing = {name for run in earlier for name, text in run.items() if last.get(name) != text}
        wanted = dict(last)
        for number, run in enumerate(earlier, 1):
            wanted.update((f"{name}/{number}", text) for name, text in run.items() if name in differing)
        new = {name: text for name, text in wanted.items() if self._shown.get(name) != text}
        self._shown.update(new)
        return b"".join(track_file.encode_line('"p"', quote(name), text) for name, text in new.items())

    def _ending_with(self, track: Any, end: bytes, start: int) -> list[Any]:
        lines = []
        at = track.find(end, start, self._offset)
        while at >= 0:
            try:
                lines.append(json.loads(track[track.rfind(b"\n", 0, at) + 1 : at + len(end)]))
            except ValueError:
                # A full disk has cut the line before it. The node skips both, and counts them.
                lines.append([])
            at = track.find(end, at + 1, self._offset)
        return [line for line in lines if line[:1] + [len(line)] in (["L", 4], ["p", 5])]
