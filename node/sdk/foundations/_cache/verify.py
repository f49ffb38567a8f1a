"""Reads how the program uses the cache from the environment, and reports results that differ from a new computation.

``FNODE_CACHE=verify`` computes each cached result again, and ``verify:0.1`` a random tenth of them. The command
``fnode cache verify`` uses this, and reads the report file.
"""

from __future__ import annotations

import os
from json import dumps
from random import Random

from .. import _console, _system

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Dict, Set

# The environment variables. `fnode cache verify` sets both.
_MODE_VARIABLE = "FNODE_CACHE"
_REPORT_VARIABLE = "FNODE_CACHE_REPORT"

_OFF = ("off", "0", "false", "no")
_ON = ("", "on", "1", "true", "yes")

# By function: the keys whose results differ.
_different_keys: Dict[str, Set[str]] = {}
# Not the global generator, so that the program gets the same random numbers as without the cache.
_random = Random()


def mode() -> str:
    """Returns how to handle the current call: ``on``, ``off`` or ``verify``."""
    # The cache cannot see which files a function reads on Windows.
    value = os.environ.get(_MODE_VARIABLE) if _system.IS_POSIX else "off"
    if not value:
        return "on"
    normalized = value.strip().lower()
    if normalized in _ON:
        return "on"
    if normalized in _OFF:
        return "off"
    if normalized == "verify":
        return "verify"
    name, _, share_text = normalized.partition(":")
    try:
        share = float(share_text)
    except ValueError:
        share = 0.0
    if name == "verify" and 0.0 < share <= 1.0:
        return "verify" if _random.random() < share else "on"
    _console.warning_once(
        "{}={} is not a valid value, so the cache is on. Use off, on, verify or verify:0.1.".format(
            _MODE_VARIABLE, value
        )
    )
    return "on"


def report(function: str, key: str, is_same: bool) -> None:
    """Reports a comparison of a cached result with a new computation. Warns if they are different."""
    _write_report(function, key, is_same)
    if not is_same:
        _warn(function, key)


def _warn(function: str, key: str) -> None:
    """Warns once for each key. Only the first warning for a function explains the possible reasons."""
    keys = _different_keys.setdefault(function, set())
    if key in keys:
        return
    keys.add(key)
    if len(keys) > 1:
        _console.warning("the cached result of {} with the key {} is different, too".format(function, key))
        return
    _console.warning(
        "the cached result of {} with the key {} differs from a new computation. If the function depends on something "
        "that the cache cannot see, add it to depends_on.".format(function, key)
    )


def _write_report(function: str, key: str, is_same: bool) -> None:
    path = os.environ.get(_REPORT_VARIABLE)
    if not path:
        return
    line = dumps({"function": function, "key": key, "same": is_same}) + "\n"
    try:
        # A single write, so that lines of several processes are not mixed.
        descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.write(descriptor, line.encode("utf-8"))
        finally:
            os.close(descriptor)
    except OSError as error:
        _console.warning_once("cannot write the report {}: {}".format(path, error))
