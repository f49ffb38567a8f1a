"""Looks at the objects of a result while it is pickled, to find what a cache hit would return differently.

`recorder.py` uses it.
"""

from __future__ import annotations

import enum
import pickle
import sys
from functools import lru_cache

from .code import packages
from .hashing import added_state, arrays
from .hashing.traversal import Traversal
from .hashing.type_traits import is_tensor, names_with_packages
from .hashing.values import has_default_pickling
from .storage.container import NotStorableError, to_pickle

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

_PICKLING_METHODS = frozenset(("__reduce_ex__", "__reduce__", "__getstate__"))


def check_graph(value: Any, depth: int = 3) -> None:
    """Raises `NotStorableError` for a tensor from which ``backward()`` leads to others. A pickle loses that way."""
    cls: Any = type(value)
    if "torch" not in sys.modules:
        return
    if is_tensor(cls) and value.grad_fn is not None:
        raise NotStorableError("it returns a tensor with a grad_fn. Use torch.no_grad(), or return tensor.detach().")
    if depth and issubclass(cls, (dict, list, tuple)):
        for item in dict.values(value) if issubclass(cls, dict) else value:
            check_graph(item, depth - 1)


class ResultContents:
    """The classes and the objects that one pickle contains.

    :param reference_to: returns a reference to an object that the caller already has, or None.
    """

    def __init__(self, reference_to: Callable[[Any], Any]) -> None:
        self._reference_to = reference_to
        # By class: whether its objects must be checked.
        self._classes: dict[type, bool] = {}
        self._with_added_attributes: list[Any] = []

    def reference_to(self, value: Any) -> Any:
        """Notes an object, and returns the reference to it. The pickler calls this for each object."""
        reference = self._reference_to(value)
        if reference is None:
            cls: Any = type(value)
            is_checked = self._classes.get(cls)
            if is_checked is None:
                is_checked = self._classes[cls] = _may_lose_attributes(cls)
            if is_checked and added_state.attributes(value):
                self._with_added_attributes.append(value)
        return reference

    def classes_of_main_script(self) -> list[str]:
        """Returns the classes that the pickle takes from the main script by name. Another script may have others."""
        # The key contains the members of an enum with the name of their module.
        own = [cls for cls in self._classes if cls.__module__ == "__main__" and not issubclass(cls, enum.Enum)]
        return sorted(cls.__qualname__ for cls in own if self._reference_to(cls) is None)

    def check_attributes(self) -> None:
        """Raises `NotStorableError` if an object would come out of the pickle without its added attributes."""
        checked = set()
        for value in self._with_added_attributes:
            added = added_state.attributes(value)
            if _is_in_state(value, added):
                continue
            digests = _digests(added)
            case = (type(value), *digests.items())
            if case in checked:
                continue
            checked.add(case)
            pickled = to_pickle(value)
            try:
                loaded = _digests(added_state.attributes(pickle.loads(pickled.data, buffers=pickled.buffers)))
            except Exception as error:
                raise NotStorableError(f"a {type(value).__name__} in it cannot be loaded ({error})") from None
            for name in digests:
                if loaded.get(name) != digests[name]:
                    raise NotStorableError(
                        f"the pickle of a {type(value).__name__} in it loses the attribute `{name}`. "
                        "Return this value separately, or define `__reduce__` in a subclass."
                    )


def _digests(attributes: dict[str, Any]) -> dict[str, bytes]:
    return {name: Traversal(paths={}).digest(value, f"attribute `{name}`") for name, value in attributes.items()}


def _is_in_state(value: Any, attributes: dict[str, Any]) -> bool:
    """Returns whether the state in the pickle is a dict with these attributes. Then no copy is needed to find out."""
    try:
        state = value.__reduce_ex__(5)[2]
        return type(state) is dict and all(state[name] is content for name, content in attributes.items())
    except Exception:
        return False


@lru_cache(maxsize=4096)
def _may_lose_attributes(cls: Any) -> bool:
    """Returns whether Python or a library of arrays pickles the objects of a class in a way of its own.

    If the project or another package has written the method, it has decided what to leave out.
    """
    if issubclass(cls, type) or has_default_pickling(cls):
        return False
    authors = {packages.of_module(base.__module__) for base in cls.__mro__ if _PICKLING_METHODS & vars(base).keys()}
    is_array = not names_with_packages(cls).isdisjoint(arrays.BY_NAME)
    return authors == {packages.PYTHON} or (is_array and None not in authors)
