"""The services of the cluster count by their revisions, whichever node's gateway a call asks.

A response names the revision that has made it. The node says which revisions have traffic now.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from typing import TYPE_CHECKING, Any

from . import untraced
from .pause import pause_tracing

if TYPE_CHECKING:
    from .trace import Trace

# Kinds of inputs: the revisions of a service, and the gateway's port if a result has it. They are stored in entries.
KINDS = SERVICE, GATEWAY = "service", "gateway"
_LOOPBACK = r"(?:127\.0\.0\.1|localhost):(\d+)"
_TIMEOUT_S = 10
# The ports that `portable` has left out of keys.
omitted_ports: set[str] = set()


def _ask_node(name: str = "") -> Any:
    """Returns a service or the list of all services. The answer is empty if there is none."""
    from ... import _client
    from ..._errors import FoundationsError

    with pause_tracing(), suppress(FoundationsError):
        path = "/services/" + _client.segment(name) if name else "/services"
        return _client.default_with_timeout(_TIMEOUT_S).request("GET", path)
    return {}


def _gateway_port() -> str:
    url = untraced.variable("FNODE_OPENAI_URL") or next((it["url"] for it in _ask_node().get("services", ())), "")
    return "".join(re.findall(r":(\d+)/", url)[:1])


@lru_cache(maxsize=256)
def is_gateway(port: str) -> bool:
    return port == _gateway_port()


def portable(url: str) -> str | None:
    """Returns the path of an address at this node's gateway, or None for any other text."""
    match = re.match(rf"http://{_LOOPBACK}(?=/v1\b|/services/)", url)
    if not match or not is_gateway(match[1]):
        return None
    omitted_ports.add(match[1])
    return url[match.end() :]


def _revisions(name: str) -> dict[str, tuple[int, int]]:
    """Returns the revisions with traffic. Their times tell them from those of a removed service with this name."""
    details = _ask_node(name)
    if not details:
        # The gateway also finds a service by the name of its model.
        running = [it for it in _ask_node().get("services", ()) if it["state"] != "stopped"]
        found = [it["name"] for it in running if it["source"].startswith(name + "@")]
        details = _ask_node(found[0]) if len(found) == 1 else {}
    revisions = details.get("revisions", ())
    # Until a replica is ready, a service has only the shares that it should get.
    share = "current_percent" if any(it["current_percent"] for it in revisions) else "percent"
    return {str(it["number"]): (it["created_unix_ms"], it[share]) for it in revisions if it[share]}


def _digest(value: object) -> bytes:
    return sha256(repr(value).encode()).digest()


def current_digest(name: tuple[str, ...]) -> bytes:
    """Returns the digest that an input of one of the `KINDS` has now."""
    return _digest(_revisions(name[1]) if name[0] == SERVICE else _gateway_port())


def record_response(trace: Trace, url: str, body: Any, revision: str) -> None:
    """The call has got a response. `body` is that of the request, and `revision` is empty unless a service answered."""
    local = re.match(rf"[^/]*//{_LOOPBACK}", url)
    named = re.match(r"[^/]*//[^/]*/(?:services|v2/models)/([^/?]+)", url)
    name = named[1] if named else ""
    if revision and re.match(r"[^/]*//[^/]*/v1/", url):
        with suppress(ValueError, TypeError, KeyError):
            name = str((body if isinstance(body, dict) else json.loads(body))["model"])
    if revision or local:
        trace.service_responses.add((local[1] if local else "", name, revision))


def record_command(trace: Trace, text: str) -> None:
    """The call starts a program, whose responses cannot be seen. The text is its command or one of its scripts."""
    ports = re.findall(_LOOPBACK, text)
    if "FNODE_OPENAI_URL" in text or ("foundations" in text and "services.get" in text):
        ports.append(_gateway_port())
    trace.service_responses.update((port, "", "") for port in ports if port)


def add_revisions(trace: Trace) -> None:
    """Adds the services that a finished call has asked to its inputs, or the reason why they are not known."""
    responses = set(trace.service_responses)
    unknown = trace.local_ports - {port for port, _, _ in responses} | {port for port, _, it in responses if not it}
    if unknown and _gateway_port() in unknown:
        trace.refuse("it uses the gateway of the cluster, and no revision of a service was seen to answer.")
    for name, revision in {response[1:] for response in responses if response[2]}:
        revisions = _revisions(name) if name else {}
        if revision in revisions:
            trace.versions.add(((SERVICE, name), _digest(revisions)))
        else:
            service = f"the service {name}" if name else "a service"
            trace.refuse(f"revision {revision} of {service} has answered, and this node does not know it as current.")
