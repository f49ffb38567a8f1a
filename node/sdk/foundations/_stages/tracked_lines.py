"""What a stage logs: the lines that it adds to the job's track file.

They are stored with a cached result, and with the report of a part. `log_again` adds them to the track file of another
job.
"""

from __future__ import annotations

import json
import os
import time

from .._tracking import track_file

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Sequence

    # The elements of a line. The first one is its type.
    Line = List[Any]

# Types of lines. See ``node/crates/metrics/src/line.rs``.
METRIC, PARAMETER, TAG, ARTIFACT = "m", "p", "t", "a"


class TrackedLines:
    """The lines that are added to the track file after this object is created."""

    def __init__(self) -> None:
        file = track_file.current()
        self._path = file.path if file is not None else None
        self._start = self._size()

    def read(self, kinds: Sequence[str] = (METRIC, PARAMETER, TAG)) -> List[Line]:
        """The lines of some types, in order."""
        if self._path is None or self._size() == self._start:
            return []
        with open(self._path, "rb") as file:
            file.seek(self._start)
            data = file.read()
        lines = []
        # The last element is empty or an incomplete line.
        for text in data.split(b"\n")[:-1]:
            try:
                line = json.loads(text)
            except ValueError:
                continue
            if isinstance(line, list) and line and line[0] in kinds:
                lines.append(line)
        return lines

    def metrics(self) -> List[Dict[str, Any]]:
        """The metrics, for the record of the stage."""
        return [{"key": line[1], "value": line[2], "time": line[4]} for line in self.read((METRIC,))]

    def _size(self) -> int:
        try:
            return os.path.getsize(self._path) if self._path else 0
        except OSError:
            return 0


def log_again(lines: Sequence[Line], keep_times: bool) -> None:
    """Adds lines to the track file of this process's job.

    :param keep_times: whether metrics keep their time. Otherwise, they get the present time.
    """
    file = track_file.current()
    if file is None or not lines:
        return
    now = time.time()
    for line in lines:
        if not keep_times and line[0] == METRIC and len(line) >= 5:
            line = [*line[:4], now, *line[5:]]
        file.write(json.dumps(line, separators=(",", ":")).encode("utf-8") + b"\n")
