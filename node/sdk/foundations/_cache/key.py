"""Computes the key of a call. Calls with equal keys compute the same result, on any machine and for any user.

The first key of a call is a SHA-256 hash of the version of Python, the code of the function with all project code that
it uses, the arguments, and the versions of the packages that are used. After it is known what the call reads, there is
a second key. It also contains the digests of these inputs.
"""

from __future__ import annotations

import os
import sys
import types
from functools import partial
from hashlib import sha256
from json import dumps

from .arguments import ArgumentBinder, ArgumentsError
from .code import code_metadata, library_settings, package_settings, packages, project_sources
from .code.code_digest import compute_code_digest, source_file
from .code.functions import describe_function
from .effects.object_references import CallObjects
from .files import File
from .hashing import scalars
from .hashing.object_graph import UnhashableError
from .hashing.shared_objects import digest_of_sharing
from .hashing.traversal import Traversal
from .tracing.inputs import to_part
from .tracing.project_paths import ProjectPaths
from .tracing.trace import record_cache_variable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, FrozenSet, Iterable, List, Optional, Sequence, Set, Tuple

    from .code.code_digest import CodeDigest
    from .tracing.inputs import Input

    Part = Tuple[str, str, str]

# Part of each key. Change it if equal calls get other keys than before, or if different calls got equal keys.
_KEY_FORMAT = b"fnode-key-9"
# With -O, Python ignores `assert`, and with -OO it also removes docstrings.
_PYTHON = "{} {}.{}{}".format(sys.implementation.name, *sys.version_info[:2], " -O" * sys.flags.optimize)
_CODE_TYPES = (type, types.ModuleType, types.FunctionType, types.BuiltinFunctionType)
_CACHED_SETTING_NAMES_MAX = 1000
# Longer strings are no file names.
_PATH_LENGTH_MAX = 1024


class CallKey:
    """The key of a call, and what it was computed from."""

    __slots__ = (
        "hex",
        "code_digest",
        "code_digests",
        "code_objects",
        "packages",
        "paths",
        "inputs",
        "possible_file_names",
        "mutable_arguments",
        "_parts",
        "_argument_traversals",
        "_objects",
    )

    def __init__(self, digest: str, code_digest: CodeDigest, parts: List[Any], paths: Dict[str, List[str]]) -> None:
        # 64 hexadecimal digits.
        self.hex = digest
        # The function with all code that it uses.
        self.code_digest = code_digest
        # Also the functions and classes among the arguments.
        self.code_digests = [code_digest]
        self.code_objects = code_digest.code_objects
        self.packages: Set[str] = code_digest.packages
        # Paths in the arguments and in globals, by file name.
        self.paths = paths
        # What earlier calls have read, with its digests. This is empty in a first key.
        self.inputs: Dict[Input, bytes] = {}
        # Arguments that are strings and may be file names: name and string.
        self.possible_file_names: List[Tuple[str, str]] = []
        # Arguments that the call may change: name, value, digest, and number of the traversal.
        self.mutable_arguments: List[Tuple[str, Any, bytes, int]] = []
        self._parts = parts
        self._argument_traversals: List[Traversal] = []
        self._objects: Optional[CallObjects] = None

    def with_inputs(self, inputs: Dict[Input, bytes]) -> CallKey:
        """Returns the key of the same call that also contains these inputs."""
        hasher = sha256(b"inputs" + self.hex.encode())
        for name, digest in sorted(inputs.items()):
            hasher.update(dumps(name).encode() + digest)
        key = CallKey(hasher.hexdigest(), self.code_digest, self._parts, self.paths)
        key.inputs = {**self.inputs, **inputs}
        key.code_digests, key.code_objects, key.packages = self.code_digests, self.code_objects, self.packages
        key.possible_file_names, key.mutable_arguments = self.possible_file_names, self.mutable_arguments
        key._argument_traversals, key._objects = self._argument_traversals, self._objects
        return key

    def objects(self) -> CallObjects:
        """Returns the objects that the call can change or return. The first use must be before the call."""
        if self._objects is None:
            self._objects = CallObjects(self._argument_traversals, self.code_digests)
            # The traversals need much more memory.
            self._argument_traversals = []
        return self._objects

    @property
    def metadata(self) -> FrozenSet[str]:
        """Whether any code or package of the call reads docstrings or hints. It may read those of all the others."""
        read = code_metadata.read_by_packages(self.packages).union(*(code.metadata for code in self.code_digests))
        return code_metadata.DOCS_AND_HINTS.intersection(read)

    def argument_paths(self) -> Dict[Input, str]:
        """Returns `paths` by the inputs that contain their content."""
        return {
            ("path", name, str(number)): path for name, paths in self.paths.items() for number, path in enumerate(paths)
        }

    def parts(self) -> List[Part]:
        """Returns what the key was computed from, as sorted (kind, name, digest).

        `fnode cache why` compares these lists.
        """
        digests = {(kind, name): digest.hex() for (kind, name), digest in self.code_digest.parts.items()}
        for kind, name, value in self._parts:
            digests[kind, name] = value.hex() if isinstance(value, bytes) else value
        for input_name, digest in self.inputs.items():
            digests[to_part(input_name)] = digest.hex()
        return [(kind, name, digest) for (kind, name), digest in sorted(digests.items())]


