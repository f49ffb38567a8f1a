"""The module from which monitors of Orbit import `DataContract`."""

from ._contract import DataContract

__all__ = ["DataContract"]
