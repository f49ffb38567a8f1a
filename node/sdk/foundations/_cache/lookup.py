"""Finds the result of a call in the cache: first on this machine, and then through the daemon.

If a call reads nothing but its arguments, the result is stored under its first key. Otherwise, there is a list of
inputs under the first key. A second key contains the digests of these inputs, and the result is stored there. If the
call has read more inputs because the first ones had another content, there is a further list instead of a result.
"""

from __future__ import annotations

import os

from .. import _console, _context
from .effects.file_effects import are_free
from .effects.object_references import MissingObjectError
from .explanations import Waiting
from .storage import container, daemon, entry_files, hit_counter, writer
from .tracing.inputs import digest_input

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterable, List, Optional, Sequence, Tuple, Union

    from .key import CallKey, KeyBuilder
    from .tracing.inputs import Input

# Maximum time in milliseconds that the daemon waits for another program before it responds.
_WAIT_MS = 5_000
# Maximum number of lists for one call. A function that reads other files at each call would have more and more.
_LISTS_MAX = 64
_CACHED_LISTS_MAX = 10_000

# Lists of inputs that were read from disk, by key.
_cached_lists: Dict[str, List[Input]] = {}


class Outcome:
    """The outcome of a call.

    :param hit: whether the result comes from the cache.
    :param seconds: the time of the computation.
    :param track: what the computation has tracked, as lines of the track file.
    """

    __slots__ = ("value", "hit", "seconds", "key", "track", "raised", "expires_unix_ms", "inputs", "effects", "user")

    def __init__(self, value: Any, hit: bool, seconds: float, key: Optional[str], track: Sequence[Any] = ()) -> None:
        self.value = value
        self.hit = hit
        self.seconds = seconds
        self.key = key
        self.track = track
        # An exception that the function has raised, from the cache.
        self.raised: Optional[BaseException] = None
        self.expires_unix_ms: Optional[int] = None
        # For a result from the cache: what the computation has read, and what it has changed.
        self.inputs: Iterable[Input] = ()
        self.effects: Sequence[Any] = ()
        self.user = ""


class Lookup:
    """Finds the results of one function.

    :param ttl: maximum age of a result in seconds.
    :param cached_exceptions: classes of exceptions that are stored like results.
    """

    def __init__(self, key_builder: KeyBuilder, ttl: Optional[float], cached_exceptions: Tuple[type, ...]) -> None:
        self._key_builder = key_builder
        self._ttl = ttl
        self._cached_exceptions = cached_exceptions

    def find(self, key: CallKey) -> Tuple[Optional[Outcome], CallKey]:
        """Looks for a result on this machine. Returns the outcome, if any, and the key with all known inputs."""
        for _ in range(_LISTS_MAX):
            inputs = _cached_lists.get(key.hex)
            if inputs is None:
                entry = self._read(key)
                if entry is None or isinstance(entry, Outcome):
                    if entry is not None:
                        entry.inputs = key.inputs
                    return entry, key
                inputs = [tuple(name) for name in entry]
                if len(_cached_lists) > _CACHED_LISTS_MAX:
                    _cached_lists.clear()
                if inputs[0][0] != "occupied":
                    _cached_lists[key.hex] = inputs
            try:
                key = key.with_inputs({name: digest_input(name, self._key_builder.project, key) for name in inputs})
            except (LookupError, ValueError):
                # A newer version has written the list.
                break
        return None, key

    def request(self, key: CallKey) -> Tuple[Optional[str], bool, Optional[Outcome], CallKey]:
        """Asks the daemon for a result. It waits if another program computes it.

        :returns: the lease to compute it, whether there is a daemon, the outcome, and the key with all known inputs.
            The lease and the outcome can be None.
        """
        fields: Dict[str, Any] = {
            "function": self._key_builder.name,
            "project": _context.project_name() or hit_counter.DEFAULT_PROJECT,
            "wait_ms": _WAIT_MS,
            "user": _context.user_name(),
        }
        object_store = os.environ.get("FNODE_CACHE_STORE")
        if object_store:
            fields["place"] = object_store
        unreadable_hits, waiting = 0, Waiting(self._key_builder.name)
        while True:
            try:
                response = daemon.connection().request(
                    {"ask": dict(fields, key=key.hex)}, daemon.RESPONSE_TIMEOUT_S, waiting.on_progress
                )
            except daemon.DaemonUnavailableError:
                return None, False, None, key
            if "compute" in response:
                return response["compute"].get("lease"), True, None, key
            if "hit" in response:
                requested = key.hex
                outcome, key = self.find(key)
                unreadable_hits = unreadable_hits + 1 if key.hex == requested else 0
                if outcome is not None or unreadable_hits > 1:
                    # If the entry cannot be read, or is too old for this function, the function runs.
                    return None, True, outcome, key
            elif "busy" in response:
                waiting.on_busy(response["busy"])
            else:
                if "error" in response:
                    _console.warning_once(
                        "the daemon reported an error, so only cached results of this machine are used: {}".format(
                            daemon.error_message(response)
                        )
                    )
                # "alone" means that waiting would cause a deadlock. The function runs without a lease.
                return None, "alone" in response, None, key

    def _read(self, key: CallKey) -> Union[Outcome, List[Any], None]:
        """Reads the entry for a key: an outcome, or a list of inputs."""
        found = writer.find_pending(key.hex)
        if found is None:
            entry = entry_files.read(key.hex)
            if entry is None:
                return None
            found = entry.data, entry.record
        data, record = found
        seconds, expires_unix_ms = record.get("seconds") or 0.0, self._expiry(record)
        try:
            value, header = container.unpack(data, lambda reference: key.objects().resolve(reference))
        except (container.DamagedContainerError, MissingObjectError):
            return None
        except Exception as error:
            _console.warning_once(
                "a cached result of {} cannot be loaded ({}: {}), so the function runs again".format(
                    self._key_builder.name, type(error).__name__, error
                )
            )
            return None
        if "inputs" in header:
            return list(header["inputs"])
        if expires_unix_ms is not None and expires_unix_ms <= entry_files.unix_ms():
            return None
        if "free" in header and not are_free(key, self._key_builder.project, header["free"]):
            return [("occupied", str(len(key.inputs)))]
        effects: Sequence[Any] = ()
        if header.get("effects"):
            value, effects = value
        outcome = Outcome(value, True, seconds, key.hex, header.get("track", ()))
        outcome.effects, outcome.user = effects, record.get("user", "")
        outcome.expires_unix_ms = expires_unix_ms
        if header.get("raised"):
            if not isinstance(value, self._cached_exceptions):
                # Another program has stored the exception. This function does not use cached exceptions.
                return None
            outcome.raised = value
        return outcome

    def _expiry(self, record: Dict[str, Any]) -> Optional[int]:
        """Returns when a result expires: by its record, or by the `ttl` of this function if that is earlier."""
        stored: Optional[int] = record.get("expires_unix_ms")
        if self._ttl is None:
            return stored
        own = int(min(record.get("made_unix_ms", 0) + self._ttl * 1000, entry_files.EXPIRES_UNIX_MS_MAX))
        return own if stored is None else min(stored, own)
