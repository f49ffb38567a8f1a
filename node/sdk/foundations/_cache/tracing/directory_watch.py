"""Watches trees of directories while calls compute, and passes the events with their paths to `native_files.py`.

All calls of a process share one watch. It stays for a moment after the last one, so that many short calls search the
directories only once.
"""

from __future__ import annotations

import os
import re
import struct
import threading
import time
from collections.abc import Hashable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from ..._system import register_at_fork
from . import untraced
from .file_events import (
    CHANGES,
    CREATED,
    MOVED_AWAY,
    MOVED_HERE,
    OF_DIRECTORY,
    OVERFLOW,
    READ,
    REMOVED,
    WATCH_REMOVED,
    Event,
    FileEvents,
)
from .filters import is_system_path
from .pause import pause_tracing

if TYPE_CHECKING:
    from .native_files import NativeFiles

_DIRECTORIES_MAX = 50_000
# The kernel's queue holds 16,384 events.
_READ_INTERVAL_S = 0.05
# Share of the time that the search for open files may take.
_SAMPLING_SHARE = 0.01
# A watch does not see new directories of other machines on a network file system. So later calls get a new one.
_REUSE_S = 3.0
_SKIPPED_NAMES = frozenset(("__pycache__", "node_modules", "site-packages"))
# A directory with one of these names in it is an environment of Python or belongs to a node.
_FOREIGN_MARKS = frozenset(("pyvenv.cfg", "conda-meta", "cache.sock"))
# The name that events have for a file that was opened with `O_TMPFILE`.
_NAMELESS_FILE = re.compile(r"#\d+")
_FILE_LOCK = struct.Struct("hhqqi4x")
_F_OFD_GETLK, _F_OFD_SETLK = 36, 37

# Guards all watches and their listeners.
lock = threading.RLock()
_current: DirectoryWatch | None = None


class OwnReads(threading.local):
    """What a thread opens or lists while it works on the watch. The audit hook adds the paths."""

    paths: set[str] | None = None


own_reads = OwnReads()


