"""Finds out how a Python program ends. Python does not pass the exception or the exit code to `atexit` functions.

An exit code is known if the program ends normally, by an uncaught exception, or by `sys.exit`, `exit` or `quit`.
It is also known after ``raise SystemExit`` in a script that does not use this class in another way.
"""

from __future__ import annotations

import builtins
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import TracebackType
    from typing import Any, Callable, Dict, Optional, Type

    # `type`, `exception` (its text) and `traceback` (a list of texts).
    ExceptionInfo = Dict[str, Any]

# Maximum number of traceback entries from the start, and from the end.
_TRACEBACK_ENDS = 50
# Maximum length of the text of an exception and of a traceback entry.
_TEXT_MAX = 4096
# Exit code that shells report for a program that was ended by Ctrl-C.
_INTERRUPTED = 130

# The watched process. Forked children have another id, and their exceptions do not end the program.
_pid = 0
_exit_code = 0
_has_failed = False
_is_interrupted = False
_previous_hook: Optional[Callable[..., None]] = None
_report: Optional[Callable[[ExceptionInfo], None]] = None


def watch_exceptions(report: Callable[[ExceptionInfo], None]) -> None:
    """Calls `report` when an uncaught exception ends this process."""
    global _pid, _previous_hook, _report
    _pid, _report = os.getpid(), report
    _previous_hook, sys.excepthook = sys.excepthook, _on_exception


def watch_exit_code() -> None:
    """Replaces `sys.exit`, `exit` and `quit`, so that `exit_code` knows their argument."""
    sys.exit = _exit  # type: ignore[assignment]
    for name in ("exit", "quit"):
        if hasattr(builtins, name):
            setattr(builtins, name, _exit)
    script = getattr(sys.modules.get("__main__"), "__dict__", {})
    if _only_raises_system_exit(script.get("__file__") or ""):
        script.setdefault("SystemExit", _Exit)


def _only_raises_system_exit(path: str) -> bool:
    """Whether a script can get a subclass in the place of `SystemExit`. With `except`, it would catch too little."""
    if not os.path.isfile(path):
        return False
    try:
        with open(path, "rb") as file:
            source = file.read()
    except OSError:
        return False
    return 0 < source.count(b"raise SystemExit") == source.count(b"SystemExit")


def exit_code() -> int:
    """The exit code of this process. Valid while the `atexit` functions run."""
    return _exit_code


def missed_exception() -> Optional[ExceptionInfo]:
    """The uncaught exception, if another library has replaced our hook and did not call it."""
    global _exit_code
    error: Optional[BaseException] = getattr(sys, "last_value", None)
    if _has_failed or sys.excepthook is _on_exception or error is None:
        return None
    _exit_code = 1
    return describe(error)


def code_of(error: BaseException) -> int:
    """The exit code of a program that ends with this exception."""
    if isinstance(error, SystemExit):
        return _number(error.code)
    return _INTERRUPTED if isinstance(error, KeyboardInterrupt) else 1


def describe(error: Optional[BaseException], kind: Optional[Type[BaseException]] = None) -> ExceptionInfo:
    """Type, text and traceback of an exception. Long texts are shortened."""
    import traceback

    kind = kind or type(error)  # type: ignore[assignment]
    assert kind is not None
    try:
        lines = traceback.format_tb(error.__traceback__ if error is not None else None)
        text = "".join(traceback.format_exception_only(kind, error)).strip()
    except Exception:
        # The exception has a `__str__` that fails.
        lines, text = [], kind.__name__
    if len(text) > _TEXT_MAX:
        # The error of a notebook ends with its cause.
        text = text[: _TEXT_MAX // 2] + "\n...\n" + text[5 - _TEXT_MAX // 2 :]
    if len(lines) > 2 * _TRACEBACK_ENDS:
        lines[_TRACEBACK_ENDS:-_TRACEBACK_ENDS] = ["  ...\n"]
    return {
        "type": kind.__name__,
        "exception": text,
        "traceback": [line[:_TEXT_MAX] for line in lines],
    }


def die_of_interrupt() -> None:
    """After Ctrl-C, lets the interpreter end itself with SIGINT, as it does without this package.

    A shell then also ends the loop that started the program. CPython remembers an uncaught interrupt, but forgets it
    when code is evaluated from a string. Our `atexit` functions do that, for example by importing ``namedtuple``. An
    interrupt in evaluated code makes CPython remember it again. Sending SIGINT here would instead skip other `atexit`
    functions.
    """
    # An interactive prompt continues after an interrupt.
    if not _is_interrupted or hasattr(sys, "ps1"):
        return
    try:
        exec("raise KeyboardInterrupt")
    except KeyboardInterrupt:
        return


class _Exit(SystemExit):
    """A `SystemExit` that stores the exit code when it really ends the program, and not when the program catches it.

    The interpreter reads the attribute `code` once before it exits. At that moment, no Python function is running.
    """

    def __init__(self, *args: object) -> None:
        super().__init__(*args)
        self._status = args[0] if len(args) == 1 else (args or None)

    @property
    def code(self) -> Any:  # type: ignore[override]
        global _exit_code
        try:
            sys._getframe(1)
        except ValueError:
            _exit_code = _number(self._status)
        return self._status

    @code.setter
    def code(self, status: Any) -> None:
        self._status = status


def _exit(status: object = None) -> None:
    """Replaces `sys.exit`."""
    raise _Exit() if status is None else _Exit(status)


def _number(status: object) -> int:
    """The exit code for the argument of `sys.exit`."""
    if status is None:
        return 0
    # The interpreter prints any other object and exits with 1.
    return status & 0xFF if isinstance(status, int) else 1


def _on_exception(kind: Type[BaseException], error: BaseException, trace: Optional[TracebackType]) -> None:
    """Replaces `sys.excepthook`."""
    global _has_failed, _is_interrupted, _exit_code
    if os.getpid() == _pid:
        _has_failed = True
        _is_interrupted = issubclass(kind, KeyboardInterrupt)
        _exit_code = _INTERRUPTED if _is_interrupted else 1
        if _report is not None:
            _report(describe(error, kind))
    if _previous_hook is not None:
        _previous_hook(kind, error, trace)
