"""Reports to the server which modules a job imports, so that later jobs find them loaded.

A report is the name of a module, `VARIABLES_CHANGED`, `REFUSAL` with a reason, or a file for `compiled`. Reports may
be lost. The next job then sends them again.
"""

from __future__ import annotations

import _socket
import os
import runpy
import sys
from _functools import partial
from posix import fstat, listdir, stat

from . import compiled
from .preload import is_installed

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterable, Iterator, Set, Tuple

REFUSAL = "!"
VARIABLES_CHANGED = "="

# The socket has a high number, so that the files of a job get the same numbers as after a cold start.
_DESCRIPTOR = 255
# Maximum number of reports that are read at once.
_BATCH_MAX = 1000
# Maximum length of the files that are compiled at once. A job may wait for the server meanwhile.
_COMPILED_MAX = 256 << 10
# Maximum length of a report that is no file.
_TEXT_MAX = 512
_FIND_MAIN_MODULE = runpy._get_module_details.__code__  # type: ignore[attr-defined]


def connect() -> Tuple[_socket.socket, Reporter]:
    """Returns the socket of the server, and the reporter that its jobs inherit."""
    receiving, sending = _socket.socketpair(_socket.AF_UNIX, _socket.SOCK_DGRAM)
    os.dup2(sending.fileno(), _DESCRIPTOR, inheritable=False)
    sending.close()
    return receiving, Reporter(_socket.socket(fileno=_DESCRIPTOR))


def receive(socket: _socket.socket) -> Iterator[str]:
    """The reports that have arrived. Files are compiled instead of returned."""
    length = 0
    for _ in range(_BATCH_MAX):
        try:
            report = socket.recv(compiled.REPORT_MAX, _socket.MSG_DONTWAIT)
        except BlockingIOError:
            return
        if report.startswith(compiled.REPORT):
            compiled.add(report)
            length += len(report)
            if length > _COMPILED_MAX:
                return
        else:
            yield report[:_TEXT_MAX].decode(errors="replace")


class Reporter:
    """The first finder in `sys.meta_path` of a job. It finds only what the other finders would find.

    `seen` are the reports that the server already knows.
    """

    def __init__(self, socket: _socket.socket) -> None:
        self.seen: Set[str] = set()
        self._socket = socket
        self._inode = fstat(_DESCRIPTOR).st_ino
        self._server_path: Set[str] = set()
        self._names: Dict[str, Set[str]] = {}
        self._has_changed_variables = False
        self._is_learning = True
        # Python cannot remove an audit hook, but the function of a `partial` can be replaced.
        self._hook = partial(self._on_event)

    def install(self, server_path: Iterable[str]) -> None:
        """Starts to watch this process. `server_path` are the directories in which the server finds modules."""
        self._server_path = set(server_path)
        compiled.send = self._send_bytes
        sys.meta_path.insert(0, self)  # type: ignore[arg-type]
        # Replacing `os.putenv` instead would change the keys of cached functions that use `os`.
        sys.addaudithook(self._hook)

    def fileno(self) -> int:
        """The descriptor of the socket for reports."""
        return _DESCRIPTOR

    def move(self, rename: Callable[[str], str]) -> None:
        """Notes that the directory of the job has another name now, with the same files."""
        self._names = {rename(directory): names for directory, names in self._names.items()}

    def stop_learning(self) -> None:
        """Stops to report imports. The later jobs of a reused process find their packages loaded in it."""
        if self._is_learning:
            self._is_learning = False
            # `slice` takes two arguments, has no effect, and runs no Python code.
            self._hook.__setstate__((slice, (), None, None))  # type: ignore[attr-defined]

    def own_names(self) -> Set[str]:
        """The top-level modules in directories that the server does not search."""
        names: Set[str] = set()
        for directory in sys.path:
            if isinstance(directory, str) and directory not in self._server_path:
                if directory not in self._names:
                    # Some packages add their own directories to the path when they are imported.
                    is_own = not is_installed(directory + os.sep)
                    self._names[directory] = _module_names(directory or os.curdir) if is_own else set()
                names |= self._names[directory]
        return names

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        """Called by Python's import system."""
        caller = sys._getframe(1).f_back
        # `importlib.util.find_spec` only asks whether a module exists, unless it is called for `python -m`.
        if caller is not None and caller.f_code.co_name == "_find_and_load_unlocked":
            is_own = name.partition(".")[0] in self.own_names()
            if self._is_learning and name not in self.seen:
                self._report_import(name, path, is_own)
            is_compiled = is_own
        else:
            is_compiled = caller is not None and getattr(caller.f_back, "f_code", None) is _FIND_MAIN_MODULE
        return compiled.find_spec(self, name, path, target) if is_compiled else None

    def _report_import(self, name: str, path: Any, is_own: bool) -> None:
        if not _is_in_import_of_package():
            if not is_own:
                self._send(VARIABLES_CHANGED if self._has_changed_variables else name)
        elif is_own and path is None and not self._has_changed_variables:
            self._send("{}an installed package imports the module {} of the job".format(REFUSAL, name))

    def _on_event(self, event: str, arguments: Tuple[Any, ...]) -> None:
        """Notes changes of variables, because many packages read them when they are imported."""
        if event == "os.putenv" or event == "os.unsetenv":
            is_ours = os.fsencode(arguments[0]).startswith((b"FNODE_", b"FOUNDATIONS_"))
            if not is_ours and not _is_in_import_of_package():
                self._has_changed_variables = True

    def _send(self, report: str) -> None:
        if report not in self.seen:
            self.seen.add(report)
            self._send_bytes(report.encode(errors="replace"))

    def _send_bytes(self, report: bytes) -> None:
        try:
            # The job may have closed the socket and opened something else with its number.
            if fstat(_DESCRIPTOR).st_ino == self._inode:
                self._socket.send(report, _socket.MSG_DONTWAIT | _socket.MSG_NOSIGNAL)
        except OSError:
            pass


def _is_in_import_of_package() -> bool:
    """Whether the innermost module that is being executed is installed."""
    frame: Any = sys._getframe(1)
    while frame is not None:
        code = frame.f_code
        if code.co_name == "<module>" and code.co_filename != "<string>":
            is_library = code.co_filename.startswith("<frozen") or is_installed(code.co_filename)
            return is_library and frame.f_globals.get("__name__") != "__main__"
        frame = frame.f_back
    return False


def _module_names(directory: str) -> Set[str]:
    """The modules and regular packages in a directory. A namespace package never hides an installed module."""
    names = set()
    try:
        entries = listdir(directory)
    except (OSError, ValueError):
        return set()
    for entry in entries:
        if entry.endswith((".py", ".pyc", ".so")):
            names.add(entry.partition(".")[0])
        elif entry.isidentifier():
            try:
                stat(os.path.join(directory, entry, "__init__.py"))
            except OSError:
                continue
            names.add(entry)
    return names
