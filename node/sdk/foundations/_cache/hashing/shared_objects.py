"""Finds out where the arguments of a call contain the same object more than once, or an object that is also a global.

A program can notice this with ``is``, or because a change in one place appears in the other. But two references to one
object have the same digest as references to two equal objects. So the key also contains the result of this module.
"""

from __future__ import annotations

from hashlib import sha256

from .type_traits import is_mutable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Set, Tuple

    from ..code.code_digest import CodeDigest
    from .traversal import Traversal


class GlobalObjects:
    """The objects that code reads from globals and default arguments, with the names that it uses for them."""

    def __init__(self) -> None:
        # By id. The objects are stored too, because an id can be reused after its object was deleted.
        self._objects: Dict[int, Tuple[Any, Set[str]]] = {}

    def add(self, value: Any, name: str) -> None:
        """Adds a name that the code reads, and its value."""
        if is_mutable(type(value)):
            self._objects.setdefault(id(value), (value, set()))[1].add(name)

    def aliases(self) -> List[List[str]]:
        """Returns the names of each object that has several names."""
        return sorted(sorted(names) for _, names in self._objects.values() if len(names) > 1)

    def find(self, ids: Dict[int, int]) -> List[Tuple[int, str]]:
        """Returns the ids that belong to one of these objects, each with the names of the object."""
        return [(number, " ".join(sorted(self._objects[number][1]))) for number in self._objects.keys() & ids.keys()]


def digest_of_sharing(arguments: List[Traversal], code: CodeDigest) -> bytes:
    """Returns a digest of all places where arguments share objects with each other or with globals.

    :param arguments: the finished traversal of each argument.
    :param code: the function that is called.
    :returns: an empty value if no object is shared.
    """
    shared: List[Tuple[int, bytes, str, bytes]] = []
    for number, traversal in enumerate(arguments):
        for index, parent, position in traversal.repeated_references:
            shared.append((number, traversal.path_digest(index), "", traversal.child_path_digest(parent, position)))
        for object_id, names in code.global_objects.find(traversal.mutable_objects):
            shared.append((number, traversal.path_digest(traversal.mutable_objects[object_id]), names, b"global"))
        for used in traversal.code_digests:
            # Two modules may define equal classes. Only one of them is the class that the function names.
            places = [code.objects.path_to(base) for base in getattr(used.code, "__mro__", [used.code, object])[:-1]]
            if any(places):
                shared.append((number, used.digest, repr(places), b"code"))
        for other_number, other in enumerate(arguments[:number]):
            for object_id in other.mutable_objects.keys() & traversal.mutable_objects.keys():
                path = traversal.path_digest(traversal.mutable_objects[object_id])
                other_path = other.path_digest(other.mutable_objects[object_id])
                shared.append((number, path, str(other_number), other_path))
    # The elements of a set have no order, so there is no path to them.
    with_paths = sorted(entry for entry in shared if entry[1] and entry[3])
    return sha256(repr(with_paths).encode()).digest() if with_paths else b""
