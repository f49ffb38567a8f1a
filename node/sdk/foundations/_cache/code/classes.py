"""Describes classes for their digests.

A class of the project is described by its base classes, methods and attributes. Methods that nothing calls do not
count. A class of a package is described by its name, because the version of the package is part of the key.
"""

from __future__ import annotations

import _abc
import abc
import enum
import functools
import sys
import types

from ..hashing import added_state
from ..hashing.object_graph import Node, UnhashableError
from ..hashing.traversal import Traversal
from ..hashing.type_traits import is_mutable
from ..hashing.values import describe_object, watch_digest
from . import docs_and_hints, libraries, packages
from .code_digest import describe_by_code_digest
from .code_metadata import ENUM_MEMBER, source_text

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, List

# Attributes that Python and libraries add to classes, and that have no effect on results.
GENERATED_ATTRIBUTES = frozenset(
    "__dict__ __weakref__ __module__ __doc__ __qualname__ __firstlineno__ __static_attributes__ _abc_impl "
    "__annotations__ __annotate__ __annotate_func__ __annotations_cache__ __parameters__ __orig_bases__ __slotnames__ "
    "__pydantic_core_schema__ __pydantic_serializer__ __pydantic_validator__ __signature__ "
    "__pydantic_parent_namespace__ __pydantic_setattr_handlers__ __pydantic_complete__ __pydantic_fields_complete__ "
    "__pydantic_decorators__ __class_vars__".split()
)
# Modules whose classes do not call methods of their subclasses, except for special methods.
_PASSIVE_MODULES = frozenset(("builtins", "abc", "typing", "enum"))
_DESCRIPTOR_TYPES = (types.GetSetDescriptorType, types.MemberDescriptorType, types.WrapperDescriptorType)


def describe_class(cls: Any, traversal: Traversal) -> Node:
    """Describes a class of the project or of a package."""
    package = packages.of_module(cls.__module__)
    name = "{}.{}".format(cls.__module__, cls.__qualname__)
    is_generated = package is not None and _is_generated(cls)
    if package is not None:
        traversal.packages.add(package)
        if not is_generated:
            return _describe_package_class(cls, package, name, traversal)
    if not traversal.of_code:
        return describe_by_code_digest(cls, traversal)
    if traversal.is_watching:
        traversal.watcher.watch_mapping(cls.__dict__)
        before = (cls.__bases__, cls.__name__)
        traversal.watcher.watch_condition(lambda: (cls.__bases__, cls.__name__) == before)
    if is_generated:
        return _describe_generated_class(cls, traversal)
    return _describe_project_class(cls, name, traversal)


def _describe_package_class(cls: Any, package: str, name: str, traversal: Traversal) -> Node:
    content = b"type " + name.encode("utf-8", "surrogatepass") + _registered_subclasses(cls, traversal)
    has_patches = package not in (packages.PYTHON, packages.OWN)
    patches = libraries.patches_of_class(cls) if has_patches else []
    if traversal.is_watching:
        traversal.package_classes.append(cls)
    return Node(content, [code for _, code in patches], child_names=["." + patch for patch, _ in patches])


def _describe_project_class(cls: Any, name: str, traversal: Traversal) -> Node:
    children: List[Any] = [tuple(cls.__bases__), cls.__name__]
    child_names: List[str] = ["", ".__name__"]
    if type(cls) is not type:
        children.append(type(cls))
        child_names.append("")
    # Whether only the project calls the methods. All methods of a protocol count, because `isinstance` looks for them.
    has_optional_methods = all(
        base.__module__ in _PASSIVE_MODULES or packages.of_module(base.__module__) is None for base in cls.__mro__
    ) and not getattr(cls, "_is_protocol", False)
    # If other code calls an omitted method, the method is found again by the name of its class.
    has_optional_methods = has_optional_methods and not _is_generated(cls)
    for attribute, value in sorted(vars(cls).items()):
        if attribute in GENERATED_ATTRIBUTES:
            continue
        function = getattr(value, "__func__", value)
        # Python calls `__add__`, and an `Enum` calls `_missing_`.
        is_special = attribute[0] == "_" == attribute[-1]
        if has_optional_methods and not is_special and _is_method_or_property(function):
            traversal.optional_methods.add(attribute)
            if traversal.called_methods is not None and attribute not in traversal.called_methods:
                traversal.omitted_methods.add((cls.__module__, cls.__qualname__ + "." + attribute))
                continue
        child_names.append("." + attribute)
        children.append(_attribute_node(attribute, value))
    if "__pydantic_decorators__" in vars(cls):
        children.append(libraries.pydantic_decorators(cls))
        child_names.append("'s validators")
    _add_metadata(cls, child_names, children, traversal)
    content = b"class " + cls.__qualname__.encode("utf-8", "surrogatepass") + _registered_subclasses(cls, traversal)
    return Node(content, children, child_names=child_names, label=("class", name))


def _is_method_or_property(value: Any) -> bool:
    return isinstance(getattr(value, "fget", value), types.FunctionType)


def _attribute_node(name: str, value: Any) -> Node:
    return Node(b"attribute " + name.encode("utf-8", "surrogatepass"), [value], child_names=[""])


