"""What git knows about a submitted directory, as in ``node/crates/client/src/directory/checkout.rs``. Without git, it is missing."""

from __future__ import annotations

import os
import pathlib
import re
import subprocess
from typing import Any

from .. import _client
from . import listing
from .listing import Entry

DIFF_FILE = ".fnode.diff"
_DESCRIPTION_FILE = ".fnode.describe"
_DIFF_MAX = 256 << 10
_LEFT_OUT = "# fnode: too large for this diff: "
_NAMED_MAX = 200
# The changes of larger files are not computed if git is too slow with them.
_HUGE_FILE = 8 << 20
_TEXT_MAX = 1024
_GIT_MAX_S = 10
_DIFF = "diff --no-ext-diff --no-textconv --no-color --no-renames --binary --src-prefix=a/ --dst-prefix=b/ --relative"
# Build tools that take the version of a project from its tags.
_VERSION_TOOLS = re.compile(b"scm|vcs|dynamic-versioning|dunamai|pbr|versioningit")


def add_checkout(
    client: _client.Client, root: str, entries: dict[str, Entry]
) -> tuple[dict[str, Any] | None, list[str]]:
    """Adds the files that describe the checkout to `entries`.

    Returns a ``CheckoutInfo`` without content ids, and the files whose changes it has.
    """
    here = pathlib.Path(root)
    if not any((above / ".git").exists() for above in (here, *here.parents)):
        return None, []
    head = git(root, "rev-parse HEAD --abbrev-ref HEAD")
    if not head:
        return None, []
    commit, _, branch = head.strip().partition("\n")
    untracked = git(root, "ls-files -z --others --exclude-standard")
    diff, huge = _changes(root)
    lines = (git(root, r"config --get-regexp ^(remote\.origin\.url|user\.name|user\.email)$") or "").splitlines()
    settings = {name: value for name, _, value in (line.partition(" ") for line in lines)}
    author = settings.get("user.name", "") + (f" <{settings['user.email']}>" if settings.get("user.email") else "")
    # All users of the cluster can see the remote, so it loses its user, password and query.
    remote = re.sub(r"(?s)://(?:[^/?#]*@)?([^?#]*).*", r"://\1", settings.get("remote.origin.url", ""))
    texts = {"commit": commit, "branch": "" if branch == "HEAD" else branch, "remote": remote, "author": author}
    info: dict[str, Any] = {name: _bounded(text) for name, text in texts.items()}
    sections = _sections_of_bundle(client, root, entries, diff or "")
    changes = _joined(list(sections.values()), [path for path in huge if path in entries])
    is_unknown = diff is None or untracked is None
    info["is_dirty"] = is_unknown or bool(changes) or any(path in entries for path in (untracked or "").split("\0"))
    if changes:
        entries[DIFF_FILE] = Entry.of_text(changes)
        info["diff"] = {"size": entries[DIFF_FILE].size, "is_cut": changes.startswith(_LEFT_OUT)}
    builds = (entry for path, entry in entries.items() if path.rpartition("/")[2] in ("pyproject.toml", "setup.py"))
    if any(entry.source and _VERSION_TOOLS.search(pathlib.Path(str(entry.source)).read_bytes()) for entry in builds):
        described = git(root, "describe --tags --long --abbrev=40 --match *[0-9]*")
        count = "" if described else (git(root, "rev-list --count HEAD") or "0").strip()
        entries[_DESCRIPTION_FILE] = Entry.of_text(described or f"0.0-{count}-g{commit}\n")
    return info, [*sections, *huge]


def _changes(root: str) -> tuple[str | None, list[str]]:
    """The output of ``git diff``, and the changed files that it lacks because they are huge."""
    diff = git(root, _DIFF + " HEAD -- .")
    if diff is not None:
        return diff, []
    changed = (git(root, "diff --name-only -z --no-renames --relative HEAD -- .") or "").split("\0")
    files = {path: pathlib.Path(root, path) for path in changed}
    huge = [path for path, file in files.items() if file.is_file() and file.stat().st_size > _HUGE_FILE]
    excluded = [f":(exclude,literal){path}" for path in huge]
    return (git(root, _DIFF + " HEAD -- .", *excluded) if huge else None), huge


def _joined(sections: list[str], huge: list[str]) -> str:
    """Leaves out the largest files until the rest fits, and names them, as ``large_diff.rs`` does."""
    kept, size = set(), 0
    for length, at in sorted((len(section.encode()), at) for at, section in enumerate(sections)):
        size += length
        if size <= _DIFF_MAX:
            kept.add(at)
    heads = (re.match(r"diff --git a/(.*) b/\1\n", section) for at, section in enumerate(sections) if at not in kept)
    missing = [head[1] for head in heads if head is not None] + huge
    notes = "".join(f"{_LEFT_OUT}{path}\n" for path in missing[:_NAMED_MAX])
    return notes + "".join(sections[at] for at in sorted(kept))


def _sections_of_bundle(client: _client.Client, root: str, entries: dict[str, Entry], diff: str) -> dict[str, str]:
    """The changes of each file of the bundle, and of each deleted one that would be in it."""
    parts = re.split("(?m)^(?=diff --git )", diff)
    heads = [it for it in (re.match(r"diff --git a/(.*) b/\1\n(deleted file mode)?", part) for part in parts) if it]
    deleted = listing.not_ignored(client, root, [head[1] for head in heads if head[2]])
    sections: dict[str, str] = {}
    for head in heads:
        if head[1] in (deleted if head[2] else entries):
            sections[head[1]] = sections.get(head[1], "") + head.string
    return sections


def _bounded(text: str) -> str:
    return re.sub("[\0-\x1f\x7f-\x9f]", "", text.strip()).encode()[:_TEXT_MAX].decode(errors="ignore")


def git(root: str, words: str, *paths: str) -> str | None:
    """``None`` if git is missing or fails."""
    # Git must not write files, ask questions or run helper programs of the repository.
    command = f"git -c core.fsmonitor=false -c core.quotepath=off -c diff.autoRefreshIndex=false {words}".split()
    variables = dict(os.environ, GIT_OPTIONAL_LOCKS="0", GIT_TERMINAL_PROMPT="0")
    try:
        done = subprocess.run(
            [*command, *paths],
            cwd=root,
            env=variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_GIT_MAX_S,
            check=True,
        )
    except (OSError, subprocess.SubprocessError):
        return None
    return done.stdout.decode(errors="replace")
