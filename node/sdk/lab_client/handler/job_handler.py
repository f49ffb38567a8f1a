"""Jobs and scheduled jobs, with the methods of both generations of ML Lab's client."""

from __future__ import annotations

import logging
import os
from dataclasses import dataclass
from datetime import date, datetime, timezone
from typing import TYPE_CHECKING, Any, Dict, Iterable, List, Mapping, Optional, Sequence, Union

from foundations import _client, _console, _context, _program
from foundations._client import segment
from foundations._errors import NotFoundError, RefusedError
from foundations._jobs.deployment import Deployment

from .._days import within_days
from .._deleting import delete_each
from .._differences import ExplainsMissing, also_named, field_alias, refuse, refuse_action
from ..schema import JobInput, run_options

if TYPE_CHECKING:
    from ..environment import Environment

_STATUS = {"queued": "pending", "preparing": "pending", "completed": "succeeded"}
# The variable that marks the jobs of this handler.
_MARK = "LAB_DEPLOYED"
# Number of characters from the end of the log that are printed for a failed job.
_SHOWN_MAX = 1000
# The fields that jobs and services have only in ML Lab.
LACKING_FIELDS = (
    "container_image docker_image parameters configuration command args compute requirements endpoints labels "
    "description icon disabled admin_link feature_type deployment_type extension_id updated_at updated_by"
)


class LabJobConfig(JobInput):
    """A `JobInput` with the arguments of the first generation. `params` are environment variables."""

    image = field_alias("container_image")
    name = field_alias("display_name")
    params = field_alias("parameters")
    log = logging.getLogger(__name__)

    def __init__(
        self,
        image: Optional[str] = None,
        name: Optional[str] = None,
        params: Optional[Mapping[str, Any]] = None,
        **fields: Any,
    ) -> None:
        super().__init__(image, name, dict(params or {}), **fields)


@dataclass(frozen=True)
class Job(ExplainsMissing):
    """A job at the time when it was read."""

    id: str
    display_name: str
    #: ``pending``, ``running``, ``succeeded``, ``failed`` or ``stopped``.
    status: str
    started_at: Optional[datetime]
    stopped_at: Optional[datetime]
    #: All fields of ``fnode jobs --json``.
    metadata: Dict[str, Any]

    _LACKS = (LACKING_FIELDS + " exit_code", "see get_job_metadata")

    name = field_alias("display_name")
    docker_id = docker_name = internal_id = field_alias("id")
    finished_at = field_alias("stopped_at")

    @property
    def created_at(self) -> datetime:
        """The time of the submission."""
        return datetime.fromtimestamp(self.metadata["submitted_unix_ms"] / 1000, timezone.utc)

    @property
    def created_by(self) -> str:
        """The user who has submitted the job."""
        return str(self.metadata["user"])


