"""Records which files a program reads and writes, from the audit events of Python.

Python calls an audit hook for operations such as opening a file. Some operations have no event. `replaced_functions.py`
records those. Both are installed before the first call of a cached function, and do nothing while no such call runs.
"""

from __future__ import annotations

import os
import re
import sys
import threading

from ..._system import path_of_descriptor, register_at_fork
from ..code import packages
from . import directory_watch, http_hooks, named_paths, network, replaced_functions, services, untraced, versions
from .filters import input_path, is_location_variable, is_system_path, start_of_text, variable_names_in_file
from .pause import pause_tracing, paused_threads
from .replaced_functions import IMPORT_MODULES
from .trace import ASKS_NODE, INCOMPLETE, active_traces, recording_traces, traces_by_thread

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterable, List, Optional, Tuple

    from .trace import Trace

_WRITE_FLAGS = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_APPEND
# Modules that read source files to show a line in an error message.
_TRACEBACK_MODULES = frozenset(("linecache", "tokenize"))
# An environment variable in a shell command.
_SHELL_VARIABLE = re.compile(r"\$\{?([A-Za-z_]\w*)")
_SCRIPT_SUFFIXES = (".py", ".sh", ".R", ".jl", ".sql", ".yaml", ".yml", ".toml", ".json", ".cfg", "")


def _caller_name() -> Tuple[str, str]:
    """Returns the module and the name of the function that has caused the event. Only event handlers can call this."""
    frame = sys._getframe(3)
    return frame.f_globals.get("__name__", ""), frame.f_code.co_name


def _on_open(arguments: Any) -> None:
    location = input_path(arguments[0])
    module = _caller_name()[0]
    # To list a directory, Python opens it first. This is another event.
    if location is None or module in _TRACEBACK_MODULES or untraced.kind_of(location[0]) == "directory":
        return
    if module in IMPORT_MODULES:
        for trace in recording_traces():
            trace.imported_files.add(location)
        return
    path, is_relative = location
    mode, flags = arguments[1], arguments[2]
    if isinstance(mode, str):
        is_written = any(letter in mode for letter in "wax+")
        is_read = "r" in mode or not is_written or ("a" in mode and "+" in mode)
        is_truncated = "w" in mode or "x" in mode
    else:
        is_written = bool((flags or 0) & _WRITE_FLAGS)
        is_read = not is_written or not flags & (os.O_TRUNC | os.O_EXCL | os.O_APPEND)
        is_truncated = is_written and bool(flags & os.O_TRUNC)
    for trace in recording_traces():
        if is_read:
            trace.record_read(path, is_relative)
        if is_written and not is_read and not is_truncated and flags & os.O_APPEND:
            # The kernel shows whether other calls add to the same file.
            if path != untraced.variable("FNODE_TRACK"):
                trace.native.start()
            trace.record_append(path, is_relative)
        elif is_written:
            trace.record_write(path)
            if is_truncated or untraced.kind_of(path) == "nothing":
                trace.created_files[path] = is_relative


def _on_list_directory(arguments: Any) -> None:
    location = input_path("." if arguments[0] is None else arguments[0])
    module, function = _caller_name()
    if location is None or module in IMPORT_MODULES:
        return
    # For a glob pattern, only the matching names count.
    is_glob = module == "glob" or module.startswith("pathlib") and function != "iterdir"
    for trace in recording_traces():
        trace.native.touch(location[0])
        if not (is_glob and any(_is_below(location[0], directory) for directory, _ in trace.glob_results)):
            trace.record_listing(*location)


def _is_below(path: str, directory: str) -> bool:
    return path == directory or path.startswith(directory.rstrip(os.sep) + os.sep)


