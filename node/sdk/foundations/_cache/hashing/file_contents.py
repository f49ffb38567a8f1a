"""Describes paths and open files for their digests, and computes digests of files and directories."""

from __future__ import annotations

import os
import stat
from hashlib import sha256

from ..files import File
from ..tracing import trace, untraced, versions
from . import file_digest_cache, file_identity, tree_hash
from .object_graph import Node, UnhashableError
from .values import watch_content

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional, Set, Tuple

    from .traversal import Traversal


def describe_path(path: Any, traversal: Traversal) -> Node:
    """Describes a path by the name and content of its file, or by the content of its directory.

    If the traversal collects paths, only the name is part of the description. The caller decides later whether the
    content counts. It always counts for `foundations.File`.
    """
    text = os.fspath(path)
    if versions.portable(text):
        return Node(b"in version", [text])
    if traversal.paths is not None and isinstance(path, File):
        # What the call reads or writes there is named relative to this path.
        same_kind = traversal.paths.setdefault(type(path).__name__ + os.sep, [])
        same_kind += {os.path.abspath(text)}.difference(same_kind)
    if traversal.paths is not None and not isinstance(path, File):
        location = _location_node(text, path, traversal) if os.path.isdir(text) else None
        if location is not None:
            return location
        name = os.path.basename(text)
        same_name = traversal.paths.setdefault(name, [])
        absolute = os.path.abspath(text)
        if absolute not in same_name:
            same_name.append(absolute)
        return Node(b"path %d " % same_name.index(absolute) + name.encode("utf-8", "surrogateescape"))
    trace.record_cache_read(text)
    watch_content(path, traversal, describe_path)
    try:
        info = os.stat(text)
    except OSError:
        return Node(b"no file", [text])
    if stat.S_ISDIR(info.st_mode):
        location = _location_node(text, path, traversal)
        return location if location is not None else Node(b"directory " + _directory_digest(text))
    if not stat.S_ISREG(info.st_mode):
        return Node(b"special file", [text])
    # The name counts, because programs select the format of a file by its extension.
    return Node(b"file " + os.path.basename(text).encode("utf-8", "surrogateescape") + b" " + file_digest(text))


def _location_node(text: str, path: Any, traversal: Traversal) -> Optional[Node]:
    """Describes a global that is the path of a directory around the code, or around the working directory.

    Programs derive other paths from it, so the content of the directory does not count. Returns None for other paths.
    """
    if not traversal.of_code or isinstance(path, File):
        return None
    directory = os.path.realpath(text)
    for inner in (os.path.realpath(traversal.file) if traversal.file else "", os.path.realpath(os.getcwd())):
        if inner == directory or inner.startswith(directory.rstrip(os.sep) + os.sep):
            return Node(b"place above " + os.path.relpath(inner, directory).encode("utf-8", "surrogateescape"))
    return None


def content_digest(path: str) -> bytes:
    """Returns the digest of a file or a directory. For anything else, returns a text that says what it is."""
    try:
        info = untraced.plain_stat(path)
        if stat.S_ISDIR(info.st_mode):
            return _directory_digest(path)
        if not stat.S_ISREG(info.st_mode):
            return b"special file"
        identity = file_identity.of_closed_file(info)
        return (file_digest_cache.find(identity) if identity else None) or file_digest(path)
    except OSError:
        return b"nothing"


def file_digest(path: str) -> bytes:
    """Returns the digest of a file's content. It is cached until the file changes.

    :raises UnhashableError: the file cannot be read.
    """
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError as error:
        raise _unreadable(path, error) from None
    try:
        return _descriptor_digest(descriptor)
    except OSError as error:
        raise _unreadable(path, error) from None
    finally:
        os.close(descriptor)


def _descriptor_digest(descriptor: int) -> bytes:
    info = os.fstat(descriptor)
    of_input = file_identity.of_mounted_input(descriptor, info)
    identity = of_input or file_identity.of_open_file(descriptor, info)
    if identity is None:
        return tree_hash.digest_file(descriptor, info.st_size)
    digest = file_digest_cache.find(identity)
    if digest is None:
        is_settled = of_input is not None or file_identity.is_settled(descriptor, info)
        digest = tree_hash.digest_file(descriptor, info.st_size)
        if is_settled and file_identity.is_unchanged(info, os.fstat(descriptor)):
            file_digest_cache.add(identity, digest)
    return digest


