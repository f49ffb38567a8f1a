"""Runs the script or module of a job as ``__main__``, and ends the process as Python does.

Python's own exit takes apart every module, which needs 0.2 s with scikit-learn. This module only does the steps whose
effects can be seen: it waits for threads, calls the `atexit` functions, destroys the objects of the job, and closes its
files.
"""

from __future__ import annotations

import _io
import _signal
import _weakref
import atexit
import builtins
import gc
import os
import runpy
import sys
from importlib.machinery import SourceFileLoader

from . import compiled
from .preload import is_installed
from .spare import libc

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, List, NoReturn, Optional

# Python's exit code if it cannot write the rest of the standard output.
_FLUSH_FAILED = 120


def run(words: List[str]) -> NoReturn:
    """Runs ``SCRIPT ARGUMENTS`` or ``-m MODULE ARGUMENTS``."""
    # The server's own `__main__` is still running, so it must stay alive.
    sys.modules[__package__ + ".__main__"], sys.modules["__main__"] = sys.modules["__main__"], _new_main()
    if "__mp_main__" in sys.modules:
        sys.modules["__mp_main__"] = sys.modules["__main__"]
    # Dictionaries keep their order, so the modules of the job will follow this one.
    last_preloaded = next(reversed(sys.modules))
    code: Optional[int] = 0
    uncaught = None
    try:
        if words[0] == "-m":
            runpy._run_module_as_main(words[1])  # type: ignore[attr-defined]
        else:
            _run_script(words[0])
    except BaseException as error:
        uncaught = error
    if uncaught is not None:
        code = _handle(uncaught)
    del uncaught
    _exit(code, last_preloaded)


def _new_main() -> Any:
    main = type(sys)("__main__")
    if sys.version_info < (3, 14):
        main.__annotations__ = {}
    vars(main)["__builtins__"] = builtins
    return main


def _run_script(name: str) -> None:
    path = os.path.join(os.getcwd(), name) if sys.version_info >= (3, 9) else name
    variables = vars(sys.modules["__main__"])
    variables.update(__file__=path, __cached__=None, __loader__=SourceFileLoader("__main__", path))
    with open(path, "rb") as file:
        source = file.read()
    exec(compiled.take("__main__", path, source) or compile(source, path, "exec", dont_inherit=True), variables)


def _handle(error: BaseException) -> Optional[int]:
    """Prints an uncaught exception. Returns the exit code, or None if the process must end by SIGINT."""
    if isinstance(error, SystemExit):
        if error.code is None or isinstance(error.code, int):
            return (error.code or 0) & 0xFF
        print(error.code, file=sys.stderr or sys.__stderr__)
        return 1
    trace = error.__traceback__
    while trace is not None and trace.tb_frame.f_globals is globals():
        trace = trace.tb_next
    error.__traceback__ = trace
    sys.last_type, sys.last_value, sys.last_traceback = type(error), error, trace
    if sys.version_info >= (3, 12):
        sys.last_exc = error
    try:
        sys.excepthook(type(error), error, trace)
    except SystemExit as request:
        return _handle(request)
    except BaseException as failure:
        print("Error in sys.excepthook:", file=sys.stderr)
        sys.__excepthook__(type(failure), failure, failure.__traceback__)
        print("\nOriginal exception was:", file=sys.stderr)
        sys.__excepthook__(type(error), error, trace)
    return None if isinstance(error, KeyboardInterrupt) else 1


def _exit(code: Optional[int], last_preloaded: str) -> NoReturn:
    if "threading" in sys.modules:
        _try(sys.modules["threading"]._shutdown)
    atexit._run_exitfuncs()
    is_flushed = _flush_output()
    # Daemon threads would fail when their modules disappear. Only Python's own exit can stop them first.
    if len(sys._current_frames()) > 1 and code is not None:
        raise SystemExit(code)
    _try(lambda: _destroy_objects(last_preloaded))
    is_flushed &= _flush_output()
    libc.fflush(None)
    if code is None:
        _signal.signal(_signal.SIGINT, _signal.SIG_DFL)
        os.kill(os.getpid(), _signal.SIGINT)
        code = 128 + _signal.SIGINT
    os._exit(code if is_flushed else _FLUSH_FAILED)


def _try(step: Any) -> bool:
    """Python continues its exit after errors, too."""
    try:
        step()
    except BaseException:
        return False
    return True


def _flush_output() -> bool:
    streams = [stream for stream in (sys.stdout, sys.stderr) if stream is not None]
    return all([_try(lambda: getattr(stream, "closed", False) or stream.flush()) for stream in streams])


def _destroy_objects(last_preloaded: str) -> None:
    """Calls the destructors of the job's objects, in the order of `finalize_modules` in CPython's pylifecycle.c."""
    for name in ("last_type", "last_value", "last_traceback", "last_exc"):
        vars(sys).pop(name, None)
    sys.stdout, sys.stderr = sys.__stdout__, sys.__stderr__
    names = ["__mp_main__", "__main__"]
    for name in reversed(sys.modules):
        if name == last_preloaded:
            break
        if type(sys.modules[name]) is type(sys) and not is_installed(
            vars(sys.modules[name]).get("__file__") or os.__file__
        ):
            names.append(name)
    # The garbage collector may close a file before the buffer that belongs to it.
    for file in _open_files():
        _try(file.flush)
    file = None
    modules = [_weakref.ref(sys.modules.pop(name)) for name in names if name in sys.modules]
    gc.collect()
    for module in modules:
        getattr(module(), "__dict__", {}).clear()
    # Objects such as `GzipFile` write to an inner file when they are closed.
    for file in sorted(_open_files(), key=lambda file: type(file).__module__ == "_io"):
        _try(file.close if type(file).__module__ != "_io" else file.flush)


def _open_files() -> List[Any]:
    """The file objects of the job. Those of the server are frozen, so the garbage collector does not list them."""
    return [value for value in gc.get_objects() if issubclass(type(value), _io._IOBase)]
