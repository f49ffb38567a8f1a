"""Datasets and models count by their versions: those of the cluster by hash, and those of Hugging Face by commit.

Their files never change, and lie in another directory on each machine. So the files are no inputs, and a path counts
from the name of the version onwards.
"""

from __future__ import annotations

import os
import re
import sys
import time
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from importlib import import_module
from typing import TYPE_CHECKING

from . import untraced
from .pause import pause_tracing

if TYPE_CHECKING:
    from ..key import CallKey
    from .trace import Trace

# Kinds of inputs and effects. They are stored in cache entries.
KINDS = VERSION, HUB, HUB_FILE = "version of", "hub", "hub file"
_OF_CLUSTER = r"/(?:linked|fnode/versions)/[0-9a-f]{64}[\w%.-]*"
_REPOSITORY = r"/(?:models|datasets)--[\w.-]+"
# The last part of a version's directory.
_DIRECTORY = re.compile(rf"{_OF_CLUSTER}|{_REPOSITORY}/snapshots/[0-9a-f]{{40}}")
_STORE = re.compile(
    rf"{_OF_CLUSTER}|{_REPOSITORY}(?:/refs|/snapshots|/blobs|/trees|/\.|/\w+\.lock|/?$)"
    r"|/\.cache/huggingface(?:/hub|/xet|/datasets|/download|/?$)"
)
_HUB_PATH = re.compile(rf"(.*)({_REPOSITORY})/(refs|snapshots)/(.+)")
# The routes of the Hub for facts and for files. Their groups are the kind of repository, its name and the revision.
_HUB_ROUTES = (
    r"/api/(models|datasets|spaces)/((?:[^/]+/)??[^/]+)(?:/(?:revision|tree|paths-info|commits)/([^/]+).*)?",
    r"/(?!api/)(?:(datasets|spaces)/)?((?:[^/]+/)?[^/]+)/(?:resolve|raw)/([^/]+)/.+",
)
_ROUTES_OF_COMMITS = (r"/api/resolve-cache/.+", r"/api/.+/xet-read-token/.+", r"/api/agent-harnesses")
# People edit small files of a snapshot, such as its configuration. So these count by their content, too.
_EDITED_BYTES_MAX = 1 << 20
_HUB_TIMEOUT_S = 10
# How long an answer of the Hub counts, and its silence.
_ANSWER_S, _SILENCE_S = 2, 300
_PATH_BYTES_MAX = 1024

# By repository and revision: the answer of the Hub, and until when it counts.
_commits: dict[tuple[str, str], tuple[str, float]] = {}


def portable(text: str) -> str | None:
    """Returns a path in a version without the part that depends on the machine, or None for any other text."""
    match = _DIRECTORY.search(text) if text[:1] == os.sep else None
    return text[match.start() :] if match and untraced.kind_of(text[: match.end()]) == "directory" else None


def directories_in(data: bytes) -> set[str]:
    """Returns the existing directories of versions whose paths are in a pickle or a text."""
    found: dict[bytes, str] = {}
    for match in re.finditer(_DIRECTORY.pattern.encode(), data):
        if match[0] not in found:
            text = os.fsdecode(data[max(0, match.start() - _PATH_BYTES_MAX) : match.end()])
            paths = (text[start:] for start, letter in enumerate(text) if letter == os.sep)
            found[match[0]] = next((path for path in paths if untraced.kind_of(path) == "directory"), "")
    return set(found.values()) - {""}


def is_in_store(path: str) -> bool:
    """Whether a path belongs to a version, or to the caches of Hugging Face."""
    if _STORE.search(path):
        return True
    hub, datasets = sys.modules.get("huggingface_hub.constants"), sys.modules.get("datasets.config")
    if hub is None:
        return False
    # HF_HOME may be a directory that also contains the user's data.
    home, names = getattr(hub, "HF_HOME", "\0"), ("token", "stored_tokens", "xet", "modules", "hub/", ".")
    cache = str(getattr(datasets, "HF_DATASETS_CACHE", "\0"))
    is_derived = path.startswith(cache) and (path.endswith((".arrow", ".lock")) or re.search("/[0-9a-f]{16}", path))
    return (
        bool(is_derived) or path in (home, cache, _hub_cache()) or path.startswith(tuple(f"{home}/{n}" for n in names))
    )


def digest_of(content: str) -> bytes:
    """Returns the digest of an input with this hash or commit."""
    return sha256(content.encode()).digest()


def current_digest(name: tuple[str, ...]) -> bytes:
    """Returns the digest that an input of one of the `KINDS` has now."""
    with pause_tracing():
        if name[0] == VERSION:
            return digest_of(_current_hash(*name[1:]))
        return digest_of(_current_commit(*name[1:]) if name[0] == HUB else _current_content(*name[1:]))


def _current_content(repository: str, name: str, cache: str, if_missing: str) -> str:
    with suppress(OSError), open(os.path.join(cache or _hub_cache(), repository, "snapshots", name), "rb") as file:
        return sha256(file.read()).hexdigest()
    return if_missing


def _current_hash(kind: str, reference: str) -> str:
    """Returns the hash that a reference of the cluster has now. Without one, the call runs and gets the error."""
    from ..._errors import FoundationsError
    from ..._versions.assets import Assets

    try:
        return Assets(kind)._current_hash(reference)
    except FoundationsError:
        return ""


def record_lineage(inputs: Iterable[tuple[str, ...]]) -> None:
    """After a hit, the job has used the same versions as the computation."""
    for name in inputs:
        if name[0] == VERSION:
            from ..._errors import FoundationsError
            from ..._versions.assets import Assets

            # An older node refuses the request.
            with pause_tracing(), suppress(FoundationsError):
                Assets(name[1])._record_use(name[2])


