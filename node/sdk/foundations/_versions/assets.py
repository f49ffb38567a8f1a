"""The functions of `foundations.datasets` and `foundations.models`, which differ only in their kind.

Files are added by the program ``fnode``. Everything else is a request to the daemon.
"""

from __future__ import annotations

import json
import os
from dataclasses import dataclass, field
from datetime import datetime, timezone
from pathlib import Path
from typing import Any, Dict, Iterable, List, Mapping, Optional, Tuple, Union

from .. import _client, _context, _program, _project
from .._cache.tracing import untraced, versions
from .._cache.tracing.pause import pause_tracing
from .._cache.tracing.trace import recording_traces
from .._client import segment
from .._errors import NotFoundError
from .._json_values import json_text

Names = Union[str, Iterable[str]]


@dataclass(frozen=True)
class Version:
    """A version of a dataset or model. Its text is a reference such as ``images@v3``, or ``vision/images@v3`` in another project."""

    name: str
    #: ``v3``. If both sides of a partition used the number, the newer version is called ``v3-1a2b``.
    label: str
    #: Identifies the content.
    hash: str = field(repr=False)
    number: int = field(repr=False, compare=False)
    files: int = field(compare=False)
    total_bytes: int = field(compare=False)
    #: Whether a single file was added, and not a directory.
    is_file: bool = field(repr=False, compare=False)
    user: str = field(repr=False, compare=False)
    added: datetime = field(repr=False, compare=False)
    #: Id of the job that made it.
    job: Optional[str] = field(repr=False, compare=False)
    aliases: List[str] = field(compare=False)
    metadata: Dict[str, Any] = field(repr=False, compare=False)
    #: The project that has its name.
    project: str = field(repr=False, default="")

    def __str__(self) -> str:
        name = self.name if self.project == _project.current() else full_name(self.project, self.name)
        return "{}@{}".format(name, self.label)


@dataclass(frozen=True)
class Asset:
    """A dataset or a model: a name for a series of versions."""

    name: str
    project: str
    owner: str
    description: str
    tags: List[str]
    latest: Version
    #: The label of the version that each alias points to.
    aliases: Dict[str, str]


@dataclass(frozen=True)
class Lineage:
    """The jobs around a version. Each is a dict with ``id``, ``params``, ``metrics``, ``read``, ``made`` and more."""

    made_by: Optional[Dict[str, Any]]
    #: The newest 100 jobs that read the version.
    used_by: List[Dict[str, Any]]
    #: Names of the services that run the version.
    services: List[str]


Reference = Union[str, Version]


