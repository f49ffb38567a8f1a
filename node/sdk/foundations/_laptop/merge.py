"""Applies the changes of a job to the directory that was submitted, as `node/crates/cli/src/jobs/merge.rs` does.

`node/tests/here` runs the same generated cases with both.
"""

from __future__ import annotations

import contextlib
import filecmp
import itertools
import json
import os
import stat
import time
from typing import Any, Sequence

from .. import _client, _system
from .._errors import DaemonError, SubmissionError
from . import listing, upload
from .plans import Say
from .transport import HttpsTransport

_REPLACED = ".fnode-replaced"


def is_in_repository(path: str) -> bool:
    return ".git" in path.lower().split("/")


def _ancestors(path: str) -> list[str]:
    return [path[:at] for at, letter in enumerate(path) if letter == "/"]


def _is_directory(place: str) -> bool:
    return os.path.isdir(place) and not os.path.islink(place)


def _are_equal(one: str, other: str) -> bool:
    if os.path.islink(one) or os.path.islink(other):
        return os.path.islink(one) and os.path.islink(other) and os.readlink(one) == os.readlink(other)
    if os.path.isdir(one):
        return os.path.isdir(other)
    return os.path.isfile(one) and os.path.isfile(other) and filecmp.cmp(one, other, shallow=False)


