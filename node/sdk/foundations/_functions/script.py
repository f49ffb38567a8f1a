"""Makes the caller's script the main module of a job, and runs its set-up: the top level without the main block."""

from __future__ import annotations

import os
import sys
import zlib
from importlib import import_module
from importlib.machinery import ModuleSpec

from .._stages import driver_script

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterator, List, Optional, Set

# What `child.py` needs.
VARIABLE = "FOUNDATIONS_SCRIPT"

# The lines at the top level of this process's script from which it has submitted something.
submitting_lines: Set[int] = set()
# In a job: the result of `Shipment.header`, and the copy of the caller's directory.
header: Dict[str, Any] = {}
directory = ""
# Whether a call has started this process to run the same call again, as Lightning does for further devices.
is_repetition = False
# The module for the script, if it is not the main module of this process.
guest: Any = None
# The errors of the statements that have failed in the set-up, by the names that these statements use.
skipped: Dict[str, Exception] = {}
# The variables that this job has got from its caller. The set-up of the script may replace them with earlier values.
variables_of_caller: Dict[str, str] = {}
# The program of the job, which must stay alive, and its arguments.
_program: Any = None
_arguments: List[str] = []


class _MainSpec(ModuleSpec):
    """Libraries start the main module again by this name. Relative imports need the package of the script."""

    @property
    def parent(self) -> str:
        return str(header.get("package") or "")


def read(path: str) -> bytes:
    """The content of a file, which is empty if it is missing."""
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError:
        return b""


def main_frames() -> Iterator[Any]:
    """The stack of the main thread, from the inside."""
    import threading

    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None:
        yield frame
        frame = frame.f_back


def top_frame() -> Any:
    """The frame of the script's top level, or None."""
    scope = vars(sys.modules["__main__"])
    found = [it for it in main_frames() if it.f_globals is scope and it.f_code.co_name == "<module>"]
    return next((it for it in reversed(found) if it.f_code.co_filename != "<string>"), None)


def note_submission() -> None:
    """Excludes the statement that runs now from the set-up, and notes the submission in the job of this script."""
    from .._process import end

    end.note_submission()
    frame = top_frame()
    if frame is not None and frame.f_lineno:
        submitting_lines.add(frame.f_lineno)


def module(name: str) -> Any:
    """The module that stands for the caller's module with this name."""
    return guest if guest is not None and name == "__main__" else sys.modules.get(name) or import_module(name)


def enter(given: Dict[str, Any]) -> None:
    """Gives this job the path, the arguments and the main module of its caller."""
    global _program, _arguments
    _program, _arguments = sys.modules["__main__"], list(sys.argv)
    names = os.environ.get("FNODE_FROM_SHELL", "").split()
    variables_of_caller.update((name, os.environ[name]) for name in names if name in os.environ)
    main = sys.modules["__main__"] = create(given, os.getcwd())
    # The results of child processes name classes of the script by this module.
    sys.modules["__mp_main__"] = main
    os.environ[VARIABLE] = ascii((given, directory, _program.__spec__.name, _arguments))
    sys.argv[:] = given["argv"] or sys.argv
    if given["argv"] and os.path.isabs(sys.argv[0]):
        sys.argv[0] = main.__file__
    set_up(main)


def leave() -> None:
    """Lets go of the script, so that this process can run another job."""
    if _program is not None:
        sys.modules["__main__"] = sys.modules["__mp_main__"] = _program
        sys.argv[:] = _arguments


def create(given: Dict[str, Any], copy: str, name: str = "__main__") -> Any:
    """An empty module for the script."""
    global header, directory
    header, directory = given, copy
    paths = [os.path.normpath(os.path.join(copy, path)) for path in given["path"]]
    sys.path[:] = paths + [path for path in sys.path if path not in paths]
    main = type(sys)(name)
    spec = _MainSpec(f"{__package__}.child", None)
    vars(main).update(__spec__=spec, __package__=given["package"], __builtins__=sys.modules["builtins"])
    if given["script"]:
        main.__file__ = os.path.join(copy, given["script"])
    return main


def set_up(main: Any) -> None:
    """A call that needs nothing of the script does not wait for it. It may still load a pickle that does."""

    def on_demand(name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        del main.__getattr__
        _run(main)
        return getattr(main, name)

    if header["script"] and header["runs_set_up"]:
        _run(main)
    elif header["script"]:
        main.__getattr__ = on_demand


def _run(main: Any) -> None:
    """The imports before ``sys.path.insert`` must not prefer that directory."""
    inserted = [os.path.normpath(os.path.join(directory, path)) for path in header.get("inserted", ())]
    # The script may name them by a path that this machine lacks. With the slash, it does not take them for added.
    last = [path + os.sep for path in inserted]
    sys.path[:] = [path for path in sys.path if path not in inserted] + last
    try:
        _execute(main)
    finally:
        sys.path[:] = inserted + [path for path in sys.path if path not in (*inserted, *last)]


def _execute(main: Any) -> None:
    with open(main.__file__, "rb") as file:
        text = file.read()
    is_edited = zlib.crc32(text) != header["checksum"]
    omitted = _omitted_after_edit(text) if is_edited else header["omitted"]
    lines = text.splitlines()
    for first, last in omitted:
        lines[first - 1 : last] = [b""] * (last - first + 1)
    if main is not guest:
        submitting_lines.update(first for first, _ in omitted)
    if header["package"]:
        import_module(header["package"])
    # After a warm start, the server may have compiled the script already.
    compiled = sys.modules.get("_foundations_warm.compiled")
    # Code that has worked for the caller can fail only because of this machine. Corrected code can also be wrong.
    expected: Any = (OSError, KeyError) if is_edited else (Exception,)
    skipped.clear()
    with driver_script.loading(0):
        while True:
            text = b"\n".join(lines)
            code = compiled.take("__main__", main.__file__, text) if compiled else None
            try:
                return exec(code or compile(text, main.__file__, "exec", dont_inherit=True), vars(main))
            except expected as error:
                _skip_failed(lines, error)
                expected = (*expected, NameError)


def _skip_failed(lines: List[bytes], error: Any) -> None:
    """The set-up may read a file or a variable that only the caller has. The values arrive anyway."""
    from .. import _console
    from .source import Source

    source = Source(b"\n".join(lines))
    (failed,) = source.at([error.__traceback__.tb_next.tb_lineno])
    scope = error.__traceback__.tb_next.tb_frame.f_globals
    values = [name for name, it in scope.items() if not isinstance(it, (type(sys), type(read), type))]
    is_for_values = failed.binds or any(chain[0] in (*values, "print", "os") for chain in failed.calls)
    if not is_for_values and not isinstance(error, (NameError, AssertionError)):
        # No value can make up for its effect.
        raise error
    skipped.update(dict.fromkeys(failed.binds | failed.needs, error))
    _console.warning(f"Line {failed.first} of {header['script']} fails in this job, and is skipped: {error!r}")
    for it in source.statements:
        if it.first <= failed.first and getattr(it.node, "module", None) != "__future__":
            lines[it.first - 1 : it.last] = [b""] * (it.last - it.first + 1)


def _omitted_after_edit(text: bytes) -> List[Any]:
    from .source import Source

    source = Source(text)
    last: Optional[int] = header["submitting"][-1] if header["submitting"] else None
    end = max((it.last for it in source.statements if it.digest == last), default=sys.maxsize)
    omitted = [*source.omitted(header["submitting"]), *(it for it in source.statements if it.first > end)]
    return [(it.first, it.last) for it in omitted]
