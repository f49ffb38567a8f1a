"""Applies the changes of a job to the directory that was submitted, as `node/crates/client/src/fetch/merge.rs` does.

`node/tests/run` runs the same generated cases with both.
"""

from __future__ import annotations

import contextlib
import filecmp
import itertools
import json
import os
import shutil
import stat
import time
from typing import Any, Iterator, Sequence

from .. import _client, _durable, _system
from .._errors import DaemonError, SubmissionError
from . import fetched, listing, mover, overlaps, upload
from .fetched import EARLIER_JOB, LATER_JOB, SAME_JOB, USER, FetchedFile
from .overlaps import ancestors as _ancestors
from .plans import Say
from .transport import HttpsTransport

_REPLACED = ".fnode-replaced"
_ADDED_MAX = 256 << 20


def is_in_repository(path: str) -> bool:
    return ".git" in path.lower().split("/")


def _is_file(place: str) -> bool:
    return os.path.isfile(place) and not os.path.islink(place)


def _read_from(place: str, start: int, count: int = -1) -> bytes:
    with open(place, "rb") as file:
        file.seek(start)
        return file.read(count)


def _is_directory(place: str) -> bool:
    return os.path.isdir(place) and not os.path.islink(place)


def _are_equal(one: str, other: str) -> bool:
    if os.path.islink(one) or os.path.islink(other):
        return os.path.islink(one) and os.path.islink(other) and os.readlink(one) == os.readlink(other)
    if os.path.isdir(one):
        return os.path.isdir(other)
    return os.path.isfile(one) and os.path.isfile(other) and filecmp.cmp(one, other, shallow=False)


def _listed(paths: list[str]) -> str:
    return paths[0] + f" and {len(paths) - 1} more" * (len(paths) > 1)


def _redirected(path: str, detours: dict[str, str]) -> str:
    """Where the job's `path` belongs in the user's directory. Empty if it is not fetched."""
    above = next((it for it in _ancestors(path + "/") if it in detours), None)
    return path if above is None else detours[above] and detours[above] + path[len(above) :]


