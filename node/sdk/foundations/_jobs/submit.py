"""Submits a directory and a command as a job: `submit`, and `deploy` of earlier releases of Foundations."""

from __future__ import annotations

import json
import os
import sys

from .. import _config, _console, _program
from .._json_values import json_text
from . import submit_options
from .deployment import Deployment

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Dict, List, Mapping, Optional, Sequence, Union

    from .._versions.assets import Reference


def submit(
    *,
    scheduler_config: Optional[str] = None,
    job_directory: Optional[str] = None,
    job_dir: Optional[str] = None,
    project_name: Optional[str] = None,
    entrypoint: Optional[str] = None,
    params: Optional[Mapping[str, Any]] = None,
    ram: Optional[float] = None,
    num_gpus: Optional[int] = None,
    stream_job_logs: Optional[bool] = None,
    command: Union[None, str, Sequence[str]] = None,
    datasets: Union[None, Reference, Sequence[Reference]] = None,
    models: Union[None, Reference, Sequence[Reference]] = None,
    image: Optional[str] = None,
    gpu_model: Optional[str] = None,
    gpu_vendor: Optional[str] = None,
    gpu_share: Optional[str] = None,
    preemptible: bool = False,
    **options: Any,
) -> Deployment:
    """Submits a directory as a job. The job gets a copy of the files as they are now.

    An argument that is not given is taken from ``job.config.yaml`` in the directory, then from `set_project_name` and
    `set_job_resources`, then from the defaults.

    :param scheduler_config: name of a file in ``config/submission/``. It may choose a node or a pool. The
        default is ``scheduler``, which needs no file.
    :param job_directory: path of the directory. The default is the git repository around the working directory.
    :param job_dir: an older name of `job_directory`.
    :param project_name: name of the project. In a submitted job or a workspace, the default is its project. Elsewhere,
        it comes from ``fnode.toml``, the setting ``default_project``, or the name of the directory.
    :param entrypoint: program that runs `command`. The default is Python.
    :param params: parameters of the job. They are written to ``foundations_job_parameters.json`` in the directory.
    :param ram: required memory in gigabytes (10**9 bytes).
    :param num_gpus: number of required GPUs. The default is 0.
    :param stream_job_logs: whether to print the output of the job until it ends.
    :param command: the command as a list or as one string, for example ``"train.py --epochs 3"``. Python runs a command
        that begins with a ``.py`` file. The default is ``main.py``.
    :param datasets: references such as ``images@v3``. The job finds their files in ``datasets/NAME``.
    :param models: the same for ``models/NAME``.
    :param image: container image in which the job runs, such as ``python:3.12``. It replaces ``worker.image``.
    :param gpu_model: model of the GPUs, such as ``a100`` or ``a100,h100``. Without `num_gpus`, the job gets one GPU.
    :param gpu_vendor: vendor of the GPUs: ``nvidia``, ``amd`` or ``intel``.
    :param gpu_share: memory of a GPU that the job shares with others, such as ``6GiB``.
    :param preemptible: whether the job only uses what is idle, and gives way to other jobs.
    :param options: every other option of ``fnode submit``, with ``_`` for ``-``: ``cpus=4``, ``memory="16GiB"``,
        ``warm=True``. An option that can be repeated takes a list, and `env` and `label` also take a dict. Durations
        can be seconds, `array` can be a range, and `after` takes jobs. ``node="a"`` chooses a node, and ``nodes=2`` or
        ``nodes=(2, 4)`` is a number of nodes. With `wait`, the function returns when the job has ended. With
        `propagate`, a job that fails raises `SystemExit` with its exit code.
    :returns: the job.
    :raises TypeError: ``fnode submit`` has no such option, or it is given under two names.
    :raises ConfigurationError: the directory or the configuration does not exist, or a configuration file is invalid.
        This is also a `ValueError`.
    :raises NoDaemonError: no daemon runs on this machine.
    :raises SubmissionError: the node did not accept the job.

    Example::

        import foundations
        job = foundations.submit(job_directory=".", command=["main.py", "--epochs", "3"], params={"rate": 0.1})
        job.wait_for_deployment_to_complete()
    """
    # None is allowed, because the functions that users write around `submit` pass it on.
    task = {
        "config": scheduler_config or "scheduler",
        "entrypoint": None if entrypoint is None else _words(entrypoint),
        "command": [] if command is None else _words(command),
    }
    directory = job_directory if job_directory is not None else job_dir
    options.update(project_name=project_name, num_gpus=num_gpus, ram=ram, datasets=datasets, models=models)
    options.update(image=image, gpu_model=gpu_model, gpu_vendor=gpu_vendor, gpu_share=gpu_share)
    options.update(preemptible=preemptible)
    follow, wait, propagate = (options.pop(name, None) for name in submit_options.AFTER_SUBMISSION)
    values, words = submit_options.convert("submit", options)
    job = submit_task({"command": task}, directory, values, params, words)
    # Each job of an array has its own log.
    if (stream_job_logs or follow) and options.get("array") is None:
        print_log(job)
    elif stream_job_logs or follow or wait:
        job.wait_for_deployment_to_complete(log_output=False)
    ended = job._wait(60) if propagate else None
    if ended and ended["state"] != "completed":
        raise SystemExit((ended.get("ending") or {}).get("exit_code") or 1)
    return job


