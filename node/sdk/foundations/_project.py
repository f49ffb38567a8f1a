"""Finds the project, as ``node/crates/client/src/project.rs`` does for the commands.

``node/tests/people/test_finding.py`` compares the answers of both.
"""

from __future__ import annotations

import os
from contextlib import contextmanager
from contextvars import ContextVar

from . import _config, _context, _project_file
from ._repository import Repository

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Iterator

# What the requests of this thread say about the work that they store.
_destination: ContextVar[dict[str, str] | None] = ContextVar("destination", default=None)


def find(directory: str = os.curdir, given: str | None = None) -> tuple[str, str]:
    """The project that `directory` means, and the source of that name. The name is empty if no source has one.

    :raises ConfigurationError: ``fnode.toml`` or the setting ``default_project`` is invalid.
    """
    of_job = _of_job(directory)
    declared = None if of_job else _project_file.read(directory)["project"]
    for name, source in (given, "option"), (of_job, "job"), (declared, "file"):
        if name:
            return name, source
    setting = _config.default_project()
    if setting:
        return setting, "setting"
    repository = Repository.around(directory)
    if repository is not None and _project_file.is_project_name(repository.name()):
        return repository.name(), "repository"
    name = os.path.basename(os.path.realpath(directory))
    return name if _project_file.is_project_name(name) else "", "directory"


def chosen() -> str | None:
    """The project that this process has set for itself. A job that a node runs cannot do that."""
    return None if "FNODE_ATTEMPT" in os.environ else _config.project_name() or _context.project_name()


def current() -> str:
    """The project in which the names of this process are meant. Empty if it has none."""
    try:
        return chosen() or find()[0]
    except FileNotFoundError:
        # The working directory was removed.
        return ""


def of_list(given: str | None) -> str:
    """The project that a list shows. Empty: all projects."""
    if given is not None:
        return given
    return current() if _project_file.read(os.curdir)["project"] else ""


@contextmanager
def storing(name: str, source: str, directory: str | None) -> Iterator[None]:
    """Lets the node check that the requests in this block may store the work of `directory` in a project."""
    repository = None if source == "job" or directory is None else Repository.around(directory)
    marks = [] if repository is None else repository.marks()
    if repository is not None and source not in ("option", "file"):
        marks += repository.outer_marks()
    printable = [mark for mark in marks if mark.isprintable()]
    before = _destination.set({"destination": name, "source": source, "repository": "\n".join(printable)})
    try:
        yield
    finally:
        _destination.reset(before)


def context() -> dict[str, str]:
    """The part of the header ``fnode-context`` that is about projects."""
    return {"project": current(), **(_destination.get() or {})}


def _of_job(directory: str) -> str | None:
    """A script that a user has started is a job too, but it speaks only for its working directory."""
    if not _context.job_id():
        return None
    is_its_own = "FNODE_ATTEMPT" in os.environ or os.path.realpath(directory) == os.path.realpath(os.curdir)
    return os.environ.get("FNODE_PROJECT") if is_its_own else None