def _current_commit(repository: str, revision: str, cache: str, source: str) -> str:
    """Returns the commit that a revision has now. It asks the Hub if the call would do so."""
    # The models of a job come first, whichever cache the call names.
    of_job = os.path.join(os.environ.get("FNODE_HUB_CACHE", os.devnull), repository)
    if source == "files":
        found = os.walk(os.path.join(of_job, "snapshots", revision))
        return repr(sorted((folder[len(of_job) :], sorted(names)) for folder, _, names in found))
    with suppress(OSError), open(os.path.join(of_job, "refs", revision)) as file:
        return file.read()
    with suppress(Exception):
        if source == "online" and not import_module("huggingface_hub.constants").HF_HUB_OFFLINE:
            return _commit_on_hub(repository, revision) or _current_commit(repository, revision, cache, "local")
    with suppress(OSError), open(os.path.join(cache or _hub_cache(), repository, "refs", revision)) as file:
        return file.read().strip()
    return ""


def _commit_on_hub(repository: str, revision: str) -> str:
    commit, until = _commits.get((repository, revision), ("", 0.0))
    if time.monotonic() >= until:
        commit = _ask_hub(repository, revision)
        _commits[repository, revision] = commit, time.monotonic() + (_ANSWER_S if commit else _SILENCE_S)
    return commit


def _ask_hub(repository: str, revision: str) -> str:
    kind, *name = repository.split("--")
    with suppress(Exception):
        ask = import_module("huggingface_hub").repo_info
        return str(ask("/".join(name), revision=revision, repo_type=kind[:-1], timeout=_HUB_TIMEOUT_S).sha)
    return ""


def _hub_cache() -> str:
    with suppress(ImportError, AttributeError):
        return os.path.abspath(import_module("huggingface_hub.constants").HF_HUB_CACHE)
    return ""


def add_hub_revisions(trace: Trace, key: CallKey) -> None:
    """Adds the branches and tags through which a finished call has found files of the Hub."""
    words = set().union(*(code.strings | code.identifiers for code in key.code_digests)) if trace.hub_paths else ()
    for match in filter(None, map(_HUB_PATH.match, trace.hub_paths)):
        cache, repository, folder, revision = match.groups()
        if cache.endswith("/.fnode-tmp/.hub"):
            # A job may have only some files of a commit.
            cache, commit = _hub_cache(), revision.partition("/")[0]
            commit = _current_commit(repository[1:], revision, "", "local") if folder == "refs" else commit
            names = (repository[1:], commit, "", "files")
            trace.versions.add(((HUB, *names), digest_of(_current_commit(*names))))
        if untraced.kind_of(match[0]) != "file":
            continue
        cache = "" if cache == _hub_cache() else os.path.relpath(cache) if cache.startswith(os.getcwd()) else cache
        place = (repository[1:], revision, cache)
        if folder == "refs":
            commit = _current_commit(*place, "local")
            is_online = "local_files_only" not in words and _current_commit(*place, "online") == commit
            trace.versions.add(((HUB, *place, "online" if is_online else "local"), digest_of(commit)))
        elif os.path.getsize(match[0]) <= _EDITED_BYTES_MAX:
            content = _current_content(*place, "")
            trace.versions.add(((HUB_FILE, *place, content), digest_of(content)))


def _route_on_hub(url: str) -> str:
    """Empty if the URL leads to another server."""
    endpoint = getattr(sys.modules.get("huggingface_hub.constants"), "ENDPOINT", os.environ.get("HF_ENDPOINT"))
    start = (endpoint or "//huggingface.co").partition("//")[2].rstrip("/")
    place = url.partition("?")[0].partition("//")[2]
    return place[len(start) :] if place.startswith(start + "/") else ""


def is_on_hub(url: str) -> bool:
    return bool(_route_on_hub(url))


def is_hub_route(url: str) -> bool:
    """Whether a commit decides the answer of the Hub to this URL."""
    return any(re.fullmatch(it, _route_on_hub(url)) for it in (*_HUB_ROUTES, *_ROUTES_OF_COMMITS))


def record_hub_response(trace: Trace, url: str, status: int, commit: str) -> None:
    """The call has got a response. It counts if it is about a branch or a tag on the Hub."""
    from urllib.parse import unquote

    for match in filter(None, (re.fullmatch(it, _route_on_hub(url)) for it in _HUB_ROUTES)):
        repository, revision = "--".join([match[1] or "models", *match[2].split("/")]), unquote(match[3] or "main")
        if not re.fullmatch("[0-9a-f]{40}", revision):
            # The response may be newer than the last answer that the cache has got.
            _commits.pop((repository, revision), None)
            trace.hub_responses.add((repository, revision, commit, status < 400))


def add_hub_responses(trace: Trace) -> None:
    """Adds what a finished call has got from the Hub without its cache of files, such as a stream or a listing."""
    counted = {name[1:3]: name for name, _ in trace.versions if name[0] == HUB and name[-1] == "online"}
    for repository, revision, commit, is_success in trace.hub_responses:
        name = counted.get((repository, revision), (HUB, repository, revision, "", "online"))
        current = _current_commit(*name[1:])
        if is_success and not current:
            shown = "/".join(repository.split("--")[1:])
            trace.refuse(f"huggingface_hub cannot find the commit of {shown}@{revision}. Name a commit instead.")
        trace.versions.add((name, digest_of(commit or current)))
