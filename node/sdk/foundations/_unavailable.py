"""Names of Foundations that fnode does not support yet. They can be imported, and raise an error when they are used."""

from __future__ import annotations

from ._errors import NotAvailableYetError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, NoReturn


class Unavailable:
    """Replaces a function or class that is not available yet.

    :param name: the name of the function or class.
    :param feature: the part of Foundations that it belongs to.
    :param alternative: what the user can do instead.
    :param package: the package that contains the name.
    """

    def __init__(self, name: str, feature: str, alternative: str, package: str = "foundations") -> None:
        self.__name__ = self.__qualname__ = name
        self.__doc__ = "Not available yet. It belongs to {}.".format(feature)
        self._package = package
        text = "{}.{} belongs to {}, which fnode does not have yet; {}"
        self._message = text.format(package, name, feature, alternative)

    def __call__(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise NotAvailableYetError(self._message)

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):
            # Tools such as `inspect` look for special attributes of any object.
            raise AttributeError(name)
        raise NotAvailableYetError(self._message)

    def __repr__(self) -> str:
        return "<{}.{}, not available yet>".format(self._package, self.__name__)
