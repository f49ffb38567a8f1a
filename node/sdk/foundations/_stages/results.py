"""Reads the results of stages from the jobs that ran them."""

from __future__ import annotations

import json
import os

from .. import _client
from .._errors import MissingPackageError, NotFoundError, RemoteException, SubmissionError
from .._jobs.deployment import Deployment, JobStatus
from . import record, transfer

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterator, List, Optional, Sequence, Tuple

    from .graph_run import GraphRun
    from .stage import Stage


class FinishedRun(Deployment):
    """The result of `Stage.run` in a job: a run of a graph that has ended in this process."""

    def __init__(self, job_id: str, graph_run: GraphRun) -> None:
        super().__init__(job_id, local=True)
        self._graph_run = graph_run

    def is_job_complete(self) -> bool:
        """True, although the job itself still runs."""
        return True

    def get_job_status(self) -> Optional[JobStatus]:
        """``Completed``."""
        return JobStatus("Completed")

    def wait_for_deployment_to_complete(self, wait_seconds: float = 5, log_output: bool = True) -> None:
        """Returns at once."""

    def fetch_job_results(self, wait_seconds: float = 5) -> Dict[str, Any]:
        """The same as `Deployment.fetch_job_results`."""
        return _as_results([self._graph_run.record], self._graph_run.outputs.get, {})


def fetch(deployment: Deployment, wait_seconds: float) -> Dict[str, Any]:
    """Implements `Deployment.fetch_job_results`.

    :raises RemoteException: the job failed.
    :raises NotFoundError: the job has no stages.
    """
    job = deployment._wait(wait_seconds)
    job_id = deployment.job_name()
    has_failed = job["state"] != "completed"
    try:
        runs = runs_of(job_id)
    except NotFoundError:
        if has_failed:
            raise RemoteException("job {} has {}; see its log".format(job_id, job["state"])) from None
        raise
    if has_failed:
        failed = next((stage for stage in _stages_of(runs) if stage.get("error")), None)
        if failed is None:
            raise RemoteException("job {} has {}".format(job_id, job["state"]))
        error = failed["error"]
        text = "stage {} of job {}: {}: {}"
        raise RemoteException(text.format(failed["name"], job_id, error["type"], error["exception"]))
    return _as_results(runs, lambda uuid: output_of(job_id, uuid), job)


def runs_of(job_id: str) -> List[Dict[str, Any]]:
    """The runs in the record of a job (``record.py``).

    :raises NotFoundError: the job has no stages.
    """
    data = b"".join(_client.default().artifact(job_id, record.NAME))
    return json.loads(data.decode("utf-8"))["runs"]


def output_of(job_id: str, uuid: str) -> Any:
    """The result of a stage that has called `persist`."""
    return transfer.read_value(b"".join(_client.default().artifact(job_id, "{}/{}".format(record.OUTPUT_FOLDER, uuid))))


class Job:
    """A graph of stages with the values of its hyperparameters.

    :param stage: the last stage.
    :param kwargs: the values of hyperparameters by name.

    Example::

        >>> import foundations
        >>> stage = foundations.create_stage(pow)(2, foundations.Hyperparameter("power"))
        >>> foundations.Job(stage, power=3).run()
        8
    """

    def __init__(self, stage: Stage, **kwargs: Any) -> None:
        self._stage = stage
        self._kwargs = kwargs

    def kwargs(self) -> Dict[str, Any]:
        """The values of the hyperparameters by name."""
        return dict(self._kwargs)

    def uuid(self) -> str:
        """The uuid of the last stage."""
        return self._stage.uuid()

    def run(self) -> Any:
        """Runs the graph in this process and returns the result of the last stage."""
        return self._stage.run_same_process(**self._kwargs)

    def serialize(self) -> bytes:
        """Converts the graph to bytes for `deserialize`.

        :raises SubmissionError: the graph cannot be pickled.
        """
        from .serialization import serialize_graph

        return serialize_graph(self._stage, self._kwargs, None)

    @staticmethod
    def deserialize(serialized: bytes) -> Job:
        """Converts bytes from `serialize` to a job. Pickled data can run any code, so the source must be trusted."""
        from .._functions import receiving

        graph = receiving.loads(serialized, is_job=False)
        return Job(graph["last"], **graph["params"])


class JobPersister:
    """Gives access to the stages of all jobs, for a `ResultReader`.

    Example::

        import foundations
        with foundations.JobPersister.load_archiver_fetch() as fetch:
            print(foundations.ResultReader(fetch).get_job_information())
    """

    @staticmethod
    def load_archiver_fetch() -> ArchiveFetch:
        """Returns an object for a ``with`` block and for `ResultReader`. It sends no request yet."""
        return ArchiveFetch()


class ArchiveFetch:
    """The jobs with stages in all projects."""

    def __enter__(self) -> ArchiveFetch:
        return self

    def __exit__(self, *error: object) -> None:
        return

    def jobs(self) -> Iterator[Dict[str, Any]]:
        """The jobs with stages, the newest first. The key ``runs`` contains their runs.

        :raises DaemonError: no daemon runs.
        """
        for job in _client.default().jobs(current="1"):
            artifacts = job.get("artifacts")
            # Without a list of artifacts, the record itself is requested.
            if artifacts and not any(artifact.get("key") == record.NAME for artifact in artifacts):
                continue
            try:
                yield dict(job, runs=runs_of(job["id"]))
            except NotFoundError:
                continue


