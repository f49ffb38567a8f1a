"""Reads ``.fnodeignore`` like ``node/crates/blobs/src/directories/ignore_files.rs``. The tests compare the bundles of both."""

from __future__ import annotations

import os
import re
from typing import Sequence

from .._errors import ConfigurationError
from . import text

FILE = ".fnodeignore"
_ANY_DIRECTORY = "(?:.*/)?"
# An escape, a set of characters, `**` with its slash, or any other character.
_TOKEN = re.compile(r"\\.|\[(?:[!^].|[^!^])[^\]]*\]|\*\*/?|.", re.DOTALL)


class Patterns:
    """The patterns of one file. `prefix` is the path of its directory with a slash at its end, or empty."""

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self._rules: list[tuple[re.Pattern[str], bool, bool]] = []
        # Two expressions for all patterns: for the names of files, and for whole paths. Most paths match neither.
        self._any: tuple[re.Pattern[str], re.Pattern[str]] | None = None

    def add(self, line: str) -> None:
        """:raises ValueError: the pattern is invalid."""
        line = line if line.endswith("\\ ") else line.rstrip()
        if not line or line.startswith("#"):
            return
        includes = line.startswith("!")
        line = line[includes:]
        is_anchored, is_for_directories = line.startswith("/"), line[line.startswith("/") :].endswith("/")
        glob = re.sub(r"\\?/\Z", "", line[is_anchored:])
        if not is_anchored and "/" not in glob and glob != "**":
            glob = "**/" + glob
        expression = ".*" if glob in ("**", "**/") else _translate(_bytewise(glob + "/*" * glob.endswith("/**")))
        self._rules.append((re.compile(expression, re.DOTALL), includes, is_for_directories))
        self._any = None

    def includes(self, path: str, is_directory: bool) -> bool | None:
        """What the last matching pattern says. None if none matches."""
        if not self._rules:
            return None
        below = _bytewise(path[len(self._prefix) :])
        names, paths = self._any = self._any or self._joined()
        if not names.fullmatch(below.rpartition("/")[2]) and not paths.fullmatch(below):
            return None
        for pattern, includes, is_for_directories in reversed(self._rules):
            if (is_directory or not is_for_directories) and pattern.fullmatch(below):
                return includes
        return None

    def _joined(self) -> tuple[re.Pattern[str], re.Pattern[str]]:
        names: list[str] = []
        paths: list[str] = []
        for pattern, _, _ in self._rules:
            start, rest = pattern.pattern[: len(_ANY_DIRECTORY)], pattern.pattern[len(_ANY_DIRECTORY) :]
            # Only a slash, a dot or a set of characters can reach beyond one name.
            if start == _ANY_DIRECTORY and not re.search(r"[/.]|\[\^|\\x", re.sub(r"\[\^/\]|\\\.", "", rest)):
                names.append(rest)
            else:
                paths.append(pattern.pattern)
        return re.compile("|".join(names), re.DOTALL), re.compile("|".join(paths), re.DOTALL)


def read(root: str, prefix: str) -> Patterns:
    """The patterns of the directory `prefix` below `root`.

    :raises ConfigurationError: the file is invalid. The files that it names would be sent otherwise.
    """
    path, patterns = os.path.join(root, *prefix.split("/"), FILE), Patterns(prefix)
    if not os.path.lexists(path):
        if os.path.isfile(path + ".txt"):
            raise ConfigurationError(f"cannot read {path}.txt: rename it to {FILE}")
        return patterns
    if not os.path.isfile(path):
        raise ConfigurationError(f"cannot read {path}: it is not a file, or links to none; correct or remove it")
    for number, line in enumerate(text.read(path).split("\n"), 1):
        place = f"cannot read {path}: line {number}"
        pattern = _as_meant(line, place, os.path.dirname(path))
        try:
            patterns.add(pattern)
        except ValueError as error:
            raise ConfigurationError(f"{place}: {error}; {FILE} uses the syntax of .gitignore") from None
    return patterns


