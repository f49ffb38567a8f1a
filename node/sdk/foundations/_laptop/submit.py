"""Submits a directory of a laptop. A node turns the options into a request, and this module adds the bundle to it."""

from __future__ import annotations

import os
import posixpath
import re
from typing import Any, Sequence

from .. import _client, _console, _project, _shell, _system
from .._atomic_file import atomic_file
from .._errors import ConfigurationError, RefusedError, SubmissionError
from . import checkout, command, environment, fetched, hub, listing, plans, private_files, text, upload
from .listing import Entry
from .plans import Copies, Say
from .transport import HttpsTransport, shared

_PARAMETERS_FILE = "foundations_job_parameters.json"
_PARAMETERS_MAX = 128 << 10
# The files among which `node/crates/local/src/package_files.rs` chooses, and those that it reads to do that.
_PACKAGE_FILE = re.compile(
    r"(?i)(config/|requirements/)?([^/]*requirements[^/]*\.txt|(env|conda)[^/]*\.ya?ml|setup\.(py|cfg)|Pipfile"
    r"|[^/]*\.(toml|lock))|requirements/[^/]*\.txt"
)
# The node gets at most this many files to choose from, and this many bytes of each.
_COPIES_MAX = 100
_COPY_MAX = 1 << 20


class Submission:
    """The steps of one submission. `body` is a ``PlanInput`` of ``node/crates/foundations/src/laptop.rs``."""

    def __init__(self, transport: HttpsTransport, body: dict[str, Any], say: Say, directory: str | None = None) -> None:
        """Checks the options. Without `directory`, they name it. With ``.``, the job gets the repository around it."""
        self._transport, self._client, self._body, self._say = transport, _client.Client(transport), body, say
        body["umask"] = _umask()
        active = os.environ.get("VIRTUAL_ENV") or os.environ.get("CONDA_PREFIX")
        body["environment_programs"] = environment.programs(environment.of_caller() if "submission" in body else active)
        self._directory, self._copies = directory, Copies()
        directory = directory and os.path.abspath(directory)
        self.root = ""
        # A copy of the standard input of a run.
        self.input: str | None = None
        self._entries: dict[str, Entry] = {}
        self._facts: dict[str, Any] = {}
        self.bundle: dict[str, Any] | None = None
        self.sent_bytes = 0
        self._destination: tuple[str, str, str | None] = ("", "", None)
        transport.learn_nodes()
        self._copies.add_configurations()
        self._folder = self._copies.add_directory(directory or "default")
        if directory is not None:
            self._add_job_configuration(directory)
            self._copies.project = _project.find(directory)[0]
        self.plan = self._ask(None)

    def prepare(self) -> dict[str, Any]:
        """Sends the directory. Returns the ``SubmitRequest``."""
        named = (
            self.plan["dir"] if self._directory is None else None if self._directory == os.curdir else self._directory
        )
        root = here = listing.directory(named or os.curdir)
        if not named and not self.plan["no_bundle"]:
            root, self._body["start"] = listing.top_around(self._client, here)
        if self._directory is None:
            self._folder = self._copies.add_directory(root)
            self._copies.project = _project.find(root)[0]
        if self.plan["params_file"]:
            _write_parameters(here, self.plan["params_file"])
        self.root = root
        if not self.plan["no_bundle"]:
            if self.plan["git"] and not os.path.isdir(os.path.join(root, ".git")):
                raise ConfigurationError(f"--git finds no directory .git in {root}; submit the top of a clone")
            self._entries = self._transport.repeat(lambda: listing.list_bundle(self._client, root, self.plan["git"]))
            self._add_copies(root)
        self.plan = self._ask(self._say)
        request = self.plan["request"]
        request["command"] = command.for_linux(request["command"], here, self._from_start())
        if self._entries:
            request["command"] = command.into_copy(request["command"], root, self._entries, self.plan["work"])
        for warning in command.about_command(request["command"], self._from_start()):
            self._say("warning: " + warning)
        if not self.plan["no_bundle"]:
            request["checkout"], changed = checkout.add_checkout(self._client, root, self._entries)
            self._facts = private_files.facts(root, self._entries, changed)
        if self.input:
            self._entries[listing.INPUT_FILE] = Entry("file", self.input)
        source = self._source(root)
        is_unrelated = source == "option" and self.plan["no_bundle"]
        self._destination = (request["project"], source, None if is_unrelated else root)
        _shell.add_to(self._client, request, root, self._entries)
        with _project.storing(*self._destination):
            hub.provide(self._client, request, self._say)
            self._transport.repeat(lambda: self._complete(root))
        self._transport.senders[request["bundle"][:10]] = self._send_files
        return request

    def submit(self) -> dict[str, Any]:
        """Sends the directory and submits the job. Returns the ``SubmitResponse``."""
        request, tries = self.prepare(), 0

        def post() -> dict[str, Any]:
            nonlocal tries
            tries += 1
            try:
                return self._client.request("POST", "/jobs", request)
            except RefusedError as error:
                # The request has its id, so a lost response cannot cause a second job.
                if tries == 1 or "already exists" not in error.message:
                    raise
            job = self._client.job(request["id"])
            count = job.get("array", {}).get("total", 1)
            return {"id": job["id"], "jobs": count, "held_by": [], "state": job["state"], "warning": ""}

        try:
            with _project.storing(*self._destination):
                answer = self._transport.repeat(post)
        finally:
            self._transport.senders.pop(request["bundle"][:10], None)
        if answer["warning"]:
            self._say("warning: " + answer["warning"])
        return answer

    def _complete(self, root: str) -> None:
        """Sends the files, and lets the node choose the earlier results that the job gets."""
        self._send_files()
        request, is_sweep = self.plan["request"], self._body.get("is_template", False)
        body = {"job": request, "is_sweep": is_sweep}
        found = fetched.among(root, self._entries)
        body["fetched"] = {listing.to_manifest(path): origin for path, origin in found.items()}
        answer = self._client.request("POST", "/laptop/preparations", body)
        request["env"] = answer["env"]
        for warning in answer["warnings"]:
            self._say("warning: " + warning)
        for path in answer["left_out"]:
            del self._entries[listing.from_manifest(path)]
        if answer["left_out"]:
            self._send_files()

    def _source(self, root: str) -> str:
        """Where the name of the project has come from."""
        found, source = _project.find(root)
        options = self._options()
        options = options[: options.index("--")] if "--" in options else options
        is_option = any(word.partition("=")[0] == "--project" for word in options)
        is_argument = "project_name" in self._body.get("submission", {}).get("values", {})
        return "option" if is_option or is_argument or found != self.plan["request"]["project"] else source

    def _ask(self, say: Say | None) -> dict[str, Any]:
        return plans.ask(self._transport, "plan", self._folder, self._copies, self._body, say)

    def _add_job_configuration(self, directory: str) -> None:
        for name in _PARAMETERS_FILE, "config/" + _PARAMETERS_FILE:
            if os.path.exists(os.path.join(directory, name)):
                self._copies.files[f"{self._folder}/{name}"] = ""
        path = os.path.join(directory, "job.config.yaml")
        if os.path.lexists(path):
            self._copies.files[self._folder + "/job.config.yaml"] = text.read(path)
            self._body["has_engine"] = bool(self._client.request("GET", "/images")["nodes_with_engine"])

    def _add_copies(self, root: str) -> None:
        """Adds the files that may list packages."""
        files = {path: entry for path, entry in self._entries.items() if entry.kind == "file" and path.isprintable()}
        named = [word.partition("=")[2] for word in self._options() if word.startswith("--packages=")]
        start = self._body.get("start", "")
        lists = [path for path in (posixpath.normpath(posixpath.join(start, it)) for it in named) if path in files]
        folder = posixpath.normpath(posixpath.join(start, self.plan["request"].get("chdir", "")))
        for above in ["", *(folder[: at + 1] for at, letter in enumerate(folder + "/") if letter == "/")]:
            above = above and above.rstrip("/") + "/"
            near = [path for path in files if path.startswith(above) and _PACKAGE_FILE.fullmatch(path[len(above) :])]
            lists += sorted(near, key=len)[:_COPIES_MAX]
        self._body["package_files"] = lists
        for path in lists:
            with open(files[path].source, "rb") as file:
                data = file.read(_COPY_MAX)
            try:
                self._copies.files[f"{self._folder}/{path}"] = text.decode(data)
            except ValueError:
                self._copies.files[f"{self._folder}/{path}"] = data.decode(errors="replace")

    def _from_start(self) -> dict[str, Entry]:
        """The entries by their paths from where the user stands."""
        start = self._body.get("start")
        return (
            {posixpath.relpath(f"/{path}", f"/{start}"): it for path, it in self._entries.items()}
            if start
            else self._entries
        )

    def _options(self) -> list[str]:
        return self._body.get("arguments") or self._body.get("submission", {}).get("options", [])

    def _send_files(self) -> None:
        request = self.plan["request"]
        image = {"name": request.get("image"), "project": request["project"], "for_job": True}
        while image["name"] and not self._client.request("POST", "/images", image)["done"]:
            pass
        if self.plan["no_bundle"] and not self.input:
            return
        self.bundle, sent = upload.send_bundle(
            self._transport, self._entries, self._facts, self._body.get("is_run", False)
        )
        self.sent_bytes += sent
        request["bundle"] = self.bundle["manifest"]
        if request["environment"]:
            request["environment"]["content"] = self._entries[request["environment"]["path"]].content
        if request["checkout"] and "diff" in request["checkout"]:
            request["checkout"]["diff"]["content"] = self._entries[checkout.DIFF_FILE].content


