"""Finds out what the names in a function refer to: globals, attributes of modules, entries of dicts, and imports.

Only what the function uses becomes part of its digest. For example, these are the used attributes of a module, or the
used entries of a global dict.
"""

from __future__ import annotations

import collections
import functools
import re
import sys
import threading
import types
from contextlib import suppress
from hashlib import sha256

from ..hashing.object_graph import Node
from ..hashing.values import has_default_pickling
from ..hashing.watcher import MISSING
from . import bytecode, classes, libraries, packages
from .code_digest import CodeDigest, compute_code_digest

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, FrozenSet, List, Set, Tuple

    from ..hashing.traversal import Traversal

    # Attributes and keys, as `bytecode.Reads` has them.
    Chain = Tuple[str, ...]

# Attributes of a module that say where it is and how it was loaded. They are different in another checkout.
_LOCATION_ATTRIBUTES = frozenset(
    "__file__ __path__ __name__ __package__ __spec__ __loader__ __builtins__ __cached__ __debug__".split()
)
# Built-in functions that can read any name in the module that calls them.
_DYNAMIC_BUILTINS = frozenset(("globals", "eval", "exec"))
_IMPORT_FUNCTIONS = frozenset(("import_module", "__import__"))
# Objects in a module of a package that the project may have put there.
_FOLLOWED_TYPES = (types.ModuleType, functools.partial)
# `@name` in a query of pandas.
_QUERY_VARIABLE = re.compile(r"(?<!\w)@([A-Za-z_]\w*)")
# The type of the descriptors that read the fields of a named tuple.
_NAMED_TUPLE_FIELD = type(vars(collections.namedtuple("_Example", "field"))["field"])


def group_by_name(names: Set[Chain]) -> List[Tuple[str, List[Chain]]]:
    """Groups names with attributes by the name. Returns pairs of the name and all attributes that are read from it."""
    groups: Dict[str, List[Chain]] = {}
    for name in sorted(names):
        groups.setdefault(name[0], []).append(name[1:])
    return sorted(groups.items())


def add_name(
    child_names: List[str],
    children: List[Any],
    name: str,
    value: Any,
    chains: List[Chain],
    traversal: Traversal,
    is_global: bool = False,
    only_called: FrozenSet[str] = frozenset(),
) -> None:
    """Adds the value of a name to the children of a function's node, or only those parts of it that are used.

    :param chains: the attributes and keys that the function reads from the value.
    :param only_called: the names and attributes that the function does nothing with but call them.
    """
    added = set()
    for chain in chains or [()]:
        used_value, path, is_in_module = _follow(value, chain, traversal)
        full_name = name + path
        if full_name in added:
            continue
        added.add(full_name)
        child_names.append(" → " + full_name)
        children.append(_named_node(full_name, used_value))
        if type(used_value) is types.FunctionType and full_name.rpartition(".")[2] in only_called:
            traversal.calls[id(used_value)] = traversal.calls.get(id(used_value), 0) + 1
        if (is_global or is_in_module) and type(used_value) is not Node and used_value is not MISSING:
            traversal.global_objects.add(used_value, full_name.rpartition(".")[2])
    if any(chain and chain[0] == "__doc__" for chain in chains) and not isinstance(value, types.ModuleType):
        children.append(_named_node(name + ".__doc__", getattr(value, "__doc__", None)))
        child_names.append(name + ".__doc__")


def _named_node(name: str, value: Any) -> Node:
    encoded = name.encode("utf-8", "surrogatepass")
    if type(value) is Node:
        return Node(b"name " + encoded, [value])
    if value is MISSING:
        return Node(b"nothing " + encoded)
    # Functions and classes have a label of their own.
    is_code = isinstance(value, (types.FunctionType, types.BuiltinFunctionType, type))
    return Node(b"name " + encoded, [value], child_names=[""], label=None if is_code else ("global", name))


