"""Stores the large values of calls as versions of a dataset, which each node fetches once and its jobs share."""

from __future__ import annotations

import hashlib
import os
import shutil
import tempfile
import threading
import time
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, BinaryIO, Callable, Dict, Iterable, Set, cast

from .. import _client, _console, _program
from .._atomic_file import open_private
from .._cache.storage.container import Container
from .._errors import DaemonError
from .._jobs.deployment import _retry
from .._sweeps import shipping

# Time in seconds after which a version that no call needs is removed.
_IDLE_S = 600.0
# Age in seconds at which the datasets of programs that were killed are removed.
_ABANDONED_S = 2 * 24 * 3600
_DESCRIPTION = "Large arguments of calls of foundations.Executor. They are removed when the calls have ended."


class _File:
    """A value that waits in a temporary directory, or is in `version`."""

    def __init__(self) -> None:
        self.version = ""
        self.users = 0
        self.released_at = 0.0


class ArgumentStore:
    """The large values of one executor, by the SHA-256 of their content. Only one thread may upload and remove."""

    def __init__(self, project: str) -> None:
        self._project = project
        self._lock = threading.Lock()
        self._files: Dict[str, _File] = {}
        # Python would remove a `TemporaryDirectory` at its exit, before the last calls are sent.
        self._directory = ""
        self._prefix = ""

    def add(self, content: Container) -> str:
        """Returns the name of a value. It stays until `release` was called as often as `add` and `use`."""
        digest = hashlib.sha256()
        content.write_to(cast(BinaryIO, SimpleNamespace(write=digest.update)))
        name = digest.hexdigest()
        with self._lock:
            if name not in self._files:
                self._directory = self._directory or tempfile.mkdtemp(prefix="foundations-")
                with open(os.path.join(self._directory, name), "wb", opener=open_private) as file:
                    content.write_to(file)
                self._files[name] = _File()
            self._files[name].users += 1
        return name

    def use(self, name: str) -> bool:
        """Like `add` for a known value. False if it was removed."""
        with self._lock:
            if name in self._files:
                self._files[name].users += 1
            return name in self._files

    def release(self, names: Iterable[str]) -> None:
        """Notes that a call has ended."""
        with self._lock:
            for file in filter(None, map(self._files.get, names)):
                file.users, file.released_at = file.users - 1, time.monotonic()

    def upload(self, names: Set[str]) -> Dict[str, str]:
        """Sends the values that the cluster does not have yet. Returns the version of each one."""
        new = [name for name in names if not self._files[name].version]
        if new:
            folder = tempfile.mkdtemp(dir=self._directory)
            try:
                for name in new:
                    _link(os.path.join(self._directory, name), os.path.join(folder, name))
                version = self._add_version(folder)
            finally:
                shutil.rmtree(folder, ignore_errors=True)
            for name in new:
                self._files[name].version = version
                os.remove(os.path.join(self._directory, name))
            self._remove(lambda file: file.users == 0 and time.monotonic() - file.released_at > _IDLE_S)
        return {name: self._files[name].version for name in names}

    def close(self, keeps_versions: bool = False) -> None:
        """Removes the values from this machine, and from the cluster."""
        if not keeps_versions:
            self._remove(lambda file: True)
        if self._directory:
            shutil.rmtree(self._directory, ignore_errors=True)

    def _add_version(self, folder: str) -> str:
        client = _client.default()
        if not self._prefix:
            user = _retry(lambda: client.request("GET", "/whoami"))["user"]["name"]
            self._prefix = "executor-" + hashlib.sha256(f"{user}/{self._project}".encode()).hexdigest()[:8]
            with suppress(DaemonError):
                self._remove_abandoned(user)
        # Equal content would be the same version as that of another executor, which removes it.
        with open(os.path.join(folder, "id"), "w") as file:
            file.write(os.urandom(16).hex())
        request = {"bundle": self._bundle(folder), "project": self._project, "description": _DESCRIPTION}
        # Only the jobs of this user can read the version.
        request["user"] = os.environ.get("FNODE_USER") or os.environ.get("FOUNDATIONS_USER") or ""
        # A name remembers its removed versions, so each day has a new one.
        name = self._prefix + time.strftime("-%Y%m%d")
        added = _retry(lambda: client.request("POST", f"/datasets/{name}/versions", request))
        return f"{self._project}/{name}@{added['version']['hash']}"

    def _bundle(self, folder: str) -> str:
        body = {"task": shipping.command_task(["python"]), "values": {"project_name": self._project}}
        # The warnings would be about the size of a job's directory.
        _console.muted_threads.add(threading.get_ident())
        try:
            return str(_program.request("prepare", folder, body)["bundle"])
        finally:
            _console.muted_threads.discard(threading.get_ident())

    def _remove(self, is_unused: Callable[[_File], bool]) -> None:
        with self._lock:
            kept = {"", *(file.version for file in self._files.values() if not is_unused(file))}
            removed = {file.version for file in self._files.values()} - kept
            self._files = {name: file for name, file in self._files.items() if file.version in kept}
        for version in removed:
            # A later executor removes what stays.
            with suppress(DaemonError):
                _client.default().request("DELETE", "/datasets/" + _client.segment(version))

    def _remove_abandoned(self, user: str) -> None:
        client = _client.default()
        found = client.request("GET", "/datasets?" + _client.query({"search": self._prefix}))["assets"]
        old = [it for it in found if it["name"].startswith(self._prefix) and _is_old(it["latest"])]
        if old:
            jobs = client.jobs(project=self._project, user=user, state="unfinished")
            if not any("foundations._executor" in job["command"] for job in jobs):
                for dataset in old:
                    client.request("DELETE", "/datasets/" + _client.segment(f"{dataset['project']}/{dataset['name']}"))


def _is_old(version: Dict[str, Any]) -> bool:
    return bool(time.time() - version["added_unix_ms"] / 1000 > _ABANDONED_S)


def _link(source: str, target: str) -> None:
    try:
        os.link(source, target)
    except OSError:
        # Some file systems have no hard links.
        shutil.copyfile(source, target)
