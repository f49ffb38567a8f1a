"""Reads the content of an object after a call, and writes it into the same object after a cache hit.

For example, the object is a model that was trained, or a random generator that was used. It is changed in place, so
that everything that refers to it sees the change.
"""

from __future__ import annotations

import copyreg
import functools
from collections import OrderedDict, deque
from itertools import islice

from ..code import packages

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, List, Optional, Tuple

    Accessors = Tuple[Callable[[Any], Any], Callable[[Any, Any], None]]

_POINTER_BYTES = tuple.__itemsize__
_CONTAINERS: Tuple[Any, ...] = (OrderedDict, dict, list, set, deque, bytearray)
# Types whose objects are read and written as a whole. By package and name: how to read the content, and how to write
# it.
_WHOLE_TYPES: Dict[Any, Accessors] = {
    ("array", "array"): (lambda array: array[:], lambda array, content: array.__setitem__(slice(None), content)),
    ("_io", "BytesIO"): (lambda file: file.__getstate__(), lambda file, content: file.__setstate__(content)),
    ("_io", "StringIO"): (lambda file: file.__getstate__(), lambda file, content: file.__setstate__(content)),
    ("_io", "_IOBase"): (lambda file: _read_position(file), lambda file, content: _write_position(file, content)),
    ("numpy", "ndarray"): (lambda array: array.view(), lambda array, content: _write_array(array, content)),
    ("numpy", "Generator"): (
        lambda generator: (generator.bit_generator.state, _spawned_children(generator)),
        lambda generator, content: _write_generator(generator, *content),
    ),
    ("itertools", "count"): (lambda count: _read_count(count), lambda count, content: _write_count(count, *content)),
    **dict.fromkeys(
        (("builtins", "ContextVar"), ("_contextvars", "ContextVar")),
        (lambda variable: variable.get(), lambda variable, content: variable.set(content)),
    ),
    ("torch", "Tensor"): (lambda tensor: _read_tensor(tensor), lambda tensor, content: _write_tensor(tensor, *content)),
    ("pandas", "DataFrame"): (
        lambda frame: frame.copy(deep=False),
        lambda frame, content: _write_frame(frame, content),
    ),
    ("pandas", "Series"): (
        lambda series: series.copy(deep=False),
        lambda series, content: _write_frame(series, content),
    ),
}


class UnreadableStateError(Exception):
    """The content of an object cannot be read and written. The text is the name of its class."""


def _read_position(file: Any) -> Any:
    """Returns the position in a file that is open for reading, or None if it is closed."""
    if file.closed:
        return None
    if file.writable():
        raise ValueError("it is open for writing")
    return file.tell()


def _write_position(file: Any, position: Any) -> None:
    file.close() if position is None else file.seek(position)


def _spawned_children(generator: Any) -> int:
    return getattr(getattr(generator.bit_generator, "seed_seq", None), "n_children_spawned", 0)


def _write_generator(generator: Any, state: Any, children: int) -> None:
    generator.bit_generator.state = state
    missing = children - _spawned_children(generator)
    if missing > 0:
        # The number of children is read-only.
        generator.bit_generator.seed_seq.spawn(missing)


def _read_count(count: Any) -> Tuple[int, int]:
    """Returns the next number and the step of a counter of integers. Only its text shows them in all Pythons."""
    number, _, step = repr(count).partition("(")[2][:-1].partition(",")
    try:
        return int(number), int(step or 1)
    except ValueError:
        raise UnreadableStateError("count") from None


