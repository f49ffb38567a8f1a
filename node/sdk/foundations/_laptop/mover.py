"""Moves a downloaded file to its place, as `node/crates/client/src/fetch/mover.rs` does."""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
import sys
import tempfile

from .. import _durable, _system
from . import listing


def move(new: str, place: str, keeps_mode: bool) -> None:
    """The file gets the group and the ACL of its directory, also on another mount."""
    if os.path.isdir(new) and not os.path.islink(new):
        os.makedirs(place, exist_ok=True)
        return
    directory = os.path.dirname(place) or "."
    if _heritage(os.path.dirname(new)) == _heritage(directory):
        try:
            _replace(new, place)
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
        else:
            return
    name = os.path.basename(place)
    with tempfile.TemporaryDirectory(prefix=".fnode-", dir=directory) as near:
        with open(os.path.join(near, listing.FETCHED_MARK), "wb"):
            copy = os.path.join(near, name)
        if os.path.islink(new):
            os.symlink(os.readlink(new), copy)
        else:
            old = os.stat(new)
            os.close(os.open(copy, os.O_WRONLY | os.O_CREAT, 0o777 if old.st_mode & stat.S_IXUSR else 0o666))
            shutil.copyfile(new, copy)
            os.utime(copy, ns=(old.st_atime_ns, old.st_mtime_ns))
            if keeps_mode:
                shutil.copymode(new, copy)
            _durable.sync(copy)
        _replace(copy, place)
    _durable.sync(directory)
    os.remove(new)


def _replace(new: str, place: str) -> None:
    if _system.IS_POSIX and os.path.isfile(place) and not os.path.islink(place) and not os.path.islink(new):
        # Only a member may give a file to a group.
        with contextlib.suppress(OSError):
            os.chown(new, -1, os.stat(place).st_gid)
    os.replace(new, place)


def _heritage(directory: str) -> tuple[int, int | None, bytes]:
    status, acl = os.stat(directory), b""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            acl = os.getxattr(directory, "system.posix_acl_default")
    return status.st_dev, status.st_gid if status.st_mode & stat.S_ISGID else None, acl
