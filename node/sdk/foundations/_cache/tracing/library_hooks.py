"""Records inputs that libraries read for the project without an audit event, by wrapping single functions.

These inputs are lines of `linecache`, metadata of distributions, and globals in queries of pandas.
No library is imported for this. So the hooks are installed before each computation.
"""

from __future__ import annotations

import functools
import sys

from ..code import packages, used_names
from .filters import input_path
from .pause import pause_tracing
from .trace import INCOMPLETE, recording_traces

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from .trace import INCOMPLETE, Trace


def _is_of_project(frame: Any) -> bool:
    return frame is not None and packages.of_code(frame.f_code.co_filename, frame.f_globals.get("__name__")) is None


def _on_get_lines(trace: Trace, frame: Any, filename: Any, *_: Any, **__: Any) -> None:
    # Tracebacks and warnings read lines, too. They do not count.
    if _is_of_project(frame.f_back if frame.f_globals.get("__name__") == "linecache" else frame):
        location = input_path(filename)
        if location is not None:
            trace.record_read(*location)


def _on_find_distributions(trace: Trace, frame: Any, context: Any = None) -> None:
    name = ("distribution", getattr(context, "name", None) or "")
    while frame is not None and frame.f_globals.get("__name__", "").startswith("importlib"):
        if frame.f_code.co_name == "entry_points":
            name = ("entry points", frame.f_locals.get("params", {}).get("group", ""))
        frame = frame.f_back
    if _is_of_project(frame):
        trace.direct_inputs.add(name)


def _on_resolve_name(trace: Trace, frame: Any, scope: Any, key: str, is_local: bool) -> None:
    while frame is not None and not _is_of_project(frame):
        frame = frame.f_back
    if frame is None or key not in frame.f_globals or key in frame.f_code.co_varnames:
        return
    is_column = key in scope.resolvers and not is_local
    if not is_column and key not in used_names.query_variables(frame.f_code):
        trace.dynamic_code.add((frame.f_globals["__name__"], key))


# The hooks that are not installed yet, by module, class and function. A hook gets the frame of the caller, and the
# arguments.
_pending = {
    ("linecache", "", "getlines"): _on_get_lines,
    ("_frozen_importlib_external", "PathFinder", "find_distributions"): _on_find_distributions,
    ("pandas.core.computation.scope", "Scope", "resolve"): _on_resolve_name,
}


def install() -> None:
    """Installs the hooks of all libraries that are loaded now."""
    for module, class_name, name in list(_pending):
        owner = sys.modules.get(module)
        owner = getattr(owner, class_name, None) if class_name else owner
        hook = _pending.pop((module, class_name, name), None) if hasattr(owner, name) else None
        if hook is not None:
            wrapper = _with_hook(getattr(owner, name), hook)
            is_static = isinstance(vars(owner).get(name), (staticmethod, classmethod))
            setattr(owner, name, staticmethod(wrapper) if is_static else wrapper)


def _with_hook(original: Callable[..., Any], hook: Any) -> Callable[..., Any]:
    @functools.wraps(original)
    def traced(*arguments: Any, **options: Any) -> Any:
        for trace in recording_traces():
            try:
                with pause_tracing():
                    hook(trace, sys._getframe(1), *arguments, **options)
            except Exception:
                # An unknown version of the library must not stop the program.
                trace.flags.add(INCOMPLETE)
        return original(*arguments, **options)

    return traced