def _directory_digest(root: str) -> bytes:
    """Returns the digest of the relative names and contents of all files below a directory. Links are followed."""
    entries: List[Tuple[bytes, bytes]] = []
    visited = {os.path.realpath(root)}
    for folder, subfolders, names in os.walk(root, onerror=_raise_unreadable, followlinks=True):
        # Python writes to `__pycache__` when it imports modules.
        subfolders[:] = sorted(
            name for name in subfolders if name != "__pycache__" and _must_visit(folder, name, visited)
        )
        for name in names:
            path = os.path.join(folder, name)
            relative = os.path.relpath(path, root).encode("utf-8", "surrogateescape")
            if not os.path.exists(path):
                entries.append((relative, b"dangling " + os.readlink(path).encode("utf-8", "surrogateescape")))
            elif os.path.isfile(path):
                entries.append((relative, file_digest(path)))
        for name in subfolders:
            if not os.listdir(os.path.join(folder, name)):
                empty = os.path.relpath(os.path.join(folder, name), root)
                entries.append((empty.encode("utf-8", "surrogateescape") + b"/", b""))
    hasher = sha256(b"directory")
    for relative, content in sorted(entries):
        hasher.update(b"%x:%b%x:%b" % (len(relative), relative, len(content), content))
    return hasher.digest()


def _must_visit(folder: str, name: str, visited: Set[str]) -> bool:
    """Returns False for a link to a directory that was visited already, or that contains the link."""
    path = os.path.join(folder, name)
    if not os.path.islink(path):
        return True
    target = os.path.realpath(path)
    if target in visited or (folder + os.sep).startswith(target + os.sep):
        return False
    visited.add(target)
    return True


def _raise_unreadable(error: OSError) -> None:
    raise _unreadable(error.filename, error)


def _unreadable(path: str, error: OSError) -> UnhashableError:
    return UnhashableError("refers to {}, which cannot be read: {}".format(path, error.strerror or error))


def _describe_open_file(file: Any, traversal: Traversal) -> Node:
    """Describes an open file by its content, the current position and the encoding."""
    if file.closed:
        # For example, a module has opened it in a `with` statement.
        return Node(b"closed file")
    if hasattr(file, "getvalue"):
        value = file.getvalue()
        watch_content(file, traversal, _describe_open_file)
        state = "memory {} {}".format(type(file).__name__, file.tell())
        data = value.encode("utf-8", "surrogatepass") if isinstance(value, str) else value
        return Node(b"open " + state.encode() + tree_hash.digest(memoryview(data)))
    try:
        descriptor = file.fileno()
        if descriptor <= 2:
            return Node(b"standard stream")
        if not file.readable() or getattr(file, "writable", bool)():
            raise UnhashableError("(an open file) is open for writing. Pass its path, or open it only for reading.")
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise UnhashableError("(an open file) is a pipe or a device, and a call uses up its content")
        state = "{} {} {}".format(file.tell(), getattr(file, "encoding", None), getattr(file, "errors", None))
        watch_content(file, traversal, _describe_open_file)
        return Node(b"open " + state.encode() + b" " + _descriptor_digest(descriptor))
    except (OSError, ValueError) as error:
        raise UnhashableError("(an open file) cannot be read: {}".format(error)) from None


def _describe_pure_path(path: Any, traversal: Traversal) -> Node:
    """Describes a path that does not refer to a file of this machine. Only its text counts."""
    return Node(b"pure path", [str(path), type(path).__name__])


# Describers by package and name of a class, also for its subclasses.
BY_NAME: Dict[Any, Any] = {
    ("pathlib", "Path"): describe_path,
    ("pathlib", "PurePath"): _describe_pure_path,
    ("_io", "_IOBase"): _describe_open_file,
}
