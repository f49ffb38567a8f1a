"""Lets the process of a trial run the next trial of its sweep, if the sweep was started with ``reuse=True``.

Installed packages stay loaded. The user's own modules are imported again, from the directory of the next trial. The
other end of the socket is ``node/crates/exec/src/runner/reuse.rs``.
"""

from __future__ import annotations

import _io
import _signal
import _weakref
import atexit
import ctypes
import gc
import os
import sys
import warnings
from importlib.machinery import FileFinder

from . import compiled, place
from .orders import receive_job
from .preload import JOB_PATHS, is_installed

TYPE_CHECKING = False
if TYPE_CHECKING:
    import _socket
    from typing import Any, Callable, Dict, Iterable, List, Optional, Set, Tuple

    from .learning import Reporter
    from .preload import Preloader

# These modules remember the job that has used them first.
_SINGLE_USE = {"mlflow": "MLflow", "wandb": "wandb"}

_ENVIRON: Any = os.environ
_ENCODING = sys.getfilesystemencoding(), sys.getfilesystemencodeerrors()

_flush_c_streams = ctypes.CDLL(None).fflush

# Set if the runner may give further jobs to this process.
current: Optional[ReusableProcess] = None


class ReusableProcess:
    """A process that can run several jobs. It calls `show_job` with the command and the variables of each new job."""

    def __init__(
        self,
        socket: _socket.socket,
        directory: str,
        variables: Dict[str, str],
        reporter: Reporter,
        preloader: Preloader,
        show_job: Callable[[List[str], Dict[str, str]], None],
    ) -> None:
        self._socket = socket
        self._pid = os.getpid()
        self._variables = variables
        self._reporter = reporter
        self._preloader = preloader
        self._show_job = show_job
        self._roots = _roots(directory)
        # This directory contains the directories and checkpoints of all attempts.
        self._jobs = (*(root.rsplit(os.sep, 2)[0] + os.sep for root in self._roots if not place.ROOT), *JOB_PATHS)
        self._path = list(sys.path)
        # The keys of `sys.path_importer_cache` that are the same for all jobs.
        self._installed_paths: Set[str] = set()
        # The descriptors that every job has.
        self._inodes = {it: os.fstat(it).st_ino for it in (0, 1, 2, socket.fileno(), reporter.fileno())}
        self._last_kept = next(reversed(sys.modules))
        # Weak references to file objects. The garbage collector does not list those of earlier jobs.
        self._files: List[Any] = []
        # The number of logging handlers after the first job.
        self._handlers: Optional[int] = None

    def clean_up(self, finish_records: Callable[[], None]) -> Optional[str]:
        """Destroys the objects of the job that has succeeded, and then calls `finish_records`.

        Skips both if the first checks already forbid reuse.

        :returns: None if the process can be reused. Otherwise the end of the sentence "It is not reused, because".
        """
        obstacle = self._running_obstacle() or self._module_obstacle() or self._stream_obstacle([self._socket.fileno()])
        if obstacle is not None:
            return obstacle
        self._destroy_objects()
        finish_records()
        return self._stream_obstacle(self._inodes) or self._file_obstacle() or self._logging_obstacle()

    def next_job(self) -> None:
        """Reports success, waits for the next job and switches to it. If there is none, the process ends."""
        self._last_kept = next(reversed(sys.modules))
        self._reporter.stop_learning()
        compiled.renew()
        for timer in (_signal.ITIMER_REAL, _signal.ITIMER_VIRTUAL, _signal.ITIMER_PROF):
            _signal.setitimer(timer, 0)
        # Later collections then skip the packages that this job has imported.
        gc.freeze()
        _flush([sys.stdout, sys.stderr])
        _flush_c_streams(None)
        null = os.open(os.devnull, os.O_WRONLY)
        os.dup2(null, 1)
        os.dup2(null, 2)
        os.close(null)
        try:
            self._socket.send(b"done")
            directory, command, variables, _ = receive_job(self._socket)
        except ConnectionError:
            # The runner has closed the socket.
            os._exit(0)
        _reset_peak_memory()
        place.mount(variables, replaces=True, is_last=False)
        os.chdir(directory)
        self._move_paths(directory)
        self._set_variables(variables)
        self._inodes.update({it: os.fstat(it).st_ino for it in (1, 2)})
        self._show_job(command, variables)
        # This makes Python forget which warnings it has shown.
        with warnings.catch_warnings():
            pass

    def load(self, receive: Callable[[], Any]) -> Any:
        """Calls `receive`, which imports the module of the job's function. No code of the job must have run yet."""
        compiled.is_unused = True
        try:
            return receive()
        finally:
            compiled.is_unused = False

    def _set_variables(self, variables: Dict[str, str]) -> None:
        left, self._variables = self._variables, variables
        for name, text in variables.items():
            if left.pop(name, None) != text:
                # An assignment to `os.environ` does the same, but takes three times as long.
                key, value = name.encode(*_ENCODING), text.encode(*_ENCODING)
                os.putenv(key, value)
                _ENVIRON._data[key] = value
        for name in left:
            os.environ.pop(name, None)

    def _running_obstacle(self) -> Optional[str]:
        if os.getpid() != self._pid:
            return "the trial has forked"
        if len(sys._current_frames()) > 1:
            threads = sys.modules["threading"].enumerate()[1:] if "threading" in sys.modules else []
            return "a thread is still running: {}".format(", ".join(map(repr, threads)) or "it has no name")
        return "a process of the trial is still running" if _has_children() else None

    def _module_obstacle(self) -> Optional[str]:
        if self._preloader.is_outdated():
            return "the installed packages have changed"
        if _path_of(sys.modules.get("foundations")).startswith(self._roots):
            return "the project contains its own copy of foundations"
        if any(_path_of(sys.modules[name]).endswith(".so") for name in self._own_modules()):
            return "a compiled module of the project cannot be imported twice"
        if os.environ is not _ENVIRON:
            return "the trial has replaced os.environ"
        if _has_own_exit_function():
            return "the trial has registered a function with atexit"
        if getattr(sys.modules.get("foundations._cache.cached"), "was_used", False):
            return "the trial uses the cache"
        return next(("the trial uses " + label for name, label in _SINGLE_USE.items() if name in sys.modules), None)

    def _stream_obstacle(self, descriptors: Iterable[int]) -> Optional[str]:
        stdout, stderr = sys.stdout, sys.stderr
        if stdout is not sys.__stdout__ or stderr is not sys.__stderr__ or stdout.closed or stderr.closed:
            return "the trial has replaced or closed sys.stdout or sys.stderr"
        try:
            is_same = all([os.fstat(descriptor).st_ino == self._inodes[descriptor] for descriptor in descriptors])
        except OSError:
            is_same = False
        return None if is_same else "the trial has closed descriptors"

    def _file_obstacle(self) -> Optional[str]:
        """Forbids reuse if a job's log or a file in its directory is still open, because the next job would write there."""
        # Since Linux 6.2, this size is the number of open descriptors. `_stream_obstacle` has checked the known ones.
        if os.stat("/proc/self/fd").st_size == len(self._inodes):
            return None
        for descriptor in set(os.listdir("/proc/self/fd")) - set(map(str, self._inodes)):
            try:
                path = os.readlink("/proc/self/fd/" + descriptor)
            except FileNotFoundError:
                # This was the descriptor of the directory itself.
                continue
            if path.startswith(self._jobs):
                return "the file {} is still open".format(os.path.basename(path))
            if path == "pipe:[{}]".format(self._inodes[1]):
                return "a copy of the trial's standard output is still open"
        return None

    def _logging_obstacle(self) -> Optional[str]:
        handlers = getattr(sys.modules.get("logging"), "_handlerList", ())
        for handler in handlers:
            # A handler that was closed opens its file again for the next message.
            path = str(getattr(handler(), "baseFilename", ""))
            if path.startswith(self._jobs):
                return "a logging handler still writes to {}".format(os.path.basename(path))
        count = len(handlers)
        if self._handlers is None:
            self._handlers = count
        return "each trial adds a logging handler" if count > self._handlers else None

    def _own_modules(self) -> List[str]:
        names = []
        # Dictionaries keep their order, so the modules of this job come last.
        for name in reversed(sys.modules):
            if name == self._last_kept:
                break
            path = _path_of(sys.modules[name])
            if path and not is_installed(path) and name.partition(".")[0] != "foundations":
                names.append(name)
        return names

    def _destroy_objects(self) -> None:
        self._files += [_weakref.ref(value) for value in gc.get_objects() if issubclass(type(value), _io._IOBase)]
        # The garbage collector may close a file before the buffer that belongs to it.
        _flush([file() for file in self._files])
        for name in self._own_modules():
            del sys.modules[name]
        gc.collect()
        self._files = [file for file in self._files if file() is not None]

    def _move_paths(self, directory: str) -> None:
        """Points `sys.path` at the new job's directory. Added entries stay only if they belong to packages."""
        old_roots, roots = self._roots, _roots(directory)
        self._roots = roots

        def rename(path: str) -> str:
            if not path.startswith(old_roots):
                return path
            at = 0 if path.startswith(old_roots[0]) else 1
            return roots[at] + path[len(old_roots[at]) :]

        finders = sys.path_importer_cache
        for path in finders.keys() - self._installed_paths:
            if is_installed(path + os.sep):
                self._installed_paths.add(path)
                continue
            finder, moved = finders.pop(path), rename(path)
            if type(finder) is FileFinder and path.startswith(old_roots):
                # This skips the other path hooks. The directory is listed again, because a job may have added files.
                finder.path, finders[moved] = moved, finder
                finder.invalidate_caches()
        added = [path for path in sys.path if path not in self._path and is_installed(str(path) + os.sep)]
        sys.path[:] = self._path = [*map(rename, self._path), *added]
        self._reporter.move(rename)
        compiled.move(rename, old_roots)


