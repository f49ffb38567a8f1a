"""Finds the same objects again when another process repeats a call.

A stored result may contain an object that the caller already has, such as an argument or a global. Then the pickle
contains only a reference. After a cache hit, the caller gets its own object and not a copy.

A reference contains the path to the object: its position in the parent, the position of the parent, and so on. Calls
with equal keys have equal object graphs, so a path leads to the same object in each process.
"""

from __future__ import annotations

import sys
import types
from array import array

from ..code import packages
from ..hashing import added_state, clients, scalars
from ..hashing.type_traits import is_value
from ..hashing.values import has_default_pickling
from ..storage.container import NotStorableError
from . import array_views, object_state

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterator, List, Optional, Set, Tuple

    from ..code.code_digest import CodeDigest
    from ..hashing.object_graph import GraphNode
    from ..hashing.traversal import Traversal

    ObjectPath = Tuple[int, ...]
    Reference = Tuple[Any, ...]

_DIGEST_BYTES = 32
_CODE_TYPES = (type, types.FunctionType, types.BuiltinFunctionType)
# Kinds of references. They are stored in cache entries.
_BY_PATH, _ATTRIBUTE, _CALLED_FUNCTION, _NAN, _MODULE, _VIEW = "way", "field", "function", "nan", "module", "view"
_BY_DIGEST = "digest"


class MissingObjectError(Exception):
    """A stored result refers to an object that does not exist in this process."""


class ObjectIndex:
    """The objects that one traversal has reached, with their paths and digests.

    It needs less memory than the traversal, because it is kept as long as the digest of the code.
    """

    __slots__ = (
        "_indices",
        "_objects",
        "_parents",
        "_positions",
        "_digests",
        "_children",
        "_stored_by_reference",
        "added_attributes",
    )

    def __init__(self, traversal: Traversal) -> None:
        self._indices = traversal.indices
        self._objects = dict(zip(traversal.indices.values(), traversal.objects))
        self._parents = array("i", [node.parent for node in traversal.nodes])
        self._positions = array("i", [node.position for node in traversal.nodes])
        self._digests = b"".join(traversal.node_digests)
        # Computed when needed: the index of each node by parent and position.
        self._children: Dict[Tuple[int, int], int] = {}
        self._stored_by_reference: Optional[Dict[int, Any]] = None
        # The digests of the attributes that the program has added to arrays and tables, by the id of the object.
        self.added_attributes: Dict[int, bytes] = {}
        self._remove_inner_objects(traversal.nodes)

    def _remove_inner_objects(self, nodes: List[GraphNode]) -> None:
        """Removes what is inside objects that are read and written as a whole, such as the columns of a table.

        These inner objects are created again whenever the table is read.
        """
        wholes = {
            index
            for index, value in self._objects.items()
            if nodes[index].children and object_state.is_whole(type(value))
        }
        for index in wholes:
            if nodes[index].content == added_state.EXTENDED and isinstance(nodes[index].children[-1], int):
                start = nodes[index].children[-1] * _DIGEST_BYTES
                self.added_attributes[id(self._objects[index])] = self._digests[start : start + _DIGEST_BYTES]
        inner: Set[int] = set()
        for index in range(min(wholes) + 1, len(nodes)) if wholes else ():
            if self._parents[index] in wholes or self._parents[index] in inner:
                inner.add(index)
        for index in inner.intersection(self._objects):
            self._indices.pop(id(self._objects.pop(index)), None)

    def __iter__(self) -> Iterator[Any]:
        return iter(list(self._objects.values()))

    def digest_of(self, value: Any) -> Optional[bytes]:
        """Returns the digest that an object had during the traversal, or None if it was not reached."""
        index = self._indices.get(id(value))
        return None if index is None else self._digests[index * _DIGEST_BYTES : (index + 1) * _DIGEST_BYTES]

    @property
    def stored_by_reference(self) -> Dict[int, Any]:
        """The objects that a result refers to instead of containing a copy, by id."""
        if self._stored_by_reference is None:
            self._stored_by_reference = {
                id(value): value for value in self._objects.values() if _is_stored_by_reference(value)
            }
        return self._stored_by_reference

    def path_to(self, value: Any) -> Optional[ObjectPath]:
        """Returns the path to an object. Returns None if it was not reached, or if a set is on the path."""
        index = self._indices.get(id(value))
        if index is None:
            return None
        positions = []
        while self._parents[index] >= 0:
            if self._positions[index] < 0:
                return None
            positions.append(self._positions[index])
            index = self._parents[index]
        return tuple(reversed(positions))

    def at_path(self, path: ObjectPath) -> Any:
        """Returns the object at the end of a path.

        :raises MissingObjectError: there is none.
        """
        if not self._children:
            self._children = dict(zip(zip(self._parents, self._positions), range(len(self._parents))))
        index = 0
        for position in path:
            index = self._children.get((index, position), -1)
        if index not in self._objects:
            raise MissingObjectError
        return self._objects[index]


