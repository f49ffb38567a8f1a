"""Computes the digest of a function or a class together with all project code that it uses.

The digests are cached in memory. A `Watcher` detects whether they are still valid.
"""

from __future__ import annotations

import sys
import types
from functools import partial
from hashlib import sha256
from threading import get_ident

from ..effects.object_references import ObjectIndex
from ..files import File
from ..hashing.object_graph import Node
from ..hashing.traversal import Traversal
from . import code_metadata, libraries, library_settings, package_settings, project_sources

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, FrozenSet, List, Set, Tuple

    from ..hashing.watcher import Watcher

_CACHED_DIGESTS_MAX = 4096
# Names of functions that read the state of files without an audit event, and of the fields in their result.
_STAT_FUNCTIONS = frozenset("stat lstat fstat access".split())
_TIME_FIELDS = frozenset("st_mtime st_mtime_ns st_ctime st_ctime_ns st_birthtime".split())
_PERMISSION_FIELDS = frozenset("st_mode S_IMODE filemode".split())
# Functions that import modules without an audit event.
_IMPORT_FUNCTIONS = frozenset(("__import__", "locate"))


class CodeDigest:
    """The digest of a function, a class or a module, and what was found out about its code."""

    __slots__ = (
        "code",
        "digest",
        "metadata",
        "argument_metadata",
        "paths",
        "strings",
        "identifiers",
        "objects",
        "code_objects",
        "omitted_methods",
        "lru_caches",
        "called_packages",
        "global_objects",
        "reads_file_state",
        "reads_file_times",
        "reads_file_permissions",
        "imports_by_name",
        "packages",
        "watcher",
        "parts",
        "passed_functions",
        "docs_and_hints",
    )

    def __init__(self, code: Any, digest: bytes, traversal: Traversal) -> None:
        self.code = code
        self.digest = digest
        # The kinds of metadata that the code reads, in general and of its arguments.
        self.metadata: FrozenSet[str] = traversal.metadata
        self.argument_metadata = code_metadata.read_of_arguments(traversal.identifiers, traversal.metadata)
        # Paths in globals. Whether the files count is decided at each call.
        self.paths: Dict[str, List[str]] = traversal.paths or {}
        self.strings: Set[str] = traversal.strings
        self.identifiers: Set[str] = traversal.identifiers
        # The objects in globals, which a call can change.
        self.objects = ObjectIndex(traversal)
        self.code_objects = traversal.code_objects
        self.omitted_methods = traversal.omitted_methods
        self.lru_caches = traversal.lru_caches
        self.called_packages = traversal.called_packages
        self.global_objects = traversal.global_objects
        self.reads_file_state = not traversal.identifiers.isdisjoint(_STAT_FUNCTIONS)
        self.reads_file_times = not traversal.identifiers.isdisjoint(_TIME_FIELDS)
        self.reads_file_permissions = not traversal.identifiers.isdisjoint(_PERMISSION_FIELDS)
        # Whether it may import modules whose names are computed at run time.
        self.imports_by_name = not traversal.identifiers.isdisjoint(_IMPORT_FUNCTIONS)
        self.packages: Set[str] = traversal.packages
        self.watcher: Watcher = traversal.watcher
        # The digests that `fnode cache why` compares, by (kind, name).
        self.parts: Dict[Tuple[str, str], bytes] = traversal.parts
        self.passed_functions = traversal.passed_functions
        # The results of `docs_and_hints.digest_reached`, by kinds of metadata.
        self.docs_and_hints: Dict[FrozenSet[str], CodeDigest] = {}


# By id of the code and kinds of metadata.
_cached_digests: Dict[Tuple[int, FrozenSet[str]], CodeDigest] = {}


def digest_code(code: Any, metadata: FrozenSet[str] = code_metadata.NO_METADATA) -> CodeDigest:
    """Returns the digest of a function or a class.

    :param metadata: the kinds of metadata that the program is known to read.
    :raises UnhashableError: the code uses an object without content.
    """
    cache_key = (id(code), metadata)
    cached = _cached_digests.get(cache_key)
    if cached is not None and cached.code is code and cached.watcher.is_unchanged():
        return cached
    code_digest = compute_code_digest(code, lambda traversal: code, getattr(code, "__qualname__", repr(code)), metadata)
    # A closure usually exists only for one call. The cache would keep its variables in memory.
    if not getattr(code, "__closure__", None):
        if len(_cached_digests) > _CACHED_DIGESTS_MAX:
            _cached_digests.clear()
        _cached_digests[cache_key] = code_digest
    return code_digest


