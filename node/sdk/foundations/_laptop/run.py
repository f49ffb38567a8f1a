"""``fnode run`` on a laptop: submits a job, follows it, and brings its changes back."""

from __future__ import annotations

import codecs
import contextlib
import json
import os
import pathlib
import shutil
import signal
import sys
import tempfile
import threading
from typing import Any, Iterable

from .. import _client
from .._errors import ConfigurationError, DaemonError
from .._jobs.deployment import _LogReader, _retry
from . import attend, download, streams, submit
from .merge import Merge
from .plans import Say
from .text import counted
from .transport import HttpsTransport

_NOTE = b"fnode: "


def run(transport: HttpsTransport, arguments: list[str], say: Say) -> int:
    if "--" not in arguments[:2]:
        # The node knows which options have values.
        directories = [
            word for word in arguments if os.path.isdir(word) and word != "python" and not shutil.which(word)
        ]
        body = {"arguments": arguments, "is_run": True, "directories": directories}
        with contextlib.suppress(ConfigurationError):
            arguments = submit.Submission(transport, body, say).plan.get("arguments", arguments)
    arguments = submit.with_local_values(arguments)
    submission = submit.Submission(
        transport, {"arguments": arguments, "is_run": True, "has_separate_streams": streams.are_apart()}, say
    )
    plan, client = submission.plan, _client.default()
    if "help" in plan:
        print(plan["help"], end="")
        return 0
    directory = plan["dir"] or os.curdir
    root, here = pathlib.Path(directory).resolve(), pathlib.Path.cwd().resolve()
    if root in here.parents and "chdir" not in plan["request"]:
        arguments.insert(0, "--chdir=" + here.relative_to(root).as_posix())
    is_session = plan.get("is_session", False)
    with tempfile.TemporaryDirectory() as temporary:
        if not is_session and streams.has_input():
            submission.input = os.path.join(temporary, "input")
            with open(submission.input, "wb") as copy:
                streams.copy_input(copy)
        job_id = submission.submit()["id"]
    say(f"job {job_id}")

    def end(number: int, _: object) -> None:
        if is_session:
            attend.stop(client, job_id)
        fate = (
            "is stopped, because it has lost its input;"
            if is_session
            else f"goes on; stop it with: fnode stop {job_id}, or"
        )
        say(f"job {job_id} {fate} after its end, use: fnode job get {job_id} --to {directory}")
        signal.signal(number, signal.SIG_DFL)
        os.kill(os.getpid(), number)

    signal.signal(signal.SIGTERM, end)
    try:
        is_stopped = attend.attend(client, job_id, say) if is_session else _follow(client, job_id, plan["json"], say)
    except (KeyboardInterrupt, DaemonError, OSError):
        say(
            f"the job {'ends with' if is_session else 'does not need'} this command; after its end, use: fnode job get {job_id} --to {directory}"
        )
        raise
    job, got = _retry(lambda: client.wait(job_id, 30)), None
    if not plan["no_bundle"]:
        merge = Merge(transport, job, submission.root, say)
        merge.is_after_run = True
        got = download.bring_back(transport, job, merge, say)
    if plan["json"]:
        print(json.dumps({"job": job, "files": got}))
    how = text if (text := job["ending"]["text"]).startswith(job["state"]) else f"{job['state']}: {text}"
    say(f"the job {how}" + (f"; wrote {counted(got['files'], 'file')}" if got else ""))
    if not is_session and not submission.input and streams.has_input():
        say("the job has run without its standard input, which has come after its start; pass that with -i")
        return 1
    return 130 if is_stopped else 0 if job["state"] == "completed" else int(job["ending"]["exit_code"] or 1)


def _follow(client: _client.Client, job: str, as_json: bool, say: Say) -> bool:
    """Returns whether Ctrl-C has stopped the job. A thread reads the log, because Windows interrupts no read."""
    errors: list[Exception] = []
    ended, is_stopped, said = threading.Event(), False, ""

    def read() -> None:
        try:
            _print(_LogReader(job, None).pieces(has_marks=True), as_json)
        except Exception as error:
            errors.append(error)
        ended.set()

    threading.Thread(target=read, daemon=True).start()
    while not ended.is_set():
        try:
            with contextlib.suppress(DaemonError):
                line: dict[str, Any] = {} if ended.wait(2) else client.job(job)
                if said != (said := line.get("reason", "")) and said:
                    say(f"{line['state']}: {said}")
        except KeyboardInterrupt:
            if is_stopped:
                raise
            is_stopped = True
            client.request("POST", f"/jobs/{job}/stop?interrupt=true")
            say("the job is being stopped, and its files follow; press Ctrl-C again to leave")
    if errors:
        raise errors[0]
    return is_stopped


def _print(pieces: Iterable[bytes], as_json: bool) -> None:
    """The errors of the job and the lines of the node go to standard error."""
    held, stream, decoder = b"", None, codecs.getincrementaldecoder("utf-8")("replace")
    for is_error, piece in streams.split(pieces):
        if not piece:
            continue
        if is_error and not as_json:
            sys.stderr.buffer.write(piece)
            sys.stderr.buffer.flush()
            continue
        if as_json:
            print(json.dumps({"log": decoder.decode(piece)}), flush=True)
            continue
        lines, held = (held + piece).splitlines(keepends=True), b""
        for line in lines:
            if stream is None and _NOTE.startswith(line):
                held = line
                continue
            stream = stream or (sys.stderr if line.startswith(_NOTE) else sys.stdout).buffer
            stream.write(line)
            stream.flush()
            stream = None if line.endswith(b"\n") else stream
    sys.stdout.buffer.write(held)
