"""Converts a graph of stages, or the function of a sweep, to bytes, so that a job can run it.

Functions and classes are stored by the name of their module, and the job imports them from its copy of the directory.
Those of the driver script are loaded by ``driver_script.py``. Functions without a name, for example lambdas, need the
package cloudpickle.
"""

from __future__ import annotations

import io
import os
import pickle
import sys
import types

from .._errors import SubmissionError
from . import driver_script

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional, Tuple

    from .stage import Stage

# Python 3.8 can read this version.
_PICKLE_PROTOCOL = 4

# The graph that this job was submitted with. The parts of the job get the same bytes.
_received: Optional[bytes] = None


def serialize_graph(
    last: Stage, params: Dict[str, Any], job_name: Optional[str], run_number: int, parallel: bool = False
) -> bytes:
    """Converts a graph and the arguments of `run` to bytes.

    :param run_number: number of this call of `run` in the driver script. The first one has number 0.
    :raises SubmissionError: the graph cannot be pickled. The message contains the reason.
    """
    graph = {"last": last, "params": params, "job_name": job_name, "parallel": parallel}
    return serialize(graph, run_number, "the stages")


def serialize(value: Any, run_number: int, what: str, by_value: bool = False, directory: str = "") -> bytes:
    """Converts any value to bytes for `deserialize`.

    :param what: describes the value in error messages.
    :param by_value: whether to store the code of the driver script's functions, instead of their names.
    :param directory: the directory that the job gets. The default is the working directory.
    :raises SubmissionError: the value cannot be pickled.
    """
    directory = directory or os.getcwd()
    # Python adds the directory of the script to the path. The job must find the same modules.
    script_dir = [path or directory for path in sys.path[:1] if driver_script.is_inside(path or directory, directory)]
    script = driver_script.relative_path(directory)
    header = {
        "path": [os.path.relpath(path, directory).replace(os.sep, "/") for path in script_dir],
        "script": script and script.replace(os.sep, "/"),
        "number": run_number,
        "sweeps": driver_script.sweeps,
        "jobs": driver_script.named_jobs,
    }
    data, has_code = _pickle(value, what, by_value)
    if has_code:
        header["python"] = _python_version()
    return pickle.dumps(header, protocol=_PICKLE_PROTOCOL) + data


def deserialize_graph(data: bytes) -> Dict[str, Any]:
    """Returns a dict with the arguments of `serialize_graph`: ``last``, ``params``, ``job_name`` and ``parallel``."""
    return deserialize(data)


def deserialize(data: bytes) -> Any:
    """Returns the value that `serialize` has converted. Also adds the directory of the driver script to `sys.path`.

    :raises SubmissionError: the bytes contain code for another version of Python.
    """
    file = io.BytesIO(data)
    header = pickle.load(file)
    if header.get("python", _python_version()) != _python_version():
        text = "a function was sent as code for Python {}, but this job has {}; define it at the top level of a module"
        raise SubmissionError(text.format(header["python"], _python_version()))
    driver_script.set_script(header["script"], header["number"])
    driver_script.sweeps.update(header.get("sweeps", {}))
    driver_script.named_jobs[:] = header.get("jobs", [])
    paths: List[str] = [os.path.abspath(path) for path in header["path"]]
    sys.path[:0] = [path for path in paths if path not in sys.path]
    return pickle.load(file)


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
    # Pickled objects of this process refer to the classes of its script by this name, too.
    sys.modules.setdefault(driver_script.MODULE_NAME, sys.modules["__main__"])
    return driver_script.run_count, serialize_graph(last, params, None, driver_script.run_count)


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


class _Pickler(pickle.Pickler):
    """Stores functions and classes that the normal pickler does not find by their name."""

    def reducer_override(self, value: Any) -> Any:
        """Called for each function and class. `NotImplemented` stands for the normal way."""
        if not isinstance(value, (types.FunctionType, type)):
            return NotImplemented
        try:
            found = _get(sys.modules.get(value.__module__), value.__qualname__)
        except AttributeError:
            found = None
        # For example, `@foundations.create_stage` replaces the function.
        is_wrapped = found is not value and getattr(found, "__wrapped__", None) is value
        if value.__module__ != "__main__":
            return (load_wrapped, (value.__module__, value.__qualname__)) if is_wrapped else NotImplemented
        if found is not value and not is_wrapped:
            return NotImplemented
        if driver_script.relative_path(os.getcwd()) is None:
            text = "{} is defined at a prompt, in a notebook, or in a script outside of {}"
            raise pickle.PicklingError(text.format(value.__qualname__, os.getcwd()))
        return load_from_script, (value.__qualname__, is_wrapped)


def _python_version() -> str:
    return "{}.{}".format(*sys.version_info)


def _pickle(value: Any, what: str, by_value: bool) -> Tuple[bytes, bool]:
    """Returns the bytes, and whether they can contain the code of functions."""
    file, reason = io.BytesIO(), ""
    try:
        if not by_value:
            _Pickler(file, protocol=_PICKLE_PROTOCOL).dump(value)
            return file.getvalue(), False
    except Exception as error:
        reason = "{}: {}".format(type(error).__name__, error)
    try:
        import cloudpickle
    except ImportError:
        text = "{} cannot be sent to a job ({}); define functions at the top level of a module, or install cloudpickle"
        raise SubmissionError(text.format(what, reason or "it uses names from the main block of the script")) from None
    try:
        return cloudpickle.dumps(value, protocol=_PICKLE_PROTOCOL), True
    except Exception as error:
        raise SubmissionError("{} cannot be sent to a job ({})".format(what, reason or error)) from None
