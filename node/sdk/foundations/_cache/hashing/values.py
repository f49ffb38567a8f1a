"""Describes containers and other objects for their digests.

An object without a special describer is described by its class and by the state that `pickle` would store.
"""

from __future__ import annotations

import copyreg
import functools
import gc
import types
from threading import get_ident

from ..code import code_metadata, packages
from . import added_state, scalars, tree_hash
from .object_graph import Node, UnhashableError
from .traversal import Traversal
from .type_traits import CONTENTLESS_TYPES, is_constant
from .watcher import MISSING

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterable, List, Optional, Set, Tuple

# Lists of at least this length are hashed as a whole if they contain only numbers.
_LONG_LIST = 4096


def _describe_tuple(value: Any, traversal: Traversal) -> Node:
    return Node(b"tuple", value)


def _describe_list(value: Any, traversal: Traversal) -> Node:
    if traversal.is_watching:
        traversal.watcher.watch_elements(value)
    if len(value) >= _LONG_LIST:
        node = _describe_numbers(value)
        if node is not None:
            return node
    return Node(b"list", list(value))


def _describe_numbers(value: List[Any]) -> Optional[Node]:
    """Describes a list that contains only integers or only floats, without a step for each element."""
    element_types = set(map(type, value))
    if element_types == {float}:
        from array import array

        data = array("d", value)
        if any(number != number for number in value):
            return None
        return Node(b"list of float " + tree_hash.digest(memoryview(data).cast("B")))
    if element_types == {int}:
        return Node(b"list of int " + tree_hash.digest(memoryview(" ".join(map(hex, value)).encode())))
    return None


def _describe_dict(value: Any, traversal: Traversal) -> Node:
    if traversal.is_watching:
        traversal.watcher.watch_mapping(value)
    return _items_node(b"dict", dict(value).items())


def _describe_mapping_view(value: Any, traversal: Traversal) -> Node:
    if traversal.is_watching:
        traversal.watcher.watch_mapping(value)
    return _items_node(b"mapping", dict(value).items())


def _items_node(content: bytes, items: Iterable[Tuple[Any, Any]]) -> Node:
    """Describes the items of a dict.

    Their order counts, because programs see it, for example as the columns of a table.
    """
    encoded_keys: List[bytes] = []
    children: List[Any] = []
    keys: List[Any] = []
    for key, value in items:
        encoded = scalars.encode(key)
        encoded_keys.append(b"?" if encoded is None else encoded)
        children.append(value if encoded is not None else Node(b"pair", (key, value), child_names=["{key}", "{…}"]))
        keys.append(key)
    return Node(content + b" %d " % len(encoded_keys) + b"".join(encoded_keys), children, child_names=_KeyNames(keys))


def attributes_node(attributes: Dict[Any, Any]) -> Node:
    """Describes attributes. Their order does not count: it depends on the path that a constructor took."""
    return _items_node(b"fields", sorted(attributes.items(), key=lambda item: (str(item[0]), repr(type(item[0])))))


class _KeyNames:
    """The names of a dict's values for error messages. They are formatted only when they are needed."""

    __slots__ = ("_keys",)

    def __init__(self, keys: List[Any]) -> None:
        self._keys = keys

    def __getitem__(self, position: int) -> str:
        text = repr(self._keys[position])
        return "[{}]".format(text if len(text) < 60 else "…")


def _describe_set(value: Any, traversal: Traversal) -> Node:
    if traversal.is_watching and type(value) is set:
        traversal.watcher.watch_elements(value)
    return Node(b"set" if isinstance(value, set) else b"frozenset", (), list(value))


def _describe_range(value: Any, traversal: Traversal) -> Node:
    return Node(b"range %d" % len(value), [value[0], value.step] if len(value) else ())


def _describe_slice(value: Any, traversal: Traversal) -> Node:
    return Node(b"slice", [value.start, value.stop, value.step])


def _describe_partial(value: Any, traversal: Traversal) -> Node:
    children = [value.func, value.args, value.keywords, value.__dict__]
    return Node(b"partial", children, child_names=[".func", ".args", "", ""])


def _describe_partial_method(value: Any, traversal: Traversal) -> Node:
    return Node(b"partialmethod", [value.func, value.args, value.keywords], child_names=[".func", ".args", ""])


