"""Lists the files of a bundle, with the rules of ``walk.rs`` and ``links.rs`` in ``node/crates/blobs/src``."""

from __future__ import annotations

import json
import os
import posixpath
import re
import stat
from dataclasses import dataclass

from .. import _system
from .._errors import ConfigurationError, SubmissionError
from . import ignore, private_files

FILES_MAX = 100_000
LEFT_OUT = frozenset(
    ".git .hg .svn __pycache__ .venv .mypy_cache .pytest_cache .ipynb_checkpoints node_modules"
    " .fnode .fnode-machines".split()
)
# A byte of a name that is not UTF-8 is stored as the character with this number plus the byte.
_ESCAPE_BASE = 0x10FF00
# The reparse tag of a junction, which is Windows' link to a directory.
_JUNCTION = 0xA0000003
# As in `proto/src/directory.rs`.
FETCHED_MARK, MODES_FILE, ORDER_FILE = ".fnode-fetched", ".fnode.modes", ".fnode.order"
PRIVATE_FILE = ".fnode.private"
# What a fetch has put beside a path that was taken.
_SECOND_VERSION = re.compile(r"\.(fnode|before)-[0-9a-fA-F]{8}[0-9.-]*$")


@dataclass
class Entry:
    """A `file`, a `link` or an `empty_directory`."""

    kind: str
    # The path of a file on this machine, or its content if it is in no file.
    source: str | bytes = ""
    size: int = 0
    executable: bool = False
    target: str = ""
    # Known after the upload.
    content: str = ""
    # The permissions of a file, except on Windows.
    mode: int | None = None
    privacy: private_files.Privacy | None = None

    @classmethod
    def of_text(cls, text: str) -> Entry:
        data = text.encode()
        return cls("file", data, len(data))

    @property
    def is_private(self) -> bool:
        return self.privacy is not None and self.privacy.is_private

    def make_private(self) -> None:
        self.privacy = private_files.Privacy(True, {})


def list_bundle(root: str, may_be_empty: bool = False) -> dict[str, Entry]:
    """The entries of the directory by their paths, with ``/`` between names. `root` must have no links in its path."""
    found = list_entries(root, may_be_empty)
    note_privacy(root, found)
    return found


def note_privacy(root: str, entries: dict[str, Entry]) -> None:
    empty = {path for path, entry in entries.items() if entry.kind == "empty_directory"}
    for path, privacy in private_files.find(root, {path: it.mode for path, it in entries.items()}, empty).items():
        entries[path].privacy = privacy


def add_private_list(entries: dict[str, Entry]) -> None:
    """Adds the file that tells the node which entries are private, if the bundle needs one."""
    entries.pop(PRIVATE_FILE, None)
    special = [entry.privacy for entry in entries.values() if entry.privacy is not None]
    if not special:
        return
    paths = private_files.shortest_paths({path: entry.is_private for path, entry in entries.items()})
    # The order of the times has the names of all files.
    if paths and ORDER_FILE in entries:
        paths.add(ORDER_FILE)
    modes = {to_manifest(path): mode for privacy in special for path, mode in privacy.modes.items()}
    listed: dict[str, object] = {"paths": sorted(map(to_manifest, paths))}
    if modes:
        listed["modes"] = dict(sorted(modes.items()))
    entries[PRIVATE_FILE] = Entry.of_text(json.dumps(listed, ensure_ascii=False, separators=(",", ":")))


def list_entries(root: str, may_be_empty: bool = False) -> dict[str, Entry]:
    """Like `list_bundle`, but no entry is private yet."""
    found: dict[str, Entry] = {}
    pending = [("", [ignore.read(root, "")])]
    while pending:
        prefix, above = pending.pop()
        is_empty = True
        try:
            with os.scandir(os.path.join(root, *prefix.split("/"))) as items:
                for item in items:
                    path = prefix + item.name
                    is_directory = item.is_dir(follow_symlinks=False) and not _is_junction(item)
                    if ignore.excludes(above, path, is_directory):
                        continue
                    if _is_left_out(item, is_directory) and not above[0].includes(path, is_directory):
                        continue
                    is_empty = False
                    if is_directory:
                        pending.append((path + "/", [*above, ignore.read(root, path + "/")]))
                    else:
                        found[path] = _entry(root, path, item)
        except OSError as error:
            raise unreadable(error) from None
        if is_empty and prefix:
            found[prefix[:-1]] = Entry("empty_directory")
        if len(found) > FILES_MAX:
            remedy = "leave some out with .fnodeignore, or use an archive"
            raise SubmissionError(f"{root} contains more than {FILES_MAX} files; {remedy}")
    if not found and not may_be_empty:
        raise SubmissionError(f"{root} holds no files to pack (it is empty, or all files are excluded)")
    return found


