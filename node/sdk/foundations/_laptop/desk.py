"""What a command by hand gets besides its files. `node/crates/client/src/submit/desk.rs` does this on a node."""

from __future__ import annotations

import json
import os
import pathlib
import posixpath
import re
from typing import Any, Iterator

from .. import _system
from .._errors import ConfigurationError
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


def add_repository(root: str, entries: dict[str, Entry]) -> None:
    if not os.path.isdir(repository := os.path.join(root, ".git")):
        raise ConfigurationError(f"--git finds no directory .git in {root}; submit the top of a clone, and use --chdir")
    added = {f".git/{path}": entry for path, entry in listing.list_entries(repository).items()}
    listing.note_privacy(root, added)
    entries.update(added)


def add_order_of_times(request: dict[str, Any], entries: dict[str, Entry]) -> None:
    has_rules = any(path.endswith(("akefile", ".mk", ".smk", ".ninja")) for path in entries)
    if has_rules and re.search(r"\b(g?make|snakemake|ninja|cmake)\b", _scripts(request, entries)):
        groups: dict[int, list[str]] = {}
        for path, entry in sorted(entries.items()):
            if entry.kind == "file" and isinstance(entry.source, str):
                groups.setdefault(os.stat(entry.source).st_mtime_ns, []).append(listing.to_manifest(path))
        entries[listing.ORDER_FILE] = Entry.of_text(json.dumps([groups[time] for time in sorted(groups)]))


def warnings(request: dict[str, Any]) -> Iterator[str]:
    """Names the paths of this machine that the job will miss."""
    for value in (word.rpartition("=")[2] for word in request["command"][1:]):
        if value.startswith(("~/", "/tmp/", os.path.expanduser("~/"))) and not value.startswith(tuple(request["data"])):
            yield f"{value} is a path of this machine, and what the job writes there stays on its node; use a relative one"