def _on_glob(arguments: Any) -> None:
    """Splits a path with wildcards into the directory before the first wildcard, and the pattern after it."""
    text, is_recursive = os.fsdecode(arguments[0]), bool(arguments[1])
    parts = text.split(os.sep)
    first = next((index for index, part in enumerate(parts) if any(letter in part for letter in "*?[")), None)
    if first is None:
        replaced_functions.record_stat(text, False)
        return
    pattern = os.sep.join(parts[first:])
    directory = os.sep.join(parts[:first]) or (os.sep if text.startswith(os.sep) else ".")
    _record_glob(directory, pattern if is_recursive else pattern.replace("**", "*"))


def _on_path_glob(arguments: Any) -> None:
    _record_glob(arguments[0], os.fspath(arguments[1]))


def _on_path_rglob(arguments: Any) -> None:
    _record_glob(arguments[0], os.path.join("**", os.fspath(arguments[1])))


def _on_path_walk(arguments: Any) -> None:
    # `Path.glob` uses `Path.walk` in some versions of Python.
    if not sys._getframe(3).f_globals.get("__name__", "").startswith("pathlib"):
        _record_glob(arguments[0], os.path.join("**", "*"))


def _record_glob(directory: Any, pattern: str) -> None:
    location = input_path(directory)
    if location is not None:
        path, is_relative = location
        for trace in recording_traces():
            if (path, pattern) not in trace.glob_results:
                trace.glob_results[path, pattern] = (is_relative, untraced.glob(path, pattern))


def _input_path_at(path: Any, directory_descriptor: int) -> Optional[Tuple[str, bool]]:
    """Returns the same as `input_path`, for a path that can be relative to an open directory."""
    if directory_descriptor >= 0 and not os.path.isabs(os.fsdecode(path)):
        with pause_tracing():
            path = os.path.join(path_of_descriptor(directory_descriptor), os.fsdecode(path))
    return input_path(path)


def _on_remove(arguments: Any) -> None:
    location = _input_path_at(*arguments[:2])
    if location is not None:
        for trace in recording_traces():
            trace.record_removal(*location)


def _on_remove_directory(arguments: Any) -> None:
    """A hit would remove the directory even if it has files by then."""
    location = _input_path_at(*arguments[:2])
    if location is not None:
        for trace in recording_traces():
            # `rmtree` has announced its directory, and names the inner ones by descriptors.
            if arguments[1] < 0 and location[0] not in trace.written_files:
                trace.refuse("it removes a directory only if that is empty. Do that outside of the call.")
            trace.record_removal(*location)


def _on_remove_tree(arguments: Any) -> None:
    _on_remove((arguments[0], -1))


def _on_rename(arguments: Any) -> None:
    old = _input_path_at(arguments[0], arguments[2])
    new = _input_path_at(arguments[1], arguments[3])
    for trace in recording_traces():
        if old is not None and new is not None:
            trace.record_move(old[0], *new)
        elif old is not None:
            trace.record_write(old[0])
        elif new is not None:
            trace.record_write(new[0])
            if versions.is_in_store(os.path.abspath(os.fsdecode(arguments[0]))):
                trace.refuse("it downloads into a directory of its own. Download before the call.")


def _on_create_directory(arguments: Any) -> None:
    location = _input_path_at(arguments[0], arguments[2])
    # The event also comes if the directory exists already. Then the files in it may be inputs.
    if location is not None and untraced.kind_of(location[0]) == "nothing":
        path, is_relative = location
        for trace in recording_traces():
            trace.record_write(path)
            trace.created_directories_and_links[path] = is_relative


def _on_create_link(arguments: Any) -> None:
    location = _input_path_at(arguments[1], arguments[-1])
    if location is None:
        return
    path, is_relative = location
    for trace in recording_traces():
        trace.record_write(path)
        # `os.link` has four arguments. It gives an existing file another name, so the result is an ordinary file.
        if len(arguments) == 4:
            trace.created_files[path] = is_relative
            source = _input_path_at(arguments[0], arguments[2])
            if source is not None:
                trace.record_read(*source)
                trace.linked_files.add(source[0])
        else:
            trace.created_directories_and_links[path] = is_relative


