"""Describes functions, and everything else that contains code, for their digests."""

from __future__ import annotations

import functools
import re
import types

from ..hashing import added_state, scalars
from ..hashing.object_graph import Node
from ..hashing.values import attributes_node
from ..hashing.watcher import MISSING, cell_value
from . import bytecode, classes, docs_and_hints, libraries, packages, project_sources, used_names
from .code_digest import describe_by_code_digest
from .code_metadata import add_reader, source_text

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, List

    from ..hashing.traversal import Traversal

# CO_NESTED: the function was defined inside another function.
_NESTED = 0x10


def _describe_function(function: Any, traversal: Traversal) -> Node:
    if not traversal.of_code:
        return describe_by_code_digest(function, traversal)
    return describe_function(function, traversal)


def describe_function(function: Any, traversal: Traversal, with_defaults: bool = True) -> Node:
    """Describes a function by its code, its default arguments, and the values of all names that it uses.

    :param with_defaults: False for the function that is called. Its defaults count as arguments of the call.
    """
    package = packages.of_code(function.__code__.co_filename, function.__module__)
    name = "{}.{}".format(function.__module__, function.__qualname__)
    if traversal.is_watching:
        traversal.watcher.watch_function(function)
    if package is not None:
        return _describe_package_function(function, package, name, traversal)
    wrapped = libraries.beartype_wrapped(function)
    if wrapped is not None:
        traversal.packages.add("beartype")
        return Node(b"generated", [wrapped, libraries.beartype_options(function)], child_names=["", ""])
    code = function.__code__
    traversal.code_objects[0].add(code)
    traversal.identifiers |= bytecode.reads(code).identifiers
    traversal.strings |= bytecode.strings(code)
    child_names: List[str] = []
    children: List[Any] = []
    if with_defaults:
        _add_defaults(function, child_names, children, traversal)
    _add_used_names(function, child_names, children, traversal)
    _add_attributes(function, child_names, children, traversal)
    return Node(b"function " + bytecode.digest(code), children, child_names=child_names, label=("function", name))


def _add_defaults(function: Any, child_names: List[str], children: List[Any], traversal: Traversal) -> None:
    child_names += ["'s defaults", "'s defaults"]
    for attribute in ("__defaults__", "__kwdefaults__"):
        children.append(Node(b"defaults", [getattr(function, attribute)], child_names=[""]))
    for position, value in enumerate(function.__defaults__ or ()):
        traversal.global_objects.add(value, "{} {}".format(function.__name__, position))
    for parameter, value in (function.__kwdefaults__ or {}).items():
        traversal.global_objects.add(value, "{} {}".format(function.__name__, parameter))


def _add_used_names(function: Any, child_names: List[str], children: List[Any], traversal: Traversal) -> None:
    """Adds the variables of enclosing functions, the globals, and the imports in the body of the function."""
    reads = bytecode.reads(function.__code__)
    for variable, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
        value = traversal.watcher.watch_cell(cell) if traversal.is_watching else cell_value(cell)
        chains = [name[1:] for name in reads.cells if name[0] == variable]
        used_names.add_name(child_names, children, variable, value, chains, traversal, only_called=reads.only_called)
    for name, chains in used_names.group_by_name(reads.names | used_names.names_in_queries(function)):
        value = used_names.read_global(function, name, traversal)
        used_names.add_name(
            child_names, children, name, value, chains, traversal, is_global=True, only_called=reads.only_called
        )
    for module, level, attributes in sorted(reads.imports):
        value = used_names.read_import(function, module, level, traversal)
        # `import a.b` alone reads nothing. See `bytecode.py`.
        chains = [attributes] if attributes != ("",) else []
        if chains or value is MISSING:
            import_name = "import " + "." * level + module
            used_names.add_name(child_names, children, import_name, value, chains, traversal)
    used_names.add_dynamic_names(child_names, children, function, reads)


def _add_attributes(function: Any, child_names: List[str], children: List[Any], traversal: Traversal) -> None:
    """Adds the attributes of the function, and the metadata that the program reads."""
    if traversal.is_watching:
        traversal.watcher.watch_mapping(function.__dict__)
    attributes = {name: value for name, value in function.__dict__.items() if name != "__wrapped__"}
    if attributes:
        child_names.append("")
        children.append(attributes_node(attributes))
    for node in docs_and_hints.describe(function, traversal, traversal.passed_functions):
        child_names.append("")
        children.append(node)
    if "source" in traversal.metadata:
        child_names.append("'s text")
        children.append(source_text(function))
    if function.__name__ != function.__code__.co_name:
        child_names.append(".__name__")
        children.append(function.__name__)