def describe_buffer(value: Any, traversal: Traversal) -> Node:
    """Describes a bytearray, an array or a memoryview by its type, its format and its bytes."""
    watch_content(value, traversal, describe_buffer)
    view = memoryview(value)
    layout = "{} {} {}".format(type(value).__name__, view.format, view.shape)
    data = view.cast("B") if view.c_contiguous and view.nbytes else memoryview(view.tobytes())
    return Node(b"buffer " + layout.encode() + tree_hash.digest(data))


def watch_content(value: Any, traversal: Traversal, describer: Callable[[Any, Traversal], Node]) -> None:
    """Watches an object that changes in place and has no children. To detect a change, it is described again."""
    if not traversal.is_watching:
        return
    first_content: List[bytes] = []
    metadata = traversal.metadata

    def is_unchanged() -> bool:
        content = describer(value, Traversal(metadata=metadata)).content
        if not first_content:
            first_content.append(content)
        return content == first_content[0]

    is_unchanged()
    traversal.watcher.watch_condition(is_unchanged)


def describe_object(value: Any, traversal: Traversal) -> Node:
    """Describes any object by its class and by the state that `pickle` would store."""
    cls = type(value)
    if hasattr(cls, "__next__"):
        raise _unhashable(value, "is an iterator, and a call uses it up. Pass a list instead.")
    reduced = _reduce(value)
    if isinstance(reduced, str):
        return _describe_singleton(value, reduced, traversal)
    constructor, arguments, *optional = reduced
    state, elements, items = (list(optional) + [None, None, None])[:3]
    if not hasattr(object, "__getstate__") and hasattr(cls, "__getattr__") and has_default_pickling(cls):
        # Before Python 3.11, `pickle` calls `__getattr__` to look for `__getstate__`, which may return anything.
        attributes = getattr(value, "__dict__", None)
        state = attributes if type(attributes) is dict and type(state) is not tuple else state
    elements = None if elements is None else list(elements)
    items = None if items is None else list(items)
    is_watched_as_whole = False
    if traversal.is_watching and not is_constant(cls):
        is_watched_as_whole = _watch_object(value, traversal)
    counted_state = _without_cached_properties(cls, state)
    children: List[Any] = [cls, constructor, tuple(arguments), _state_node(counted_state), elements]
    child_names = ["", "", "", "", ""]
    content = b"object"
    if type(counted_state) is dict and _reads_order(cls, traversal):
        content += " ".join(map(str, counted_state)).encode("utf-8", "surrogatepass")
    unpickled = _unpickled_attributes(value, state, traversal)
    if unpickled:
        children.append(attributes_node(unpickled))
        child_names.append("")
    if items is not None:
        children.append(_items_node(b"items", items))
        child_names.append("")
    node = Node(content, children, child_names=child_names)
    node.watches_children = not is_watched_as_whole
    return node


def _reads_order(cls: type, traversal: Traversal) -> bool:
    """Returns whether the program may see the order of the attributes of an object."""
    is_namespace = cls.__name__ in ("Namespace", "SimpleNamespace")
    if is_namespace and traversal.of_code:
        traversal.identifiers.add(code_metadata.NAMESPACE)
    return "order" in traversal.metadata or (is_namespace and "namespace order" in traversal.metadata)


def _reduce(value: Any) -> Any:
    """Returns what `pickle` would store of an object, in the form of `object.__reduce__`."""
    cls = type(value)
    try:
        reducer = copyreg.dispatch_table.get(cls)
        reduced = reducer(value) if reducer is not None else value.__reduce_ex__(4)
    except Exception as error:
        if isinstance(value, dict):
            # Before Python 3.11, a dict whose attributes are its keys cannot be pickled.
            return (cls, (), vars(value), None, dict.items(value))
        wrapped = getattr(value, "__wrapped__", None)
        if wrapped is not None:
            return (_compiled_wrapper, (cls, wrapped))
        raise _unhashable(value, "cannot be pickled: {}".format(error)) from None
    if isinstance(reduced, str) or (isinstance(reduced, tuple) and len(reduced) >= 2):
        return reduced
    raise _unhashable(value, "cannot be pickled")


def _compiled_wrapper(cls: type, wrapped: Any) -> None:
    """Stands for the constructor of a compiled wrapper around a function, which has none that is known."""


