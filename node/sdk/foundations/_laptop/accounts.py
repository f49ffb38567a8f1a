"""Finds the account at the other end of a connection on loopback, for ``fnode forward``."""

from __future__ import annotations

import os
import socket
import sys

# The columns of the kernel's tables.
_LOCAL, _REMOTE, _UID, _INODE = 1, 2, 7, 9


def is_of_other_account(connection: socket.socket) -> bool:
    """Whether the client runs neither as this user nor as root. False on systems that do not tell, such as macOS."""
    if sys.platform != "linux":
        return False
    try:
        client, server = _as_in_table(connection.getpeername()), _as_in_table(connection.getsockname())
    except OSError:
        return True
    rows = _rows("/proc/net/tcp") + _rows("/proc/net/tcp6")
    if not any(row[_LOCAL].endswith(server) for row in rows):
        return False
    # A socket without an inode is closed, and counts as root's.
    of_client = [row for row in rows if row[_LOCAL].endswith(client) and row[_REMOTE].endswith(server)]
    return not any(row[_INODE] != "0" and int(row[_UID]) in (0, os.geteuid()) for row in of_client)


def _as_in_table(address: tuple[str, int]) -> str:
    host, port = address
    return f"{int.from_bytes(socket.inet_aton(host), sys.byteorder):08X}:{port:04X}"


def _rows(path: str) -> list[list[str]]:
    try:
        with open(path) as table:
            return [line.split() for line in table.readlines()[1:]]
    except OSError:
        return []
