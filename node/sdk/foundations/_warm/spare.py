"""A copy of the server that waits for a job. It then takes on the directory, variables, log and arguments of the job.

Everything that does not depend on the job happens before the wait.
"""

from __future__ import annotations

import _socket
import ctypes
import os
import sys
import time
from importlib import import_module

from . import place, reuse
from .orders import receive_job

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Dict, List, NoReturn, Optional, Tuple

    from .learning import Reporter
    from .preload import Preloader

# Length of the process id that a spare process writes to its server.
PID_BYTES = 10

_MARKER = "FNODE_ATTEMPT_ID"
# Tells a job that it has started warm.
_WARM_VARIABLE = "FNODE_STARTED_WARM"
# These numbers are the same on all architectures that fnode supports.
_LANDLOCK_CREATE_RULESET, _LANDLOCK_RESTRICT_SELF, _LANDLOCK_SCOPE_SIGNAL = 444, 446, 2
_PR_SET_NO_NEW_PRIVS = 38
# Python imports these modules at its start if it finds them.
_STARTUP_MODULES = {"sitecustomize", "usercustomize"}

libc = ctypes.CDLL(None)


class Template:
    """What all spare processes of a server have in common."""

    def __init__(self, control: _socket.socket, reporter: Reporter, is_scoped: bool) -> None:
        self._control = control
        self._reporter = reporter
        self._variables = dict(os.environ)
        self._ruleset = _create_ruleset() if is_scoped else None
        self._title, self._marker = _find_process_texts()
        # `ctypes` prepares a function at its first use.
        libc.prctl, libc.fflush

    def become_job(self, pipe: int, preloader: Preloader, notes: str) -> List[str]:
        """Call this in a child of the server. Returns the words of the job's command after the options of Python."""
        place.separate()
        # The parent ends, and the runner adopts its child. Only a parent can get the exit status of a process.
        if os.fork() != 0:
            os._exit(0)
        os.setpgid(0, 0)
        if self._ruleset is not None:
            _restrict_signals(self._ruleset)
        os.write(pipe, str(os.getpid()).encode().ljust(PID_BYTES))
        _seed_generators()
        directory, command, variables, own_socket = receive_job(self._control)
        self._control.close()
        try:
            os.write(pipe, b"1")
        except BrokenPipeError:
            # The job does not need its server any more.
            pass
        os.close(pipe)
        try:
            place.mount(variables, replaces=False, is_last=own_socket is None)
            os.chdir(directory)
            words = command[next(at for at in range(1, len(command)) if command[at] == "-m" or command[at][0] != "-") :]
            obstacle = self._take_on(command, words, variables, preloader)
        except Exception as error:
            obstacle = "its process could not be prepared: {!r}".format(error)
        if obstacle is not None:
            notes = "fnode: this job starts cold, because {}\n".format(obstacle)
        if notes and variables.get("FNODE_WARM") == "1":
            _print(notes.encode(errors="replace"))
        if obstacle is not None:
            self._start_cold(directory, command, variables)
        _print(preloader.output)
        if own_socket is not None:
            reuse.current = reuse.ReusableProcess(
                own_socket, directory, variables, self._reporter, preloader, self._show_next_job
            )
        return words

    def _take_on(
        self, command: List[str], words: List[str], variables: Dict[str, str], preloader: Preloader
    ) -> Optional[str]:
        """Makes this process look as if it had been started for the job. Returns the reason if this is impossible."""
        if preloader.is_outdated():
            return "the installed packages have changed"
        if words[0] != "-m" and not (os.path.isfile(words[0]) and os.access(words[0], os.R_OK)):
            return "{} is not a readable file".format(words[0])
        os.environ.update(variables)
        os.environ[_WARM_VARIABLE] = "1"
        self._reporter.install(sys.path)
        sys.path[:] = self._job_path(words)
        _find_own_packages(variables)
        hidden = [name for name in self._reporter.own_names() if name in preloader.packages or name in _STARTUP_MODULES]
        if hidden:
            return "its module {} replaces one of Python or of a package".format(min(hidden))
        sys.argv[:] = words[:1] + words[2:] if words[0] == "-m" else words
        if hasattr(sys, "orig_argv"):
            sys.orig_argv[1:] = command[1:]
        self._show_job(command, variables)
        return None

    def _show_job(self, command: List[str], variables: Dict[str, str]) -> None:
        """Makes other processes and the loaded modules see the job."""
        _overwrite(self._title, os.fsencode("\0".join(command)))
        _overwrite(self._marker, variables[_MARKER].encode())
        _reset_modules()

    def _show_next_job(self, command: List[str], variables: Dict[str, str]) -> None:
        _find_own_packages(variables)
        self._show_job(command, variables)

    def _job_path(self, words: List[str]) -> List[str]:
        """The `sys.path` that the job would have after a cold start."""
        given = os.environ.get("PYTHONPATH")
        path = list(dict.fromkeys(map(os.path.abspath, given.split(":")))) if given else []
        path += [directory for directory in sys.path if directory not in path]
        if getattr(sys.flags, "safe_path", False):
            return path
        return [os.getcwd() if words[0] == "-m" else os.path.dirname(os.path.realpath(words[0]))] + path

    def _start_cold(self, directory: str, command: List[str], variables: Dict[str, str]) -> NoReturn:
        try:
            os.chdir(directory)
            os.execve(sys.executable, [sys.executable, *command[1:]], {**self._variables, **variables})
        except OSError as error:
            _print("fnode: cannot start {}: {}\n".format(command[0], error).encode(errors="replace"))
        os._exit(127)


