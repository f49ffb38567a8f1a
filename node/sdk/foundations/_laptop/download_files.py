"""Downloads files into a temporary directory. The laptop's file system may not allow all names and links of Linux."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import os
import re
import tempfile
from typing import Any, Callable, Iterator, NamedTuple

from .. import _client, _durable, _system
from .._errors import CommandError
from . import listing, upload
from .plans import Say
from .text import printable
from .transport import HttpsTransport

# What Windows does not allow in a name, and the first letter of the names of its devices.
_NOT_ON_WINDOWS = re.compile(
    r'(?i)[<>:"\\|?*\x00-\x1f]|[. ]\Z|^(?=(con|prn|aux|nul|conin\$|conout\$|(com|lpt)[0-9¹²³]) *(\.|\Z)).'
)


class Download(NamedTuple):
    # As this system can write it, with `/` between the names.
    path: str
    # Its entry in the list of the job's files.
    file: dict[str, Any]
    place: str
    # The SHA-256 of a regular file.
    digest: str


def mark_fetched(directory: str) -> None:
    """Keeps a directory out of later bundles."""
    open(os.path.join(directory, listing.FETCHED_MARK), "w").close()


@contextlib.contextmanager
def downloaded(
    transport: HttpsTransport, route: str, files: dict[str, Any], above: str, say: Say
) -> Iterator[tuple[list[Download], int]]:
    """Yields a temporary copy of each file, and their size."""
    with tempfile.TemporaryDirectory(prefix=".fnode-", dir=above) as temporary:
        mark_fetched(temporary)
        made, total, aside = [], 0, os.path.join(temporary, "files")
        with upload.progress("fetching", sum(it.get("size_bytes", 0) for it in files.values())) as advance:
            # Links are made last, so that nothing is written through one.
            for path, file in sorted(files.items(), key=lambda item: (item[1]["kind"] == "link", item[0])):
                place, source = _free_place(aside, path, say), route.format(_client.segment(path))
                digest = ""
                if file["kind"] == "file":
                    digest = transport.repeat(
                        functools.partial(_write, transport, source, place, file["executable"], advance)
                    )
                    total += os.path.getsize(place)
                elif file["kind"] == "empty_directory":
                    os.mkdir(place)
                elif not _link(file["target"], place):
                    say(f"warning: this system refuses the link {path} to {file['target']}; it is left out")
                    continue
                made.append(Download(os.path.relpath(place, aside).replace(os.sep, "/"), file, place, digest))
        _durable.sync_all(download.place for download in made if download.digest)
        yield made, total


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


def _write(
    transport: HttpsTransport, source: str, place: str, is_executable: bool, advance: Callable[[int], None]
) -> str:
    """Returns the SHA-256 of the file."""
    digest = hashlib.sha256()
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | _system.OPEN_FLAGS
    with open(os.open(place, flags, 0o777 if is_executable else 0o666), "wb") as file:
        for piece in _client.Client(transport).download(source):
            advance(file.write(piece))
            digest.update(piece)
    return digest.hexdigest()


def _link(target: str, place: str) -> bool:
    try:
        os.symlink(listing.from_manifest(target).replace("/", os.sep), place)
    except OSError:
        return False
    return True


def set_time(place: str, modified_ns: int) -> None:
    # Only its owner may set the time of a file, and Windows cannot set that of a link.
    with contextlib.suppress(OSError, NotImplementedError):
        os.utime(place, ns=(modified_ns, modified_ns), follow_symlinks=not os.path.islink(place))