def _as_meant(line: str, place: str, directory: str) -> str:
    """A line in the syntax of git, for which ``./data`` and ``data # large`` would match nothing."""
    if line.lstrip().startswith("#"):
        return ""
    pattern, *comment = re.split(r"(?<=[ \t])#", line, maxsplit=1)
    if comment and re.match(r"[^\s#]", comment[0]):
        why = "it is unclear whether # begins a comment; write a space after it, or \\# in a name"
    elif re.search(r'\\[\w.*]|^".*"\s*$', pattern):
        why = "this pattern would match nothing; write / between directories, and no quotes"
    elif re.match(r"!?(\.\.|~|\$HOME)/", pattern) or _is_absolute_in(pattern.lstrip("!"), directory):
        why = "this pattern would match nothing; name only paths below this file, and begin them there"
    elif re.search(r"^!?[ \t]+\S|//|, |/# | \*\.|;\*", pattern):
        why = "this pattern would match nothing; write one on each line, unindented, with a space before a comment"
    else:
        return re.sub(r"^(!?)\./", r"\1/", pattern)
    raise ConfigurationError(f"{place}: {why}")


def _is_absolute_in(pattern: str, directory: str) -> bool:
    """Whether a pattern begins with the whole path of its directory, which git would look for below that."""
    whole = os.path.abspath(directory)
    return f"{pattern}/".startswith(f"{whole}/") and whole.count("/") > 1 and not os.path.exists(whole + whole)


def excludes(above: Sequence[Patterns], path: str, is_directory: bool) -> bool:
    """Whether the patterns of the directories above `path` exclude it. The innermost one is the last, and decides."""
    verdicts = (patterns.includes(path, is_directory) for patterns in reversed(above))
    return not next((verdict for verdict in verdicts if verdict is not None), True)


def is_ignored(root: str, path: str) -> bool:
    """Whether the file `path` is excluded, or might be. It need not exist."""
    above, prefix = [], ""
    for name in path.split("/"):
        try:
            above.append(read(root, prefix))
        except ConfigurationError:
            return True
        if excludes(above, prefix + name, prefix + name != path):
            return True
        prefix += name + "/"
    return False


def _bytewise(name: str) -> str:
    """A character for each byte, because ``?`` stands for one byte."""
    return os.fsencode(name).decode("latin-1")


def _translate(glob: str) -> str:
    # The alternatives of the whole pattern, and of each open brace.
    groups = [[""]]
    for found in _TOKEN.finditer(glob):
        token, is_in_braces, piece = found[0], len(groups) > 1, ""
        if token == "{":
            groups.append([""])
        elif token == "," and is_in_braces:
            groups[-1].append("")
        elif token == "}" and is_in_braces:
            piece = "(?:{})".format("|".join(filter(None, groups.pop())))
        elif token in ("}", "\\"):
            raise ValueError(f"the pattern has a single {token}")
        elif token.startswith("**"):
            is_whole_name = not groups[-1][-1] or glob[found.start() - 1] == "/"
            if is_whole_name and token == "**/":
                piece = _ANY_DIRECTORY
            elif is_whole_name and groups[-1][-1] and is_in_braces and glob[found.end() :].startswith((",", "}")):
                piece = ".*"
            else:
                piece = "[^/]*" + token[2:]
        elif token.startswith("[") and len(token) > 1:
            piece = _character_set(token[1:-1])
        else:
            piece = {"*": "[^/]*", "?": "[^/]"}.get(token) or re.escape(token[-1])
        groups[-1][-1] += piece
    if len(groups) > 1:
        raise ValueError("the pattern has a single {")
    return groups[0][0]


def _character_set(inner: str) -> str:
    is_negated = inner[0] in "!^"
    ranges = [(low, high or low) for low, high in re.findall("(.)(?:-(.))?", inner[is_negated:], re.DOTALL)]
    if any(low > high for low, high in ranges):
        raise ValueError("the pattern has a range that ends before it begins")
    return "[{}{}]".format("^" * is_negated, "".join(f"\\x{ord(low):02x}-\\x{ord(high):02x}" for low, high in ranges))
