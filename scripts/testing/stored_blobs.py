"""Finds the blobs in a data directory without asking its node."""

from __future__ import annotations

import re
from pathlib import Path
from typing import NamedTuple


class StoredBlob(NamedTuple):
    path: Path
    offset: int
    size: int


def stored_blobs(home: Path) -> dict[str, StoredBlob]:
    """By hash. If a blob is in a pack and also a file of its own, the pack counts."""
    found = {}
    for path in sorted(home.glob("blobs/blobs/*/*")):
        try:
            if path.suffix == ".pack":
                for record in re.finditer(rb"fnp1(...\0)(.{32})", path.read_bytes(), re.DOTALL):
                    found[record[2].hex()] = StoredBlob(path, record.end(), int.from_bytes(record[1], "little"))
            elif not path.suffix:
                found[path.name] = StoredBlob(path, 0, path.stat().st_size)
        except FileNotFoundError:
            # The blobs of a pack have moved to a new one.
            return stored_blobs(home)
    return found
