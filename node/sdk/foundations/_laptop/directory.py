"""Answers the questions of a merge about a directory of the laptop, and makes the changes that the node has planned.

``node/crates/merge/src/directory.rs`` explains each of them. Paths are those of manifests.
"""

from __future__ import annotations

import base64
import contextlib
import os
import shutil
import stat
from typing import Any, Sequence

from .. import _client, _durable, _system
from .._errors import CommandError, ConfigurationError, SubmissionError
from . import fetched, listing, mover, upload
from .download_files import Download, set_time
from .fetched import FetchedFile
from .text import printable


class Directory:
    def __init__(self, root: str, downloads: Sequence[Download], memory: upload.Memory, client: _client.Client) -> None:
        self._root, self._memory, self._client = root, memory, client
        self._downloads = {listing.to_manifest(download.path): download for download in downloads}
        self._contents = {it.digest: it.file["content"] for it in downloads if it.file.get("content")}
        self._answered: dict[str, dict[str, Any]] = {}

    def place(self, path: str, side: str = "user") -> str:
        """The node can name nothing outside of the directory."""
        if side == "job":
            return self._downloads[path].place
        names = listing.from_manifest(path).split("/")
        if any(name in ("", ".", "..") or os.path.basename(name) != name for name in names):
            raise CommandError(f"the node has sent the invalid path {printable(path)}")
        return os.path.join(self._root, *names)

    def described(self, download: Download) -> dict[str, Any]:
        """An ``OutputFile``. The list of a running job has no content ids."""
        file = dict(download.file, path=listing.to_manifest(download.path))
        if download.digest:
            file.update(content=self._content_id(download.digest), size_bytes=os.path.getsize(download.place))
        return file

    def recorded(self, path: str, file: FetchedFile) -> dict[str, Any]:
        """A ``RecordedFile``. The record has no sizes, so the node gets the present one."""
        target = listing.to_manifest(file.target.replace(os.sep, "/"))
        content = self._content_id(file.digest) if file.digest and not target else None
        size = self._entry(listing.to_manifest(path)).get("entry", {}).get("size", 0)
        return dict(vars(file), content=content, target=target or None, size=size, parts=list(file.parts.items()))

    def answer(self, question: dict[str, Any]) -> dict[str, Any]:
        """Empty if the file is missing, or cannot be read."""
        if question["question"] == "newer":
            return self._newer(question["time"])
        kind, path, side = question["question"], question["path"], question.get("side", "user")
        if kind == "entry":
            self._answered[path] = self._entry(path)
            return self._answered[path]
        place = self.place(path, side)
        if side == "user" and (os.path.islink(place) or self._is_behind_link(path)):
            return {}
        try:
            if kind == "names":
                return {"names": [listing.to_manifest(name) for name in os.listdir(place)]}
            if kind == "content":
                return {"content": self._content_id(fetched.digest(place, question["size"]))}
            with open(place, "rb") as file:
                file.seek(question["start"])
                return {"base64": base64.b64encode(file.read(question["end"] - question["start"])).decode()}
        except OSError:
            return {}

    def is_as_answered(self, changes: Sequence[dict[str, Any]]) -> bool:
        """Whether no file that would be lost was saved while the node planned. An addition in place loses nothing."""
        paths = [change["path"] for change in changes if not change.get("in_place")]
        return all(
            self._entry(path).get("entry") == self._answered[path].get("entry")
            for path in paths
            if path in self._answered
        )

    def apply(self, changes: Sequence[dict[str, Any]]) -> None:
        for change in changes:
            for path in change["path"], change.get("to", change["path"]):
                if self._is_behind_link(path):
                    raise CommandError(f"{printable(path)} is behind a link now; repeat the command")
            self._apply(change["change"], self.place(change["path"]), change)
        paths = [change.get("to", change["path"]) for change in changes] + [change["path"] for change in changes]
        _durable.sync_names(self._root, map(listing.from_manifest, paths))

    def _apply(self, kind: str, place: str, change: dict[str, Any]) -> None:
        new = self.place(change["from"], "job") if "from" in change else ""
        if kind == "put":
            set_time(new, change["modified_ns"])
            self._move_in(new, place)
        elif kind == "replace":
            _inherit_mode(place, change["executable"], new)
            set_time(new, change["modified_ns"])
            self._move_in(new, place)
        elif kind == "touch":
            _inherit_mode(place, change["executable"], place)
            set_time(place, change["modified_ns"])
        elif kind == "set_time":
            set_time(place, change["modified_ns"])
        elif kind == "append":
            self._append(new, change["start"], place, change["in_place"])
        elif kind == "rename":
            os.makedirs(os.path.dirname(other := self.place(change["to"])), exist_ok=True)
            mover.move(place, other, keeps_mode=True)
        elif kind == "remove":
            os.remove(place)
        elif kind == "remove_directory":
            # The Finder may have just put a file of its own there.
            with contextlib.suppress(OSError):
                os.rmdir(place)
        elif kind == "ignore_all":
            with contextlib.suppress(FileExistsError), open(place, "xb") as file:
                file.write(b"*\n")
        elif kind == "set_mode":
            # Some file systems have no modes.
            with contextlib.suppress(OSError):
                old = os.lstat(place).st_mode
                os.chmod(place, change["mode"] & 0o777 | (old & stat.S_ISGID if stat.S_ISDIR(old) else 0))
        else:
            raise CommandError(f"the node asks for the change {kind}; use the same version of fnode on both machines")

    def _append(self, new: str, start: int, place: str, in_place: bool) -> None:
        with open(new, "rb") as source:
            source.seek(start)
            added = source.read()
        target = place if in_place else shutil.copy(place, new)
        with open(target, "ab") as file:
            file.write(added)
        _durable.sync(target)
        if not in_place:
            self._move_in(new, place)

    def _move_in(self, new: str, place: str) -> None:
        os.makedirs(os.path.dirname(place), exist_ok=True)
        if _is_directory(place):
            if _is_directory(new):
                return
            os.rmdir(place)
        elif os.path.lexists(place) and (_is_directory(new) or (os.path.islink(place) and not _system.IS_POSIX)):
            os.remove(place)
        mover.move(new, place, keeps_mode=_is_file(place))

    def _newer(self, time: int) -> dict[str, Any]:
        try:
            entries = listing.list_bundle(self._client, self._root)
        except (ConfigurationError, SubmissionError):
            return {}
        times = {path: it.modified_ns or 0 for path, it in entries.items() if it.kind == "file"}
        return {"newer": [(listing.to_manifest(path), own) for path, own in times.items() if own > time]}

    def _content_id(self, digest: str) -> str:
        """Bytes that have never travelled keep their SHA-256, which equals no content id."""
        return self._contents.get(digest) or self._memory.get(digest) or digest

    def _is_behind_link(self, path: str) -> bool:
        above = os.path.dirname(self.place(path))
        return os.path.normcase(os.path.realpath(above)) != os.path.normcase(above)

    def _entry(self, path: str) -> dict[str, Any]:
        place = self.place(path)
        try:
            status = os.lstat(place)
        except OSError:
            return {}
        entry: dict[str, Any] = {"kind": "other"}
        if stat.S_ISDIR(status.st_mode):
            entry = {"kind": "directory"}
        elif stat.S_ISLNK(status.st_mode):
            entry = {"kind": "link", "target": listing.to_manifest(os.readlink(place).replace(os.sep, "/"))}
        elif stat.S_ISREG(status.st_mode):
            # On Windows, `st_ctime` is the time of the creation.
            changed = max(status.st_ctime_ns, 0 if _system.IS_POSIX else status.st_mtime_ns) // 1_000_000
            executable = bool(status.st_mode & stat.S_IXUSR)
            entry = {"kind": "file", "size": status.st_size, "executable": executable, "changed_unix_ms": changed}
        return {"entry": entry, "inode": str(status.st_ino), "modified_ns": status.st_mtime_ns}


def _is_file(place: str) -> bool:
    return os.path.isfile(place) and not os.path.islink(place)


def _is_directory(place: str) -> bool:
    return os.path.isdir(place) and not os.path.islink(place)


def _inherit_mode(place: str, executable: bool | None, file: str) -> None:
    """Gives `file` the permissions that the user has at `place`, with the job's change of the executable bit."""
    if _is_file(place) and _is_file(file):
        mode = os.stat(place).st_mode & 0o777
        if executable is not None:
            mode = mode | (mode & 0o444) >> 2 if executable else mode & ~0o111
        os.chmod(file, mode)
