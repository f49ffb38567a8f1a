"""Shows jobs in TensorBoard: their metrics, and the event files among their artifacts and in their directories.

The web page submits this script as a job. The arguments are the ids of the jobs to show.
"""

from __future__ import annotations

import itertools
import os
import pathlib
import sys
import time
from collections.abc import Iterator
from typing import Any

from foundations import _client
from foundations._client import query, segment
from foundations._errors import DaemonError
from tensorboard import program
from tensorboard.backend.event_processing.event_file_loader import LegacyEventFileLoader
from tensorboard.compat.proto.event_pb2 import Event
from tensorboard.summary.writer.event_file_writer import EventFileWriter
from werkzeug import serving

# The job ends after this time without a request.
IDLE_MAX_S = 30 * 60
UPDATE_EVERY_S = 15
# Maximum number of metrics of each job.
METRICS_MAX = 500
# Maximum number of events of each file whose tags one update reads.
EVENTS_MAX = 5000


class Run:
    """Copies the data of one job into a directory that TensorBoard reads."""

    def __init__(self, job_id):
        self.client = _client.default()
        self.path = "/jobs/" + segment(job_id)
        name = "{} {}".format(self.get("")["name"], job_id[:18] + job_id[36:])
        self.directory = pathlib.Path("runs", name.strip().replace("/", "-")).absolute()
        self.writer = EventFileWriter(str(self.directory))
        self.points_read = {}
        self.contents = {}
        self.events = {}
        self.tags = set()
        self.has_ended = False

    def get(self, path):
        return self.client.request("GET", self.path + path)

    def update(self):
        job = self.get("?current=1")
        keys = [series["key"] for series in self.get("/series")["series"]]
        for file in job.get("artifacts", []):
            self.copy_events("artifacts", file["filename"], file["content"])
        if "outputs" in job or (job["state"] == "running" and not job.get("array")):
            for file in self.event_files():
                if file["attempt"]:
                    self.follow_events(file["path"], file["size_bytes"], file["attempt"])
                else:
                    self.copy_events("files", file["path"], file["content"])
        for key in self.without_tags(keys)[:METRICS_MAX]:
            self.copy_metric(key)
        self.writer.flush()
        self.has_ended = job["state"] in ("completed", "failed", "stopped")

    def without_tags(self, keys: list[str]) -> list[str]:
        """Leaves out the metrics that the node has taken from the event files, which are shown themselves."""
        for path in self.contents:
            if path not in self.events:
                self.events[path] = LegacyEventFileLoader(str(path))
            for event in itertools.islice(self.events[path].Load(), EVENTS_MAX):
                for tag in (value.tag for value in event.summary.value):
                    # The node gives the tags of Keras the names of its history.
                    self.tags.update([tag, tag[6:], "val_" + tag[6:]] if tag.startswith("epoch_") else [tag])
        # If another logger has the name, the values of the event files have a prefix.
        taken = {"tensorboard/" + tag if "tensorboard/" + tag in keys else tag for tag in self.tags}
        return [key for key in keys if key not in taken]

    def copy_metric(self, key):
        series = self.get("/series/{}?after={}".format(segment(key), self.points_read.get(key, 0)))
        self.points_read[key] = series["count"]
        for step, seconds, value in series["points"]:
            if isinstance(value, (int, float)):
                summary = {"value": [{"tag": key, "simple_value": float(value)}]}
                self.writer.add_event(Event(step=step, wall_time=seconds, summary=summary))

    def event_files(self) -> Iterator[dict[str, Any]]:
        """The event files that the job has written, each with the running attempt that has it."""
        page: dict[str, Any] = {"next": ""}
        while "next" in page:
            page = self.get("/directory?" + query({"contains": "tfevents", "changed": "1", "after": page["next"]}))
            yield from (dict(file, attempt=page.get("attempt")) for file in page["files"] if file["kind"] == "file")

    def follow_events(self, name: str, size: int, attempt: str) -> None:
        """Appends the new bytes of a running attempt's file. TensorBoard waits for the rest of an incomplete event."""
        target = self.directory / "files" / name
        target.parent.mkdir(parents=True, exist_ok=True)
        offset = target.stat().st_size if self.contents.pop(target, None) == attempt else 0
        if offset != size:
            offset = offset if offset < size else 0
            parameters = query({"attempt": attempt, "offset": str(offset)})
            with target.open("ab" if offset else "wb") as file:
                file.writelines(self.client.download(f"{self.path}/directory/{segment(name)}?{parameters}"))
        else:
            target.touch()
        # After a failed transfer, this entry is missing, and the next update begins at the first byte.
        self.contents[target] = attempt

    def copy_events(self, kind, name, content):
        target = self.directory / kind / name
        if "tfevents" not in target.name or not content or self.contents.get(target) == content:
            return
        target.parent.mkdir(parents=True, exist_ok=True)
        with target.open("wb") as file:
            file.writelines(self.client.download("{}/{}/{}".format(self.path, kind, segment(name))))
        self.contents[target] = content


class Server(program.TensorBoardServer):
    """Listens on the socket to which the node forwards requests."""

    last_request = time.monotonic()

    def __init__(self, app, flags):
        def handle(environ, start_response):
            Server.last_request = time.monotonic()
            return app(environ, start_response)

        # The real path may be too long for a socket.
        self.server = serving.make_server("unix:///proc/self/cwd/http.sock", 0, handle, threaded=True)

    def serve_forever(self):
        self.server.serve_forever()

    def get_url(self):
        return "http.sock"


def update(runs):
    for run in runs:
        try:
            if not run.has_ended:
                run.update()
        except DaemonError as error:
            print("cannot read {}: {}".format(run.directory.name, error))


def main():
    os.chdir(os.environ["TMPDIR"])
    pathlib.Path(".fnode-no-metrics").touch()
    runs = [Run(job_id) for job_id in sys.argv[1:]]
    update(runs)
    board = program.TensorBoard(server_class=Server)
    # Without `reload_multifile`, TensorBoard follows only the newest event file of a directory.
    board.configure(logdir=os.path.abspath("runs"), load_fast="false", reload_multifile=True)
    board.launch()
    print("TensorBoard is ready. It ends after {} minutes without a request.".format(IDLE_MAX_S // 60))
    while time.monotonic() - Server.last_request < IDLE_MAX_S:
        time.sleep(UPDATE_EVERY_S)
        update(runs)


main()
