"""Finds the files of a directory that only their user may read, as ``private_files.rs`` and ``git_ignored.rs`` in
``node/crates/blobs/src/directories`` do. The tests compare the bundles of both.
"""

from __future__ import annotations

import contextlib
import functools
import os
import pathlib
import subprocess
from dataclasses import dataclass
from typing import Callable, Iterator, Mapping

from .. import _project_file, _system
from . import ignore, text

_GIT_MAX_S = 10


@dataclass
class Privacy:
    """What is special about an entry that git's patterns match, or that other accounts may not read."""

    is_private: bool
    # The permissions other than 644 and 755, of the entry and of the directories above it.
    modes: dict[str, int]


class GitPatterns:
    """The patterns that git applies below `root`, also if that is in no repository."""

    def __init__(self, root: str) -> None:
        of_project = os.path.dirname(_project_file.find(root) or "")
        self._top = pathlib.Path(_project_file.top_of_repository(root) or of_project or root)
        self._start = _path_below(str(self._top), root)
        # For each directory: its beginning that is ignored, and the patterns that hold in it.
        self._directories: dict[str, tuple[str, list[ignore.Patterns]]] = {}

    def ignored_part(self, path: str, is_directory: bool = False) -> str:
        """The beginning of `path` that is ignored, or an empty text."""
        if path.startswith(".fnode.") or ".git" in path.lower().split("/"):
            return ""
        whole = self._start + path
        ignored, patterns = self._rules(whole[: whole.rfind("/") + 1])
        if ignored:
            return ignored[len(self._start) :] or path.partition("/")[0]
        return path if ignore.excludes(patterns, whole, is_directory) else ""

    def _rules(self, prefix: str) -> tuple[str, list[ignore.Patterns]]:
        if prefix not in self._directories:
            ignored: str = ""
            above: list[ignore.Patterns] = []
            if prefix:
                path = prefix[:-1]
                ignored, above = self._rules(path[: path.rfind("/") + 1])
                ignored = ignored or (path if ignore.excludes(above, path, True) else "")
            lines = [] if ignored else [line for file in self._files(prefix) for line in _lines(file)]
            self._directories[prefix] = ignored, [*above, _patterns(prefix, lines)] if lines else above
        return self._directories[prefix]

    def _files(self, prefix: str) -> Iterator[pathlib.Path]:
        """The files with the patterns of a directory, the weakest first."""
        directory = self._top / prefix
        if not prefix:
            named = _git(str(directory), "config", "--path", "core.excludesFile").strip()
            settings = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
            yield directory / (named or os.path.join(settings, "git", "ignore"))
        if (directory / ".git").is_dir():
            yield directory / ".git/info/exclude"
        elif (directory / ".git").is_file():
            yield directory / _git(str(directory), "rev-parse", "--git-path", "info/exclude").strip()
        yield directory / ".gitignore"


class LinkedFiles:
    """A file that a link has brought in from outside of `root` is as private as it is at its own place."""

    def __init__(self, root: str) -> None:
        self._root = pathlib.Path(root).resolve()
        self._real_directory = functools.lru_cache(maxsize=None)(pathlib.Path.resolve)
        self._patterns = functools.lru_cache(maxsize=None)(GitPatterns)

    def is_private(self, path: str) -> bool:
        place = self._root / path
        real = place.resolve() if place.is_symlink() else self._real_directory(place.parent) / place.name
        if self._root in real.parents:
            return False
        apart = [above for above in real.parents if above not in self._root.parents]
        is_closed = _system.IS_POSIX and any(not above.stat().st_mode & 0o001 for above in apart)
        return is_closed or bool(self._patterns(str(real.parent)).ignored_part(real.name))