class DirectoryWatch:
    """The watched directories of this process. Use it within `unobserved`."""

    def __init__(self) -> None:
        self.listeners: list[NativeFiles] = []
        self._source = FileEvents()
        self._reusable_until = time.monotonic() + _REUSE_S
        self._unread: list[Event] = []
        # By path: the name in events, the device and inode, and whether all directories below it are watched.
        self._watched: dict[str, tuple[Hashable, tuple[int, ...], bool]] = {}
        # Links can give a directory or a file several paths.
        self._paths: dict[Hashable, list[str]] = {}
        self._file_links: dict[tuple[Hashable, str], set[str]] = {}
        self._inodes: dict[tuple[int, ...], Hashable] = {}
        # A new directory often gets the inode of a removed one.
        self._removed: set[Hashable] = set()
        self._working_directory = _inode(".")
        self._presence = os.open(".", os.O_RDONLY)
        self._lock_directory(_F_OFD_SETLK)
        threading.Thread(target=self._run, name="foundations-files", daemon=True).start()

    def _lock_directory(self, command: int) -> bool:
        import fcntl

        kind = fcntl.F_RDLCK if command == _F_OFD_SETLK else fcntl.F_WRLCK
        try:
            answer = fcntl.fcntl(self._presence, command, _FILE_LOCK.pack(kind, 0, 0, 0, 0))
        except (OSError, ValueError):
            return True
        return bool(_FILE_LOCK.unpack(answer)[0] != fcntl.F_UNLCK)

    def _has_neighbours(self) -> bool:
        """Whether another process computes in this working directory. Each of them holds a shared lock on it."""
        return self._lock_directory(_F_OFD_GETLK)

    def meet_neighbours(self, listener: NativeFiles) -> None:
        """A call begins. It learns of other processes that compute in this directory, and they learn of it.

        Their locks are not enough: a process may write a file and end before the others read the event. So it opens a
        file without a name. The kernel queues that event before those of its writes, and the directory stays as it is.
        """
        self.add(os.getcwd(), False)
        if self._has_neighbours():
            listener.has_company = True
            # Without the right to write, or on a network file system, only the locks show a neighbour.
            with suppress(OSError):
                os.close(os.open(".", os.O_TMPFILE | os.O_WRONLY))

    def is_usable(self) -> bool:
        """Whether a further call can listen."""
        is_fresh = time.monotonic() < self._reusable_until and self._working_directory == _inode(".")
        return is_fresh or bool(self.listeners)

    def covers(self, directory: str) -> bool:
        """Whether the files of a directory are watched, under any path."""
        name = self._inodes.get(_inode(directory))
        return name is not None and name not in self._removed

    def add(self, root: str, is_deep: bool) -> list[str]:
        """Watches a directory, or its whole tree. Returns the paths in the directories that are new to the watch."""
        found: list[str] = []
        pending: list[tuple[str, tuple[tuple[int, ...], ...]]] = [(root, ())]
        started = time.monotonic()
        while pending:
            directory, parents = pending.pop()
            inode, known = _inode(directory), self._watched.get(directory)
            if known and (known[1] != inode or known[0] in self._removed):
                self._forget(directory)
            elif inode in parents or (known and known[2] >= is_deep) or is_system_path(directory + os.sep):
                continue
            try:
                entries = self._add_directory(directory, inode, is_deep)
            except (FileNotFoundError, NotADirectoryError, PermissionError):
                continue
            except OSError as error:
                self._fail(f"{root} cannot be watched ({error.strerror or error})")
                break
            found += [entry.path for entry in entries]
            if is_deep and (directory == root or _FOREIGN_MARKS.isdisjoint(entry.name for entry in entries)):
                below = [entry.path for entry in entries if _is_directory(entry) and not is_skipped(entry.name)]
                pending += [(path, (*parents, inode)) for path in below]
        if self._reusable_until and found:
            self._reusable_until += 10 * (time.monotonic() - started)
        return found

    def _add_directory(self, directory: str, inode: tuple[int, ...], is_deep: bool) -> list[os.DirEntry[str]]:
        if len(self._watched) >= _DIRECTORIES_MAX:
            raise OSError(f"there are more than {_DIRECTORIES_MAX} directories; name a smaller one")
        name = self._source.add(directory)
        if directory not in self._watched:
            self._paths.setdefault(name, []).append(directory)
        self._watched[directory] = (name, inode, is_deep)
        self._inodes[inode] = name
        if own_reads.paths is not None:
            # The audit hook rests between two calls.
            own_reads.paths.add(directory)
        entries = list(os.scandir(directory))
        for entry in entries:
            if entry.is_symlink():
                self._add_file_link(entry.path)
        self._unread += self._source.read()
        return entries

    def _add_file_link(self, path: str) -> None:
        if untraced.kind_of(path) == "file":
            directory, name = os.path.split(os.path.realpath(path))
            with suppress(FileNotFoundError, PermissionError):
                watched = self._source.add(directory)
                self._paths.setdefault(watched, [])
                self._file_links.setdefault((watched, name), set()).add(path)
                self._inodes[_inode(directory)] = watched

    def _forget(self, root: str, is_empty: bool = False) -> None:
        for path in [root, *(() if is_empty else (path for path in self._watched if path.startswith(root + os.sep)))]:
            self._paths[self._watched.pop(path)[0]].remove(path)

    def _fail(self, reason: str) -> None:
        self._reusable_until = 0.0
        for listener in self.listeners:
            listener.failure = listener.failure or reason

    @contextmanager
    def unobserved(self) -> Iterator[None]:
        """Passes all events up to now to the listeners. What this thread reads in the statement is no input."""
        outer = own_reads.paths
        with pause_tracing(), lock:
            own_reads.paths = set() if outer is None else outer
            try:
                self._deliver_all()
                yield
                while own_reads.paths:
                    self._deliver_all()
            finally:
                own_reads.paths = outer

    def _deliver_all(self) -> None:
        assert own_reads.paths is not None
        ignored = set(own_reads.paths)
        own_reads.paths.clear()
        try:
            events, self._unread = [*self._unread, *self._source.read()], []
            # Each system call lets the program's threads run for milliseconds. So a read costs none below.
            if not all(event.is_own for event in events):
                has_neighbours = any(event.mask & CHANGES for event in events) and self._has_neighbours()
                for listener in self.listeners:
                    listener.before_foreign_events(has_neighbours)
            for event in events:
                directory, name, mask, is_own = event
                paths = [parent + os.sep + name if name else parent for parent in self._paths.get(directory, ())]
                links = self._file_links.get((directory, name), ())
                if mask & WATCH_REMOVED and not name:
                    self._removed.add(directory)
                if mask & OVERFLOW:
                    self._fail("files were opened faster than the kernel could report it")
                elif name and directory not in self._paths:
                    self._fail("the file system does not say in which directory they are")
                elif ignored and is_own is not False and not mask & CHANGES and ignored.intersection([*paths, *links]):
                    continue
                elif _NAMELESS_FILE.fullmatch(name) and not any(map(os.path.lexists, paths)):
                    for listener in () if is_own else self.listeners:
                        listener.has_company |= directory == self._inodes.get(self._working_directory)
                elif name:
                    self._deliver(event, paths)
                elif mask & READ:
                    for listener in self.listeners:
                        listener.on_listing(paths, is_own)
        except OSError as error:
            self._fail(str(error))

    def _deliver(self, event: Event, paths: list[str]) -> None:
        directory, name, mask, is_own = event
        appears, disappears = mask & (CREATED | MOVED_HERE), mask & (REMOVED | MOVED_AWAY)
        if (mask & OF_DIRECTORY and not appears and not disappears) or name in _SKIPPED_NAMES:
            return
        for listener in self.listeners:
            listener.on_file([*paths, *self._file_links.get((directory, name), ())], mask, is_own)
        for path in paths if appears or disappears else ():
            if path in self._watched and (disappears or self._watched[path][1] != _inode(path)):
                self._forget(path, is_empty=mask == REMOVED | OF_DIRECTORY)
            is_link = bool(appears) and os.path.islink(path)
            if is_link:
                self._add_file_link(path)
            if appears and (is_link or mask & OF_DIRECTORY):
                # Whoever makes a directory fills it before the watch begins.
                for inner in self.add(path, True):
                    for listener in () if is_link else self.listeners:
                        listener.on_file([inner], CREATED, is_own)

    def _run(self) -> None:
        next_sample = 0.0
        pause = threading.Event()
        with pause_tracing():
            while not pause.wait(_READ_INTERVAL_S):
                with self.unobserved():
                    if not self.listeners and (self is not _current or time.monotonic() > self._reusable_until):
                        self.retire()
                        break
                    listeners = list(self.listeners)
                if listeners and time.monotonic() > next_sample:
                    started = time.thread_time()
                    paths = set()
                    for path in open_files():
                        paths.add(path)
                        with lock:
                            self._unread += self._source.read()
                    next_sample = time.monotonic() + (time.thread_time() - started) / _SAMPLING_SHARE
                    with lock:
                        for listener in listeners:
                            listener.on_open_files(paths)
            self._source.close()

    def retire(self) -> None:
        """No further call will listen."""
        self._reusable_until = 0.0
        if self._presence >= 0:
            os.close(self._presence)
            self._presence = -1


