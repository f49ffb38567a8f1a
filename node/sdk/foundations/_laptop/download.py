"""``fnode job get`` on a laptop."""

from __future__ import annotations

import contextlib
import os
import posixpath
from typing import Any, Iterator, Sequence

from .. import _client, _durable
from .._errors import CommandError, RefusedError
from . import listing
from .download_files import downloaded, set_time
from .merge import Merge
from .plans import Say
from .transport import HttpsTransport


def get(transport: HttpsTransport, job: str, paths: Sequence[str], whole: bool, to: str, say: Say) -> dict[str, Any]:
    """Copies files of a job into the directory `to`. They appear there when all of them are complete."""
    client, route = _client.Client(transport), "/jobs/" + _client.segment(job)
    merge, details = None, client.job(job)
    paths = [path.replace("\\", "/") for path in paths]
    top, start = listing.top_around(client, os.path.realpath(os.curdir))
    if paths and start and any(f"{it}/".startswith(f"--chdir={start}/") for it in details["options"]):
        below = [posixpath.normpath(f"{start}/{path}") for path in paths]
        with contextlib.suppress(RefusedError):
            next(pages(client, route, {"path": below[0]}))
            paths, to = below, top if to == os.curdir else to
    if os.path.lexists(to) and not (os.path.isdir(to) and not os.listdir(to)):
        merge = Merge(transport, details, to if paths else _root(to, details), say)
        if not (os.path.isdir(to) and (paths or (not whole and (to == "." or merge.is_submitted_directory())))):
            raise CommandError(f"{to} already exists; choose another directory with --to")
        if not paths:
            return bring_back(transport, details, merge, say)
    files: dict[str, Any] = {}
    attempt = ""
    for path in paths or [""]:
        for page in pages(client, route, {"path": path, "changed": "" if whole else "1"}):
            files.update((file["path"], file) for file in page["files"])
            attempt = page.get("attempt", "")
        if path and not any(
            posixpath.normpath(path) in (it, ".") or it.startswith(posixpath.normpath(path) + "/") for it in files
        ):
            raise CommandError(
                f"job {job} has not written {path}; for the files that it was submitted with, add --submitted"
            )
        if files and not attempt:
            # Unlike the request for a file, this one may wait long for other nodes.
            with contextlib.suppress(RefusedError):
                b"".join(
                    client.download(f"{route}/outputs/fetch?{_client.query({'path': path, 'whole': '1' * whole})}")
                )
    part, query = "directory", "?" + _client.query({"attempt": attempt})
    if not files:
        # The job of a script on a laptop has no directory.
        artifacts = client.request("GET", route + "/artifacts")["artifacts"]
        files = {it["filename"]: {"path": it["filename"], "kind": "file", "executable": False} for it in artifacts}
        part, query = "artifacts", ""
    if not files:
        raise CommandError(f"job {job} has created or changed no files; get the submitted ones with --whole")
    times = None
    with contextlib.suppress(RefusedError):
        times = None if attempt else client.request("GET", route + "/files").get("times")
    return {
        "job": job,
        **_copy(transport, f"{route}/{part}/{{}}{query}", files, times, to, merge, say),
        "attempt": attempt or None,
    }


def get_submitted(transport: HttpsTransport, job: str, paths: Sequence[str], to: str, say: Say) -> dict[str, Any]:
    """Copies the files of a job as they were submitted."""
    client = _client.Client(transport)
    route = f"/jobs/{_client.segment(job)}/bundle"
    merge = None
    if os.path.lexists(to) and not (os.path.isdir(to) and not os.listdir(to)):
        if not (paths and os.path.isdir(to)):
            raise CommandError(f"{to} already exists; choose another directory with --to")
        merge = Merge(transport, client.job(job), to, say)
    sent = client.request("GET", route)["files"]
    files: dict[str, Any] = {}
    for path in [os.path.normpath(path).replace("\\", "/") for path in paths] or ["."]:
        found = {it["path"]: it for it in sent if path == "." or f"{it['path']}/".startswith(f"{path}/")}
        if not found:
            raise CommandError(f"job {job} was submitted without {path}; name no PATH to get all files")
        files.update(found)
    return {"job": job, **_copy(transport, route + "/{}", files, None, to, merge, say), "attempt": None}


def _copy(
    transport: HttpsTransport,
    route: str,
    files: dict[str, Any],
    times: dict[str, Any] | None,
    to: str,
    merge: Merge | None,
    say: Say,
) -> dict[str, Any]:
    above = to if os.path.isdir(to) else os.path.dirname(os.path.abspath(to))
    os.makedirs(above, exist_ok=True)
    with downloaded(transport, route, files, above, say) as (made, total):
        left = set(merge.apply(made, times, is_named=True)) if merge else None
        dated = times["paths"] if times else {}
        for path, file, place, _ in made:
            if left is not None and path not in left:
                continue
            target = os.path.join(to, *path.split("/"))
            os.makedirs(os.path.dirname(target), exist_ok=True)
            if not (os.path.isdir(target) and os.path.isdir(place) and not os.path.islink(place)):
                os.replace(place, target)
            if file["path"] in dated:
                set_time(target, dated[file["path"]])
        for folder in (
            ()
            if merge
            else {it.path[:at] for it in made for at, letter in enumerate(it.path) if letter == "/"} & dated.keys()
        ):
            set_time(os.path.join(to, *folder.split("/")), dated[folder])
        _durable.sync_names(to, (download.path for download in made))
    _durable.sync(above)
    return {"dir": to, "files": len(made), "total_bytes": total}


def bring_back(transport: HttpsTransport, job: dict[str, Any], merge: Merge, say: Say) -> dict[str, Any]:
    """Applies the changes of a job to the directory that was submitted."""
    if "ending" not in job:
        raise CommandError(
            f"job {job['id']} has not ended, or is an array; name a PATH, or choose a new directory with --to"
        )
    client, route = _client.Client(transport), "/jobs/" + _client.segment(job["id"])
    listed = client.request("GET", route + "/files")
    files = {it["path"]: it for it in listed["files"]}
    if files:
        b"".join(client.download(route + "/outputs/fetch"))
        # Only this list has the time of the newest submitted file.
        listed["times"] = client.request("GET", route + "/outputs").get("times")
    with downloaded(transport, route + "/files/{}", files, merge.root, say) as (made, total):
        merge.apply(made, listed.get("times"), listed.get("removed", []))
    _durable.sync(merge.root)
    counts = {
        "files": sum(path != listing.MODES_FILE and ".git" not in path.lower().split("/") for path in files),
        "total_bytes": total,
        "removed": listed.get("removed", []),
    }
    return {"job": job["id"], "dir": merge.root, **counts, "attempt": None, "conflicts": merge.conflicts}


def _root(to: str, job: dict[str, Any]) -> str:
    """The user may stand where the command has started."""
    below = "".join(os.path.normpath(it.partition("=")[2]) for it in job["options"] if it.startswith("--chdir="))
    full = os.path.realpath(to)
    return full[: -len(below)] if below and full.endswith(os.sep + below) and not os.path.isdir(f"{to}/{below}") else to


def pages(client: _client.Client, route: str, filters: dict[str, str]) -> Iterator[dict[str, Any]]:
    """The list of the files of the job at `route`."""
    page = {"next": ""}
    while "next" in page:
        page = client.request("GET", f"{route}/directory?{_client.query(dict(filters, after=page['next']))}")
        yield page
