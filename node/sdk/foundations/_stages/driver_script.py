"""Keeps a script from submitting anything while a job executes it for its definitions.

It also loads the scripts of what the releases up to 0.2.1 have stored. Such a job executes the script as a module with
another name, and stops at the call of `run` that submitted it. Earlier calls of `run`, `submit` and `deploy` do nothing.
"""

from __future__ import annotations

import os
import sys
import types
from contextlib import contextmanager

from .._errors import SubmissionError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterator, List, Optional

    from .._jobs.deployment import Deployment

MODULE_NAME = "__foundations_main__"

# Number of graphs that have run in this process.
run_count = 0
# The ids of the sweeps among the runs of a stored script, by their number. A job that loads the script gives it the same sweeps.
sweeps: Dict[int, str] = {}
# The arguments of `known_job`, in their order. A job that loads the script gets them, too.
named_jobs: List[Any] = []
_named_while_loading = 0
# Path of the driver script in this job, and the number of the call of `run` that submitted the graph.
_path: Optional[str] = None
_run_number = 0
# While the script is loaded: the number of calls of `run` until it stops.
_remaining_runs: Optional[int] = None


class _StopLoading(BaseException):
    """Stops the script. It is no `Exception`, so that the script does not catch it."""


class SkippedDeployment:
    """The result of `run` and `submit` while the script is loaded. All its methods do nothing."""

    def is_job_complete(self) -> bool:
        """True, so that a script that waits for the job continues."""
        return True

    def get_job_status(self) -> str:
        """``completed``."""
        return "completed"

    get_true_job_status = get_job_status

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return lambda *args, **kwargs: None


@contextmanager
def count_run() -> Iterator[None]:
    """Counts a call of `run` when it ends."""
    global run_count
    try:
        yield
    finally:
        run_count += 1


def set_script(path: Optional[str], run_number: int) -> None:
    """Sets the driver script of this job's graph.

    :param run_number: number of the call of `run` that submitted the graph. The first one has number 0.
    """
    global _path, _run_number
    _path, _run_number = path, run_number


def is_loading() -> bool:
    """Whether the script is being loaded, so that it must not run or submit anything."""
    return _remaining_runs is not None


def loading_run_number() -> int:
    """While the script is loaded: the number of its next call of `run`."""
    return _run_number - (_remaining_runs or 0)


def known_job(job_id: Any) -> Any:
    """Returns the id of a job that the script uses. While the script is loaded, its skipped runs have no ids. It then
    gets the id that it had in this place when it submitted the graph."""
    global _named_while_loading
    if not is_loading():
        return job_id
    _named_while_loading += 1
    return job_id or next(iter(named_jobs[_named_while_loading - 1 :]), None)


def skip_run() -> Deployment:
    """Replaces a call of `run` while the script is loaded. Stops the script at the call that submitted the graph."""
    global _remaining_runs
    assert _remaining_runs is not None, "only called while the script is loaded"
    if _remaining_runs == 0:
        raise _StopLoading
    _remaining_runs -= 1
    return SkippedDeployment()  # type: ignore[return-value]


def stop_loading() -> None:
    """Stops the script here, if it is being loaded."""
    if is_loading():
        raise _StopLoading


def load() -> types.ModuleType:
    """The driver script as a module. It is executed at the first call.

    :raises SubmissionError: the script is not in the submitted directory.
    """
    module = sys.modules.get(MODULE_NAME)
    if module is not None:
        return module
    if _path is None:
        raise SubmissionError("the driver script is not in the submitted directory")
    module = types.ModuleType(MODULE_NAME)
    module.__file__ = os.path.abspath(_path)
    sys.modules[MODULE_NAME] = module
    with open(_path, "rb") as file:
        source = file.read()
    # After a warm start, the server may have compiled the script already.
    compiled = sys.modules.get("_foundations_warm.compiled")
    code = compiled.take(MODULE_NAME, module.__file__, source) if compiled else None
    with loading(_run_number):
        exec(code or compile(source, module.__file__, "exec", dont_inherit=True), module.__dict__)
    return module


@contextmanager
def loading(runs: int) -> Iterator[None]:
    """Within the block, this many submissions do nothing, and the next one ends the block."""
    global _remaining_runs
    _remaining_runs = runs
    try:
        yield
    except _StopLoading:
        pass
    finally:
        _remaining_runs = None


def use_as_main() -> None:
    """Makes ``__main__`` find the definitions of the driver script, because pickled objects refer to them."""
    if _path is not None:
        sys.modules["__main__"].__dict__.setdefault("__getattr__", lambda name: getattr(load(), name))
