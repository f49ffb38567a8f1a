"""Records which functions of the project run during a call. This finds code that the key does not contain yet.

Since Python 3.12, `sys.monitoring` reports each function once per call, which takes almost no time. Earlier versions
only have profile functions, which make a program several times slower. There, nothing is recorded.
"""

from __future__ import annotations

import sys
import threading

from ..code import code_metadata, packages
from .trace import recording_traces

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import CodeType
    from typing import Any, Dict, Iterable, Set, Tuple

    from ..key import CallKey
    from .trace import Trace

# Tool ids of `sys.monitoring` that are not reserved for debuggers, coverage tools or profilers.
_TOOL_IDS = (4, 3)

_install_lock = threading.Lock()
_is_installed = False
# By the path of a file.
_is_project_file: Dict[str, bool] = {}


def restart() -> None:
    """Prepares a new call: functions that were reported before are reported again."""
    monitoring: Any = getattr(sys, "monitoring", None)
    if monitoring is None:
        return
    if not _is_installed:
        _install(monitoring)
    monitoring.restart_events()


def _install(monitoring: Any) -> None:
    global _is_installed
    with _install_lock:
        if _is_installed:
            return
        _is_installed = True
        tool_id = next((number for number in _TOOL_IDS if monitoring.get_tool(number) is None), None)
        if tool_id is None:
            return
        event = monitoring.events.PY_START
        monitoring.use_tool_id(tool_id, "foundations")
        # While Python exits, functions still run, but the globals of this module may be gone.
        is_finalizing, disable = sys.is_finalizing, monitoring.DISABLE
        monitoring.register_callback(
            tool_id, event, lambda code, offset: disable if is_finalizing() else _on_start(code, disable)
        )
        monitoring.set_events(tool_id, event)


def _on_start(code: CodeType, disable: Any) -> Any:
    filename = code.co_filename
    is_project_file = _is_project_file.get(filename)
    if is_project_file is None:
        is_project_file = not filename.startswith("<") and packages.of_file(filename, "") is None
        _is_project_file[filename] = is_project_file
    if is_project_file:
        for trace in recording_traces():
            trace.executed_code.add(code)
    # This function is not reported again until `restart`.
    return disable


def not_in_key(executed: Set[CodeType], in_key: Iterable[Set[CodeType]]) -> Set[Tuple[str, str]]:
    """Returns the functions that ran but are not part of the key, as pairs of module and name."""
    if not executed:
        return set()
    known: Set[CodeType] = set()
    pending = [code for code_objects in in_key for code in code_objects]
    while pending:
        code = pending.pop()
        if code not in known:
            known.add(code)
            pending.extend(constant for constant in code.co_consts if hasattr(constant, "co_code"))
    functions = set()
    module_names: Dict[str, str] = {}
    for code in executed - known:
        if not module_names:
            module_names = {getattr(module, "__file__", None) or "": name for name, module in list(sys.modules.items())}
        module_name = module_names.get(code.co_filename)
        # A function inside another one belongs to it. The code of a module itself runs at its import, which is
        # recorded, too.
        name = getattr(code, "co_qualname", code.co_name).partition(".<locals>")[0]
        if module_name is not None and not name.startswith("<"):
            functions.add((module_name, name))
    return functions


def omitted_methods(trace: Trace, key: CallKey) -> Set[Tuple[str, str]]:
    """Returns the methods that the key omits, but that a callback or code that was found at run time may have called.

    This is necessary only before Python 3.12.
    """
    omitted = set() if hasattr(sys, "monitoring") else key.code_digest.omitted_methods
    if trace.dynamic_code or trace.imported_modules or trace.imported_files:
        return omitted
    methods = {name.rpartition(".")[2] for _, name in omitted}
    # One of these methods may call the others.
    is_called = any(code_metadata.may_call(code, method) for code in key.code_digests[1:] for method in methods)
    return omitted if is_called else set()