def compute_code_digest(
    code: Any,
    root: Callable[[Traversal], Any],
    name: str,
    metadata: FrozenSet[str] = code_metadata.NO_METADATA,
    is_called: bool = False,
) -> CodeDigest:
    """Computes the digest of code without the cache.

    The traversal is repeated if it finds out that the code reads more metadata, or that some methods are never called.

    :param root: returns the object or the node where a traversal starts.
    :param name: how error messages name the code.
    :param is_called: whether this is the function that is called. Then methods that nothing calls do not count.
    :raises UnhashableError: the code uses an object without content.
    """
    called_methods = None
    passed: FrozenSet[int] = frozenset()
    while True:
        module = getattr(code, "__module__", None) or ""
        traversal = Traversal(
            of_code=True,
            file=source_file(code),
            module=module,
            metadata=metadata,
            called_methods=called_methods,
            paths={},
        )
        traversal.passed_functions = passed
        digest = traversal.digest(root(traversal), name)
        passed |= code_metadata.passed_functions(traversal)
        metadata_now = (
            metadata
            | code_metadata.read_by_code(traversal.identifiers)
            | code_metadata.read_by_packages(traversal.packages)
        )
        lacks_functions = passed != traversal.passed_functions and metadata & code_metadata.DOCS_AND_HINTS
        traversal.passed_functions = passed
        if metadata_now != metadata or lacks_functions:
            metadata = metadata_now
            continue
        if called_methods is None and is_called:
            called_methods = code_metadata.called_methods(traversal)
            if called_methods is not None:
                continue
        return CodeDigest(code, _add_dependencies(digest, traversal), traversal)


def _add_dependencies(digest: bytes, traversal: Traversal) -> bytes:
    """Adds to a digest what the code uses without naming it: registered functions, and settings of libraries."""
    hasher = sha256(digest)
    for names in traversal.global_objects.aliases():
        hasher.update(repr(names).encode())
    hasher.update(_namesakes(traversal))
    extensions = libraries.extensions(traversal.identifiers, traversal.strings)
    for name, function in [*extensions, *libraries.registered_functions(traversal.called_packages)]:
        code_digest = digest_code(function, traversal.metadata)
        traversal.packages |= code_digest.packages
        traversal.code_objects += code_digest.code_objects
        traversal.watcher.watch_condition(code_digest.watcher.is_unchanged)
        hasher.update(name.encode() + code_digest.digest)
    for cls in traversal.package_classes:
        libraries.watch_methods(cls, traversal.identifiers, traversal.watcher)
    used = library_settings.used_by(traversal.packages, traversal.identifiers)
    readers = {name: partial(library_settings.read, name) for name in used}
    modules = (traversal.packages | traversal.called_packages) - package_settings.IGNORED_MODULES
    settings = package_settings.find(modules)
    if modules:
        traversal.watcher.watch_condition(_no_new_settings_condition(modules, set(settings)))
    for name, read in sorted({**readers, **settings}.items()):
        value = read()
        traversal.watcher.watch_condition(_setting_condition(read, value))
        setting_digest = traversal.parts["setting", name] = Traversal().digest(value, name)
        hasher.update(name.encode() + setting_digest)
    return hasher.digest()


def _namesakes(traversal: Traversal) -> bytes:
    """Returns the modules of classes with the same name. `isinstance` distinguishes them, even if they are equal."""
    places: Dict[str, List[Tuple[bytes, str]]] = {}
    for value, index in zip(traversal.objects, traversal.indices.values()):
        if isinstance(value, type) and libraries.is_of_project(value):
            places.setdefault(value.__qualname__, []).append((traversal.path_digest(index), value.__module__))
    return repr(sorted(sorted(same_name) for same_name in places.values() if len(same_name) > 1)).encode()


def _setting_condition(read: Callable[[], Any], value: Any) -> Callable[[], bool]:
    return lambda: read() == value


def _no_new_settings_condition(modules: Set[str], names: Set[str]) -> Callable[[], bool]:
    """A module that is imported later, or another cell of a notebook, may set more."""
    checked = project_sources.revision()

    def is_unchanged() -> bool:
        nonlocal checked
        current = project_sources.revision()
        if current != checked and package_settings.find(modules).keys() != names:
            return False
        checked = current
        return True

    return is_unchanged


# Code whose digest is being computed: thread, id of the code, and kinds of metadata.
_in_progress: Set[Tuple[int, int, FrozenSet[str]]] = set()


def describe_by_code_digest(code: Any, traversal: Traversal) -> Node:
    """Describes a function or a class that was reached from a value.

    The node has no children, only the code's digest.
    """
    entry = (get_ident(), id(code), traversal.metadata)
    if entry in _in_progress:
        # For example, a closure that contains an object, which contains the closure.
        return Node(b"code around")
    _in_progress.add(entry)
    try:
        code_digest = digest_code(code, traversal.metadata)
    finally:
        _in_progress.discard(entry)
    traversal.packages |= code_digest.packages
    traversal.code_objects += code_digest.code_objects
    traversal.code_digests.append(code_digest)
    for label, digest in code_digest.parts.items():
        traversal.parts.setdefault(label, digest)
    if traversal.paths is None:
        files = [File(path) for paths in code_digest.paths.values() for path in paths]
        return Node(b"code " + code_digest.digest, files)
    for name, paths in code_digest.paths.items():
        same_name = traversal.paths.setdefault(name, [])
        same_name.extend(path for path in paths if path not in same_name)
    return Node(b"code " + code_digest.digest)


def source_file(code: Any) -> str:
    """Returns the path of the file that defines a function or a class, or nothing."""
    if isinstance(code, types.FunctionType):
        path = code.__code__.co_filename
        return path if not path.startswith("<") else ""
    return getattr(sys.modules.get(getattr(code, "__module__", "")), "__file__", None) or ""