def find(root: str, modes: Mapping[str, int | None], empty_directories: set[str]) -> dict[str, Privacy]:
    """`modes` has each entry, with the permissions of a file. The result lacks the ordinary entries."""
    git = GitPatterns(root)
    ignored = {path for path in modes if git.ignored_part(path, path in empty_directories)}
    tracked = _tracked_despite_patterns(root) if ignored else set()
    opens, closes = _named_by_shared(root, closing=False), _named_by_shared(root, closing=True)
    is_home = os.path.realpath(root) == os.path.realpath(os.path.expanduser("~"))
    linked = LinkedFiles(root)
    directory_modes: dict[str, int] = {}
    found = {}
    for path, mode in modes.items():
        directories = [*directories_above(path), *([path] if path in empty_directories else [])]
        own_modes = {}
        is_closed = mode is not None and not mode & 0o004
        if mode is not None and not _is_usual(mode) and (is_closed or path in ignored):
            own_modes[path] = mode
        for directory in directories if _system.IS_POSIX else ():
            if directory not in directory_modes:
                directory_modes[directory] = os.stat(os.path.join(root, directory)).st_mode & 0o777
            of_directory = directory_modes[directory]
            is_closed = is_closed or not of_directory & 0o001
            if not _is_usual(of_directory) and (not of_directory & 0o001 or git.ignored_part(directory, True)):
                own_modes[directory] = of_directory
        is_closed = is_closed or (is_home and path.startswith(".")) or (mode is not None and linked.is_private(path))
        if closes(path):
            found[path] = Privacy(True, own_modes)
        elif is_closed or path in ignored:
            found[path] = Privacy((is_closed or path not in tracked) and not opens(path), own_modes)
    return found


def shortest_paths(is_private: Mapping[str, bool]) -> set[str]:
    """The private paths, with a directory in place of its entries if all are private."""
    open_directories = {above for path in is_private if not is_private[path] for above in directories_above(path)}
    paths = set()
    for path in is_private:
        if is_private[path]:
            paths.add(next((above for above in directories_above(path) if above not in open_directories), path))
    return paths


def directories_above(path: str) -> Iterator[str]:
    """The outermost comes first."""
    end = path.find("/")
    while end >= 0:
        yield path[:end]
        end = path.find("/", end + 1)


def _is_usual(mode: int) -> bool:
    return mode & 0o755 in (0o644, 0o755)


def _named_by_shared(root: str, closing: bool) -> Callable[[str], bool]:
    """Tells whether `shared` in ``fnode.toml`` names a file: in its patterns with ``!``, or in the others."""
    lines = [line[closing:] for line in _project_file.read(root)["shared"] if line.startswith("!") == closing]
    if not lines:
        return lambda path: False
    start = _path_below(os.path.dirname(_project_file.find(root) or ""), root)
    patterns = _patterns("", lines)

    def is_named(path: str) -> bool:
        verdicts = [patterns.includes(above, True) for above in directories_above(start + path)]
        # A line excludes in `.gitignore`.
        return False in [*verdicts, patterns.includes(start + path, False)]

    return is_named


def _tracked_despite_patterns(root: str) -> set[str]:
    if _project_file.top_of_repository(root) is None:
        return set()
    return set(_git(root, "ls-files", "-z", "--cached", "--ignored", "--exclude-standard").split("\0"))


def _path_below(top: str, directory: str) -> str:
    """Such as ``src/``. Empty if both are the same."""
    return "".join(name + "/" for name in pathlib.Path(directory).relative_to(top).parts)


def _lines(file: pathlib.Path) -> list[str]:
    try:
        data = file.read_bytes() if file.is_file() else b""
    except OSError:
        # Git goes on without such a file, too.
        return []
    try:
        return text.decode(data).splitlines()
    except ValueError:
        return data.decode(errors="replace").splitlines()


def _patterns(prefix: str, lines: list[str]) -> ignore.Patterns:
    patterns = ignore.Patterns(prefix)
    for line in lines:
        # Like git, this skips a line that is no pattern.
        with contextlib.suppress(ValueError):
            patterns.add(line)
    return patterns


def _git(directory: str, *words: str) -> str:
    """Empty if git is missing or fails."""
    command = ["git", "-c", "core.fsmonitor=false", *words]
    try:
        done = subprocess.run(
            command, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, timeout=_GIT_MAX_S, check=True
        )
    except (OSError, subprocess.SubprocessError):
        return ""
    return os.fsdecode(done.stdout)
