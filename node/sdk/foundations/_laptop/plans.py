"""Lets a node answer the requests that the program ``fnode`` answers on a machine of the lab.

The node gets copies of the few files that a request reads. The other side is
``node/crates/server/src/laptops/plans.rs``.
"""

from __future__ import annotations

import glob
import json
import os
from typing import Any, Callable

from .. import _client, _config, _project_file
from .._errors import ConfigurationError, SubmissionError
from . import text
from .transport import HttpsTransport

Say = Callable[[str], None]


class Copies:
    """Texts by their paths in the node's temporary directory."""

    def __init__(self) -> None:
        self.files: dict[str, str] = {}
        # The directories of this machine that the folders stand for.
        self.places = {"here": os.getcwd(), "home": _config.foundations_home()}
        # The project that this machine has found. The node sees neither the repository nor the settings.
        self.project = ""

    def add_configurations(self) -> None:
        for folder in "here", "home":
            for below in "config", "config/submission", "config/execution":
                directory = os.path.join(self.places[folder], *below.split("/"))
                for path in filter(os.path.isfile, glob.glob(os.path.join(glob.escape(directory), "*.config.yaml"))):
                    self.files[f"{folder}/{below}/{os.path.basename(path)}"] = text.read(path)

    def add_directory(self, directory: str) -> str:
        """Returns the folder for the directory of a job. It has the same name."""
        name = os.path.basename(directory)
        if not name or text.printable(name) != name:
            name = "default"
        self.places["job/" + name] = directory
        if file := _project_file.find(directory):
            self.files[f"job/{name}/{_project_file.FILE_NAME}"] = text.read(file)
        return "job/" + name


def ask(
    transport: HttpsTransport, name: str, path: str, copies: Copies, body: Any = None, say: Say | None = None
) -> Any:
    """Returns the result of a request. `say` gets the messages for the user, with ``warning: `` before warnings."""
    request = {"name": name, "path": path, "input": json.dumps(body), "files": copies.files}
    request["cache_mode"] = os.environ.get("FNODE_CACHE", "")
    request["default_project"] = copies.project
    response = transport.repeat(lambda: _client.Client(transport).request("POST", "/laptop/plans", request))

    def local(message: str) -> str:
        for folder, place in copies.places.items():
            message = message.replace(f"{response['root']}/{folder}", place)
        return message

    message = "it gave no answer"
    for line in filter(None, response["output"].split("\n")):
        answer = json.loads(line) if line.startswith("{") else {"message": line.replace("fnode: ", "", 1)}
        if "result" in answer:
            return answer["result"]
        message = local(answer["message"])
        if "error" in answer:
            raise (ConfigurationError if answer["error"] == "configuration" else SubmissionError)(message)
        if say is not None:
            say("warning: " * (answer.get("level") == "WARNING") + message)
    raise SubmissionError(
        f"the node cannot read the request: {message}; use the same version of fnode on both machines"
    )


def read_configuration(transport: HttpsTransport, name: str, path: str, say: Say) -> Any:
    """Answers ``read-config`` and ``object-stores`` for a file, and ``parallel-stages`` for a directory."""
    copies, is_directory = Copies(), os.path.isdir(path)
    file = os.path.abspath(os.path.join(path, "job.config.yaml") if is_directory else path)
    folder = copies.add_directory(os.path.dirname(file))
    copy = f"{folder}/{os.path.basename(file)}"
    copies.files[copy] = text.read(file)
    return ask(transport, name, folder if is_directory else copy, copies, say=say)