class Merge:
    """Paths have `/` between their names, and are relative to `root`."""

    def __init__(self, transport: HttpsTransport, job: dict[str, Any], root: str, say: Say) -> None:
        self.root, self._say, self._cluster = os.path.realpath(root), say, transport.login.cluster
        route = f"/jobs/{_client.segment(job['id'])}/bundle"
        files = _client.Client(transport).request("GET", route)["files"] if job.get("bundle") else []
        self._given = {listing.from_manifest(file["path"]): file for file in files}
        self._tag = job["id"][28:].replace("/", ".")
        self._submitted = job.get("files_unix_ms", job["submitted_unix_ms"]) / 1000
        self._order = [job.get("files_unix_ms", job["submitted_unix_ms"]), job["submitted_unix_ms"]]
        self._job, self._tags = job["id"], {self._tag}
        self._record: dict[str, FetchedFile] = {}
        self._superseded: list[str] = []
        self._overtaken: dict[str, str] = {}
        # As in `merge/overlaps.rs`.
        self._rivals: set[str] = set()
        self._yielded: list[str] = []
        self._prevailed: list[str] = []
        self._made: dict[str, str] = {}
        # At the end of a run, what a later job has written gets no second version.
        self.is_requested = True
        options = job.get("options", []) if job["state"] == "completed" else []
        self._declared = [word.partition("=")[2] for word in options if word.startswith("--writes=")]
        self._now = time.time()
        self.conflicts: list[str] = []
        # What was fetched from the jobs that this one continues is no edit.
        with contextlib.suppress(DaemonError):
            while job.get("resumes"):
                job = _client.Client(transport).job(job["resumes"])
                self._tags.add(job["id"][28:].replace("/", "."))
                for file in _client.Client(transport).request("GET", f"/jobs/{_client.segment(job['id'])}/files")[
                    "files"
                ]:
                    if self._equals(path := listing.from_manifest(file["path"]), file):
                        self._given[path] = file

    def is_submitted_directory(self) -> bool:
        return any(os.path.lexists(self._place(path)) for path in self._given)

    @contextlib.contextmanager
    def turn(self) -> Iterator[None]:
        """Surrounds `apply` or `protect`, and the syncs after them."""
        with fetched.record_of(self.root) as self._record:
            yield

    def apply(self, files: Sequence[tuple[str, dict[str, Any], str]], removed: Sequence[str]) -> None:
        """Each of the `files` has its path, its entry in the list of outputs, and its downloaded copy."""
        kept = {it for path, file, _ in files for it in _ancestors(path + "/" * (file["kind"] == "empty_directory"))}
        changed = [
            path for path, file, new in files if self._is_changed(path, file) and not self._is_appended(new, path)
        ]
        others = (
            path
            for path in [*changed, *map(listing.from_manifest, removed)]
            if self._writer(path) in (EARLIER_JOB, LATER_JOB)
        )
        self._rivals = {self._record[path].job for path in others if not self._is_as_given(path)}
        for path in map(listing.from_manifest, removed):
            if path in self._given and not is_in_repository(path) and not self._obstacle(path):
                self._remove(path)
                with contextlib.suppress(OSError):
                    for above in itertools.takewhile(lambda it: it not in kept, reversed(_ancestors(path))):
                        os.rmdir(self._place(above))
        made = self._made = {path: new for path, _, new in files}
        detours = self.detours(made, is_whole=True, removed=removed)
        for path in (it for it in self._declared if it in kept or it in made):
            if LATER_JOB in map(self._writer, [path, *self._recorded_in(path)]):
                detours[path] = self._name_beside(path) if self.is_requested else ""
                self._superseded += [path] * (not self.is_requested)
            else:
                self._replace_whole(path, made)
        modes = {}
        for path, file, new in files:
            if path == listing.MODES_FILE:
                with open(new, "rb") as text:
                    modes = {listing.from_manifest(name): mode for name, mode in json.load(text).items()}
            elif other := _redirected(path, detours):
                self._put(other, file, new)
        given = (it for path in self._given for it in _ancestors(path + "/"))
        known = {*kept, *given, *(it[0] for it in files)}
        for wanted in sorted(known.intersection(modes), reverse=True):
            path = _redirected(wanted, detours)
            if (
                path
                and path not in self.conflicts + self._superseded + self._yielded
                and not (is_in_repository(path) or self._obstacle(path))
            ):
                with contextlib.suppress(OSError):
                    if not stat.S_ISLNK(old := os.lstat(self._place(path)).st_mode):
                        os.chmod(self._place(path), modes[wanted] & 0o777 | (old & stat.S_ISGID) * stat.S_ISDIR(old))
        _durable.sync_names(self.root, filter(None, (_redirected(path, detours) for path in made if detours)))
        self._name_overlaps()

    def _name_overlaps(self) -> None:
        get = f"for this job's, use: fnode job get {self._job}"
        if self._superseded:
            own = self._neighbours(self._superseded, {self._tag})
            self._say(
                f"a later job has written {_listed(self._superseded)}, and its result stays{own and f', beside {own} of this job'}; {get}"
            )
        if overtaken := list(self._overtaken):
            left = self._neighbours(overtaken, set(self._overtaken.values()))
            left = left and f"; {left} here is still from that job"
            self._say(
                f"an earlier job has also written {_listed(overtaken)}; its result is replaced here, but stays with that job{left}"
            )
        if self._yielded:
            self._say(
                f"the job has left {_listed(self._yielded)} with the bytes that it got, so the new result of another job stays; {get}"
            )
        if self._prevailed:
            self._say(
                f"a later job has left {_listed(self._prevailed)} with the bytes that it got, so this job's result is here"
            )

    def _neighbours(self, paths: list[str], jobs: set[str]) -> str:
        """Names the new results of some jobs in the directories of `paths`."""
        directories = {path.rpartition("/")[0] for path in paths}
        near = (
            path
            for path, it in self._record.items()
            if it.job in jobs and it.base is not None and path.rpartition("/")[0] in directories
        )
        found = sorted(path for path in near if os.path.lexists(self._place(path)) and not self._is_as_given(path))
        return _listed(found) if found else ""

    def _is_changed(self, path: str, file: dict[str, Any]) -> bool:
        return any(self._given.get(path, {}).get(key) != file.get(key) for key in ("kind", "content", "target"))

    def _is_appended(self, place: str, path: str) -> bool:
        return self._given.get(path, {}).get("kind") == "file" and self._extends(place, path)

    def detours(self, made: dict[str, str], is_whole: bool, removed: Sequence[str] = ()) -> dict[str, str]:
        """The other names of the units that go beside their places. `made` has the downloaded copy of each path."""
        found = {}
        for unit, numbered in overlaps.units(self._given, made, map(listing.from_manifest, removed)).items():
            is_declared = any(f"{unit}/".startswith(f"{it}/") or it.startswith(f"{unit}/") for it in self._declared)
            if is_declared or self._obstacle(unit) or not _is_directory(self._place(unit)):
                continue
            if is_whole:
                is_taken = self._is_taken(unit, numbered, made)
            else:
                is_taken = any(
                    self._has_foreign_file(it, made)
                    for it in numbered
                    if self._recorded_in(it) or self.is_submitted_directory()
                )
            if is_taken or _is_directory(self._place(f"{unit}.fnode-{self._tag}")):
                found[unit] = self._name_beside(unit)
        return found

    def _name_beside(self, path: str) -> str:
        self._note(path, f"has the files of another run and stays; the job's version is {path}.fnode-{self._tag}")
        return f"{path}.fnode-{self._tag}"

    def _recorded_in(self, directory: str) -> list[str]:
        return [path for path in self._record if path.startswith(f"{directory}/") and os.path.isfile(self._place(path))]

    def _has_place(self, directory: str, made: dict[str, str]) -> bool:
        """Whether all files of a directory have come. What differs there is then an edit of them."""
        files = (path for path, new in made.items() if path.startswith(f"{directory}/") and not _is_directory(new))
        return all(path in self._record and self._record[path].job == self._tag for path in files)

    def _is_taken(self, unit: str, numbered: set[str], made: dict[str, str]) -> bool:
        if self._has_place(unit, made):
            return False
        own = [path for path, new in made.items() if path.startswith(f"{unit}/") and _is_file(new)]
        rivals = {
            self._writer(path)
            for path in own
            if not (_are_equal(made[path], self._place(path)) or (path in self._given and self._is_as_given(path)))
        }
        if any(path.startswith(f"{unit}/") for path in self._given):
            # An edit in a directory that the job got follows the rule for files.
            rivals.discard(USER)
        has_others = any(path not in made and self._record[path].job != self._tag for path in self._recorded_in(unit))
        if USER in rivals or (has_others and rivals & {EARLIER_JOB, LATER_JOB}) or rivals >= {LATER_JOB, ""}:
            return True
        return any(not self._has_place(it, made) and self._has_foreign_file(it, made) for it in numbered)

    def _has_foreign_file(self, path: str, made: dict[str, str]) -> bool:
        if _is_directory(place := self._place(path)):
            return any(self._has_foreign_file(f"{path}/{name}", made) for name in os.listdir(place))
        return not (path in made and _are_equal(made[path], place)) and self._writer(path) not in ("", SAME_JOB)

    def _writer(self, path: str) -> str:
        """Who has given `path` its content. Empty if it is absent."""
        place, known = self._place(path), self._record.get(path)
        if not os.path.lexists(place) or self._obstacle(path):
            return ""
        if (
            not known
            or (known.inherited and path not in self._given)
            or not (os.path.isfile(place) or os.path.islink(place))
        ):
            return USER
        if known.digest != fetched.digest(place):
            return USER
        return SAME_JOB if known.job == self._tag else LATER_JOB if known.order > self._order else EARLIER_JOB

    def _remember(self, path: str, writer: str) -> None:
        """Notes that `path` now has the job's version. Before, it was of `writer`."""
        place, start = self._place(path), self._given.get(path, {}).get("size_bytes", 0)
        if _is_directory(place):
            return
        known, size = self._record.setdefault(path, FetchedFile()), os.lstat(place).st_size
        known.digest, known.job, known.order, known.base = fetched.digest(place), self._tag, self._order, start
        if writer in ("", USER):
            known.inherited = start
        if path not in self._given or (size <= start and not self._is_as_given(path)):
            known.parts = {}
        known.add_part(self._tag, size)

    def _extends(self, place: str, path: str) -> bool:
        """Whether a file begins with the submitted `path`, and was appended to."""
        size = self._given[path]["size_bytes"]
        if not _is_file(place) or os.path.getsize(place) <= size:
            return False
        if not overlaps.shows_appending(path, size, _read_from(place, max(size - 1, 0), 1)):
            return False
        with contextlib.closing(upload.Memory(self._cluster)) as memory:
            return not size or memory.get(fetched.digest(place, size)) == self._given[path]["content"]

    def _append(self, path: str, new: str, writer: str) -> bool:
        """Adds what the job has appended to a file that has grown here, too. Returns whether that rule applies."""
        place, known = self._place(path), self._record.get(path, FetchedFile())
        if not writer or not self._is_appended(new, path):
            return False
        start, is_edited = self._given[path]["size_bytes"], writer == USER
        is_repeated = _are_equal(new, place) and (is_edited or known.order[:1] == self._order[:1])
        if is_repeated and writer not in (USER, SAME_JOB):
            self._say(f"{path} has this job's rows from another run already, so they are not added again")
        if is_repeated or self._is_as_given(path) or (writer == SAME_JOB and known.base is not None):
            return False
        if is_edited and not start and not known.parts:
            return False
        if not self._extends(place, path) or max(map(os.path.getsize, (new, place))) > start + _ADDED_MAX:
            if has_rows := writer == LATER_JOB or (not is_edited and known.base is None):
                self._put_beside(path, new)
            return has_rows
        here, of_job = _read_from(place, start), _read_from(new, start)
        brought = max((max(size - start, 0) for job, size in known.parts.items() if job in self._tags), default=None)
        unexplained = here if is_edited else here[: max(known.inherited - start, 0)]
        missing = overlaps.missing(
            here, of_job, brought, unexplained, not is_edited and known.base == start and not known.inherited
        )
        if missing:
            # A program of the user may still write to an edited file, so that one is not replaced.
            with open(target := place if is_edited else shutil.copy(place, new), "ab") as file:
                file.write(missing)
            _durable.sync(target)
            if not is_edited:
                self._move_in(new, path)
            known.digest, known.base = "" if is_edited else fetched.digest(place), None
            if self._order >= known.order:
                known.job, known.order = self._tag, self._order
            known.add_part(self._tag, start + len(of_job))
            self._record[path] = known
        return missing is not None

    def protect(self, path: str, file: dict[str, Any], new: str, detours: dict[str, str]) -> bool:
        """Moves in a file that the user has named, so that it replaces no edit. Returns whether it has dealt with it."""
        if is_in_repository(path) and os.path.exists(self._place(".git")):
            return True
        if (other := _redirected(path, detours)) != path:
            self._put(other, file, new)
            return True
        place, writer = self._place(path), self._writer(path)
        if self._append(path, new, writer):
            return True
        differs = writer and not _are_equal(new, place)
        is_unchanged = not self._is_changed(path, file)
        is_edited = path in self._given and (writer == USER or is_unchanged) and not self._is_as_given(path)
        if self._obstacle(path) or (is_edited and differs):
            self._put_beside(path, new)
            return True
        if _is_directory(new) or _is_directory(place):
            return False
        if differs and writer == USER and path in self._record and path not in self._given:
            self._displace(path, "was changed here, and you have asked for the job's version")
        self._move_in(new, path)
        if not is_unchanged:
            self._remember(path, writer)
        return True

    def _displace(self, path: str, why: str) -> None:
        place = self._place(path)
        os.replace(place, self._place(other := self._free_name(f"{path}.before-{self._tag}", place)))
        self._note(path, f"{why}; the earlier one is now {other}")

    def _replace_whole(self, path: str, made: dict[str, str]) -> None:
        """Clears a declared path, and says what it has lost."""
        removed: list[str] = []
        moved = self._retire(path, made, removed)
        if removed:
            more = f" and {len(removed) - 1} more" if len(removed) > 1 else ""
            remedy = "fnode job get brings the results of an earlier job back"
            self._say(f"removed {min(removed)}{more}, because the job replaces {path} whole; {remedy}")
        if moved:
            self._say(f"the earlier files of {path} are now in {_REPLACED}/{self._tag}")

    def _retire(self, path: str, made: dict[str, str], removed: list[str]) -> int:
        """Adds the earlier results at a declared path to `removed`, and moves other old files. Returns their number."""
        place, kept = self._place(path), f"{_REPLACED}/{self._tag}/{path}"
        if self._obstacle(path) or self._obstacle(kept) or is_in_repository(path) or not os.path.lexists(place):
            return 0
        if _is_directory(place):
            count = sum(self._retire(f"{path}/{name}", made, removed) for name in os.listdir(place))
            with contextlib.suppress(OSError):
                os.rmdir(place)
            return count
        if self._writer(path) in (SAME_JOB, EARLIER_JOB):
            if path not in made:
                os.remove(place)
                removed.append(path)
            return 0
        old = os.lstat(place)
        if max(old.st_ctime, old.st_mtime) >= self._submitted or (path in made and _are_equal(made[path], place)):
            return 0
        self._move_in(place, self._free_name(kept, place), keeps_mode=True)
        for name in listing.FETCHED_MARK, ".gitignore":
            with contextlib.suppress(FileExistsError), open(self._place(f"{_REPLACED}/{name}"), "xb") as mark:
                mark.write(b"*\n")
        return 1

    def _place(self, path: str) -> str:
        return os.path.join(self.root, *path.split("/"))

    def _obstacle(self, path: str) -> str:
        """The first file or link that is where `path` needs a directory."""
        return next(
            (it for it in _ancestors(path) if os.path.lexists(at := self._place(it)) and not _is_directory(at)), ""
        )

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
        elif self._is_as_given(path) or self._writer(path) in (SAME_JOB, EARLIER_JOB):
            os.remove(place)
        elif self._writer(path) == USER:
            self._note(path, "was changed here, so it stays although the job has removed it")

    def _put(self, path: str, file: dict[str, Any], new: str) -> None:
        place, given, writer = self._place(path), self._given.get(path, {}), self._writer(path)
        is_changed = self._is_changed(path, file)
        if self._obstacle(path):
            self._put_beside(path, new)
        elif (_is_directory(new) and _is_directory(place)) or self._append(path, new, writer):
            pass
        elif (
            writer in (EARLIER_JOB, LATER_JOB)
            and overlaps.is_next_file(self._given, self._made, path)
            and not _are_equal(new, place)
        ):
            self._put_beside(path, new)
        elif (is_equal := _are_equal(new, place)) or self._may_replace(path, new, writer, is_changed):
            if writer == LATER_JOB and not (is_equal or self._is_appended(new, path)):
                self._prevailed.append(path)
            if file["kind"] == "file" and _is_file(place):
                if writer == EARLIER_JOB and not (is_equal or self._is_as_given(path) or self._is_old_file(path)):
                    self._overtaken[path] = self._record[path].job
                mode = os.stat(place).st_mode & 0o777
                changed = mode | (mode & 0o444) >> 2 if file["executable"] else mode & ~0o111
                os.chmod(new, mode if given.get("executable") == file["executable"] else changed)
            self._move_in(new, path)
            if not (is_equal and writer == LATER_JOB):
                self._remember(path, writer)
        elif is_changed and writer == LATER_JOB and not self.is_requested:
            self._superseded.append(path)
        elif not given and writer == USER and self._is_old_file(path):
            self._displace(path, "was not sent, and the job has written its own")
            self._move_in(new, path)
            self._remember(path, writer)
        elif is_changed or (self.is_requested and self._yields(path, writer)):
            self._put_beside(path, new)
        elif self._yields(path, writer):
            self._yielded.append(path)

    def _yields(self, path: str, writer: str) -> bool:
        return writer == EARLIER_JOB and not self._is_appended(self._place(path), path)

    def _may_replace(self, path: str, new: str, writer: str, is_changed: bool) -> bool:
        """The bytes that a job got take nobody's added rows, and only compete with the version of a rival."""
        is_of_rival = path in self._record and self._record[path].job in self._rivals
        if writer in (SAME_JOB, EARLIER_JOB):
            return is_changed or (
                (is_of_rival or writer == SAME_JOB) and not self._is_appended(self._place(path), path)
            )
        if not (writer or is_changed):
            return bool(self._rivals)
        return self._is_as_given(path) and (writer != LATER_JOB or not is_of_rival or self._is_appended(new, path))

    def _is_old_file(self, path: str) -> bool:
        """Whether it is from before the job, and no submitted file whose name differs only in case."""
        old = os.lstat(self._place(path))
        is_old = stat.S_ISREG(old.st_mode) and max(old.st_ctime, old.st_mtime) < self._submitted
        return is_old and path.lower() not in map(str.lower, self._given)

    def _put_beside(self, path: str, new: str) -> None:
        above = self._obstacle(path) or path
        other = self._free_name(f"{above}.fnode-{self._tag}{path[len(above) :]}", new)
        if self._obstacle(other):
            raise NotADirectoryError(f"cannot write {other}; move {self._obstacle(other)} away, and repeat the command")
        self._move_in(new, other)
        self._remember(other, "")
        why = "was changed here" if self._writer(path) in ("", USER) else "is the result of another job"
        why = f"{why} and stays" if os.path.lexists(self._place(above)) else "is gone here and stays away"
        self._note(path, f"{why}; the job's version is {other}")

    def _free_name(self, wanted: str, new: str) -> str:
        names = itertools.chain([wanted], (f"{wanted}-{number}" for number in itertools.count(2)))
        return next(
            it
            for it in names
            if not os.path.lexists(at := self._place(it)) or _are_equal(new, at) or self._writer(it) == SAME_JOB
        )

    def _move_in(self, new: str, path: str, keeps_mode: bool = False) -> None:
        os.makedirs(os.path.dirname(place := self._place(path)), exist_ok=True)
        if _is_directory(place):
            os.rmdir(place)
        elif os.path.lexists(place) and (_is_directory(new) or (os.path.islink(place) and not _system.IS_POSIX)):
            os.remove(place)
        if not os.path.islink(new):
            os.utime(new, (self._now, self._now))
        mover.move(new, place, keeps_mode or _is_file(place))

    def _note(self, path: str, what: str) -> None:
        self.conflicts.append(path)
        self._say(f"{path} {what}")
