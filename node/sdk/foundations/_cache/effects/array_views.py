"""Stores a part of a NumPy array, such as ``rows[:10]``, by its position. After a hit, both share memory again."""

from __future__ import annotations

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Optional, Tuple


def is_array(value: Any) -> bool:
    """Returns whether a value is an ordinary array of numbers that is not empty."""
    is_plain = type(value) is getattr(sys.modules.get("numpy"), "ndarray", None)
    return is_plain and value.dtype.kind in "biufc" and value.size > 0


def memory_id(array: Any) -> int:
    """Returns the id of the array that owns the memory of this one."""
    while type(array.base) is type(array):
        array = array.base
    return id(array)


def position_in(array: Any, view: Any) -> Optional[Tuple[Any, ...]]:
    """Returns the arguments of `create` after the first, or None if the view is no part of a contiguous array."""
    offset = view.__array_interface__["data"][0] - array.__array_interface__["data"][0]
    spans = [(length - 1) * step for length, step in zip(view.shape, view.strides)]
    start = offset + sum(span for span in spans if span < 0)
    end = offset + sum(span for span in spans if span > 0) + view.itemsize
    if not array.flags.forc or start < 0 or end > array.nbytes or view.flags.writeable != array.flags.writeable:
        return None
    return ("C" if array.flags.c_contiguous else "F", view.shape, view.dtype.str, offset, view.strides)


def create(array: Any, order: str, shape: Any, dtype: str, offset: int, strides: Any) -> Any:
    """Returns a view of an array. If the array has gaps in memory, it is a view of a copy."""
    return type(array)(shape, dtype, array.ravel(order), offset, strides)
