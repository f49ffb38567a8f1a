"""The records of what a call reads and writes while it runs.

`Trace` has a method for each kind of event. `audit_hook.py` and `replaced_functions.py` call them for all traces of the
current thread. There can be several, because a cached function can call another one.
"""

from __future__ import annotations

import os
import threading
from contextlib import suppress

from ..._system import register_at_fork
from . import memory_file, untraced
from .pause import pause_tracing, paused_threads
from .shared_records import SharedDict, SharedFile, SharedSet

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import CodeType, TracebackType
    from typing import Any, Dict, List, Optional, Set, Tuple, Type

    from ..key import CallKey
    from .project_paths import ProjectPaths
    from .untraced import Stamp

# Stands for the value of an environment variable that the call has set itself.
SET_BY_CALL = "\0"
# If a call reads more files than this, its result is not stored.
_READ_FILES_MAX = 100_000
# A program that lists all variables and then reads this share of them probably copies the environment.
_COPIED_SHARE = 0.5
# Flags of a trace: something could not be recorded, and the program has asked for the working directory.
INCOMPLETE, READS_WORKING_DIRECTORY = "incomplete", "reads working directory"
# The program has asked the node for something that no input describes.
ASKS_NODE = "asks the node"
# These fields describe the random generators of one process. All others are shared with forked processes.
_UNSHARED_FIELDS = frozenset(("random_states", "seeded_generators", "used_generators", "saved_states"))