def listen(listener: NativeFiles) -> DirectoryWatch:
    """Adds a listener for all events from now on.

    :raises OSError: the system reports no events.
    """
    global _current
    if _current is not None:
        with _current.unobserved():
            is_usable = _current.is_usable()
        if not is_usable:
            _current.retire()
            _current = None
    _current = _current or DirectoryWatch()
    listener.failure = next((other.failure for other in _current.listeners if other.failure), "")
    _current.listeners.append(listener)
    return _current


def open_files(process: str = "self") -> Iterator[str]:
    """Yields the paths that a process and its descendants have open at this moment."""
    for number in untraced.list_directory(f"/proc/{process}/fd"):
        path = untraced.link_target(f"/proc/{process}/fd/{number}")
        if path.startswith(os.sep):
            yield path
    for thread in untraced.list_directory(f"/proc/{process}/task") if has_children() else ():
        with suppress(OSError), open(f"/proc/{process}/task/{thread}/children", encoding="ascii") as file:
            for child in file.read().split():
                yield from open_files(child)


def has_children() -> bool:
    """Whether this process has started others that it has not waited for yet."""
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    except AttributeError:
        # macOS lacks this function before Python 3.13.
        from multiprocessing import active_children

        return bool(active_children())
    return True


def _inode(path: str) -> tuple[int, ...]:
    return (untraced.stamp(path) or ())[:2]


def _is_directory(entry: os.DirEntry[str]) -> bool:
    try:
        return entry.is_dir()
    except OSError:
        return False


def is_skipped(name: str) -> bool:
    """Whether the watch of a tree leaves out a directory with this name."""
    return name.startswith(".") or name in _SKIPPED_NAMES


def _after_fork() -> None:
    global lock, _current
    if _current is not None:
        _current.retire()
        _current._source.close()
    lock, _current = threading.RLock(), None


register_at_fork(after_in_child=_after_fork)
