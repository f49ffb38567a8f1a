"""Lists a directory level by level. A node chooses the entries, in ``node/crates/blobs/src/directories/laptop.rs``."""

from __future__ import annotations

import os
import re
import stat
from dataclasses import dataclass
from typing import Any, Sequence

from .. import _client, _project_file, _system
from .._errors import ConfigurationError, RefusedError, SubmissionError
from . import text

# A byte of a name that is not UTF-8 is stored as the character with this number plus the byte.
_ESCAPE_BASE = 0x10FF00
# The reparse tag of a junction, which is Windows' link to a directory.
_JUNCTION = 0xA0000003
_IGNORE_FILE = ".fnodeignore"
# As in `proto/src/directory.rs`.
FETCHED_MARK, MODES_FILE, INPUT_FILE = ".fnode-fetched", ".fnode.modes", ".fnode.input"


@dataclass
class Entry:
    """A `file`, a `link` or a `directory`."""

    kind: str
    # The path of a file on this machine, or its content if it is in no file.
    source: str | bytes = ""
    size: int = 0
    executable: bool = False
    target: str = ""
    # Known after the upload.
    content: str = ""
    # The permissions, except on Windows.
    mode: int | None = None
    modified_ns: int | None = None
    # Whether a link has led to the file.
    is_linked: bool = False

    @classmethod
    def of_text(cls, text: str) -> Entry:
        data = text.encode()
        return cls("file", data, len(data))

    def described(self, path: str) -> dict[str, Any]:
        """A ``ListedEntry``."""
        entry = {"path": to_manifest(path), "mode": self.mode, "modified_ns": self.modified_ns}
        if self.kind == "link":
            return dict(entry, target=to_manifest(self.target))
        if self.kind == "directory":
            return entry
        return dict(entry, content=self.content, size=self.size, executable=self.executable, is_linked=self.is_linked)


def list_bundle(client: _client.Client, root: str, has_repositories: bool = False) -> dict[str, Entry]:
    """The entries of the directory by their paths, with ``/`` between names. `root` must have no links in its path."""
    found: dict[str, Entry] = {}
    ignore_files: dict[str, str] = {}
    folders, count = [""], 0
    try:
        while folders:
            ignore_files.update(_ignore_files(root, folders))
            level = {to_manifest(folder): _entries(root, folder) for folder in folders}
            choice = _choose(client, root, ignore_files, folders=level, has_repositories=has_repositories, count=count)
            for path in filter(None, map(from_manifest, choice["kept"])):
                status = os.stat(_place(root, path))
                found[path] = Entry("directory", mode=_mode(status), modified_ns=status.st_mtime_ns)
            for path in map(from_manifest, choice["files"]):
                found[path] = _file(_place(root, path))
            for path, target in choice["links"].items():
                found[from_manifest(path)] = _link(_place(root, from_manifest(path)), from_manifest(target))
            count += len(choice["files"]) + len(choice["links"])
            folders = [from_manifest(path) for path in choice["folders"]]
    except OSError as error:
        raise unreadable(error) from None
    return found


def not_ignored(client: _client.Client, root: str, paths: Sequence[str]) -> set[str]:
    """Those of the files that no ``.fnodeignore`` excludes. They need not exist."""
    folders = {path[:at] for path in paths for at, letter in enumerate(path) if letter == "/"}
    ignore_files = _ignore_files(root, ["", *folders])
    if not paths or not ignore_files:
        return set(paths)
    return set(map(from_manifest, _choose(client, root, ignore_files, files=list(map(to_manifest, paths)))["files"]))


def top_around(client: _client.Client, here: str) -> tuple[str, str]:
    """The directory that work from `here` gets, and the path of `here` in it, as in ``client/src/directory/top.rs``."""
    repository = _project_file.top_of_repository(here)
    if repository is None or os.path.join(os.path.realpath(os.path.expanduser("~")), "").startswith(
        os.path.join(repository, "")
    ):
        return here, ""
    top = os.path.dirname(_project_file.find(here) or "") or repository
    start = os.path.relpath(here, top).replace(os.sep, "/")
    is_sent = top != here and not_ignored(client, top, [f"{start}/{_IGNORE_FILE}"])
    return (top, start) if is_sent else (here, "")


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


