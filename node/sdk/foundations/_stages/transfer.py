"""Transfers pickled values between the jobs of one graph.

The values are stored as cached results. The nodes already copy these to where they are needed. The key of such a value
is derived from names that both jobs know, and not from a call. The graph deletes its values when it ends. If it is
killed, they expire.

This is the only module of the folder that uses the files and the connection of the cache.
"""

from __future__ import annotations

import time
from contextlib import suppress
from hashlib import sha256

from .. import _client, _context, _restarts
from .._cache.storage import container, daemon, entry_files, writer
from .._errors import DaemonError
from .._functions import pickler

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Optional, Sequence

# Time in seconds after which a value expires. No graph waits that long.
_EXPIRES_AFTER_S = 7 * 24 * 3600.0
# Maximum time in seconds until a value from another node is available here. A busy node may need seconds.
RECEIVE_MAX_S = 10.0
_RETRY_INTERVAL_S = 0.05
# Factors for the response time of the daemon, because it first copies the value.
_SEND_PATIENCE, _FETCH_PATIENCE = 10, 20
# Maximum number of restarts of the daemon that one request outlives.
_RESTARTS_MAX = 2
# Number of values that are deleted at the same time.
_DELETE_THREADS = 8


class TransferError(Exception):
    """The value cannot be pickled, or no reachable node has it. The text contains the reason."""


def key_for(*names: object) -> str:
    """The key of a value, from names that sender and receiver know. 64 hex digits."""
    text = "\0".join(["foundations.transfer", *(str(name) for name in names)])
    return sha256(text.encode("utf-8", "surrogatepass")).hexdigest()


def send(key: str, value: Any, description: str) -> int:
    """Stores a value for other jobs. Returns its size in bytes.

    :param description: what the value is. It is shown in lists of cached results.
    :raises TransferError: the value cannot be pickled, or the daemon does not store it.
    """
    packed = _pack(value)
    now = entry_files.unix_ms()
    record = {
        "key": key,
        "function": description,
        "made_unix_ms": now,
        "seconds": 0.0,
        "user": _context.user_name(),
        "project": _context.project_name() or "default",
        "node": None,
        "expires_unix_ms": now + int(_EXPIRES_AFTER_S * 1000),
    }
    try:
        response = _request(lambda: writer.PendingEntry(record, None, key_for("transfer"), packed).request(), _SEND_PATIENCE)
    except (daemon.DaemonUnavailableError, OSError) as error:
        raise TransferError("the node did not store {}: {}".format(description, error)) from None
    if "error" in response:
        raise TransferError("the node did not store {}: {}".format(description, daemon.error_message(response)))
    return packed.bytes


def receive(key: str, timeout_s: float = RECEIVE_MAX_S) -> Any:
    """Returns a value that another job has sent, or a cached result.

    :param timeout_s: time in seconds to wait for the value. With 0, there is one attempt.
    :raises TransferError: no reachable node has the value.
    """
    return container.unpack(_find(key, timeout_s).data)[0]


def find_cached(key: str) -> Optional[int]:
    """The size in bytes of a cached result if other jobs can receive it, or None."""
    if not writer.flush(daemon.RESPONSE_TIMEOUT_S):
        return None
    found = entry_files.read(key)
    # A result that contains an argument of its call has only a reference to it.
    return None if found is None or container.read_header(found.data).get("named") else found.data.nbytes


def flush() -> None:
    """Waits until the daemon has all cached results of this process."""
    writer.flush()


def delete(keys: Sequence[str]) -> None:
    """Deletes values from all nodes. Values that cannot be deleted expire later."""
    from concurrent.futures import ThreadPoolExecutor

    with ThreadPoolExecutor(_DELETE_THREADS) as pool:
        list(pool.map(_delete, keys))


def write_value(value: Any, path: str) -> None:
    """Writes a value to a new file, for `read_value`.

    :raises TransferError: the value cannot be pickled. The file is not created.
    """
    packed = _pack(value)
    with open(path, "wb") as file:
        packed.write_to(file)


def read_value(data: bytes) -> Any:
    """Returns a value from the content of a file that `write_value` wrote."""
    return container.unpack(memoryview(bytearray(data)))[0]


def _request(make: Callable[[], Dict[str, Any]], patience: int) -> Dict[str, Any]:
    """Sends a request that may be repeated. In a job, it waits for a daemon that restarts."""
    for _ in range(_RESTARTS_MAX if _restarts.is_in_job() else 0):
        try:
            return daemon.connection().request(make(), patience * daemon.RESPONSE_TIMEOUT_S)
        except daemon.DaemonUnavailableError:
            # This request waits. A daemon opens the socket of the cache before it answers.
            with suppress(DaemonError):
                _client.default().request("GET", "/node")
    return daemon.connection().request(make(), patience * daemon.RESPONSE_TIMEOUT_S)


def _pack(value: Any) -> container.Container:
    try:
        container.check_reusable(value)
        return pickler.pack(value)
    except container.NotStorableError as error:
        raise TransferError(str(error)) from None


def _find(key: str, timeout_s: float) -> entry_files.StoredEntry:
    deadline = None
    while True:
        found = entry_files.read(key)
        if found is None and _fetch(key):
            found = entry_files.read(key)
        if found is not None:
            return found
        # The first try may have waited for a restart of the daemon.
        deadline = deadline or time.monotonic() + timeout_s
        if time.monotonic() >= deadline:
            raise TransferError("no reachable node has the value {}".format(key))
        time.sleep(_RETRY_INTERVAL_S)


def _fetch(key: str) -> bool:
    """Asks the daemon to copy a value to this machine. Returns whether it has done so."""
    question = {
        "key": key,
        "function": "",
        "project": _context.project_name() or "default",
        "wait_ms": 0,
        "quiet": True,
    }
    try:
        response = _request(lambda: {"ask": question}, _FETCH_PATIENCE)
        if "hit" in response:
            return True
        if "compute" in response:
            # The daemon expects this process to compute the value, and lets others wait for it.
            lease = response["compute"].get("lease")
            daemon.connection().request({"drop": {"key": key, "lease": lease}}, daemon.RESPONSE_TIMEOUT_S)
    except daemon.DaemonUnavailableError:
        pass
    return False


def _delete(key: str) -> None:
    try:
        daemon.connection().request({"purge": {"key": key}}, daemon.RESPONSE_TIMEOUT_S)
    except daemon.DaemonUnavailableError:
        return
