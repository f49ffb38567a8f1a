"""Pickles what `pickle` refuses, and the definitions that the other side does not have by their names.

Unlike with cloudpickle, a function keeps the globals of its real module. `sending.py` fills them.
"""

from __future__ import annotations

import enum
import functools
import marshal
import os
import pickle
import sys
import types
import zlib

from .._cache.storage import container
from . import libraries, rebuild

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterator, List, Optional, Tuple

_TYPE_NAMES = {id(value): name for name, value in vars(types).items() if isinstance(value, type)}
_FUNCTION_ATTRIBUTES = "__name__ __qualname__ __module__ __doc__ __defaults__ __kwdefaults__ __annotations__ __dict__"
_CLASS_BODY = ("__module__", "__doc__", "__slots__", "__orig_bases__")
_MADE_BY_PYTHON = ("_abc_impl", "__slotnames__", "__annotate_func__")
_DESCRIPTORS = (types.GetSetDescriptorType, types.MemberDescriptorType)
_IS_HEAP_TYPE = 1 << 9
_WRAPPERS_MAX = 20


class Later:
    """Becomes the result of a call when it is unpickled."""

    def __init__(self, function: Any, *arguments: Any) -> None:
        self._call = function, arguments

    def __reduce__(self) -> Any:
        return self._call


def pack(value: Any) -> container.Container:
    """Pickles a result, for a process that has the same definitions as this one.

    :raises NotStorableError: the value cannot be pickled.
    """
    try:
        return container.pack_pickled(container.PickledValue(Pickler, value, None), (), {})
    except Exception as error:
        raise container.NotStorableError(f"it cannot be pickled ({type(error).__name__}: {error})") from None


def wrapped(value: Any) -> Any:
    """What a decorator has replaced, or None. This calls no ``__getattr__``."""
    try:
        return object.__getattribute__(value, "__dict__").get("__wrapped__") if callable(value) else None
    except (AttributeError, TypeError):
        return None


def is_definition(value: Any) -> bool:
    """Whether a value is a function, a class, or a decorated one."""
    return issubclass(type(value), (types.FunctionType, type)) or wrapped(value) is not None


def name_of(value: Any) -> Optional[Tuple[str, str]]:
    """The module and the name by which this process finds a definition."""
    try:
        module, name = value.__module__, value.__qualname__
        found = rebuild.lookup(sys.modules[module], name)
    except (AttributeError, KeyError, TypeError):
        return None
    if type(found) is types.MethodType and found is not value:
        found, name = found.__func__, name + ".__func__"
    for _ in range(_WRAPPERS_MAX):
        if found is value:
            return module, name
        found, name = wrapped(found), name + ".__wrapped__"
    return None


def module_of(function: Any) -> Optional[str]:
    """The module whose globals a function has."""
    name = function.__globals__.get("__name__")
    return name if getattr(sys.modules.get(name), "__dict__", None) is function.__globals__ else None


def codes(code: types.CodeType) -> Iterator[types.CodeType]:
    """The code, and that of the functions in it."""
    yield code
    for inner in code.co_consts:
        if isinstance(inner, types.CodeType):
            yield from codes(inner)


def contents(cell: Any) -> List[Any]:
    """A list with the value of a variable of a closure, if it has one."""
    try:
        return [cell.cell_contents]
    except ValueError:
        return []


