"""Lets the Hub's client find the models of a job by their names, and leaves all other repositories as they are.

The node gives such a job a cache with these models, and sets the client offline. That alone would fail for code that
names another cache, loads a further repository or uploads. So `sitecustomize` calls `connect`: the client is online
again, and its requests about the job's models are answered from their files. A variant or a format that the
cluster's copy leaves out comes from the Hub, at the job's commit, if the code asks for it.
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
from contextvars import ContextVar
from importlib import import_module
from pathlib import Path
from typing import Any, BinaryIO, Callable
from urllib.parse import quote, unquote

from .._sweeps.after_import import after_import

_FILE = re.compile(r"/([^/]+/[^/]+)/(resolve)/([^/]+)/(.+)")
_API = re.compile(r"/api/models/([^/]+/[^/]+)(?:/(revision|tree)/([^/]+)/?(.*))?")
_WITH_CACHE = "hf_hub_download", "try_to_load_from_cache", "snapshot_download", "resolve_revision"
_VARIANT = re.compile("fp16|fp32|bf16|ema[.-]")
# A download of a whole repository must see only the job's files, or it would need the Hub.
_IS_IN_SNAPSHOT = ContextVar("is_in_snapshot", default=False)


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
        # PEFT reads the variable itself, and then saves an adapter without its resized embeddings.
        del os.environ["HF_HUB_OFFLINE"]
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
        # A warm start sets the variables after the imports.
        _go_online(constants)
        is_model, is_snapshot = given.get("repo_type") in (None, "model"), function.__name__ == "snapshot_download"
        if is_model and (root := _snapshot(str(given.get("repo_id")), given.get("revision"))):
            given["cache_dir"] = of_job
            given.pop("force_download", None)
            if is_snapshot and given.get("allow_patterns") and not given.get("dry_run"):
                _fetch_left_out(root, given)
        # After a warm start, the default may be the cache of an earlier job.
        elif str(given.get("cache_dir") or constants.HF_HUB_CACHE).endswith("/.fnode-tmp/.hub"):
            given["cache_dir"] = os.environ.get("FNODE_USUAL_HUB_CACHE") or constants.HUGGINGFACE_HUB_CACHE
        before = _IS_IN_SNAPSHOT.set(is_snapshot or _IS_IN_SNAPSHOT.get())
        try:
            return function(*[given.pop(name, None) for name in names[: len(args)]], **given)
        finally:
            _IS_IN_SNAPSHOT.reset(before)

    return call


def _facts(root: Path) -> dict[str, Any]:
    return dict(json.loads((root.parents[1] / ".facts").read_text()))


def _left_out(root: Path) -> list[str]:
    return [name for name in _facts(root).get("left_out", ()) if not (root / name).exists()]


def _fetch_left_out(root: Path, given: dict[str, Any]) -> None:
    """Patterns like ``*.safetensors, *.bin`` take any format, so the job's weights are enough for them."""
    hub, patterns = import_module("huggingface_hub"), given["allow_patterns"]
    patterns = [patterns] if isinstance(patterns, str) else patterns
    select = functools.partial(hub.utils.filter_repo_objects, ignore_patterns=given.get("ignore_patterns"))
    weights = [
        str(it.relative_to(root)) for it in root.rglob("*") if it.suffix in (".safetensors", ".bin", ".pt", ".pth")
    ]
    if any(select(weights, allow_patterns=patterns)):
        patterns = [pattern for pattern in patterns if _VARIANT.search(pattern)]
    if patterns and not given.get("local_files_only") and not hub.constants.HF_HUB_OFFLINE:
        options = {name: given[name] for name in ("token", "local_dir") if name in given}
        for name in select(_left_out(root), allow_patterns=patterns):
            hub.hf_hub_download(given["repo_id"], name, revision=root.name, **options)


def _answer(method: str, url: str) -> tuple[int, dict[str, str], BinaryIO] | str | None:
    """The Hub's answer from the job's files, or the URL to ask instead. None if the request is about something else."""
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
    if verb == "resolve" and name in _left_out(root):
        _note(f"{name} must come from the Hub; with --model 'hf://{repository}:*', the cluster keeps all files")
        return f"{endpoint}/{repository}/resolve/{root.name}/{quote(name)}"
    if not (path.is_file() if verb == "resolve" else path.is_dir()):
        message = (
            "The job's copy of the repository lacks this file. With --model 'hf://OWNER/NAME:*', it has all files."
        )
        return 404, {**headers, "X-Error-Code": "EntryNotFound", "X-Error-Message": message}, io.BytesIO()
    if verb == "resolve":
        headers.update({"ETag": _entry(root, path)["oid"], "Content-Length": str(path.stat().st_size)})
        return 200, headers, path.open("rb") if method == "GET" else io.BytesIO()
    is_deep = verb != "tree" or "recursive=true" in query.lower()
    entries = [_entry(root, it) for it in sorted(path.glob("**/*" if is_deep else "*"))]
    return (
        200,
        headers,
        io.BytesIO(json.dumps(entries if verb == "tree" else _info(repository, root, entries)).encode()),
    )


def _entry(root: Path, path: Path) -> dict[str, Any]:
    name = path.relative_to(root).as_posix()
    tag = hashlib.sha1(f"{root.name}/{name}".encode()).hexdigest()
    return {"type": "file" if path.is_file() else "directory", "path": name, "size": path.stat().st_size, "oid": tag}


def _info(repository: str, root: Path, entries: list[dict[str, Any]]) -> dict[str, Any]:
    files = [{"rfilename": it["path"], "size": it["size"]} for it in entries if it["type"] == "file"]
    # Diffusers looks for its variant in this list.
    files += [{"rfilename": name} for name in _left_out(root) if _VARIANT.search(name) and not _IS_IN_SNAPSHOT.get()]
    info = {
        "id": repository,
        "sha": root.name,
        "siblings": files,
        "private": None,
        "downloads": 0,
        "likes": 0,
        "tags": [],
    }
    return {**info, **_facts(root)}


def _answer_httpx(httpx: Any) -> None:
    send = httpx.HTTPTransport.handle_request

    def chunks(body: BinaryIO) -> Any:
        with body:
            yield from iter(lambda: body.read(1 << 20), b"")

    def handle_request(self: Any, request: Any) -> Any:
        answer = _answer(request.method, str(request.url))
        if isinstance(answer, str):
            request.url, answer = httpx.URL(answer), None
        return (
            httpx.Response(answer[0], headers=answer[1], content=chunks(answer[2])) if answer else send(self, request)
        )

    httpx.HTTPTransport.handle_request = handle_request


def _answer_requests(requests: Any) -> None:
    """Clients before 1.0 use this package."""
    original = requests.adapters.HTTPAdapter.send

    def send(self: Any, request: Any, *args: Any, **named: Any) -> Any:
        answer = _answer(request.method, request.url)
        if isinstance(answer, str):
            request.url, answer = answer, None
        if answer is None:
            return original(self, request, *args, **named)
        response = requests.Response()
        response.status_code, headers, response.raw = answer
        response.url, response.request = request.url, request
        response.headers.update(headers)
        return response

    requests.adapters.HTTPAdapter.send = send
