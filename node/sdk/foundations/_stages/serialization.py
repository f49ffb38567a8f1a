"""Converts a graph of stages to bytes with `_functions`, and reads the pickles of the releases up to 0.2.1."""

from __future__ import annotations

import os
import pickle
import sys

from .._errors import SubmissionError
from . import driver_script

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional, Tuple

    from .stage import Stage

# The graph that this job was submitted with. The parts of the job get the same bytes.
_received: Optional[bytes] = None


def serialize_graph(last: Stage, params: Dict[str, Any], job_name: Optional[str], parallel: bool = False) -> bytes:
    """Converts a graph and the arguments of `run` to bytes. `receiving.loads` returns a dict with these arguments.

    :raises SubmissionError: the graph cannot be pickled. The message contains the reason.
    """
    from .._functions import sending

    graph = {"last": last, "params": params, "job_name": job_name, "parallel": parallel}
    return sending.dumps(graph, "the stages", "stages")


def load_earlier(header: Dict[str, Any], file: Any, is_job: bool) -> Any:
    """Returns the value that an earlier release has stored after this header.

    :raises SubmissionError: the bytes contain code for another version of Python.
    """
    if header.get("python", _python_version()) != _python_version():
        text = "a function was sent as code for Python {}, but this job has {}; define it at the top level of a module"
        raise SubmissionError(text.format(header["python"], _python_version()))
    driver_script.set_script(header["script"], header["number"])
    driver_script.sweeps.update(header.get("sweeps", {}))
    driver_script.named_jobs[:] = header.get("jobs", [])
    paths: List[str] = [os.path.abspath(path) for path in header["path"]]
    sys.path[:0] = [path for path in paths if path not in sys.path]
    value = pickle.load(file)
    if is_job:
        driver_script.use_as_main()
    return value


def remember_received(data: bytes) -> None:
    """Remembers the graph that this job was submitted with, for `serialize_for_parts`."""
    global _received
    _received = data


def serialize_for_parts(last: Stage, params: Dict[str, Any]) -> Tuple[int, bytes]:
    """Converts a graph that runs in this job, for its parts. Returns the number of the run in this process, and the
    bytes.

    :raises SubmissionError: like `serialize_graph`.
    """
    global _received
    if _received is not None:
        data, _received = _received, None
        return 0, data
    return driver_script.run_count, serialize_graph(last, params, None)


def load_from_script(name: str, is_wrapped: bool) -> Any:
    """Returns a function or class of the driver script. Pickled graphs contain calls of this function.

    :param is_wrapped: whether a decorator has replaced it. Then the original one is returned.
    """
    value = _get(driver_script.load(), name)
    return value.__wrapped__ if is_wrapped else value


def load_wrapped(module: str, name: str) -> Any:
    """Returns the original function that a decorator has replaced. Pickled graphs contain calls of this function."""
    from importlib import import_module

    return _get(import_module(module), name).__wrapped__


def _get(module: Any, name: str) -> Any:
    """The value for a qualified name such as ``Class.method``."""
    value = module
    for part in name.split("."):
        value = getattr(value, part)
    return value


def _python_version() -> str:
    return "{}.{}".format(*sys.version_info)
