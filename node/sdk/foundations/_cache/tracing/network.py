"""Notices that a call uses the network. Its result then holds only for the time that ``ttl`` gives.

The services of the cluster and the Hub are no doubt, because their revisions count. Nor is what a call only writes to MLflow.
"""

from __future__ import annotations

import re
import sys
import threading
import time
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from ..storage.entry_files import EXPIRES_UNIX_MS_MAX
from . import services, versions
from .pause import pause_tracing
from .trace import recording_traces

if TYPE_CHECKING:
    from .trace import Trace

_LOOPBACK = ("127.0.0.1", "localhost")
# The responses that these packages get are judged, so their connections need not be.
_JUDGED_PACKAGES = ("huggingface_hub", "mlflow")
_MLFLOW_WRITES = re.compile(
    r"/api/\d\.0/mlflow/(runs/(create|get|update|log-[a-z]+|set-tag|outputs)|experiments/(create|get|get-by-name)|server-info)$"
)

# Its attribute `server` is that of the HTTP request which a thread has sent, and whose response it has not got yet.
_unanswered = threading.local()


def _client() -> str:
    """The package for which the connection is made, if it is one that has a rule here."""
    frame: Any = sys._getframe(1)
    found = ""
    while frame is not None:
        module = str(frame.f_globals.get("__name__"))
        if (module, frame.f_code.co_name) == ("datasets.load", "increase_load_count"):
            return "telemetry"
        if module in ("foundations._client", "foundations._http"):
            return "foundations"
        if module.partition(".")[0] in _JUDGED_PACKAGES and not module.startswith("huggingface_hub.inference"):
            return module.partition(".")[0]
        found = "http" if module == "http.client" or module.startswith("httpcore") else found
        frame = frame.f_back
    return found


def _record_server(host: str, port: str, state: str) -> None:
    """The lifetime of an inner call also ends the results of the calls around it."""
    expires_unix_ms = None
    for trace in reversed(recording_traces()):
        if trace.ttl is not None and expires_unix_ms is None:
            expires_unix_ms = int(min((time.time() + trace.ttl) * 1000, EXPIRES_UNIX_MS_MAX))
        elif expires_unix_ms is None:
            trace.servers.add((host, port, state))
        elif not (host in _LOOPBACK and services.is_gateway(port)):
            trace.record_expiry(expires_unix_ms)


def record_connection(address: Any) -> None:
    """The program connects a socket, or sends to an address."""
    if not isinstance(address, tuple):
        return
    for trace in recording_traces() if address[0] in _LOOPBACK else ():
        trace.local_ports.add(str(address[1]))
    client = _client()
    server = (str(address[0]), str(address[1]), client)
    _unanswered.server = server if client == "http" else None
    if client in ("", "http"):
        _record_server(*server)


def record_response(url: str, revision: str) -> None:
    """The connection may be older than the call. `revision` is empty unless a service has answered."""
    server, traces = vars(_unanswered).pop("server", None), recording_traces()
    # The response says more than its connection.
    for trace in traces if server else ():
        trace.servers.discard(server)
    if revision or not traces:
        return
    with pause_tracing():
        parts, client = urlsplit(url), _client()
        # The Hub sends its client to other hosts for the content of a file.
        is_of_hub = versions.is_hub_route(url) or (client == "huggingface_hub" and not versions.is_on_hub(url))
    if not (is_of_hub or client in ("telemetry", "foundations") or _MLFLOW_WRITES.search(parts.path)):
        _record_server(parts.hostname or "", str(parts.port or ""), "answered")


def first_server(trace: Trace) -> str:
    """A server whose answers nothing compares. Empty if the finished call has asked none."""
    for host, port, _ in sorted(trace.servers):
        if not (host in _LOOPBACK and services.is_gateway(port)):
            return f"{host}, port {port}" if port else host
    return ""