class CallObjects:
    """All objects that one call can reach through its arguments and the globals of its code.

    A reference to an object is one of these tuples:

    - ``("way", number of the object index, *path)``
    - ``("digest", number of the object index, digest)`` for a class or a function in a set
    - ``("field", reference to another object, attribute)``
    - ``("view", reference to an array, *position)``
    - ``("module", name)``
    - ``("nan", module)`` for the constant `nan` of a module
    - ``("function",)`` for the cached function itself
    """

    def __init__(self, arguments: List[Traversal], code_digests: List[CodeDigest]) -> None:
        self.arguments = [ObjectIndex(traversal) for traversal in arguments]
        self._indexes = self.arguments + [code_digest.objects for code_digest in code_digests]
        self._function = code_digests[0].code
        # By the id of an object, the number of the first index that contains it. Computed when needed.
        self._index_numbers: Optional[Dict[int, int]] = None
        # Objects in attributes that a class leaves out of its pickle, such as locks. By id: owner, attribute and
        # object.
        self._unpickled: Dict[int, Tuple[Any, str, Any]] = {}

    def find_unpickled_attributes(self) -> None:
        """Prepares `reference_to`. Call this before the function runs. A hit does not need it."""
        for index in self._indexes:
            for owner in index.stored_by_reference.values():
                attributes = getattr(owner, "__dict__", None)
                if (
                    type(attributes) is dict
                    and not isinstance(owner, _CODE_TYPES)
                    and not has_default_pickling(type(owner))
                ):
                    self._unpickled.update(
                        {
                            id(value): (owner, name, value)
                            for name, value in attributes.items()
                            if _is_stored_by_reference(value)
                        }
                    )

    def __iter__(self) -> Iterator[Any]:
        return iter(
            {id(value): value for index in self._indexes for value in index.stored_by_reference.values()}.values()
        )

    def reference_to(self, value: Any) -> Optional[Reference]:
        """Returns a reference to an object that existed before the call. Returns None for other objects.

        :raises NotStorableError: a copy of the object could reveal credentials.
        """
        if self._index_numbers is None:
            self._index_numbers = {}
            for number, index in reversed(list(enumerate(self._indexes))):
                self._index_numbers.update(dict.fromkeys(index.stored_by_reference, number))
        if type(value) is float and value != value:
            # `math.nan in values` is true only if the list contains the same object.
            modules = [module for module in ("math", "numpy") if getattr(sys.modules.get(module), "nan", None) is value]
            return (_NAN, modules[0]) if modules else None
        index_number = self._index_numbers.get(id(value))
        if index_number is not None:
            path = self._indexes[index_number].path_to(value)
            if path is None and isinstance(value, _CODE_TYPES):
                return (_BY_DIGEST, index_number, self._indexes[index_number].digest_of(value))
            return None if path is None else (_BY_PATH, index_number, *path)
        if isinstance(value, types.ModuleType):
            return (_MODULE, value.__name__) if sys.modules.get(value.__name__) is value else None
        if value is self._function:
            return (_CALLED_FUNCTION,)
        if id(value) in self._unpickled:
            owner, name, _ = self._unpickled[id(value)]
            owner_reference = self.reference_to(owner)
            return None if owner_reference is None else (_ATTRIBUTE, owner_reference, name)
        if clients.may_hold_credentials(value):
            raise NotStorableError(f"it contains a {type(value).__name__}, which may hold credentials")
        return None

    def references_with_views(self) -> Callable[[Any], Optional[Reference]]:
        """Returns a function like `reference_to` that also knows parts of the arrays among the arguments."""
        arrays: Dict[int, Any] = {}
        for index in self.arguments:
            for value in filter(array_views.is_array, index):
                arrays.setdefault(array_views.memory_id(value), []).append(value)

        def reference_to(value: Any) -> Optional[Reference]:
            reference = self.reference_to(value)
            if reference is not None or not array_views.is_array(value):
                return reference
            # If arguments share memory, it is unknown from which of them the call has taken the part.
            wholes = arrays.get(array_views.memory_id(value), ())
            position = array_views.position_in(wholes[0], value) if len(wholes) == 1 else None
            whole = position and self.reference_to(wholes[0])
            return (_VIEW, whole, *position) if position and whole else None

        return reference_to if arrays else self.reference_to

    def resolve(self, reference: Any) -> Any:
        """Returns the object of this call that a reference stands for.

        :raises MissingObjectError: there is none.
        """
        kind = reference[0]
        if kind == _BY_PATH and reference[1] < len(self._indexes):
            return self._indexes[reference[1]].at_path(reference[2:])
        if kind == _BY_DIGEST and reference[1] < len(self._indexes):
            index = self._indexes[reference[1]]
            found = [value for value in index if index.digest_of(value) == reference[2]]
            if len(found) == 1:
                return found[0]
        if kind == _ATTRIBUTE:
            attributes = vars(self.resolve(reference[1]))
            if reference[2] in attributes:
                return attributes[reference[2]]
        if kind == _VIEW:
            return array_views.create(self.resolve(reference[1]), *reference[2:])
        if kind == _CALLED_FUNCTION:
            return self._function
        if kind == _NAN:
            return getattr(self.resolve((_MODULE, reference[1])), "nan", float("nan"))
        if kind == _MODULE:
            from importlib import import_module

            try:
                return import_module(reference[1])
            except Exception:
                raise MissingObjectError from None
        raise MissingObjectError


def _is_stored_by_reference(value: Any) -> bool:
    cls = type(value)
    if issubclass(cls, _CODE_TYPES):
        # In another program, the name of a class of the project may mean another class. This is common for `__main__`.
        return not _is_importable(value) or packages.of_module(value.__module__) is None
    return cls not in scalars.ENCODERS and not is_value(cls) and not isinstance(value, types.ModuleType)


def _is_importable(code: Any) -> bool:
    """Returns whether `pickle` can store a function or a class by its name."""
    found: Any = sys.modules.get(getattr(code, "__module__", None) or "")
    for name in getattr(code, "__qualname__", "<").split("."):
        found = getattr(found, name, None)
    return found is code
