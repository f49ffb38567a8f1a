"""Describes the docstrings and type hints of functions and classes. `code_metadata.py` decides whether they count.

The arguments of generic base classes, as in ``class Parser(Base[int])``, are hints, too.
"""

from __future__ import annotations

import re
import sys
import types

from ..hashing.object_graph import Node
from ..hashing.watcher import MISSING
from . import bytecode, libraries, syntax_trees
from .code_digest import compute_code_digest
from .code_metadata import DOCS_AND_HINTS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

    from ..hashing.traversal import Traversal
    from .code_digest import CodeDigest

_DOTTED_NAME = re.compile(r"[^\W\d][\w.]*")
_TYPING_MODULES = ("typing", "typing_extensions", "types")
# What `TypeVar`, `NewType` and the `type` statement store. Their pickles contain only a name.
_PARTS_OF_NAMED_HINTS = ("__name__", "__bound__", "__constraints__", "__default__", "__supertype__", "__value__")


def describe(code: Any, traversal: Traversal, passed_functions: frozenset[int] | None = None) -> list[Node]:
    """Describes the docstring and the hints of a function or a class, as far as the program can read them.

    :param passed_functions: see `code_metadata.passed_functions`. None stands for all functions.
    """
    nodes = []
    is_readable = isinstance(code, type) or passed_functions is None or id(code) in passed_functions
    if is_readable and "docs" in traversal.metadata:
        nodes.append(Node(b"docstring", [_docstring(code)], child_names=[".__doc__"]))
    if is_readable and "hints" in traversal.metadata:
        nodes.append(_hints_node(code, traversal))
    if isinstance(code, types.FunctionType) and not traversal.metadata.isdisjoint(DOCS_AND_HINTS):
        nodes += _local_definitions(code, traversal)
    return nodes


def _local_definitions(function: types.FunctionType, traversal: Traversal) -> list[Node]:
    """Describes the docstrings and hints of functions and classes that are defined inside a function.

    They do not exist before the call, so this takes them from the source.
    """
    tree = syntax_trees.tree_of(function.__code__)
    if tree is not None:
        texts, names = tree.inner_docs_and_hints()
    else:
        # The digest of the instructions already has the hints.
        texts, names = sorted(bytecode.strings(function.__code__)), []
    return [Node(b"local", [*texts, *_named_types(" ".join(names), function.__globals__, traversal)])] if texts else []


def digest_reached(code_digest: CodeDigest, kinds: frozenset[str]) -> bytes:
    """Returns the digest of the docstrings or hints of all functions and classes that some code uses.

    This is for code that does not read them itself, but meets other code in a call that does.
    """
    cached = code_digest.docs_and_hints.get(kinds)
    if cached is None or not cached.watcher.is_unchanged():
        reached = {id(code): code for code in (code_digest.code, *code_digest.objects)}.values()
        definitions = [code for code in reached if isinstance(code, (type, types.FunctionType))]
        own = list(filter(libraries.is_of_project, definitions))

        def root(traversal: Traversal) -> Node:
            passed = code_digest.passed_functions
            nodes = [Node(code.__qualname__.encode(), describe(code, traversal, passed)) for code in own]
            return Node(b"reached", (), nodes)

        cached = code_digest.docs_and_hints[kinds] = compute_code_digest(code_digest.code, root, "a hint", kinds)
    return cached.digest


def _docstring(code: Any) -> object:
    text = code.__doc__
    # `dataclasses` generates this text from the fields. It can contain memory addresses.
    is_generated = hasattr(code, "__dataclass_fields__") and str(text).startswith(code.__name__ + "(")
    return None if is_generated else text


def _hints_node(code: Any, traversal: Traversal) -> Node:
    if isinstance(code, type):
        namespace = vars(sys.modules.get(code.__module__, types))
        annotations, bases = vars(code).get("__annotations__"), vars(code).get("__orig_bases__", ())
    else:
        namespace, annotations, bases = code.__globals__, code.__annotations__, ()
        if traversal.is_watching:
            traversal.watcher.watch_condition(lambda: code.__annotations__ is annotations)
    if traversal.is_watching and isinstance(annotations, dict):
        traversal.watcher.watch_mapping(annotations)
    hints = [*dict(annotations or {}).items(), *(("base class", base) for base in bases)]
    children = [
        Node(b"hint " + name.encode(), [hint, *_named_types(hint, namespace, traversal)]) for name, hint in hints
    ]
    return Node(b"hints", children, child_names=["'s hint " + name for name, _ in hints])


def _named_types(hint: Any, namespace: dict[str, Any], traversal: Traversal) -> Iterator[Any]:
    """Yields the classes and aliases that the strings in a hint name."""
    for dotted_name in sorted(set(_DOTTED_NAME.findall(" ".join(_strings(hint))))):
        value: Any = MISSING
        names = namespace
        for name in dotted_name.split("."):
            value = traversal.watcher.watch_name(names, name) if traversal.is_watching else names.get(name, MISSING)
            if not isinstance(value, types.ModuleType):
                break
            names = vars(value)
        if isinstance(value, type) or _is_hint(value):
            yield value


def _is_hint(value: object) -> bool:
    return type(value).__module__ in _TYPING_MODULES and not isinstance(value, types.SimpleNamespace)


def _strings(hint: Any) -> Iterator[str]:
    if isinstance(hint, str):
        yield hint
    elif _is_hint(hint):
        yield getattr(hint, "__forward_arg__", "")
        arguments = getattr(hint, "__args__", None)
        for argument in arguments if isinstance(arguments, tuple) else ():
            yield from _strings(argument)


def _describe_named_hint(hint: Any, traversal: Traversal) -> Node:
    parts = []
    for name in _PARTS_OF_NAMED_HINTS:
        try:
            parts.append(getattr(hint, name, None))
        except NameError:
            # The part is evaluated only now, and names something that is imported only for type checkers.
            parts.append(None)
    return Node(b"named hint " + type(hint).__name__.encode(), parts)


def _describe_forward_reference(reference: Any, traversal: Traversal) -> Node:
    """Describes a string in a hint. Its other attributes depend on whether something has evaluated it yet."""
    return Node(b"forward reference", [reference.__forward_arg__])


# Describers by type, without importing `typing`: its package and name.
BY_NAME: dict[Any, Any] = {
    ("typing", "TypeVar"): _describe_named_hint,
    ("typing", "NewType"): _describe_named_hint,
    ("typing", "TypeAliasType"): _describe_named_hint,
    ("typing_extensions", "TypeAliasType"): _describe_named_hint,
    ("typing", "ForwardRef"): _describe_forward_reference,
}
