"""The record of all graph runs of a job: the artifact ``foundations_stages.json``. `fnode job graph` reads it.

The format is ``{"v": 1, "runs": [RUN, …]}``. A run has these values:

- ``params``: the hyperparameters.
- ``last``: the uuid of the last stage.
- ``sources``: the source code of the functions, by name.
- ``stages``: a list in which each stage comes after those that it needs.

A stage has these values:

- ``uuid``, ``name``, ``function`` (with its module), ``kind`` and ``arguments`` (texts).
- ``needs``: the uuids of the stages that must run before.
- ``state``: ``waiting``, ``submitted`` (to another node), ``running``, ``completed``, ``failed`` or ``stopped``.
- ``node``: the name of the node that ran the stage.
- ``job``: the id of the part that ran the stage. Null if the job of the graph ran it.
- ``cached``: whether caching is enabled for the stage.
- ``hit``: whether the result was in the cache. Null if the stage does not use the cache.
- ``key``: the key of the result in the cache.
- ``started_unix_ms``, ``seconds``, and ``saved_seconds``, which is the original duration of a cached result.
- ``output``: the name of the artifact with the result, if the stage has called `persist`.
- ``error``: type, text and traceback of the exception.
- ``log``: the metrics.
- ``meta_data``: what the function has added to its context.
"""

from __future__ import annotations

import json
import os
import threading
import time

from .. import _console, _context
from .._atomic_file import atomic_file
from .._json_values import quote
from .._tracking import track_file
from . import transfer

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional

    from .stage import Stage

# Name of the artifact.
NAME = "foundations_stages.json"
# Folder of the artifacts with results.
OUTPUT_FOLDER = "foundations_stages"
# Maximum length of the text of an argument, of an error, and of a function's source code.
_ARGUMENT_MAX = 200
_ERROR_MAX = 4096
_SOURCE_MAX = 64 << 10
# Minimum time in seconds between two writes while stages run.
_WRITE_INTERVAL_S = 1.0

_runs: List[Dict[str, Any]] = []
_is_announced = False
_last_write = 0.0
_delayed_write: Optional[threading.Timer] = None
# Several threads write the record, because each part of a graph has its own.
_write_lock = threading.Lock()


def start_run(last: Stage, stages: List[Stage], params: Dict[str, Any]) -> Dict[str, Any]:
    """Adds a run to the record.

    :param stages: all stages of the graph, each after those that it needs.
    :returns: the run. The caller updates its stages, and then calls `write`.
    """
    run = {
        "params": {str(name): _shorten(value) for name, value in params.items()},
        "last": last.uuid(),
        "stages": [_entry(stage) for stage in stages],
        "sources": {},
    }
    if track_file.current() is not None:
        run["sources"] = {qualified_name(stage): _source(stage) for stage in stages if stage._kind == "call"}
        _runs.append(run)
    return run


def write(at_end: bool = False) -> None:
    """Writes the artifact if this process belongs to a job. Errors are printed and not raised.

    :param at_end: write now. Otherwise, the write can be delayed.
    """
    global _last_write
    folder = _context.artifacts_dir()
    if folder is None or track_file.current() is None:
        return
    delay = _WRITE_INTERVAL_S - (time.monotonic() - _last_write)
    if delay > 0 and not at_end:
        _write_later(delay)
        return
    try:
        with _write_lock:
            os.makedirs(folder, exist_ok=True)
            with atomic_file(os.path.join(folder, NAME), "w") as file:
                json.dump({"v": 1, "runs": _runs}, file, default=_shorten)
            _announce()
    except OSError as error:
        _console.warning_once("The record of the stages could not be written: {}".format(error))
    _last_write = time.monotonic()


def store_output(stage: Stage, value: Any) -> Optional[str]:
    """Stores the result of a stage as an artifact.

    :returns: the name of the artifact. None if this process belongs to no job, or if the value cannot be stored.
    """
    folder, track = _context.artifacts_dir(), track_file.current()
    if folder is None or track is None:
        return None
    name = "{}/{}".format(OUTPUT_FOLDER, stage.uuid())
    try:
        os.makedirs(os.path.join(folder, OUTPUT_FOLDER), exist_ok=True)
        transfer.write_value(value, os.path.join(folder, name))
        track.write(track_file.encode_line('"a"', quote(name), quote(name), quote("application/octet-stream")))
    except (transfer.TransferError, OSError) as error:
        _console.warning("The result of stage {} could not be stored: {}".format(stage.function_name(), error))
        return None
    return name


def describe_error(error: BaseException) -> Dict[str, Any]:
    """The type, text and traceback of an exception."""
    import traceback

    lines = traceback.format_exception(type(error), error, error.__traceback__)
    return {
        "type": type(error).__name__,
        "exception": str(error)[:_ERROR_MAX],
        "traceback": "".join(lines)[-_ERROR_MAX:],
    }


def qualified_name(stage: Stage) -> str:
    """The name of the stage's function, with its module."""
    function = stage._function
    return "{}.{}".format(getattr(function, "__module__", ""), getattr(function, "__qualname__", function))


@_context.call_between_jobs
def _forget_runs() -> None:
    """Forgets the runs of the job, because this process begins another one."""
    global _is_announced
    _runs.clear()
    _is_announced = False


def _write_later(delay: float) -> None:
    """Writes the record after `delay` seconds. The next call of `write` can be hours away."""
    global _delayed_write
    if _delayed_write is None or not _delayed_write.is_alive():
        _delayed_write = threading.Timer(delay, write)
        _delayed_write.daemon = True
        _delayed_write.start()


def _announce() -> None:
    """Tells the node once that the file is an artifact."""
    global _is_announced
    track = track_file.current()
    if track is not None and not _is_announced:
        track.write(track_file.encode_line('"a"', quote(NAME), quote(NAME), quote("application/json")))
        _is_announced = True


def _entry(stage: Stage) -> Dict[str, Any]:
    arguments = [_shorten(value) for value in stage._args]
    arguments += ["{}={}".format(name, _shorten(value)) for name, value in stage._kwargs.items()]
    return {
        "uuid": stage.uuid(),
        "name": stage.function_name(),
        "function": qualified_name(stage),
        "kind": stage._kind,
        "arguments": arguments,
        "needs": [needed.uuid() for needed in stage._needed_stages()],
        "state": "waiting",
        "node": None,
        "job": None,
        "cached": stage._caching,
        "hit": None,
        "key": None,
        "started_unix_ms": None,
        "seconds": None,
        "saved_seconds": 0.0,
        "output": None,
        "error": None,
        "log": [],
        "meta_data": {},
    }


def _source(stage: Stage) -> Optional[str]:
    from inspect import getsource

    try:
        return getsource(stage._function)[:_SOURCE_MAX]
    except (OSError, TypeError):
        # The function is written in C, or was created at run time.
        return None


def _shorten(value: Any) -> str:
    try:
        text = repr(value)
    except Exception:
        text = "<{}>".format(type(value).__name__)
    return text if len(text) <= _ARGUMENT_MAX else text[:_ARGUMENT_MAX] + " …"
