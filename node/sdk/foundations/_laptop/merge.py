"""Lets a node decide where the downloaded files of a job go. ``node/crates/merge/src/laptop.rs`` is the other side."""

from __future__ import annotations

import contextlib
import json
import os
import time
from typing import Any, Sequence

from .. import _client
from .._errors import CommandError, DaemonError
from . import fetched, listing, upload
from .directory import Directory
from .download_files import Download
from .fetched import FetchedFile
from .plans import Say
from .transport import HttpsTransport

# Each level of a directory can take a round.
_ROUNDS_MAX = 200


class Merge:
    def __init__(self, transport: HttpsTransport, job: dict[str, Any], root: str, say: Say) -> None:
        self.root, self._job, self._say = os.path.realpath(root), job, say
        self._transport, self._client = transport, _client.Client(transport)
        self._route = "/jobs/" + _client.segment(job["id"])
        self.is_after_run = False
        self.conflicts: list[str] = []

    def is_submitted_directory(self) -> bool:
        files = self._client.request("GET", self._route + "/bundle")["files"] if self._job.get("bundle") else []
        return any(os.path.lexists(os.path.join(self.root, listing.from_manifest(it["path"]))) for it in files)

    def apply(
        self,
        downloads: Sequence[Download],
        times: dict[str, Any] | None,
        removed: Sequence[str] = (),
        is_named: bool = False,
    ) -> list[str]:
        """Moves the files in. Returns the named ones that may replace whatever is in their way."""
        with contextlib.closing(upload.Memory(self._transport.login.cluster)) as memory:
            directory = Directory(self.root, downloads, memory, self._client)
            with fetched.record_of(self.root) as record:
                files = [directory.described(download) for download in downloads]
                request = {
                    "outputs": {
                        "job": "",
                        "manifest": "",
                        "total_bytes": 0,
                        "files": files,
                        "removed": removed,
                        "times": _by_local_names(times, downloads),
                    },
                    "modes": _json_in(downloads, listing.MODES_FILE),
                    "now_ns": time.time_ns(),
                    "is_named": is_named,
                    "is_after_run": self.is_after_run,
                    "record": {listing.to_manifest(path): directory.recorded(path, record[path]) for path in record},
                }
                plan = self._plan(request, directory)
                directory.apply(plan["changes"])
                for path, file in plan["record"].items():
                    record[listing.from_manifest(path)] = _kept(file, directory.place(path))
        self.conflicts = [listing.from_manifest(path) for path in plan["conflicts"]]
        for note in plan["notes"]:
            self._say(listing.from_manifest(note))
        if plan["errors"]:
            raise CommandError(f"{plan['errors'][0]}; remove the cause and repeat the command")
        return [listing.from_manifest(path) for path in plan["left"]]

    def _plan(self, request: dict[str, Any], directory: Directory) -> dict[str, Any]:
        body = {"job": self._job, "resumed": self._resumed(), "merge": request}
        answers = request["answers"] = []
        for _ in range(_ROUNDS_MAX):
            plan: dict[str, Any] = self._transport.repeat(
                lambda: self._client.request("POST", self._route + "/merges", body)
            )
            if plan["questions"]:
                answers.extend((question, directory.answer(question)) for question in plan["questions"])
            elif directory.is_as_answered(plan["changes"]):
                return plan
            else:
                answers.clear()
        raise CommandError(f"the files in {self.root} keep changing; repeat the command when no program writes to them")

    def _resumed(self) -> list[dict[str, Any]]:
        """The outputs of the jobs that this one continues. Without those of a deleted job, its files count as edits."""
        found, job = [], self._job
        with contextlib.suppress(DaemonError):
            while job.get("resumes"):
                job = self._client.job(job["resumes"])
                found.append(self._client.request("GET", f"/jobs/{_client.segment(job['id'])}/files"))
        return found


def _by_local_names(times: dict[str, Any] | None, downloads: Sequence[Download]) -> dict[str, Any] | None:
    if times is None:
        return None
    paths = times["paths"]
    renamed = {listing.to_manifest(it.path): paths[it.file["path"]] for it in downloads if it.file["path"] in paths}
    return dict(times, paths={**paths, **renamed})


def _json_in(downloads: Sequence[Download], path: str) -> Any:
    for download in downloads:
        if download.path == path:
            with open(download.place, "rb") as file:
                return json.load(file)
    return {}


def _kept(file: dict[str, Any], place: str) -> FetchedFile:
    digest = fetched.digest(place) if file["content"] or file["target"] else ""
    return FetchedFile(digest, file["job"], file["order"], file["base"], file["inherited"], dict(file["parts"]))
