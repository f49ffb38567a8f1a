"""Finds the paths that the strings of a call name: in its code, arguments, variables, commands and small files.

The kernel watches single directories, so these paths decide what is watched outside of the project. They also show
whether a file that another process writes is an output of the call.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING

from . import untraced
from .filters import is_system_path

if TYPE_CHECKING:
    from ..key import CallKey

# A path in a command, a query or a file of settings.
WORD = re.compile(r"[^\s\0;|&<>()\[\]'\"`=,:]+")
# What follows is a pattern, or is filled in at run time.
_VARIABLE_PART = re.compile(r"[*?{%$]")
_TEXT_LENGTH_MAX = 4096
# Maximum number of relative names that are tried, and of directories in which they are tried.
_NAMES_MAX, _BASES_MAX = 2000, 30
# Code with one of these names may derive paths that are not below the given ones.
PARENT_NAMES = frozenset("parent parents parts dirname pardir with_name with_stem with_suffix".split())


class NamedPaths:
    """The paths that one call names. They need not exist."""

    def __init__(self) -> None:
        # With whether the name is relative to the working directory.
        self.paths: dict[str, bool] = {}
        # Directories in which relative names are tried, too. ``ROOT / "data"`` consists of two strings.
        self.bases: list[str] = []
        self._names: set[str] = set()

    def add(self, texts: Iterable[str], directory: str = ".") -> list[str]:
        """Adds what the texts name. Returns the new paths."""
        count, directory = len(self.paths), os.path.abspath(directory)
        short = [text for text in texts if len(text) < _TEXT_LENGTH_MAX and "\0" not in text]
        words = {_VARIABLE_PART.split(word)[0] for text in short for word in (text, *WORD.findall(text))}
        relative: list[str] = []
        for word in sorted(words - {"", os.sep, "//"}, key=lambda word: (os.sep not in word, len(word), word)):
            path = os.path.expanduser(word) if word.startswith("~/") or word == "~" else re.sub("^/+", "/", word)
            if path.startswith((os.sep, os.pardir)) or len(relative) < _NAMES_MAX:
                self._add(os.path.normpath(os.path.join(directory, path)), not os.path.isabs(path))
                relative.append(word.strip(os.sep))
        self._names.update(relative[: _NAMES_MAX - len(self._names)])
        for base in self.bases if len(self.paths) > count else ():
            entries = set(untraced.list_directory(base))
            for name in self._names:
                if name.partition(os.sep)[0] in entries or (name.startswith(os.pardir) and base == self.bases[0]):
                    self._add(os.path.normpath(os.path.join(base, name)), self.paths.get(base, False))
        return list(islice(self.paths, count, None))

    def _add(self, path: str, is_relative: bool) -> None:
        if path not in self.paths and path != os.sep:
            self.paths[path] = is_relative
            if is_too_wide(path) and path not in self.bases and len(self.bases) < _BASES_MAX:
                self.bases.append(path)

    def directories(self, paths: Iterable[str]) -> Iterator[tuple[str, bool]]:
        """Yields the directories to watch for these paths, with whether their whole tree is meant."""
        by_parent: dict[str, list[str]] = {}
        for path in paths:
            parent, name = os.path.split(path)
            by_parent.setdefault(parent, []).append(name)
        for parent, names in by_parent.items():
            entries = set() if is_system_path(parent + os.sep) else set(untraced.list_directory(parent))
            # The beginning of a name, as in f"/data/run_{number}".
            is_open = parent not in (os.sep, os.getcwd())
            starts = tuple(name for name in names if name not in entries and is_open)[:_BASES_MAX]
            found = entries.intersection(names).union(entry for entry in entries if entry.startswith(starts))
            inner = {path for path in (os.path.join(parent, name) for name in found) if os.path.isdir(path)}
            yield from ((path, not is_too_wide(path)) for path in sorted(inner))
            if starts or len(inner) < len(found):
                existing = next(path for path in ancestors(parent) if os.path.isdir(path))
                if existing != os.sep:
                    yield existing, False

    def composes(self, name: str) -> bool:
        """Whether the beginning and the end of a file's name are strings of the call, as in f"net_{number}.pt"."""
        parts = tuple(part for part in map(os.path.basename, self._names) if len(part) > 2)
        return name.startswith(parts) and name.endswith(parts)


def strings_of(key: CallKey) -> set[str]:
    """Returns the strings and paths in the code and the arguments of a call."""
    strings = {text for _, text in key.possible_file_names}.union(*(code.strings for code in key.code_digests))
    for index in key.objects().arguments:
        for value in index:
            content = value if isinstance(value, (dict, list, tuple, set)) else getattr(value, "__dict__", None)
            if isinstance(content, (dict, list, tuple, set)):
                items = dict.values(content) if isinstance(content, dict) else content
                texts = (item for item in items if type(item) is str)
                strings.update(text for text in texts if len(strings) < _NAMES_MAX or text.startswith(("/", "~", "..")))
    return strings.union(*key.paths.values())


def ancestors(path: str) -> Iterator[str]:
    """Yields an absolute path and all directories above it."""
    while path:
        yield path
        path = path.rpartition(os.sep)[0]
    yield os.sep


def is_within(path: str, directories: Collection[str]) -> bool:
    """Returns whether a path is one of these paths, or is below one of them."""
    return bool(directories) and any(map(directories.__contains__, ancestors(path)))


def temporary_directories() -> tuple[str, ...]:
    """Returns the directories for temporary files."""
    return (untraced.variable("TMPDIR") or "/tmp").rstrip(os.sep), "/tmp", "/var/tmp", "/dev/shm"


def is_too_wide(directory: str) -> bool:
    """Whether a directory is shared by unrelated work, as a home is. Only its named subdirectories are watched."""
    inner = (os.path.dirname(os.getcwd()), untraced.variable("HOME") or "", "/usr", "/opt", *temporary_directories())
    return any((path + os.sep).startswith(directory.rstrip(os.sep) + os.sep) for path in inner)