class Merge:
    """Paths have `/` between their names, and are relative to `root`."""

    def __init__(self, transport: HttpsTransport, job: dict[str, Any], root: str, say: Say) -> None:
        self.root, self._say, self._cluster = os.path.realpath(root), say, transport.login.cluster
        route = f"/jobs/{_client.segment(job['id'])}/bundle"
        files = _client.Client(transport).request("GET", route)["files"] if job.get("bundle") else []
        self._given = {listing.from_manifest(file["path"]): file for file in files}
        self._tag = job["id"][28:].replace("/", ".")
        self._submitted = job.get("files_unix_ms", job["submitted_unix_ms"]) / 1000
        options = job.get("options", []) if job["state"] == "completed" else []
        self._declared = [word.partition("=")[2] for word in options if word.startswith("--writes=")]
        self._now = time.time()
        self.conflicts: list[str] = []
        # What was fetched from the jobs that this one continues is no edit.
        with contextlib.suppress(DaemonError):
            while job.get("resumes"):
                job = _client.Client(transport).job(job["resumes"])
                for file in _client.Client(transport).request("GET", f"/jobs/{_client.segment(job['id'])}/files")["files"]:
                    if self._equals(path := listing.from_manifest(file["path"]), file):
                        self._given[path] = file

    def is_submitted_directory(self) -> bool:
        return any(os.path.lexists(self._place(path)) for path in self._given)

    def apply(self, files: Sequence[tuple[str, dict[str, Any], str]], removed: Sequence[str]) -> None:
        """Each of the `files` has its path, its entry in the list of outputs, and its downloaded copy."""
        kept = {it for path, file, _ in files for it in _ancestors(path + "/" * (file["kind"] == "empty_directory"))}
        for path in map(listing.from_manifest, removed):
            if path in self._given and not is_in_repository(path) and not self._obstacle(path):
                self._remove(path)
                with contextlib.suppress(OSError):
                    for above in itertools.takewhile(lambda it: it not in kept, reversed(_ancestors(path))):
                        os.rmdir(self._place(above))
        made = {path: new for path, _, new in files}
        for path in self._declared:
            if (path in kept or path in made) and self._retire(path, made):
                self._say(f"the earlier files of {path} are now in {_REPLACED}/{self._tag}")
        modes = {}
        for path, file, new in files:
            if path == listing.MODES_FILE:
                with open(new, "rb") as text:
                    modes = {listing.from_manifest(name): mode for name, mode in json.load(text).items()}
            else:
                self._put(path, file, new)
        given = (it for path in self._given for it in _ancestors(path + "/"))
        known = {*kept, *given, *(it[0] for it in files)}.difference(self.conflicts)
        for path in sorted(known.intersection(modes), reverse=True):
            if not (is_in_repository(path) or self._obstacle(path) or os.path.islink(self._place(path))):
                with contextlib.suppress(OSError):
                    os.chmod(self._place(path), modes[path] & 0o777)

    def protect(self, path: str, new: str) -> bool:
        """For a file that the user has named. Returns whether it must not take its place, because that has an edit."""
        if is_in_repository(path) and os.path.exists(self._place(".git")):
            return True
        is_edited = path in self._given and os.path.lexists(self._place(path)) and not self._is_as_given(path)
        if self._obstacle(path) or (is_edited and not _are_equal(new, self._place(path))):
            self._put_beside(path, new)
            return True
        return False

    def _retire(self, path: str, made: dict[str, str]) -> int:
        """Moves away what earlier runs have left at a declared path. Returns the number of such files."""
        place, kept = self._place(path), f"{_REPLACED}/{self._tag}/{path}"
        if self._obstacle(path) or self._obstacle(kept) or is_in_repository(path) or not os.path.lexists(place):
            return 0
        if _is_directory(place):
            count = sum(self._retire(f"{path}/{name}", made) for name in os.listdir(place))
            with contextlib.suppress(OSError):
                os.rmdir(place)
            return count
        old = os.lstat(place)
        if max(old.st_ctime, old.st_mtime) >= self._submitted or (path in made and _are_equal(made[path], place)):
            return 0
        self._move_in(place, self._free_name(kept, place))
        for name in listing.FETCHED_MARK, ".gitignore":
            with contextlib.suppress(FileExistsError), open(self._place(f"{_REPLACED}/{name}"), "xb") as mark:
                mark.write(b"*\n")
        return 1

    def _place(self, path: str) -> str:
        return os.path.join(self.root, *path.split("/"))

    def _obstacle(self, path: str) -> str:
        """The first file or link that is where `path` needs a directory."""
        return next((it for it in _ancestors(path) if os.path.lexists(at := self._place(it)) and not _is_directory(at)), "")

    def _is_as_given(self, path: str) -> bool:
        return self._equals(path, self._given.get(path))

    def _equals(self, path: str, given: dict[str, Any] | None) -> bool:
        place = self._place(path)
        if given is None or not os.path.lexists(place):
            return given is None and not os.path.lexists(place)
        if os.path.islink(place):
            return os.readlink(place).replace(os.sep, "/") == listing.from_manifest(given.get("target", ""))
        if os.path.isdir(place):
            return given["kind"] == "empty_directory" and not os.listdir(place)
        with contextlib.suppress(SubmissionError):
            return os.path.isfile(place) and upload.known_content(self._cluster, place) == given.get("content")
        return False

    def _remove(self, path: str) -> None:
        if _is_directory(place := self._place(path)):
            with contextlib.suppress(OSError):
                os.rmdir(place)
        elif self._is_as_given(path):
            os.remove(place)
        elif os.path.lexists(place):
            self._note(path, "was changed here, so it stays although the job has removed it")

    def _put(self, path: str, file: dict[str, Any], new: str) -> None:
        place, given = self._place(path), self._given.get(path, {})
        if self._obstacle(path):
            self._put_beside(path, new)
        elif _is_directory(new) and _is_directory(place):
            pass
        elif _are_equal(new, place) or self._is_as_given(path):
            if file["kind"] == "file" and os.path.isfile(place) and not os.path.islink(place):
                mode = os.stat(place).st_mode & 0o777
                changed = mode | (mode & 0o444) >> 2 if file["executable"] else mode & ~0o111
                os.chmod(new, mode if given.get("executable") == file["executable"] else changed)
            self._move_in(new, path)
        elif not given and stat.S_ISREG((old := os.lstat(place)).st_mode) and max(old.st_ctime, old.st_mtime) < self._submitted:
            os.replace(place, self._place(other := self._free_name(f"{path}.before-{self._tag}", place)))
            self._note(path, f"was not sent, and the job has written its own; the earlier one is now {other}")
            self._move_in(new, path)
        elif any(given.get(key) != file.get(key) for key in ("kind", "content", "target")):
            self._put_beside(path, new)

    def _put_beside(self, path: str, new: str) -> None:
        above = self._obstacle(path) or path
        other = self._free_name(f"{above}.fnode-{self._tag}{path[len(above) :]}", new)
        if self._obstacle(other):
            raise NotADirectoryError(f"cannot write {other}; move {self._obstacle(other)} away, and repeat the command")
        self._move_in(new, other)
        self._note(path, f"was changed here and stays; the job's version is {other}")

    def _free_name(self, wanted: str, new: str) -> str:
        names = itertools.chain([wanted], (f"{wanted}-{number}" for number in itertools.count(2)))
        return next(it for it in names if not os.path.lexists(self._place(it)) or _are_equal(new, self._place(it)))

    def _move_in(self, new: str, path: str) -> None:
        os.makedirs(os.path.dirname(place := self._place(path)), exist_ok=True)
        if _is_directory(place):
            os.rmdir(place)
        elif os.path.lexists(place) and (_is_directory(new) or (os.path.islink(place) and not _system.IS_POSIX)):
            os.remove(place)
        if not os.path.islink(new):
            os.utime(new, (self._now, self._now))
        os.replace(new, place)

    def _note(self, path: str, what: str) -> None:
        self.conflicts.append(path)
        self._say(f"{path} {what}")
