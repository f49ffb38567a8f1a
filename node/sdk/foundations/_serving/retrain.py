"""``POST /retrain``. It submits two jobs: one calls the function, and one updates the service when the first has
completed. So the update does not depend on the replica. Both jobs run this module."""

from __future__ import annotations

import json
import os
import sys

from .. import _client
from .._errors import FoundationsError
from . import LoadError, RequestError

# What the job for training takes over from the job of the replica.
_INHERITED = "project cpu_milli memory_bytes gpus gpu_memory_bytes python labels data secrets environment image".split()
_INHERITED += ["gpu_model", "gpu_vendor"]
_COMMAND = ["python", "-m", "foundations._serving.retrain"]


def submit(service: str, source: dict, entrypoint: int, parameters: dict) -> str:
    """Submits the jobs, and returns the id of the first."""
    function, client = source["entrypoints"][entrypoint], _client.default()
    if source["label"] or "FNODE_JOB_ID" not in os.environ:
        raise RequestError("only a service from a job or a directory can be retrained; add a new version instead", 409)
    try:
        replica = client.job(os.environ["FNODE_JOB_ID"])
        training = {name: replica[name] for name in _INHERITED if name in replica}
        training.update(
            name="retrain-" + service,
            command=[*_COMMAND, "train", function["module"], function["function"]],
            bundle=replica["bundle"]["manifest"],
            env={name: value for name, value in replica["env"].items() if not name.startswith("FNODE_")},
            params=json.dumps(parameters),
        )
        job = client.request("POST", "/jobs", training)["id"]
        update = {"project": replica["project"], "name": "update-" + service, "cpu_milli": 100, "retries": 2}
        client.request("POST", "/jobs", dict(update, command=[*_COMMAND, "update", service, job], after=[{"job": job}]))
    except FoundationsError as error:
        raise RequestError("cannot submit the job: {}".format(error), 500) from None
    return job


def _train(module: str, function: str) -> None:
    from .packages import import_function

    with open("foundations_job_parameters.json", encoding="utf-8") as file:
        parameters = json.load(file)
    try:
        train = import_function(os.getcwd(), "retrain", module, function)
    except LoadError as error:
        sys.exit(str(error))
    train(**parameters)


def _update(service: str, job: str) -> None:
    _client.default().request("POST", "/services/{}/revisions".format(service), {"revision": {"from_job": job}})
    print("Service {} is updated from job {}.".format(service, job))


if __name__ == "__main__":
    {"train": _train, "update": _update}[sys.argv[1]](*sys.argv[2:])
