"""What ML Lab's client has and this one has not, and calls whose arguments differ between its two generations."""

from __future__ import annotations

import functools
import inspect
from typing import Any, Callable, NoReturn, TypeVar

from foundations._errors import NotAvailableYetError

F = TypeVar("F", bound=Callable[..., Any])

_REST = "the REST API of ML Lab does not exist; use the handlers of Environment, or the command fnode"
_HELPERS = "the helper functions of ML Lab are not included; use the standard library"
# The remedy for each group of attributes.
_ATTRIBUTES = {
    "lab_handler file_client deployment_client": _REST,
    "list_deploy_job_actions list_job_actions execute_job_action": "jobs have no actions; see fnode job --help",
    "suggest_job_config": "write JobInput(container_image=...)",
    "resolve_path_from_key": "get_file returns the path of a key",
    "available_versions latest_version": "use list_remote_files(aggregate_versions=False)",
    "md5_hash": "the field hash identifies the content",
    "host git script_name script_type": "experiment.json in the folder of the experiment has these facts",
    "experiment_dir experiment_backup source_code source_script tensorboard_logs stdout": (
        "the files of an experiment have no keys; get them with fnode job get"
    ),
}
_MODULES = {
    "cli cli_handler": "use the commands fnode dataset and fnode model",
    "handler.LabApiHandler handler.lab_api_handler": _REST,
    "commons utils.file_utils utils.string_utils utils.text_utils utils.request_utils": _HELPERS,
    "utils.file_handler_utils utils.experiment_utils": _HELPERS,
    "utils.backup_utils": "a workspace saves its files itself",
}


class UnsupportedError(NotAvailableYetError, AttributeError):
    """ML Lab's client has this name or argument, but this one has not. The message says what to use instead."""


def refuse(what: str, remedy: str) -> NoReturn:
    raise UnsupportedError("{} of ML Lab is not supported: {}".format(what, remedy))


class ExplainsMissing:
    """Attributes that only ML Lab has raise `UnsupportedError`."""

    # Further fields of ML Lab that a class lacks, and the remedy.
    _LACKS = ("", "")

    def __getattr__(self, name: str) -> Any:
        for names, remedy in (self._LACKS, *_ATTRIBUTES.items()):
            if name in names.split():
                refuse("{}.{}".format(type(self).__name__, name), remedy)
        # This repeats the original error.
        return object.__getattribute__(self, name)


class MissingModules:
    """The last finder of `sys.meta_path`. Python also asks it for a name that a package does not have."""

    @staticmethod
    def find_spec(name: str, path: Any = None, target: Any = None) -> None:
        package, _, module = name.partition(".")
        for names, remedy in _MODULES.items() if package == "lab_client" else ():
            if module in names.split():
                raise ImportError("{} of ML Lab is not supported: {}".format(name, remedy))


def also_named(**names: str) -> Callable[[F], F]:
    """Lets a function accept the names that ML Lab has for its parameters, given as ``theirs="ours"``."""

    def decorate(function: F) -> Any:
        @functools.wraps(function)
        def call(*args: Any, **kwargs: Any) -> Any:
            renamed = {names[name]: kwargs.pop(name) for name in names if name in kwargs}
            return function(*args, **kwargs, **renamed)

        call.__dict__["other_names"] = names
        return call

    return decorate


def also_ordered(order: str, *types: Any) -> Callable[[F], F]:
    """Lets a method accept another order of positional arguments.

    :param order: the names of the parameters in the other order.
    :param types: the other order is meant if the first argument that differs has exactly one of these types.
    """
    names = order.split()

    def decorate(method: F) -> Any:
        own = list(inspect.signature(method).parameters)[1:]
        first = next(index for index, name in enumerate(names) if own[index] != name)

        @functools.wraps(method)
        def call(self: Any, *args: Any, **kwargs: Any) -> Any:
            if first < len(args) <= len(names) and type(args[first]) in types:
                return method(self, **dict(zip(names, args)), **kwargs)
            return method(self, *args, **kwargs)

        call.__dict__["other_order"] = names
        return call

    return decorate


def also_fields(*names: str) -> Callable[[Any], Any]:
    """Gives a dataclass fields that can only be passed by name, which Python 3.8 has no syntax for."""

    def decorate(cls: Any) -> Any:
        original = cls.__init__

        @functools.wraps(original)
        def __init__(self: Any, *args: Any, **kwargs: Any) -> None:
            vars(self).update({name: kwargs.pop(name, None) for name in names})
            original(self, *args, **kwargs)

        cls.__init__ = __init__
        return cls

    return decorate


def field_alias(name: str) -> Any:
    """A property that is another name of an attribute."""
    return property(
        lambda self: getattr(self, name),
        lambda self, value: setattr(self, name, value),
        doc="The same as `{}`.".format(name),
    )


def refuse_action(action_id: str | None) -> None:
    if action_id not in (None, "", "default"):
        refuse("action_id", "there is only one way to deploy, so leave it out")
