"""The two jobs that the node submits for ``POST /retrain``: one calls the function, and one updates the service when
the first has completed."""

from __future__ import annotations

import json
import os
import sys

from .. import _client
from .._errors import FoundationsError
from . import LoadError


def _train(module: str, function: str) -> None:
    from .packages import import_function

    with open("foundations_job_parameters.json", encoding="utf-8") as file:
        parameters = json.load(file)
    try:
        train = import_function(os.getcwd(), "retrain", module, function)
    except LoadError as error:
        sys.exit(str(error))
    train(**parameters)


def _update(service: str, job: str, number: str, created_unix_ms: str) -> None:
    revision = {"from_job": job, "based_on": {"number": int(number), "created_unix_ms": int(created_unix_ms)}}
    try:
        _client.default().request("POST", "/services/{}/revisions".format(service), {"revision": revision})
    except FoundationsError as error:
        sys.exit("The result of job {} is not deployed: {}".format(job, error))
    print("Service {} is updated from job {}.".format(service, job))


if __name__ == "__main__":
    {"train": _train, "update": _update}[sys.argv[1]](*sys.argv[2:])
