"""Sends the variables of this process to a node, which keeps them privately for the user's jobs.

The node decides which of them describe the machine. ``node/crates/client/src/submit/variables.rs`` does the same for the
command line.
"""

from __future__ import annotations

import os
import re
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Any

from . import _config, _project_file
from ._errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from ._client import Client

# In a job, it lists the variables that are for this job alone.
_SET_BY_NODE = "FNODE_SET_BY_NODE"


def add_to(client: Client, request: dict[str, Any], directory: str, files: Collection[str]) -> None:
    """Gives a ``SubmitRequest`` the variables of this process. `files` are the paths that it gets of `directory`."""
    choice = request.pop("shell_choice", {})
    named = set(choice.get("named", ()))
    for name in sorted(named - os.environ.keys()):
        raise ConfigurationError(f"--env {name}: no such variable is set here; set it, or write KEY=VALUE")
    for_build = {name for name, value in request.get("build_env", {}).items() if value == "$" + name}
    named |= (for_build & os.environ.keys()) - request["env"].keys()
    variables = {name: os.environ[name] for name in named} if choice.get("has_no_others") else dict(os.environ)
    body = _request(variables, named, directory)
    body["user"] = request.get("user", "")
    if not files:
        body["directories"] = []
    body["unsent"] = [path for root in body["directories"] for path in _left_behind(body["variables"], root, files)]
    request["shell"] = [client.request("POST", "/shells", body)]


def changes(client: Client, before: Mapping[str, str]) -> dict[str, Any] | None:
    """Stores the variables that this process has set since it had `before`. None if there are none."""
    changed = {name: value for name, value in os.environ.items() if before.get(name) != value}
    if not changed:
        return None
    changed[_SET_BY_NODE] = os.environ.get(_SET_BY_NODE, "")
    shell: dict[str, Any] = client.request("POST", "/shells", {**_request(changed, (), os.curdir), "is_change": True})
    return shell if shell.get("replaces") else None


def at_start() -> dict[str, str]:
    """The variables with which this process of a job was started."""
    with open("/proc/self/environ", "rb") as file:
        entries = [os.fsdecode(entry).partition("=") for entry in file.read().split(b"\0")]
    return {name: value for name, _, value in entries}


def _request(variables: Mapping[str, str], named: Collection[str], directory: str) -> dict[str, Any]:
    """The ``ShellRequest``."""
    settings = _project_file.read(directory)
    withheld = [*settings["withhold"], *_withheld_by_user()]
    for text in withheld:
        if any(letter.isspace() or letter in ",;$=" for letter in text):
            raise ConfigurationError(
                f"withhold: {text!r} is no name of a variable; list each name by itself, without $"
            )
    roots = {os.path.realpath(directory), os.path.abspath(directory)}
    sent = {}
    for name, value in variables.items():
        if name not in named and any(fnmatchcase(name, pattern) for pattern in withheld):
            continue
        if re.search("[\ud800-\udfff]", name + value):
            remedy = "unset it, or list it under withhold in fnode.toml"
            raise ConfigurationError(f"the variable {ascii(name)[1:-1]} is not UTF-8, so no job can get it; {remedy}")
        sent[name] = _with_slashes(value, roots)
    # Every job has this package, in the version of its node.
    path = [part for part in sent.pop("PYTHONPATH", "").split(os.pathsep) if not _has_this_package(part)]
    if any(path):
        sent["PYTHONPATH"] = ":".join(path)
    directories = sorted(_with_slashes(root, roots) for root in roots)
    return {"variables": sent, "named": sorted(named), "shown": settings["variables"], "directories": directories}


def _left_behind(variables: Mapping[str, str], root: str, files: Collection[str]) -> Iterator[str]:
    """The paths in the values that exist in the directory `root`, and that are not among its `files`."""
    for inside in re.findall(re.escape(root) + "/([^:\0]+)", "\0".join(variables.values())):
        start = inside.rstrip("/") + "/"
        if os.path.exists(f"{root}/{inside}") and not any(f"{path}/".startswith(start) for path in files):
            yield f"{root}/{inside}"


def _withheld_by_user() -> list[str]:
    texts = [os.environ.get("FOUNDATIONS_WITHHOLD", "")]
    for base in os.curdir, _config.foundations_home():
        path = os.path.join(base, "config", "execution", "default.config.yaml")
        if os.path.isfile(path):
            from . import _program

            value = _program.request("read-config", path).get("withhold") or []
            texts += value if isinstance(value, list) else [value]
    if not all(isinstance(text, str) for text in texts):
        raise ConfigurationError("the setting `withhold` has a value that is no text; write names in quotes")
    return re.split("[, ]", " ".join(texts))


def _with_slashes(value: str, roots: Collection[str]) -> str:
    """A path of Windows that leads into the submitted directory must work on a node."""
    return value.replace(os.sep, "/") if any(root in value for root in roots) else value


def _has_this_package(directory: str) -> bool:
    return os.path.isabs(directory) and os.path.isfile(os.path.join(directory, "foundations", "__init__.py"))
