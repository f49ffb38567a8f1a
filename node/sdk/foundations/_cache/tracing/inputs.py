"""Defines the inputs of a call: what it reads besides its code and its arguments.

An input is a tuple of strings: its kind, and details that have the same meaning on every machine. `digest_input`
computes the digest of what the input contains now. Lists of inputs are stored in cache entries, so the kinds must stay
the same.

In this list, a file is a pair of ``base, name``. See `ProjectPaths.relative`.

- ``path, name, number``: the content of a path among the arguments
- ``file, *file``: the content of a file
- ``left, *file, digest``: the content of a file that the call has created after it did not find it. A missing file
  counts like one with this digest.
- ``exists, *file``: whether there is a file, a directory or nothing
- ``names, *directory, *ignored names``: the names in a directory
- ``pattern, *directory, pattern, *ignored names``: the files that match a glob pattern
- ``link, *file``: the target of a symbolic link
- ``access, *file, mode``: the result of `os.access`
- ``rights, *file``: whether a file is executable
- ``time, *file``: the modification time of a file
- ``times, *file, *file, …``: the order of modification times
- ``source, *file``: the syntax tree of a Python file
- ``module, module`` or ``module, module, name``: code that was found at run time
- ``metadata, kinds``: the docstrings or hints of the code in the key, if only other code of the call reads them
- ``origin, module``: the package that a module comes from
- ``package, *names``: the versions of packages
- ``distribution, name``: the version that `importlib.metadata` reports. An empty name means all distributions.
- ``entry points, group``: the entry points that `importlib.metadata` reports. An empty name means all groups.
- ``setting, package``: the settings of a library that was found at run time
- ``env, variable`` or ``env, variable, default``: an environment variable
- ``variables, prefix``: all environment variables with a prefix
- ``random, module``: the state of a random generator
- ``seeded, module``: whether the program seeds a random generator
- ``user``, ``place``, ``directory``: the user, the working directory with the project's directory, and the name of the
  working directory
- ``start``: the working directory relative to the project. A path from the kernel may be relative to either.
- ``places of, scope``: see `argument_places.py`
- ``version of``, ``hub`` and ``hub file``: see `versions.py`
- ``service, name`` and ``gateway``: see `services.py`
- ``occupied, number``: another result needed a free path for its output, and something else is there
- `LRU_CACHE` and `CACHED_PROPERTY`: see `memoized_values.py`
"""

from __future__ import annotations

import os
import sys
from functools import lru_cache
from hashlib import sha256
from json import dumps

from ..code import docs_and_hints, library_settings, packages, project_sources, syntax_trees
from ..hashing.file_contents import content_digest
from . import argument_places, random_generators, services, untraced, versions
from .memoized_values import CACHED_PROPERTY, LRU_CACHE, digest_cached_property, digest_lru_cache
from .trace import READS_WORKING_DIRECTORY

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, FrozenSet, Iterable, List, Optional, Tuple

    from ..code.code_digest import CodeDigest
    from .project_paths import ProjectPaths
    from .trace import Trace

    Input = Tuple[str, ...]

# How `fnode cache why` names the kinds of inputs. Other kinds keep their name.
_DISPLAYED_KINDS = {
    "path": "file",
    "names": "names in",
    "pattern": "names in",
    "exists": "existence of",
    "left": "existence of",
    "source": "module",
}


def digest_input(name: Input, project: ProjectPaths, key: Any) -> bytes:
    """Returns the digest of what an input contains now.

    :param key: the key of the call, or another object with its `paths` and `metadata`.
    :raises UnhashableError: the input cannot be read.
    :raises ValueError: the kind is unknown. A newer version has written it.
    """
    kind = name[0]
    if kind == "file":
        return sha256(content_digest(project.absolute(name[1], name[2], key.paths))).digest()
    if kind == "path":
        return sha256(content_digest(key.paths[name[1]][int(name[2])])).digest()
    if kind == "env":
        return variable_digest(untraced.variable(name[1]), *name[2:])
    if kind == "variables":
        return untraced.variables_digest(name[1])
    if kind == "random":
        return random_generators.digest_of(random_generators.read_state(name[1]))
    if kind == "seeded":
        return bool_digest(random_generators.is_seeded(name[1]))
    if kind in ("package", "distribution", "entry points"):
        return _installation_digest(*name)
    if kind == "setting":
        return settings_digest(name[1])
    if kind == LRU_CACHE:
        return digest_lru_cache(name[1], name[2], name[3:])
    if kind == CACHED_PROPERTY:
        return digest_cached_property(key, *name[1:])
    if kind == "origin":
        return sha256(packages.origin(name[1]).encode()).digest()
    if kind == "user":
        return sha256(user_name().encode()).digest()
    if kind == "place":
        return location_digest(project)
    if kind == "directory":
        return directory_name_digest()
    if kind == "module":
        code_digest = find_code_digest(*name[1:], metadata=key.metadata)
        return b"nothing" if code_digest is None else code_digest.digest
    if kind == "metadata":
        kinds = frozenset(name[1].split())
        lacking = [code for code in key.code_digests if not kinds <= code.metadata]
        return sha256(b"".join(docs_and_hints.digest_reached(code, kinds) for code in lacking)).digest()
    if kind == "start":
        return variable_digest(os.path.relpath(project.source or os.curdir))
    if kind == "occupied":
        return b""
    if kind == argument_places.PLACES:
        return argument_places.digest(name[1], project, key.paths)
    if kind in versions.KINDS:
        return versions.current_digest(name)
    if kind in services.KINDS:
        return services.current_digest(name)
    if kind == "times":
        return time_order_digest([project.absolute(*file, key.paths) for file in zip(name[1::2], name[2::2])])
    return _file_digest(name, project.absolute(name[1], name[2], key.paths), key)