def _on_set_rights(arguments: Any) -> None:
    location = _input_path_at(arguments[0], arguments[2])
    for trace in recording_traces():
        if location is not None and untraced.kind_of(location[0]) == "file":
            trace.native.before_write(location[0])
            with pause_tracing():
                if location[0] not in trace.written_files and not trace.native.is_scratch(location[0]):
                    trace.refuse(f"it changes the permissions of {location[0]}. Do that outside of the call.")


def _on_set_time(arguments: Any) -> None:
    location = _input_path_at(arguments[0], arguments[3])
    # Without a time, `os.utime` sets the present time.
    if location is not None and (arguments[1] or arguments[2]) is not None:
        path, is_relative = location
        for trace in recording_traces():
            trace.dated_files[path] = is_relative


def _on_truncate(arguments: Any) -> None:
    """The rest of the file comes from its old content. So the file is read and written."""
    location = input_path(arguments[0])
    if location is not None:
        for trace in recording_traces():
            trace.record_read(*location)
            trace.record_write(location[0])


def _on_open_database(arguments: Any) -> None:
    """It is not known yet whether the program will read the database, or write it, or both."""
    _on_load_native_code(arguments)
    if isinstance(arguments[0], (str, bytes, os.PathLike)) and os.fsdecode(arguments[0]) not in ("", ":memory:"):
        text = os.fsdecode(arguments[0])
        if text.startswith("file:"):
            # `dbm` uses such a URL since Python 3.13.
            from urllib.parse import unquote

            text = unquote(text[len("file:") :].partition("?")[0])
        location = input_path(text)
        if location is not None:
            for trace in recording_traces():
                _record_database(trace, *location)


def _record_database(trace: Trace, path: str, is_relative: bool) -> None:
    if path not in trace.read_files and path not in trace.written_files:
        # While another connection is open, the newest rows may be only in the write-ahead log.
        log = os.path.join(os.path.dirname(path), untraced.link_target(path) or path) + "-wal"
        if untraced.kind_of(log) == "file":
            trace.record_read(log, is_relative)
        else:
            trace.record_check(log, is_relative)
    trace.record_read(path, is_relative)
    trace.record_write(path)


def _on_start_program(arguments: Any) -> None:
    _, command, directory, environment = arguments
    words = [command] if isinstance(command, (str, bytes, os.PathLike)) else command or ()
    with pause_tracing():
        added = [value for name, value in (environment or {}).items() if os.environ.get(os.fsdecode(name)) != value]
    _record_command([os.fsdecode(word) for word in (*words, *added)], os.fsdecode(directory or "."))


def _on_spawn(arguments: Any) -> None:
    _record_command([os.fsdecode(word) for word in arguments[1]], ".")


def _on_shell_command(arguments: Any) -> None:
    _record_command([os.fsdecode(arguments[0])], ".")


def _record_command(command: List[str], directory: str) -> None:
    """Another program starts. It may use the paths and the variables that its command and its scripts name."""
    # A word can be a whole command, as in ``sh -c "..."``.
    words = [*command, *named_paths.WORD.findall(" ".join(command))]
    variables = _SHELL_VARIABLE.findall(" ".join(command))
    texts = list(command)
    modules = [name.replace(".", os.sep) + ".py" for option, name in zip(command, command[1:]) if option == "-m"]
    with recording_traces()[-1].native.unobserved():
        for path in {os.path.abspath(os.path.join(directory, word)) for word in (*words, *modules)}:
            if not is_system_path(path):
                variables += variable_names_in_file(path)
                if os.path.splitext(path)[1] in _SCRIPT_SUFFIXES:
                    texts.append(start_of_text(path))
                    words += named_paths.WORD.findall(texts[-1])
    for trace in recording_traces():
        trace.native.before_program(words, directory)
        _record_variables(trace, variables)
        services.record_command(trace, " ".join(texts))


def _on_load_native_code(arguments: Any) -> None:
    for trace in recording_traces():
        trace.native.start()


