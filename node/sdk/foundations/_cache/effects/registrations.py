"""Finds what a call has registered with loggers, abstract classes and `functools.singledispatch` functions."""

from __future__ import annotations

import _abc
import abc
import os
import sys
import types

from ..code import packages
from ..storage.container import NotStorableError, to_pickle
from .file_effects import local_path

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, Iterable, Iterator, List, Optional, Tuple

    from ..key import CallKey
    from ..tracing.project_paths import ProjectPaths

    Effect = Tuple[Any, ...]

# Kinds of effects. They are stored in cache entries.
REGISTRATION, HANDLERS = "registration", "log handlers"


class Registrations:
    """What is registered before a call.

    :param owners: the classes and functions of the project.
    """

    def __init__(self, owners: Iterable[Any]) -> None:
        self._registries = [(owner, _registry(owner)) for owner in owners if _has_registry(owner)]
        self._handlers = _handlers_by_logger()
        self._modules = set(sys.modules)

    def effects(self, key: CallKey, project: ProjectPaths) -> Iterator[Effect]:
        """Yields what the call has registered.

        :raises NotStorableError: it has registered code of the project that cannot be stored.
        """
        for owner, before in self._registries:
            for entry in _registry(owner):
                # A module that the call has imported registers its code again at its next import.
                if entry not in before and getattr(entry[-1], "__module__", "builtins") in self._modules:
                    if not _is_storable((owner, entry), key):
                        raise NotStorableError(
                            "the function registers code with `{}` that cannot be stored. Register it outside of the "
                            "function.".format(owner.__qualname__)
                        )
                    yield (REGISTRATION, owner, *entry)
        for name, handlers in _handlers_by_logger().items():
            before = self._handlers.get(name, [])
            top_level = name.partition(".")[0]
            # A package sets up its own loggers when it needs them.
            if handlers != before and not (top_level in sys.modules and packages.of_module(top_level)):
                stored = [before.index(one) if one in before else _store_handler(one, key, project) for one in handlers]
                if None not in stored:
                    yield (HANDLERS, name, _class_names(before), stored)


def _has_registry(owner: Any) -> bool:
    if isinstance(owner, types.FunctionType):
        return isinstance(vars(owner).get("registry"), types.MappingProxyType)
    return isinstance(owner, abc.ABCMeta)


def _registry(owner: Any) -> List[Tuple[Any, ...]]:
    """Returns the arguments of all calls of ``owner.register``."""
    if isinstance(owner, abc.ABCMeta):
        return [(reference(),) for reference in _abc._get_dump(owner)[0]]
    return list(owner.registry.items())


def register(owner: Any, *arguments: Any) -> None:
    """Registers a class with an abstract class, or a class and a function with a dispatching function."""
    if isinstance(owner, abc.ABCMeta):
        abc.ABCMeta.register(owner, *arguments)
    else:
        owner.register(*arguments)


def _is_storable(value: Any, key: CallKey) -> bool:
    try:
        # A function from `cloudpickle` would have its own copy of the globals.
        return to_pickle(value, key.objects().reference_to).is_plain
    except NotStorableError:
        return False


def _handlers_by_logger() -> Dict[str, List[Any]]:
    logging = sys.modules.get("logging")
    loggers = {"": logging.root, **logging.root.manager.loggerDict} if logging else {}
    return {name: list(getattr(logger, "handlers", ())) for name, logger in loggers.items()}


def _class_names(handlers: List[Any]) -> List[str]:
    return [type(handler).__name__ for handler in handlers]


def _store_handler(handler: Any, key: CallKey, project: ProjectPaths) -> Optional[Any]:
    """Returns a handler that the caller has, or the class, the attributes and the output of a new one.

    Returns None for a handler of a package that cannot be stored. It only writes output, which a hit does not repeat.
    """
    if key.objects().reference_to(handler) is not None:
        return handler
    is_of_project = packages.of_module(type(handler).__module__) is None
    if not is_of_project and type(handler).__module__ != "logging":
        # Such a handler may contain the password of a service, and the cache is shared with other users.
        return None
    attributes = dict(vars(handler), lock=None)
    output: Any = next((name for name in ("stdout", "stderr") if attributes.get("stream") is getattr(sys, name)), None)
    if "baseFilename" in attributes:
        output = project.with_arguments(key.paths).relative(attributes.pop("baseFilename"), False)
        if not output[0]:
            return None
    if output is not None:
        attributes["stream"] = None
    stored = (type(handler), attributes, output)
    if _is_storable(stored, key):
        return stored
    if is_of_project:
        raise NotStorableError(
            "the function adds a log handler of type {} that cannot be stored. Add it outside of the function.".format(
                type(handler).__qualname__
            )
        )
    return None


def set_handlers(key: CallKey, project: ProjectPaths, name: str, classes_before: List[str], stored: List[Any]) -> None:
    """Gives a logger the handlers that it had after the call. A number stands for one of its present handlers."""
    import logging

    logger = logging.getLogger(name)
    # Most programs set up a logger only if it has no handlers yet. A second hit must not add them again.
    if _class_names(logger.handlers) != classes_before:
        return
    handlers = [logger.handlers[one] if type(one) is int else one for one in stored]
    logger.handlers = [_create_handler(key, project, *one) if type(one) is tuple else one for one in handlers]


def _create_handler(key: CallKey, project: ProjectPaths, cls: Any, attributes: Dict[str, Any], output: Any) -> Any:
    handler = object.__new__(cls)
    sys.modules["logging"].Handler.__init__(handler)
    vars(handler).update(attributes, lock=handler.lock)
    if isinstance(output, str):
        handler.stream = getattr(sys, output)
    elif output is not None:
        # The handler opens the file for its first line. The lines of the call must stay.
        handler.baseFilename, handler.mode = os.path.abspath(local_path(output, project, key)), "a"
        os.makedirs(os.path.dirname(handler.baseFilename), exist_ok=True)
    return handler
