"""Reads ``fnode.toml``, as ``node/crates/local/src/project_file.rs`` does.

The program is not asked, because a laptop has none, and each request to a node already needs the name of the project.
Python has no reader for TOML before 3.11, and this file has only texts, lists of texts and switches.
``node/tests/people/test_finding.py`` gives both readers the same files.
"""

from __future__ import annotations

import os
import re

from ._cache.tracing.pause import pause_tracing
from ._errors import ConfigurationError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

FILE_NAME = "fnode.toml"
# Maximum length of the name of a project, in bytes.
_PROJECT_MAX = 256
_EXAMPLES = 'write cache = true, cache = false or project = "NAME", and lists as withhold = ["NAME"]'
_LISTS = ("options", "variables", "withhold", "shared", "provided", "maximize", "minimize")
_KINDS = {"project": str, "cache": bool, **dict.fromkeys(_LISTS, list)}
_KIND_NAMES = {str: "a text in quotes", bool: "true or false", list: "a list of texts"}

_SPACE = r"[ \t]*"
_GAP = r"(?:[ \t\n]|#[^\n]*)*"
_LINE_END = r"[ \t]*(?:#[^\n]*)?(?:\n|\Z)"
_TEXT = (
    r'(?s)"""\n?(?P<long>(?:[^\\]|\\.)*?"{0,2})"""'
    r"|'''\n?(?P<long_literal>.*?'{0,2})'''"
    r'|"(?P<short>(?:[^"\\\n]|\\[^\n])*)"'
    r"|'(?P<short_literal>[^'\n]*)'"
)
_ESCAPE = r"(?s)\\(?:x(?P<x>[0-9a-fA-F]{2})|u(?P<u>[0-9a-fA-F]{4})|U(?P<U>[0-9a-fA-F]{8})|[ \t]*\n[ \t\n]*|(?P<one>.))"
_ESCAPED = {"b": "\b", "t": "\t", "n": "\n", "f": "\f", "r": "\r", "e": "\x1b", '"': '"', "\\": "\\"}


def top_of_repository(directory: str) -> str | None:
    """The nearest directory with a ``.git``, from `directory` upwards."""
    place = os.path.realpath(directory)
    while not os.path.exists(os.path.join(place, ".git")):
        parent = os.path.dirname(place)
        if parent == place:
            return None
        place = parent
    return place


def _has_same_owner(one: str, other: str) -> bool:
    return os.path.exists(one) and os.stat(one).st_uid == os.stat(other).st_uid


def find(directory: str) -> str | None:
    """The file in `directory`, or else the nearest one above it.

    The search ends at the top of the repository, and outside of git before a directory of another account.
    """
    # A cached function that asks for its project must not depend on the directories of its user.
    with pause_tracing():
        place = os.path.realpath(directory)
        top = top_of_repository(place)
        while not os.path.isfile(os.path.join(place, FILE_NAME)):
            parent = os.path.dirname(place)
            if place in (top, parent) or (top is None and not _has_same_owner(place, parent)):
                return None
            place = parent
    return os.path.join(place, FILE_NAME)


def read(directory: str) -> dict[str, Any]:
    """All keys of the file that counts for `directory`. A key that is not written has its default.

    :raises ConfigurationError: the file is invalid.
    """
    values: dict[str, Any] = {"project": None, "cache": False, "variables": [], "withhold": [], "shared": []}
    path = find(directory)
    if path is None:
        return values
    from ._laptop import text

    try:
        with open(path, "rb") as file:
            values.update(_Parser(text.decode(file.read())).table())
        if values["project"] is not None and not is_project_name(values["project"]):
            raise ValueError(f"{values['project']!r} cannot name a project")
    except OSError as error:
        raise ConfigurationError(f"cannot read {path}: {error.strerror}; make it readable") from None
    except ValueError as error:
        raise ConfigurationError(f"{path}: {error}; {_EXAMPLES}") from None
    for pattern in values["shared"]:
        if _matches_nothing(pattern, os.path.dirname(path)):
            remedy = "list each path by itself, as it is named from this folder, with / between its parts"
            raise ConfigurationError(f"{path}: {pattern!r} in shared would match nothing; {remedy}")
    return values


def _matches_nothing(pattern: str, directory: str) -> bool:
    """A slip in a pattern with ``!`` would show a private file to all readers."""
    path = pattern[1:] if pattern.startswith("!") else pattern
    is_absolute = directory.count("/") > 1 and f"{path}/".startswith(f"{directory}/")
    has_slip = any(slip in path for slip in ("\\", ", ", "//"))
    return is_absolute or has_slip or path.startswith(("./", "../", "~/", "$", " "))


def is_project_name(name: str) -> bool:
    """Whether a node accepts this name for a project."""
    if not name.strip() or name in (".", ".."):
        return False
    return not re.search("[/\0-\x1f\x7f-\x9f\ud800-\udfff]", name) and len(name.encode()) <= _PROJECT_MAX


class _Parser:
    """Its methods raise `ValueError` for a mistake."""

    def __init__(self, source: str) -> None:
        self._source = source
        self._at = 0

    def table(self) -> dict[str, Any]:
        if re.search("[\0-\x08\x0b-\x1f\x7f]", self._source):
            raise ValueError("it has a control character")
        values: dict[str, Any] = {}
        while self._take(_GAP) and self._at < len(self._source):
            key = self._key()
            if key not in _KINDS:
                raise self._mistake(f"the key `{key}` is unknown")
            if key in values:
                raise self._mistake(f"the key `{key}` is given twice")
            if not self._take(_SPACE + "=" + _SPACE):
                raise self._mistake(f"`=` is missing after `{key}`")
            values[key] = self._value()
            if not isinstance(values[key], _KINDS[key]) or not self._take(_LINE_END):
                raise self._mistake(f"`{key}` must be {_KIND_NAMES[_KINDS[key]]}")
        return values

    def _key(self) -> str:
        word = self._take(r"[A-Za-z0-9_-]+")
        key = word[0] if word else self._text()
        if key is None:
            raise self._mistake("a key is expected")
        return key

    def _value(self) -> bool | str | list[str] | None:
        switch = self._take("true|false")
        if switch:
            return switch[0] == "true"
        return self._rest_of_list() if self._take(r"\[") else self._text()

    def _rest_of_list(self) -> list[str] | None:
        items: list[str] = []
        while self._take(_GAP) and not self._take(r"\]"):
            item = self._text()
            self._take(_GAP)
            if item is None or not self._take(r",|(?=\])"):
                return None
            items.append(item)
        return items

    def _text(self) -> str | None:
        found = self._take(_TEXT)
        if found is None or found.lastgroup is None:
            return None
        content = found[found.lastgroup]
        return content if found.lastgroup.endswith("literal") else re.sub(_ESCAPE, self._unescaped, content)

    def _unescaped(self, escape: re.Match[str]) -> str:
        if escape.lastgroup is None:
            return ""
        if escape.lastgroup != "one":
            return chr(int(escape[escape.lastgroup], 16))
        if escape["one"] not in _ESCAPED:
            raise self._mistake(f"{escape[0]} is no escape of TOML")
        return _ESCAPED[escape["one"]]

    def _take(self, pattern: str) -> re.Match[str] | None:
        found = re.compile(pattern).match(self._source, self._at)
        if found:
            self._at = found.end()
        return found

    def _mistake(self, what: str) -> ValueError:
        line = self._source.count("\n", 0, self._at) + 1
        return ValueError(f"line {line}: {what}")