def _follow(value: Any, chain: Chain, traversal: Traversal) -> Tuple[Any, str, bool]:
    """Follows attributes and keys, as long as the rest of the object has no effect on what they give.

    :returns: the value at the end, the path to it as text, and whether it is a global of another module.
    """
    path = ""
    is_in_module = False
    position = 0
    while position < len(chain):
        name = chain[position]
        if name[:1] == "=":
            # Code that sets an attribute of a module does not read the module.
            return (Node(b"place") if isinstance(value, types.ModuleType) else value), path, is_in_module
        if isinstance(value, types.ModuleType):
            path += "." + name
            if name in _LOCATION_ATTRIBUTES:
                return Node(b"place"), path, False
            is_in_module = True
            module, value = value, _read(vars(value), name, traversal)
            package = packages.of_module(module.__name__)
            if value is MISSING and package is not None and _is_lazy(module):
                # The key must be the same before and after the first use of the attribute.
                with suppress(Exception):
                    value = getattr(module, name)
            if package is not None and not _is_project_code(value) and not isinstance(value, _FOLLOWED_TYPES):
                node = _package_node(module.__name__, package, traversal, _original_name(value, name))
                if isinstance(value, type):
                    node = Node(
                        node.content, [*node.children, value], child_names=[*(node.child_names or ()), "." + name]
                    )
                return node, path, False
            if value is MISSING:
                return vars(module).get("__getattr__", MISSING), path, is_in_module
        elif type(value) is dict:
            if name == "get" and position + 1 < len(chain):
                position += 1
                name = chain[position]
            if not name.startswith("["):
                break
            path += "[{!r}]".format(name[1:])
            value = _read(value, name[1:], traversal)
        elif classes.is_single_member(value, name, traversal):
            path += "." + name
            value = classes.watch_member(value, name, traversal)
        elif isinstance(value, threading.local) or _is_slot(value, name):
            path += "." + name
            value = _read_attribute(value, name, traversal)
        elif _is_plain_attribute(value, name):
            path += "." + name
            if traversal.is_watching:
                traversal.watcher.watch_owner(value, type(value), value.__dict__)
            value = _read(value.__dict__, name, traversal)
        else:
            break
        position += 1
    return value, path, is_in_module


def _is_lazy(module: Any) -> bool:
    return "__getattr__" in vars(module) or hasattr(type(module), "__getattr__")


def _read(namespace: Any, name: str, traversal: Traversal) -> Any:
    return traversal.watcher.watch_name(namespace, name) if traversal.is_watching else namespace.get(name, MISSING)


def _read_attribute(value: Any, name: str, traversal: Traversal) -> Any:
    """Reads an attribute that is not in the object's `__dict__`: a slot, or an attribute of a `threading.local`."""
    content = getattr(value, name, MISSING)
    if traversal.is_watching:
        traversal.watcher.watch_condition(lambda: getattr(value, name, MISSING) is content)
    return content


def _is_plain_attribute(value: Any, name: str) -> bool:
    """Returns whether an attribute is data of this object only. Then its class and other attributes do not count."""
    cls = type(value)
    if isinstance(value, (type, types.FunctionType)) or type(getattr(value, "__dict__", None)) is not dict:
        return False
    if cls is types.SimpleNamespace:
        return name in value.__dict__
    if name not in value.__dict__ or cls.__getattribute__ is not object.__getattribute__:
        return False
    if not has_default_pickling(cls):
        # The class selects the attributes that count.
        return False
    return not any(name in vars(base) for base in cls.__mro__)


def _is_slot(value: Any, name: str) -> bool:
    """Returns whether an attribute is in a slot of the object, or is a field of a named tuple."""
    cls = type(value)
    if isinstance(value, type) or cls.__getattribute__ not in (object.__getattribute__, tuple.__getattribute__):
        return False
    descriptor = next((vars(base)[name] for base in cls.__mro__ if name in vars(base)), None)
    if isinstance(value, tuple):
        return name in getattr(cls, "_fields", ()) and type(descriptor) is _NAMED_TUPLE_FIELD
    return type(descriptor) is types.MemberDescriptorType and has_default_pickling(cls)