def deploy(
    project_name: Optional[str] = None,
    env: str = "local",
    entrypoint: str = "main.py",
    job_directory: Optional[str] = None,
    params: Optional[Mapping[str, Any]] = None,
) -> Deployment:
    """Submits a directory as a job, with the arguments of earlier releases of Foundations.

    :param project_name: name of the project, as for `submit`.
    :param env: ``local``, ``scheduler``, or the name of a file in ``config/``. It may choose a node or a pool.
        With ``local``, or a file that contains ``job_deployment_env: local``, the function returns when the job has
        ended. Otherwise, it returns when the job is accepted.
    :param entrypoint: path of a script in the directory, or its name as a module: ``package.module``.
    :param job_directory: path of the directory. The default is the git repository around the working directory.
    :param params: parameters of the job, as for `submit`.
    :returns: the job.
    :raises ConfigurationError, NoDaemonError, SubmissionError: like `submit`.

    Example::

        import foundations
        job = foundations.deploy(project_name="mnist", env="scheduler", entrypoint="main.py")
        print(job.get_job_status())
    """
    task = {"environment": env, "script": entrypoint}
    job = submit_task({"script": task}, job_directory, _config.job_values(project_name, None, None), params)
    if job._local:
        job.wait_for_deployment_to_complete(log_output=False)
    return job


def submit_task(
    task: Dict[str, Any],
    directory: Optional[str] = None,
    values: Optional[Dict[str, Any]] = None,
    params: Optional[Mapping[str, Any]] = None,
    options: Sequence[str] = (),
) -> Deployment:
    """Submits a task with the program `fnode`, which also reads the configuration files.

    :param task: a ``Task`` of ``node/crates/foundations/src/submission.rs``.
    :param directory: path of the directory. The default is the git repository around the working directory.
    :param values: the result of `_config.job_values`.
    :param options: further options of ``fnode submit``.
    :raises ConfigurationError, NoDaemonError, SubmissionError: like `submit`.
    """
    body = dict(submission(task, values), params=None if params is None else _params(params))
    if options:
        body["options"] = list(options)
    driver_script = sys.modules.get("foundations._stages.driver_script")
    if driver_script is not None and driver_script.is_loading():
        # A job loads its driver script only for the definitions in it.
        return driver_script.SkippedDeployment()
    from .._functions import script

    script.note_submission()
    job = _program.request("submit", os.path.abspath(directory) if directory else os.curdir, body)
    return Deployment(job["id"], job["project"], job["is_local"])


def submission(task: Dict[str, Any], values: Optional[Dict[str, Any]]) -> Dict[str, Any]:
    """A ``Submission`` of ``node/crates/foundations/src/submission.rs``, with the settings of this process."""
    return {
        "task": task,
        "values": values or {},
        "process_values": _config.process_values(),
        "process_stores": _config.process_end_points(),
    }


def print_log(job: Deployment) -> None:
    """Prints the output of a job until the job ends. The job continues after Ctrl-C."""
    _console.info("Job queued. Ctrl-C to stop streaming - job will not be interrupted or cancelled.")
    for line in job._stream_lines(lambda: _console.info("Job running, streaming logs.")):
        _console.write(line + "\n")
    result = "failed" if job.get_true_job_status() == "failed" else "completed"
    _console.info("Job '{}' has {}.".format(job.job_name(), result))


def _words(command: Union[str, Sequence[str]]) -> Union[str, List[str]]:
    return command if isinstance(command, str) else [str(word) for word in command]


def _params(params: Mapping[str, Any]) -> Dict[str, Optional[str]]:
    """The parameters in the format of the program.

    :raises TypeError: JSON has no such value.
    """
    if not hasattr(params, "items"):
        raise TypeError("params must be a dict, not {}".format(type(params).__name__))
    params = dict(params)
    record = json_text(params, "params")
    return {
        # Scalars of numpy become numbers. NaN stays NaN, because Python's JSON reader accepts it.
        "file": json.dumps(params, default=_to_json_value, indent=4),
        # The record takes standard JSON, which has no NaN.
        "record": None if '{"f":"' in record else record,
    }


def _to_json_value(value: Any) -> Any:
    to_list = getattr(value, "tolist", None)
    # The other values that `json_text` accepts are sets.
    return to_list() if to_list is not None else sorted(value)
