"""Makes the command of a job fit Linux."""

from __future__ import annotations

import ntpath
import os
import pathlib
import posixpath
import re
from typing import Iterator, Sequence

from .. import _system
from .listing import Entry


def for_linux(command: Sequence[str], root: str, entries: dict[str, Entry]) -> list[str]:
    r"""Writes paths of Windows such as ``.\src\train.py`` with slashes, if they lead into the submitted directory.

    Other words with backslashes stay, because they may be code or regular expressions.
    """
    directories = {posixpath.dirname(path) for path in entries}
    directories.update(str(above) for path in list(directories) for above in pathlib.PurePosixPath(path).parents)

    def convert(word: str) -> str:
        option, path = re.findall(r"(?s)^([\w.+-]+=)?(.*)", word)[0]
        if (
            ntpath.normcase(path + "\\").startswith(ntpath.normcase(root).rstrip("\\") + "\\")
            and ntpath.splitdrive(path)[0]
        ):
            path = ".\\" + path[len(root) :].lstrip("\\/")
        elif "\\" not in path or path in entries:
            return word
        converted = path.replace("\\", "/")
        plain = posixpath.normpath(converted)
        # The job may create the file, so on Windows its directory is enough.
        is_new = converted.startswith("./") or posixpath.dirname(plain) in directories - {"", "."}
        is_inside = plain in entries or plain in directories or (is_new and not _system.IS_POSIX)
        return option + converted if is_inside else word

    words = [convert(word) for word in command]
    if words and re.fullmatch(r"(?i)py|(.*[\\/])?(python3?|py)\.exe", words[0]):
        words[0] = "python"
    return words


def into_copy(command: Sequence[str], root: str, entries: dict[str, Entry], work: str) -> list[str]:
    """Lets an argument such as ``--data=$PWD/rows`` lead into `work`, which is the job's copy of `root`."""
    words = []
    for word in command:
        option, path = re.findall(r"(?s)^([\w.+-]+=)?(.*)", word)[0]
        below = posixpath.normpath(path[len(root) :].replace(os.sep, "/").lstrip("/"))
        is_inside = (path + os.sep).startswith(root + os.sep) and not below.startswith("..")
        is_sent = is_inside and (below == "." or below in entries or not os.path.lexists(path))
        words.append(f"{option}{work}{path[len(root) :].replace(os.sep, '/')}" if is_sent else word)
    return words


def about_command(command: Sequence[str], entries: dict[str, Entry]) -> Iterator[str]:
    for word in command:
        if re.match(r"([\w.+-]+=)?[A-Za-z]:[\\/](?!/)", word):
            yield f"{word} is a path of this machine, which the job cannot read; use one in the submitted directory"
        entry = entries.get(posixpath.normpath(word))
        if entry is None or not entry.source or not (word == command[0] or word.endswith((".sh", ".bash"))):
            continue
        with open(entry.source, "rb") as file:
            if file.readline(4096).endswith(b"\r\n"):
                remedy = "save it with LF, and keep that with `* text=auto eol=lf` in .gitattributes"
                yield f"{word} has Windows line ends, which Linux does not run; {remedy}"