class Trace:
    """What one call has read and written so far. Use it in a ``with`` statement around the call.

    Paths are absolute. Most entries also say whether the program has used a relative path (`is_relative`).
    """

    def __init__(self, key: CallKey, project: ProjectPaths, ttl: Optional[float] = None) -> None:
        from .native_files import NativeFiles

        self.native = NativeFiles(self, key, project)
        # Files that were opened for reading: is_relative, and the stamp of the file at that time.
        self.read_files: Dict[str, Tuple[bool, Stamp]] = {}
        # Paths whose existence was checked: is_relative, and what was there.
        self.checked_paths: Dict[str, Tuple[bool, str]] = {}
        # Directories that were listed: is_relative, and the names in them.
        self.listed_directories: Dict[str, Tuple[bool, List[str]]] = {}
        # Glob patterns, as (directory, pattern): is_relative, and the matching files.
        self.glob_results: Dict[Tuple[str, str], Tuple[bool, List[str]]] = {}
        # Symbolic links that were read: is_relative, and the target.
        self.read_links: Dict[str, Tuple[bool, str]] = {}
        # Calls of `os.access`, as (path, mode): is_relative, and the result.
        self.access_checks: Dict[Tuple[str, int], Tuple[bool, bool]] = {}
        # Files whose size or time was read: is_relative, and whether the program has asked only for the time.
        self.timed_files: Dict[str, Tuple[bool, bool]] = {}

        # Files that were written. If the call had read a file before, also the digest of its old content.
        self.written_files: Dict[str, Optional[bytes]] = {}
        # Files that were written from the beginning, and whether their paths were relative.
        self.created_files: Dict[str, bool] = {}
        # Paths that existed before the call and were removed, and what was created. Also with is_relative.
        self.removed_paths: Dict[str, bool] = {}
        self.created_directories_and_links: Dict[str, bool] = {}
        # Files that got a further name, which changes the last part of their stamp.
        self.linked_files: Set[str] = set()
        # Files whose modification time was set, with is_relative.
        self.dated_files: Dict[str, bool] = {}
        # Files that were opened to add to their end: is_relative, and their size before.
        self.appended_files: Dict[str, Tuple[bool, int]] = {}
        # Created paths, with is_relative, for which it is unknown what the call does if something is there.
        self.new_paths: Dict[str, bool] = {}

        # The inputs for datasets and models with their digests, and the used paths in the cache of the Hub.
        self.versions: Set[Tuple[Tuple[str, ...], bytes]] = set()
        self.hub_paths: Set[str] = set()
        # Responses of the Hub: repository, revision, the commit if they name it, and whether they are a success.
        self.hub_responses: Set[Tuple[str, str, str, bool]] = set()
        # Responses of services and of this machine: local port, service and revision. Each is empty if unknown.
        self.service_responses: Set[Tuple[str, str, str]] = set()
        # The ports of this machine that the call has connected to, and the names that it has given to `services.get`.
        self.local_ports: Set[str] = set()
        self.found_services: Set[str] = set()
        # The servers whose answers nothing compares: host, port, and how they were seen.
        self.servers: Set[Tuple[str, str, str]] = set()
        # The seconds for which the call takes their answers to hold.
        self.ttl = ttl
        # Why the result cannot be stored.
        self.refusals: Set[str] = set()

        # Environment variables that were read. None means that the variable was not set.
        self.variables: Dict[str, Optional[str]] = {}
        # Variables with the default values that the program uses if they are not set. None means that it uses none.
        self.variable_defaults: Set[Tuple[str, Optional[str]]] = set()
        # The names of variables that the program has listed, and the values that it has read after that.
        self.listed_variables: Set[str] = set()
        self.copied_variables: Dict[str, Optional[str]] = {}
        # Prefixes of variables that may be read from a copy of the environment.
        self.variable_prefixes: Set[str] = set()
        # Variables that describe the machine or the user. They count only if their value is part of the result.
        self.location_variables: Dict[str, Optional[str]] = {}

        # Files of modules that were imported, with is_relative.
        self.imported_files: Set[Tuple[str, bool]] = set()
        # Modules of the project that were imported by name at run time.
        self.imported_modules: Set[str] = set()
        # Modules that the program has looked for. Another time, they may not exist or be in another place.
        self.searched_modules: Set[str] = set()
        # Functions and classes that are not part of the key, as (module, name). For example, from a pickle.
        self.dynamic_code: Set[Tuple[str, str]] = set()
        self.packages: Set[str] = set()
        # Functions of the project that ran. Empty before Python 3.12.
        self.executed_code: Set[CodeType] = set()
        # Inputs that need no conversion, such as results in a `functools.lru_cache` that a nested call has used.
        self.direct_inputs: Set[Tuple[str, ...]] = set()

        # The states of the random generators before the call.
        self.random_states: Dict[str, Any] = {}
        # Random generators that the call has seeded. True means that it did so before it used them, so that their state
        # before the call does not count.
        self.seeded_generators: Dict[str, bool] = {}
        # Generators that the call has used, even if it has restored their state afterwards.
        self.used_generators: Set[str] = set()
        # By generator: how many states the call has read and not restored. They may be part of the result.
        self.saved_states: Dict[str, int] = {}

        self.flags: Set[str] = set()
        self._expiry_times: Set[int] = set()
        # Exists after the call has forked a process.
        self._shared_file: Optional[SharedFile] = None

    def __enter__(self) -> Trace:
        from . import audit_hook, executed_code, library_hooks, random_generators

        audit_hook.install()
        library_hooks.install()
        executed_code.restart()
        thread = threading.get_ident()
        self._was_paused = thread in paused_threads
        paused_threads.discard(thread)
        # If the thread was started by another call, it works for that call, too.
        self._outer_traces = traces_by_thread.get(thread)
        traces_by_thread[thread] = (*active_traces(), self)
        self.random_states = random_generators.start_call()
        self.native.begin()
        return self

    def __exit__(
        self,
        error_class: Optional[Type[BaseException]],
        error: Optional[BaseException],
        traceback: Optional[TracebackType],
    ) -> None:
        from . import random_generators

        random_generators.end_call()
        self.native.end()
        thread = threading.get_ident()
        if self._was_paused:
            paused_threads.add(thread)
        if self._outer_traces is None:
            traces_by_thread.pop(thread, None)
        else:
            traces_by_thread[thread] = self._outer_traces
        if self._shared_file is not None:
            self._receive_records()
            self._shared_file.close()

    def refuse(self, reason: str) -> None:
        """The result must not be stored. The reason continues the sentence "it is not cached: …"."""
        self.refusals.add(reason)

    def record_read(self, path: str, is_relative: bool) -> None:
        """The program opens a file for reading."""
        if path in self.appended_files and path not in self.read_files:
            self._record_read_after_append(path)
        if path not in self.read_files and path not in self.written_files:
            stamp = untraced.stamp(path)
            self.native.before_read(path, stamp)
            if path in self.written_files:
                return
            self.read_files[path] = (is_relative, stamp)
            if len(self.read_files) > _READ_FILES_MAX:
                self.flags.add(INCOMPLETE)

    def _record_read_after_append(self, path: str) -> None:
        from ..hashing import tree_hash

        is_relative, size = self.appended_files[path]
        self.read_files[path] = (is_relative, untraced.stamp(path))
        with pause_tracing(), suppress(FileNotFoundError), open(path, "rb") as file:
            self.written_files[path] = tree_hash.digest_file(file.fileno(), size) if size else b"nothing"

    def record_append(self, path: str, is_relative: bool) -> None:
        """The program opens a file to add to its end."""
        self._receive_records()
        if path not in self.written_files and path not in self.read_files:
            self.appended_files[path] = (is_relative, (untraced.stamp(path) or (0, 0, 0))[2])
        self.record_write(path)

    def record_check(self, path: str, is_relative: bool) -> None:
        """The program checks whether a path exists."""
        if path not in self.checked_paths:
            self.checked_paths[path] = (is_relative, untraced.kind_of(path))
            self.native.touch(path if self.checked_paths[path][1] == "directory" else os.path.dirname(path))

    def record_listing(self, path: str, is_relative: bool) -> None:
        """The program lists a directory."""
        if path not in self.listed_directories:
            self.listed_directories[path] = (is_relative, untraced.list_directory(path))

    def record_link(self, path: str, is_relative: bool, target: str) -> None:
        """The program reads a symbolic link."""
        self.read_links.setdefault(path, (is_relative, target))

    def record_variable(self, name: str, value: Optional[str], default: Optional[str] = None) -> None:
        """The program reads an environment variable. It uses the default if the variable is not set."""
        self.variables.setdefault(name, value)
        self.native.name([value or ""])
        self.variable_defaults.add((name, default))

    def record_write(self, path: str) -> None:
        """The program is about to write a file."""
        # Another process may have read the file. Then its old content counts.
        self._receive_records()
        self.native.before_write(path)
        if path not in self.written_files:
            self.written_files[path] = _content_digest(path) if path in self.read_files else None

    def record_removal(self, path: str, is_relative: bool) -> None:
        """The program is about to remove a file or a directory."""
        self._receive_records()
        self.native.before_write(path)
        if path not in self.written_files:
            self.removed_paths[path] = is_relative
        self.record_write(path)

    def record_move(self, path: str, new_path: str, is_relative: bool) -> None:
        """The program renames a file or a directory. Many programs write a temporary file first and then rename it."""
        self._receive_records()
        self.native.before_write(path)
        for inner in untraced.tree(path):
            moved = new_path + inner[len(path) :]
            is_file = untraced.kind_of(inner) == "file" and not untraced.link_target(inner)
            if inner not in self.written_files:
                (self.record_read if is_file else self.record_listing)(inner, is_relative)
                self.record_removal(inner, is_relative)
            self.record_write(moved)
            (self.created_files if is_file else self.created_directories_and_links)[moved] = is_relative

    def record_expiry(self, unix_ms: int) -> None:
        """The program uses a cached result that expires at this time."""
        if self.expires_unix_ms is None or unix_ms < self.expires_unix_ms:
            self._expiry_times.add(unix_ms)

    @property
    def expires_unix_ms(self) -> Optional[int]:
        """The earliest time at which a cached result that the call has used expires."""
        return min(self._expiry_times, default=None)

    def default_of(self, name: str) -> Optional[str]:
        """Returns the default of a variable if all readers use the same one.

        Then not setting it is the same as this value.
        """
        defaults = [default for variable, default in list(self.variable_defaults) if variable == name]
        return defaults[0] if len(defaults) == 1 else None

    @property
    def copies_environment(self) -> bool:
        """Whether the program has probably copied all variables. Then it is unknown which of them it really uses."""
        return 0 < len(self.listed_variables) * _COPIED_SHARE <= len(self.copied_variables)

    def has_read_below(self, directory: str) -> bool:
        """Returns whether the program has listed a directory or read files in it. Then not all files count."""
        prefix = directory + os.sep
        if directory in self.listed_directories or any(root == directory for root, _ in self.glob_results):
            return True
        return any(path.startswith(prefix) for path in self.read_files)

    def prepare_fork(self) -> None:
        """Another process may soon work for this call. From now on, all processes share their records."""
        self.native.before_program([], os.curdir)
        # The child may draw from its copies of the generators. Only `random` gets a new seed in it.
        for generator in self.random_states.keys() - {"random"}:
            if not self.seeded_generators.setdefault(generator, False):
                self.used_generators.add(generator)
        if self._shared_file is None and (create_file := memory_file.creator()):
            self._shared_file = SharedFile(create_file("foundations-trace"))
            for field, records in list(vars(self).items()):
                if type(records) in (set, dict) and field not in _UNSHARED_FIELDS:
                    shared_class = SharedSet if type(records) is set else SharedDict
                    setattr(self, field, shared_class(records, field, self._shared_file))

    def _receive_records(self) -> None:
        """Adds what other processes have recorded."""
        for field, key, value in self._shared_file.new_records() if self._shared_file else ():
            records = getattr(self, field)
            if field in ("variables", "copied_variables"):
                # A variable that one process sets keeps its value in the others.
                if value == SET_BY_CALL:
                    continue
                if records.get(key) == SET_BY_CALL:
                    del records[key]
            records.receive(key, value)


