"""Records how the job of this process ends.

A submitted job ends with its process, and the node learns the exit code. This module adds the uncaught exception and
the runtime information. A script or notebook of a user has started its job itself. For such a job, this module also
reports the exit code and ends the job.

A forked child ends without any of this.
"""

from __future__ import annotations

import atexit
import os

from .. import _context
from . import exit_status

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Callable, Dict, List, Optional

    from .start import Program

# Set in a job whose runtime information is already recorded, or will be. The programs that a job starts see it.
_RECORDED = "FNODE_RECORDED"


class OwnJob:
    """A job that this process has started for itself.

    `end_pipe` is the pipe that ends the job before the process ends. It is empty if the node waits for the process.
    `previous_variables` are the environment variables to restore after the job.
    `finish` ends the job of a laptop without a node. It gets the exit code.
    """

    __slots__ = ("program", "end_pipe", "previous_variables", "finish", "has_submitted")

    def __init__(
        self,
        program: Program,
        end_pipe: str,
        previous_variables: Dict[str, Optional[str]],
        finish: Optional[Callable[[int], None]] = None,
    ) -> None:
        self.program = program
        self.end_pipe = end_pipe
        self.previous_variables = previous_variables
        self.finish = finish
        self.has_submitted = False


# The process whose end is recorded.
_pid = 0
_own_job: Optional[OwnJob] = None
_records_runtime_info = False
# The line with the runtime information of this process's last job.
_runtime_line = b""
_callbacks: List[Callable[[], None]] = []


def record_submitted_job() -> None:
    """Records the end of this process, which belongs to a submitted job."""
    global _records_runtime_info
    if _pid == os.getpid():
        return
    _register()
    exit_status.watch_exceptions(write_exception)
    # The programs that a job starts usually have the same packages, so only its first process records them.
    _records_runtime_info = _RECORDED not in os.environ
    os.environ[_RECORDED] = "1"


def record_own_job(job: OwnJob) -> None:
    """Records the end of a job that this process has started for itself."""
    global _own_job, _records_runtime_info
    if _pid != os.getpid():
        _register()
        if job.program.kind == "script":
            exit_status.watch_exceptions(write_exception)
    job.previous_variables.setdefault(_RECORDED, os.environ.get(_RECORDED))
    os.environ[_RECORDED] = "1"
    _own_job, _records_runtime_info = job, True


def has_own_job() -> bool:
    """Whether this process is a script or notebook that a user has started, and has started a job for itself."""
    return _own_job is not None and _pid == os.getpid()


def note_submission() -> None:
    """Records that the script of this process submits or reads jobs. Without metrics of its own, it is no result."""
    if _own_job is not None and _pid == os.getpid() and not _own_job.has_submitted:
        _own_job.has_submitted = True
        _write_line('"r"', {"submitted_jobs": True})


def before_end(callback: Callable[[], None]) -> None:
    """Calls `callback` before the job of this process ends, so that it can still store something."""
    _callbacks.append(callback)
    if _pid == 0:
        record_submitted_job()


def end_job() -> None:
    """Ends the job of a notebook or script now, instead of at the end of its process.

    The function returns when every node can read the metrics, parameters and files of the job. This usually takes less
    than a second, and at most a minute. The next value that is logged then starts a new job.

    A submitted job ends with its process. There, the function only prints a warning.

    Example::

        import foundations
        for rate in (0.1, 0.5):
            foundations.log_param("rate", rate)
            foundations.log_metric("loss", train(rate))
            foundations.end_job()
    """
    from .. import _console

    if not has_own_job():
        if _context.job_id() is None:
            _console.warn_not_a_job()
        else:
            _console.warning_once("foundations.end_job() has no effect here, because this job ends with its process.")
        return
    job = _own_job
    assert job is not None
    _complete_own_job(job, 0, is_exiting=False)
    for name, value in job.previous_variables.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
    _context.forget_job()
    _start_job_when_needed(job.program)