def _file_digest(name: Input, path: str, key: Any) -> bytes:
    kind = name[0]
    if kind == "rights":
        return permissions_digest(path)
    if kind == "time":
        return sha256(b"%d" % modification_time_ns(path)).digest()
    if kind == "access":
        return bool_digest(os.access(path, int(name[3])))
    if kind == "left":
        is_missing = untraced.kind_of(path) == "nothing"
        return bytes.fromhex(name[3]) if is_missing else sha256(content_digest(path)).digest()
    if kind == "source":
        return syntax_trees.file_digest(path, bool(key.metadata)) or sha256(content_digest(path)).digest()
    if kind == "exists":
        return sha256(untraced.kind_of(path).encode()).digest()
    if kind == "link":
        return link_digest(path, untraced.link_target(path))
    if kind == "names":
        return names_digest(untraced.list_directory(path), name[3:])
    if kind == "pattern":
        return names_digest(untraced.glob(path, name[3]), name[4:])
    raise ValueError("the kind of input {!r} is unknown".format(kind))


def user_name() -> str:
    """Returns the name of the user, or nothing if it is unknown."""
    from getpass import getuser

    try:
        return getuser()
    except Exception:
        return ""


def permissions_digest(path: str) -> bytes:
    """Returns a digest that says whether a file is executable. Other permissions are different in each checkout."""
    try:
        return sha256(b"%d" % (os.stat(path).st_mode & 0o111)).digest()
    except OSError:
        return b"nothing"


def modification_time_ns(path: str) -> int:
    """Returns the modification time of a file in nanoseconds, or -1 if it does not exist."""
    stamp = untraced.stamp(path)
    return -1 if stamp is None else stamp[3]


def time_order_digest(paths: List[str]) -> bytes:
    """Returns a digest of the order in which files were modified."""
    times = [modification_time_ns(path) for path in paths]
    ranks = {time_ns: rank for rank, time_ns in enumerate(sorted(set(times)))}
    return sha256(repr([ranks[time_ns] for time_ns in times]).encode()).digest()


def bool_digest(value: bool) -> bytes:
    """Returns the digest of a yes or no."""
    return sha256(b"yes" if value else b"no").digest()


def location_digest(project: ProjectPaths) -> bytes:
    """Returns the digest of the working directory and of the project's directory."""
    return sha256((os.getcwd() + "\0" + project.source).encode("utf-8", "surrogateescape")).digest()


def directory_name_digest() -> bytes:
    """Returns the digest of the working directory's name, without its parents."""
    return sha256(os.path.basename(os.getcwd()).encode("utf-8", "surrogateescape")).digest()


def link_digest(path: str, target: str) -> bytes:
    """Returns the digest of a link's target.

    It is relative to the link, because both may be in another directory later.
    """
    if os.path.isabs(target):
        target = versions.portable(target) or os.path.relpath(target, os.path.dirname(path))
    return sha256(target.encode("utf-8", "surrogateescape")).digest()


def variable_digest(value: Optional[str], default: Optional[str] = None) -> bytes:
    """Returns the digest of an environment variable. A variable that is not set has the digest of its default."""
    return sha256(repr(default if value is None else value).encode("utf-8", "surrogateescape")).digest()


def names_digest(names: List[str], ignored: Tuple[str, ...]) -> bytes:
    """Returns the digest of a list of names, without those that are ignored."""
    skipped = set(ignored)
    counted = [name for name in names if name not in skipped]
    return sha256(dumps(counted).encode("utf-8", "surrogatepass")).digest()


@lru_cache(maxsize=None)
def _installation_digest(kind: str, *names: str) -> bytes:
    """Returns the digest of something that is installed. It is read once per process, like the versions in keys."""
    found: Any
    if kind == "package":
        found = packages.versions(names)
    else:
        from importlib.metadata import distributions

        if kind == "distribution":
            found = sorted({repr((one.metadata["Name"], one.version)) for one in distributions(name=names[0] or None)})
        else:
            points = (point for one in distributions() for point in one.entry_points)
            found = sorted({(one.group, one.name, one.value) for one in points if names[0] in ("", one.group)})
    return sha256(repr(found).encode()).digest()


