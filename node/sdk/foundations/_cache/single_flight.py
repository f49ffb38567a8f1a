"""Prevents that two threads of this process compute the same result at the same time.

The first thread computes, and the others wait for it. A thread does not wait if this could cause a deadlock.
"""

from __future__ import annotations

import threading

from .._system import register_at_fork

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Dict, Optional

# Maximum time in seconds to wait for another thread. Deadlocks through thread pools cannot be detected here. After this
# time, both threads compute.
_WAIT_MAX_S = 600.0


class Computation:
    """A computation that is running."""

    __slots__ = ("thread", "is_finished", "is_stored")

    def __init__(self, thread: int) -> None:
        self.thread = thread
        self.is_finished = threading.Event()
        # Whether the cache has the result now.
        self.is_stored = False


_lock = threading.Lock()
_running: Dict[str, Computation] = {}
# By thread: the key that it waits for.
_waits: Dict[int, str] = {}


def start(key: str) -> Optional[Computation]:
    """Returns the computation of this key in another thread.

    Returns None if this thread must compute, and then call `finish`.
    """
    thread = threading.get_ident()
    with _lock:
        computation = _running.get(key)
        if computation is None:
            _running[key] = Computation(thread)
            return None
        return computation


def wait(key: str, computation: Computation) -> bool:
    """Waits for another thread. Returns True if the cache has the result now, and False if this thread must compute."""
    thread = threading.get_ident()
    with _lock:
        if _would_deadlock(computation, thread):
            return False
        _waits[thread] = key
    try:
        computation.is_finished.wait(_WAIT_MAX_S)
    finally:
        with _lock:
            _waits.pop(thread, None)
    return computation.is_stored


def finish(key: str, is_stored: bool) -> None:
    """Ends the computation of this thread and wakes all threads that wait for it."""
    with _lock:
        computation = _running.get(key)
        if computation is None or computation.thread != threading.get_ident():
            return
        del _running[key]
    computation.is_stored = is_stored
    computation.is_finished.set()


def _would_deadlock(computation: Computation, thread: int) -> bool:
    """Returns whether the computation runs in this thread, or waits for it, directly or through other threads."""
    visited = set()
    other = computation.thread
    while other != thread:
        if other in visited or other not in _waits or _waits[other] not in _running:
            return False
        visited.add(other)
        other = _running[_waits[other]].thread
    return True


def _after_fork() -> None:
    global _lock
    _lock = threading.Lock()
    # The other threads do not exist in the child.
    _running.clear()
    _waits.clear()


register_at_fork(after_in_child=_after_fork)
