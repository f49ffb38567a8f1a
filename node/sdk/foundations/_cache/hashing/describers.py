"""Selects the function that describes an object, by the type of the object."""

from __future__ import annotations

import enum

from ..code import classes, docs_and_hints, functions, libraries
from . import added_state, arrays, clients, file_contents, values

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict

    from .object_graph import Node
    from .traversal import Traversal

    Describer = Callable[[Any, Traversal], Node]

# A class can have a method of this name, which takes a traversal and returns a node.
DESCRIBE_METHOD = "_foundations_describe"
_SELECTED_MAX = 20_000

_BY_TYPE: Dict[type, Describer] = {**functions.BY_TYPE, **values.BY_TYPE}
# By package and name of the class, so that no package must be imported. They also apply to subclasses.
_BY_NAME: Dict[Any, Describer] = {
    **arrays.BY_NAME,
    **clients.BY_NAME,
    **docs_and_hints.BY_NAME,
    **file_contents.BY_NAME,
    **libraries.BY_NAME,
    **values.BY_NAME,
}
# The describers that were selected for other types.
_selected: Dict[type, Describer] = {}


def describe(value: Any, traversal: Traversal) -> Node:
    """Describes an object.

    :raises UnhashableError: the object has no content.
    """
    cls = type(value)
    describer = _BY_TYPE.get(cls) or _selected.get(cls)
    if describer is None:
        describer = _select(cls)
        if len(_selected) > _SELECTED_MAX:
            _selected.clear()
        _selected[cls] = describer
    return describer(value, traversal)


def _select(cls: type) -> Describer:
    if issubclass(cls, type):
        return classes.describe_class
    if hasattr(cls, DESCRIBE_METHOD):
        return lambda value, traversal: getattr(value, DESCRIBE_METHOD)(traversal)
    if issubclass(cls, enum.Enum):
        return classes.describe_enum_member
    for base in cls.__mro__:
        package = (getattr(base, "__module__", None) or "").partition(".")[0]
        describer = _BY_NAME.get((package, base.__name__))
        if describer is not None:
            if not added_state.is_possible(cls):
                return describer
            return lambda value, traversal: added_state.extend(describer(value, traversal), value, traversal)
    return values.describe_object
