"""Finds the daemon of this machine's node: its data directory, the addresses of its API, and the program `fnode`."""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional

# Data directory of a daemon that is installed for the whole machine.
SYSTEM_HOME = "/var/lib/fnode"
# Socket of such a daemon for the other users of the machine.
SHARED_SOCKET = "/run/fnode/api.sock"
# The `TMPDIR` of a job starts with one of these. It leads through a link into the directory of the job.
SHORT_PATHS = ("/dev/shm/.fn", "/tmp/.fn")
# Only the wheel without the program has this file.
_CLIENT_MARK = os.path.join(os.path.dirname(__file__), "_laptop", "no-program")


class Address:
    """The addresses of a daemon: the Unix socket, and ``127.0.0.1:PORT`` with its token.

    `home` is the data directory and `binary` the path of the program. Unknown values are empty.
    """

    __slots__ = ("home", "socket", "addr", "token", "binary")

    def __init__(self, home: str, api: Dict[str, Any]) -> None:
        self.home = home
        self.socket: str = _text(api, "socket") or os.path.join(home, "run", "api.sock")
        self.addr: str = _text(api, "addr")
        self.token: str = _text(api, "token")
        self.binary: str = _text(api, "binary")

    def loopback(self) -> Optional[tuple]:
        """Host and port, or None if they are unknown."""
        host, _, port = self.addr.rpartition(":")
        return (host, int(port)) if self.token and host and port.isdigit() else None


def named_socket() -> Optional[str]:
    """The socket that the user has chosen with `FNODE_SOCKET`, or None."""
    return os.environ.get("FNODE_SOCKET") or None


def uses_lab() -> bool:
    """Whether this process reaches the lab through a TLS port, as on a laptop, instead of the daemon of its machine."""
    if "FNODE_ATTEMPT" in os.environ:
        return False
    if os.environ.get("FNODE_URL"):
        return True
    if os.environ.get("FNODE_HOME") or named_socket() or not any(map(os.path.exists, (login_file(), _CLIENT_MARK))):
        return False
    return not any(os.path.exists(os.path.join(home, "api.json")) for home in homes())


def login_file() -> str:
    """The file in which ``fnode login`` stores the token and the nodes."""
    base = os.environ.get("XDG_CONFIG_HOME") or os.environ.get("APPDATA")
    return os.path.join(base or os.path.join(os.path.expanduser("~"), ".config"), "fnode", "login.json")


def laptop_cache() -> str:
    """The directory for what a laptop knows about its files, and for values that it has not sent yet."""
    base = os.environ.get("XDG_CACHE_HOME") or os.environ.get("LOCALAPPDATA")
    return os.path.join(base or os.path.join(os.path.expanduser("~"), ".cache"), "fnode", "laptop")


def homes() -> List[str]:
    """The possible data directories, in the order in which they are tried."""
    named = os.environ.get("FNODE_HOME")
    if named:
        return [os.path.abspath(named)]
    return [_default_home(), SYSTEM_HOME]


def _default_home() -> str:
    """`~/.fnode`, unless machines share the home of the user and `fnode start` has given this one another directory."""
    first = os.path.join(os.path.expanduser("~"), ".fnode")
    others = first + "-machines"
    try:
        names = sorted(os.listdir(others))
    except OSError:
        return first
    try:
        with open("/etc/machine-id", encoding="utf-8") as file:
            machine_id = file.read().strip()
    except (OSError, ValueError):
        machine_id = ""
    for name in names:
        owner = _read_json(os.path.join(others, name, "machine"))
        if (owner.get("host"), owner.get("id")) == (os.uname().nodename, machine_id):
            return os.path.join(others, name)
    return first


def find() -> Address:
    """The address of the daemon in the first data directory that has been used. If none has, that of the first."""
    candidates = homes()
    for home in candidates:
        api = _read_json(os.path.join(home, "api.json"))
        address = Address(home, api)
        if api or os.path.exists(address.socket):
            return address
    return Address(candidates[0], {})


def binary() -> Optional[str]:
    """The path of the program `fnode`, or None if it is not installed.

    `FNODE_BIN` comes first, then the program of the daemon, then `PATH`, then the directory of the Python interpreter.
    """
    named = os.environ.get("FNODE_BIN")
    if named:
        return named
    daemon = find().binary
    if daemon and os.access(daemon, os.X_OK):
        return daemon
    from shutil import which

    # pip installs the program next to the interpreter. An environment that is not activated is not on PATH.
    return which("fnode") or which("fnode", path=os.path.dirname(sys.executable))


def _read_json(path: str) -> Dict[str, Any]:
    import json

    try:
        with open(path, encoding="utf-8") as file:
            api = json.load(file)
    except (OSError, ValueError):
        # The file may be absent, private or incomplete. The socket can still work.
        return {}
    return api if isinstance(api, dict) else {}


def _text(api: Dict[str, Any], name: str) -> str:
    value = api.get(name)
    return value if isinstance(value, str) else ""