def _find_own_packages(variables: Dict[str, str]) -> None:
    """Points the editable packages of the environment at the directory of this job."""
    for hook in filter(None, map(sys.modules.get, ("_fnode_project", "_fnode_packages"))):
        hook.activate(variables.get(hook.VARIABLE))


def _print(data: bytes) -> None:
    try:
        if data:
            os.write(2, data)
    except OSError:
        # The job will notice a full disk itself.
        pass


def _create_ruleset() -> int:
    """The same Landlock rules as in ``runner/confine.rs``."""
    rules = (ctypes.c_uint64 * 3)(0, 0, _LANDLOCK_SCOPE_SIGNAL)
    size = ctypes.c_size_t(ctypes.sizeof(rules))
    ruleset: int = libc.syscall(ctypes.c_long(_LANDLOCK_CREATE_RULESET), rules, size, ctypes.c_long(0))
    if ruleset < 0:
        raise OSError("Landlock is not available")
    return ruleset


def _restrict_signals(ruleset: int) -> None:
    """Enters a new Landlock domain. The process can then signal and debug neither the server nor its other jobs."""
    arguments = [ctypes.c_long(number) for number in (_LANDLOCK_RESTRICT_SELF, ruleset, 0)]
    if libc.syscall(*arguments) != 0:
        # The kernel requires this from users other than root.
        libc.prctl(_PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
        if libc.syscall(*arguments) != 0:
            raise OSError("Landlock is not available")
    os.close(ruleset)


def _find_process_texts() -> Tuple[range, range]:
    """The addresses of the command line and of the marker's value, as other processes see them in ``/proc``."""
    with open("/proc/self/stat", "rb") as file:
        # These are the fields 48 to 50 in proc(5).
        start, end, variables = map(int, file.read().rpartition(b")")[2].split()[45:48])
    with open("/proc/self/environ", "rb") as file:
        before, name, after = (b"\0" + file.read()).partition("\0{}=".format(_MARKER).encode())
    marker = variables + len(before) + len(name) - 1
    return range(start, end - 1), range(marker, marker + max(after.find(b"\0"), 0))


def _overwrite(addresses: range, text: bytes) -> None:
    if addresses and addresses.start > 0:
        ctypes.memmove(addresses.start, text.ljust(len(addresses), b"\0"), len(addresses))


def _seed_generators() -> None:
    """Without this, all jobs would draw the same numbers. The module `random` does it itself after a fork."""
    modules = sys.modules
    if "numpy.random" in modules:
        modules["numpy.random"].seed()
    if "torch" in modules:
        modules["torch"].default_generator.seed()
    if "foundations._cache.verify" in modules:
        modules["foundations._cache.verify"]._random.seed()


def _reset_modules() -> None:
    """Repeats what modules do when they are imported, if it depends on the job."""
    modules = sys.modules
    if "tempfile" in modules:
        modules["tempfile"].tempdir = None  # type: ignore[attr-defined]
    if "logging" in modules:
        # Python 3.13 changed the unit.
        is_ns = isinstance(modules["logging"]._startTime, int)
        modules["logging"]._startTime = time.time_ns() if is_ns else time.time()  # type: ignore[attr-defined]
    if "multiprocessing.process" in modules:
        process = modules["multiprocessing.process"]
        process.ORIGINAL_DIR = os.getcwd()  # type: ignore[attr-defined]
        process.current_process().authkey = os.urandom(32)
    if "foundations._cache.storage.writer" in modules:
        modules["foundations._cache.storage.writer"]._pid = os.getpid()  # type: ignore[attr-defined]
    if "foundations" in modules and os.environ.get("FNODE_TRACK"):
        name = "foundations._process.end"
        (modules.get(name) or import_module(name)).record_submitted_job()
