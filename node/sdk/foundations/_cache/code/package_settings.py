"""Finds the settings that a project gives to any package, for example ``Image.MAX_IMAGE_PIXELS = None``.

Packages also keep counters and caches in their globals, so not all of their data can be part of a key. Only what the
source of the project sets counts. `library_settings.py` reads the settings of well-known libraries.
"""

from __future__ import annotations

import enum
import functools
import re
import types

from ..hashing import scalars
from . import packages, project_sources

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterator, List, Set, Tuple

# A statement such as `a.b = …`, `a.b[…] = …` or `a.b.update(…)`.
_ASSIGNMENT = re.compile(
    r"^[ \t]*(\w+(?:\.\w+)+)(?:\[.*?\])?(?: *[-+*/|]?=(?!=)|\.(?:update|append|extend|add)\()", re.MULTILINE
)
# A statement such as `a.set_precision(…)` or `configure(…)`.
_SETTER_CALL = re.compile(r"^[ \t]*((?:\w+\.)*(?:set_\w+|configure))\(", re.MULTILINE)
# The state of these modules is handled elsewhere, or only says where the program runs.
IGNORED_MODULES = frozenset(
    "python foundations sys os tempfile logging warnings numpy pandas sklearn matplotlib".split()
)
_LEVELS_MAX = 4


def find(top_level_names: Set[str]) -> Dict[str, Callable[[], Any]]:
    """Returns the settings of these modules and their submodules: a function that reads each, by its full name."""
    readers: Dict[str, Callable[[], Any]] = {}
    for module, text in project_sources.texts() if top_level_names else ():
        for module_name, owner_name, namespace, name in _targets(module, text):
            is_wanted = module_name.partition(".")[0] in top_level_names and packages.of_module(module_name) is not None
            # `libraries.py` finds replaced functions.
            if is_wanted and not callable(namespace.get(name)):
                full_name = ".".join(filter(None, (module_name, owner_name, name)))
                readers[full_name] = functools.partial(_read, namespace, name)
    return readers


def _targets(module: Any, text: str) -> Iterator[Tuple[str, str, Any, str]]:
    """Yields what a source text sets: the module, the path to the owner, the owner's namespace, and the name."""
    assignments, setters = _statements(text)
    for target in assignments:
        *path, name = target.split(".")
        root, owner = _resolve(module, path[:1]), _resolve(module, path)
        if issubclass(type(root), types.ModuleType):
            yield root.__name__, ".".join(path[1:]), _namespace(owner), name
        elif issubclass(type(root), type):
            yield str(root.__module__), ".".join([root.__qualname__, *path[1:]]), _namespace(owner), name
    for target in setters:
        setter = _resolve(module, target.split("."))
        for name in setter.__code__.co_names if type(setter) is types.FunctionType else ():
            if name in setter.__globals__:
                yield setter.__globals__.get("__name__", ""), "", setter.__globals__, name


@functools.lru_cache(maxsize=4096)
def _statements(text: str) -> Tuple[List[str], List[str]]:
    return _ASSIGNMENT.findall(text), _SETTER_CALL.findall(text)


def _resolve(value: Any, path: List[str]) -> Any:
    for name in path:
        value = _namespace(value).get(name)
    return value


def _namespace(value: Any) -> Any:
    """Returns the attributes of an object without calling its code. A proxy could fail, or import a package."""
    try:
        return vars(value) if issubclass(type(value), type) else object.__getattribute__(value, "__dict__")
    except Exception:
        return {}


def _read(namespace: Any, name: str) -> Any:
    """Returns a copy of the plain data in a setting. It has None in the place of other objects."""
    return _plain_data(namespace.get(name), _LEVELS_MAX)


def _plain_data(value: Any, levels: int) -> Any:
    if levels and isinstance(value, dict):
        return [(scalars.encode(key), _plain_data(item, levels - 1)) for key, item in list(dict.items(value))]
    if levels and isinstance(value, (list, tuple)):
        return [_plain_data(item, levels - 1) for item in value]
    if isinstance(value, (set, frozenset)):
        return set(map(scalars.encode, value))
    return value.name if isinstance(value, enum.Enum) else scalars.encode(value)
