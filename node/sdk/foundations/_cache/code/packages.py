"""Distinguishes installed packages from the project, and finds the versions of packages.

What Python or pip has installed is a package. Its version is part of a key. Everything else is the project, also the
target of an editable installation. Its code is part of a key.

Versions come from the names of ``*.dist-info`` directories. `importlib.metadata` would do the same, but importing it
takes as long as importing all other modules of the cache.
"""

from __future__ import annotations

import os
import sys
from functools import lru_cache
from hashlib import sha256

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, FrozenSet, Iterable, List, Optional, Set, Tuple

# The name of the standard library as a package.
PYTHON = "python"
# This package. Its version is not part of keys, because it does not change what a function returns.
OWN = "foundations"
# Cython creates modules with this prefix in memory, for types that its modules share.
_CYTHON_PREFIX = "_cython_"
_SITE_DIRECTORIES = ("site-packages", "dist-packages")
_OWN_DIRECTORY = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))) + os.sep
# Maximum number of packages that are found by following requirements.
_REQUIREMENTS_MAX = 500


def of_module(name: Optional[str]) -> Optional[str]:
    """Returns the package of a module: its top-level name, `PYTHON` or `OWN`. Returns None for the project."""
    if not name or name == "__main__":
        return None
    if name.startswith(_CYTHON_PREFIX) or name in sys.builtin_module_names:
        return PYTHON
    module = sys.modules.get(name)
    top_level = name.partition(".")[0]
    if module is None:
        return _of_module_to_import(top_level)
    path = getattr(module, "__file__", None)
    if path is None:
        spec = getattr(module, "__spec__", None)
        if spec is None and _is_in_extension(name):
            return of_module(name.rpartition(".")[0])
        if spec is None or spec.origin not in ("built-in", "frozen", None):
            return None
        if spec.origin is None:
            # A namespace package has no file, only directories.
            return of_file(next(iter(getattr(module, "__path__", ())), ""), top_level)
        return PYTHON
    return of_file(path, top_level)


def _is_in_extension(name: str) -> bool:
    """Returns whether a module is part of a compiled module, as ``torch._C._nn`` is. It has no file of its own."""
    parent = name.rpartition(".")[0]
    path = getattr(sys.modules.get(parent), "__dict__", {}).get("__file__")
    return str(path).endswith((".so", ".pyd")) if path else bool(parent) and _is_in_extension(parent)


def of_code(filename: str, module: Optional[str]) -> Optional[str]:
    """Returns the package of a function, from the file of its code. None is the project.

    Code that was generated at run time has no file. It belongs to the package of its module.
    """
    if filename.startswith("<"):
        return of_module(module) if not filename.startswith("<frozen") else PYTHON
    return of_file(filename, (module or "").partition(".")[0])


@lru_cache(maxsize=None)
def of_file(path: str, top_level: str) -> Optional[str]:
    """Returns the package that a file belongs to.

    None is the project. `top_level` is the top-level module, if known.
    """
    path = os.path.abspath(path)
    # In a job with its own copy of this package, the code for warm starts comes from the copy of the node.
    if path.startswith(_OWN_DIRECTORY) or "/foundations/_warm/" in path:
        return OWN
    is_startup = os.path.basename(path).startswith(("sitecustomize.py", "_fnode_"))
    if is_startup and os.path.isdir(os.path.join(os.path.dirname(path), OWN, "_loggers")):
        return OWN
    parts = path.split(os.sep)
    for site in _SITE_DIRECTORIES:
        if site in parts:
            below = parts[len(parts) - 1 - parts[::-1].index(site) + 1 :]
            return below[0].split(".")[0] if below else top_level
    roots = _python_directories()
    return PYTHON if path.startswith(roots) or os.path.realpath(path).startswith(roots) else None


@lru_cache(maxsize=None)
def _python_directories() -> Tuple[str, ...]:
    import sysconfig

    paths = {sysconfig.get_path(name) for name in ("stdlib", "platstdlib")}
    paths.add(os.path.dirname(os.__file__))
    paths |= {os.path.realpath(path) for path in paths if path}
    return tuple(path + os.sep for path in paths if path)


@lru_cache(maxsize=None)
def _python_modules() -> FrozenSet[str]:
    return frozenset(getattr(sys, "stdlib_module_names", ())) | frozenset(sys.builtin_module_names)


def _of_module_to_import(top_level: str) -> Optional[str]:
    """Returns the package of a module that was not imported yet."""
    spec = find_spec(top_level)
    if spec is None:
        return PYTHON if top_level in _python_modules() else None
    if spec.origin in ("built-in", "frozen"):
        return PYTHON
    path = spec.origin or next(iter(spec.submodule_search_locations or ()), "")
    return of_file(path, top_level)


def origin(name: str) -> str:
    """Returns where a module comes from: the name of a package, ``the project`` or ``nowhere``. The text is hashed."""
    top_level = name.partition(".")[0]
    if name not in sys.modules and find_spec(name if top_level in sys.modules else top_level) is None:
        return "nowhere"
    return of_module(name) or "the project"


def find_spec(name: str) -> Any:
    """Returns the specification of a module without importing the module, or None."""
    from importlib.util import find_spec as find

    try:
        return find(name)
    except (ImportError, ValueError, AttributeError):
        return None


def versions(names: Iterable[str]) -> List[Tuple[str, str]]:
    """Returns the versions of packages and of their requirements, as sorted pairs of distribution and version."""
    found: Dict[str, str] = {}
    for name in sorted(set(names) - {PYTHON, OWN}):
        found.update(_versions_of(name))
    return sorted(found.items())


