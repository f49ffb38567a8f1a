"""Detects whether the objects that a digest was computed from have changed since then.

This is much faster than computing the digest again, because objects are compared by identity and not by content.
Objects that change in place, such as arrays, are hashed again.
"""

from __future__ import annotations

from operator import is_

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, List, Tuple

# Stands for a name that does not exist, or a variable without a value.
MISSING: Any = object()


class Watcher:
    """Remembers what objects contained. `is_unchanged` compares this with what they contain now."""

    __slots__ = (
        "_names",
        "_functions",
        "_cells",
        "_mappings",
        "_instances",
        "_sequences",
        "_conditions",
        "_names_fast",
    )

    def __init__(self) -> None:
        # By the id of a namespace: the namespace, and the values of the names that were looked up in it.
        self._names: Dict[int, Tuple[Any, Dict[str, Any]]] = {}
        self._functions: List[Tuple[Any, ...]] = []
        self._cells: List[Tuple[Any, Any]] = []
        self._mappings: List[Tuple[Any, Tuple[Any, ...], Tuple[Any, ...]]] = []
        self._instances: List[Tuple[Any, type, Any]] = []
        self._sequences: List[Tuple[Any, Tuple[Any, ...]]] = []
        self._conditions: List[Callable[[], bool]] = []
        # The content of `_names` as tuples, which are faster to compare. Made at the first comparison.
        self._names_fast: Any = None

    def watch_name(self, namespace: Any, name: str) -> Any:
        """Watches a name in a namespace. Returns its value, or `MISSING`."""
        value = namespace.get(name, MISSING)
        self._names.setdefault(id(namespace), (namespace, {}))[1][name] = value
        return value

    def watch_function(self, function: Any) -> None:
        """Watches the code, the default arguments, the name and the docstring of a function."""
        defaults = (function.__defaults__, function.__kwdefaults__)
        self._functions.append((function, function.__code__, *defaults, function.__name__, function.__doc__))

    def watch_cell(self, cell: Any) -> Any:
        """Watches a variable of an enclosing function. Returns its value, or `MISSING`."""
        value = cell_value(cell)
        self._cells.append((cell, value))
        return value

    def watch_mapping(self, mapping: Any) -> None:
        """Watches the keys and values of a dict or a namespace."""
        self._mappings.append((mapping, tuple(mapping), tuple(mapping.values())))

    def watch_instance(self, value: Any, cls: type, attributes: Any) -> None:
        """Watches the class and the attributes of an object."""
        self.watch_owner(value, cls, attributes)
        self.watch_mapping(attributes)

    def watch_owner(self, value: Any, cls: type, attributes: Any) -> None:
        """Watches that an object keeps its class and its `__dict__`, whatever this contains."""
        self._instances.append((value, cls, attributes))

    def watch_elements(self, collection: Any) -> None:
        """Watches the elements of a list or a set."""
        self._sequences.append((collection, tuple(collection)))

    def watch_condition(self, condition: Callable[[], bool]) -> None:
        """Watches anything else. `condition` returns False after a change. It may be slow."""
        self._conditions.append(condition)

    def has_read(self, namespace: Any, name: str) -> bool:
        """Returns whether the name, or the whole namespace, is watched."""
        if name in self._names.get(id(namespace), (None, ()))[1]:
            return True
        return any(mapping is namespace for mapping, _, _ in self._mappings)

    def changed_cells(self) -> List[Any]:
        """Returns the variables of enclosing functions that have another value now."""
        return [cell for cell, value in self._cells if cell_value(cell) is not value]

    def is_unchanged(self) -> bool:
        """Returns whether all watched objects still contain the same."""
        try:
            return self._compare()
        except RuntimeError:
            # Another thread changed a dict during the comparison.
            return False

    def _compare(self) -> bool:
        if self._names_fast is None:
            self._names_fast = [
                (namespace, tuple(values), tuple(values.values())) for namespace, values in self._names.values()
            ]
        for namespace, names, values in self._names_fast:
            if not all(map(is_, map(namespace.get, names, _missing_values(len(names))), values)):
                return False
        for function, code, defaults, keyword_defaults, name, docstring in self._functions:
            if function.__code__ is not code or function.__defaults__ is not defaults:
                return False
            if function.__kwdefaults__ is not keyword_defaults:
                return False
            if function.__name__ is not name or function.__doc__ is not docstring:
                return False
        for cell, value in self._cells:
            if cell_value(cell) is not value:
                return False
        for mapping, keys, values in self._mappings:
            if len(mapping) != len(keys) or not all(map(is_, mapping, keys)):
                return False
            if not all(map(is_, mapping.values(), values)):
                return False
        for value, cls, attributes in self._instances:
            if type(value) is not cls or value.__dict__ is not attributes:
                return False
        for collection, elements in self._sequences:
            if len(collection) != len(elements) or not all(map(is_, collection, elements)):
                return False
        return all(condition() for condition in self._conditions)


def cell_value(cell: Any) -> Any:
    """Returns the value of a variable of an enclosing function, or `MISSING`."""
    try:
        return cell.cell_contents
    except ValueError:
        return MISSING


_MISSING_VALUES: Dict[int, Tuple[Any, ...]] = {}


def _missing_values(count: int) -> Tuple[Any, ...]:
    """Returns a tuple of `MISSING`. Tuples are reused, because this runs at each call of a cached function."""
    values = _MISSING_VALUES.get(count)
    if values is None:
        values = _MISSING_VALUES[count] = (MISSING,) * count
    return values
