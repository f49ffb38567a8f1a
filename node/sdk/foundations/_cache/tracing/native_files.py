"""Adds the files that native code and other processes use for a call to its trace, from the events of the kernel.

An event may come from an unrelated program. A read then costs a needless computation at most. A write is repeated by
later hits, so it must be certain that it belongs to the call. Otherwise, the result is not stored.
"""

from __future__ import annotations

import os
import re
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from typing import TYPE_CHECKING

from ..code import used_names
from . import directory_watch, named_paths, untraced, unwatched_files
from .file_events import CHANGES, CLOSED_WRITABLE, CREATED, MODIFIED, MOVED_AWAY, MOVED_HERE, OPENED, READ, REMOVED
from .filters import is_system_path
from .named_paths import ancestors, is_too_wide, is_within
from .pause import pause_tracing
from .trace import ASKS_NODE

if TYPE_CHECKING:
    from ..key import CallKey
    from .project_paths import ProjectPaths
    from .trace import Trace

# Packages that open their files with Python, except in the following functions.
_PLAIN_PACKAGES = frozenset("python foundations numpy scipy sklearn pandas PIL yaml tqdm pydantic rich loguru".split())
_NATIVE_FORMATS = ("parquet", "hdf", "HDFStore", "feather", "_orc", "spss", "mmread", "mmwrite", "truetype", "shelve")
# Libraries write these files as a whole, whatever was there before.
_WHOLE_FORMATS = (".pt", ".pth", ".ckpt", ".safetensors", ".parquet", ".feather", ".arrow", ".onnx", ".png", ".jpg")
# People save these files while a call runs.
_EDITED_FORMATS = (".py", ".ipynb", ".md", ".swp", "~")
# A child process has these files open while Python starts and imports. They are no data.
_PYTHON_FILES = (".py", ".pyc", "/pyvenv.cfg")
# Maximum number of files with one suffix that are searched for paths. Images, sounds and weights contain none.
_SEARCHED_FILES_MAX = 30
_UNSEARCHED_FORMATS = frozenset("jpg jpeg JPEG png tif tiff wav flac mp3 mp4 safetensors so".split())
# Commands that use the sizes of the files that they list.
_READS_SIZES = re.compile(r"(^|[ /])(du|stat|rsync|-size|-empty|-printf|ls -\w*[lsS]\w*)( |$)")
_TAIL_BYTES = 4096
# The times of files come from a clock that lags.
_CLOCK_LAG_NS = 20_000_000


class Use:
    """What has happened to one file during the call."""

    __slots__ = ("mask", "is_new", "is_read", "is_certain", "first_ns", "paths")

    def __init__(self, paths: list[str], mask: int) -> None:
        self.paths = paths
        self.mask = 0
        # Whether the first event has made the file, and whether its earlier content was read.
        self.is_new = bool(mask & (CREATED | MOVED_HERE))
        self.is_read = False
        # Whether the call itself has made all changes.
        self.is_certain = True
        self.first_ns = time.time_ns()


