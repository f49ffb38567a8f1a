"""The runs in which experiments are stored. They are those of MLflow's protocol, which every node speaks.

So one process can have many of them, and the first one of a job is that job itself.
"""

from __future__ import annotations

import json
import os
import platform
import sys
import time
import uuid
from typing import Any, Dict, Mapping, Optional
from urllib.parse import quote

from foundations import _client
from foundations._errors import NotFoundError, RefusedError

_DEFAULT_PROJECT, _DEFAULT_ID = "default", "0"


class Run:
    """Starts a run in a project.

    :raises NoDaemonError: no daemon runs on this machine.
    """

    def __init__(self, project: str, name: str, tags: Mapping[str, str]) -> None:
        tags = dict(tags, **{"mlflow.source.name": os.path.basename(sys.argv[0]) or "python"})
        self._experiment = experiment_id(project)
        request = {"experiment_id": self._experiment, "run_name": name, "start_time": now_ms(), "tags": _pairs(tags)}
        self._id = _call("runs/create", request)["run"]["info"]["run_id"]
        group, _, index = self._id.partition("-")
        self.job_id = str(uuid.UUID(group)) + ("/" + index if index else "")

    def log_params(self, params: Mapping[str, str]) -> None:
        _call("runs/log-batch", {"run_id": self._id, "params": _pairs(params)})

    def log_tags(self, tags: Mapping[str, str]) -> None:
        _call("runs/log-batch", {"run_id": self._id, "tags": _pairs(tags)})

    def log_metric(self, key: str, value: float, step: int) -> None:
        # JSON has no NaN, so the number is sent as text.
        point = {"run_id": self._id, "key": key, "value": repr(value), "step": step, "timestamp": now_ms()}
        _call("runs/log-metric", point)

    def upload(self, name: str, content: bytes) -> None:
        path = "mlflow-artifacts/artifacts/{}/{}/artifacts/{}".format(self._experiment, self._id, quote(name))
        _send("PUT", path, content)

    def end(self, status: str) -> None:
        _call("runs/update", {"run_id": self._id, "status": status, "end_time": now_ms()})


def experiment_id(project: str) -> str:
    """The id that MLflow's protocol has for a project. A missing project is created."""
    if project == _DEFAULT_PROJECT:
        return _DEFAULT_ID
    path = "mlflow/experiments/get-by-name?experiment_name=" + _client.segment(project)
    try:
        return str(_send("GET", path, None)["experiment"]["experiment_id"])
    except NotFoundError:
        pass
    try:
        return str(_call("experiments/create", {"name": project})["experiment_id"])
    except RefusedError as error:
        if error.code != "RESOURCE_ALREADY_EXISTS":
            raise
    return str(_send("GET", path, None)["experiment"]["experiment_id"])


def host() -> Dict[str, Any]:
    """Describes this machine, with the fields of ML Lab."""
    return {
        "hostname": platform.node(),
        "os": "{} {}".format(platform.system(), platform.release()),
        "cpu": platform.machine(),
        "cpuCores": os.cpu_count(),
        "memorySize": os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") >> 20,
        "pythonVersion": platform.python_version(),
    }


def now_ms() -> int:
    return int(time.time() * 1000)


def _pairs(values: Mapping[str, str]) -> Any:
    return [{"key": key, "value": value} for key, value in values.items()]


def _call(route: str, request: Mapping[str, Any]) -> Any:
    return _send("POST", "mlflow/" + route, json.dumps(request).encode("utf-8"))


def _send(method: str, path: str, body: Optional[bytes]) -> Any:
    response = _client.default()._transport.send(method, "/api/2.0/" + path, body, _client.TIMEOUT_S, False)
    answer = json.loads(response.read().decode("utf-8"))
    if response.status >= 400:
        kind = NotFoundError if response.status == 404 else RefusedError
        raise kind(response.status, answer.get("error_code", "unknown"), answer.get("message", ""), "")
    return answer