class Assets:
    """All datasets, or all models. A reference is ``NAME``, ``NAME@v3``, ``NAME@ALIAS``, ``NAME@HASH`` or a `Version`.

    A name is searched in the current project, and then in the project ``default``. ``vision/images`` is a name of the
    project ``vision``.

    All methods raise `NotFoundError` for an unknown reference, and `NoDaemonError` if no daemon runs.
    """

    def __init__(self, kind: str, job: Optional[str] = None) -> None:
        self._kind = kind
        # The job for the lineage, if it is not that of this process.
        self._job = job

    def add(
        self,
        name: str,
        source: Union[str, os.PathLike[str]],
        *,
        description: Optional[str] = None,
        tags: Names = (),
        aliases: Names = (),
        metadata: Optional[Mapping[str, Any]] = None,
        project: Optional[str] = None,
        share: bool = False,
    ) -> Version:
        """Adds a file, a directory or a URL as a version. If the latest version has this content, it is returned.

        The URL may be ``hf://OWNER/NAME[@REVISION]``, ``s3://BUCKET/PATH``, ``gs://…`` or ``az://…``.
        In a job, the version records the job as its maker.

        :param aliases: names such as ``champion`` that then point to the version.
        :param metadata: JSON values that describe the version.
        :param project: the project of a bare name. The default is the current project.
        :param share: lets all users of an open project read a gated or private repository of the Hub.
        :raises CommandError: the source cannot be read, or the node refused the version.
        """
        options = _program.options(
            description=description,
            tag=_names(tags),
            alias=_names(aliases),
            metadata=json_text(dict(metadata), "metadata") if metadata else None,
            project=project or (None if "/" in name else _own_choice()),
        )
        options += ["--share"] if share else []
        variables = {"FNODE_JOB_ID": self._job} if self._job else None
        added = _program.run(self._kind, "add", *options, "--", name, os.fspath(source), variables=variables)
        return _version(added, added["version"])

    def get(self, reference: Reference, *, pattern: str = "", to: Union[None, str, os.PathLike[str]] = None) -> Path:
        """Brings a version to this machine. Returns the path of its directory, or of its file if it is a single file.

        The files are read-only and need no further space. In a job, the use is recorded as lineage. If the job was
        submitted with this name as an input, a name without ``@`` means the version of that input.

        :param pattern: only files that match, such as ``train/**/*.png``.
        :param to: a directory that gets a copy, which may be changed. It must not have files yet.
        """
        with pause_tracing():
            path, content = self._get(self._submitted_input(_text(reference)), pattern, to)
        for trace in recording_traces():
            trace.versions.add(((versions.VERSION, self._kind, _text(reference)), versions.digest_of(content)))
            for copy in untraced.tree(os.path.abspath(path)) if to is not None else ():
                trace.record_write(copy)
                trace.created_files[copy] = not path.is_absolute()
        return path

    def _current_hash(self, reference: str) -> str:
        return self._details(self._submitted_input(reference))["version"]["hash"]

    def _record_use(self, reference: str) -> None:
        if _context.job_id():
            request = {"job": _context.job_id(), "record_only": True}
            _client.default().request("POST", self._route(self._submitted_input(reference)) + "/uses", request)

    def _get(self, reference: str, pattern: str, to: Union[None, str, os.PathLike[str]]) -> Tuple[Path, str]:
        if to is None:
            use = self._use(reference, pattern)
            if os.access(use["path"], os.R_OK | os.X_OK):
                path = self._file_or_directory(Path(use["path"]), use["version"], reference, pattern)
                return path, use["version"]["hash"]
            # The node belongs to another user of this machine.
            to = _private_copy(use["version"]["hash"], pattern)
        details = self._details(reference)
        reference = _text(_version(details["asset"], details["version"]))
        _program.run(self._kind, "get", *_program.options(to=os.fspath(to), pattern=pattern or None), "--", reference)
        return self._file_or_directory(Path(to), details["version"], reference, pattern), details["version"]["hash"]

    def list(self, project: Optional[str] = None, search: str = "", user: Optional[str] = None) -> List[Asset]:
        """All names, sorted.

        :param project: the default is the project that ``fnode.toml`` names. Without that, or with ``""``, all projects count.
        :param search: only those with this text in their name, description or tags.
        """
        found: List[Asset] = []
        while True:
            after = "{}/{}".format(found[-1].project, found[-1].name) if found else ""
            filters = {"project": _project.of_list(project), "search": search, "after": after}
            query = _client.query(dict(filters, user=user or "", limit=str(_client.PAGE_SIZE)))
            page = _client.default().request("GET", "/{}s?{}".format(self._kind, query))["assets"]
            found.extend(_asset(asset) for asset in page)
            if len(page) < _client.PAGE_SIZE:
                return found

    def version(self, reference: Reference) -> Version:
        """The version that a reference names now. No files are fetched."""
        details = self._details(reference)
        return _version(details["asset"], details["version"])

    def versions(self, name: str) -> List[Version]:
        """The newest 200 versions of a name, the newest first."""
        details = self._details(name)
        return [_version(details["asset"], version) for version in details["versions"]]

    def files(self, reference: Reference, pattern: str = "") -> Dict[str, int]:
        """The size in bytes of each file of a version, by its path. No files are fetched."""
        route = self._route(self.version(reference)) + "/files?"
        sizes: Dict[str, int] = {}
        after = ""
        while True:
            query = _client.query({"pattern": pattern, "after": after, "limit": str(_client.PAGE_SIZE)})
            page = _client.default().request("GET", route + query)["files"]
            sizes.update((file["path"], file["size_bytes"]) for file in page)
            if len(page) < _client.PAGE_SIZE:
                return sizes
            after = page[-1]["path"]

    def lineage(self, reference: Reference) -> Lineage:
        """The job that made a version, and the jobs and services that use it."""
        details = self._details(reference)
        return Lineage(details.get("made_by"), details["used_by"], details["services"])

    def set_alias(self, reference: Reference, alias: str) -> None:
        """Points an alias such as ``champion`` to a version."""
        self._change(reference, {"set_aliases": [alias]})

    def remove_alias(self, name: str, alias: str) -> None:
        """Removes an alias. Its version stays."""
        self._change(name, {"remove_aliases": [alias]})

    def describe(
        self,
        reference: Reference,
        *,
        description: Optional[str] = None,
        tags: Optional[Names] = None,
        metadata: Optional[Mapping[str, Any]] = None,
    ) -> None:
        """Replaces the description or the tags of a name, or sets metadata of a version. None removes a key."""
        values = json.loads(json_text(dict(metadata or {}), "metadata"))
        change = {"description": description, "tags": None if tags is None else _names(tags), "metadata": values}
        self._change(reference, change)

    def move(self, name: str, project: str) -> None:
        """Moves a name with all its versions to another project. Jobs, schedules and services keep using it."""
        self._change(name, {"project": project})

    def remove(self, reference: Reference, keep: int = 0) -> str:
        """Removes a version. A name without ``@`` means all its versions, except for the newest `keep` ones.

        Returns a sentence that says what was removed, and which schedules and services use it.
        """
        query = "?keep={}".format(keep) if keep else ""
        return _client.default().request("DELETE", self._route(reference) + query)["done"]

    def _route(self, reference: Reference) -> str:
        if isinstance(reference, Version) and reference.label.startswith("v"):
            # Other versions may have the same content.
            name = full_name(reference.project, reference.name)
            reference = "{}@v{}-{}".format(name, reference.number, reference.hash)
        return "/{}s/{}".format(self._kind, segment(_text(reference)))

    def _details(self, reference: Reference) -> Dict[str, Any]:
        return _client.default().request("GET", self._route(reference))

    def _change(self, reference: Reference, change: Dict[str, Any]) -> None:
        _client.default().request("PATCH", self._route(reference), change)

    def _submitted_input(self, reference: str) -> str:
        inputs = [it for it in json.loads(os.environ.get("FNODE_INPUTS") or "[]") if it["kind"] == self._kind]
        meant = [it for it in inputs if self._is_input(reference, it)]
        if inputs and reference.startswith("hf://"):
            address, _, pattern = reference[len("hf://") :].partition(":")
            copies = _client.default().request("GET", self._route(reference) + "/hub-copies")["copies"]
            hashes = {it["hash"] for it in copies if address.partition("@")[2] in ("", it["revision"], it["commit"])}
            meant = [it for it in inputs if it["manifest"] in hashes and pattern in ("", it["pattern"])]
            meant.sort(key=lambda it: not it["path"].startswith(self._kind + "s/"))
        return _lasting(meant[0]) if meant else reference

    def _is_input(self, reference: str, given: Dict[str, Any]) -> bool:
        """Whether a name without a version means an input of the job."""
        if given["path"] == "{}s/{}".format(self._kind, reference):
            return True
        if reference.rpartition("/")[2] != given["name"].rpartition("/")[2]:
            return False
        try:
            return self._details(reference)["asset"]["project"] == self._details(_lasting(given))["asset"]["project"]
        except NotFoundError:
            # It has moved, or was removed.
            return "/" not in reference or reference == given["name"]

    def _use(self, reference: str, pattern: str) -> Dict[str, Any]:
        """Waits until the node has the files. Each request waits for a few seconds."""
        request = {"pattern": pattern, "job": self._job or _context.job_id() or ""}
        while True:
            use = _client.default().request("POST", self._route(reference) + "/uses", request)
            if use["is_ready"]:
                return use
            if ":/" not in reference:
                # An alias can move in the meantime.
                reference = _text(_version(use, use["version"]))

    def _file_or_directory(self, directory: Path, version: Dict[str, Any], reference: str, pattern: str) -> Path:
        if not version["is_file"]:
            return directory
        names = os.listdir(directory)
        if len(names) != 1:
            # The directory of the user has other files, too.
            names = list(self.files(reference, pattern))
        return directory / names[0] if names else directory


