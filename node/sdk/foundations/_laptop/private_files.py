"""Collects what a node needs to tell which files of a directory only their user may read."""

from __future__ import annotations

import os
import pathlib
from typing import Any, Iterator

from .. import _project_file
from . import checkout, listing, text
from .listing import Entry


def facts(root: str, entries: dict[str, Entry], changed: list[str]) -> dict[str, Any]:
    """The fields of a ``LaptopListing`` other than its entries. `changed` are the files in the uncommitted changes."""
    project, repository = os.path.dirname(_project_file.find(root) or ""), _project_file.top_of_repository(root)
    top = pathlib.Path(repository or project or root)
    start = _path_below(str(top), root)
    folders = ["", *(start[: at + 1] for at, letter in enumerate(start) if letter == "/")]
    folders += [f"{start}{path}/" for path, entry in entries.items() if entry.kind == "directory"]
    patterns = {listing.to_manifest(it): "\n".join(map(_text, _files_with_patterns(top, it))) for it in folders}
    tracked = repository and checkout.git(root, "ls-files -z --cached --ignored --exclude-standard")
    git = {
        "start": listing.to_manifest(start),
        "patterns": {folder: lines for folder, lines in patterns.items() if lines.strip()},
        "tracked": (tracked or "").split("\0"),
        "changed": changed,
    }
    return {
        "root": listing.to_manifest(root),
        "git": git,
        "shared": [_project_file.read(root)["shared"], listing.to_manifest(_path_below(project or root, root))],
        "is_home": root == os.path.realpath(os.path.expanduser("~")),
    }


def _files_with_patterns(top: pathlib.Path, folder: str) -> Iterator[pathlib.Path]:
    """The weakest comes first."""
    directory = top / folder
    if not folder:
        named = (checkout.git(str(directory), "config --path core.excludesFile") or "").strip()
        settings = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
        yield directory / (named or os.path.join(settings, "git", "ignore"))
    if (directory / ".git").is_dir():
        yield directory / ".git/info/exclude"
    elif (directory / ".git").is_file():
        yield directory / (checkout.git(str(directory), "rev-parse --git-path info/exclude") or "").strip()
    yield directory / ".gitignore"


def _path_below(top: str, directory: str) -> str:
    """Such as ``src/``. Empty if both are the same."""
    return "".join(name + "/" for name in pathlib.Path(directory).relative_to(top).parts)


def _text(file: pathlib.Path) -> str:
    try:
        data = file.read_bytes() if file.is_file() else b""
    except OSError:
        # Git goes on without such a file, too.
        return ""
    try:
        return text.decode(data)
    except ValueError:
        return data.decode(errors="replace")
