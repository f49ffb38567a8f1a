"""Names that a release had, and that have changed since. They work as before, and give a `DeprecationWarning`."""

from __future__ import annotations

import warnings

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def warn(old: str, new: str) -> None:
    """Warns at the line that called the caller of this function."""
    warnings.warn(f"{old} is deprecated; use {new}", DeprecationWarning, stacklevel=3)


class Renamed:
    """The old name of a method or an attribute. Reading and assigning go to the new name."""

    def __init__(self, new: str) -> None:
        self._new = new
        self.__doc__ = f"Deprecated name of `{new}`."

    def __set_name__(self, owner: type, name: str) -> None:
        self._old = name

    def __get__(self, instance: object, owner: type) -> Any:
        if instance is None:
            # Tools that inspect a class read all of its names, so this gives no warning.
            return getattr(owner, self._new, self)
        warn(f"{type(instance).__name__}.{self._old}", self._new)
        return getattr(instance, self._new)

    def __set__(self, instance: object, value: object) -> None:
        warn(f"{type(instance).__name__}.{self._old}", self._new)
        setattr(instance, self._new, value)


class FakeCacheDaemonNames:
    """The names that `FakeCacheDaemon` had in version 0.1."""

    die = Renamed("kill")
    dies_on = Renamed("disconnects_at")
    elsewhere = Renamed("other_node")
    finish_elsewhere = Renamed("finish_on_other_node")
    lease_elsewhere = Renamed("start_on_other_node")
    leased = Renamed("leased_keys")
    slow = Renamed("may_store")
