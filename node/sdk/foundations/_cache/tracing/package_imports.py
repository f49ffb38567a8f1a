"""Finds what installed packages import without declaring it. The recorder adds it to the inputs of a call.

A key contains the versions of packages and of their declared requirements. In-house packages often declare too little,
or import an editable installation. Sources are searched only after a computation, so a cache hit reads none of them.
"""

from __future__ import annotations

import re
import sys
from functools import lru_cache

from ..code import packages, project_sources

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Dict, Iterable, List, Set, Tuple

    from .trace import Trace

# These packages declare what they need. Their many optional imports, such as IPython, differ between machines.
_NOT_SEARCHED = frozenset(
    "python foundations numpy pandas scipy sklearn joblib matplotlib polars pyarrow numba torch torchvision tensorflow "
    "keras jax transformers pydantic pydantic_core beartype loguru rich tqdm IPython setuptools".split()
)
# An import statement, and a `try` before it at the top level. The first alternatives skip comments and long strings.
_IMPORT = re.compile(
    r"#.*|'''[\s\S]*?'''|\"\"\"[\s\S]*?\"\"\"|"
    r"^(try:(?:\s|#.*\n)*)?[ \t]*(?:from +(\w+)[\w.]* +import\b|import +([\w., ]+))",
    re.MULTILINE,
)


def add_imports(trace: Trace, counted_packages: Set[str], project_files: Iterable[str]) -> None:
    """Adds the packages and the modules of the project that the packages of a call import, directly or not.

    :param counted_packages: the packages in the key of the call.
    :param project_files: sources that count only by their text. The packages that they import are added, too.
    """
    for path in project_files:
        trace.packages.update(filter(None, map(packages.of_module, _used_imports(path))))
    visited = counted_packages | trace.packages
    pending = sorted(visited - _NOT_SEARCHED)
    if not pending:
        return
    declared = set(packages.versions(visited))
    loaded: Dict[str, List[str]] = {}
    for name in list(sys.modules):
        loaded.setdefault(name.partition(".")[0], []).append(name)
    while pending:
        imports = {name for module in loaded.get(pending.pop(), ()) for name in _used_imports(_file_of(module))}
        for name in sorted(imports - visited - {"__main__"}):
            visited.add(name)
            package = packages.of_module(name)
            if package is None and sys.modules.get(name) is not None:
                trace.imported_modules.update(filter(_file_of, loaded.get(name, ())))
            elif package not in (packages.PYTHON, packages.OWN):
                if not declared.issuperset(packages.versions([name])):
                    trace.packages.add(name)
                if name not in _NOT_SEARCHED:
                    pending.append(name)


def _file_of(module: str) -> str:
    try:
        # `getattr` would load a lazy module.
        return object.__getattribute__(sys.modules.get(module), "__dict__").get("__file__") or ""
    except AttributeError:
        return ""


def _used_imports(path: str) -> List[str]:
    """Returns the top-level modules that a source may have imported, or has tried to import when it was loaded."""
    return [name for name, is_optional in _imports(path) if is_optional or name in sys.modules]


@lru_cache(maxsize=None)
def _imports(path: str) -> Set[Tuple[str, bool]]:
    text = project_sources.read(path) if path.endswith(".py") else ""
    return {
        (name, bool(attempt))
        for attempt, origin, names in _IMPORT.findall(text)
        for name in re.findall(r"(?:^|,) *(\w+)", origin or names)
    }