# By thread: the traces of all calls that it runs, the innermost last.
traces_by_thread: Dict[int, Tuple[Trace, ...]] = {}


def active_traces() -> Tuple[Trace, ...]:
    """Returns the traces of all calls that this thread works for.

    A thread that runs no cached function itself may have been started by any call. So it belongs to all of them.
    """
    if not traces_by_thread:
        return ()
    own_traces = traces_by_thread.get(threading.get_ident())
    if own_traces is not None:
        return own_traces
    return tuple({id(trace): trace for traces in list(traces_by_thread.values()) for trace in traces}.values())


def recording_traces() -> Tuple[Trace, ...]:
    """Returns the active traces, or none while this thread works for the cache itself."""
    return () if not traces_by_thread or threading.get_ident() in paused_threads else active_traces()


def is_only_call() -> bool:
    """Returns whether no other thread runs a cached function.

    Only then did this call make all changes in the process.
    """
    return not any(thread != threading.get_ident() for thread in traces_by_thread)


def record_cache_read(path: str) -> None:
    """The cache has read a file to compute a key. A cached function that contains this call depends on the file."""
    for trace in active_traces():
        trace.record_read(os.path.abspath(path), not os.path.isabs(path))


def record_cache_variable(name: str, value: Optional[str]) -> None:
    """The cache has read a variable to compute a key. A cached function that contains this call depends on it."""
    for trace in active_traces():
        trace.record_variable(name, value)


def _content_digest(path: str) -> bytes:
    from ..hashing.file_contents import content_digest

    with pause_tracing():
        return content_digest(path)


def _before_fork() -> None:
    for trace in recording_traces():
        trace.prepare_fork()


def _after_fork() -> None:
    # The child has only this thread. The ids of the others may be used again.
    thread = threading.get_ident()
    paused_threads.intersection_update((thread,))
    # A pool replaces its workers from a thread that runs no cached function itself.
    traces = recording_traces() or traces_by_thread.get(thread)
    traces_by_thread.clear()
    if traces:
        traces_by_thread[thread] = traces


register_at_fork(before=_before_fork, after_in_child=_after_fork)