def _describe_package_function(function: Any, package: str, name: str, traversal: Traversal) -> Node:
    """Describes a function of a package by its name, because the version of the package is part of the key.

    Functions that are created inside a function are different. For example, a decorator returns such a function. It has
    the name of the decorated function, and its variables contain functions of the project.
    """
    traversal.packages.add(package)
    traversal.called_packages.add((function.__module__ or "").partition(".")[0])
    if package == packages.PYTHON:
        add_reader(function.__name__, traversal)
    is_nested = function.__closure__ is not None or function.__code__.co_flags & _NESTED
    if not is_nested or package == packages.OWN:
        return Node(b"installed " + scalars.with_length(b"s", name.encode("utf-8", "surrogatepass")))
    content = b"made by " + scalars.with_length(b"s", package.encode()) + bytecode.instruction_digest(function.__code__)
    if traversal.is_watching:
        traversal.watcher.watch_mapping(function.__dict__)
    added = attributes_node(_added_attributes(function, traversal))
    if getattr(function, "registry", None) is not None and hasattr(function, "dispatch"):
        # The variables of a `functools.singledispatch` function contain a cache, which changes when it is called.
        if traversal.is_watching:
            traversal.watcher.watch_condition(_registry_condition(dict(function.registry), function))
        return Node(content + b" dispatch", [dict(function.registry), added], child_names=[".registry", ""])
    children: List[Any] = [added]
    child_names: List[str] = [""]
    if function.__defaults__ or function.__kwdefaults__:
        children += [function.__defaults__, function.__kwdefaults__]
        child_names += ["'s defaults", "'s defaults"]
    for variable, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
        value = traversal.watcher.watch_cell(cell) if traversal.is_watching else cell_value(cell)
        used_names.add_name(child_names, children, variable, value, [()], traversal)
    return Node(content, children, child_names=child_names)


def _added_attributes(function: Any, traversal: Traversal) -> Dict[str, Any]:
    """Returns the attributes of a package's function, without those in which the package keeps its own state."""
    path = function.__code__.co_filename
    added = {name: value for name, value in added_state.attributes(function).items() if not _sets_attribute(path, name)}
    return {**added, "__doc__": function.__doc__} if "docs" in traversal.metadata else added


@functools.lru_cache(maxsize=4096)
def _sets_attribute(path: str, name: str) -> bool:
    if name == "__supertype__":
        # Before Python 3.10, a `NewType` is a function, and this is its only content.
        return False
    pattern = r"""\.{0} *(:.*)?=(?!=)|["']{0}["']""".format(re.escape(name))
    return re.search(pattern, project_sources.read(path)) is not None


def _registry_condition(before: Dict[Any, Any], function: Any) -> Callable[[], bool]:
    def is_unchanged() -> bool:
        registry = function.registry
        return len(registry) == len(before) and all(registry.get(key) is value for key, value in before.items())

    return is_unchanged


def _describe_builtin_function(function: Any, traversal: Traversal) -> Node:
    owner = getattr(function, "__self__", None)
    name = "{}.{}".format(function.__module__, function.__qualname__).encode()
    if owner is None or isinstance(owner, types.ModuleType):
        package = packages.of_module(function.__module__) if function.__module__ else packages.PYTHON
        if package is None and owner is not None:
            # A function in a compiled module of the project.
            return Node(b"builtin " + name, [owner])
        traversal.packages.add(package or packages.PYTHON)
        return Node(b"builtin " + name)
    return Node(b"builtin method " + name, [owner], child_names=[".__self__"])


def _describe_descriptor(descriptor: Any, traversal: Traversal) -> Node:
    return Node(b"slot " + type(descriptor).__name__.encode() + b" " + getattr(descriptor, "__name__", "").encode())


def _describe_method(method: Any, traversal: Traversal) -> Node:
    return Node(b"method", [method.__func__, method.__self__], child_names=["", ".__self__"])


def _describe_static_method(method: Any, traversal: Traversal) -> Node:
    return Node(b"staticmethod", [method.__func__], child_names=[""])


def _describe_class_method(method: Any, traversal: Traversal) -> Node:
    return Node(b"classmethod", [method.__func__], child_names=[""])


def _describe_property(value: Any, traversal: Traversal) -> Node:
    children = [value.fget, value.fset, value.fdel, value.__doc__ if "docs" in traversal.metadata else None]
    return Node(b"property", children, child_names=[".fget", ".fset", ".fdel", ".__doc__"])


def _describe_lru_cache(function: Any, traversal: Traversal) -> Node:
    # The stored results are handled in `tracing/memoized_values.py`.
    traversal.lru_caches.append(function)
    return added_state.extend(Node(b"lru_cache", [function.__wrapped__], child_names=[""]), function, traversal)


def _describe_cached_property(value: Any, traversal: Traversal) -> Node:
    return Node(b"cached_property", [value.func], child_names=[""])


def _describe_code_object(code: Any, traversal: Traversal) -> Node:
    return Node(b"code object " + bytecode.digest(code))


def _describe_cell(cell: Any, traversal: Traversal) -> Node:
    value = traversal.watcher.watch_cell(cell) if traversal.is_watching else cell_value(cell)
    return Node(b"empty cell") if value is MISSING else Node(b"cell", [value], child_names=[""])


# Describers by type.
BY_TYPE: Dict[type, Any] = {
    types.FunctionType: _describe_function,
    types.BuiltinFunctionType: _describe_builtin_function,
    types.MethodType: _describe_method,
    types.ModuleType: used_names.describe_module,
    types.CodeType: _describe_code_object,
    types.CellType: _describe_cell,
    types.WrapperDescriptorType: _describe_descriptor,
    types.MethodDescriptorType: _describe_descriptor,
    types.ClassMethodDescriptorType: _describe_descriptor,
    types.MemberDescriptorType: _describe_descriptor,
    types.GetSetDescriptorType: _describe_descriptor,
    type: classes.describe_class,
    staticmethod: _describe_static_method,
    classmethod: _describe_class_method,
    property: _describe_property,
    functools._lru_cache_wrapper: _describe_lru_cache,
    functools.cached_property: _describe_cached_property,
}