class NativeFiles:
    """The files of one call that Python does not report. The watch begins when the call may first use such files."""

    def __init__(self, trace: Trace, key: CallKey, project: ProjectPaths) -> None:
        # Why events may be missing.
        self.failure = ""
        self.starts_processes = False
        # Whether other cached calls have computed in this directory at the same time.
        self.has_company = False
        self._trace, self._key, self._project = trace, key, project
        self._process, self._thread = os.getpid(), threading.get_ident()
        self._children_usage = _children_usage()
        self._started_ns = time.time_ns() - _CLOCK_LAG_NS
        self._names: named_paths.NamedPaths | None = None
        self._watch: directory_watch.DirectoryWatch | None = None
        self._uses: dict[str, Use] = {}
        self._listed: set[str] = set()
        # Whether it starts programs other than Python, and what these may have listed.
        self._runs_tools = False
        self._listed_by_tools: set[str] = set()
        self._searched: set[str] = set()
        self._searched_formats: Counter[str] = Counter()
        # The words of its commands, and the paths among them with their stamps at that time.
        self._words: list[str] = []
        self._command_paths: dict[str, untraced.Stamp] = {}
        self.variables: unwatched_files.LocalVariables | None = None
        self._late_paths: list[str] = []
        self.listed_by_python: set[str] = set()
        self.guessed_paths: set[str] = set()
        self._named_at_start: set[str] = set()
        self._touched: set[str] = set()
        self._changed_by_others: set[str] = set()
        self._open_before: set[str] = set()
        self._unwatched: set[str] = set()
        # The sizes and the last bytes of named files before the call.
        self._tails: dict[str, tuple[int, bytes]] = {}
        # The places of the job, and whether only this package writes there.
        self._job_paths = {
            untraced.variable(name) or "": name != "FNODE_CHECKPOINT_DIR" and name not in key.code_digest.strings
            for name in ("FNODE_TRACK", "FNODE_ARTIFACTS_DIR", "FNODE_CHECKPOINT_DIR")
        }

    def begin(self) -> None:
        """The call begins."""
        if self._is_needed() or "multiprocessing" in sys.modules:
            self.start()

    def _is_needed(self) -> bool:
        identifiers = (name for code in self._key.code_digests for name in code.identifiers)
        return (
            self._has_processes()
            or not _PLAIN_PACKAGES.issuperset(self._key.packages)
            or used_names.has_compiled_modules()
            or any(name.endswith(_NATIVE_FORMATS) or name in ("ctypes", "CDLL", "dbm") for name in identifiers)
        )

    def _has_processes(self) -> bool:
        if not self.starts_processes:
            self.starts_processes = directory_watch.has_children() or _children_usage() != self._children_usage
        return self.starts_processes

    @property
    def names(self) -> named_paths.NamedPaths:
        """The paths that the call has named so far."""
        if self._names is None:
            self._names = names = named_paths.NamedPaths()
            key, source = self._key, self._project.source or os.getcwd()
            strings = named_paths.strings_of(key).union(filter(None, self._trace.variables.values()))
            identifiers = set().union(*(code.identifiers for code in key.code_digests))
            names.bases.append(source)
            if not named_paths.PARENT_NAMES.isdisjoint(identifiers):
                given = [source, *islice(key.argument_paths().values(), 4)]
                names.bases += {parent for path in given for parent in islice(ancestors(path), 1, 4)} - {os.sep}
            if "home" in identifiers or "HOME" in strings:
                strings.add("~")
            for path in filter(self._must_search, list(self._trace.read_files)):
                strings.update(named_paths.outer_paths_in(path))
            names.add([*strings, *(sys.argv[1:] if identifiers & {"argv", "parse_args"} else ()), os.curdir])
            self._named_at_start = set(names.paths)
        return self._names

    def start(self) -> None:
        """Begins to watch, unless that has happened already."""
        if self._watch is not None or self.failure or self._process != os.getpid():
            return
        with pause_tracing(), directory_watch.lock:
            if self._watch is not None:
                return
            try:
                self._open_before = set(directory_watch.open_files())
                self._watch = directory_watch.listen(self)
            except (OSError, RuntimeError) as error:
                self.failure = str(error)
                return
        with self._watching() as watch:
            watch.meet_neighbours(self)
            root = self._project.root
            if root:
                watch.add(root, root not in (untraced.variable("HOME"), os.sep, *named_paths.temporary_directories()))
            self._watch_named(watch, list(self.names.paths))
            for directory in list(self._touched):
                watch.add(directory, False)

    @contextmanager
    def _watching(self) -> Iterator[directory_watch.DirectoryWatch]:
        assert self._watch is not None
        with self._watch.unobserved():
            try:
                yield self._watch
            except (OSError, ValueError) as error:
                # The program must go on.
                self.failure = str(error)

    @contextmanager
    def unobserved(self) -> Iterator[None]:
        """What the cache reads in this statement is no input."""
        with self._watching() if self._is_watching() else pause_tracing():
            yield

    def _is_watching(self) -> bool:
        return self._watch is not None and self._process == os.getpid() and self in self._watch.listeners

    def _watch_named(self, watch: directory_watch.DirectoryWatch, paths: list[str]) -> None:
        for directory, is_deep in self.names.directories(paths):
            watch.add(directory, is_deep)

    def name(self, texts: Iterable[str], directory: str = ".") -> None:
        """The call has got strings that may name its files."""
        if self._is_watching():
            with self._watching() as watch:
                self._watch_named(watch, self.names.add(texts, directory))

    def before_program(self, words: list[str], directory: str) -> None:
        """The call starts a program. The words are those of its command and its scripts."""
        self.starts_processes = True
        self._runs_tools = self._runs_tools or (bool(words) and not any("python" in word for word in words))
        self._words += words
        self.start()
        self.name([*words, os.curdir], directory)
        if self._is_watching():
            with self._watching():
                paths = {os.path.abspath(os.path.join(directory, word)) for word in words} - self._uses.keys()
                is_test = not {"test", "-e", "-f", "-d", "-s"}.isdisjoint(words)
                for word in filter(named_paths.WORD.fullmatch, words):
                    path = os.path.abspath(os.path.join(directory, word))
                    if os.sep in word or (is_test and word[0] != "-") or os.path.exists(path):
                        self._command_paths.setdefault(path, untraced.stamp(path))
                paths = {path for path in paths - self._tails.keys() if os.path.isfile(path)}
                self._tails.update({path: _tail(path, os.path.getsize(path)) for path in paths})
                for path in sorted(paths):
                    if not os.access(path, os.X_OK):
                        self.search(path)

    def touch(self, directory: str) -> None:
        """Python uses a directory, so native code may use it, too."""
        if directory not in self._touched and directory not in (os.sep, *named_paths.temporary_directories()):
            self._touched.add(directory)
            if self._is_watching():
                with self._watching() as watch:
                    watch.add(directory, False)

    def before_read(self, path: str, stamp: untraced.Stamp) -> None:
        """Python is about to read a file for the first time."""
        self.touch(path.rpartition(os.sep)[0] or os.sep)
        if stamp is not None and self._is_watching():
            if stamp[4] >= self._started_ns:
                with self._watching():
                    use = self._uses.get(path)
                    if use is not None and use.mask & CHANGES and (use.is_certain or self._is_output(path, ())):
                        self._add_change(path, self._uses.pop(path))
            self.search(path)

    def search(self, path: str) -> None:
        """The call reads a file, which may name others."""
        if self._is_watching() and self._must_search(path):
            with self._watching():
                self.name(named_paths.outer_paths_in(path))

    def _must_search(self, path: str) -> bool:
        suffix = path.rpartition(".")[2]
        suffix = "" if os.sep in suffix or suffix.isdigit() else suffix
        if suffix in _UNSEARCHED_FORMATS or self._searched_formats[suffix] >= _SEARCHED_FILES_MAX:
            return False
        if path in self._searched or "/.git/" in path:
            return False
        self._searched.add(path)
        self._searched_formats[suffix] += 1
        return True

    def before_write(self, path: str) -> None:
        """Python is about to change, move or remove a path. So what has happened to it belongs to the call."""
        self.touch(os.path.dirname(path))
        if self._is_watching():
            with self._watching():
                below = (
                    [other for other in self._uses if other.startswith(path + os.sep)] if os.path.isdir(path) else []
                )
                for other in [path, *below]:
                    use = self._uses.pop(other, None)
                    if use is not None and use.mask & CHANGES:
                        self._add_change(other, use)
                    elif use is not None:
                        self._add_read(other, use, {})

    def before_foreign_events(self, has_neighbours: bool) -> None:
        """The next events may come from other processes."""
        self._has_processes()
        self.has_company = self.has_company or has_neighbours

    def on_listing(self, paths: list[str], is_own: bool | None) -> None:
        """The kernel reports that a directory was listed."""
        if is_own is not False or self.starts_processes:
            self._listed.update(paths)
            if self._runs_tools and not is_own:
                self._listed_by_tools.update(paths)

    def on_file(self, paths: list[str], mask: int, is_own: bool | None) -> None:
        """The kernel reports an event of a file, which has these paths."""
        trace, is_change = self._trace, mask & CHANGES
        if not paths or (not is_change and not trace.read_files.keys().isdisjoint(paths)):
            return
        if is_own is False and not self.starts_processes:
            self._changed_by_others.update(paths if is_change else ())
            return
        others = [other for other in self._watch.listeners if other._thread != self._thread] if self._watch else []
        self.has_company = self.has_company or bool(others)
        for writer in (self, *others) if is_change else (self,):
            if not writer._trace.written_files.keys().isdisjoint(paths):
                return
        if not is_change and paths[0].endswith((".py", ".pyc")) and (is_own or not self.starts_processes):
            return
        use = self._uses.get(paths[0])
        if use is None:
            # A file that was open before the call, such as the log of the program, has no such event.
            if not mask & (OPENED | CHANGES & ~MODIFIED):
                return
            use = self._uses[paths[0]] = Use(paths, mask)
            # Merged events do not show whether the file was read before it was replaced.
            use.is_read = bool(mask & READ and mask & MOVED_HERE and not mask & CREATED)
        if mask & READ and not use.is_new and not use.mask & CHANGES:
            use.is_read = True
        use.mask |= mask
        if is_change and (not is_own or others):
            use.is_certain = False

    def on_open_files(self, paths: set[str]) -> None:
        """These files are open at the moment. This finds most data that the call takes from unwatched directories."""
        for path in paths - self._open_before:
            if self._watch is not None and not self._watch.covers(os.path.dirname(path)):
                self._unwatched.add(path)

    def end(self) -> None:
        """The call has ended."""
        if self.variables is not None:
            self._late_paths = self.variables.take_paths(self._watch is not None)
        self._has_processes()
        if self._is_watching():
            with self._watching() as watch:
                watch.listeners.remove(self)

    def add_to_trace(self, is_in_result: Callable[[str], bool]) -> None:
        """Adds the files to the trace of the finished call, or the reason why they are not known."""
        trace = self._trace
        is_needed = self._is_needed() or not _PLAIN_PACKAGES.issuperset(trace.packages)
        if is_needed and (self.failure or (self._watch is None and self.starts_processes)):
            reason = self.failure or "the processes were started in an unknown way"
            trace.refuse(f"the files that its libraries and programs use cannot be seen: {reason}")
        if self._watch is None:
            return
        uses = {
            self._preferred(use.paths): use
            for use in self._uses.values()
            if trace.written_files.keys().isdisjoint(use.paths)
            and not (use.mask & CHANGES and is_system_path(use.paths[0]))
        }
        read = {path: use for use in uses.values() if not use.mask & CHANGES for path in use.paths}
        places: dict[str, tuple[bool, bool]] = {}
        read = {path: use for path, use in read.items() if self._add_read(path, use, places)}
        folders = {path.rpartition(os.sep)[0] for path in trace.read_files}
        sources = {parent for path in folders for parent in ancestors(path)}
        for path, use in sorted(uses.items()):
            if not use.mask & CHANGES or (use.is_new and not os.path.lexists(path)):
                continue
            if use.is_certain or (is_needed and self._is_output(path, sources, is_in_result)):
                self._add_change(path, use)
            elif use.is_read or (is_needed and not path.endswith(_EDITED_FORMATS) and not self.is_scratch(path)):
                trace.refuse(
                    f"{path} was changed while the function ran, perhaps by another program. If it is an output, pass "
                    "its path as an argument."
                )
        self._add_listings(read)
        self._add_unopened_files()
        if is_needed:
            self._add_files_opened_before()
            self._add_late_paths(self._watch)
            self._add_missing_images(read)
        if self.starts_processes:
            self._add_looks_of_programs()
        self._check_unwatched()

    def _preferred(self, paths: list[str]) -> str:
        if len(paths) == 1:
            return paths[0]
        return min(paths, key=lambda path: (not self._is_in_named(path), not self._is_relative(path)))

    def _is_in_named(self, path: str) -> bool:
        return any(parent in self.names.paths and parent != os.getcwd() for parent in islice(ancestors(path), 3))

    def _is_relative(self, path: str) -> bool:
        named = self.names.paths
        return next((named[parent] for parent in ancestors(path) if parent in named), False)

    def _add_read(self, path: str, use: Use, places: dict[str, tuple[bool, bool]]) -> bool:
        """:param places: remembers for each directory whether its files are named, and relative."""
        place = path if path in self.names.paths else path[: path.rfind(os.sep) + 1]
        if place not in places:
            places[place] = self._is_in_named(path), self._is_relative(path)
        is_named, is_relative = places[place]
        stamp = untraced.stamp(path)
        if stamp is None or is_system_path(path) or (not is_named and self.is_scratch(path)):
            return False
        # A write through mapped memory, or from another machine, has no event.
        since_ns = self._started_ns if use.mask & CLOSED_WRITABLE else use.first_ns
        if path in self._changed_by_others or since_ns < stamp[3] <= time.time_ns():
            self._trace.refuse(f"the file {path} was changed while the function ran")
        if path.endswith((".py", ".pyc")):
            self._trace.imported_files.add((path, is_relative))
        else:
            self._trace.read_files.setdefault(path, (is_relative, stamp))
        self._trace.direct_inputs.add(("start",))
        return True

    def _is_output(self, path: str, sources: Iterable[str], is_in_result: Callable[[str], bool] | None = None) -> bool:
        """Whether the call has asked for a file that an unknown process has written.

        :param sources: directories with inputs of the call. A new file there may be a further input.
        """
        if path in self.names.paths:
            return True
        for parent in () if self.has_company else ancestors(path):
            if (parent != path and parent in sources) or parent == os.getcwd() or is_too_wide(parent):
                break
            name = os.path.basename(parent)
            if parent in self.names.paths or parent in self._trace.written_files or self.names.composes(name):
                return True
            if is_in_result is not None and len(name) > 3 and is_in_result(name):
                return True
        return False

    def _add_change(self, path: str, use: Use) -> None:
        trace, is_relative = self._trace, self._is_relative(path)
        exists = os.path.lexists(path)
        before = trace.read_files.get(path)
        # A forked worker can read a file that native code has just written.
        was_read = before is not None and before[1] is not None and before[1] != untraced.stamp(path)
        is_moved = not use.is_new and use.mask & CHANGES == MOVED_AWAY
        size, tail = self._tails.get(path, (0, b""))
        has_grown = 0 < size < (untraced.stamp(path) or (0, 0, 0))[2] and _tail(path, size)[1] == tail
        if (use.is_read or was_read or is_moved or has_grown) and not self.is_scratch(path):
            trace.refuse(f"a library or program has changed the existing file {path}. Let it write a new file.")
        trace.written_files.setdefault(path, None)
        trace.direct_inputs.add(("start",))
        if use.mask & REMOVED and (not use.is_new or os.path.isdir(path)):
            trace.removed_paths[path] = is_relative
        if os.path.isdir(path) or os.path.islink(path):
            trace.created_directories_and_links[path] = is_relative
        elif exists:
            trace.created_files[path] = is_relative
        is_replaced = use.mask & REMOVED or (use.is_certain and path.endswith(_WHOLE_FORMATS))
        if exists and use.mask & CREATED and not is_replaced:
            trace.new_paths[path] = is_relative

    def _add_listings(self, read: Iterable[str]) -> None:
        trace = self._trace
        suffixes: dict[str, set[str]] = {}
        for path in read:
            directory, _, name = path.rpartition(os.sep)
            suffixes.setdefault(directory, set()).add(os.path.splitext(name)[1])
        # Each Python lists the directories from which it imports.
        imported = {os.path.dirname(path) for path, _ in trace.imported_files}
        imported.update(map(os.path.abspath, [*map(str, sys.path), os.curdir]))
        for directory in sorted(self._listed - trace.listed_directories.keys()):
            is_relative = self._is_relative(directory)
            is_of_python = directory in imported or directory in self.listed_by_python
            if (is_of_python and directory not in self._listed_by_tools) or is_too_wide(directory):
                for suffix in suffixes.get(directory, set()) - {".py", ".pyc", ".sh", ""}:
                    matches = untraced.glob(directory, "*" + suffix)
                    trace.glob_results.setdefault((directory, "*" + suffix), (is_relative, matches))
            elif not self.is_scratch(directory) and not is_within(directory, trace.removed_paths):
                trace.record_listing(directory, is_relative)
            if any(os.path.dirname(path) == directory for path in self._changed_by_others) and directory in suffixes:
                if directory not in imported:
                    trace.refuse(f"the directory {directory} was changed while the function ran")

    def _add_files_opened_before(self) -> None:
        """DuckDB does not open a file again if the process has it open. Its newest rows are in a file beside it."""
        for path, is_relative in list(self.names.paths.items()) if self._open_before else ():
            is_open = os.path.isfile(path) and os.path.realpath(path) in self._open_before
            if is_open and not is_system_path(path) and not path.endswith(".log"):
                for part in {path, path + ".wal", path + "-wal"}.difference(self._trace.written_files, self._uses):
                    self._trace.record_read(part, is_relative)

    def _add_unopened_files(self) -> None:
        """The kernel does not report that a file was not found, or that a program has only looked at it."""
        for path in self._tails.keys() - self._uses.keys():
            if not is_system_path(path) and not path.endswith(_EDITED_FORMATS) and not self.is_scratch(path):
                self._trace.record_read(path, self._is_relative(path))
        for path, is_relative in list(self.names.paths.items()) if self._is_needed() else ():
            stem, suffix = os.path.splitext(os.path.basename(path))
            is_name = suffix[1:].isalnum() and not suffix[1:].isdigit() and " " not in stem
            # "/a.csv" is the end of f"{folder}/a.csv".
            if (
                is_name
                and path.count(os.sep) > 1
                and os.path.isdir(os.path.dirname(path))
                and not os.path.lexists(path)
            ):
                if not is_system_path(path) and not self.is_scratch(path):
                    if path not in self._trace.checked_paths and path in self._named_at_start:
                        self.guessed_paths.add(path)
                    self._trace.record_check(path, is_relative)

    def _scripts(self) -> list[str]:
        from .collected_inputs import source_path

        return [source_path(path) for path, _ in self._trace.imported_files] if self._words else []

    def _add_late_paths(self, watch: directory_watch.DirectoryWatch) -> None:
        files = filter(self._must_search, [*self._trace.read_files, *self._scripts()])
        paths = [*self._late_paths, *(path for file in files for path in named_paths.outer_paths_in(file))]
        # A program may have removed a named directory and made it again, which ends its watch.
        paths += filter(os.path.isdir, self._command_paths)
        above = {parent for path in self.names.paths for parent in ancestors(os.path.dirname(path))}
        roots = unwatched_files.directories_of(paths)
        found = [(root, is_deep and root not in above) for root, is_deep in roots if not self.is_scratch(root)]
        for directory in self._listed_by_tools - {os.getcwd(), self._project.root}:
            names = () if is_too_wide(directory) or self.is_scratch(directory) else untraced.list_directory(directory)
            found += [(os.path.join(directory, name), True) for name in filter(directory_watch.is_skipped, names)]
        unwatched_files.add(self._trace, found, watch.covers, self._started_ns)

    def _add_missing_images(self, read: Iterable[str]) -> None:
        """OpenCV returns None for a missing file. So the names count wherever the call may have looked for one."""
        trace, named = self._trace, self.names.paths
        if "cv2" in self._key.packages and any("imread" in code.identifiers for code in self._key.code_digests):
            folders = {path.rpartition(os.sep)[0] for path in read if path not in named}
            folders.update(filter(os.path.isdir, named))
            folders -= {parent for path in trace.written_files for parent in ancestors(path)}
            folders -= {os.path.dirname(path) for path in read if path in named}
            for folder in folders - self.listed_by_python - {os.getcwd(), self._project.root}:
                if not is_too_wide(folder) and not is_system_path(folder + os.sep):
                    trace.record_listing(folder, self._is_relative(folder))

    def _add_looks_of_programs(self) -> None:
        """A program can ask whether a path exists and how large a file is, or change its rights, without an event."""
        trace = self._trace
        if unwatched_files.asks_node(self._words, self._scripts()):
            trace.flags.add(ASKS_NODE)
        used = {parent for path in (*trace.read_files, *trace.written_files) for parent in ancestors(path)}
        for path, stamp in self._command_paths.items():
            if is_system_path(path + os.sep) or self.is_scratch(path) or is_too_wide(path):
                continue
            is_kept = path in self._tails and path not in trace.written_files and not path.endswith(_EDITED_FORMATS)
            if is_kept and stamp != untraced.stamp(path):
                trace.refuse(f"the file {path} was changed while the function ran")
            elif path not in used and not os.path.isfile(path):
                trace.record_check(path, self._is_relative(path))
        for directory in self._listed_by_tools if _READS_SIZES.search(" ".join(self._words)) else ():
            for name in trace.listed_directories.get(directory, (False, ()))[1]:
                if os.path.isfile(os.path.join(directory, name)):
                    trace.record_read(os.path.join(directory, name), self._is_relative(directory))

    def _check_unwatched(self) -> None:
        trace = self._trace
        paths = {path for path in self._unwatched if os.path.isfile(path) and not is_system_path(path)}
        paths = {path for path in paths if not path.endswith(_PYTHON_FILES) and ".so" not in os.path.basename(path)}
        paths = {path for path in paths if not path.startswith("/usr/") and not self.is_scratch(path)}
        for path in paths and paths.difference(map(os.path.realpath, [*trace.read_files, *trace.written_files])):
            trace.refuse(f"it uses {path}, whose directory was not watched. Pass this directory as an argument.")

    def is_scratch(self, path: str) -> bool:
        """Whether a path is a cache or a temporary file of some tool, which the call does not name."""
        if is_within(path, self._job_paths):
            return is_within(path, [root for root, is_internal in self._job_paths.items() if is_internal])
        for parent in ancestors(path):
            if parent in self.names.paths or parent == self._project.root:
                return False
            directory, name = os.path.split(parent)
            if name.startswith("."):
                return True
            if directory in named_paths.temporary_directories():
                is_of_tool = name.startswith(("torch", "joblib", "pymp", "hsperf", "matplotlib"))
                return is_of_tool or parent == path or parent in self._trace.written_files or parent in self._uses
        return False


def _children_usage() -> tuple[int, float]:
    """Returns a value that changes when a child process has ended."""
    import resource

    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_minflt, usage.ru_utime + usage.ru_stime


def _tail(path: str, size: int) -> tuple[int, bytes]:
    with suppress(OSError), open(path, "rb") as file:
        return size, os.pread(file.fileno(), min(size, _TAIL_BYTES), max(0, size - _TAIL_BYTES))
    return 0, b""
