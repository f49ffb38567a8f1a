"""Tells the user what the cache does for a slow call, and notes the calls of a job for `fnode cache why JOB`.

The lines go to standard error, so that the output of a program does not depend on its speed.
"""

from __future__ import annotations

import sys
import time
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from itertools import islice
from typing import TYPE_CHECKING, Any

from .. import _console, _context
from .storage import container, daemon, entry_files, hit_counter, writer
from .tracing.pause import pause_tracing

if TYPE_CHECKING:
    from .key import CallKey
    from .lookup import Outcome

# Calls that take or save less time print nothing.
SLOW_S = 3.0
_PROGRESS_INTERVAL_S = 10.0
_INFO_LEVEL = 20
_NAMED_CHANGES_MAX = 3
# The daemon accepts lines of 1 MiB.
_SENT_PARTS_MAX = 2000
_NOTES_MAX = 30
_NOTE_LIFETIME_MS = 90 * 24 * 3600 * 1000

# Job, function and outcome of the calls that this process has noted.
_noted: set[tuple[str, str, str]] = set()


def _say(text: str) -> None:
    if _console.minimum_level() <= _INFO_LEVEL:
        with suppress(OSError, ValueError, AttributeError):
            sys.stderr.write(f"Foundations INFO: {text}\n")


def _duration(seconds: float) -> str:
    if seconds < 120:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.1f} h"


def on_hit(function: str, outcome: Outcome) -> None:
    """A call has got a stored result."""
    if outcome.seconds >= SLOW_S or _is_new(function, "reused"):
        reason = f"the result of {outcome.user}, which saves {_duration(outcome.seconds)}"
        if outcome.seconds >= SLOW_S:
            _say(f"{function} uses {reason} (fnode cache why {(outcome.key or '')[:12]})")
        note(function, "reused", reason, outcome.key or "")


def why_computed(function: str, key: CallKey, seconds: float) -> str:
    """Returns why a key has no result, or nothing if nobody will read it. The new result must not be stored yet."""
    if seconds < SLOW_S and not _is_new(function, "computed"):
        return ""
    parts = sorted(key.parts(), key=lambda part: part[0] in ("file", "existence of"))
    # JSON cannot hold the names of all files.
    sent = list(islice((part for part in parts if part[1].isprintable()), _SENT_PARTS_MAX))
    answer: dict[str, Any] = {}
    with suppress(daemon.DaemonUnavailableError):
        request = {"why": {"key": key.hex, "function": function, "parts": sent, **_owner()}}
        answer = daemon.connection().request(request, daemon.RESPONSE_TIMEOUT_S).get("why", {})
    changed = answer.get("changed") or []
    if answer.get("refused"):
        return str(answer["refused"])
    if any(name[0] == "occupied" for name in key.inputs):
        return "another file was in the place of its output"
    if changed:
        more = f" and {len(changed) - _NAMED_CHANGES_MAX} more" * (len(changed) > _NAMED_CHANGES_MAX)
        return f"it differs from an earlier call in {', '.join(changed[:_NAMED_CHANGES_MAX])}{more}"
    return (
        "its files or other inputs have changed" if key.inputs else "no earlier call had this code and these arguments"
    )


def on_stored(function: str, reason: str, outcome: Outcome) -> None:
    """A call has computed and stored its result."""
    key = outcome.key or ""
    if outcome.seconds >= SLOW_S:
        _say(f"{function} computed for {_duration(outcome.seconds)}, because {reason} (fnode cache why {key[:12]})")
    note(function, "computed", reason, key)


@lru_cache(maxsize=None)
def on_outer_log(path: str) -> None:
    """A call has added to a file outside of the project and of its arguments."""
    _say(f"{path} counts as a log, so a cache hit does not add to it. Pass it as a pathlib.Path to change that.")


def _is_new(function: str, outcome: str) -> bool:
    job = _context.job_id()
    return bool(job) and len(_noted) < _NOTES_MAX and (job, function, outcome) not in _noted


def _owner() -> dict[str, str]:
    return {"project": _context.project_name() or hit_counter.DEFAULT_PROJECT, "user": _context.user_name()}


def note(function: str, outcome: str, reason: str, key: str = "") -> None:
    """Stores a job's first call of a function with this outcome. Like a list of inputs, the entry is no result."""
    if _is_new(function, outcome):
        call = (_context.job_id() or "", function, outcome)
        _noted.add(call)
        name, now = sha256(ascii(call).encode()).hexdigest(), entry_files.unix_ms()
        fields = {"function": function, "outcome": outcome, "reason": reason, "key": key}
        record = {"key": name, "function": f"job {call[0]} (inputs)", "seconds": 0, "node": None, **_owner()}
        record.update(made_unix_ms=now, expires_unix_ms=now + _NOTE_LIFETIME_MS)
        with pause_tracing(), suppress(OSError):
            writer.write(record, None, name, container.pack(None, [(*it, "") for it in fields.items()]), True)


class Waiting:
    """Prints what a call waits for."""

    def __init__(self, function: str) -> None:
        self._function = function
        self._next_progress = 0.0
        self._has_named_node = False

    def on_progress(self, progress: dict[str, int]) -> None:
        """The daemon reports how much of the result has arrived."""
        if progress.get("bytes_total") and time.monotonic() >= self._next_progress:
            self._next_progress = time.monotonic() + _PROGRESS_INTERVAL_S
            done, total = (progress[name] / (1 << 20) for name in ("bytes_done", "bytes_total"))
            _say(f"{self._function} waits for its result: {done:.0f} of {total:.0f} MiB have arrived")

    def on_busy(self, busy: dict[str, Any]) -> None:
        """Another program computes the result."""
        if not self._has_named_node and busy["seconds"] >= SLOW_S:
            self._has_named_node = True
            _say(f"{self._function} waits for an equal call on {busy['node']}, begun {_duration(busy['seconds'])} ago")
