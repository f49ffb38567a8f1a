"""Requests to the program ``fnode``, which reads configurations and submits projects for this package.

The program documents its requests in ``node/crates/foundations/src/sdk_request.rs``.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys

from . import __version__, _console, _home
from ._errors import CommandError, ConfigurationError, NoDaemonError, SubmissionError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional

_ERRORS = {"configuration": ConfigurationError, "no_daemon": NoDaemonError, "submission": SubmissionError}


def find_program() -> str:
    """The path of the program.

    :raises SubmissionError: the program is not installed.
    """
    program = _home.binary()
    if program is None:
        raise SubmissionError("the program fnode is not on PATH; install it, or set FNODE_BIN to its path")
    return program


def request(name: str, path: str, body: Optional[Dict[str, Any]] = None) -> Any:
    """Sends a request to the program and returns the result. Prints the messages of the program as they arrive.

    :param name: name of the request.
    :param path: path of the file or directory that the request is about.
    :param body: further arguments, which the program gets as JSON.
    :raises ConfigurationError, NoDaemonError, SubmissionError: the error of the program. It is a `SubmissionError` if
        the program is missing or has another version.
    """
    if _home.uses_lab():
        from ._laptop import submit

        return submit.request(name, path, body)
    program = find_program()
    try:
        process = subprocess.Popen(
            [program, "sdk-request", name, path],
            env=_variables(),
            stdin=subprocess.DEVNULL if body is None else subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
            errors="replace",
        )
    except OSError as error:
        text = "cannot run {}: {}; set FNODE_BIN to the path of fnode"
        raise SubmissionError(text.format(program, error.strerror)) from None
    with process:
        try:
            if body is not None:
                _send(process, json.dumps(body))
            answer, other = _read(process)
        except BaseException:
            # For example Ctrl-C. Without this, the end of the block would wait for the program.
            process.kill()
            raise
    if "result" not in answer and answer.get("error") not in _ERRORS:
        reason = other[-1] if other else "it ended with code {}".format(process.returncode)
        text = "{} cannot answer this package, which needs fnode {}: {}; install it, or set FNODE_BIN to its path"
        raise SubmissionError(text.format(program, __version__, reason))
    for line in other:
        _console.warning_once(line)
    if "error" in answer:
        raise _ERRORS[answer["error"]](answer["message"])
    return answer["result"]


def run(*arguments: str, variables: Optional[Dict[str, str]] = None, directory: Optional[str] = None) -> Any:
    """Runs a command of the program with ``--json``, and returns its result.

    :param variables: further environment variables of the program.
    :param directory: its working directory.
    :raises NoDaemonError: no daemon runs on this machine.
    :raises CommandError: the command failed.
    """
    if _home.uses_lab():
        raise CommandError(
            "fnode {} needs a node on this machine; do this in a job, or in the lab".format(arguments[0])
        )
    sys.audit("foundations.request")
    command = [find_program(), "--json", *arguments]
    env = dict(_variables(), **variables or {})
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            env=env,
            cwd=directory,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
        )
    except OSError as error:
        raise CommandError("cannot run {}: {}; set FNODE_BIN to its path".format(command[0], error.strerror)) from None
    lines = [line.replace("fnode: ", "", 1) for line in done.stderr.splitlines()]
    if done.returncode != 0:
        message = "\n".join(lines) or "fnode ended with code {}".format(done.returncode)
        message = message.replace("with --to DIR", "with the argument to=")
        raise (NoDaemonError if message.startswith("no daemon is running") else CommandError)(message)
    for line in lines:
        _console.warning_once(line.replace("warning: ", "", 1))
    return json.loads(done.stdout)


def options(**values: Any) -> List[str]:
    """Options for the program. True is a flag, a list repeats its option, and None and False are left out."""
    words = []
    for name, given in values.items():
        for value in given if isinstance(given, (list, tuple)) else [given]:
            if value is not None and value is not False:
                words.append("--" + name.replace("_", "-") + ("" if value is True else "={}".format(value)))
    return words


def _variables() -> Dict[str, str]:
    """The variables of the program. Work that lists no packages gets this Python, which may not be on the ``PATH``."""
    return dict(os.environ, FNODE_CALLER_PYTHON=sys.executable)


def _send(process: subprocess.Popen[str], text: str) -> None:
    assert process.stdin is not None
    try:
        process.stdin.write(text)
        process.stdin.close()
    except BrokenPipeError:
        # The program has ended early. Its output says why.
        return


def _read(process: subprocess.Popen[str]) -> tuple[Dict[str, Any], List[str]]:
    """Prints the messages of the program. Returns its answer, and all lines that are not JSON."""
    assert process.stdout is not None
    answer: Dict[str, Any] = {}
    other: List[str] = []
    for line in process.stdout:
        try:
            value = json.loads(line)
        except ValueError:
            value = None
        if not isinstance(value, dict):
            other.append(line.strip().replace("fnode: warning: ", "").replace("fnode: ", ""))
        elif value.get("level") == "WARNING":
            # A search submits the same directory hundreds of times.
            _console.warning_once(value["message"])
        elif "level" in value:
            _console.info(value["message"])
        else:
            answer = value
    return answer, other
