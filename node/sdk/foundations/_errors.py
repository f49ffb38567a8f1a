"""All exceptions of this package.

::

    FoundationsError
     ├── ConfigurationError (ValueError)            an argument or a configuration file is invalid
     │    └── ParametersError                       foundations_job_parameters.json is not a JSON object
     ├── UnknownProjectError (ValueError)           the project does not exist
     ├── MissingPackageError (ImportError)          a function needs a package that is not installed
     ├── NotAvailableYetError (NotImplementedError) fnode does not have this part of Foundations yet
     ├── TrackError (OSError)                       a metric, tag or file could not be stored
     ├── SubmissionError (RuntimeError)             the node did not accept a job
     ├── CommandError (RuntimeError)                a dataset, model or service could not be added or changed
     ├── ServiceError (RuntimeError)                a request to a service failed
     ├── RemoteException (RuntimeError)             a stage or a call in another job failed
     └── DaemonError                                the request to the node's daemon failed
          ├── NoDaemonError (ConnectionError)       no daemon runs on this machine
          ├── DaemonTimeoutError (TimeoutError)     the daemon did not answer in time
          └── RefusedError                          the daemon rejected the request
               └── NotFoundError (LookupError)      the job, file or metric does not exist

Arguments of a wrong type or value raise Python's own ``TypeError`` and ``ValueError``, as in Foundations.
"""

from __future__ import annotations


def brief(message: str) -> str:
    """The message with only the start of each long quotation and word. `api::text::brief` has the same rules."""
    import re

    def start_of(found: re.Match[str]) -> str:
        return found[1] + found[2][:60] + "…" + found[3] if len(found[2]) > 250 else found[0]

    for mark in "\"`'":
        quotation = rf"(?s)(?<![A-Za-z0-9])({mark})((?:[^\\{mark}]|\\.?)*)({mark}?)"
        message = re.sub(quotation, lambda found: start_of(found) if found[3] else found[0], message)
    message = re.sub(r"()([^ \n]+?)([;:,]?(?:[ \n]|\Z))", start_of, message)
    return message if len(message) <= 2000 else message[:300] + "…" + message[-300:]


class FoundationsError(Exception):
    """Base class of all exceptions of this package. The message is one line: what failed, why, and what to do."""

    def __str__(self) -> str:
        text = super().__str__()
        # A log or a traceback is not input, so it stays whole.
        return text if isinstance(self, (CommandError, RemoteException, ServiceError)) else brief(text)


class ConfigurationError(FoundationsError, ValueError):
    """An argument or a configuration file is invalid. For a file, the message contains its path and line."""


class ParametersError(ConfigurationError):
    """``foundations_job_parameters.json`` is not a JSON object."""


class UnknownProjectError(FoundationsError, ValueError):
    """The project does not exist. A project exists when it has a job."""


class MissingPackageError(FoundationsError, ImportError):
    """The function needs a package that is not installed."""


class NotAvailableYetError(FoundationsError, NotImplementedError):
    """Foundations has this name, but fnode does not have the part that it belongs to yet."""


class TrackError(FoundationsError, OSError):
    """A metric, parameter, tag or file could not be stored with the job. The message contains the system's reason."""

    def __str__(self) -> str:
        # Without the number of the error, which `OSError` adds.
        return brief(self.strerror or "") or super().__str__()


class SubmissionError(FoundationsError, RuntimeError):
    """The node did not accept the job. The message is the one of ``fnode submit``."""


class CommandError(FoundationsError, RuntimeError):
    """A command of ``fnode`` failed. The message is that of the program, with the log of a failed replica."""


class ServiceError(FoundationsError, RuntimeError):
    """A request to a service failed. ``status`` and ``body`` are those of the response, or 0 and empty without one."""

    def __init__(self, message: str, status: int = 0, body: str = "") -> None:
        super().__init__(message)
        self.status = status
        self.body = body


class RemoteException(FoundationsError, RuntimeError):
    """A stage, or a call of an `Executor`, failed in another job. The message contains its exception or its end."""


class DaemonError(FoundationsError):
    """The request to the daemon of this machine's node failed."""


class NoDaemonError(DaemonError, ConnectionError):
    """No daemon runs on this machine."""


class DaemonTimeoutError(DaemonError, TimeoutError):
    """The daemon did not answer in time. It may still have executed the request."""


class RefusedError(DaemonError):
    """The daemon rejected the request.

    ``status`` is the HTTP status, for example 409. ``code`` is the reason for programs, for example ``bad_input`` or
    ``conflict``. ``message`` and ``hint`` are for people.
    """

    def __init__(self, status: int, code: str, message: str, hint: str = "") -> None:
        super().__init__(message + "; " + hint if hint else message)
        self.status = status
        self.code = code
        self.message = message
        self.hint = hint


class NotFoundError(RefusedError, LookupError):
    """The job, file or metric does not exist."""