def _write_count(count: Any, number: int, step: int) -> None:
    deque(islice(count, (number - _read_count(count)[0]) // (step or 1)), maxlen=0)


def _write_array(array: Any, content: Any) -> None:
    if array.shape != content.shape:
        array.resize(content.shape, refcheck=False)
    array[...] = content


def _read_tensor(tensor: Any) -> Tuple[Any, bool, Any]:
    if not tensor.is_leaf:
        raise UnreadableStateError("Tensor with a grad_fn")
    return tensor.detach(), tensor.requires_grad, None if tensor.grad is None else tensor.grad.detach()


def _write_tensor(tensor: Any, content: Any, requires_grad: bool, gradient: Any) -> None:
    if (tensor.shape, tensor.dtype, tensor.device) == (content.shape, content.dtype, content.device):
        tensor.data.copy_(content)
    else:
        tensor.data = content
    tensor.requires_grad, tensor.grad = requires_grad, gradient


def _write_frame(frame: Any, content: Any) -> None:
    frame._update_inplace(content)
    frame.attrs = content.attrs


@functools.lru_cache(maxsize=4096)
def _whole_accessors(cls: type) -> Optional[Accessors]:
    """Returns how to read and write objects of a class as a whole. Returns None for other classes."""
    for base in cls.__mro__:
        accessors = _WHOLE_TYPES.get(((base.__module__ or "").partition(".")[0], base.__name__))
        if accessors is not None:
            return accessors
    if hasattr(cls, "__setstate__") and not _has_only_attributes(cls):
        return (lambda value: value.__reduce_ex__(4)[2], lambda value, content: value.__setstate__(content))
    return None


@functools.lru_cache(maxsize=4096)
def _has_only_attributes(cls: type) -> bool:
    """Returns whether objects of a class consist only of their attributes.

    With a compiled base class, they are larger.
    """
    size = object.__basicsize__ + _POINTER_BYTES * len(copyreg._slotnames(cls))  # type: ignore[attr-defined]
    size += _POINTER_BYTES * ((cls.__dictoffset__ > 0) + (cls.__weakrefoffset__ > 0))
    return cls is not object and cls.__basicsize__ <= size and not cls.__itemsize__


def is_whole(cls: type) -> bool:
    """Returns whether objects of a class are read and written as a whole, including all objects inside them."""
    return _whole_accessors(cls) is not None


def read(value: Any) -> Tuple[Optional[type], Any, Any]:
    """Returns the class, the content and the attributes of an object, for `write`.

    The class is None unless it belongs to the project. Objects without content or attributes have None there.

    :raises UnreadableStateError: objects of this class cannot be changed in place.
    """
    cls = type(value)
    # Python can assign a new class only to objects of such a class.
    project_class = cls if packages.of_module(cls.__module__) is None else None
    accessors = _whole_accessors(cls)
    if accessors is not None:
        return project_class, accessors[0](value), None
    if isinstance(value, _CONTAINERS):
        return project_class, _read_items(value), _read_attributes(value)
    if _has_only_attributes(cls):
        return project_class, None, _read_attributes(value)
    raise UnreadableStateError(cls.__qualname__)


def write(value: Any, cls: Optional[type], content: Any, attributes: Any) -> None:
    """Gives an object the class, the content and the attributes that `read` has returned."""
    if cls is not None and type(value) is not cls:
        value.__class__ = cls
    accessors = _whole_accessors(type(value))
    if accessors is not None:
        accessors[1](value, content)
        return
    if isinstance(value, _CONTAINERS):
        _write_items(value, content)
    _write_attributes(value, attributes)


def _container_class(value: Any) -> Any:
    """Returns the built-in class of a container. A subclass may have changed the methods."""
    return next(cls for cls in _CONTAINERS if isinstance(value, cls))


def _read_items(value: Any) -> List[Any]:
    cls = _container_class(value)
    return list(cls.items(value) if issubclass(cls, dict) else cls.__iter__(value))


def _write_items(value: Any, items: List[Any]) -> None:
    cls = _container_class(value)
    cls.clear(value)
    (cls.extend if hasattr(cls, "extend") else cls.update)(value, items)


def _read_attributes(value: Any) -> Dict[str, Any]:
    """Returns the attributes of an object, without the values of `functools.cached_property`."""
    cls = type(value)
    attributes = {
        name: content
        for name, content in getattr(value, "__dict__", {}).items()
        if not isinstance(getattr(cls, str(name), None), functools.cached_property)
    }
    for name in copyreg._slotnames(cls):  # type: ignore[attr-defined]
        if hasattr(value, name):
            attributes[name] = getattr(value, name)
    return attributes


def _write_attributes(value: Any, attributes: Dict[str, Any]) -> None:
    namespace = getattr(value, "__dict__", {})
    namespace.clear()
    for name in copyreg._slotnames(type(value)):  # type: ignore[attr-defined]
        if name in attributes:
            object.__setattr__(value, name, attributes.pop(name))
        elif hasattr(value, name):
            object.__delattr__(value, name)
    namespace.update(attributes)