class KeyBuilder:
    """Computes the keys of all calls of one function. See `foundations.cache` for the parameters."""

    def __init__(
        self, function: Any, version: object, depends_on: Sequence[Any], ignore: Iterable[str], files: Iterable[str]
    ) -> None:
        self.function = function
        self.name = "{}.{}".format(getattr(function, "__module__", ""), getattr(function, "__qualname__", function))
        self._version = version
        self._depends_on = depends_on
        self._ignored = frozenset(ignore)
        self._file_arguments = frozenset(files)
        self._binder = ArgumentBinder(function)
        self._code_digest: Optional[CodeDigest] = None
        self._project: Optional[ProjectPaths] = None
        self._hash_start = sha256(_KEY_FORMAT + b"\0" + _PYTHON.encode())
        # Caches: the encoded versions of packages, the settings that count for certain arguments, and the last
        # value of each setting with its digest.
        self._versions: Dict[FrozenSet[str], Tuple[bytes, List[Any]]] = {}
        self._setting_readers: Dict[Any, List[Tuple[str, Callable[[], Any]]]] = {}
        self._settings: Dict[str, Tuple[Any, bytes]] = {}
        unknown = (self._ignored | self._file_arguments) - set(self._binder.names)
        if unknown and not self._binder.takes_any_name:
            raise ValueError("{} has no argument `{}`".format(self.name, sorted(unknown)[0]))

    def key_of(self, args: Tuple[Any, ...], kwargs: Dict[str, Any]) -> CallKey:
        """Returns the first key of a call.

        :raises UnhashableError: the call depends on an object without content.
        :raises ArgumentsError: the arguments do not fit the function.
        """
        try:
            return self._compute_key(args, kwargs)
        except (UnhashableError, ArgumentsError):
            raise
        except Exception as error:
            # Methods of the arguments can fail, or another thread changes them. The call must continue without the
            # cache.
            raise UnhashableError("an object cannot be read ({}: {})".format(type(error).__name__, error)) from error

    def _compute_key(self, args: Tuple[Any, ...], kwargs: Dict[str, Any]) -> CallKey:
        code_digest = self.code_digest()
        hasher = self._hash_start.copy()
        hasher.update(code_digest.digest)
        parts: List[Any] = [("python", "", _PYTHON)]
        possible_file_names: List[Tuple[str, str]] = []
        mutable_arguments: List[Tuple[str, Any, bytes, int]] = []
        # Collects what the traversals of all arguments have found.
        total = Traversal(
            metadata=code_digest.argument_metadata,
            paths={name: list(paths) for name, paths in code_digest.paths.items()},
        )
        traversals: List[Traversal] = []
        for name, value in self._binder.bind(args, kwargs):
            if name in self._ignored:
                continue
            if self._file_arguments and name.lstrip("*") in self._file_arguments:
                value = _to_files(value)
            encoded = scalars.encode(value)
            if encoded is None:
                digest = self._digest(total, "argument", name, value, traversals)
                encoded = b"d" + digest
                if not isinstance(value, _CODE_TYPES):
                    mutable_arguments.append((name, value, digest, len(traversals) - 1))
            elif type(value) is str and len(value) < _PATH_LENGTH_MAX:
                possible_file_names.append((name, value))
            hasher.update(scalars.with_length(b"a", name.encode()) + encoded)
            parts.append(("argument", name, encoded))
        sharing = digest_of_sharing(traversals, code_digest) if traversals else b""
        if sharing:
            hasher.update(b"same" + sharing)
            parts.append(("argument", "identity of objects", sharing))
        self._add_options(hasher, total, parts)
        if total.identifiers or not total.packages <= code_digest.packages:
            settings = self._argument_settings(code_digest, frozenset(total.packages), frozenset(total.identifiers))
            for name, digest in settings:
                hasher.update(name.encode() + digest)
                parts.append(("setting", name, digest))
        all_packages = code_digest.packages | total.packages if total.packages else code_digest.packages
        encoded_versions, version_parts = self._package_versions(frozenset(all_packages))
        hasher.update(encoded_versions)
        parts.extend(version_parts)
        parts.extend((kind, name, digest) for (kind, name), digest in total.parts.items())
        short_parts = [(kind, name, _shorten(value)) for kind, name, value in parts]
        key = CallKey(hasher.hexdigest(), code_digest, short_parts, total.paths or {})
        key.possible_file_names = possible_file_names
        key.packages = all_packages
        key.mutable_arguments = mutable_arguments
        if len(total.code_objects) > 1:
            key.code_objects = code_digest.code_objects + total.code_objects
        key._argument_traversals = traversals
        if any(traversal.code_digests for traversal in traversals):
            argument_code = {id(digest): digest for traversal in traversals for digest in traversal.code_digests}
            # References in results contain positions in this list. The order in a set differs between processes.
            key.code_digests = [code_digest, *sorted(argument_code.values(), key=lambda code: code.digest)]
        return key

    @property
    def project(self) -> ProjectPaths:
        """The directories of the project that the function belongs to."""
        if self._project is None:
            self._project = ProjectPaths(source_file(self.function), getattr(self.function, "__module__", None) or "")
        return self._project

    def code_digest(self) -> CodeDigest:
        """Returns the digest of the function with all code that it uses now.

        :raises UnhashableError: the code uses an object without content.
        """
        cached = self._code_digest
        if cached is not None and cached.watcher.is_unchanged():
            return cached
        function = self.function

        def root(traversal: Traversal) -> Any:
            # The default arguments are left out, because each call has them as arguments.
            if type(function) is types.FunctionType:
                return describe_function(function, traversal, with_defaults=False)
            return function

        self._code_digest = compute_code_digest(function, root, self.name, is_called=True)
        return self._code_digest

    def traverse_again(self, key: CallKey, name: str, value: Any) -> Tuple[bytes, Traversal]:
        """Returns the current digest of an argument and its traversal.

        :raises UnhashableError: the argument has no content any more.
        """
        traversal = Traversal(
            metadata=key.code_digest.argument_metadata,
            paths={file_name: list(paths) for file_name, paths in key.paths.items()},
        )
        return traversal.digest(value, name), traversal

    def _digest(
        self, total: Traversal, kind: str, name: str, value: Any, traversals: Optional[List[Traversal]] = None
    ) -> bytes:
        """Returns the digest of a value, and adds to `total` what else the key must contain."""
        traversal = Traversal(metadata=total.metadata, paths=total.paths)
        if traversals is not None:
            traversals.append(traversal)
        digest = traversal.digest(value, "{} `{}`".format(kind, name))
        total.packages |= traversal.packages
        total.identifiers |= traversal.identifiers
        total.parts.update(traversal.parts)
        total.code_objects += traversal.code_objects[1:]
        return digest

    def _argument_settings(
        self, code_digest: CodeDigest, package_names: FrozenSet[str], identifiers: FrozenSet[str]
    ) -> List[Tuple[str, bytes]]:
        """Returns the settings of libraries that only the arguments use, with their digests.

        The digest of the code already contains the settings that the code uses.
        """
        cache_key = (code_digest.digest, package_names, identifiers, project_sources.revision())
        readers = self._setting_readers.get(cache_key)
        if readers is None:
            if len(self._setting_readers) > _CACHED_SETTING_NAMES_MAX:
                self._setting_readers.clear()
            used_by_code = library_settings.used_by(code_digest.packages, code_digest.identifiers)
            used = library_settings.used_by(package_names, code_digest.identifiers | identifiers)
            by_name = package_settings.find(set(package_names) - package_settings.IGNORED_MODULES)
            by_name.update({name: partial(library_settings.read, name) for name in used - used_by_code})
            readers = self._setting_readers[cache_key] = sorted(by_name.items())
        settings = []
        for name, read in readers:
            value = read()
            cached = self._settings.get(name)
            if cached is None or cached[0] != value:
                cached = self._settings[name] = (value, Traversal().digest(value, name))
            settings.append((name, cached[1]))
        return settings

    def _add_options(self, hasher: Any, total: Traversal, parts: List[Any]) -> None:
        """Adds the options `version` and `depends_on`."""
        if self._version is not None:
            digest = self._digest(total, "version", "", self._version)
            hasher.update(b"version" + digest)
            parts.append(("version", "", digest))
        for position, dependency in enumerate(self._depends_on):
            if isinstance(dependency, str):
                value: Any = os.environ.get(dependency)
                record_cache_variable(dependency, value)
                kind, name = "env", dependency
                digest = sha256(repr(value).encode("utf-8", "surrogateescape")).digest()
            elif isinstance(dependency, os.PathLike):
                kind, name = "file", os.path.basename(os.fspath(dependency))
                digest = self._digest(total, kind, os.fspath(dependency), File(dependency))
            elif isinstance(dependency, types.ModuleType):
                traversal = Traversal(of_code=True)
                kind, name = "global", dependency.__name__
                digest = traversal.digest(dependency, dependency.__name__)
                total.packages |= traversal.packages
            else:
                kind, name = "depends_on", str(position)
                digest = self._digest(total, kind, name, dependency)
            label = "{} {}".format(kind, name if kind == "env" else position)
            hasher.update(scalars.with_length(b"w", label.encode()) + digest)
            parts.append((kind, name, digest))

    def _package_versions(self, names: FrozenSet[str]) -> Tuple[bytes, List[Any]]:
        cached = self._versions.get(names)
        if cached is None:
            versions = packages.versions(names)
            encoded = "".join("\0{}\0{}".format(*pair) for pair in versions).encode()
            cached = self._versions[names] = (encoded, [("package", name, version) for name, version in versions])
        return cached


def _to_files(value: Any) -> Any:
    """Converts file names to `File`, also inside lists, tuples, sets and dicts."""
    if isinstance(value, (str, os.PathLike)):
        return File(value)
    if type(value) is dict:
        return {name: _to_files(element) for name, element in value.items()}
    if isinstance(value, (list, tuple, set, frozenset)):
        return type(value)(_to_files(element) for element in value)
    return value


def _shorten(value: Any) -> Any:
    """Replaces encoded scalars by their hash. The parts of a key are shown to users, who may not know the arguments."""
    return sha256(value).digest() if isinstance(value, bytes) and len(value) != 32 else value
