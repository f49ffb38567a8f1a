"""Runs the calls of one task in its job. Jobs can be short, so this module imports little."""

from __future__ import annotations

import binascii
import io
import os
import pickle
import sys
import zlib

from .._cache.storage import container
from .._functions import libraries, rebuild, receiving, script
from .._stages import driver_script, serialization
from . import outcome

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterator, List, Tuple, Union

# The plan of the array in Base64, or the version and the name of its file.
VARIABLE = "FOUNDATIONS_CALLS"
# Set if each call runs in several processes.
RANKS_VARIABLE = "FOUNDATIONS_CALLS_RANKS"

_is_worker = False
# The directory of the job. A call may go to another one.
_directory = ""
# The files that the node has provided, by version and name.
_paths: Dict[Tuple[str, str], str] = {}


def stop_loading_script() -> None:
    """A job that executes the script for its definitions stops where the script begins to submit calls."""
    if is_loading_script():
        driver_script.stop_loading()
    script.note_submission()


def is_loading_script() -> bool:
    """Whether this is the job of a call, and executes the script."""
    return bool(_is_worker or script.header) and driver_script.is_loading()


def main() -> None:
    """Stores the results of the calls up to the first exception. Raises that, so that the job fails, too."""
    global _is_worker, _directory
    _is_worker, _directory = True, os.getcwd()
    script.directory = _directory
    rank = int(os.getenv("RANK") or os.getenv("NODE_RANK") or 0) if os.environ.pop(RANKS_VARIABLE, "") else 0
    path = os.path.join(os.environ.get("FNODE_JOB_DIR", _directory), outcome.file_of(rank))
    pid = None if script.is_repetition else os.getpid()
    results: List[Any] = []
    try:
        for function, (args, kwargs) in _receive():
            results.append(function(*args, **kwargs))
        if os.getpid() == pid:
            outcome.write(path, results, None)
    except BaseException as error:
        # A child process that a call has forked can get here, too.
        if os.getpid() == pid:
            outcome.write(path, results, error)
        raise


def _receive() -> Iterator[Tuple[Any, Any]]:
    """Yields the function and the arguments of each call, unchanged by the calls before it."""
    version, is_file, name = os.environ[VARIABLE].partition(":")
    data = _open(version, name) if is_file else binascii.a2b_base64(version)
    file = io.BytesIO(zlib.decompress(data))
    plan = pickle.load(file)
    if "tasks" not in plan:
        plan = _enter_earlier(serialization.load_earlier(plan, file, is_job=False))
    (code, calls, *more), versions = plan["tasks"][int(os.environ.get("FNODE_ARRAY_INDEX", 0))], plan["versions"]
    if more:
        header, state, libraries.stream = more
        script.enter(pickle.loads(header))
        _, initializer, *joined = _load(state, versions)
        if script.header.get("working"):
            os.makedirs(os.path.join(_directory, script.header["working"]), exist_ok=True)
            os.chdir(os.path.join(_directory, script.header["working"]))
        if initializer is not None:
            initializer()
        if joined:
            yield from joined
            return
    function = None
    for call in _load(calls, versions):
        # A partial, a method or a closure carries values. A plain function keeps its globals, as in any process.
        if type(function) is not type(main) or getattr(function, "__closure__", None):
            function = _load(code, versions)
        yield function, call if isinstance(call, tuple) else _load(call, versions)
        libraries.stream += 1


def _enter_earlier(plan: Dict[str, Any]) -> Dict[str, Any]:
    """Prepares this process for the calls of release 0.2.1."""
    paths = [os.path.abspath(path) for path in plan["path"]]
    sys.path[:] = paths + [path for path in sys.path if path not in paths]
    sys.argv[:] = plan["argv"] or sys.argv
    if plan["loads_script"]:
        driver_script.use_as_main()
    elif plan["script"]:
        # The cache looks there for the project of a class, and for the settings of packages.
        sys.modules["__main__"].__file__ = os.path.abspath(plan["script"])
    return plan


# The pickles of release 0.2.1 call this.
load_code = rebuild.load_code


def _load(data: Union[bytes, str], versions: Dict[str, str]) -> Any:
    loaded: Dict[Any, Any] = {}

    def resolve(reference: Any) -> Any:
        if isinstance(reference, list):
            return receiving.locate(reference)
        if isinstance(reference, str):
            return os.path.normpath(os.path.join(_directory, reference))
        if reference not in loaded:
            loaded[reference] = _load(reference[0], versions)
        return loaded[reference]

    content = _open(versions[data], data) if isinstance(data, str) else memoryview(bytearray(data))
    return container.unpack(content, resolve)[0]


def _open(version: str, name: str) -> memoryview:
    """Maps a file of the node into memory. A call can change its arrays without an effect on others."""
    import mmap

    from .. import _client
    from .._jobs.deployment import _retry

    route = f"/datasets/{_client.segment(version)}/uses"
    while (version, name) not in _paths:
        use = _retry(lambda: _client.default().request("POST", route, {"pattern": name}))
        if use["is_ready"]:
            _paths[version, name] = os.path.join(use["path"], name)
    with open(_paths[version, name], "rb") as file:
        return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_COPY))
