"""Finds the paths that the strings of a call name: in its code, arguments, variables, commands and small files.

The kernel watches single directories, so these paths decide what is watched outside of the project. They also show
whether a file that another process writes is an output of the call.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from importlib import import_module
from itertools import islice
from typing import TYPE_CHECKING, Any

from ..code import packages
from . import untraced
from .filters import is_system_path, start_of_text

if TYPE_CHECKING:
    from ..key import CallKey

# A path in a command, a query or a file of settings.
WORD = re.compile(r"[^\s\0;|&<>()\[\]'\"`=,:]+")
# What follows is a pattern, or is filled in at run time.
_VARIABLE_PART = re.compile(r"[*?{%$]")
_TEXT_LENGTH_MAX = 4096
# How much of a file is searched for paths: of its beginning, and of its end.
_START_BYTES, _END_BYTES = 4 << 20, 1 << 16
_COMPRESSIONS = {".gz": "gzip", ".bz2": "bz2", ".xz": "lzma"}
_SEARCHED_VALUES_MAX, _SEARCHED_ITEMS_MAX = 20_000, 1000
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
        self._added: list[str] = []
        # The names in each base when it was first searched.
        self._entries: dict[str, set[str]] = {}

    def add(self, texts: Iterable[str], directory: str = ".") -> list[str]:
        """Adds what the texts name. Returns the new paths."""
        self._added, directory = [], os.path.abspath(directory)
        short = [
            part
            for text in texts
            for part in ([text] if len(text) < _TEXT_LENGTH_MAX else _paths_in_bytes(text.encode(errors="replace")))
            if "\0" not in part
        ]
        words = {_VARIABLE_PART.split(word)[0] for text in short for word in (text, *WORD.findall(text))}
        relative: list[str] = []
        words = set(filter(str.isprintable, words))
        for word in sorted(words - {"", os.sep, "//"}, key=lambda word: (os.sep not in word, len(word), word)):
            path = os.path.expanduser(word) if word.startswith("~/") or word == "~" else re.sub("^/+", "/", word)
            if path.startswith((os.sep, os.pardir)) or len(relative) < _NAMES_MAX:
                self._add(os.path.normpath(os.path.join(directory, path)), not os.path.isabs(path))
                relative.append(word.strip(os.sep))
        self._names.update(relative[: _NAMES_MAX - len(self._names)])
        for base in self.bases:
            names: Iterable[str] = relative
            if base not in self._entries:
                names, self._entries[base] = self._names, set(untraced.list_directory(base))
            entries = self._entries[base]
            for name in names:
                if name.partition(os.sep)[0] in entries or (name.startswith(os.pardir) and base == self.bases[0]):
                    self._add(os.path.normpath(os.path.join(base, name)), self.paths.get(base, False))
        return self._added

    def _add(self, path: str, is_relative: bool) -> None:
        if path not in self.paths and path != os.sep:
            self.paths[path] = is_relative
            self._added.append(path)
            if os.path.isdir(path) and is_too_wide(path) and path not in self.bases and len(self.bases) < _BASES_MAX:
                self.bases.append(path)

    def directories(self, paths: Iterable[str]) -> Iterator[tuple[str, bool]]:
        """Yields the directories to watch for these paths, with whether their whole tree is meant."""
        by_parent: dict[str, list[str]] = {}
        for path in paths:
            parent, name = os.path.split(path)
            by_parent.setdefault(parent, []).append(name)
        for parent, names in by_parent.items():
            if is_system_path(parent + os.sep):
                continue
            found = {name for name in names if os.path.exists(os.path.join(parent, name))}
            # The beginning of a name, as in f"/data/run_{number}".
            is_open = parent not in (os.sep, os.getcwd())
            starts = tuple(name for name in names if name not in found and is_open)[:_BASES_MAX]
            if any("." not in start for start in starts):
                found.update(entry for entry in untraced.list_directory(parent) if entry.startswith(starts))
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
    if any(text.partition(" ")[0] == "git" for text in strings):
        strings.add(".git")
    for index in (*key.objects().arguments, key.code_digest.objects):
        for value in index:
            strings.update(_paths_in_columns(value))
            content = value if isinstance(value, (dict, list, tuple, set)) else getattr(value, "__dict__", None)
            if isinstance(content, (dict, list, tuple, set)):
                items = dict.values(content) if isinstance(content, dict) else content
                texts = (item for item in items if type(item) is str)
                strings.update(text for text in texts if len(strings) < _NAMES_MAX or text.startswith(("/", "~", "..")))
    return strings.union(*key.paths.values())


def _paths_in_columns(value: Any) -> list[str]:
    """Returns one path for each directory that a table or an array names outside of the working directory."""
    kind, found = type(value).__name__, []
    with suppress(Exception):
        columns = [value[name] for name in value.columns] if kind == "DataFrame" else [value]
        for column in columns if kind in ("DataFrame", "Series", "ndarray") else ():
            if any(isinstance(text, str) and text.startswith(("/", "..")) for text in islice(column, 10)):
                found += _examples(str(text) for text in column if isinstance(text, str))
    return found


def outer_paths_of(values: Iterable[Any]) -> list[str]:
    """Returns the paths in values that may lead out of the working directory. Of long lists, it reads the beginning."""
    pending, seen, found = list(values), set(), []
    for value in islice(pending, _SEARCHED_VALUES_MAX):
        cls = type(value)
        if id(value) in seen or callable(value):
            continue
        seen.add(id(value))
        with suppress(Exception):
            if issubclass(cls, (str, bytes)) or cls.__name__ == "PosixPath":
                text = os.fsdecode(os.fspath(value)[:_TEXT_LENGTH_MAX])
                found += [text] if text.startswith(("/", "../")) else _paths_in_bytes(os.fsencode(text))
            elif issubclass(cls, (dict, list, tuple, set)):
                items = dict.values(value) if issubclass(cls, dict) else value
                pending += islice(items, _SEARCHED_ITEMS_MAX if len(pending) < _SEARCHED_VALUES_MAX else 0)
            elif cls.__name__.endswith("Namespace") or packages.of_module(cls.__module__) is None:
                pending.append(vars(value))
            else:
                found += _paths_in_columns(value)
    return [_VARIABLE_PART.split(text)[0] for text in found]


def outer_paths_in(path: str) -> list[str]:
    """Returns the paths in a file that may lead out of the working directory."""
    text = start_of_text(path)
    found = [word for word in WORD.findall(text if os.sep in text else "") if word.startswith(("/", "~/", "../"))]
    if not os.path.isfile(path):
        return []
    # Each format of compression has its own errors.
    with suppress(Exception), open(path, "rb") as file:
        compression = _COMPRESSIONS.get(os.path.splitext(path)[1])
        data = (import_module(compression).open(file) if compression else file).read(_START_BYTES)
        # Even a compressed table has the first and the last value of each column at its end.
        file.seek(max(file.tell(), os.path.getsize(path) - _END_BYTES))
        data += file.read()
        # NumPy has four bytes for each letter.
        found += _paths_in_bytes(data.replace(b"\0\0\0", b"") if b"'<U" in data else data)
    return found


def _paths_in_bytes(data: bytes) -> list[str]:
    """Returns absolute paths in existing directories. In binary data, other letters may follow their names."""
    found = _examples(map(os.fsdecode, _absolute_path().findall(data)))
    return [path for path in found if os.path.isdir(os.path.dirname(path))]


def _examples(paths: Iterable[str]) -> list[str]:
    """Returns one file of each directory, and the paths that may be directories themselves."""
    found: dict[str, str] = {}
    for path in paths:
        directory, _, name = path.rpartition(os.sep)
        found[directory + os.sep if "." in name or len(found) > _SEARCHED_VALUES_MAX else path] = path
    return list(found.values())


@lru_cache(maxsize=1)
def _absolute_path() -> re.Pattern[bytes]:
    roots = b"|".join(re.escape(os.fsencode(name)) for name in untraced.list_directory(os.sep))
    return re.compile(rb"/(?:%b)/[\w./=+@-]+" % roots)


def ancestors(path: str) -> Iterator[str]:
    """Yields an absolute path and all directories above it."""
    while path:
        yield path
        path = path.rpartition(os.sep)[0]
    yield os.sep


def is_within(path: str, directories: Collection[str]) -> bool:
    """Returns whether a path is one of these paths, or is below one of them."""
    while directories and path:
        if path in directories:
            return True
        path = path.rpartition(os.sep)[0]
    return os.sep in directories


def temporary_directories() -> tuple[str, ...]:
    """Returns the directories for temporary files."""
    return (untraced.variable("TMPDIR") or "/tmp").rstrip(os.sep), "/tmp", "/var/tmp", "/dev/shm"


def is_too_wide(directory: str) -> bool:
    """Whether a directory is shared by unrelated work, as a home is. Only its named subdirectories are watched."""
    caches = (untraced.variable("HOME") or "") + "/.cache"
    inner = (os.path.dirname(os.getcwd()), caches, "/usr", "/opt", *temporary_directories())
    return any((path + os.sep).startswith(directory.rstrip(os.sep) + os.sep) for path in inner)