class ResultReader:
    """Reads the results of stages from all jobs. Its tables need pandas.

    :param fetch: the result of `JobPersister.load_archiver_fetch`.

    Example::

        import foundations
        with foundations.JobPersister.load_archiver_fetch() as fetch:
            reader = foundations.ResultReader(fetch)
            print(reader.get_results())
    """

    def __init__(self, fetch: ArchiveFetch) -> None:
        self._jobs = list(fetch.jobs())

    def get_job_information(self) -> Any:
        """A data frame with one row for each stage of each job.

        :returns: the columns ``project_name``, ``job_name``, ``stage_id``, ``parent_ids`` (the needed stages),
            ``stage_name``, ``args``, ``status``, ``used_cache``, ``delta_time`` (in seconds) and
            ``has_unstructured_result``.
        :raises MissingPackageError: pandas is not installed.
        """
        return _data_frame(
            {
                "project_name": job["project"],
                "job_name": job["id"],
                "stage_id": stage["uuid"],
                "parent_ids": stage["needs"],
                "stage_name": stage["name"],
                "args": stage["arguments"],
                "status": stage["state"],
                "used_cache": bool(stage["hit"]),
                "delta_time": stage["seconds"],
                "has_unstructured_result": stage["output"] is not None,
            }
            for job, stage in self._jobs_and_stages()
        )

    def get_results(self) -> Any:
        """A data frame with one row for each stage of each job, and one column for each metric (its last value).

        :raises MissingPackageError: pandas is not installed.
        """
        rows = []
        for job, stage in self._jobs_and_stages():
            row = {"job_name": job["id"], "stage_id": stage["uuid"], "stage_name": stage["name"]}
            row.update({metric["key"]: metric["value"] for metric in stage["log"]})
            rows.append(row)
        return _data_frame(rows)

    def get_unstructured_results(self, job_name: str, stage_ids: Sequence[str]) -> List[Any]:
        """The results of stages that have called `persist`, and None for other stages."""
        stored = {stage["uuid"] for job, stage in self._jobs_and_stages() if job["id"] == job_name and stage["output"]}
        return [output_of(job_name, uuid) if uuid in stored else None for uuid in stage_ids]

    def get_error_information(self, job_name: str, stage_id: Optional[str] = None) -> Optional[Dict[str, Any]]:
        """The type, text and traceback of a stage's exception, or None if the stage has not failed.

        :param stage_id: uuid of the stage. The default is the first stage that has failed.
        """
        for job, stage in self._jobs_and_stages():
            if job["id"] == job_name and stage["error"] and stage_id in (None, stage["uuid"]):
                return stage["error"]
        return None

    def get_source_code(self, stage_id: str) -> Optional[str]:
        """The source code of a stage's function when the job ran, or None if it is unknown."""
        for job in self._jobs:
            for run in job["runs"]:
                for stage in run["stages"]:
                    if stage["uuid"] == stage_id:
                        return run["sources"].get(stage["function"])
        return None

    def create_working_copy(self, job_name: str, path: str) -> None:
        """Copies the files of a job, with its source code and outputs, to the directory `path`. Other files there stay.

        :raises SubmissionError: the files cannot be copied. The message contains the reason.
        """
        import subprocess

        from .._program import find_program

        # The program has the commands of Foundations if it is started with this name.
        command = ["foundations", "get", "job", "scheduler", job_name, "--save_dir", os.fspath(path)]
        done = subprocess.run(command, executable=find_program(), capture_output=True, text=True)
        if done.returncode != 0:
            lines = (done.stderr or done.stdout).strip().splitlines()
            text = lines[-1] if lines else "foundations get ended with exit code {}".format(done.returncode)
            raise SubmissionError(text)

    def _jobs_and_stages(self) -> Iterator[Tuple[Dict[str, Any], Dict[str, Any]]]:
        for job in self._jobs:
            for stage in _stages_of(job["runs"]):
                yield job, stage


def _stages_of(runs: List[Dict[str, Any]]) -> Iterator[Dict[str, Any]]:
    return (stage for run in runs for stage in run["stages"])


def _as_results(runs: List[Dict[str, Any]], output: Callable[[str], Any], job: Dict[str, Any]) -> Dict[str, Any]:
    """Converts runs to the format of Foundations.

    :param output: returns the result of a stage by its uuid.
    """
    contexts = {stage["uuid"]: _as_context(stage, output) for stage in _stages_of(runs)}
    errors = [context["error_information"] for context in contexts.values() if context["error_information"]]
    return {
        "provenance": {
            "stage_hierarchy": {
                stage["uuid"]: {"parents": stage["needs"], "name": stage["name"]} for stage in _stages_of(runs)
            },
            "job_run_data": runs[-1]["params"] if runs else {},
            "project_name": job.get("project"),
            "user_name": job.get("user"),
        },
        "global_stage_context": {"error_information": errors[0] if errors else None},
        "stage_contexts": contexts,
    }


def _as_context(stage: Dict[str, Any], output: Callable[[str], Any]) -> Dict[str, Any]:
    started_s = None if stage["started_unix_ms"] is None else stage["started_unix_ms"] / 1000
    seconds = stage["seconds"]
    return {
        "uuid": stage["uuid"],
        "stage_name": stage["name"],
        "stage_output": output(stage["uuid"]) if stage["output"] else None,
        "has_stage_output": stage["output"] is not None,
        "stage_log": stage["log"],
        "meta_data": stage["meta_data"],
        "error_information": stage["error"],
        "start_time": started_s,
        "end_time": None if started_s is None or seconds is None else started_s + seconds,
        "delta_time": seconds,
        "used_cache": bool(stage["hit"]),
        "cache_uuid": stage["key"],
        "is_context_aware": bool(stage["meta_data"]),
    }


def _data_frame(rows: Any) -> Any:
    try:
        import pandas
    except ImportError:
        text = "the results of stages are pandas data frames, but pandas is not installed: pip install pandas"
        raise MissingPackageError(text) from None
    return pandas.DataFrame(list(rows))
