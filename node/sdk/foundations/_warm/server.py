"""The main loop of a server. It keeps one spare process ready, and imports the modules that its jobs report.

The other end of the socket is ``node/crates/exec/src/runner/warm``. The server sends ``spare PID``, ``importing`` and
``refused REASON``. It never reads from the socket, because the runner's messages are for the spare process.
"""

from __future__ import annotations

import _socket
import ctypes
import gc
import os
import select
import sys

from . import learning, program, spare
from .preload import Preloader, UnsafeModuleError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import List, NoReturn

_VERSION = "1"
# Passes the state to the next program if the server restarts itself.
_STATE_VARIABLE = "FNODE_WARM_STATE"
# Maximum number of unsafe packages. Each costs a restart, so the server then stops to import new modules.
_UNSAFE_MAX = 4
# Maximum number of different names that jobs can report.
_NAMES_MAX = 2000
_MEMORY_CHECK_S = 5
# The server ends if less than this share of the machine's memory is available.
_MEMORY_SHARE_MIN = 0.05
# Unlike `os.fork`, this skips Python's fork handlers. The process in the middle only forks again, which runs them.
_fork_without_handlers = ctypes.PyDLL(None).fork


class _ColdStartError(Exception):
    """The jobs of this server must start cold. The text completes the sentence "This job starts cold, because"."""


def main() -> NoReturn:
    """Serves until the runner closes the socket. In the process of a job, runs the job."""
    control = _socket.socket(fileno=os.dup(1))
    # Standard error is /dev/null.
    os.dup2(2, 1)
    server_pid = os.getpid()
    try:
        if sys.argv[1] != _VERSION:
            raise _ColdStartError("the runner has another version than the node; restart the node when it is idle")
        # A job must not free the server, because the kernel would copy each page that this changes.
        server = _Server(control)
        command = server.serve()
    except Exception as error:
        if os.getpid() == server_pid:
            reason = str(error) if isinstance(error, _ColdStartError) else "its server has failed: {!r}".format(error)
            control.send("refused {}".format(reason).encode(errors="replace"))
        os._exit(1)
    program.run(command)


class _Server:
    def __init__(self, control: _socket.socket) -> None:
        self._control = control
        names, unsafe, self._notes = os.environ.pop(_STATE_VARIABLE, "||").split("|", 2)
        self._wanted: List[str] = names.split()
        self._unsafe: List[str] = unsafe.split()
        self._imported: List[str] = []
        self._variables = dict(os.environ)
        with open("/proc/self/cmdline", "rb") as file:
            self._arguments = file.read().split(b"\0")[1:-1]
        self._reports, reporter = learning.connect()
        self._seen = reporter.seen
        self._seen.update(self._wanted)
        self._template = spare.Template(control, reporter, is_scoped=sys.argv[2] == "scoped")
        self._preloader = Preloader()

    def serve(self) -> List[str]:
        """Returns only in the process of a job, with the words of its command after the options of Python."""
        gc.freeze()
        while True:
            self._read_reports()
            if self._preloader.is_outdated():
                self._restart()
            if self._wanted:
                self._import_wanted()
            reading, writing = os.pipe()
            child = _fork_without_handlers()
            if child < 0:
                raise _ColdStartError("its server cannot create a process")
            if child == 0:
                os.close(reading)
                self._reports.close()
                return self._template.become_job(writing, self._preloader, self._notes)
            os.close(writing)
            # When the process in the middle has ended, the spare process is a child of the runner.
            os.waitpid(child, 0)
            pid = os.read(reading, spare.PID_BYTES)
            if not pid.strip().isdigit():
                raise _ColdStartError("its server cannot create an isolated process")
            self._control.send(b"spare " + pid.strip())
            self._wait_until_used(reading)
            os.close(reading)

    def _wait_until_used(self, pipe: int) -> None:
        """Returns when the spare process has taken a job or has ended."""
        poll = select.poll()
        poll.register(pipe, select.POLLIN)
        poll.register(self._reports, select.POLLIN)
        # The end of a connection is reported even without a mask.
        poll.register(self._control, 0)
        while True:
            ready = dict(poll.poll(_MEMORY_CHECK_S * 1000))
            if self._control.fileno() in ready:
                os._exit(0)
            if not ready and _is_memory_short():
                raise _ColdStartError("the machine has little free memory")
            if pipe in ready:
                break
            self._read_reports()
            if self._wanted:
                # Only the runner knows whether it has just given a job to the spare process, so the runner kills it.
                self._control.send(b"importing ")
                break
        if os.read(pipe, 1):
            self._notes = ""

    def _read_reports(self) -> None:
        for report in learning.receive(self._reports):
            if report.startswith(learning.REFUSAL):
                raise _ColdStartError(report[len(learning.REFUSAL) :])
            if report in self._seen or len(self._seen) >= _NAMES_MAX:
                continue
            self._seen.add(report)
            if report == learning.VARIABLES_CHANGED:
                self._note("modules are not preloaded if the job imports them after it has changed os.environ")
            elif len(self._unsafe) < _UNSAFE_MAX and self._preloader.can_find(report):
                self._wanted.append(report)

    def _import_wanted(self) -> None:
        self._control.send(b"importing ")
        while self._wanted:
            name = self._wanted.pop(0)
            package = name.partition(".")[0]
            try:
                if package not in self._unsafe:
                    self._preloader.load(name)
                    self._imported.append(name)
            except UnsafeModuleError as error:
                self._unsafe.append(package)
                self._note("{} is not preloaded, because {}".format(package, error))
                self._restart()
            self._read_reports()
        _prepare_modules()
        # A collection in a job would write to all these objects, and the kernel would have to copy them.
        gc.collect()
        gc.freeze()

    def _note(self, text: str) -> None:
        """Adds a line to the log of the next job."""
        self._notes += "fnode: {}\n".format(text)

    def _restart(self) -> NoReturn:
        """Replaces this program by a new server, because Python cannot undo an import."""
        self._control.send(b"importing ")
        state = "|".join((" ".join(self._imported + self._wanted), " ".join(self._unsafe), self._notes))
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
        os.dup2(self._control.fileno(), 1)
        for descriptor in map(int, os.listdir("/proc/self/fd")):
            if descriptor > 2:
                os.closerange(descriptor, descriptor + 1)
        os.execve(sys.executable, [sys.executable, *self._arguments], {**self._variables, _STATE_VARIABLE: state})


def _prepare_modules() -> None:
    """Does the work whose result is the same for all jobs."""
    runtime_info = sys.modules.get("foundations._process.runtime_info")
    if runtime_info is not None:
        runtime_info.remember_packages()


def _is_memory_short() -> bool:
    with open("/proc/meminfo", "rb") as file:
        sizes = {line.split(b":")[0]: int(line.split()[1]) for line in file}
    return sizes[b"MemAvailable"] < sizes[b"MemTotal"] * _MEMORY_SHARE_MIN
