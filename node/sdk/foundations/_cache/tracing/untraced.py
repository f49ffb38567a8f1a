"""Reads the state of files and environment variables for the cache itself. The current call does not depend on it."""

from __future__ import annotations

import os
from hashlib import sha256

from .pause import pause_tracing

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import List, Optional, Tuple

    Stamp = Optional[Tuple[int, ...]]

# `replaced_functions.py` replaces `os.stat` later by a function that is slower.
plain_stat = os.stat


def variable(name: str) -> Optional[str]:
    """Returns an environment variable, or None."""
    with pause_tracing():
        return os.environ.get(name)


def variables_digest(prefix: str) -> bytes:
    """Returns the digest of all environment variables whose names begin with a prefix."""
    with pause_tracing():
        variables = sorted((name, value) for name, value in os.environ.items() if name.startswith(prefix))
    return sha256(repr(variables).encode("utf-8", "surrogateescape")).digest()


def stamp(path: str) -> Stamp:
    """Returns a value that changes when the file is written or replaced, or None if it does not exist."""
    try:
        info = plain_stat(path)
    except (OSError, ValueError):
        return None
    return (info.st_dev, info.st_ino, info.st_size, info.st_mtime_ns, info.st_ctime_ns)


def kind_of(path: str) -> str:
    """Returns ``file``, ``directory`` or ``nothing``. Digests contain these words."""
    import stat

    try:
        mode = plain_stat(path).st_mode
    except (OSError, ValueError):
        return "nothing"
    return "directory" if stat.S_ISDIR(mode) else "file"


def link_target(path: str) -> str:
    """Returns the target of a symbolic link. Returns an empty string for any other path."""
    with pause_tracing():
        try:
            return os.readlink(path)
        except (OSError, ValueError):
            return ""


def list_directory(path: str) -> List[str]:
    """Returns the names in a directory. Returns an empty list if it cannot be read."""
    with pause_tracing():
        try:
            return sorted(name for name in os.listdir(path) if name != "__pycache__")
        except OSError:
            return []


def tree(root: str) -> List[str]:
    """Returns a path and all paths below it, if it exists. Links are not followed."""
    with pause_tracing():
        folders = () if os.path.islink(root) else os.walk(root)
        below = [os.path.join(folder, name) for folder, inner, names in folders for name in (*inner, *names)]
        return [root, *below] if os.path.lexists(root) else []


def glob(directory: str, pattern: str) -> List[str]:
    """Returns the files below a directory that match a pattern, as relative paths."""
    from pathlib import Path

    if pattern[:2] == "*." and pattern[2:].isalnum():
        return [name for name in list_directory(directory) if name.endswith(pattern[1:]) and "__pycache__" not in name]

    with pause_tracing():
        try:
            names = [str(path)[len(directory.rstrip(os.sep)) + 1 :] or "." for path in Path(directory).glob(pattern)]
        except (OSError, ValueError, NotImplementedError):
            return []
    return sorted(name for name in names if "__pycache__" not in name)
