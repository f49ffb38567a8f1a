"""Pickles functions and arguments for `worker.py`. Large values are left out, so that calls can share them."""

from __future__ import annotations

import linecache
import marshal
import math
import os
import sys
import weakref
from collections import deque
from functools import lru_cache
from types import CodeType
from typing import Any, Callable, Deque, Dict, List, Optional, Tuple

from .._cache.storage import container
from .._errors import SubmissionError
from .._stages import driver_script, serialization
from . import worker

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


def pickled(value: Any, reference_to: Optional[Callable[[Any], Any]] = None) -> container.PickledValue:
    """:raises SubmissionError: the value cannot be pickled."""
    try:
        return container.PickledValue(_pickler(), value, reference_to)
    except Exception as error:
        hint = "" if has_cloudpickle() else "; define functions at the top level of a module, or install cloudpickle"
        raise SubmissionError(f"the call cannot be sent to a job ({type(error).__name__}: {error}){hint}") from error


def has_cloudpickle() -> bool:
    """Whether the functions of a script or notebook travel as code, with the globals that they use."""
    return _pickler() is not serialization._Pickler


def _source(path: str) -> Tuple[str, Optional[List[str]]]:
    """The path that a source file has in a job, and its lines if it is the cell of a notebook."""
    # Entries without a time of change have no file.
    known: Any = linecache.cache.get(path, ())
    if len(known) == 4 and known[1] is None:
        return path, known[2]
    if path.startswith("<") or not driver_script.is_inside(path, os.curdir):
        return path, None
    return os.path.relpath(os.path.realpath(path)).replace(os.sep, "/"), None


@lru_cache(maxsize=None)
def _pickler() -> Any:
    try:
        import cloudpickle
    except ImportError:
        return serialization._Pickler

    class Pickler(cloudpickle.CloudPickler):
        def reducer_override(self, value: Any) -> Any:
            if type(value) is CodeType:
                # cloudpickle would drop the name of the file, which tracebacks and the cache need.
                return worker.load_code, (marshal.dumps(value), *_source(value.co_filename))
            cached = sys.modules.get("foundations._cache.cached")
            # A cached function is pickled by its name, which a job cannot look up in a notebook.
            if cached and type(value) is cached.Cached:
                if value.__module__ == "__main__" or "<locals>" in value.__qualname__:
                    return cached.Cached, (value.__wrapped__, value._options)
            return super().reducer_override(value)

    return Pickler