def directory(given: str) -> str:
    """The path of an existing directory, without links."""
    if not os.path.isdir(given):
        what = f"{given} is not a directory" if os.path.exists(given) else f"no such directory: {given}"
        raise ConfigurationError(what + "; use the directory with the files of the job")
    return os.path.realpath(given)


def unreadable(error: OSError) -> SubmissionError:
    remedy = "change its permissions, or leave it out with .fnodeignore"
    return SubmissionError(f"cannot read {error.filename}: {error.strerror}; {remedy}")


def to_manifest(path: str) -> str:
    """The text for a path in a manifest, as in `proto::model::blob::path_text`."""
    if path.isascii():
        return path
    text = os.fsencode(path).decode("utf-8", "surrogateescape")
    return re.sub(
        "[\udc80-\udcff\U0010ff80-\U0010ffff]",
        lambda found: "".join(chr(_ESCAPE_BASE + byte) for byte in found[0].encode("utf-8", "surrogateescape")),
        text,
    )


def from_manifest(text: str) -> str:
    """The reverse of `to_manifest`."""
    return re.sub("[\U0010ff80-\U0010ffff]", lambda found: chr(0xDC00 + ord(found[0]) - _ESCAPE_BASE), text)


def _is_junction(item: os.DirEntry[str]) -> bool:
    return not _system.IS_POSIX and getattr(item.stat(follow_symlinks=False), "st_reparse_tag", 0) == _JUNCTION


def _is_left_out(item: os.DirEntry[str], is_directory: bool) -> bool:
    if _SECOND_VERSION.search(item.name):
        return True
    if is_directory:
        return item.name in LEFT_OUT or any(
            os.path.isfile(os.path.join(item.path, it)) for it in ("pyvenv.cfg", FETCHED_MARK)
        )
    return item.name in (".DS_Store", FETCHED_MARK, MODES_FILE, ORDER_FILE, PRIVATE_FILE) or item.name.endswith(".pyc")


def _entry(root: str, path: str, item: os.DirEntry[str]) -> Entry:
    if item.is_symlink() or _is_junction(item):
        return _link(root, path, item.path)
    status = item.stat()
    if not stat.S_ISREG(status.st_mode):
        kind = (
            "socket" if stat.S_ISSOCK(status.st_mode) else "named pipe" if stat.S_ISFIFO(status.st_mode) else "device"
        )
        remedy = "remove it, or leave it out with .fnodeignore"
        raise SubmissionError(f"{item.path} is a {kind}, which is not supported; {remedy}")
    return _file(item.path, status)


def _file(source: str, status: os.stat_result) -> Entry:
    if _system.IS_POSIX:
        return Entry("file", source, status.st_size, bool(status.st_mode & stat.S_IXUSR), mode=status.st_mode & 0o777)
    # Windows has no such permission, so the content decides.
    with open(source, "rb") as file:
        return Entry("file", source, status.st_size, file.read(4).startswith((b"#!", b"\x7fELF")))


def _link(root: str, path: str, link: str) -> Entry:
    given = os.readlink(link)
    given = given if _system.IS_POSIX else re.sub(r"^\\\\\?\\(?=\w:)", "", given)
    target, is_absolute = given.replace(os.sep, "/"), os.path.isabs(given)
    names = [name for name in target.split("/") if name not in ("", ".")]
    climbs = names.count("..")
    if not is_absolute and climbs <= path.count("/") and ".." not in names[climbs:]:
        return Entry("link", target=target)
    above, last = os.path.split(os.path.join(os.path.dirname(link), given).rstrip(os.sep) or os.sep)
    to = os.path.normpath(os.path.join(os.path.realpath(above), last))
    if os.path.normcase(os.path.join(to, "")).startswith(os.path.normcase(os.path.join(root, ""))):
        inside = "/" + to[len(root) :].replace(os.sep, "/").lstrip("/")
        return Entry("link", target=posixpath.relpath(inside, "/" + posixpath.dirname(path)))
    if not is_absolute and os.path.isfile(link):
        return _file(os.path.realpath(link), os.stat(link))
    if not _system.IS_POSIX:
        raise SubmissionError(f"{link} links to {to}, which no node has; copy that, or leave it out with .fnodeignore")
    return Entry("link", target=target if is_absolute else to)
