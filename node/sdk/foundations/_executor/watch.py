"""Follows the states of many jobs with one connection."""

from __future__ import annotations

import json
import threading
import time
from typing import Callable, Iterable

from .. import _client, _console
from .._errors import DaemonError, NotFoundError

ENDED = ("completed", "failed", "stopped", "skipped")
# The state of a job that was deleted.
DELETED = "deleted"
# Minimum time in seconds between two comparisons with the node, and the time before a connection is opened again.
_COMPARE_EVERY_S, _RECONNECT_S = 5.0, 0.5


class Watch:
    """Calls `report` with the id and the state of jobs, also repeatedly and for jobs of others.

    Events can be lost, so it also asks for the unfinished jobs that `jobs` returns: rarely, and after each gap.
    """

    def __init__(self, jobs: Callable[[], Iterable[str]], report: Callable[[str, str], None]) -> None:
        self._jobs, self._report = jobs, report
        # The open connection. A caller that sees it change may have missed events.
        self.connection: object = None
        self._is_due, self._is_closed = threading.Event(), threading.Event()
        for target in (self._listen, self._compare_regularly):
            threading.Thread(target=target, name="foundations-watch", daemon=True).start()

    def compare_soon(self) -> None:
        """Asks for the states of all jobs."""
        self._is_due.set()

    def close(self) -> None:
        """The connection ends with its next line. The node sends one every 15 s."""
        self._is_closed.set()
        self._is_due.set()

    def _listen(self) -> None:
        while not self._is_closed.is_set():
            try:
                self._read_events()
            except DaemonError:
                # The comparison reports a node that stays away.
                pass
            self.connection = None
            self._is_closed.wait(_RECONNECT_S)

    def _read_events(self) -> None:
        pieces, rest = _client.default().download("/events"), b""
        self.connection = object()
        self.compare_soon()
        for piece in pieces:
            if self._is_closed.is_set():
                return
            *lines, rest = (rest + piece).split(b"\n")
            for event in (json.loads(line[5:]) for line in lines if line.startswith(b"data:")):
                if event["kind"] == "job":
                    self._report(event["job"], event["text"])
                elif event["kind"] == "missed":
                    self.compare_soon()

    def _compare_regularly(self) -> None:
        took = 0.0
        while True:
            self._is_due.wait(max(_COMPARE_EVERY_S, 20 * min(took, 3)))
            self._is_due.clear()
            if self._is_closed.is_set():
                return
            began = time.monotonic()
            try:
                self._compare()
            except DaemonError as error:
                cause = "it does not run; start it with: fnode start" if _client.NO_SERVER in str(error) else error
                _console.warning_once(f"The calls go on, and the executor waits for the node: {cause}")
            took = time.monotonic() - began

    def _compare(self) -> None:
        client, wanted = _client.default(), set(self._jobs())
        for group, is_array in {(job.partition("/")[0], "/" in job) for job in wanted}:
            try:
                lines = client._pages(f"/jobs/{group}/members", {}) if is_array else [client.job(group)]
                for line in lines:
                    wanted.discard(line["id"])
                    self._report(line["id"], line["state"])
            except NotFoundError:
                continue
        for job in wanted:
            try:
                # Lists leave out an archived job, too.
                self._report(job, client.job(job)["state"])
            except NotFoundError:
                self._report(job, DELETED)
