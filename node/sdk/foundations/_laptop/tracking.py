"""Sends what a script on a laptop logs. The script writes a track file and artifacts as on a node, so logging never
waits for the network. A thread sends the new lines, and continues after an interruption.
"""

from __future__ import annotations

import contextlib
import glob
import json
import os
import shutil
import struct
import threading
import time
from dataclasses import asdict, dataclass, field
from typing import Any

from .. import _client, _console, _home
from .._atomic_file import atomic_file, is_temporary
from .._cache.tracing.pause import pause_tracing
from .._errors import DaemonError, FoundationsError, NoDaemonError, RefusedError, SubmissionError
from . import upload
from .listing import Entry
from .transport import HttpsTransport, shared

_INTERVAL_S = 1.0
# Maximum time in seconds that the import waits for one node.
_START_MAX_S = 3.0
# Number of tries at the end of a script. A node needs some seconds to take a run over from a lost one.
_LAST_TRIES = 10
# The host of a run stores this many bytes of lines in one step. It is more than the longest line.
_BATCH_BYTES = 80 << 10
_BATCH_ARTIFACTS = 200
# The file with a `Progress` that a script has left, because it could not reach the lab at its end.
_LEFT = "left.json"
# Marks a directory that the next script removes. Windows cannot remove the track file while it is open.
_DONE = "done"


@dataclass
class Progress:
    """What the lab has got of a job."""

    job: str
    cluster: str
    offset: int = 0
    # The last step and the number of points of each metric.
    metrics: dict[str, list[int]] = field(default_factory=dict)
    # The size and the time of each artifact.
    artifacts: dict[str, list[int]] = field(default_factory=dict)
    # The number of bytes after `offset` that were sent without a response.
    unconfirmed: int = 0
    exit_code: int | None = None


class Sender:
    def __init__(self, transport: HttpsTransport, directory: str, progress: Progress) -> None:
        self._transport, self._client = transport, _client.Client(transport)
        self._directory, self._progress = directory, progress
        self.track, self.artifacts = os.path.join(directory, "track"), os.path.join(directory, "artifacts")
        self._ending = threading.Event()
        self.thread = threading.Thread(target=self._run, name="foundations-tracking", daemon=True)

    def finish(self, exit_code: int) -> None:
        """Sends the rest and ends the job. If that fails, the next ``fnode jobs`` does it. Raises no exception."""
        self._progress.exit_code, cause = exit_code % 256, "interrupted"
        self._ending.set()
        try:
            self.thread.join(2)
            if self.thread.is_alive():
                _console.info(f"Sending the results of job '{self._progress.job}'. Press Ctrl-C to stop waiting.")
                self.thread.join()
            for left in reversed(range(_LAST_TRIES)):
                try:
                    return self.send_all()
                except DaemonError as error:
                    if not left or isinstance(error, NoDaemonError) or getattr(error, "status", 0) in (401, 403):
                        raise
                time.sleep(_INTERVAL_S)
        except (FoundationsError, OSError, KeyboardInterrupt) as error:
            cause = str(error) or cause
        with contextlib.suppress(OSError):
            self.leave()
        _console.warning(f"Job '{self._progress.job}' is not complete ({cause}). To send the rest, run: fnode jobs")

    def send_all(self) -> None:
        while self._send_lines():
            pass
        self._send_artifacts()
        self._post([], self._progress.exit_code)
        shutil.rmtree(self._directory, ignore_errors=True)
        with contextlib.suppress(OSError):
            open(os.path.join(self._directory, _DONE), "wb").close()

    def leave(self) -> None:
        with atomic_file(os.path.join(self._directory, _LEFT), "w") as file:
            json.dump(asdict(self._progress), file)

    def _run(self) -> None:
        while not self._ending.wait(_INTERVAL_S):
            # What this thread reads is no input of a cached function.
            with contextlib.suppress(FoundationsError, OSError), pause_tracing():
                while self._send_lines():
                    pass

    def _send_lines(self) -> bool:
        """Sends the next lines. Returns whether there were any."""
        progress = self._progress
        with open(self.track, "rb") as file:
            file.seek(progress.offset)
            data = file.read(progress.unconfirmed or _BATCH_BYTES)
        data = data[: data.rfind(b"\n") + 1] or data * (len(data) == _BATCH_BYTES)
        if not data:
            return False
        lines, tags, metrics = _converted(data, progress.metrics)
        if any(line.startswith(('["a"', '["s"')) for line in lines):
            self._send_artifacts()
        for key, value in tags.items():
            change = {"untag": [key]} if value is None else {"tags": {key: value}}
            self._request("PATCH", "marks", change)
        if not (progress.unconfirmed and self._has(metrics)):
            progress.unconfirmed = len(data)
            self._post(lines)
        progress.metrics.update(metrics)
        progress.offset, progress.unconfirmed = progress.offset + len(data), 0
        return True

    def _has(self, metrics: dict[str, list[int]]) -> bool:
        """Whether the lab has these points already. All other lines may arrive twice."""
        known = self._client.job(self._progress.job, current=True).get("metrics", {})
        return any(known.get(key, {}).get("count", 0) >= count for key, (_, count) in metrics.items())

    def _send_artifacts(self) -> None:
        known, found = self._progress.artifacts, {}
        for folder, _, names in os.walk(self.artifacts):
            for path in (os.path.join(folder, name) for name in names if not is_temporary(name)):
                if os.path.isfile(path):
                    status = os.stat(path)
                    found[os.path.relpath(path, self.artifacts).replace(os.sep, "/")] = [
                        status.st_size,
                        status.st_mtime_ns,
                    ]
        for name in set(known) - set(found):
            self._post([json.dumps(["b", name, None])])
            del known[name]
        changed = sorted(name for name in found if found[name] != known.get(name))
        for start in range(0, len(changed), _BATCH_ARTIFACTS):
            names = changed[start : start + _BATCH_ARTIFACTS]
            files = [Entry("file", os.path.join(self.artifacts, name), found[name][0]) for name in names]
            try:
                contents = list(upload.send_files(self._transport, files))
            except SubmissionError:
                # The script still writes a file. It is sent with the next artifact, or at the end.
                if self._progress.exit_code is None:
                    continue
                raise
            self._post([json.dumps(["b", name, [it, found[name][0]]]) for name, it in zip(names, contents)])
            known.update((name, found[name]) for name in names)

    def _post(self, lines: list[str], exit_code: int | None = None) -> None:
        self._request("POST", "track", {"lines": "\n".join(lines), "exit_code": exit_code})

    def _request(self, method: str, route: str, body: dict[str, Any]) -> None:
        try:
            self._client.request(method, f"/jobs/{self._progress.job}/{route}", body)
        except RefusedError as error:
            # The same request would never succeed.
            if error.code == "bad_input":
                _console.warning_once(f"A value of job '{self._progress.job}' is not stored: {error}")
            elif not (error.code == "not_found" and "untag" in body):
                raise


