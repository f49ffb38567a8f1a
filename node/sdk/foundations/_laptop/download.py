"""``fnode job get`` on a laptop. Its file system may not allow all names and links of Linux."""

from __future__ import annotations

import contextlib
import functools
import os
import re
import tempfile
from typing import Any, Iterator, Sequence

from .. import _client, _system
from .._errors import CommandError, RefusedError
from . import listing
from .plans import Say
from .text import printable
from .transport import HttpsTransport

# What Windows does not allow in a name, and the first letter of the names of its devices.
_NOT_ON_WINDOWS = re.compile(
    r'(?i)[<>:"\\|?*\x00-\x1f]|[. ]\Z|^(?=(con|prn|aux|nul|conin\$|conout\$|(com|lpt)[0-9¹²³]) *(\.|\Z)).'
)


def get(transport: HttpsTransport, job: str, paths: Sequence[str], whole: bool, to: str, say: Say) -> dict[str, Any]:
    """Copies files of a job into the directory `to`. They appear there when all of them are complete."""
    if os.path.lexists(to) and not (os.path.isdir(to) and (paths or not os.listdir(to))):
        raise CommandError(f"{to} already exists; choose another directory with --to")
    client, route = _client.Client(transport), "/jobs/" + _client.segment(job)
    files: dict[str, Any] = {}
    attempt = ""
    for path in [path.replace("\\", "/") for path in paths] or [""]:
        for page in pages(client, route, {"path": path, "changed": "" if whole or paths else "1"}):
            files.update((file["path"], file) for file in page["files"])
            attempt = page.get("attempt", "")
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
        files = {it["filename"]: {"kind": "file", "executable": False} for it in artifacts}
        part, query = "artifacts", ""
    if not files:
        raise CommandError(f"job {job} has created or changed no files; get the submitted ones with --whole")
    above = to if os.path.isdir(to) else os.path.dirname(os.path.abspath(to))
    os.makedirs(above, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".fnode-", dir=above) as aside:
        made, total = [], 0
        # Links are made last, so that nothing is written through one.
        for path, file in sorted(files.items(), key=lambda item: (item[1]["kind"] == "link", item[0])):
            place = _free_place(aside, path, say)
            if file["kind"] == "file":
                source = f"{route}/{part}/{_client.segment(path)}{query}"
                total += transport.repeat(functools.partial(_write, client, source, place, file["executable"]))
            elif file["kind"] == "empty_directory":
                os.mkdir(place)
            elif not _link(file["target"], place):
                say(f"warning: this system refuses the link {path} to {file['target']}; it is left out")
                continue
            made.append(place)
        for place in made:
            target = os.path.join(to, os.path.relpath(place, aside))
            os.makedirs(os.path.dirname(target), exist_ok=True)
            if not (os.path.isdir(target) and os.path.isdir(place) and not os.path.islink(place)):
                os.replace(place, target)
    return {"job": job, "dir": to, "files": len(made), "total_bytes": total, "attempt": attempt or None}


def pages(client: _client.Client, route: str, filters: dict[str, str]) -> Iterator[dict[str, Any]]:
    """The list of the files of the job at `route`."""
    page = {"next": ""}
    while "next" in page:
        page = client.request("GET", f"{route}/directory?{_client.query(dict(filters, after=page['next']))}")
        yield page


def _free_place(root: str, path: str, say: Say) -> str:
    """A path below `root` that does not exist yet. Creates its directories, and says if it has other names."""
    wanted, place = listing.from_manifest(path).split("/"), root
    for index, name in enumerate(wanted, 1):
        if name in ("", ".", ".."):
            raise CommandError(f"the node has sent the invalid path {printable(path)}")
        if not _system.IS_POSIX:
            name = _NOT_ON_WINDOWS.sub(lambda found: f"%{ord(found[0]):02X}", name)
        place = os.path.join(place, name)
        # The names of macOS and Windows ignore case, so another file may have this one.
        while os.path.lexists(place) and (index == len(wanted) or os.path.islink(place) or not os.path.isdir(place)):
            stem, ending = os.path.splitext(place)
            place = f"{stem}~{ending}"
    os.makedirs(os.path.dirname(place), exist_ok=True)
    if place != os.path.join(root, *wanted):
        say(f"warning: this system cannot have the name {printable(path)}; it is {printable(place[len(root) + 1 :])}")
    return place


def _write(client: _client.Client, source: str, place: str, is_executable: bool) -> int:
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | _system.OPEN_FLAGS
    with open(os.open(place, flags, 0o777 if is_executable else 0o666), "wb") as file:
        return sum(map(file.write, client.download(source)))


def _link(target: str, place: str) -> bool:
    try:
        os.symlink(listing.from_manifest(target).replace("/", os.sep), place)
    except OSError:
        return False
    return True