def settings_digest(package: str) -> bytes:
    """Returns the digest of the settings of a library in `library_settings.SETTERS`, if the project changes them.

    Otherwise, the digest would depend on whether an earlier call has computed and has imported the library.
    """
    is_set = package in sys.modules and _names_setter(package, project_sources.revision())
    return sha256(repr(library_settings.read(package) if is_set else None).encode()).digest()


@lru_cache(maxsize=16)
def _names_setter(package: str, revision: Any) -> bool:
    return any(name in text for _, text in project_sources.texts() for name in library_settings.SETTERS[package])


def find_code_digest(module_name: str, name: str = "", metadata: FrozenSet[str] = frozenset()) -> Optional[CodeDigest]:
    """Returns the digest of a global in a module, or of the whole module. Returns None if it does not exist."""
    from importlib import import_module

    from ..code.code_digest import digest_code
    from ..code.used_names import digest_module

    try:
        code: Any = sys.modules.get(module_name) or import_module(module_name)
        for attribute in name.split(".") if name else ():
            code = getattr(code, attribute)
    except Exception:
        return None
    return digest_module(code, metadata) if not name else digest_code(code, metadata)


def to_part(name: Input) -> Tuple[str, str]:
    """Returns the kind and the name under which `fnode cache why` shows an input."""
    kind = _DISPLAYED_KINDS.get(name[0], name[0])
    if len(name) == 2 or name[0] in ("path", "env", "package"):
        return kind, name[1]
    if len(name) == 1:
        return kind, ""
    if name[0] == LRU_CACHE:
        return "lru_cache", "{}.{}".format(name[1], name[2])
    if name[0] == versions.VERSION:
        return name[1], name[2]
    if name[0] in (versions.HUB, versions.HUB_FILE):
        return kind, "{}@{}".format("/".join(name[1].split("--")[1:]), name[2])
    if "/" in name[1]:
        return kind, (name[1].partition("/")[2] + os.sep + name[2]).rstrip(os.sep)
    return kind, ".".join(name[1:]) if name[0] == "module" else name[2]


def add_to_traces(
    inputs: Iterable[Input], project: ProjectPaths, paths: Dict[str, List[str]], traces: Iterable[Trace]
) -> None:
    """Adds the inputs of a finished call to the traces of the calls that use its result.

    :param paths: the paths among the arguments of the finished call, by file name.
    """
    for name in inputs if traces else ():
        for trace in traces:
            _add_to_trace(name, project, paths, trace)


def _add_to_trace(name: Input, project: ProjectPaths, paths: Dict[str, List[str]], trace: Trace) -> None:
    kind = name[0]
    if kind == "env":
        trace.record_variable(name[1], untraced.variable(name[1]), *name[2:])
    elif kind == "variables":
        trace.variable_prefixes.add(name[1])
    elif kind == "module" and len(name) > 2:
        trace.dynamic_code.add((name[1], name[2]))
    elif kind == "module":
        trace.imported_modules.add(name[1])
    elif kind == "path":
        trace.record_read(paths[name[1]][int(name[2])], False)
    elif kind in (LRU_CACHE, "seeded", "distribution", "entry points", "start", argument_places.PLACES):
        trace.direct_inputs.add(name)
    elif kind in versions.KINDS or kind in services.KINDS:
        trace.versions.add((name, digest_input(name, project, None)))
    elif kind == "random":
        random_generators.record_use(name[1], trace)
    elif kind == "package":
        trace.packages.add(name[1])
    elif kind == "origin":
        trace.searched_modules.add(name[1])
    elif kind == "directory":
        trace.flags.add(READS_WORKING_DIRECTORY)
    elif kind in ("time", "times", "rights"):
        for base, file in zip(name[1::2], name[2::2]):
            trace.timed_files[project.absolute(base, file, paths)] = (base == "working directory", True)
    elif kind in ("file", "source", "exists", "left", "access", "link", "names", "pattern"):
        path, is_relative = project.absolute(name[1], name[2], paths), name[1] == "working directory"
        if kind == "file":
            trace.record_read(path, is_relative)
        elif kind == "source":
            trace.imported_files.add((path, is_relative))
        elif kind == "access":
            trace.access_checks[path, int(name[3])] = (is_relative, os.access(path, int(name[3])))
        elif kind == "link":
            trace.record_link(path, is_relative, untraced.link_target(path))
        elif kind == "names":
            trace.record_listing(path, is_relative)
        elif kind == "pattern":
            trace.glob_results.setdefault((path, name[3]), (is_relative, untraced.glob(path, name[3])))
        else:
            trace.record_check(path, is_relative)