def _on_import(arguments: Any) -> None:
    name = arguments[0].partition(".")[0]
    if name == "multiprocessing" or name not in (packages.OWN, *getattr(sys, "stdlib_module_names", ())):
        _on_load_native_code(arguments)


def _on_ask_node(arguments: Any) -> None:
    # These threads follow other jobs, such as the other stages of a graph.
    if threading.current_thread().name.startswith("foundations-"):
        return
    # The frames between are those of the hook, `Client._send` and `Client.request`.
    caller = sys._getframe(3).f_back
    for trace in recording_traces():
        if caller and (caller.f_globals.get("__name__"), caller.f_code.co_name) == ("foundations.services", "get"):
            trace.found_services.add(caller.f_locals["name"])
        else:
            trace.flags.add(ASKS_NODE)


def _on_connect(arguments: Any) -> None:
    network.record_connection(arguments[1])


def _record_variables(trace: Trace, names: Iterable[str]) -> None:
    for name in names:
        if not is_location_variable(name):
            trace.record_variable(name, untraced.variable(name))


def _on_unpickle_class(arguments: Any) -> None:
    module, name = arguments
    package = packages.of_module(module)
    for trace in recording_traces():
        if package != packages.PYTHON:
            trace.native.start()
        if package is None:
            trace.dynamic_code.add((module, name))
        else:
            trace.packages.add(package)


_HANDLERS = {
    "open": _on_open,
    "os.listdir": _on_list_directory,
    "os.scandir": _on_list_directory,
    "glob.glob": _on_glob,
    "pathlib.Path.glob": _on_path_glob,
    "pathlib.Path.rglob": _on_path_rglob,
    "pathlib.Path.walk": _on_path_walk,
    "os.mkdir": _on_create_directory,
    "os.rename": _on_rename,
    "os.remove": _on_remove,
    "os.rmdir": _on_remove_directory,
    "shutil.rmtree": _on_remove_tree,
    "os.utime": _on_set_time,
    "os.chmod": _on_set_rights,
    "os.truncate": _on_truncate,
    "os.symlink": _on_create_link,
    "os.link": _on_create_link,
    "sqlite3.connect": _on_open_database,
    "subprocess.Popen": _on_start_program,
    "os.system": _on_shell_command,
    "os.posix_spawn": _on_spawn,
    "import": _on_import,
    "ctypes.dlopen": _on_load_native_code,
    "foundations.request": _on_ask_node,
    "socket.connect": _on_connect,
    "socket.sendto": _on_connect,
    "pickle.find_class": _on_unpickle_class,
}


def _hook(event: str, arguments: Any) -> None:
    if not traces_by_thread:
        return
    handler = _HANDLERS.get(event)
    if handler in (_on_open, _on_list_directory) and directory_watch.own_reads.paths is not None:
        directory_watch.own_reads.paths.add(arguments[0])
    elif handler is _on_list_directory and not isinstance(arguments[0], int):
        # The kernel also reports what Python lists for imports, patterns and keys.
        with pause_tracing():
            for trace in active_traces():
                trace.native.listed_by_python.add(os.path.abspath(os.fsdecode(arguments[0] or ".")))
    if handler is None or threading.get_ident() in paused_threads:
        return
    try:
        handler(arguments)
    except Exception:
        # An exception would stop the operation of the program.
        for trace in active_traces():
            trace.flags.add(INCOMPLETE)


_install_lock = threading.Lock()
_is_installed = False


def install() -> None:
    """Installs the audit hook and the replaced functions, once per process.

    Python cannot remove an audit hook again.
    """
    global _is_installed
    if _is_installed:
        return
    with _install_lock:
        if not _is_installed:
            _is_installed = True
            sys.addaudithook(_hook)
            replaced_functions.install()
            http_hooks.install()


def _after_fork() -> None:
    global _install_lock
    _install_lock = threading.Lock()


register_at_fork(after_in_child=_after_fork)
