"""Finds the large values of calls. They are left out of their pickles, so that calls can share them."""

from __future__ import annotations

import math
import weakref
from collections import deque
from typing import Any, Callable, Deque, Dict, Optional, Tuple

# Number of items, or of bytes, from which a value is large.
_ARRAY_ITEMS, _LIST_ITEMS, _TEXT_BYTES = 1 << 15, 1 << 12, 1 << 18
_REPEATED_ITEMS = 1 << 9
# Number of lists and texts that a `Memo` keeps in memory, because they have no weak references.
_HELD_MAX = 8
_ARRAY_TYPES = {"ndarray", "memmap", "DataFrame", "Series", "Tensor"}
_PLAIN_TYPES = {str, bytes, int, float, bool, type(None)}


def is_plain(call: Tuple[Tuple[Any, ...], Dict[str, Any]]) -> bool:
    """Whether the arguments of a call cannot be changed."""
    return not call[1] and _PLAIN_TYPES.issuperset(map(type, call[0]))


def may_be_shared(value: Any) -> bool:
    """Whether a value is worth a file of its own, at least if several calls have it, like the indices of a
    cross-validation. It must not share changeable objects with the rest of the call."""
    cls = type(value)
    if cls is str or cls is bytes:
        return len(value) >= _TEXT_BYTES
    if cls is list:
        return len(value) >= _LIST_ITEMS and _PLAIN_TYPES.issuperset(map(type, value))
    return _array_items(value) >= _REPEATED_ITEMS


def is_large(value: Any) -> bool:
    """Whether a value that may be shared gets a file even if only one call has it."""
    return isinstance(value, (str, bytes, list)) or _array_items(value) >= _ARRAY_ITEMS


def _array_items(value: Any) -> int:
    cls = type(value)
    is_array = cls.__name__ in _ARRAY_TYPES and cls.__module__.startswith(("numpy", "pandas", "torch"))
    return int(math.prod(value.shape)) if is_array else 0


class Memo:
    """The values of earlier calls by their identity, each with the name of its file or with an empty name.

    It does not keep arrays in memory, because a generator can make more of them than fit.
    """

    def __init__(self) -> None:
        self._known: Dict[int, Tuple[Callable[[], Any], str]] = {}
        self._held: Deque[int] = deque()

    def get(self, value: Any) -> Optional[str]:
        """None if the value is new."""
        known = self._known.get(id(value))
        return known[1] if known is not None and known[0]() is value else None

    def set(self, value: Any, name: str) -> None:
        """Remembers a value."""
        try:
            self._known[id(value)] = weakref.ref(value), name
        except TypeError:
            self._known[id(value)] = lambda: value, name
            self._held.append(id(value))
            if len(self._held) > _HELD_MAX:
                self._known.pop(self._held.popleft(), None)