class JobHandler(ExplainsMissing):
    """The jobs of an `Environment`. Methods raise `CommandError` if the cluster refuses a job.

    :param check_wait_time: ignored, because the end of a job is noticed immediately.
    :param deployment_client: ignored, because the node of this machine is used.
    """

    def __init__(self, env: Environment, check_wait_time: int = 10, deployment_client: Any = None) -> None:
        self.env = env
        self.check_wait_time = check_wait_time
        self.log = logging.getLogger(__name__)

    def deploy_job(self, job_input: JobInput, action_id: Optional[str] = None, wait: bool = False) -> Optional[str]:
        """Submits a job and returns its id. With `wait`, waits for its end, and returns None if it has failed."""
        refuse_action(action_id)
        job_id = str(_program.run("submit", *self._arguments(job_input, job_input.display_name))["id"])
        return job_id if not wait or self.wait_for_job_completion(job_id) else None

    def deploy_jobs(
        self, job_inputs: Iterable[JobInput], action_id: Optional[str] = None, wait: bool = False
    ) -> List[str]:
        """Submits several jobs. With `wait`, they run one after the other, and only successful ones are returned."""
        return list(filter(None, [self.deploy_job(job_input, action_id, wait) for job_input in job_inputs]))

    def run_job(self, job_config: JobInput, check_status: bool = True) -> bool:
        """Submits a job. With `check_status`, waits for its end, and returns whether it has succeeded."""
        return self.deploy_job(job_config, wait=check_status) is not None

    def run_jobs(self, job_configs: Iterable[JobInput], check_status: bool = True, parallel: bool = False) -> bool:
        """Runs jobs at the same time, or one after the other until one fails. Returns whether all have succeeded."""
        if parallel:
            job_ids = self.deploy_jobs(job_configs)
            return not check_status or self.wait_for_jobs_completion(job_ids)
        if not check_status:
            raise ValueError("jobs that run one after the other need check_status=True; or use fnode pipeline")
        return all(self.run_job(config) for config in job_configs)

    def wait_for_job_completion(self, job_id: str) -> bool:
        """Waits for the end of a job, and returns whether it has succeeded. If not, prints the end of its log."""
        job_id = self._find(job_id)["id"]
        state = Deployment(job_id)._wait(60)["state"]
        if state != "completed":
            log = self.get_job_logs(job_id, lines=_SHOWN_MAX)[-_SHOWN_MAX:]
            _console.warning("Job '{0}' has {1}; see fnode job show {0}\n{2}".format(job_id, state, log).rstrip())
        return bool(state == "completed")

    def wait_for_jobs_completion(self, job_ids: Iterable[str]) -> bool:
        """Waits for the end of all jobs, and returns whether all have succeeded."""
        succeeded = [self.wait_for_job_completion(job_id) for job_id in job_ids]
        return all(succeeded)

    def list_jobs(self) -> List[Job]:
        """The jobs of the project, the newest first. Experiments are jobs, too."""
        try:
            return [_job(line) for line in _client.default().jobs(project=self.env.project)]
        except NotFoundError:
            # The node learns of a project with its first job.
            return []

    def get_job(self, job_id: str) -> Optional[Job]:
        """The job of the project with this id or name, or None."""
        try:
            return _job(self._find(job_id))
        except NotFoundError:
            return None

    def get_job_metadata(self, job_id: str) -> Optional[Dict[str, Any]]:
        """All fields of ``fnode job show --json``, or None if there is no such job."""
        job = self.get_job(job_id)
        return job.metadata if job else None

    @also_named(job="job_id")
    def check_job_status(self, job_id: Union[str, Job]) -> Union[None, str, bool]:
        """See `Job.status`. None if there is no such job.

        With a `Job` instead of an id, this is `wait_for_job_completion`, as in the first generation.
        """
        if isinstance(job_id, Job):
            return self.wait_for_job_completion(job_id.id)
        job = self.get_job(job_id)
        return job.status if job else None

    def check_jobs_status(self, jobs: Iterable[Job]) -> bool:
        """Like `wait_for_jobs_completion`, with the results of `get_job`."""
        return self.wait_for_jobs_completion(job.id for job in jobs)

    def get_job_logs(self, job_id: str, lines: Optional[int] = None, since: Optional[datetime] = None) -> str:
        """The output of a job until now, or its last `lines`, or what it has written `since`."""
        job_id = self._find(job_id)["id"]
        limits = {"tail": str(lines or ""), "since_unix_ms": str(int(since.timestamp() * 1000)) if since else ""}
        try:
            pieces = _client.default().download("/jobs/{}/log?{}".format(segment(job_id), _client.query(limits)))
        except NotFoundError:
            # A job that has not started has no log.
            return ""
        log = b"".join(pieces).decode("utf-8", "replace")
        if since and not log:
            _console.warning("Job '{}' has written nothing since {}.".format(job_id, since.astimezone().isoformat(" ")))
        return log

    def delete_job(self, job_id: str) -> None:
        """Stops a job if it runs, and deletes it."""
        client = _client.default()
        job = _job(self._find(job_id))
        if job.metadata["project"] != self.env.project:
            raise not_in_project(self.env.project, "job", job_id)
        if job.status in ("pending", "running"):
            client.stop(job.id)
            Deployment(job.id)._wait(60)
        client.request("DELETE", "/jobs/" + segment(job.id))

    def delete_jobs(self, date_from: Optional[date] = None, date_to: Optional[date] = None) -> None:
        """Deletes the jobs that this user has deployed in the project with a handler, except the calling one.

        :param date_from: the first day of the submissions, like `date_to` the last one.
        """
        owner = calling_user(), self.env.project
        own = [job for job in self.list_jobs() if (job.metadata["user"], job.metadata["project"]) == owner]
        deployed = (job for job in own if _is_deployed(_client.default().job(job.id)))
        jobs = within_days(deployed, lambda job: job.created_at, date_from, date_to, "jobs that you have deployed")
        delete_each((job.id for job in jobs), self.delete_job)

    def schedule_job(self, job_input: JobInput, cron_string: str, **options: Any) -> str:
        """Runs a job regularly, and returns the name of the schedule.

        :param cron_string: five fields, such as ``0 2 * * *``.
        :param options: options of ``fnode schedule add``, such as ``timezone="Europe/Berlin"``.
        """
        name = job_input.display_name and simplified(job_input.display_name)
        arguments = self._arguments(job_input, name, _program.options(**options))
        return str(_program.run("schedule", "add", cron_string, *arguments)["name"])

    def list_scheduled_jobs(self) -> List[Dict[str, Any]]:
        """The schedules of the project, as in ``fnode schedule list --json``."""
        return list(_client.default().request("GET", "/schedules?project=" + segment(self.env.project))["schedules"])

    def delete_scheduled_job(self, name: str) -> None:
        """Removes a schedule of the project. Its jobs stay."""
        if all(schedule["name"] != name for schedule in self.list_scheduled_jobs()):
            raise not_in_project(self.env.project, "schedule", name)
        _client.default().request("DELETE", "/schedules/" + segment(name))

    def _find(self, job_id: str) -> Dict[str, Any]:
        """The details of a job that `list_jobs` has. For the node, a name means the newest job of any project."""
        client, project = _client.default(), self.env.project
        try:
            job = client.job(job_id)
            if job["project"] == project:
                return job
        except RefusedError as error:
            if error.status != 403:
                raise
        for line in client.jobs(project=project):
            if job_id in (line["id"], line.get("name")):
                return client.job(line["id"])
        raise not_in_project(project, "job", job_id)

    def _arguments(self, job_input: JobInput, name: Optional[str], more: Sequence[str] = ()) -> List[str]:
        directory, command, options = run_options(job_input)
        if getattr(job_input, "endpoints", None):
            refuse("The field endpoints of a job", "deploy a service")
        if not options["image"] and not getattr(job_input, "command", None):
            if directory is None:
                raise ValueError("the job has nothing to run; give it a container_image, a directory or a command")
            command = ["python", "__main__.py", *command]
        variables = {_MARK: "1", **(job_input.parameters or {})}
        env = ["{}={}".format(*pair) for pair in variables.items()]
        flags = _program.options(project=self.env.project, name=name, env=env, **options)
        return [directory or "--no-bundle", *flags, *more, *(["--", *command] if command else [])]


def not_in_project(project: str, kind: str, name: str) -> NotFoundError:
    """For a handler, the objects of other projects do not exist."""
    return NotFoundError(404, "not_found", "project {} has no {} {}".format(project, kind, name))


def calling_user() -> str:
    """The user to whom the node gives what this process creates."""
    named = os.environ.get("FNODE_USER") or os.environ.get("FOUNDATIONS_USER")
    return named or str(_client.default().request("GET", "/whoami")["user"]["name"])


def simplified(name: str) -> str:
    """A name for a service or a schedule: lower case, with a hyphen in the place of other characters."""
    return "-".join("".join(c if c.isascii() and c.isalnum() else " " for c in name.lower()).split())


def _is_deployed(job: Dict[str, Any]) -> bool:
    return _MARK in job.get("env", ()) and job["id"] != _context.job_id()


def _job(line: Dict[str, Any]) -> Job:
    times = [line.get(name) for name in ("started_unix_ms", "ended_unix_ms")]
    started, stopped = (datetime.fromtimestamp(ms / 1000, timezone.utc) if ms else None for ms in times)
    return Job(line["id"], line.get("name", ""), _STATUS.get(line["state"], line["state"]), started, stopped, line)
