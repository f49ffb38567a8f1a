"""Decides whether it counts where the paths among the arguments are.

The first key has only their last names, and files below them count relative to them. That is enough unless the call
looks at the rest of a path, derives other paths from it, or keeps it in its result.
"""

from __future__ import annotations

import dis
import os
from functools import lru_cache
from hashlib import sha256
from types import CodeType
from typing import TYPE_CHECKING

from .named_paths import PARENT_NAMES, is_within

if TYPE_CHECKING:
    from ..key import CallKey
    from ..storage.container import PickledValue
    from .project_paths import ProjectPaths
    from .trace import Trace

# The kind of the input and its scopes. A path in the project has the same place for all colleagues.
PLACES, IN_PROJECT, ALL = "places of", "paths in the project", "all paths"
TEXTS = "paths as texts"
_TEXT_NAMES = frozenset("str repr fspath as_posix match relative_to is_relative_to".split())
_TEXT_TESTS = frozenset(
    "split rsplit partition rpartition find rfind startswith endswith search match findall encode is_relative_to "
    "CONTAINS_OP".split()
)
_SEARCHED_PATHS_MAX = 100


def digest(scope: str, project: ProjectPaths, paths: dict[str, list[str]]) -> bytes:
    """Returns the digest of the places."""
    places = [project.relative(path, False) for _, same_name in sorted(paths.items()) for path in same_name]
    if scope == TEXTS:
        # Colleagues keep their data at the same place in different homes.
        home = os.path.expanduser("~").rstrip(os.sep) + os.sep
        places = [(TEXTS, "~/" + name[len(home) :] if name.startswith(home) else name) for _, name in places]
    return sha256(ascii([name if base or scope == ALL else "" for base, name in places]).encode()).digest()


def needed_scope(trace: Trace, key: CallKey, project: ProjectPaths, result: PickledValue) -> str | None:
    """Returns the scope of the places that a finished call depends on, if any."""
    given = set(key.argument_paths().values())
    if not given:
        return None
    identifiers = set().union(*(code.identifiers for code in key.code_digests))
    # `path.parent.mkdir()` only prepares for an output.
    only_prepares = PARENT_NAMES & identifiers == {"parent"} and "mkdir" in identifiers and "name" not in identifiers
    if not PARENT_NAMES.isdisjoint(identifiers) and not only_prepares:
        return ALL
    # A missing file that only the cache has looked for does not come from an argument.
    checked = trace.checked_paths.keys() - trace.native.guessed_paths
    used = {*trace.read_files, *checked, *trace.listed_directories, *trace.written_files}
    used.update(directory for directory, _ in trace.glob_results)
    others = [path for path in used if not is_within(path, given)]
    siblings = {os.path.dirname(path) for path in given}
    others = [path for path in others if is_within(path, siblings) or not trace.native.is_scratch(path)]
    outer = {path for path in given if not project.relative(path, False)[0]}
    is_nested = any(is_within(os.path.dirname(path), given) for path in given)
    if outer and (is_nested or any(not project.relative(path, False)[0] for path in others)):
        return ALL
    if _mentions(result, {text for path in outer for text in (os.path.dirname(path), os.path.relpath(path))}):
        return ALL
    # The code may also name a file below an argument by itself.
    strings = (text for code in key.code_digests for text in code.strings if text and "\0" not in text)
    if any(is_within(os.path.abspath(text), given) for text in strings):
        return ALL
    if outer and any(os.sep not in name for name in key.paths) and _examines_text(key, identifiers):
        return TEXTS
    # The names above a directory often say what it is, as in `train/images`. `File` and `Directory` promise otherwise.
    has_directory = any(os.path.isdir(path) for name in key.paths if os.sep not in name for path in key.paths[name])
    if others or is_nested or has_directory or not _TEXT_NAMES.isdisjoint(identifiers):
        return IN_PROJECT
    return IN_PROJECT if _mentions(result, set(map(os.path.basename, given - outer))) else None


def _examines_text(key: CallKey, identifiers: set[str]) -> bool:
    """Whether the code may convert a path to a text and look into it, as in ``"cat" in str(path)``."""
    steps = (step for codes in key.code_objects for code in codes for step in _steps(code))
    names = identifiers.union(steps)
    converts = not names.isdisjoint((*_TEXT_NAMES, "format", "FORMAT_VALUE", "FORMAT_SIMPLE"))
    return converts and not names.isdisjoint(_TEXT_TESTS)


@lru_cache(maxsize=4096)
def _steps(code: CodeType) -> frozenset[str]:
    # Python 3.8 has no instruction of its own for `in`.
    own = ("CONTAINS_OP" if step.argrepr in ("in", "not in") else step.opname for step in dis.get_instructions(code))
    return frozenset(own).union(*(_steps(inner) for inner in code.co_consts if isinstance(inner, CodeType)))


def _mentions(result: PickledValue, texts: set[str]) -> bool:
    return len(texts) > _SEARCHED_PATHS_MAX or any(map(result.contains, texts))
