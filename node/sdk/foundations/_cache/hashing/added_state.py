"""Finds the state that a program adds to an object of a library: its own subclass, and further attributes.

A special describer knows only what the library itself stores, such as the elements of an array. Everything else counts
by the one rule of this module: an attribute is added unless the classes of the library declare or set it.
"""

from __future__ import annotations

import copyreg
import threading
import types
from functools import lru_cache, partialmethod

from ..code import bytecode, packages
from .object_graph import Node
from .type_traits import OUTPUT_TYPES, names_with_packages

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    from .traversal import Traversal

# The content of a node whose children are the description by the library, the subclass, and the added attributes.
EXTENDED = b"extended"
# What Python copies to the wrappers of functions, and what it adds to wrappers and to members of enums.
_SET_BY_PYTHON = frozenset(
    "__wrapped__ __module__ __name__ __qualname__ __doc__ __annotations__ __annotate__ __type_params__ __signature__ "
    "cache_parameters __objclass__ _value_ _name_ _sort_order_ _inverted_".split()
)


def is_possible(cls: Any) -> bool:
    """Returns whether the objects of a class can have added state. Ordinary arrays and numbers cannot."""
    if cls not in library_classes(cls):
        return True
    if packages.of_module(cls.__module__) != packages.PYTHON and not names_with_packages(cls).isdisjoint(OUTPUT_TYPES):
        # Packages keep times and connections in progress bars and the like, and set them from many places.
        return False
    return cls.__dictoffset__ != 0 or issubclass(cls, threading.local)


def extend(node: Node, value: object, traversal: Traversal, with_class: bool = True) -> Node:
    """Returns the description of an object together with its added state."""
    cls: Any = type(value)
    with_docstring = "docs" in traversal.metadata
    added = attributes(value, with_docstring)
    if traversal.is_watching:
        traversal.watcher.watch_condition(
            lambda: type(value) is cls and _are_same(attributes(value, with_docstring), added)
        )
    subclass = cls if with_class and cls not in library_classes(cls) else None
    if subclass is None and not added:
        return node
    named = [Node(b"attribute " + name.encode("utf-8", "replace"), [added[name]], child_names=[""]) for name in added]
    fields = Node(b"added", named, child_names=["." + name for name in added]) if added else None
    return Node(EXTENDED, [node, subclass, fields], child_names=["", "", ""])


def attributes(value: object, with_docstring: bool = False) -> dict[str, Any]:
    """Returns the added attributes of an object, sorted by name."""
    cls: Any = type(value)
    namespace = getattr(value, "__dict__", None)
    slots = _added_slots(cls)
    if not namespace and not slots:
        return {}
    found = {name: content for name, content in list((namespace or {}).items()) if is_added(cls, name)}
    found.update({name: getattr(value, name) for name in slots if hasattr(value, name)})
    if with_docstring and namespace and "__doc__" in namespace:
        found["__doc__"] = namespace["__doc__"]
    # NumPy sets this attribute itself, but leaves it out of the pickle of a masked array.
    if namespace and namespace.get("_hardmask"):
        found["_hardmask"] = True
    return dict(sorted(found.items()))


def _are_same(one: dict[str, Any], other: dict[str, Any]) -> bool:
    return one.keys() == other.keys() and all(one[name] is other[name] for name in one)


@lru_cache(maxsize=4096)
def library_classes(cls: Any) -> tuple[type, ...]:
    """Returns those among a class and its bases that belong to Python, or to the package of its most basic class.

    So for a table of geopandas, the library is pandas.
    """
    owners = [(base, packages.of_module(base.__module__)) for base in cls.__mro__]
    basic = [package for _, package in owners if package not in (None, packages.PYTHON)][-1:]
    return tuple(base for base, package in owners if package in (packages.PYTHON, *basic))


@lru_cache(maxsize=4096)
def _added_slots(cls: Any) -> list[str]:
    if cls in library_classes(cls):
        return []
    return [name for name in copyreg._slotnames(cls) if is_added(cls, name)]  # type: ignore[attr-defined]


@lru_cache(maxsize=20_000)
def is_added(cls: Any, name: object) -> bool:
    """Returns whether an attribute of the objects of a class is unknown to the library of this class."""
    if not isinstance(name, str) or name in _SET_BY_PYTHON:
        return False
    # A subclass of a pandas table lists its own attributes there.
    listed = getattr(cls, "_metadata", None)
    if cls not in library_classes(cls) and isinstance(listed, list) and name in listed:
        return True
    bases = library_classes(cls)
    if any(name in vars(base) or name in _declared_names(base) for base in bases):
        return False
    return not any(bytecode.sets_attribute(code, name) for base in bases for code in _methods(base))


def _declared_names(cls: type) -> Any:
    annotations = vars(cls).get("__annotations__")
    return annotations if isinstance(annotations, dict) else ()


def _methods(cls: type) -> Iterator[types.CodeType]:
    """Yields the code of the methods and properties of a class, also below decorators."""
    pending = list(vars(cls).values())
    while pending:
        value = pending.pop()
        if isinstance(value, types.FunctionType):
            yield value.__code__
            pending.append(vars(value).get("__wrapped__"))
        elif isinstance(value, property):
            pending += [value.fget, value.fset]
        elif isinstance(value, partialmethod):
            pending.append(value.func)
