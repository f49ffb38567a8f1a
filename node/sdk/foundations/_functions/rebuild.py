"""The functions that the pickles of `pickler.py` call."""

from __future__ import annotations

import marshal
import os
import sys
import types
import weakref
import zlib

from .._errors import SubmissionError
from . import script

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterator, List, Optional, Tuple

# The classes that have travelled as code, by a random name. A result thus has the caller's own class.
classes: weakref.WeakValueDictionary[str, type] = weakref.WeakValueDictionary()
_unfilled = set()


def lookup(value: Any, name: str) -> Any:
    """The value for a name such as ``Class.method``."""
    for part in filter(None, name.split(".")):
        value = getattr(value, part)
    return value


def find(module: str, name: str) -> Any:
    """A definition of the project. A corrected file may lack one that is no longer used, so only a call fails."""
    try:
        return lookup(script.module(module), name)
    except AttributeError:
        if not script.header:
            raise

    def missing(*_: Any, **__: Any) -> None:
        raise SubmissionError(f"{module} does not define {name} in this job; restore it, or submit the function again")

    return missing


def codes_named(code: types.CodeType, name: str) -> Iterator[types.CodeType]:
    """The functions with this name in the code of a file, in their order."""
    for inner in code.co_consts:
        if isinstance(inner, types.CodeType):
            yield from [inner] * (inner.co_name == name)
            yield from codes_named(inner, name)


def load_code(data: bytes, path: str, lines: Optional[List[str]]) -> Any:
    """Returns code with the path that its file has here. `lines` are those of the cell of a notebook."""
    path = _place(path, lines)

    def moved(code: Any) -> Any:
        inner = tuple(moved(value) if type(value) is type(code) else value for value in code.co_consts)
        return code.replace(co_filename=path, co_consts=inner)

    return moved(marshal.loads(data))


def _place(path: str, lines: Optional[List[str]]) -> str:
    path = path if path.startswith("<") else os.path.normpath(os.path.join(script.directory or os.getcwd(), path))
    if lines is not None:
        import linecache

        linecache.cache[path] = (0, None, lines, path)
    return path


def code(data: bytes, python: str, path: str, lines: Optional[List[str]], position: Any) -> Any:
    """Like `load_code`, but compiles the source if it was corrected, or if this is another version of Python.

    :param position: the checksum of the source, the name of the function, its number among those of this name, and
        their count. None if the source is unknown.
    """
    sent = load_code(data, path, lines) if python == sys.implementation.cache_tag else None
    if position is None:
        if sent is None:
            text = "code from {} was sent for {}, but this job has {}; define it in a module, or pass python="
            raise SubmissionError(text.format(path, python, sys.implementation.cache_tag))
        return sent
    checksum, name, number, count = position
    file = _place(path, lines)
    source = script.read(file) if lines is None else "".join(lines).encode()
    if sent is not None and zlib.crc32(source) in (0, checksum):
        return sent
    found = list(codes_named(compile(source, file, "exec", dont_inherit=True), name))
    if len(found) == count:
        return found[number]
    if sent is None or (found and _instructions(sent) not in map(_instructions, found)):
        raise SubmissionError(f"{path} now has another number of functions `{name}`; submit the function again")
    return sent


def _instructions(code: Any) -> Any:
    return code.co_code, code.co_names, [_instructions(it) if type(it) is type(code) else it for it in code.co_consts]


def cell() -> Any:
    return types.CellType()


def function(code: Any, scope: Any, cells: Dict[str, Any]) -> Any:
    """:param scope: the name of a module, or globals that belong to none."""
    scope = vars(script.module(scope)) if isinstance(scope, str) else scope
    scope.setdefault("__builtins__", sys.modules["builtins"])
    return types.FunctionType(code, scope, closure=tuple(cells.get(name) or cell() for name in code.co_freevars))


def fill_function(function: Any, state: Tuple[Dict[str, Any], Dict[str, Any], Any]) -> None:
    attributes, scope, _ = state
    function.__globals__.update(scope)
    for name, value in attributes.items():
        setattr(function, name, value)


def empty_class(key: str, meta: Any, name: str, bases: Tuple[type, ...], body: Dict[str, Any]) -> Any:
    """A class without the attributes that can refer to it."""

    def fill(namespace: Dict[str, Any]) -> None:
        for item in body.items():
            namespace.__setitem__(*item)

    cls = classes.get(key)
    if cls is None:
        cls = classes[key] = types.new_class(name, bases, {"metaclass": meta}, fill)
        _unfilled.add(id(cls))
    return cls


def fill_class(cls: Any, state: Tuple[Dict[str, Any], Dict[str, Any]]) -> None:
    """:param state: the attributes of the class, and those of each member of an enumeration."""
    if id(cls) in _unfilled:
        _unfilled.remove(id(cls))
        for name, value in state[0].items():
            setattr(cls, name, value)
        for name, attributes in state[1].items():
            vars(cls[name]).update(attributes)


def call(function: Any, args: Tuple[Any, ...], kwargs: Dict[str, Any]) -> Any:
    return function(*args, **kwargs)


def imported(name: str, submodules: List[str]) -> Any:
    """``import a.b`` also gives `a` an attribute."""
    for submodule in submodules:
        script.module(submodule)
    return script.module(name)


def register(function: Any, registry: Dict[type, Any]) -> None:
    """Adds the cases of a `functools.singledispatch` function."""
    for cls, case in registry.items():
        function.register(cls, case)
