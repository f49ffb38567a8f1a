"""Pickles functions and arguments for `worker.py`. Large values are left out, so that calls can share them."""

from __future__ import annotations

import math
import sys
from functools import lru_cache
from typing import Any, Callable, Optional

from .._cache.storage import container
from .._errors import SubmissionError
from .._stages import serialization

# Number of items, or of bytes, from which a value is large.
_ARRAY_ITEMS, _LIST_ITEMS, _TEXT_BYTES = 1 << 15, 1 << 15, 1 << 18
_ARRAY_TYPES = {"ndarray", "memmap", "DataFrame", "Series", "Tensor"}
_PLAIN_TYPES = {str, bytes, int, float, bool, type(None)}


def is_large(value: Any) -> bool:
    """Whether a value is worth a file of its own. It must not share changeable objects with the rest of the call."""
    cls = type(value)
    if cls is str or cls is bytes:
        return len(value) >= _TEXT_BYTES
    if cls is list:
        return len(value) >= _LIST_ITEMS and _PLAIN_TYPES.issuperset(map(type, value))
    is_array = cls.__name__ in _ARRAY_TYPES and cls.__module__.startswith(("numpy", "pandas", "torch"))
    return is_array and math.prod(value.shape) >= _ARRAY_ITEMS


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


@lru_cache(maxsize=None)
def _pickler() -> Any:
    try:
        import cloudpickle
    except ImportError:
        return serialization._Pickler

    class Pickler(cloudpickle.CloudPickler):
        def reducer_override(self, value: Any) -> Any:
            cached = sys.modules.get("foundations._cache.cached")
            # A cached function is pickled by its name, which a job cannot look up in a notebook.
            if cached and type(value) is cached.Cached:
                if value.__module__ == "__main__" or "<locals>" in value.__qualname__:
                    return cached.Cached, (value.__wrapped__, value._options)
            return super().reducer_override(value)

    return Pickler
