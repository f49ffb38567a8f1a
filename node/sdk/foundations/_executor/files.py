"""Brings the files that a call has written into the directory of its caller, where a local process would write them."""

from __future__ import annotations

from typing import Optional

from .. import _client, _console, _home, _program
from .._errors import CommandError, FoundationsError
from .._jobs.deployment import _retry
from . import outcome


def bring_back(job_id: str, directory: str) -> Optional[FoundationsError]:
    """Applies the changes of a job that has ended, by the rules of ``fnode run``. Returns why that has failed.

    :raises DaemonError: the node does not answer.
    """
    outputs = _retry(lambda: _client.default().request("GET", f"/jobs/{_client.segment(job_id)}/files"))
    paths = [file["path"] for file in outputs["files"] if not outcome.is_file(file["path"])] + outputs.get(
        "removed", []
    )
    if not paths:
        return None
    if _home.uses_lab():
        _console.warning_once("Files that calls write stay in their jobs. Get them with: fnode job get JOB --to .")
        return None
    try:
        _program.run("job", "get", job_id, "--to", ".", directory=directory)
    except CommandError as error:
        return error
    return None
