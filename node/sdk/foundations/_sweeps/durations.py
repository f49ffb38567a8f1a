"""Remembers how long the latest trials of a sweep have computed on this machine.

The cache costs a trial up to a tenth of a second. So a sweep of short trials is faster without it.
"""

from __future__ import annotations

import os

# Trials are short if they compute for less than this on average, in seconds.
_SHORT_S = 0.5
# The share of the latest trial in the average. After one long trial, many short ones are needed to turn the cache off.
_WEIGHT = 0.25


class Durations:
    """The average for this trial's sweep. Its file is only a hint, so it may be lost or belong to another sweep."""

    def __init__(self) -> None:
        self._sweep = os.environ.get("FNODE_SWEEP", "")
        directory = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
        # The last two digits of an id are random. So there are at most 256 files.
        self._path = os.path.join(directory, "fnode", "trial-durations", self._sweep[-2:] or "none")

    def are_short(self) -> bool:
        """False if no trial has ended yet."""
        average = self._read()
        return average is not None and average < _SHORT_S

    def add(self, seconds: float) -> None:
        """Adds the duration of a trial to the average."""
        before = self._read()
        average = seconds if before is None else before + _WEIGHT * (seconds - before)
        try:
            if before is None:
                os.makedirs(os.path.dirname(self._path), exist_ok=True)
            descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600)
            try:
                # The text has a fixed length, so other trials never find the file empty.
                os.write(descriptor, "{:40}{:20.6f}".format(self._sweep, average).encode())
            finally:
                os.close(descriptor)
        except OSError:
            # All trials then use the cache.
            return

    def _read(self) -> float | None:
        try:
            with open(self._path, "rb") as file:
                sweep, average = file.read(60).decode().split()
            return float(average) if sweep == self._sweep else None
        except (OSError, ValueError):
            return None