# Digests contain the name of this function. It must stay the same when the function moves.
_compiled_wrapper.__module__, _compiled_wrapper.__qualname__ = "foundations._cache.values", "_wrapper_of"


def _without_cached_properties(cls: type, state: Any) -> Any:
    """Removes the values of `functools.cached_property` from a state, because they follow from the other attributes."""
    if type(state) is dict and not state:
        return None
    if type(state) is not dict:
        if type(state) is tuple and len(state) == 2 and type(state[0]) is dict:
            return (_without_cached_properties(cls, state[0]), state[1])
        return state
    cached = [name for name in state if isinstance(getattr(cls, str(name), None), functools.cached_property)]
    return ({name: value for name, value in state.items() if name not in cached} or None) if cached else state


# Threads that run `_has_content`. This prevents endless recursion.
_busy_threads: Set[int] = set()


def _unpickled_attributes(value: Any, state: Any, traversal: Traversal) -> Optional[Dict[str, Any]]:
    """Returns the attributes that a class leaves out of its pickle. A function can still read them.

    Objects without content, such as connections, are ignored. So is None, which often stands for them until they are
    opened. If a package creates the pickle, the attributes that it uses for itself are ignored, too.
    """
    cls = type(value)
    if has_default_pickling(cls):
        return None
    package = packages.of_module(cls.__module__)
    attributes = getattr(value, "__dict__", None)
    if package is not None and not attributes:
        return None
    pickled = state[0] if type(state) is tuple and state else state
    pickled = pickled if type(pickled) is dict else {}
    if get_ident() in _busy_threads or pickled.get("__dict__", MISSING) is attributes:
        return None
    slots = {name: getattr(value, name, None) for name in copyreg._slotnames(cls)}  # type: ignore[attr-defined]
    attributes = {**attributes, **slots} if type(attributes) is dict else slots
    counts_private = any(
        vars(base).keys() & {"__getstate__", "__reduce__"} and packages.of_module(base.__module__) is None
        for base in cls.__mro__
    )

    def counts(name: Any) -> bool:
        is_public = str(name)[:1] != "_"
        if package is None:
            return counts_private or is_public or added_state.is_added(cls, name)
        return (is_public or package == packages.PYTHON) and added_state.is_added(cls, name)

    return {
        name: content
        for name, content in (_without_cached_properties(cls, attributes) or {}).items()
        if content is not None and content is not pickled.get(name)
        if counts(name) and _has_content(content, traversal)
    }


def _has_content(value: Any, traversal: Traversal) -> bool:
    if id(value) in traversal.hashable_objects:
        return True
    # As code, because a traversal of a value would keep digests of classes that lack such attributes.
    trial = Traversal(of_code=True, paths={})
    trial.is_watching = False
    _busy_threads.add(get_ident())
    try:
        trial.digest(value)
    except UnhashableError:
        return False
    finally:
        _busy_threads.discard(get_ident())
    # Otherwise, each node of a tree would visit the whole tree through its parent.
    traversal.hashable_objects.update(zip(trial.indices, trial.objects))
    return True


def _state_node(state: Any) -> Any:
    if type(state) is dict:
        return attributes_node(state)
    if type(state) is tuple and len(state) == 2:
        return (_state_node(state[0]), _state_node(state[1]))
    return state


def has_default_pickling(cls: type) -> bool:
    """Returns whether a class leaves it to Python how its objects are pickled, so that all attributes are included."""
    if cls.__reduce_ex__ is not object.__reduce_ex__ or cls.__reduce__ is not object.__reduce__:
        return False
    return getattr(cls, "__getstate__", None) is getattr(object, "__getstate__", None)


def _watch_object(value: Any, traversal: Traversal) -> bool:
    """Watches an object. Returns True if it is compared as a whole, so that its children need no watching."""
    cls = type(value)
    attributes = getattr(value, "__dict__", None)
    bases = cls.__mro__[:-1]
    if (
        (has_default_pickling(cls) or cls is types.SimpleNamespace)
        and type(attributes) is dict
        and not any("__slots__" in vars(base) and vars(base)["__slots__"] for base in bases)
    ):
        if not issubclass(cls, (list, dict, set)):
            traversal.watcher.watch_instance(value, cls, attributes)
            return False
    watch_digest(value, traversal)
    return True


