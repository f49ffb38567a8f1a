"""A client for one journal of the cluster: a list of entries that all nodes serve in the same order."""

from __future__ import annotations

import json
import os
import time
from collections import deque
from typing import Any, Deque, Dict, Optional

from .. import _client
from .._errors import DaemonError, FoundationsError, NoDaemonError, RefusedError

Entry = Dict[str, Any]

# Time in seconds for which a request is repeated. It covers a restart of the daemon and the loss of another node.
PATIENCE_S = 120.0
_RETRY_PAUSE_S = 0.2
_SHELF = "default"
_TEMPORARY_CODES = ("timeout", "unreachable", "shutting_down", "busy")


class JournalChangedError(FoundationsError, RuntimeError):
    """Entries that this process has read are gone, because the storage was deleted or a partition has healed."""

    def __str__(self) -> str:
        text = "the Optuna storage {!r} was deleted, or its version from the other side of a partition has won; {}"
        return text.format(self.args[0], "create the storage and load the study again")


class Journal:
    """Fetches new entries into `unread`. The caller removes them from there."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.unread: Deque[Entry] = deque()
        self._cursor = ""
        self._has_answered = False

    @property
    def _path(self) -> str:
        return "/journals/" + _client.segment(self.name)

    def read(self) -> None:
        """Fetches the entries that have reached this machine's node.

        :raises JournalChangedError: `rewind` must be called. The same holds for the other methods.
        """
        while self._take(self._request("GET", "{}?after={}".format(self._path, self._cursor))):
            pass

    def append(self, entry: Optional[Entry]) -> None:
        """Appends an entry and fetches it with all before it. With None, fetches all that were appended anywhere."""
        entries = [] if entry is None else [json.dumps(entry, separators=(",", ":"))]
        request = {"after": self._cursor, "id": os.urandom(16).hex(), "entries": entries}
        if self._take(self._request("POST", self._path, request)):
            self.read()

    def rewind(self) -> None:
        """Makes the next call start at the first entry."""
        self._cursor = ""
        self.unread.clear()

    def _take(self, page: Dict[str, Any]) -> bool:
        if page["diverged"]:
            raise JournalChangedError(self.name)
        self.unread.extend([json.loads(text) for text in page["entries"]])
        self._cursor = page["cursor"]
        # The name must keep its meaning in jobs and in other directories. A full name would allow writes to the shelf.
        if "/" not in self.name and page["project"] != _SHELF:
            self.name = "{}/{}".format(page["project"], self.name)
        return bool(page["has_more"])

    def _request(self, method: str, path: str, body: Any = None) -> Any:
        deadline = time.monotonic() + PATIENCE_S
        while True:
            try:
                page = _client.default().request(method, path, body)
            except DaemonError as error:
                if not self._is_temporary(error) or time.monotonic() > deadline:
                    raise
                time.sleep(_RETRY_PAUSE_S)
            else:
                self._has_answered = True
                return page

    def _is_temporary(self, error: DaemonError) -> bool:
        if isinstance(error, RefusedError):
            return error.code in _TEMPORARY_CODES
        # A job outlives a restart of its daemon. A user who has not started a node should hear that at once.
        return self._has_answered or "FNODE_ATTEMPT" in os.environ or not isinstance(error, NoDaemonError)