def _choose(client: _client.Client, root: str, ignore_files: dict[str, str], **level: Any) -> dict[str, Any]:
    body = dict(level, root=to_manifest(root), ignore_files=ignore_files)
    try:
        choice: dict[str, Any] = client.request("POST", "/laptop/levels", body)
    except RefusedError as error:
        if error.status != 400:
            raise
        raise SubmissionError(from_manifest(error.message)) from None
    listed = {f"{folder}/{it['name']}".lstrip("/") for folder, all in level.get("folders", {}).items() for it in all}
    if not listed.union(level.get("files", ())).issuperset([*choice["folders"], *choice["files"], *choice["links"]]):
        raise SubmissionError("the node asks for a file that this machine has not listed; run fnode doctor on it")
    return choice


def _place(root: str, path: str) -> str:
    return os.path.join(root, *path.split("/"))


def _ignore_files(root: str, folders: Sequence[str]) -> dict[str, str]:
    texts = {}
    for folder in folders:
        place = os.path.join(_place(root, folder), _IGNORE_FILE)
        if os.path.isfile(place):
            texts[to_manifest(folder)] = text.read(place)
        elif os.path.lexists(place):
            raise ConfigurationError(f"cannot read {place}: it is not a file, or links to none; correct or remove it")
    return texts


def _entries(root: str, folder: str) -> list[dict[str, Any]]:
    """Each is a ``LevelEntry``."""
    with os.scandir(_place(root, folder)) as items:
        return [dict(_kind(root, item), name=to_manifest(item.name)) for item in items]


def _kind(root: str, item: os.DirEntry[str]) -> dict[str, Any]:
    if item.is_symlink() or _is_junction(item):
        return _link_facts(root, item.path)
    if item.is_dir() or item.is_file():
        return {"kind": "directory" if item.is_dir() else "file"}
    mode = item.stat().st_mode
    return {"kind": "socket" if stat.S_ISSOCK(mode) else "pipe" if stat.S_ISFIFO(mode) else "device"}


def _is_junction(item: os.DirEntry[str]) -> bool:
    return not _system.IS_POSIX and getattr(item.stat(follow_symlinks=False), "st_reparse_tag", 0) == _JUNCTION


def _link_facts(root: str, link: str) -> dict[str, Any]:
    given = os.readlink(link)
    given = given if _system.IS_POSIX else re.sub(r"^\\\\\?\\(?=\w:)", "", given)
    above, last = os.path.split(os.path.join(os.path.dirname(link), given).rstrip(os.sep) or os.sep)
    to = os.path.normpath(os.path.join(os.path.realpath(above), last))
    is_inside = os.path.normcase(os.path.join(to, "")).startswith(os.path.normcase(os.path.join(root, "")))
    return {
        "kind": "link",
        "target": _with_slashes(given),
        "destination": _with_slashes(to),
        "inside": _with_slashes(to[len(root) :]).lstrip("/") if is_inside else None,
        "leads_to_file": os.path.isfile(link),
    }


def _with_slashes(path: str) -> str:
    r"""``C:\data`` becomes ``/C:/data``, so that it is absolute for the node too."""
    slashed = to_manifest(path).replace(os.sep, "/")
    return "/" + slashed if os.path.isabs(path) and not slashed.startswith("/") else slashed


def _mode(status: os.stat_result) -> int | None:
    return status.st_mode & 0o777 if _system.IS_POSIX else None


def _file(place: str) -> Entry:
    status = os.lstat(place)
    is_linked = stat.S_ISLNK(status.st_mode)
    if is_linked:
        place, status = os.path.realpath(place), os.stat(place)
    executable = bool(status.st_mode & stat.S_IXUSR)
    if not _system.IS_POSIX:
        # Windows has no such permission, so the content decides.
        with open(place, "rb") as file:
            executable = file.read(4).startswith((b"#!", b"\x7fELF"))
    return Entry(
        "file",
        place,
        status.st_size,
        executable,
        mode=_mode(status),
        modified_ns=status.st_mtime_ns,
        is_linked=is_linked,
    )


def _link(place: str, target: str) -> Entry:
    if target.startswith("/") and not _system.IS_POSIX:
        remedy = "copy that, or leave it out with .fnodeignore"
        raise SubmissionError(f"{place} links to {os.path.realpath(place)}, which no node has; {remedy}")
    return Entry("link", target=target, modified_ns=os.lstat(place).st_mtime_ns)
