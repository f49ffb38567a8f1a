"""Finds the modules of the project that a Python script imports, for scripts that a call runs in another process."""

from __future__ import annotations

import ast
import os

from ..code import project_sources
from . import untraced
from .filters import is_system_path

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Iterator, List, Set


def imported_files(script: str, working_directory: str) -> Set[str]:
    """Returns the sources that import statements lead to from a script, directly or not."""
    search_path = (untraced.variable("PYTHONPATH") or "").split(os.pathsep)
    roots = [os.path.dirname(script), *(os.path.join(working_directory, name) for name in ("", *search_path))]
    found: Set[str] = set()
    pending = [script]
    while pending:
        for path in map(os.path.abspath, _candidates(pending.pop(), roots)):
            if path not in found and untraced.kind_of(path) == "file" and not is_system_path(path):
                found.add(path)
                pending.append(path)
    return found


def _candidates(source: str, roots: List[str]) -> Iterator[str]:
    """Yields all paths that the import statements of one source may mean."""
    try:
        nodes = list(ast.walk(ast.parse(project_sources.read(source))))
    except (SyntaxError, ValueError, RecursionError):
        return
    for node in nodes:
        if not isinstance(node, (ast.Import, ast.ImportFrom)):
            continue
        level, parent = getattr(node, "level", 0), getattr(node, "module", None)
        for root in [os.path.join(source, *[os.pardir] * level)] if level else roots:
            for alias in node.names:
                path = root
                for part in (parent.split(".") if parent else []) + alias.name.split("."):
                    path = os.path.join(path, part)
                    yield from (path + ".py", os.path.join(path, "__init__.py"))
