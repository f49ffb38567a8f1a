"""Texts that users give to a laptop's commands, and texts that these commands show."""

from __future__ import annotations

import re
from typing import Sequence

from .._errors import ConfigurationError

# Maximum number of paths in one message.
_NAMED_MAX = 5
_ENCODINGS = [
    (rb"\xff\xfe\0\0|[\x01-\x7f]\0\0\0", "utf-32-le"),
    (rb"\0\0\xfe\xff|\0\0\0[\x01-\x7f]", "utf-32-be"),
    (rb"\xff\xfe|[\x01-\x7f]\0", "utf-16-le"),
    (rb"\xfe\xff|\0[\x01-\x7f]", "utf-16-be"),
]


def decode(data: bytes) -> str:
    """The text of a file as editors and shells of any system save it. `proto::text::decode` has the same rules.

    :raises ValueError: it is no text.
    """
    encoding = next((name for start, name in _ENCODINGS if re.match(start, data)), None)
    try:
        text = data.decode(encoding) if encoding else "\n".join(map(_utf8_line, enumerate(data.split(b"\n"), 1)))
    except UnicodeDecodeError:
        text = "\0"
    # A line in UTF-8 that was appended to UTF-16 would be read as Chinese.
    if "\0" in text or (encoding == "utf-16-le" and data.startswith(b"\xff\xfe") and data.endswith(b"\n")):
        raise ValueError("it is not a text, or it mixes encodings; save it as UTF-8")
    text = text.lstrip("\ufeff").rstrip("\x1a").replace("\n\ufeff", "\n")
    return text.replace("\r\n" if "\n" in text else "\r", "\n")


def _utf8_line(numbered: tuple[int, bytes]) -> str:
    number, line = numbered
    try:
        return line.decode()
    except UnicodeDecodeError as error:
        if re.search(rb"(^|[ \t]|\xef\xbb\xbf)#", line[: error.start]):
            return line[: error.start].decode() + line[error.start :].decode("cp1252", "replace")
        raise ValueError(f"line {number} is not UTF-8 text; save it as UTF-8") from None


def read(path: str) -> str:
    """:raises ConfigurationError: the file cannot be read, or it is no text."""
    try:
        with open(path, "rb") as file:
            return decode(file.read())
    except OSError as error:
        raise ConfigurationError(f"cannot read {path}: {error.strerror}; check its name and permissions") from None
    except ValueError as error:
        raise ConfigurationError(f"cannot read {path}: {error}") from None


def printable(text: str) -> str:
    """The text without characters that control a terminal."""
    return "".join(character if character.isprintable() else " " for character in text)


def listed(paths: Sequence[str]) -> str:
    more = f" and {len(paths) - _NAMED_MAX} more" if len(paths) > _NAMED_MAX else ""
    return printable(", ".join(paths[:_NAMED_MAX])) + more


def counted(count: int, noun: str) -> str:
    return f"{count} {noun}{'' if count == 1 else 's'}"


def size_text(size: int) -> str:
    power = min(max(size.bit_length() - 1, 0) // 10, 4)
    return f"{size / 1024**power:.1f} {'KMGT'[power - 1]}iB" if power else f"{size} B"
