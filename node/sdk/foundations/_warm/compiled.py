"""Compiles the job's own Python files once, in the server. Each job has a new directory, and so no ``__pycache__``.

A job sends the text of a file, never code. A later job gets the code only if its own file has the same text. So a job
cannot change what another job runs. The server does not execute this code.
"""

from __future__ import annotations

import _imp
import sys
import warnings
from importlib.machinery import SourceFileLoader
from importlib.util import spec_from_file_location

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import CodeType
    from typing import Any, Callable, Dict, Optional, Tuple

# The start of a report that contains a file. The name of its module, a zero byte and the text follow.
REPORT = b"#"
# Maximum length of such a report. It must fit into the buffer of a socket.
REPORT_MAX = 128 << 10
# Maximum length of all reports that a server keeps.
_TOTAL_MAX = 4 << 20
# Some tools replace these methods, to change the code of modules.
_METHODS = (SourceFileLoader.get_code, SourceFileLoader.source_to_code)

# The code for each report. None if jobs must compile the file themselves.
_codes: Dict[bytes, Optional[CodeType]] = {}
_total = 0
# What `take` has returned in this process, for each report.
_taken: Dict[bytes, Optional[CodeType]] = {}
# Sends a report to the server. It is set in the process of a job.
send: Optional[Callable[[bytes], None]] = None
# Whether a reused process has run no code of its job yet. The files and `sys.path` are then as for the job before.
is_unused = False
# The name, path and code of the module that the job before has imported in this state.
_first: Optional[Tuple[str, str, CodeType]] = None


def add(report: bytes) -> None:
    """Compiles a file for later jobs."""
    global _total
    if report in _codes or _total >= _TOTAL_MAX:
        return
    _total += len(report)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        try:
            code = compile(report.partition(b"\0")[2], "<job>", "exec", dont_inherit=True)
        except Exception:
            code = None
    # Each job must show the warnings and errors of the compiler.
    _codes[report] = None if caught else code


def take(name: str, path: str, source: bytes) -> Optional[CodeType]:
    """The code of the module `name`, whose file `path` contains `source`. None if the job must compile it."""
    global is_unused
    is_unused = False
    report = b"".join((REPORT, name.encode(errors="replace"), b"\0", source))
    if report not in _codes:
        if send is not None and len(report) <= REPORT_MAX and _total < _TOTAL_MAX:
            send(report)
            _taken[report] = None
        return None
    # The code gets its path in place, so it can be used only once.
    code, _codes[report] = _codes[report], None
    if code is not None:
        _taken[report] = code
        _imp._fix_co_filename(code, path)  # type: ignore[attr-defined]
    return code


def renew() -> None:
    """Makes the code of the last job available to the next job of this process."""
    while _taken:
        report, code = _taken.popitem()
        if code is None:
            add(report)
        else:
            _codes[report] = code


def move(rename: Callable[[str], str], roots: tuple[str, str]) -> None:
    """Notes that the next job of this process has the same files as this one has below `roots`."""
    global _first
    if _first is not None:
        name, path, code = _first
        # A file outside of the job's directory can change at any time.
        _first = (name, rename(path), code) if path.startswith(roots) else None


def find_spec(first: Any, name: str, path: Any, target: Any) -> Any:
    """Asks the finders after `first` for a module that is loaded next. Gives its loader the code, if that is known."""
    global _first, is_unused
    is_first, is_unused = is_unused, False
    if is_first and _first is not None and _first[0] == name:
        # Searching and reading the file again would take longer than a short trial.
        _, origin, code = _first
        _imp._fix_co_filename(code, origin)  # type: ignore[attr-defined]
        return spec_from_file_location(name, origin, loader=_with_code(SourceFileLoader(name, origin), code))
    for finder in sys.meta_path[sys.meta_path.index(first) + 1 :]:
        if not hasattr(finder, "find_spec"):
            # Only Python itself knows how to use the old kind of finder.
            return None
        spec = finder.find_spec(name, path, target)
        if spec is not None:
            is_unchanged = (SourceFileLoader.get_code, SourceFileLoader.source_to_code) == _METHODS
            if type(spec.loader) is SourceFileLoader and is_unchanged:
                found = _prepare(spec.loader, name)
                if is_first and found is not None:
                    _first = (name, spec.origin, found)
            return spec
    return None


def _prepare(loader: Any, name: str) -> Optional[CodeType]:
    try:
        # The cache knows an import by this function.
        code = take(name, loader.path, loader.get_data(loader.path))
    except OSError:
        return None
    if code is not None:
        _with_code(loader, code)
    return code


def _with_code(loader: Any, code: CodeType) -> Any:
    def get_code(_: str) -> Any:
        del loader.get_code
        return code

    loader.get_code = get_code
    return loader