def _roots(directory: str) -> Tuple[str, str]:
    """The parent of `directory`, as given and with links resolved. `directory` must be the current directory."""
    return directory.rpartition(os.sep)[0] + os.sep, os.getcwd().rpartition(os.sep)[0] + os.sep


def _path_of(module: Any) -> str:
    """The file of an ordinary module, or the directory of a namespace package. Empty for everything else."""
    if type(module) is not type(sys):
        return ""
    return str(vars(module).get("__file__") or next(iter(vars(module).get("__path__") or ()), ""))


class _ExitFunctions(list):  # type: ignore[type-arg]
    """`atexit.unregister(x)` compares `x` with every registered function. This list records each of them."""

    def __eq__(self, function: object) -> bool:
        self.append(function)
        return False


def _has_own_exit_function() -> bool:
    functions: Any = _ExitFunctions()
    atexit.unregister(functions)
    scopes = [getattr(function, "__globals__", {}) for function in functions]
    own = (scope for scope in scopes if scope.get("__name__", "").partition(".")[0] != "foundations")
    return any(not is_installed(scope.get("__file__") or os.__file__) for scope in own)


def _has_children() -> bool:
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _reset_peak_memory() -> None:
    try:
        with _io.FileIO("/proc/self/clear_refs", "w") as file:
            file.write(b"5")
    except OSError:
        # Some containers do not have this file. The job then reports the peak of earlier ones.
        return


def _flush(files: List[Any]) -> None:
    for file in files:
        try:
            file.flush()
        except (AttributeError, OSError, ValueError):
            # The file is closed or gone, or the disk is full.
            continue