def names_in_queries(function: Any) -> Set[Chain]:
    """Returns the globals that pandas reads because a string contains them: ``frame.query("price > @LIMIT")``."""
    return {(name,) for name in query_variables(function.__code__) if name in function.__globals__}


def query_variables(code: types.CodeType) -> Set[str]:
    """Returns the names that follow an ``@`` in the strings of a code object."""
    return {name for text in bytecode.strings(code) for name in _QUERY_VARIABLE.findall(text)}


def add_dynamic_names(child_names: List[str], children: List[Any], function: Any, reads: bytecode.Reads) -> None:
    """Adds the modules from which a function may read names that it computes at run time.

    These are its own module, and modules whose names are strings in the function.
    """
    reads_loaded_modules = any(name[:2] == ("sys", "modules") for name in reads.names) or any(
        module == "sys" and attributes[:1] == ("modules",) for module, _, attributes in reads.imports
    )
    # For example, `getattr(sys.modules[__name__], "build_" + kind)`.
    reads_own_module = reads_loaded_modules and ("__name__",) in reads.names
    if reads_own_module or any(name[0] in _DYNAMIC_BUILTINS for name in reads.names):
        module = sys.modules.get(function.__globals__.get("__name__", ""))
        if module is not None and vars(module) is function.__globals__:
            child_names.append(" → " + module.__name__)
            children.append(module)
    chains = reads.names | reads.cells | {attributes for _, _, attributes in reads.imports}
    imports_modules = any(_IMPORT_FUNCTIONS.intersection(chain) for chain in chains)
    if not imports_modules and not reads_loaded_modules:
        return
    from importlib import import_module

    for text in sorted(bytecode.strings(function.__code__)):
        if all(part.isidentifier() for part in text.split(".")) and packages.of_module(text) is None:
            try:
                module = sys.modules.get(text) or (imports_modules and packages.find_spec(text) and import_module(text))
            except Exception:
                # The function gets the same error, and may handle it.
                continue
            if module:
                child_names.append(" → " + text)
                children.append(module)


def _is_project_code(value: Any) -> bool:
    return isinstance(value, (type, types.FunctionType)) and libraries.is_of_project(value)


def _original_name(value: Any, name: str) -> str:
    """Returns the module and name of a function if it is stored under another name.

    The project may have put it there.
    """
    own_name = getattr(value, "__name__", name) if callable(value) and not isinstance(value, type) else name
    # `polars.col` answers each attribute with an expression.
    if not isinstance(own_name, str) or own_name == name:
        return ""
    return "{}.{}".format(getattr(value, "__module__", ""), own_name)


def _package_node(module: str, package: str, traversal: Traversal, function_name: str = "") -> Node:
    """Describes a module of a package by its name, and by the code that the project has put into it."""
    traversal.packages.add(package)
    if package == packages.OWN:
        return Node(b"package " + package.encode())
    traversal.called_packages.add(module.partition(".")[0])
    patches = libraries.patches_of_module(sys.modules[module]) if module in sys.modules else []
    children = [_named_node(name, code) for name, code in patches]
    content = " ".join(filter(None, (module, function_name)))
    return Node(
        b"package " + content.encode("utf-8", "surrogatepass"),
        children,
        child_names=["." + name for name, _ in patches],
    )


def _is_added_to_script(name: str, value: Any) -> bool:
    """Returns whether `_process/exit_status.py` has added a global. A submitted job lacks it, but has the same keys."""
    if name == "open" and type(value) is types.FunctionType:
        # IPython adds a wrapper that only protects the standard streams.
        return packages.of_file(value.__code__.co_filename, "") == "IPython"
    return name == "SystemExit" and packages.of_module(getattr(value, "__module__", None)) == packages.OWN


