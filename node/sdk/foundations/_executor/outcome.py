"""The results and the exception of a task. Its job writes them to an output, and the submitter reads that."""

from __future__ import annotations

import os

from .._cache.storage import container
from .._errors import DaemonError, RemoteException
from .._functions import pickler, script
from .._secrets import masked

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, List, Optional, Tuple

    Outcome = Tuple[List[Any], Optional[BaseException]]

FILE = "foundations_result.pkl"
# Number of lines of the log that explain a job without an outcome.
_LOG_LINES = 20


class RemoteTraceback(Exception):
    """The cause of an exception that a job has raised. Its text is the traceback in that job."""


class NoResultError(RemoteException):
    """The job has ended before its call."""


class LostError(RemoteException):
    """The job has completed, but no reachable node has its outputs."""


def file_of(rank: int) -> str:
    """The name of the outcome of one process."""
    return FILE.replace(".", f"-{rank}.") if rank else FILE


def is_file(path: str) -> bool:
    """Whether an output is the outcome of a process."""
    return path.startswith("foundations_result") and path.endswith(".pkl") and "/" not in path


def write(path: str, results: List[Any], error: Optional[BaseException]) -> None:
    """:raises RemoteException: a result cannot be pickled, and there is no `error`."""
    failure = None if error is None else _describe(error)
    try:
        packed = _pack((results, failure))
    except container.NotStorableError as reason:
        if error is None:
            raise RemoteException(f"the result cannot be sent back, because {reason}") from None
        packed = _pack(([], failure))
    # The file can be a part of the submitted directory.
    if os.path.lexists(path):
        os.remove(path)
    with open(path, "wb") as file:
        packed.write_to(file)


def _pack(value: Any) -> container.Container:
    """A caller of release 0.2.1 sends no header, and cannot read the pickles of `pickler`."""
    return pickler.pack(value) if script.header else container.pack(value, ())


def _describe(error: BaseException) -> Tuple[bytes, str, str]:
    """The exception is a pickle of its own, because many classes can be pickled, but not unpickled."""
    import traceback

    trace = error.__traceback__ and error.__traceback__.tb_next
    text = "".join(traceback.format_exception(type(error), error, trace))
    try:
        data = _pack(error).joined()
    except container.NotStorableError:
        data = b""
    # All readers of the job can fetch the file.
    pickled = data.decode("utf-8", "replace")
    line = traceback.format_exception_only(type(error), error)[-1].strip()
    return (data if masked(pickled) == pickled else b""), masked(line), masked(text)


def read(job_id: str, state: str, rank: int = 0) -> Outcome:
    """The results of a job that has ended, and the exception that follows them. Raises only `DaemonError`."""
    from .. import _client
    from .._jobs.deployment import _retry

    def download() -> Any:
        data = bytearray()
        for piece in _client.default().download(f"/jobs/{_client.segment(job_id)}/files/{file_of(rank)}"):
            data += piece
        return data

    try:
        data = _retry(download) if state in ("completed", "failed") else None
    except DaemonError as reason:
        # This request fails if it is this node that does not answer.
        if _client.default().job(job_id)["state"] == "completed" and not _lacks_file(job_id, file_of(rank)):
            return [], LostError(f"the result of job {job_id} cannot be read: {reason}")
        data = None
    if data is None:
        return [], _ending(job_id)
    try:
        results, failure = container.unpack(memoryview(data))[0]
    except Exception as error:
        return [], error
    return results, failure and _restore(job_id, *failure)


def _lacks_file(job_id: str, name: str) -> bool:
    """Whether the job is known to have written no outcome, as after ``os._exit(0)``."""
    from .. import _client

    try:
        files = _client.default().request("GET", f"/jobs/{_client.segment(job_id)}/files")["files"]
    except DaemonError:
        return False
    return all(file["path"] != name for file in files)


def _restore(job_id: str, data: bytes, line: str, text: str) -> BaseException:
    error: BaseException
    try:
        error = container.unpack(memoryview(bytearray(data)))[0]
    except Exception:
        error = RemoteException(line)
    error.__cause__ = RemoteTraceback(f"in job {job_id}\n{text.rstrip()}")
    return error


def _ending(job_id: str) -> RemoteException:
    from .. import _client

    job = _client.default().job(job_id)
    ending = (job.get("ending") or {}).get("text", job["state"])
    error = NoResultError(f"the call ended without a result ({ending}); see fnode logs {job_id}")
    try:
        lines = _client.default().log(job_id).decode("utf-8", "replace").splitlines()[-_LOG_LINES:]
    except DaemonError:
        lines = []
    if lines:
        error.__cause__ = RemoteTraceback("\n".join([f"the end of the log of job {job_id}", *lines]))
    return error
