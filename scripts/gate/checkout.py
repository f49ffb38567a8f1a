"""Lists the files of the checkout for scripts/lint, also without git."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Iterator


def git(root: Path, *arguments: str) -> list[str] | None:
    """The paths that a command prints. None if it fails, as in an archive."""
    if not shutil.which("git") or not (root / ".git").exists():
        return None
    done = subprocess.run(["git", *arguments], cwd=root, capture_output=True, check=False)
    return None if done.returncode else [os.fsdecode(name) for name in done.stdout.split(b"\0") if name]


def walk(directory: Path, *skipped: str) -> Iterator[str]:
    for folder, folders, names in os.walk(directory):
        folders[:] = sorted(set(folders) - {"__pycache__", *skipped})
        yield from (os.path.join(folder, name) for name in sorted(names))


def files(root: Path) -> list[str]:
    listed = git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    if listed is None:
        listed = [os.path.relpath(path, root) for path in walk(root, ".git", ".venv", "target", "node_modules")]
    return sorted({path for path in listed if os.path.isfile(os.path.join(root, path))})
