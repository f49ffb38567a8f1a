"""Finds what native code or a program may have used without an event of the kernel. `native_files.py` uses it.

A call can learn a path too late for the watch: from a database, from a file that only a library reads, or by computing
it. The files there count as inputs if they are few and unchanged. Otherwise, the result is not stored.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from types import FrameType
from typing import TYPE_CHECKING

from . import named_paths, untraced
from .filters import is_system_path, start_of_text
from .named_paths import is_too_wide
from .pause import pause_tracing

if TYPE_CHECKING:
    from .trace import Trace

# The call may not have read any of them, so it must not take long to hash them.
_FILES_MAX, _BYTES_MAX = 1000, 1 << 30
_PROGRAM_DIRECTORIES = ("/usr/", "/bin/", "/sbin/", "/lib/", "/lib64/")
_GETS_VERSION = re.compile(r"\b(datasets|models)(\.| import )get\b")


class LocalVariables:
    """Keeps the variables of the next function that this thread calls, so that they can be read after its end."""

    def __init__(self) -> None:
        self._frame: FrameType | None = None
        if sys.getprofile() is None:
            sys.setprofile(self._on_event)

    def _on_event(self, frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            sys.setprofile(None)
            self._frame = frame

    def take_paths(self, are_needed: bool) -> list[str]:
        """Returns the paths in the variables, and releases them. That closes the files that the function left open."""
        frame, self._frame = self._frame, None
        with pause_tracing():
            return named_paths.outer_paths_of(frame.f_locals.values()) if frame and are_needed else []


def directories_of(paths: Iterable[str]) -> Iterator[tuple[str, bool]]:
    """Yields what `NamedPaths.directories` would have watched. In a home or in `/tmp`, it yields the single files."""
    paths = {os.path.abspath(os.path.expanduser(path)) for path in paths if path.isprintable()}
    paths = {path for path in paths if not path.startswith(_PROGRAM_DIRECTORIES) and not is_system_path(path)}
    paths = {path for path in paths if os.path.isdir(os.path.dirname(path))}
    yield from (it for it in named_paths.NamedPaths().directories(paths) if not is_too_wide(it[0]))
    yield from ((path, False) for path in paths if is_too_wide(os.path.dirname(path)) and os.path.isfile(path))


def add(trace: Trace, roots: Iterable[tuple[str, bool]], is_watched: Callable[[str], bool], started_ns: int) -> None:
    """Adds the unwatched files to the inputs. Each root comes with whether its whole tree is meant."""
    count = size = 0
    for root, is_deep in sorted(set(roots)):
        if is_watched(root if os.path.isdir(root) else os.path.dirname(root)):
            continue
        pending = [root]
        for path in pending:
            stamp, is_directory = untraced.stamp(path), os.path.isdir(path)
            if stamp is None or path in trace.written_files or path in trace.read_files or is_system_path(path):
                continue
            if is_directory and (is_watched(path) or not (is_deep or path == root)):
                continue
            count, size = count + 1, size + stamp[2]
            if count > _FILES_MAX or size > _BYTES_MAX or stamp[4] >= started_ns:
                trace.refuse(f"it may use {root}, which was not watched. Pass this path as an argument.")
                return
            if is_directory:
                trace.record_listing(path, False)
                pending += [os.path.join(path, name) for name in untraced.list_directory(path)]
            elif os.access(path, os.R_OK):
                trace.read_files[path] = (False, stamp)


def asks_node(words: Iterable[str], scripts: Iterable[str]) -> bool:
    """Whether the words of a call's commands, or the Python files of its programs, get data from the node."""
    texts = [" ".join(words), *map(start_of_text, scripts)]
    is_command = re.search(r"\bfnode (--\S+ )*(dataset|model|job|artifact)", texts[0])
    return bool(is_command) or any("foundations" in text and _GETS_VERSION.search(text) for text in texts)
