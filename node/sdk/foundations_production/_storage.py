"""Stores a fitted model or preprocessor as a version of a model of the cluster. A tag of the job names that version."""

from __future__ import annotations

import hashlib
import re
import tempfile
from functools import lru_cache
from pathlib import Path
from typing import Any, Callable

from foundations import _client, _console, _context, models
from foundations._errors import NotFoundError
from foundations._stages.stage import Stage
from foundations._tracking.metrics import set_tag

from . import _pickling
from .exceptions import MissingModelPackageException

_TAG = "model_package."
# The versions that belong to the job of this process.
_references: dict[str, list[str]] = {"model": [], "preprocessor": []}


def local_stage(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Stage:
    """A stage that is never cached and always runs in the job of its graph, like the call of a method."""
    return Stage(function, args, kwargs, "method")


def stored_model(fitted: Stage) -> Stage:
    return local_stage(store_model, fitted)


def stored_preprocessor(state: Any) -> Stage:
    return local_stage(store_preprocessor, state)


def store_model(model: Any) -> Any:
    _store("model", model, {"class": type(model).__name__})
    return model


def store_preprocessor(state: dict[str, Any]) -> dict[str, Any]:
    _store("preprocessor", state, {"function": getattr(state["function"], "__name__", ""), "outputs": state["outputs"]})
    return state


def load(reference: str) -> Any:
    """A new copy of a stored object."""
    return _pickling.load(models.get(reference), reference.partition("@")[0])


@lru_cache(maxsize=4)
def load_shared(reference: str) -> Any:
    """Like `load`, for objects that are not fitted again. So a service does not load its model for each request."""
    return load(reference)


def load_preprocessor(reference: str) -> Any:
    """A job that fits a model on the results of a stored preprocessor needs that one in its own package."""
    _add_to_job("preprocessor", reference)
    return load_shared(reference)


def reference_of(version: models.Version) -> str:
    return "{}/{}@{}".format(version.project, version.name, version.hash)


def references_of_job(job_id: str) -> dict[str, list[str]]:
    """The versions of each kind that belong to a job."""
    if job_id == _context.job_id():
        return {kind: list(references) for kind, references in _references.items()}
    try:
        job = _client.default().job(job_id, current=True)
    except NotFoundError:
        raise MissingModelPackageException("job {} does not exist; see fnode jobs".format(job_id)) from None
    if job["state"] != "completed":
        text = "the state of job {} is {}, but only a completed job has a model package"
        raise MissingModelPackageException(text.format(job_id, job["state"]))
    # Spaces separate the references, but the name of a project may have some too.
    return {kind: re.findall(r"\S.*?@\S+", job.get("tags", {}).get(_TAG + kind, "")) for kind in _references}


def _store(kind: str, value: Any, metadata: dict[str, Any]) -> None:
    if _context.job_id() is None:
        _console.warning_once("The {} is not stored, because this process is not a job.".format(kind))
        return
    with tempfile.TemporaryDirectory(prefix="foundations-") as directory:
        _pickling.dump(value, Path(directory), "the " + kind)
        version = models.add(_name(kind), directory, metadata=metadata)
    _add_to_job(kind, reference_of(version))


def _name(kind: str) -> str:
    """The name contains the project, because a service shows it. All but its first user add their own name."""
    name = "{}.package-{}".format(_word(_context.project_name() or "default", "project", 64), kind)
    user = _context.user_name()
    try:
        owner = _client.default().request("GET", "/models/" + _client.segment(name))["asset"]["owner"]
    except NotFoundError:
        return name
    return name if owner == user else "{}-{}".format(name, _word(user, "user", 24))


def _word(text: str, fallback: str, length: int) -> str:
    """A part of a name. Different texts get different ones."""
    word = re.sub("[^a-z0-9]+", "-", text.lower()).strip("-")[:length]
    return word if word == text else "{}-{}".format(word or fallback, hashlib.sha256(text.encode()).hexdigest()[:6])


def _add_to_job(kind: str, reference: str) -> None:
    if _context.job_id() is not None and reference not in _references[kind]:
        _references[kind].append(reference)
        set_tag(_TAG + kind, " ".join(_references[kind]))


@_context.call_between_jobs
def _forget_job() -> None:
    load_shared.cache_clear()
    for references in _references.values():
        references.clear()
