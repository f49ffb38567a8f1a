"""Sends a value with functions in it to the jobs of a sweep. `prepare` is the sending side, and `receive` the other.

A small value is an environment variable of the jobs. So the bundle contains only the user's files, and failed trials
can be repeated with corrected files. A large value is a file of the bundle.
"""

from __future__ import annotations

import binascii
import os
import sys

from .._errors import SubmissionError
from .._stages import driver_script, serialization

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Optional, Sequence, Set

# Contains the value in Base64, or the name of its file.
_VARIABLE = "FOUNDATIONS_FUNCTION"
# Each offer of a trial contains its variables.
_VARIABLE_BYTES_MAX = 4 << 10
_FILE_ENDING = ".pkl"

# Whether `receive` is running, and with it the top level of the user's modules.
is_receiving = False


def prepare(
    task: Dict[str, Any], value: Any = None, options: Sequence[str] = (), values: Optional[Dict[str, Any]] = None
) -> Dict[str, Any]:
    """Sends the working directory to the node. Returns the ``job`` for ``POST /sweeps``, with a new id.

    :param task: the result of `command_task`, or another ``Task`` of ``node/src/cli/atlas/submission.rs``.
    :param value: what `receive` returns in the jobs, or None.
    :param options: options of ``fnode submit``, each as ``--name=value``.
    :param values: the result of `_config.job_values`.
    :raises ConfigurationError, NoDaemonError, SubmissionError: like `foundations.submit`.
    """
    if value is None:
        return _request(task, options, values)
    data = serialize(value)
    if len(data) <= _VARIABLE_BYTES_MAX:
        text = binascii.b2a_base64(data, newline=False).decode("ascii")
        return _request(task, [*options, "--env={}={}".format(_VARIABLE, text)], values)
    path = "foundations_function-" + os.urandom(4).hex() + _FILE_ENDING
    try:
        with open(path, "wb") as file:
            file.write(data)
    except OSError as error:
        raise SubmissionError("cannot write {}: {}".format(os.path.abspath(path), error.strerror)) from error
    try:
        return _request(task, [*options, "--env={}={}".format(_VARIABLE, path)], values)
    finally:
        os.unlink(path)


def serialize(value: Any) -> bytes:
    """:raises SubmissionError: the value cannot be sent to a job."""
    return serialization.serialize(value, driver_script.run_count, "the function", _needs_main_block())


def command_task(command: Any) -> Dict[str, Any]:
    """The task for a command, which is a list or a string. The entrypoint in ``job.config.yaml`` is not used."""
    return {"command": {"config": "scheduler", "entrypoint": [], "command": command}}


def receive() -> Any:
    """Returns the value that `prepare` has sent to this job. This imports the modules that define its functions."""
    global is_receiving
    text = os.environ[_VARIABLE]
    if text.endswith(_FILE_ENDING):
        with open(text, "rb") as file:
            data = file.read()
    else:
        data = binascii.a2b_base64(text)
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    is_receiving = True
    try:
        return serialization.deserialize(data)
    finally:
        is_receiving = False


def _request(task: Dict[str, Any], options: Sequence[str], values: Optional[Dict[str, Any]]) -> Dict[str, Any]:
    from .. import _program
    from .._jobs.submit import submission

    return _program.request("prepare", os.curdir, dict(submission(task, values), options=list(options)))


def _needs_main_block() -> bool:
    """Whether the code of the script's functions must be sent, because a job could not load them from the script.

    A job does not execute the block ``if __name__ == "__main__":``. It would miss the functions that are defined there,
    and the values that are set there.
    """
    import ast

    path = driver_script.relative_path(os.getcwd())
    try:
        with open(path or os.devnull, "rb") as file:
            statements = ast.parse(file.read()).body
    except (OSError, SyntaxError, ValueError):
        return False
    changed: Set[str] = set()
    for block in statements:
        if isinstance(block, ast.If) and "'__main__'" in ast.dump(block.test):
            changed.update(filter(None, map(_changed_name, ast.walk(block))))
    used: Set[str] = set()
    for value in list(vars(sys.modules["__main__"]).values()):
        used.update(_used_names(value))
    return bool(changed & used) and _has_cloudpickle(sorted(changed & used))


def _changed_name(node: Any) -> Optional[str]:
    """The global that a part of a syntax tree defines or changes, as in ``name = …`` and ``name.a[b] = …``."""
    import ast

    if isinstance(node, (ast.FunctionDef, ast.ClassDef)):
        return node.name
    if isinstance(node, ast.alias):
        return node.asname or node.name.partition(".")[0]
    if not isinstance(getattr(node, "ctx", None), ast.Store):
        return None
    while isinstance(node, (ast.Attribute, ast.Subscript)):
        node = node.value
    return getattr(node, "id", None)


def _used_names(value: Any) -> Set[str]:
    """For a function or class of the script: its name, and the globals that its code reads."""
    import dis
    from types import CodeType, FunctionType

    if not isinstance(value, (type, FunctionType)) or value.__module__ != "__main__":
        return set()
    functions = vars(value).values() if isinstance(value, type) else [getattr(value, "__wrapped__", value)]
    codes = [function.__code__ for function in functions if isinstance(function, FunctionType)]
    names = {value.__name__}
    for code in codes:
        codes.extend(constant for constant in code.co_consts if isinstance(constant, CodeType))
        names.update(step.argval for step in dis.get_instructions(code) if step.opname == "LOAD_GLOBAL")
    return names


def _has_cloudpickle(names: Sequence[str]) -> bool:
    """Warns if it is missing. This is no error, because the trials may not need these names."""
    from importlib.util import find_spec

    from .. import _console

    if find_spec("cloudpickle") is not None:
        return True
    text = "Trials do not execute the main block of the script, which sets {}. If they need this, install cloudpickle."
    _console.warning_once(text.format(", ".join("`{}`".format(name) for name in names)))
    return False
