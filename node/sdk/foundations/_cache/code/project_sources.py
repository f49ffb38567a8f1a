"""Lists the loaded modules of the project and their source texts, including the cells of a notebook."""

from __future__ import annotations

import functools
import sys
import types

from ..tracing import untraced
from ..tracing.pause import pause_tracing
from . import packages

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterator, Sequence, Tuple

# By name: the module, and whether it belongs to the project.
_modules: Dict[str, Tuple[Any, bool]] = {}


def modules() -> Iterator[Any]:
    """Yields the loaded modules of the project."""
    for name, module in list(sys.modules.items()):
        cached = _modules.get(name)
        if cached is None or cached[0] is not module:
            is_project = isinstance(module, types.ModuleType) and packages.of_module(name) is None
            cached = _modules[name] = (module, is_project)
        if cached[1]:
            yield module


def texts() -> Sequence[Tuple[Any, str]]:
    """Returns each source text with the module that it runs in."""
    return _texts(revision())


def revision() -> Tuple[int, int]:
    """Returns a value that changes when a module is imported or a cell runs. This is fast enough for each call."""
    return len(sys.modules), len(_cells())


@functools.lru_cache(maxsize=1)
def _texts(revision: Tuple[int, int]) -> Sequence[Tuple[Any, str]]:
    paths = [(module, str(vars(module).get("__file__"))) for module in modules()]
    files = [(module, _read(path, untraced.stamp(path))) for module, path in paths if not path.endswith(".so")]
    return files + [(sys.modules["__main__"], cell) for cell in _cells()]


def _cells() -> Sequence[str]:
    # The input history of IPython.
    return getattr(sys.modules.get("__main__"), "__dict__", {}).get("_ih", ())


@functools.lru_cache(maxsize=4096)
def _read(path: str, stamp: Any) -> str:
    return read(path)


def read(path: str) -> str:
    """Returns the text of a source file, or nothing if it cannot be read."""
    try:
        with pause_tracing(), open(path, encoding="utf-8-sig", errors="replace") as file:
            return file.read()
    except OSError:
        return ""