def watch_digest(value: Any, traversal: Traversal) -> None:
    """Watches an object with everything in it. To detect a change, its digest is computed again."""
    metadata = traversal.metadata
    digest = Traversal(metadata=metadata).digest(value)

    def is_unchanged() -> bool:
        try:
            return Traversal(metadata=metadata).digest(value) == digest
        except UnhashableError:
            return False

    traversal.watcher.watch_condition(is_unchanged)


def _describe_singleton(value: Any, name: str, traversal: Traversal) -> Node:
    """Describes an object that `pickle` stores only by its name."""
    module = getattr(value, "__module__", None) or type(value).__module__
    package = packages.of_module(module)
    if package is not None:
        traversal.packages.add(package)
    return Node(b"global " + name.encode("utf-8", "surrogatepass"), [type(value)])


def _describe_contentless(value: Any, traversal: Traversal) -> Node:
    for base in type(value).__mro__:
        name = CONTENTLESS_TYPES.get((base.__module__, base.__name__))
        if name is not None:
            return Node(b"empty " + name)
    raise AssertionError("this describer is only registered for CONTENTLESS_TYPES")


def _describe_decimal(value: Any, traversal: Traversal) -> Node:
    # Calculations with it depend on the precision that is set. See `code/library_settings.py`.
    traversal.identifiers.add("Decimal")
    return describe_object(value, traversal)


def _describe_struct(value: Any, traversal: Traversal) -> Node:
    return Node(b"struct", [value.format])


def _describe_count(count: Any, traversal: Traversal) -> Node:
    """Describes an `itertools.count` by its next number and its step."""
    watch_content(count, traversal, _describe_count)
    return Node(b"count " + repr(count).encode())


def _describe_comparison_key(key: Any, traversal: Traversal) -> Node:
    """Describes what `functools.cmp_to_key` returns. Only the garbage collector can find the function in it."""
    functions = [referent for referent in gc.get_referents(key) if referent is not type(key)]
    if not functions:
        raise _unhashable(key, "contains no function")
    return Node(b"comparison", functions)


def context_value(variable: Any) -> Any:
    """Returns the value of a context variable, or its default, or `MISSING`."""
    try:
        return variable.get()
    except LookupError:
        return MISSING


def _describe_context_variable(variable: Any, traversal: Traversal) -> Node:
    value = context_value(variable)
    if traversal.is_watching:
        traversal.watcher.watch_condition(lambda: context_value(variable) is value)
    return Node(b"context variable", () if value is MISSING else [value])


def _describe_dataclass_field(field: Any, traversal: Traversal) -> Node:
    """Describes a field of a dataclass without its type, which follows from the annotations of the class."""
    children = [field.name, field.default, field.default_factory, field.init, field.repr, field.hash, field.compare]
    return Node(b"field", [*children, dict(field.metadata), getattr(field, "kw_only", None)])


def _unhashable(value: Any, reason: str) -> UnhashableError:
    cls = type(value)
    module = "" if cls.__module__ == "builtins" else cls.__module__ + "."
    return UnhashableError("({}{}) {}".format(module, cls.__qualname__, reason))


# Describers by type.
BY_TYPE: Dict[type, Any] = {
    tuple: _describe_tuple,
    list: _describe_list,
    dict: _describe_dict,
    set: _describe_set,
    frozenset: _describe_set,
    range: _describe_range,
    slice: _describe_slice,
    bytearray: describe_buffer,
    memoryview: describe_buffer,
    types.MappingProxyType: _describe_mapping_view,
    functools.partial: _describe_partial,
    functools.partialmethod: _describe_partial_method,
}
# Describers by package and name of a class, also for its subclasses.
BY_NAME: Dict[Any, Any] = {
    ("array", "array"): describe_buffer,
    ("decimal", "Decimal"): _describe_decimal,
    ("_struct", "Struct"): _describe_struct,
    ("builtins", "Struct"): _describe_struct,
    ("itertools", "count"): _describe_count,
    ("functools", "KeyWrapper"): _describe_comparison_key,
    ("_contextvars", "ContextVar"): _describe_context_variable,
    ("builtins", "ContextVar"): _describe_context_variable,
    ("dataclasses", "Field"): _describe_dataclass_field,
    **dict.fromkeys(CONTENTLESS_TYPES, _describe_contentless),
}
