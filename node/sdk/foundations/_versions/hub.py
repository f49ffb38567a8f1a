"""Lets the Hub's client find the models of a job by their names, and leaves all other repositories as they are.

The node gives such a job a cache with these models, and sets the client offline. That alone would fail for code that
names another cache, loads a further repository or uploads. So `sitecustomize` calls `connect`: the client is online
again, and its requests about the job's models are answered from their files.
"""

from __future__ import annotations

import functools
import hashlib
import inspect
import io
import json
import os
import re
import sys
from importlib import import_module
from pathlib import Path
from typing import Any, BinaryIO, Callable
from urllib.parse import unquote

from .._sweeps.after_import import after_import

_FILE = re.compile(r"/([^/]+/[^/]+)/(resolve)/([^/]+)/(.+)")
_API = re.compile(r"/api/models/([^/]+/[^/]+)(?:/(revision|tree)/([^/]+)/?(.*))?")
_WITH_CACHE = "hf_hub_download", "try_to_load_from_cache", "snapshot_download", "resolve_revision"


def connect(_package: Any) -> None:
    """Runs after the import of ``huggingface_hub``, which imports its modules only when they are used."""
    after_import("huggingface_hub.constants", _go_online, "hub")
    after_import("huggingface_hub.file_download", _choose_caches, "hub")
    after_import("huggingface_hub._snapshot_download", _choose_caches, "hub")
    after_import("huggingface_hub.hf_api", _choose_caches_of_api, "hub")
    after_import("requests", _answer_requests, "hub")
    after_import("httpx", _answer_httpx, "hub")
    after_import("httpx2", _answer_httpx, "hub")


def _go_online(constants: Any) -> None:
    # The node spells its value like this. That of a user stays.
    if os.environ.get("HF_HUB_OFFLINE") == "Yes":
        constants.HF_HUB_OFFLINE = os.environ.get("TRANSFORMERS_OFFLINE", "").upper() in constants.ENV_VARS_TRUE_VALUES


def _snapshot(repository: str, revision: str | None) -> Path | None:
    """The directory with the job's files of a model. Its name is the commit."""
    cache, revision = os.environ.get("FNODE_HUB_CACHE"), getattr(revision, "resolved", revision) or "main"
    if not cache:
        return None
    folder = Path(cache, "models--" + repository.replace("/", "--"))
    reference = folder / "refs" / revision
    found = folder / "snapshots" / (reference.read_text() if os.path.isfile(reference) else revision)
    if revision not in ("main", found.name) and os.path.isdir(found):
        _note(f"{repository}@{revision} means the job's commit {found.name[:8]}, even if it has moved on the Hub")
    return found if os.path.isdir(found) else None


@functools.lru_cache(maxsize=None)
def _note(text: str) -> None:
    print("fnode:", text, file=sys.stderr)


def _choose_caches(owner: Any) -> None:
    for name in _WITH_CACHE:
        if hasattr(owner, name):
            setattr(owner, name, _with_right_cache(getattr(owner, name)))


def _choose_caches_of_api(module: Any) -> None:
    _choose_caches(module)
    _choose_caches(module.HfApi)


def _with_right_cache(function: Callable[..., Any]) -> Callable[..., Any]:
    names = list(inspect.signature(function).parameters)

    @functools.wraps(function)
    def call(*args: Any, **named: Any) -> Any:
        given, of_job = dict(zip(names, args), **named), os.environ.get("FNODE_HUB_CACHE", "")
        constants = import_module("huggingface_hub.constants")
        if given.get("repo_type") in (None, "model") and _snapshot(str(given.get("repo_id")), given.get("revision")):
            given["cache_dir"] = of_job
            given.pop("force_download", None)
        # After a warm start, the default may be the cache of an earlier job.
        elif str(given.get("cache_dir") or constants.HF_HUB_CACHE).endswith("/tmp/.hub"):
            given["cache_dir"] = os.environ.get("FNODE_USUAL_HUB_CACHE") or constants.HUGGINGFACE_HUB_CACHE
        return function(*[given.pop(name, None) for name in names[: len(args)]], **given)

    return call


def _answer(method: str, url: str) -> tuple[int, dict[str, str], BinaryIO] | None:
    """What the Hub would say if it had only the job's files. None if the request is about something else."""
    endpoint, (url, _, query) = import_module("huggingface_hub.constants").ENDPOINT, url.partition("?")
    route = url[len(endpoint) :] if url.startswith(endpoint) and method in ("GET", "HEAD") else ""
    match = _API.fullmatch(route) or _FILE.fullmatch(route)
    if not match:
        return None
    repository, verb, revision, name = (unquote(part or "") for part in match.groups())
    root = _snapshot(repository, revision)
    if root is None:
        return None
    path, headers = root / name, {"X-Repo-Commit": root.name}
    if not (path.is_file() if verb == "resolve" else path.is_dir()):
        message = "The job's copy of the repository lacks this file. With --model 'hf://OWNER/NAME:*', it has all files."
        return 404, {**headers, "X-Error-Code": "EntryNotFound", "X-Error-Message": message}, io.BytesIO()
    if verb == "resolve":
        headers.update({"ETag": _entry(root, path)["oid"], "Content-Length": str(path.stat().st_size)})
        return 200, headers, path.open("rb") if method == "GET" else io.BytesIO()
    is_deep = verb != "tree" or "recursive=true" in query.lower()
    entries = [_entry(root, it) for it in sorted(path.glob("**/*" if is_deep else "*"))]
    return 200, headers, io.BytesIO(json.dumps(entries if verb == "tree" else _info(repository, root, entries)).encode())


def _entry(root: Path, path: Path) -> dict[str, Any]:
    name = path.relative_to(root).as_posix()
    tag = hashlib.sha1(f"{root.name}/{name}".encode()).hexdigest()
    return {"type": "file" if path.is_file() else "directory", "path": name, "size": path.stat().st_size, "oid": tag}


def _info(repository: str, root: Path, entries: list[dict[str, Any]]) -> dict[str, Any]:
    files = [{"rfilename": it["path"], "size": it["size"]} for it in entries if it["type"] == "file"]
    info = {"id": repository, "sha": root.name, "siblings": files, "private": None, "downloads": 0, "likes": 0, "tags": []}
    return {**info, **json.loads((root.parents[1] / ".facts").read_text())}


def _answer_httpx(httpx: Any) -> None:
    send = httpx.HTTPTransport.handle_request

    def chunks(body: BinaryIO) -> Any:
        with body:
            yield from iter(lambda: body.read(1 << 20), b"")

    def handle_request(self: Any, request: Any) -> Any:
        answer = _answer(request.method, str(request.url))
        return httpx.Response(answer[0], headers=answer[1], content=chunks(answer[2])) if answer else send(self, request)

    httpx.HTTPTransport.handle_request = handle_request


def _answer_requests(requests: Any) -> None:
    """Clients before 1.0 use this package."""
    original = requests.adapters.HTTPAdapter.send

    def send(self: Any, request: Any, *args: Any, **named: Any) -> Any:
        answer = _answer(request.method, request.url)
        if answer is None:
            return original(self, request, *args, **named)
        response = requests.Response()
        response.status_code, headers, response.raw = answer
        response.url, response.request = request.url, request
        response.headers.update(headers)
        return response

    requests.adapters.HTTPAdapter.send = send
