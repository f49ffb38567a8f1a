"""`foundations.File` and `foundations.Directory`: paths as arguments of cached functions.

Keys and pickles of cached results contain the name of this module and of these classes. So they must stay the same.
"""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Union

    from .hashing.object_graph import Node
    from .hashing.traversal import Traversal


class File:
    """The path of a file, as an argument of a cached function. The result depends on the content of the file.

    The directory of the file does not count. A `File` is an ``os.PathLike``: pass it to ``open``, or use ``path`` or
    ``str(file)``.

    Example::

        >>> import foundations
        >>> with open("rows.csv", "w") as file:
        ...     _ = file.write("1,2")
        >>> str(foundations.File("rows.csv"))
        'rows.csv'
    """

    def __init__(self, path: Union[str, os.PathLike[str]]) -> None:
        self.path: str = os.fspath(path)

    def __fspath__(self) -> str:
        return self.path

    def __str__(self) -> str:
        return self.path

    def __repr__(self) -> str:
        return "{}({!r})".format(type(self).__name__, self.path)

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and other.path == self.path  # type: ignore[attr-defined]

    def __hash__(self) -> int:
        return hash((type(self), self.path))

    def _foundations_describe(self, traversal: Traversal) -> Node:
        from .hashing.added_state import extend
        from .hashing.file_contents import describe_path

        return extend(describe_path(self, traversal), self, traversal)


class Directory(File):
    """The path of a directory, as an argument of a cached function. The result depends on all files in the directory.

    Example::

        >>> import foundations
        >>> str(foundations.Directory("images"))
        'images'
    """
