"""A repository of the Hub that a submission names is downloaded in the lab, by a job of its own."""

from __future__ import annotations

from typing import Any, Callable

from .._client import Client, segment
from .._errors import NotFoundError, SubmissionError


def provide(client: Client, request: dict[str, Any], say: Callable[[str], None]) -> None:
    """Returns when the cluster has a copy of each ``hf://`` input of a ``SubmitRequest``."""
    for wanted in request.get("inputs", ()):
        if not wanted["reference"].startswith("hf://"):
            continue
        address = ":".join(filter(None, (wanted["reference"], wanted["pattern"])))
        try:
            source = client.request("GET", f"/{wanted['kind']}s/{segment(address)}")["version"]["source"]
            if source != address:
                say(f"warning: the Hub was not asked for a newer commit; the job gets the cluster's copy {source}")
        except NotFoundError:
            _download(client, request, wanted["kind"], address, say)


def _download(client: Client, request: dict[str, Any], kind: str, address: str, say: Callable[[str], None]) -> None:
    command = ["sh", "-c", '"$FNODE_BIN" "$@"', "sh", kind, "add", address]
    job = {"name": "download", "command": command, "project": request["project"], "secrets": request["secrets"]}
    job["env"] = {name: value for name, value in request["env"].items() if name.startswith("HF_")}
    job["shell"] = request["shell"]
    found = client.request("POST", "/jobs", job)
    say(f"job {found['id']} fetches {address} for the cluster")
    while found["state"] in ("queued", "preparing", "running"):
        found = client.wait(found["id"], 30)
    if found["state"] != "completed":
        lines = client.log(found["id"]).decode(errors="replace").splitlines()
        why = lines[-1].replace("fnode: ", "", 1) if lines else f"job {found['id']} is {found['state']}"
        raise SubmissionError(
            f"{why}; to choose the node: fnode submit --no-bundle --node NAME -- fnode {kind} add {address}"
        )
