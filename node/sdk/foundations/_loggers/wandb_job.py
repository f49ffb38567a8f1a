"""Gives the job the name, group, tags and notes of a run of W&B, and sends its alerts to the webhooks."""

from __future__ import annotations

import os
import time
from datetime import timedelta
from typing import Any

from .. import _client, _console
from .._sweeps import reports
from .wandb_resume import ID_TAG

# The node shows this tag as the name of its job.
_NAME_TAG = "mlflow.runName"
_TEXT_MAX = 4096
_ALERT_PAUSE_S = 60

# The names and notes that runs of this process have given to the job. Any other is the user's, and stays.
_given = {""}
# When an alert with each title may be sent again.
_quiet_until: dict[str, float] = {}


def description(settings: Any) -> dict[str, str]:
    """The tags that stand for a run."""
    name = "" if settings.run_name == f"dummy-{settings.run_id}" else settings.run_name
    values = {
        "wandb.name": name,
        ID_TAG: settings.run_id,
        "group": settings.run_group,
        "job_type": settings.run_job_type,
    }
    return {**dict.fromkeys(settings.run_tags or (), ""), **{key: str(value) for key, value in values.items() if value}}


def name_job(name: str, notes: str) -> None:
    """A batch job that is only named after its script also takes the name."""
    job, notes = _request("GET", ""), _cut(notes)
    is_unnamed = job.get("name", "") in _given.union(map(os.path.basename, job.get("command", ())))
    marks: dict[str, Any] = {"tags": {_NAME_TAG: name}} if name and is_unnamed else {}
    if notes and (job.get("note") or "") in _given:
        marks["note"] = notes
    _given.update((name, notes))
    if marks:
        _request("PATCH", "/marks", marks)


def alert(title: Any, text: Any, level: Any = None, wait_duration: float | timedelta | None = None) -> None:
    """Implements ``run.alert``."""
    message = {"title": _cut(title), "text": _cut(text), "level": str(getattr(level, "value", level) or "INFO")}
    if time.monotonic() >= _quiet_until.get(message["title"], 0):
        pause = wait_duration.total_seconds() if isinstance(wait_duration, timedelta) else wait_duration
        _quiet_until[message["title"]] = time.monotonic() + (pause or _ALERT_PAUSE_S)
        _console.warning("Alert ({level}): {title}: {text}".format(**message))
        _request("POST", "/alerts", message)


def _cut(text: Any) -> str:
    return str(text).encode("utf-8", "replace")[:_TEXT_MAX].decode("utf-8", "ignore")


def _request(method: str, path: str, body: Any = None) -> Any:
    job = os.environ.get("FNODE_JOB_ID")
    return (
        reports._untraced(_client.default().request, method, f"/jobs/{_client.segment(job)}{path}", body) if job else {}
    )
