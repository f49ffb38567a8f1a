"""Services, with the methods of ML Lab's client. The id of a service is its name."""

from __future__ import annotations

import re
from datetime import datetime
from typing import TYPE_CHECKING, Any, Dict, Iterable, List, Optional

from foundations import _console, services
from foundations._errors import NotFoundError, RefusedError

from .._deleting import delete_each
from .._differences import ExplainsMissing, refuse_action
from ..schema import ServiceInput, run_options
from .job_handler import LACKING_FIELDS, calling_user, not_in_project, simplified

if TYPE_CHECKING:
    from ..environment import Environment

_STATUS = {"starting": "pending", "serving": "running", "updating": "running", "idle": "running", "failing": "failed"}


class Service(services.Service, ExplainsMissing):
    """A `foundations.services.Service` that also has the fields of ML Lab. `predict` and `call` send requests."""

    _LACKS = (
        LACKING_FIELDS + " metadata created_at created_by modified_at started_at stopped_at connection_port "
        "exposed_ports graphql_endpoint openapi_endpoint health_endpoint idle_timeout clear_volume_on_stop "
        "last_access_time last_access_user",
        "see details() and url",
    )

    @property
    def id(self) -> str:
        """The same as `name`, like `display_name`."""
        return self.name

    display_name = docker_id = docker_name = internal_id = id

    @property
    def is_healthy(self) -> bool:
        """Whether `status` is ``running``."""
        return self.status == "running"

    @property
    def status(self) -> str:
        """``pending``, ``running``, ``failed`` or ``stopped``."""
        return _STATUS.get(self.state, self.state)


class ServiceHandler(ExplainsMissing):
    """The services of an `Environment`. Methods raise `CommandError` if a service is refused or fails to start.

    :param deployment_client: ignored, because the node of this machine is used.
    """

    def __init__(self, env: Environment, deployment_client: Any = None) -> None:
        self.env = env

    def deploy_service(self, service_input: ServiceInput, action_id: Optional[str] = None, wait: bool = False) -> str:
        """Starts a service and returns its id. With `wait`, returns when it answers."""
        refuse_action(action_id)
        if not service_input.display_name:
            raise ValueError("the service has no name; give it a display_name")
        name = simplified(service_input.display_name)
        if _project_of(name) not in (None, self.env.project):
            raise ValueError("another project has a service {}; choose another name".format(name))
        replicas = getattr(service_input.compute, "max_replicas", None)
        arguments = dict(self._arguments(service_input), project=self.env.project, max_replicas=replicas, wait=wait)
        return services.start(name, **arguments).name

    def deploy_services(
        self, service_inputs: Iterable[ServiceInput], action_id: Optional[str] = None, wait: bool = False
    ) -> List[str]:
        """Starts several services, and returns their ids."""
        return [self.deploy_service(service_input, action_id, wait) for service_input in service_inputs]

    def deploy_model(self, key: str, name: Optional[str] = None, wait: bool = True, **fields: Any) -> Service:
        """Serves a stored model, like the button Deploy of ML Lab.

        :param key: such as ``models/iris.pkl.v2``.
        :param name: the default is the name of the file up to its first dot.
        :param fields: further fields of `ServiceInput`.
        """
        name = name or key.rpartition("/")[2].partition(".")[0]
        service_id = self.deploy_service(ServiceInput(display_name=name, model=key, **fields), wait=wait)
        return self._find(service_id)

    def update_service(self, service_id: str, service_update: ServiceInput, wait: bool = True) -> str:
        """Starts a new revision with the given fields. The old one answers until the new one is ready."""
        service, arguments = self._find(service_id), self._arguments(service_update)
        replicas = getattr(service_update.compute, "max_replicas", None)
        if replicas:
            service.scale(max_replicas=replicas)
        if any(arguments.values()):
            service.update(wait=wait, **arguments)
        return service_id

    def list_services(self) -> List[Service]:
        """The services of the project."""
        return [Service(service._info) for service in services.list(self.env.project)]

    def get_service(self, service_id: str) -> Optional[Service]:
        """None if the project has no such service."""
        try:
            return self._find(service_id)
        except NotFoundError:
            return None

    def check_service_status(self, service_id: str) -> Optional[str]:
        """See `Service.status`. None if there is no such service."""
        service = self.get_service(service_id)
        return service.status if service else None

    def get_service_logs(self, service_id: str, lines: Optional[int] = None, since: Optional[datetime] = None) -> str:
        """The output of the newest replica, with the limits of `JobHandler.get_job_logs`."""
        started = [one for one in self._find(service_id).details()["replicas"] if one.get("started_unix_ms")]
        return self.env.job_handler.get_job_logs(started[0]["job"], lines, since) if started else ""

    def delete_service(self, service_id: str) -> None:
        """Stops a service and forgets it."""
        self._find(service_id).remove()

    def delete_services(self) -> None:
        """Deletes the services of this user in the project."""
        user = calling_user()
        own = [service for service in self.list_services() if service._info["user"] == user]
        delete_each(own, Service.remove)

    def _find(self, name: str) -> Service:
        """The service with this id, or with the id that `deploy_service` makes from this display name."""
        for candidate in filter(None, dict.fromkeys([name, simplified(name)])):
            if _project_of(candidate) == self.env.project:
                return Service(services.get(candidate)._info)
        raise not_in_project(self.env.project, "service", name)

    def _arguments(self, given: ServiceInput) -> Dict[str, Any]:
        directory, command, options = run_options(given)
        # An endpoint can have more than the port, as in `9001/webapp/ui`.
        port = re.match(r"\d+", str(given.endpoints[0])) if given.endpoints else None
        options.update(directory=directory, command=command, env=given.parameters, port=port and port.group())
        if len(given.endpoints or ()) > 1:
            _console.warning_once("A service has one port, so only the first of its endpoints is served.")
        health = getattr(given, "health_endpoint", None)
        options["health"] = health and "/" + re.sub(r"^(\d+b?)?/?", "", health)
        key = getattr(given, "model", None)
        if key:
            info = self.env.file_handler.get_file_info(key)
            if info is None or info.data_type != "model":
                raise ValueError("{} is not the key of a model; see env.file_handler.list_remote_files()".format(key))
            options["models"] = info.reference
        return options


def _project_of(name: str) -> Optional[str]:
    """The project of a service. None if the name is free, and empty if the project is hidden."""
    try:
        return str(services.get(name)._info["project"])
    except NotFoundError:
        return None
    except RefusedError as error:
        if error.status != 403:
            raise
        return ""
