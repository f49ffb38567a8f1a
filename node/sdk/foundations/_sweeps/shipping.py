"""Sends a value with functions in it to the jobs of a sweep. `prepare` is the sending side, and `receive` the other.

A small value is an environment variable of the jobs. So the bundle contains only the user's files, and failed trials
can be repeated with corrected files. A large value is a file of the first bundle.
"""

from __future__ import annotations

import binascii
import os
import sys

from .._atomic_file import open_private
from .._errors import SubmissionError
from .._functions import FORMAT_OPTION, receiving

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional, Sequence

# Contains the value in Base64, or the name of its file.
_VARIABLE = "FOUNDATIONS_FUNCTION"
# The job whose bundle has that file.
_JOB_VARIABLE = "FOUNDATIONS_FUNCTION_JOB"
# Each offer of a trial contains its variables.
_VARIABLE_BYTES_MAX = 4 << 10
_FILE_ENDING = ".pkl"

# Whether `receive` is running, and with it the top level of the user's modules.
is_receiving = False


def prepare(
    task: Dict[str, Any],
    value: Any = None,
    options: Sequence[str] = (),
    values: Optional[Dict[str, Any]] = None,
    kind: str = "trials",
) -> Dict[str, Any]:
    """Sends the working directory to the node. Returns the ``job`` for ``POST /sweeps``, with a new id.

    :param task: the result of `command_task`, or another ``Task`` of ``node/crates/foundations/src/submission.rs``.
    :param value: what `receive` returns in the jobs, or None.
    :param options: options of ``fnode submit``, each as ``--name=value``.
    :param values: the result of `_config.job_values`.
    :param kind: as for `sending.Shipment`.
    :raises ConfigurationError, NoDaemonError, SubmissionError: like `foundations.submit`.
    """
    if value is None:
        return _request(task, options, values)
    from .mlflow_parent import parent_options

    data = serialize(value, kind)
    options = [FORMAT_OPTION, *parent_options(options), *options]
    if len(data) <= _VARIABLE_BYTES_MAX:
        text = binascii.b2a_base64(data, newline=False).decode("ascii")
        return _request(task, [*options, "--env={}={}".format(_VARIABLE, text)], values)
    path = "foundations_function-" + os.urandom(4).hex() + _FILE_ENDING
    try:
        with open(path, "wb", opener=open_private) as file:
            file.write(data)
    except OSError as error:
        raise SubmissionError("cannot write {}: {}".format(os.path.abspath(path), error.strerror)) from error
    try:
        job = _request(task, [*options, "--env={}={}".format(_VARIABLE, path)], values)
        job["env"][_JOB_VARIABLE] = job["id"]
        return job
    finally:
        os.unlink(path)


def serialize(value: Any, kind: str = "trials") -> bytes:
    """:raises SubmissionError: the value cannot be sent to a job."""
    from .._functions import sending

    return sending.dumps(value, "the function", kind, calls=0)


def command_task(command: Any) -> Dict[str, Any]:
    """The task for a command, which is a list or a string. The entrypoint in ``job.config.yaml`` is not used."""
    return {"command": {"config": "scheduler", "entrypoint": [], "command": command}}


def receive(stream: Optional[int] = None) -> Any:
    """Returns the value that `prepare` has sent to this job. This imports the modules that define its functions.

    :param stream: as for `receiving.loads`. The default is the number of the trial.
    """
    global is_receiving
    text = os.environ[_VARIABLE]
    if text.endswith(_FILE_ENDING) and _JOB_VARIABLE in os.environ and not os.path.exists(text):
        from .. import _client

        top = os.path.realpath(os.environ.get("FNODE_JOB_DIR", os.curdir))
        path = _client.segment(os.path.relpath(text, top))
        data = b"".join(_client.default().download("/jobs/{}/bundle/{}".format(os.environ[_JOB_VARIABLE], path)))
    elif text.endswith(_FILE_ENDING):
        with open(text, "rb") as file:
            data = file.read()
    else:
        data = binascii.a2b_base64(text)
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    is_receiving = True
    try:
        return receiving.loads(data, int(os.environ.get("FNODE_TRIAL", 0)) if stream is None else stream)
    finally:
        is_receiving = False


def _request(task: Dict[str, Any], options: Sequence[str], values: Optional[Dict[str, Any]]) -> Dict[str, Any]:
    from .._jobs.submit import submission

    command = task.get("command", {}).get("command")
    is_ours = isinstance(command, list) and command[1:2] == ["-m"] and command[2].startswith("foundations.")
    if not is_ours:
        return _prepared(submission(task, values), options)
    return prepare_module(command, options, values)


def prepare_module(command: List[str], options: Sequence[str], values: Optional[Dict[str, Any]]) -> Dict[str, Any]:
    """Prepares jobs in which a module of this package runs the functions of the calling script.

    The preparation learns that script from the command, and leaves out what it has written in earlier jobs.
    """
    from .._jobs.submit import submission

    script = getattr(sys.modules["__main__"], "__file__", None) or ""
    is_here = os.path.isfile(script) and os.path.abspath(script).startswith(os.path.join(os.getcwd(), ""))
    added = [os.path.relpath(script).replace(os.sep, "/")] if is_here else []
    job = _prepared(submission(command_task([*command, *added]), values), options)
    if added and job["command"][-1:] == added:
        job["command"].pop()
    return job


def _prepared(submission: Dict[str, Any], options: Sequence[str]) -> Dict[str, Any]:
    from .. import _program

    return _program.request("prepare", os.curdir, dict(submission, options=list(options)))
