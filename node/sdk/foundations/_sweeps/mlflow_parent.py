"""Makes the MLflow runs of trials children of the run that is active where the trials are submitted."""

from __future__ import annotations

import json
import sys
import uuid
from typing import Sequence

from .. import _client, _console
from .._errors import NotFoundError


def parent_options(options: Sequence[str]) -> list[str]:
    """The options of ``fnode submit`` that pass the active run on. Variables in `options` stay as they are."""
    run = getattr(sys.modules.get("mlflow"), "active_run", lambda: None)()
    # Variables are a part of the key of a reused job, and each parent is new.
    if run is None or any(option.partition("=")[0] == "--cache" for option in options):
        return []

    def is_given(prefix: str) -> bool:
        return any(option.startswith("--env=" + prefix) for option in options)

    # MLflow gives these tags to each new run. A run inside another one keeps its own parent.
    tags = json.dumps({"mlflow.parentRunId": run.info.run_id})
    added = [] if is_given("MLFLOW_RUN_CONTEXT=") else ["--env=MLFLOW_RUN_CONTEXT=" + tags]
    if not is_given("MLFLOW_TRACKING_URI=") and not _is_in_cluster(run.info.run_id):
        _console.warning_once(
            "The active MLflow run is not in this cluster. Trials become its children only if they log to its "
            "server, so give them MLFLOW_TRACKING_URI with the option env."
        )
    elif not is_given("MLFLOW_EXPERIMENT_"):
        added.append("--env=MLFLOW_EXPERIMENT_ID=" + run.info.experiment_id)
    return added


def _is_in_cluster(run_id: str) -> bool:
    try:
        _client.default().job(str(uuid.UUID(run_id.partition("-")[0])))
    except (ValueError, NotFoundError):
        return False
    return True
