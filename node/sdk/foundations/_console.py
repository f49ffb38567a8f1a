"""Messages for users: lines such as ``Foundations INFO: …`` on standard output, in the format of Foundations.

The functions of this module do not use the `logging` package, because its import takes longer than the import of this
whole package. `log_manager` gives users real loggers with the same format. Both use the setting `log_level`.
"""

from __future__ import annotations

import os
import sys
from _thread import get_ident

TYPE_CHECKING = False
if TYPE_CHECKING:
    import logging

_LEVELS = {"DEBUG": 10, "INFO": 20, "WARN": 30, "WARNING": 30, "ERROR": 40}
# The level for an unknown `log_level`. No message reaches it.
_SILENT = 100

# Foundations prints the same text.
NOT_A_JOB = "Script not run with Foundations."

# Warnings that this process has printed and does not repeat.
_printed: set[str] = set()
# The threads that print nothing at the moment.
muted_threads: set[int] = set()


def minimum_level() -> int:
    """The lowest level that is printed, as a number of the `logging` package. The default is INFO."""
    # `_config` is not imported for this, because most jobs do not need it.
    config = sys.modules.get(__package__ + "._config")
    name = config.config_manager.get("log_level") if config else os.environ.get("FOUNDATIONS_LOG_LEVEL")
    return _LEVELS.get(str(name).upper(), _SILENT) if name else _LEVELS["INFO"]


def info(text: str) -> None:
    """Prints a line about the normal progress."""
    _print("INFO", text)


def warning(text: str) -> None:
    """Prints a warning."""
    _print("WARNING", text)


def warning_once(text: str) -> None:
    """Prints a warning, unless this process has already printed the same text."""
    if text not in _printed:
        _printed.add(text)
        warning(text)


def warn_not_a_job() -> None:
    """Warns once that there is no job whose metrics or parameters could be stored."""
    warning_once(NOT_A_JOB)


def silence_not_a_job() -> None:
    """Suppresses the warning of `warn_not_a_job`, because the user already knows the reason."""
    _printed.add(NOT_A_JOB)


def forget_printed_warnings() -> None:
    """Makes `warning_once` print every warning again."""
    _printed.clear()


def _print(level: str, text: str) -> None:
    if _LEVELS[level] >= minimum_level() and get_ident() not in muted_threads:
        _write_line(level, text)


def write(text: str) -> None:
    """Prints at once. Pipes of Windows have an encoding that lacks most characters, so these are replaced."""
    try:
        sys.stdout.write(text)
    except UnicodeEncodeError:
        encoding = getattr(sys.stdout, "encoding", None) or "ascii"
        sys.stdout.write(text.encode(encoding, "replace").decode(encoding))
    sys.stdout.flush()


def _write_line(level: str, text: str) -> None:
    try:
        write("Foundations {}: {}\n".format(level, text))
    except (OSError, ValueError, AttributeError):
        # Standard output is a closed pipe, a closed file, or None. The job continues without the message.
        return


class LogManager:
    """Creates loggers that print in the format of this package.

    Example::

        >>> import foundations
        >>> foundations.log_manager.get_logger("train").info("epoch %d", 1)
        Foundations INFO: epoch 1
    """

    def get_logger(self, name: str) -> logging.Logger:
        """Returns the logger `name` of the `logging` package, which then prints lines such as ``Foundations INFO: …``.

        The level of the logger is the present value of the setting `log_level`.
        """
        import logging

        logger = logging.getLogger(name)
        if not any(isinstance(handler, _handler_class()) for handler in logger.handlers):
            logger.addHandler(_handler_class()())
            logger.propagate = False
        logger.setLevel(minimum_level())
        return logger


def _handler_class() -> type:
    """The class of the handler. It is created at its first use, because its base class needs the `logging` package."""
    global _handler
    if _handler is None:
        import logging

        class Handler(logging.Handler):
            """Writes to the present `sys.stdout`, which can be another one than at the creation of the logger."""

            def emit(self, record: logging.LogRecord) -> None:
                _write_line(record.levelname, self.format(record))

        _handler = Handler
    return _handler


_handler: type | None = None
log_manager = LogManager()
