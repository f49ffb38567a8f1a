"""The runtime information of a job: Python, its packages and, for a script or notebook of a user, the state of its git
checkout.

It is collected at the end of the process, because this takes some milliseconds. The time for git is limited.
"""

from __future__ import annotations

import os
import sys
from time import monotonic

from .._system import IS_POSIX

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Optional, Tuple

# Maximum time in seconds for all calls of git together.
_GIT_MAX_S = 1.0
_DIFF = "diff --no-ext-diff --no-textconv --no-color --no-renames --src-prefix=a/ --dst-prefix=b/ HEAD"
# Maximum length of the recorded diff in characters. All runtime information must fit into a line of 64 KiB.
DIFF_MAX = 40 << 10
# Maximum number of bytes that are read from git. A character has at most four bytes.
_OUTPUT_MAX = 4 * DIFF_MAX
_PACKAGES_MAX = 1000
_ARGUMENTS_MAX = 100
_ARGUMENT_LENGTH_MAX = 1024

# For the directories of a server for warm starts: the time of their last change, and their packages.
_remembered: Dict[str, Tuple[Optional[int], Dict[str, str]]] = {}


def collect(with_git: bool) -> Dict[str, Any]:
    """Python's version and implementation, the installed packages and the arguments of the program.

    :param with_git: add the state of the git checkout that contains the working directory.
    """
    info: Dict[str, Any] = {
        "python_version": sys.version.split()[0],
        "python_implementation": sys.implementation.name,
        "packages": packages(),
        "argv": [argument[:_ARGUMENT_LENGTH_MAX] for argument in sys.argv[:_ARGUMENTS_MAX]],
    }
    if with_git:
        info.update(git_state(os.getcwd() if os.path.isdir(os.curdir) else "/"))
    return info


def packages() -> List[str]:
    """The installed packages as ``name==version``.

    Names and versions come from the names of the metadata directories. Reading the metadata files would take a second.
    """
    found: Dict[str, str] = {}
    # Python imports the first one on the path.
    for folder in reversed(sys.path):
        changed, known = _remembered.get(folder, (None, {}))
        found.update(known if changed is not None and changed == _change_time(folder) else _packages_in(folder))
    return [found[name] for name in sorted(found)[:_PACKAGES_MAX]]


def remember_packages() -> None:
    """Lists the packages once in a server for warm starts, so that its jobs need not."""
    for folder in filter(os.path.isabs, sys.path):
        _remembered[folder] = (_change_time(folder), _packages_in(folder))


def _packages_in(folder: str) -> Dict[str, str]:
    try:
        names = os.listdir(folder or os.curdir)
    except OSError:
        return {}
    found: Dict[str, str] = {}
    for name in names:
        parts = name.rpartition(".")[0].split("-") if name.endswith((".dist-info", ".egg-info")) else []
        if len(parts) >= 2:
            package = parts[0].replace("_", "-").lower()
            found.setdefault(package, "{}=={}".format(package, parts[1]))
    return found


def _change_time(folder: str) -> Optional[int]:
    try:
        return os.stat(folder).st_mtime_ns
    except OSError:
        return None


def git_state(directory: str) -> Dict[str, Any]:
    """Commit, branch, remote and uncommitted changes of the git checkout that contains `directory`, if there is one."""
    if not _is_in_checkout(directory):
        return {}
    deadline = monotonic() + _GIT_MAX_S
    commit = _run_git(directory, deadline, "rev-parse", "HEAD")
    if not commit:
        return {}
    state: Dict[str, Any] = {"git_commit": commit}
    branch = _run_git(directory, deadline, "rev-parse", "--abbrev-ref", "HEAD")
    remote = _run_git(directory, deadline, "config", "--get", "remote.origin.url")
    whole_diff = _run_git(directory, deadline, *_DIFF.split()) or ""
    diff = _without_closed_files(whole_diff, directory)
    if branch and branch != "HEAD":
        state["git_branch"] = branch
    if remote:
        state["git_remote"] = without_password(remote)
    if diff:
        state["git_diff"] = diff[:DIFF_MAX]
        state["git_diff_truncated"] = len(diff) > DIFF_MAX or diff != whole_diff
    return state


def _without_closed_files(diff: str, directory: str) -> str:
    """Leaves out the changes of files that other accounts may not read, because all readers of a job see its record."""
    if not diff or not IS_POSIX:
        return diff
    import re

    from .._project_file import top_of_repository

    top = top_of_repository(directory) or directory
    kept = []
    for section in re.split("(?m)^(?=diff --git )", diff):
        head = re.match(r"diff --git a/(.*) b/\1\n", section)
        if head is not None and not _is_closed(top, head[1]):
            kept.append(section)
    return "".join(kept)


def _is_closed(top: str, path: str) -> bool:
    place = top
    for name in path.split("/"):
        place = os.path.join(place, name)
        if os.path.exists(place) and not os.stat(place).st_mode & (0o001 if os.path.isdir(place) else 0o004):
            return True
    return False


def without_password(remote: str) -> str:
    """Removes user and password from a URL, because the whole cluster can read the record of a job."""
    scheme, separator, rest = remote.partition("://")
    if not separator:
        return remote
    host, slash, path = rest.partition("/")
    return scheme + separator + host.rpartition("@")[2] + slash + path


def _is_in_checkout(directory: str) -> bool:
    while True:
        if os.path.exists(os.path.join(directory, ".git")):
            return True
        parent = os.path.dirname(directory)
        if parent == directory:
            return False
        directory = parent


def _run_git(directory: str, deadline: float, *arguments: str) -> Optional[str]:
    """The start of git's output, or None if git fails or does not finish before `deadline`."""
    import subprocess

    try:
        process = subprocess.Popen(
            # Otherwise `git diff` locks the index, and the lock stays if git is killed.
            ["git", "-c", "diff.autoRefreshIndex=false", "-c", "core.quotepath=off", *arguments],
            cwd=directory,
            env=dict(os.environ, GIT_OPTIONAL_LOCKS="0", GIT_TERMINAL_PROMPT="0"),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
    except OSError:
        return None
    assert process.stdout is not None
    with process.stdout:
        output = _read_output(process.stdout.fileno(), deadline)
    is_truncated = output is not None and len(output) > _OUTPUT_MAX
    if output is None or is_truncated:
        process.kill()
    code = process.wait()
    if output is None or (code != 0 and not is_truncated):
        return None
    return output.decode("utf-8", "replace").rstrip("\n")


def _read_output(descriptor: int, deadline: float) -> Optional[bytes]:
    """Reads to the end or a little more than `_OUTPUT_MAX` bytes. None if this takes longer than until `deadline`."""
    from select import select

    output = b""
    while len(output) <= _OUTPUT_MAX:
        remaining = deadline - monotonic()
        # Windows cannot wait for a pipe with a time limit.
        if remaining <= 0 or (IS_POSIX and not select([descriptor], [], [], remaining)[0]):
            return None
        piece = os.read(descriptor, 1 << 16)
        if not piece:
            break
        output += piece
    return output
