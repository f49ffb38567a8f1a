"""What fetches have put into a directory, as in `node/crates/merge/src/record.rs`."""

from __future__ import annotations

import contextlib
import dataclasses
import hashlib
import json
import os
import sqlite3
from typing import Iterable, Iterator

from .. import _home

_LINK = "link to "
_TURN_MAX_S = 3600


@dataclasses.dataclass
class FetchedFile:
    """The fields are those of the type in Rust. `digest` is empty if the file has edits."""

    digest: str = ""
    job: str = ""
    order: list[int] = dataclasses.field(default_factory=list)
    base: int | None = None
    inherited: int = 0
    parts: dict[str, int] = dataclasses.field(default_factory=dict)

    @property
    def target(self) -> str:
        """Empty unless it is a link."""
        return self.digest[len(_LINK) :] if self.digest.startswith(_LINK) else ""


def digest(place: str, size: int | None = None) -> str:
    """The SHA-256 of a file or of its first `size` bytes, or the target of a link."""
    if os.path.islink(place):
        return _LINK + os.readlink(place)
    found, left = hashlib.sha256(), os.path.getsize(place) if size is None else size
    with open(place, "rb") as file:
        while piece := file.read(min(left, 1 << 20)):
            found.update(piece)
            left -= len(piece)
    return found.hexdigest()


def among(root: str, paths: Iterable[str]) -> dict[str, str]:
    """The `paths` that still are as they were fetched, each with the start of its job's id."""
    found = {}
    with record_of(root) as record:
        for path in record.keys() & paths:
            file, place = record[path], os.path.join(root, path)
            if os.path.isfile(place) and file.digest == digest(place):
                time, index = f"{file.order[1]:012x}", file.job.partition(".")[2]
                found[path] = f"{time[:8]}-{time[8:]}" + (f"/{index}" if index else "")
    return found


@contextlib.contextmanager
def record_of(root: str) -> Iterator[dict[str, FetchedFile]]:
    """Waits for other fetches into `root`, and saves the changes afterwards. Without a record, all files are edits."""
    name = hashlib.sha256(os.fsencode(root)).hexdigest()[:32] + ".fetched-1"
    files: dict[str, FetchedFile] = {}
    database = None
    with contextlib.suppress(OSError, sqlite3.Error):
        os.makedirs(_home.laptop_cache(), mode=0o700, exist_ok=True)
        database = sqlite3.connect(os.path.join(_home.laptop_cache(), name), _TURN_MAX_S, isolation_level=None)
        database.execute("BEGIN IMMEDIATE")
        database.execute("CREATE TABLE IF NOT EXISTS record (id INTEGER PRIMARY KEY, files TEXT)")
        for (text,) in database.execute("SELECT files FROM record"):
            files = {path: FetchedFile(**file) for path, file in json.loads(text).items()}
    try:
        yield files
        kept = {path: vars(file) for path, file in files.items() if os.path.lexists(os.path.join(root, path))}
        if database is not None:
            with contextlib.suppress(sqlite3.Error):
                database.execute("REPLACE INTO record VALUES (1, ?)", [json.dumps(kept)])
                database.execute("COMMIT")
    finally:
        if database is not None:
            database.close()
