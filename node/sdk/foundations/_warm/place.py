"""Mounts the directory of a job at its fixed path, as the runner does for a cold start (``exec/src/place.rs``)."""

from __future__ import annotations

import ctypes
import os

# The fixed path. Empty if the jobs of this server have their real paths.
ROOT = os.environ.get("FNODE_WARM_ROOT", "")

_CLONE_NEWNS, _CLONE_NEWUSER = 0x20000, 0x10000000
_RECURSIVE_BIND, _MNT_DETACH = 0x5000, 2
_CAPABILITY_VERSION, _CAP_SYS_ADMIN = 0x20080522, 1 << 21
_USER, _GROUP = os.geteuid(), os.getegid()

_libc = ctypes.CDLL(None, use_errno=True)
_unshare, _mount, _unmount, _capset = _libc.unshare, _libc.mount, _libc.umount2, _libc.capset
_Words = ctypes.c_uint32 * 6


def separate() -> None:
    """Gives this process mounts of its own. It must have only one thread."""
    if not ROOT:
        return
    _check(_unshare(_CLONE_NEWNS | (_CLONE_NEWUSER if _USER else 0)))
    if _USER:
        for name, text in ("setgroups", "deny"), ("uid_map", f"{_USER} {_USER} 1"), ("gid_map", f"{_GROUP} {_GROUP} 1"):
            with open("/proc/self/" + name, "wb", buffering=0) as file:
                file.write(text.encode())
        _set_capabilities(0, _CAP_SYS_ADMIN)


def mount(variables: dict[str, str], *, replaces: bool, is_last: bool) -> None:
    """Mounts the directory of the job with these variables. After the last job, the process needs no right to mount."""
    if not ROOT:
        return
    _set_capabilities(_CAP_SYS_ADMIN, _CAP_SYS_ADMIN)
    if replaces:
        _check(_unmount(ROOT.encode(), _MNT_DETACH))
    source = os.fsencode(variables["FNODE_ATTEMPT_DIR"])
    _check(_mount(source, ROOT.encode(), None, ctypes.c_ulong(_RECURSIVE_BIND), None))
    _set_capabilities(0, 0 if is_last else _CAP_SYS_ADMIN)


def _set_capabilities(effective: int, permitted: int) -> None:
    """A new user namespace gives all capabilities. With them, a job could write to its user's read-only files."""
    if _USER:
        _check(_capset(_Words(_CAPABILITY_VERSION), _Words(effective, permitted)))


def _check(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), ROOT)
