"""Texts that users give to a laptop's commands, and texts that these commands show."""

from __future__ import annotations

import codecs
from typing import Sequence

from .._errors import ConfigurationError

# Maximum number of paths in one message.
_NAMED_MAX = 5


def decode(data: bytes) -> str:
    """The text of a file as editors and shells of any system save it. `proto::text::decode` has the same rules.

    :raises ValueError: it is no text.
    """
    is_wide = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        text = data.decode("utf-16" if is_wide else "utf-8")
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ValueError(f"line {line} is not UTF-8 text; save it as UTF-8") from None
    # A line in UTF-8 that was appended to UTF-16 would be read as Chinese.
    if "\0" in text or (data.startswith(codecs.BOM_UTF16_LE) and data.endswith(b"\n")):
        raise ValueError("it is not a text in UTF-8 or UTF-16, or it mixes encodings; save it as UTF-8")
    text = text.lstrip("\ufeff").rstrip("\x1a").replace("\n\ufeff", "\n")
    return text.replace("\r\n" if "\n" in text else "\r", "\n")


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