def read_global(function: Any, name: str, traversal: Traversal) -> Any:
    """Returns the value of a global or built-in name in a function, or `MISSING`."""
    if name in _LOCATION_ATTRIBUTES:
        return Node(b"place")
    value = _read(function.__globals__, name, traversal)
    if value is not MISSING and not _is_added_to_script(name, value):
        return value
    builtins = function.__globals__.get("__builtins__")
    if isinstance(builtins, types.ModuleType):
        builtins = vars(builtins)
    value = _read(builtins, name, traversal) if isinstance(builtins, dict) else MISSING
    # Scripts for clusters often replace `print` by one that flushes. It prints the same.
    if name == "print" and type(value) is functools.partial and not value.args and value.keywords == {"flush": True}:
        return value.func if type(value.func) is types.BuiltinFunctionType else value
    return value


def read_import(function: Any, module: str, level: int, traversal: Traversal) -> Any:
    """Returns what an import in the body of a function would import, or `MISSING`.

    A module of the project is imported now. For a package, this only returns a node with its name.
    """
    from importlib import import_module

    name = module
    if level:
        parent = (
            function.__globals__.get("__package__") or (function.__globals__.get("__name__") or "").rpartition(".")[0]
        )
        base = parent.rsplit(".", level - 1)[0] if level > 1 else parent
        name = base + "." + module if module else base
    top_level = name.partition(".")[0]
    package = packages.of_module(name if name in sys.modules else top_level)
    if package is not None:
        spec = sys.modules.get(top_level) or packages.find_spec(top_level)
        return MISSING if spec is None else _package_node(name, package, traversal)
    try:
        return import_module(name)
    except Exception:
        # The function gets the same error, and may handle it.
        return MISSING


def describe_module(module: Any, traversal: Traversal, has_submodules: bool = True) -> Node:
    """Describes a module that is used as a value. All names in it count, because any of them may be read."""
    package = packages.of_module(module.__name__)
    if package is not None:
        return _package_node(module.__name__, package, traversal)
    file = getattr(module, "__file__", None) or ""
    if file.endswith((".so", ".pyd")):
        return _extension_node(file)
    if traversal.is_watching:
        traversal.watcher.watch_mapping(vars(module))
    names = sorted(name for name in vars(module) if not (name.startswith("__") and name.endswith("__")))
    names = [name for name in names if not _is_added_to_script(name, vars(module)[name])]
    if "docs" in traversal.metadata and "__doc__" in vars(module):
        names.append("__doc__")
    if not has_submodules:
        # A submodule appears here only after something has imported it.
        names = [name for name in names if getattr(vars(module)[name], "__name__", "") != module.__name__ + "." + name]
    children = [_named_node(name, vars(module)[name]) for name in names]
    return Node(b"module", children, child_names=[" → " + name for name in names])


@functools.lru_cache(maxsize=None)
def _extension_node(path: str) -> Node:
    """Describes a compiled module of the project by its file. Python cannot load another version of it later."""
    with open(path, "rb") as file:
        return Node(b"extension " + sha256(file.read()).digest())


def has_compiled_modules() -> bool:
    """Returns whether any key contains a compiled module of the project."""
    return _extension_node.cache_info().currsize > 0


_module_digests: Dict[Tuple[int, FrozenSet[str]], CodeDigest] = {}


def digest_module(module: Any, metadata: FrozenSet[str]) -> CodeDigest:
    """Returns the digest of everything in a module, without its submodules.

    :raises UnhashableError: an object in the module has no content.
    """
    cached = _module_digests.get((id(module), metadata))
    if cached is None or cached.code is not module or not cached.watcher.is_unchanged():
        cached = _module_digests[id(module), metadata] = compute_code_digest(
            module, functools.partial(describe_module, module, has_submodules=False), module.__name__, metadata
        )
    return cached