def with_local_values(arguments: Sequence[str]) -> list[str]:
    """The arguments of ``fnode submit``, with the contents of the files of this machine that they name."""
    words, rest = [], list(arguments)
    while rest and rest[0] != "--":
        word = rest.pop(0)
        name, has_value, value = word.partition("=")
        if name not in ("--params", "--packages", "--checkpoint", "--chdir") or not (has_value or rest):
            words.append(word)
            continue
        value = value if has_value else rest.pop(0)
        if name == "--params" and not value.lstrip().startswith(("{", "[")):
            if os.path.isfile(value) and os.path.getsize(value) > _PARAMETERS_MAX:
                raise ConfigurationError(f"{value} has more than 128 KiB; put it into the directory instead")
            start = "---\n" if value.lower().endswith((".yaml", ".yml")) else ""
            value = start + text.read(value)
            if not value.strip():
                continue
        elif name in ("--packages", "--checkpoint", "--chdir"):
            value = value.replace("\\", "/")
        words.append(f"{name}={value}")
    return words + rest


def request(name: str, path: str, body: dict[str, Any] | None) -> Any:
    """Does what `_program.request` does on a machine of the lab."""
    transport = shared()
    try:
        if body is None:
            return plans.read_configuration(transport, name, path, _say_in_python)
        body = dict(body, options=with_local_values(body.get("options", [])))
        listing.directory(path)
        values = {"submission": body, "is_template": name == "prepare"}
        submission = Submission(transport, values, _say_in_python, path)
        if name == "prepare":
            return submission.prepare()
        job, project = submission.submit()["id"], submission.plan["request"]["project"]
    except RefusedError as error:
        raise SubmissionError(str(error)) from None
    _console.info(f"Job submitted with ID '{job}' in project '{project}'.")
    return {"id": job, "project": project, "is_local": submission.plan["is_local"]}


def _umask() -> int | None:
    if not _system.IS_POSIX:
        return None
    os.umask(own := os.umask(0o077))
    return own


def _say_in_python(message: str) -> None:
    _console.warning_once(message.replace("warning: ", "", 1))


def _write_parameters(root: str, content: str) -> None:
    path = os.path.join(root, _PARAMETERS_FILE)
    try:
        with atomic_file(path) as file:
            file.write(content.encode())
    except OSError as error:
        raise ConfigurationError(f"cannot write {path}: {error.strerror}") from None
