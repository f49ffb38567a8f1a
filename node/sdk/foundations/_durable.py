"""Makes files and their names durable, so that a power cut cannot empty them."""

from __future__ import annotations

import errno
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Iterable

# Windows cannot open a directory, some file systems cannot sync one, and a job may have removed or closed it.
_IMPOSSIBLE = (errno.EACCES, errno.EBADF, errno.EINVAL, errno.ENOENT, errno.ENOTDIR, errno.ENOTSUP)


def sync(path: str) -> None:
    """Syncs a file or a directory."""
    try:
        descriptor = os.open(path, os.O_RDWR if os.name == "nt" else os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        if error.errno not in _IMPOSSIBLE:
            raise


def sync_all(paths: Iterable[str]) -> None:
    """The file system combines syncs that wait at the same time."""
    from concurrent.futures import ThreadPoolExecutor

    with ThreadPoolExecutor(16) as threads:
        list(threads.map(sync, paths))


def sync_names(root: str, paths: Iterable[str]) -> None:
    """Syncs the directories that lead to `paths`, which are relative to `root` and have `/` between their names."""
    above = {path[:at] for path in paths for at, letter in enumerate(path) if letter == "/"}
    sync_all(filter(os.path.isdir, (os.path.join(root, *path.split("/")) for path in {".", *above})))