class Pickler(pickle.Pickler):
    """The pickler for results. That for calls replaces the methods whose names have no underscore."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._scopes: Dict[int, Dict[str, Any]] = {}
        self._cells: Dict[int, Any] = {}

    def reference(self, value: Any) -> Optional[Tuple[str, str]]:
        """The module and the name by which the other side finds a definition."""
        return None if isinstance(value, type) and _key_of(value) else name_of(value)

    def source_of(self, code: types.CodeType) -> Tuple[str, Optional[List[str]], bytes]:
        """The path of the file on the other side, the lines if it is the cell of a notebook, and the text if known."""
        return code.co_filename, None, b""

    def captured(self, value: Any) -> Any:
        """What travels for a variable of a closure."""
        return value

    def reducer_override(self, value: Any) -> Any:
        cls = type(value)
        if is_definition(value):
            return self._definition(value)
        if cls is types.CodeType:
            path, lines, text = self.source_of(value)
            return rebuild.code, (
                marshal.dumps(value),
                sys.implementation.cache_tag,
                path,
                lines,
                _position(value, text),
            )
        if issubclass(cls, types.ModuleType) and value.__name__ in sys.modules:
            return rebuild.imported, (value.__name__, [])
        name = libraries.singleton(value)
        return (rebuild.find, name) if name else _reduce_builtin(value)

    def _definition(self, value: Any) -> Any:
        if isinstance(value, type) and not value.__flags__ & _IS_HEAP_TYPE:
            is_hidden = id(value) in _TYPE_NAMES and value is not type(None)
            return (rebuild.find, ("types", _TYPE_NAMES[id(value)])) if is_hidden else NotImplemented
        if type(value) is types.MethodType or type(value) is staticmethod:
            return _reduce_builtin(value)
        name = self.reference(value)
        if name:
            is_ordinary = name[0] != "__main__" and name[1] == value.__qualname__ and wrapped(value) is None
            return NotImplemented if is_ordinary else (rebuild.find, name)
        if isinstance(value, type):
            return NotImplemented if type(value) in sys.modules["copyreg"].dispatch_table else _reduce_class(value)
        if isinstance(value, types.FunctionType):
            if value.__globals__ is vars(functools) and "registry" in vars(value):
                # The registry comes second, because its functions may refer to this one.
                registry = dict(vars(value)["registry"])
                return functools.singledispatch, (wrapped(value),), registry, None, None, rebuild.register
            return self._function(value)
        if type(value).__name__ == "_lru_cache_wrapper":
            options = getattr(value, "cache_parameters", lambda: {"maxsize": value.cache_info().maxsize})()
            return rebuild.call, (Later(rebuild.call, functools.lru_cache, (), options), (value.__wrapped__,), {})
        if type(value) is getattr(sys.modules.get("foundations._cache.cached"), "Cached", None):
            return type(value), (value.__wrapped__, value._options)
        return NotImplemented

    def _function(self, function: Any) -> Any:
        scope: Any = module_of(function)
        own = {}
        if scope is None:
            scope = self._scopes.setdefault(id(function.__globals__), {})
            names = ["__name__", *(name for code in codes(function.__code__) for name in code.co_names)]
            own = {name: function.__globals__[name] for name in names if name in function.__globals__}
        # A cell is filled after the function exists, because it may contain that function.
        cells, fillings = {}, []
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
            if id(cell) not in self._cells:
                empty = self._cells[id(cell)] = Later(rebuild.cell)
                fillings += [Later(setattr, empty, "cell_contents", self.captured(it)) for it in contents(cell)]
            cells[name] = self._cells[id(cell)]
        attributes = {name: getattr(function, name) for name in _FUNCTION_ATTRIBUTES.split()}
        state = attributes, own, fillings
        return rebuild.function, (function.__code__, scope, cells), state, None, None, rebuild.fill_function


def _key_of(cls: type) -> Optional[str]:
    return next((key for key, known in list(rebuild.classes.items()) if known is cls), None)


def _reduce_class(cls: Any) -> Any:
    key = _key_of(cls) or os.urandom(8).hex()
    rebuild.classes[key] = cls
    own = {name: it for name, it in vars(cls).items() if name not in _MADE_BY_PYTHON and type(it) not in _DESCRIPTORS}
    body = {"__qualname__": cls.__qualname__, **{name: own.pop(name) for name in _CLASS_BODY if name in own}}
    members = {}
    if issubclass(cls, enum.Enum):
        for name, member in cls.__members__.items():
            body[name] = member.value
            members[name] = {key: value for key, value in vars(member).items() if not key.endswith("_")}
        is_own = lambda name, it: name[0] != "_" or getattr(it, "__module__", None) == cls.__module__  # noqa: E731
        own = {name: it for name, it in own.items() if name not in members and is_own(name, it)}
    bases = () if type(cls).__name__ == "_TypedDictMeta" else cls.__bases__
    return (
        rebuild.empty_class,
        (key, type(cls), cls.__name__, bases, body),
        (own, members),
        None,
        None,
        rebuild.fill_class,
    )


def _reduce_builtin(value: Any) -> Any:
    cls = type(value)
    if cls is classmethod or cls is staticmethod:
        return cls, (value.__func__,)
    if cls is property:
        return cls, (value.fget, value.fset, value.fdel, value.__doc__)
    if cls is functools.cached_property:
        return cls, (value.func,), {"attrname": value.attrname}
    if cls is types.MethodType and type(value.__func__) is types.FunctionType:
        return cls, (value.__func__, value.__self__)
    if cls is types.MappingProxyType:
        return cls, (dict(value),)
    if cls.__name__ in ("PosixPath", "WindowsPath") and cls.__module__.startswith("pathlib"):
        # Windows and Linux cannot create the class of each other.
        return rebuild.call, (Later(getattr, Later(__import__, "pathlib"), "Path"), (value.as_posix(),), {})
    if cls is memoryview:
        return bytes, (value.tobytes(),)
    if cls.__module__ == "builtins" and cls.__name__.endswith(("dict_keys", "dict_values", "dict_items")):
        kind = cls.__name__.partition("_")[2]
        return getattr(dict, kind), (
            dict.fromkeys(value) if kind == "keys" else dict(enumerate(value) if kind == "values" else value),
        )
    if cls.__module__ == "typing" and cls.__name__ == "TypeVar":
        options = {name: getattr(value, f"__{name}__") for name in ("bound", "covariant", "contravariant")}
        return rebuild.call, (cls, (value.__name__, *value.__constraints__), options)
    if cls.__module__ == "typing" and cls.__name__ == "NewType":
        return cls, (value.__name__, value.__supertype__)
    return NotImplemented


@functools.lru_cache(maxsize=1024)
def _position(code: types.CodeType, text: bytes) -> Any:
    """The argument for `rebuild.code`."""
    try:
        found = list(rebuild.codes_named(_compile(text), code.co_name))
        return zlib.crc32(text), code.co_name, found.index(code), len(found)
    except (SyntaxError, ValueError):
        return None


@functools.lru_cache(maxsize=16)
def _compile(text: bytes) -> Any:
    return compile(text, "<source>", "exec", dont_inherit=True)