def _converted(data: bytes, known: dict[str, list[int]]) -> tuple[list[str], dict[str, Any], dict[str, list[int]]]:
    """The lines for the node, the changes of tags, and the new state of the metrics in `data`.

    Each point gets its step here. If a node is lost and returns, its points arrive after newer ones.
    """
    lines, tags = [], {}
    metrics: dict[str, list[int]] = {}
    for line in data.decode(errors="replace").split("\n"):
        try:
            kind, key, *values = json.loads(line)
            if kind in ("t", "T"):
                tags[str(key)] = values[0] if kind == "t" else None
                continue
            if kind == "m" and not key.startswith("system/"):
                value, step, seconds = values[:3]
                last, count = metrics.get(key) or known.get(key) or (-1, 0)
                step = last + 1 if step is None else step
                line = json.dumps(["m", key, value, step, seconds], ensure_ascii=False)
                if step > last and not isinstance(value, (bool, str)):
                    (bits,) = struct.unpack(
                        "Q", struct.pack("d", float(value["f"] if isinstance(value, dict) else value))
                    )
                    line = json.dumps(["M", key, bits, step, int(seconds * 1000)], ensure_ascii=False)
                metrics[key] = [step, count + 1]
        except (ValueError, TypeError, LookupError, AttributeError, OverflowError):
            # The node counts the lines that it cannot read.
            pass
        lines.append(line)
    return lines, tags, metrics


def begin(request: dict[str, Any]) -> dict[str, Any]:
    """Like `Client.track_process`. The value of ``finish`` is the function that ends the job."""
    transport = shared()
    transport.learn_nodes(_START_MAX_S)
    for done in _marked(_DONE):
        shutil.rmtree(os.path.dirname(done), ignore_errors=True)
    body = {"project": request["project"], "command": request["command"], "name": request.get("job_id", "")}
    response = _client.Client(transport).request("POST", "/laptop/runs", body)
    directory = os.path.join(_home.laptop_cache(), "runs", os.path.basename(response["job"]))
    os.makedirs(directory, mode=0o700)
    sender = Sender(transport, directory, Progress(response["job"], transport.login.cluster))
    open(sender.track, "xb").close()
    sender.thread.start()
    return dict(response, track=sender.track, artifacts_dir=sender.artifacts, finish=sender.finish)


def _marked(name: str) -> list[str]:
    return glob.glob(os.path.join(glob.escape(_home.laptop_cache()), "runs", "*", name))


def send_leftovers(transport: HttpsTransport) -> list[str]:
    """Completes the jobs of scripts that could not reach the lab at their end. Returns a message for each."""
    messages = []
    for path in _marked(_LEFT):
        transport.learn_nodes()
        try:
            with open(path, encoding="utf-8") as file:
                progress = Progress(**json.load(file))
            if progress.cluster != transport.login.cluster:
                continue
            # Only one process can remove the file.
            os.remove(path)
        except (OSError, ValueError, TypeError):
            continue
        sender = Sender(transport, os.path.dirname(path), progress)
        try:
            sender.send_all()
            messages.append(f"sent the remaining results of job {progress.job}")
        except (FoundationsError, OSError, KeyboardInterrupt) as error:
            sender.leave()
            if isinstance(error, KeyboardInterrupt):
                raise
            messages.append(f"warning: cannot send the results in {os.path.dirname(path)}: {error}")
    return messages
