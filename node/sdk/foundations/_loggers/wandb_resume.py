"""Lets ``wandb.init(id=..., resume=...)`` continue the run of an earlier job. The node then shows both as one experiment."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from typing import Any

from .. import _client

# `proto/src/experiment/marks.rs` has the same two tags.
ID_TAG = "wandb.id"
RESUMES_TAG = "wandb.resumes"


def request_of(arguments: Mapping[str, Any]) -> tuple[str, bool]:
    """The id that a call of ``init`` wants to resume, or an empty text, and whether that run must exist."""
    resume = arguments.get("resume") or os.environ.get("WANDB_RESUME")
    run_id = arguments.get("id") or os.environ.get("WANDB_RUN_ID")
    is_wanted = resume in (True, "allow", "auto", "must") and run_id and "FNODE_JOB_ID" in os.environ
    return str(run_id) if is_wanted else "", resume == "must"


def earlier_job(run_id: str) -> dict[str, Any] | None:
    """The newest other experiment of this user and project that had the run."""
    client = _client.default()
    own = client.request("GET", f"/jobs/{_client.segment(os.environ['FNODE_JOB_ID'])}")
    query = {
        "project": own["project"],
        "filter": f"tag:{ID_TAG} = {json.dumps(run_id, ensure_ascii=False)}",
        "experiments": "true",
        "all": "true",
        "current": "1",
    }
    jobs = client.request("GET", f"/jobs?{_client.query(query)}")["jobs"]
    return next((job for job in jobs if job["user"] == own["user"] and job["id"] != own["id"]), None)


def next_step(job: Mapping[str, Any]) -> int:
    return int(max((metric["step"] for metric in job.get("metrics", {}).values()), default=-1)) + 1


def restore(run: Any, job: Mapping[str, Any]) -> None:
    """Gives a run that W&B's server does not know the config and the summary of `job`. New settings stay."""
    config: dict[str, Any] = {}
    for name, value in job.get("params", {}).items():
        *path, last = name.split(".")
        level = config
        for key in path:
            if not isinstance(level.get(key), dict):
                level[key] = {}
            level = level[key]
        level[last] = value
    run.config.update({name: value for name, value in config.items() if name not in run.config})
    dict.update(run.summary, {name: metric["last"] for name, metric in job.get("metrics", {}).items()})