def _add_metadata(cls: Any, child_names: List[str], children: List[Any], traversal: Traversal) -> None:
    for node in docs_and_hints.describe(cls, traversal):
        child_names.append("")
        children.append(node)
    if "order" in traversal.metadata:
        child_names.append("")
        children.append(" ".join(name for name in vars(cls) if not name.startswith("__")))
    if "source" in traversal.metadata:
        child_names.append("'s text")
        children.append(source_text(cls))
    if "subclasses" in traversal.metadata:
        subclasses = _project_subclasses(cls)
        if traversal.is_watching:
            traversal.watcher.watch_condition(lambda: _project_subclasses(cls) == subclasses)
        child_names.append("'s subclasses")
        children.append(subclasses)


def _project_subclasses(cls: Any) -> List[Any]:
    return [subclass for subclass in type.__subclasses__(cls) if packages.of_module(subclass.__module__) is None]


def _registered_subclasses(cls: Any, traversal: Traversal) -> bytes:
    """Returns the names of the project's classes that were registered with an abstract class.

    `isinstance` accepts their objects as objects of the abstract class.
    """
    if not isinstance(cls, abc.ABCMeta):
        return b""
    # The token changes with each call of `register`.
    token = abc.get_cache_token()
    if traversal.is_watching:
        traversal.watcher.watch_condition(lambda: abc.get_cache_token() == token)
    return _registered_names(cls, token)


@functools.lru_cache(maxsize=4096)
def _registered_names(cls: Any, token: Any) -> bytes:
    registered = [reference() for reference in _abc._get_dump(cls)[0]]
    names = [
        subclass.__module__ + "." + subclass.__qualname__
        for subclass in registered
        if subclass and packages.of_module(subclass.__module__) is None
    ]
    return " ".join(["", *sorted(names)]).encode("utf-8", "surrogatepass")


@functools.lru_cache(maxsize=4096)
def _is_generated(cls: Any) -> bool:
    """Returns whether a class was created at run time, so that it is not in the package that it names.

    For example, `type` or `dataclasses.make_dataclass` creates such classes.
    """
    if not cls.__flags__ & libraries.HEAP_TYPE:
        return False
    value: Any = sys.modules.get(cls.__module__)
    for name in cls.__qualname__.split("."):
        value = getattr(value, name, None)
    return value is not cls


def _describe_generated_class(cls: Any, traversal: Traversal) -> Node:
    """Describes a generated class by its data and by those of its functions that belong to the project."""
    children: List[Any] = [tuple(cls.__bases__)]
    child_names = [""]
    for name, value in sorted(vars(cls).items()):
        function = getattr(value, "__func__", value)
        if name in GENERATED_ATTRIBUTES or isinstance(function, _DESCRIPTOR_TYPES):
            continue
        if isinstance(function, types.FunctionType):
            if packages.of_code(function.__code__.co_filename, function.__module__) is not None:
                continue
        elif not isinstance(value, (type, property)):
            try:
                if traversal.is_watching and is_mutable(type(value)):
                    watch_digest(value, traversal)
                value = Node(b"data " + Traversal().digest(value, name))
            except UnhashableError:
                continue
        child_names.append("." + name)
        children.append(_attribute_node(name, value))
    metadata = docs_and_hints.describe(cls, traversal)
    children += metadata
    child_names += [""] * len(metadata)
    return Node(b"made class " + cls.__qualname__.encode("utf-8", "surrogatepass"), children, child_names=child_names)


def is_single_member(cls: Any, name: str, traversal: Traversal) -> bool:
    """Returns whether a name is a member of a simple `Enum` of the project. Then the other members do not count."""
    return (
        type(cls) is enum.EnumMeta
        and name in cls.__members__
        and "types" not in traversal.metadata
        and _has_only_members(cls)
    )


def _has_only_members(cls: Any) -> bool:
    if issubclass(cls, enum.Flag) or packages.of_module(cls.__module__) is not None:
        return False
    functions = [getattr(value, "__func__", getattr(value, "fget", value)) for value in vars(cls).values()]
    return not any(isinstance(value, types.FunctionType) and libraries.is_of_project(value) for value in functions)


def watch_member(cls: Any, name: str, traversal: Traversal) -> Any:
    """Returns a member of an `Enum`, and watches it."""
    traversal.identifiers.add(ENUM_MEMBER)
    member = cls.__members__[name]
    if traversal.is_watching:
        traversal.watcher.watch_condition(lambda: cls.__members__.get(name) is member)
    return member


def describe_enum_member(value: Any, traversal: Traversal) -> Node:
    """Describes a member of an `Enum`. If the class has only members, the other members do not count."""
    return added_state.extend(_member_node(value, traversal), value, traversal, with_class=False)


def _member_node(value: Any, traversal: Traversal) -> Node:
    cls = type(value)
    if traversal.of_code:
        traversal.identifiers.add(ENUM_MEMBER)
    if not _has_only_members(cls) or "types" in traversal.metadata:
        return describe_object(value, traversal)
    content = "member {}.{} {}".format(cls.__module__, cls.__qualname__, value.name)
    return Node(
        content.encode("utf-8", "surrogatepass"), [tuple(cls.__bases__), value.value], child_names=["", ".value"]
    )
