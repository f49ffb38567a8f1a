"""Classifies types: whether their objects can change, and whether they have content that a result could depend on."""

from __future__ import annotations

import functools
import types

from ..code import packages

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Set, Tuple

# Modules of the standard library whose objects never change.
_CONSTANT_MODULES = frozenset(
    "datetime decimal uuid fractions re typing types operator zoneinfo _operator enum ipaddress".split()
)
_CODE_TYPES = (type, types.ModuleType, types.FunctionType, types.BuiltinFunctionType, types.MethodType, property)
# Types without content: module and name of the type, and what takes the place of the content in digests.
CONTENTLESS_TYPES = {
    ("_thread", "lock"): b"lock",
    ("_thread", "RLock"): b"lock",
    ("_thread", "_local"): b"local",
    ("_thread", "_localdummy"): b"local",
    ("threading", "Condition"): b"lock",
    ("threading", "Semaphore"): b"lock",
    ("threading", "Event"): b"lock",
    ("logging", "Logger"): b"logger",
    ("logging", "LoggerAdapter"): b"logger",
    ("os", "_Environ"): b"environment",
}
# Types whose objects only receive output, so that no result depends on them. Package and name of the type.
OUTPUT_TYPES = (
    ("loguru", "Logger"),
    ("rich", "Console"),
    ("rich", "Progress"),
    ("tqdm", "tqdm"),
    ("structlog", "BoundLoggerLazyProxy"),
    ("structlog", "BoundLoggerBase"),
    ("tensorboardX", "SummaryWriter"),
    ("torch", "SummaryWriter"),
    ("wandb", "Run"),
    ("logging", "Handler"),
    ("logging", "Formatter"),
    ("joblib", "Memory"),
    ("concurrent", "Executor"),
    ("multiprocessing", "Pool"),
    # These are generated from a class, whose code is part of the key.
    ("pydantic_core", "SchemaValidator"),
    ("pydantic_core", "SchemaSerializer"),
)


def is_constant(cls: type) -> bool:
    """Returns whether the objects of a class never change, according to a list of known types."""
    if cls.__module__ in _CONSTANT_MODULES:
        return cls is not types.SimpleNamespace
    return any(base.__module__ == "enum" and base.__name__ == "Enum" for base in cls.__mro__)


@functools.lru_cache(maxsize=4096)
def is_value(cls: type) -> bool:
    """Returns whether the objects of a class are immutable data, so that a program can use an equal object instead."""
    if is_constant(cls):
        return True
    if ("pandas", "Index") in names_with_packages(cls):
        return True
    if is_tensor(cls):
        # It is compared by content, but its hash is its identity.
        return False
    # Objects that are compared by content and can be keys of a dict. Classes of the project may break this rule.
    is_comparable = cls.__eq__ is not object.__eq__ and cls.__hash__ is not None and cls is not memoryview
    return is_comparable and packages.of_module(cls.__module__) is not None


@functools.lru_cache(maxsize=4096)
def is_mutable(cls: type) -> bool:
    """Returns whether the objects of a class have content that can change and that a result could depend on."""
    if issubclass(cls, _CODE_TYPES) or is_value(cls):
        return False
    return names_with_packages(cls).isdisjoint(OUTPUT_TYPES) and not any(
        (base.__module__, base.__name__) in CONTENTLESS_TYPES for base in cls.__mro__
    )


@functools.lru_cache(maxsize=4096)
def is_tensor(cls: type) -> bool:
    """Returns whether the objects of a class are tensors of torch."""
    return ("torch", "Tensor") in names_with_packages(cls)


def names_with_packages(cls: type) -> Set[Tuple[str, str]]:
    """Returns the top-level package and the name of a class and of all its base classes."""
    return {((base.__module__ or "").partition(".")[0], base.__name__) for base in cls.__mro__}
