"""Calls a function as soon as a package is imported. A trial thus prepares only the packages that it uses."""

from __future__ import annotations

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict

# The callbacks that wait, by the name of their module and their purpose.
_callbacks: Dict[str, Dict[str, Callable[[Any], object]]] = {}


def after_import(name: str, callback: Callable[[Any], object], purpose: str = "") -> None:
    """Calls `callback` with the module `name`: now if it is imported already, else at the end of its import.

    It replaces an earlier callback with this purpose that still waits for this module.
    """
    module = sys.modules.get(name)
    if module is not None:
        callback(module)
        return
    _callbacks.setdefault(name, {})[purpose] = callback
    if _FINDER not in sys.meta_path:
        # Finders that only watch imports stay in front, such as the one for warm starts.
        position = next((index for index, it in enumerate(sys.meta_path) if isinstance(it, type)), 0)
        sys.meta_path.insert(position, _FINDER)


def cancel(name: str) -> None:
    """Removes the callback that still waits for the module `name`."""
    _callbacks.get(name, {}).pop("", None)


class _Finder:
    """Lets the other finders find the module, and adds the callback to its loader."""

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> Any:
        if name not in _callbacks:
            return None
        others = [finder for finder in sys.meta_path[sys.meta_path.index(self) + 1 :] if hasattr(finder, "find_spec")]
        spec = next(filter(None, (finder.find_spec(name, path, target) for finder in others)), None)
        # A directory with the name of the package has no code, and so nothing to prepare.
        if spec is not None and spec.origin is not None and hasattr(spec.loader, "exec_module"):
            spec.loader = _Loader(spec.loader, _callbacks[name])
        return spec


class _Loader:
    def __init__(self, loader: Any, callbacks: Dict[str, Callable[[Any], object]]) -> None:
        self._loader = loader
        self._callbacks = callbacks

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        for callback in list(self._callbacks.values()):
            callback(module)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)


_FINDER: Any = _Finder()
