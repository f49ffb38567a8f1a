"""What a command by hand gets besides its files. `node/crates/client/src/submit/desk.rs` does this on a node."""

from __future__ import annotations

import json
import os
import pathlib
import posixpath
import re
from typing import Any

from .. import _system
from . import listing
from .listing import Entry

_SCRIPT_MAX = 1 << 20


def umask() -> int | None:
    if not _system.IS_POSIX:
        return None
    os.umask(own := os.umask(0o077))
    return own


def _text(entry: Entry | None) -> str:
    is_small = entry and entry.kind == "file" and entry.size <= _SCRIPT_MAX
    return (
        pathlib.Path(entry.source).read_text("latin-1") if is_small and entry and isinstance(entry.source, str) else ""
    )


def _scripts(request: dict[str, Any], entries: dict[str, Entry]) -> str:
    """The command, and the files that it names."""
    line = " ".join(request["command"])
    paths = (posixpath.normpath(posixpath.join(request.get("chdir", ""), word)) for word in line.split())
    return "\n".join([line, *(_text(entries.get(path)) for path in paths)])


def add_order_of_times(request: dict[str, Any], entries: dict[str, Entry]) -> None:
    has_rules = any(path.endswith(("akefile", ".mk", ".smk", ".ninja")) for path in entries)
    if has_rules and re.search(r"\b(g?make|snakemake|ninja|cmake)\b", _scripts(request, entries)):
        groups: dict[int, list[str]] = {}
        for path, entry in sorted(entries.items()):
            if entry.kind == "file" and isinstance(entry.source, str):
                groups.setdefault(os.stat(entry.source).st_mtime_ns, []).append(listing.to_manifest(path))
        entries[listing.ORDER_FILE] = Entry.of_text(json.dumps([groups[time] for time in sorted(groups)]))