@lru_cache(maxsize=None)
def _versions_of(top_level: str) -> Dict[str, str]:
    site = _site_directory(top_level)
    if site is None:
        return {top_level: _version_without_installer(top_level)}
    distributions = _distributions(site)
    if _normalized(top_level) in distributions:
        pending = [_normalized(top_level)]
    else:
        pending = sorted(_owners(site).get(top_level, ()))
    if not pending:
        return {top_level: _version_without_installer(top_level)}
    found: Dict[str, str] = {}
    while pending and len(found) < _REQUIREMENTS_MAX:
        name = pending.pop()
        if name in found or name not in distributions:
            continue
        version, metadata_directory = distributions[name]
        found[name] = version + _files_digest(metadata_directory)
        pending.extend(_requirements(metadata_directory))
    return found


def _site_directory(top_level: str) -> Optional[str]:
    """Returns the ``site-packages`` directory of a package, or None."""
    module = sys.modules.get(top_level)
    path = getattr(module, "__file__", None) or next(iter(getattr(module, "__path__", ())), None)
    if path is None:
        spec = find_spec(top_level)
        path = spec and (spec.origin or next(iter(spec.submodule_search_locations or ()), None))
    if not path:
        return None
    parts = os.path.abspath(path).split(os.sep)
    for site in _SITE_DIRECTORIES:
        if site in parts:
            return os.sep.join(parts[: len(parts) - parts[::-1].index(site)])
    return None


@lru_cache(maxsize=None)
def _distributions(site: str) -> Dict[str, Tuple[str, str]]:
    """Returns the version and the metadata directory of each distribution, in this and all other site directories."""
    distributions: Dict[str, Tuple[str, str]] = {}
    others = [path for path in sys.path if os.path.basename(path) in _SITE_DIRECTORIES and path != site]
    for directory in [site, *others]:
        try:
            entries = sorted(os.listdir(directory))
        except OSError:
            continue
        for entry in entries:
            stem, extension = os.path.splitext(entry)
            if extension in (".dist-info", ".egg-info") and "-" in stem:
                name, version = stem.split("-")[:2]
                distributions.setdefault(_normalized(name), (version, os.path.join(directory, entry)))
    return distributions


@lru_cache(maxsize=None)
def _owners(site: str) -> Dict[str, Set[str]]:
    """Returns the distributions of each top-level module.

    Their names can differ, for example ``PIL`` and ``pillow``.
    """
    owners: Dict[str, Set[str]] = {}
    for name, (_, directory) in _distributions(site).items():
        modules = _read_lines(os.path.join(directory, "top_level.txt"))
        if not modules:
            files = (line.split(",")[0] for line in _read_lines(os.path.join(directory, "RECORD")))
            modules = sorted({file.split("/")[0].split(".")[0] for file in files if file.endswith((".py", ".so"))})
        for module in modules:
            owners.setdefault(module.strip(), set()).add(name)
    return owners


def _files_digest(metadata_directory: str) -> str:
    """Returns a short digest of the files of a distribution, because a version can be built again with other content.

    The installer has stored the hashes of the files. Scripts and the notes of the installer do not count, because they
    are different on each machine.
    """
    files = []
    for line in _read_lines(os.path.join(metadata_directory, "RECORD")):
        path, _, file_hash = line.rpartition(",")[0].rpartition(",")
        if file_hash and not path.startswith(("..", "/")) and ".dist-info/" not in path and not path.endswith(".pyc"):
            files.append(path + " " + file_hash)
    return " " + sha256("\n".join(sorted(files)).encode("utf-8", "replace")).hexdigest()[:16] if files else ""


def _requirements(metadata_directory: str) -> List[str]:
    """Returns the names of the distributions that a distribution requires, without extras."""
    names = []
    lines = _read_lines(os.path.join(metadata_directory, "METADATA"))
    for line in lines or _read_lines(os.path.join(metadata_directory, "PKG-INFO")):
        if not line:
            break
        if line.startswith("Requires-Dist:"):
            requirement, _, condition = line[len("Requires-Dist:") :].partition(";")
            if "extra" not in condition:
                text = requirement.strip()
                end = next(
                    (index for index, char in enumerate(text) if not (char.isalnum() or char in "-_.")), len(text)
                )
                names.append(_normalized(text[:end]))
    return names


def _read_lines(path: str) -> List[str]:
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read().splitlines()
    except OSError:
        return []


def _normalized(name: str) -> str:
    return name.lower().replace("_", "-").replace(".", "-")


def _version_without_installer(top_level: str) -> str:
    """Returns the version of a package that was not installed by pip: ``__version__``, or a digest of its files."""
    version = getattr(sys.modules.get(top_level), "__version__", None)
    if isinstance(version, str):
        return version
    spec = find_spec(top_level)
    root = spec and (next(iter(spec.submodule_search_locations or ()), None) or spec.origin)
    return "unknown" if not root else "files " + _source_digest(root)


def _source_digest(root: str) -> str:
    hasher = sha256()
    paths = [root] if os.path.isfile(root) else []
    for folder, subfolders, names in os.walk(root):
        subfolders.sort()
        paths.extend(os.path.join(folder, name) for name in sorted(names) if not name.endswith(".pyc"))
    for path in paths:
        hasher.update(os.path.relpath(path, os.path.dirname(root)).encode("utf-8", "surrogateescape"))
        with open(path, "rb") as file:
            hasher.update(sha256(file.read()).digest())
    return hasher.hexdigest()