def reference_texts(references: Union[None, Reference, Iterable[Reference]]) -> List[str]:
    """One or several references as texts for the command line."""
    if isinstance(references, (str, Version)):
        references = [references]
    return [_text(reference) for reference in references or ()]


def _text(reference: Reference) -> str:
    """A `Version` is named by its hash, because its label can change after a partition."""
    if not isinstance(reference, Version):
        return reference
    return _pinned(full_name(reference.project, reference.name), reference.label, reference.hash)


def full_name(project: str, name: str) -> str:
    """The text that means a listed name in every project."""
    if not project:
        return name
    return name.replace(":/", ":/{}:".format(project), 1) if name.startswith("models:/") else project + "/" + name


def _lasting(given: Dict[str, Any]) -> str:
    """The version of an input of the job, wherever its name is now."""
    name = given["name"] if given["label"].startswith("mlflow") else "/" + given["name"]
    return _pinned(name, given["label"], given["manifest"])


def _own_choice() -> Optional[str]:
    """The project of this process, if the program would not find it."""
    chosen = _project.chosen()
    return None if chosen == _project.find()[0] else chosen


def _pinned(name: str, label: str, content: str) -> str:
    """The registry of MLflow knows its versions only by their numbers."""
    return "{}@{}".format(name, label if label.startswith("mlflow-") else content)


def _names(names: Names) -> List[str]:
    return [names] if isinstance(names, str) else list(names)


def _private_copy(content: str, pattern: str) -> str:
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return os.path.join(cache, "fnode", "versions", content + segment(pattern))


def _version(named: Dict[str, Any], info: Dict[str, Any]) -> Version:
    same = ("label", "hash", "number", "files", "total_bytes", "is_file", "user", "aliases", "metadata")
    added = datetime.fromtimestamp(info["added_unix_ms"] / 1000, timezone.utc)
    values = {key: info[key] for key in same}
    return Version(name=named["name"], project=named["project"], added=added, job=info["job"] or None, **values)


def _asset(info: Dict[str, Any]) -> Asset:
    same = ("name", "project", "owner", "description", "tags", "aliases")
    return Asset(latest=_version(info, info["latest"]), **{key: info[key] for key in same})
