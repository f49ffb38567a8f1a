"""The token of a laptop, and the nodes that may get it. They come from ``fnode login`` or from variables."""

from __future__ import annotations

import json
import os
import re
import tempfile
from dataclasses import asdict, dataclass, field
from typing import Any
from urllib.parse import urlsplit

from .. import _home
from .._atomic_file import remove_file
from .._errors import DaemonError, NoDaemonError

# The port in the examples of the setting `page`.
_USUAL_PORT = 4682


@dataclass
class Port:
    """The TLS port of a node."""

    url: str
    # SHA-256 of the allowed certificates, in hex. Without any, a certificate authority must vouch for the node.
    fingerprints: list[str] = field(default_factory=list)
    # Id of the node. Empty if it is not known yet.
    node: str = ""
    # Whether the user gave the URL. It may lead through a tunnel, so it stays beside the one that the node announces.
    is_given: bool = True


@dataclass
class Login:
    token: str = field(repr=False)
    # The port that has answered last is the first.
    ports: list[Port]
    cluster: str = ""
    # Whether changes are written to the file.
    is_saved: bool = False

    def prefer(self, port: Port) -> None:
        if port is not self.ports[0]:
            self.ports = [port, *(other for other in self.ports if other.url != port.url)]
            self._update_file()

    def learn(self, answer: dict[str, Any]) -> None:
        """Takes the nodes and certificates from the response of the first port to ``GET /laptop/ports``."""
        before = asdict(self)
        first = self.ports[0]
        self.cluster, first.node = answer["cluster"], first.node or answer["node"]
        # The token of an invitation works only on the node that has made it.
        announced = answer["ports"] if self.token.startswith("fnt_") else []
        known = {port["node"]: [fingerprint(port["fingerprint"])] for port in announced}
        given = [port for port in self.ports[1:] if port.is_given and (port.node in known or not port.node)]
        ports = [first, *(Port(port.url, known.get(port.node, port.fingerprints), port.node) for port in given)]
        for port in announced:
            if all(other.url != port["url"] for other in ports):
                ports.append(Port(port["url"], known[port["node"]], port["node"], is_given=False))
        self.ports = ports
        if asdict(self) != before:
            self._update_file()

    def save(self) -> None:
        """Writes the file, which only its owner can read."""
        path = _home.login_file()
        os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
        descriptor, temporary = tempfile.mkstemp(dir=os.path.dirname(path))
        try:
            with open(descriptor, "w", encoding="utf-8") as file:
                json.dump({"token": self.token, "cluster": self.cluster, "ports": list(map(asdict, self.ports))}, file)
            os.replace(temporary, path)
        finally:
            remove_file(temporary)

    def _update_file(self) -> None:
        try:
            # The user may have logged in again or out since this process has started.
            now = saved() if self.is_saved else None
            if now is not None and (now.token, now.cluster) == (self.token, self.cluster):
                self.save()
        except (OSError, DaemonError):
            # The next process only has to search for a node again.
            return


def saved() -> Login | None:
    """The login that ``fnode login`` has stored."""
    path = _home.login_file()
    try:
        with open(path, encoding="utf-8") as file:
            values = json.load(file)
        ports = [Port(url(it["url"]), it["fingerprints"], it["node"], it["is_given"]) for it in values["ports"]]
        return Login(token(values["token"]), ports, values["cluster"], is_saved=True) if ports else None
    except FileNotFoundError:
        return None
    except (OSError, ValueError, KeyError, TypeError, AttributeError):
        raise DaemonError(f"cannot read {path}; write it again with: fnode login URL") from None


def current() -> Login:
    """The login of this process. ``FNODE_URL``, ``FNODE_TOKEN`` and ``FNODE_FINGERPRINT`` replace the stored values."""
    urls = [url(text) for text in os.environ.get("FNODE_URL", "").replace(",", " ").split()]
    pins = [fingerprint(text) for text in os.environ.get("FNODE_FINGERPRINT", "").split(",") if text.strip()]
    secret = os.environ.get("FNODE_TOKEN", "").strip()
    login = None if urls and pins and secret else saved()
    if urls:
        known = {port.url: port for port in login.ports} if login else {}
        ports = [known[it] if it in known and not pins else Port(it, pins) for it in urls]
        if login and all(it in known for it in urls):
            login = Login(login.token, ports + [port for port in login.ports if port.url not in urls], login.cluster)
        elif secret:
            login = Login(secret, ports)
        else:
            raise NoDaemonError("FNODE_URL needs a token; set FNODE_TOKEN, or unset FNODE_URL and run: fnode login URL")
    if login is None:
        raise NoDaemonError("this machine has no node and is not logged in to a lab; run: fnode login URL")
    if secret:
        login.token, login.is_saved = token(secret), False
    return login


def url(text: str) -> str:
    """``https://HOST:PORT`` from an address, or from a link to the page."""
    text = text.strip().strip("\"'")
    try:
        parts = urlsplit(text if "://" in text else "https://" + text)
        host, port = parts.hostname or "", parts.port or (443 if "://" in text else _USUAL_PORT)
        if parts.scheme == "https" and re.fullmatch(r"[\w.:%-]+", host) and "@" not in parts.netloc:
            host.encode("idna")
            return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    except ValueError:
        pass
    # The text is not repeated, because it may contain a secret.
    raise DaemonError("the address of a node must look like https://lab-a:4682; fnode token create prints it")


def fingerprint(text: str) -> str:
    """The hex digits of a fingerprint as fnode, browsers or OpenSSL show it."""
    digits = re.sub(r"^sha-?256|fingerprint=|[\s:\"']", "", text.strip().lower())
    if not re.fullmatch("[0-9a-f]{64}", digits):
        raise DaemonError("a SHA-256 fingerprint has 64 hex digits; fnode token create prints that of a node")
    return digits


def shown(digits: str) -> str:
    return ":".join(re.findall("..", digits.upper()))


def token(text: str) -> str:
    # `set NAME="…"` of Windows keeps the quotes.
    text = text.strip().strip("\"'")
    if not re.fullmatch(r"[A-Za-z0-9_-]+", text):
        raise DaemonError("the token is empty or damaged; get one on a node with: fnode token create")
    return text
