"""Compares what the names in the project's modules, classes and functions refer to before and after a call.

A call can set a global or an attribute without reading it first. Only this comparison finds such a change.
"""

from __future__ import annotations

import threading
import types

from ..code import project_sources
from ..code.classes import GENERATED_ATTRIBUTES
from ..hashing import scalars
from ..hashing.watcher import MISSING

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterator, List, Tuple

# Names that Python and libraries set.
_IGNORED_NAMES = GENERATED_ATTRIBUTES | frozenset(
    ("__warningregistry__", "__builtins__", "__wrapped__", "__abstractmethods__")
)
# How deep to search for classes inside classes.
_CLASS_LEVELS_MAX = 3


class Namespaces:
    """A copy of all namespaces of the project. Create it before the call."""

    def __init__(self) -> None:
        # Pairs of a module, class or function, and its names and values.
        self._before = [(owner, dict(vars(owner))) for owner in _owners()]

    def owners(self) -> List[Any]:
        """Returns the modules, classes and functions that existed before the call."""
        return [owner for owner, _ in self._before]

    def changes(self) -> List[Tuple[Any, str, Any]]:
        """Returns the names that refer to something else now: owner, name and new value.

        For a deleted name, the value is `MISSING`.
        """
        changes: List[Tuple[Any, str, Any]] = []
        for owner, before in self._before:
            current = vars(owner)
            if len(current) == len(before) and all(map(_is_same_item, before.items(), current.items())):
                continue
            for name in [*current, *(name for name in before if name not in current)]:
                value = current.get(name, MISSING)
                if name not in _IGNORED_NAMES and _is_different(before.get(name, MISSING), value):
                    # An import adds a submodule to its parent. This is no effect.
                    if not (isinstance(value, types.ModuleType) and value.__name__.endswith("." + name)):
                        changes.append((owner, name, value))
        return changes

    def names_of(self, value: Any) -> List[Tuple[Any, str]]:
        """Returns all names that referred to an object before the call: pairs of owner and name."""
        return [(owner, name) for owner, before in self._before for name, content in before.items() if content is value]


def _is_same_item(before: Any, current: Any) -> bool:
    return before[1] is current[1] and before[0] == current[0]


def _is_different(before: Any, current: Any) -> bool:
    if before is current:
        return False
    encoded = scalars.encode(current)
    return encoded is None or encoded != scalars.encode(before)


def _owners() -> Iterator[Any]:
    """Yields all modules of the project, and the classes and functions that they define."""
    from ..cached import Cached

    for module in project_sources.modules():
        yield module
        pending = [(value, 0) for value in list(vars(module).values())]
        while pending:
            value, level = pending.pop()
            if isinstance(value, type):
                if value.__module__ == module.__name__ and level < _CLASS_LEVELS_MAX:
                    yield value
                    pending.extend(
                        (inner, level + 1) for inner in list(vars(value).values()) if isinstance(inner, type)
                    )
            elif isinstance(value, (types.FunctionType, Cached)) and value.__module__ == module.__name__:
                yield value
            elif isinstance(value, threading.local):
                # This gives the attributes of the current thread.
                yield value
