"""Recognizes the clones of a git repository, as ``node/crates/local/src/repository.rs`` does."""

from __future__ import annotations

import os
import re
from contextlib import suppress

from . import _project_file

# Maximum number of addresses, and of first commits.
_MARKS_MAX = 4
_GIT_MAX_S = 10


class Repository:
    """A git repository. All its worktrees are the same one."""

    def __init__(self, top: str) -> None:
        self._top = top
        self._git = _common_directory(top)

    @classmethod
    def around(cls, directory: str) -> Repository | None:
        top = _project_file.top_of_repository(directory)
        return None if top is None else cls(top)

    def name(self) -> str:
        """The name of its top directory. A further worktree has that of the first."""
        return re.sub(r"\.git$", "", os.path.basename(self._place()))

    def marks(self) -> list[str]:
        """Its place, the addresses of its remotes, and its first commits."""
        addresses = [self._place(), *self._remotes()[:_MARKS_MAX]]
        commits = ["commit:" + commit for commit in self._first_commits()[:_MARKS_MAX]]
        return [_address_mark(address) for address in addresses] + commits

    def outer_marks(self) -> list[str]:
        """If it is a submodule: the marks of the repositories around it."""
        outer = self.around(os.path.dirname(self._top))
        if outer is None or not self._git.startswith(os.path.join(outer._git, "modules", "")):
            return []
        return outer.marks() + outer.outer_marks()

    def _place(self) -> str:
        if not os.path.isfile(os.path.join(_own_directory(self._top), "commondir")):
            return self._top
        parent, name = os.path.split(self._git)
        return parent if name.startswith(".") else self._git

    def _remotes(self) -> list[str]:
        addresses, is_remote = [], False
        for line in map(str.strip, _read(os.path.join(self._git, "config")).splitlines()):
            key, _, value = line.partition("=")
            if line.startswith("["):
                is_remote = line.startswith("[remote ")
            elif is_remote and key.strip() == "url":
                addresses.append(value.strip().strip('"'))
        return addresses

    def _first_commits(self) -> list[str]:
        """Git reads the whole history to find them, so they are remembered for each clone."""
        oldest = _read(os.path.join(self._git, "shallow")).split()
        if oldest:
            return oldest
        try:
            settings = os.stat(os.path.join(self._git, "config"))
        except OSError:
            return []
        caches = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
        name = f"{settings.st_dev}-{settings.st_ino}-{settings.st_mtime_ns}"
        path = os.path.join(caches, "fnode", "first-commits", name)
        commits = _read(path).split()
        if not commits:
            commits = self._ask_git()
            _remember(path, commits)
        return commits

    def _ask_git(self) -> list[str]:
        import subprocess

        command = ["git", "rev-list", "--max-parents=0", "HEAD", "--"]
        try:
            done = subprocess.run(
                command, cwd=self._top, stdin=subprocess.DEVNULL, capture_output=True, timeout=_GIT_MAX_S, check=True
            )
        except (OSError, subprocess.SubprocessError):
            # Git is missing, or the repository has no commit yet.
            return []
        return done.stdout.decode().split()


def _own_directory(top: str) -> str:
    """In a further worktree and in a submodule, ``.git`` is a file that names the directory."""
    git = os.path.join(top, ".git")
    named = _read(git).strip()
    return os.path.join(top, named[len("gitdir: ") :]) if named.startswith("gitdir: ") else git


def _common_directory(top: str) -> str:
    own = _own_directory(top)
    return os.path.realpath(os.path.join(own, _read(os.path.join(own, "commondir")).strip()))


def _address_mark(address: str) -> str:
    """The same text for all ways to write an address. It has no user and no password."""
    scheme, has_scheme, rest = address.partition("://")
    if not has_scheme:
        rest = address
    is_local = scheme == "file" if has_scheme else ":" not in re.split(r"[/\\]", address)[0][2:]
    if not is_local:
        host, slash, path = rest.partition("/")
        host, _, after_colon = host.rpartition("@")[2].partition(":")
        path = path if has_scheme else after_colon + slash + path
        rest = f"{host.lower()}/{path.partition('?')[0].lstrip('/')}"
    rest = re.sub(r"\.git$", "", rest.rstrip("/."))
    return ("path:" if is_local else "remote:") + rest.rstrip("/")


def _remember(path: str, commits: list[str]) -> None:
    from ._atomic_file import atomic_file

    # Without the file, git is asked again.
    with suppress(OSError):
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with atomic_file(path) as file:
            file.write("\n".join(commits).encode())


def _read(path: str) -> str:
    """Empty if there is no such file."""
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read()
    except OSError:
        return ""