def finish_submitted_job() -> None:
    """Finishes the records of the current job, so that this process can run another job."""
    _finish_records()
    _context.forget_job()


def begin_submitted_job() -> None:
    """Starts the records of the next job of this process. The environment variables must describe it already."""
    _context.forget_job()
    # The jobs of one process have the same packages and arguments.
    _append(_runtime_line)


def write_exception(exception: exit_status.ExceptionInfo) -> None:
    """Writes the exception that ends the job to the track file."""
    traceback = exception["traceback"]
    while _write_line('"e"', exception) is None and traceback:
        # The line is too long. The innermost calls are the most useful ones, so the outer half is removed.
        del traceback[: (len(traceback) + 1) // 2]


def _register() -> None:
    global _pid
    _pid = os.getpid()
    atexit.register(_on_exit)


def _on_exit() -> None:
    if os.getpid() != _pid:
        return
    if _own_job is not None:
        _complete_own_job(_own_job, _own_job.program.on_exit(write_exception), is_exiting=True)
    else:
        _finish_records()
    exit_status.die_of_interrupt()


def _complete_own_job(job: OwnJob, exit_code: int, is_exiting: bool) -> None:
    global _own_job
    from . import completion

    _callbacks.append(job.program.save_source)
    _finish_records()
    _write_line('"x"', exit_code)
    _own_job = None
    if job.finish is not None:
        job.finish(exit_code)
    elif job.end_pipe:
        is_kernel_exit = is_exiting and job.program.kind == "notebook"
        complete = completion.complete_quickly if is_kernel_exit else completion.complete
        complete(_context.job_id() or "", job.end_pipe)


def _finish_records() -> None:
    """Calls the callbacks and writes the runtime information."""
    global _records_runtime_info
    while _callbacks:
        callback = _callbacks.pop(0)
        try:
            callback()
        except Exception as error:
            from .. import _console

            _console.warning("A file could not be stored at the end of the job: {}".format(error))
    if _records_runtime_info:
        _records_runtime_info = False
        _write_runtime_info()


def _write_runtime_info() -> None:
    global _runtime_line
    from . import runtime_info

    info = runtime_info.collect(with_git=_own_job is not None)
    if _own_job is not None and _own_job.has_submitted:
        info["submitted_jobs"] = True
    for longest in ("git_diff", "packages", None):
        line = _write_line('"r"', info)
        if line is not None or longest is None:
            _runtime_line = line or b""
            return
        # The line is too long without this value, too. The other values are still recorded.
        info.pop(longest, None)


def _write_line(kind: str, value: object) -> Optional[bytes]:
    """Writes a line to the track file, and returns it. None if the line is too long. Prints all other errors."""
    from .. import _console
    from .._json_values import json_text
    from .._tracking import track_file

    try:
        line = track_file.encode_line(kind, json_text(value, "the record of the job"))
    except (TypeError, ValueError) as error:
        _console.warning(str(error))
        return b""
    if len(line) > track_file.LINE_MAX:
        return None
    _append(line)
    return line


def _append(line: bytes) -> None:
    from .._tracking import track_file

    try:
        # After `end_job`, `current` would start a new job for this line.
        file = track_file.current() if _context.job_id() is not None else None
        if file is not None:
            file.write(line)
    except OSError as error:
        from .. import _console

        _console.warning(str(error))


def _start_job_when_needed(program: Program) -> None:
    """Makes the next logged value start a new job for the same program."""
    import threading

    from .._tracking import track_file
    from . import start

    pid, lock = os.getpid(), threading.Lock()

    def start_next_job() -> None:
        with lock:
            # Another thread may have started the job. A forked child does not start one.
            if track_file.start_next_job is start_next_job and os.getpid() == pid:
                track_file.start_next_job = None
                start.start_job(program)

    track_file.start_next_job = start_next_job
