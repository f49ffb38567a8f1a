"""Services, with the methods of the first generation of ML Lab's client. They return whether a service answers."""

from __future__ import annotations

import logging
import time
from typing import Any, Iterable, Mapping

from foundations import _console

from .._differences import field_alias
from ..schema import ServiceInput
from .service_handler import Service, ServiceHandler

# Time in seconds between two looks at a service that starts.
_POLL_S = 0.2


class LabServiceConfig(ServiceInput):
    """A `ServiceInput` with the arguments of the first generation. `params` are environment variables."""

    image = field_alias("container_image")
    name = field_alias("display_name")
    params = field_alias("parameters")
    log = logging.getLogger(__name__)

    def __init__(
        self, image: str | None = None, name: str | None = None, params: Mapping[str, Any] | None = None, **fields: Any
    ) -> None:
        # The default name is that of the image, without its registry and its tag.
        name = name or (image or "").rpartition("/")[2].partition("@")[0].partition(":")[0]
        super().__init__(image, name, dict(params or {}), **fields)


class LabServiceHandler:
    """The services of an `Environment`. Methods raise `CommandError` if the cluster refuses a service.

    :param check_wait_time: ignored, because a service that answers is noticed at once.
    """

    def __init__(self, env: Any, check_wait_time: int = 10) -> None:
        self.env = env
        self.check_wait_time = check_wait_time
        self.log = logging.getLogger(__name__)
        self._handler = ServiceHandler(env)

    def deploy_service(self, service_config: ServiceInput, check_status: bool = True) -> bool:
        """Starts a service. With `check_status`, waits until it answers or fails."""
        return self.deploy_services([service_config], check_status, parallel=True)

    def deploy_services(
        self, service_configs: Iterable[ServiceInput], check_status: bool = True, parallel: bool = False
    ) -> bool:
        """Starts services at the same time, or one after the other until one fails."""
        if parallel:
            names = self._handler.deploy_services(service_configs)
            return not check_status or self.check_services_status(map(self._handler._find, names))
        if not check_status:
            raise ValueError("services that start one after the other need check_status=True; or use parallel=True")
        return all(self.deploy_service(config) for config in service_configs)

    def update_service(self, service_config: ServiceInput, check_status: bool = True) -> bool:
        """Deletes the service with this name if it exists, and starts the new one."""
        old = self.get_service(service_config.display_name or "")
        if old is not None:
            old.remove()
        return self.deploy_service(service_config, check_status)

    def get_service(self, service_id: str) -> Service | None:
        """The service with this id or name, or None."""
        return self._handler.get_service(service_id)

    def check_service_status(self, service: Service) -> bool:
        """Waits until a service answers or fails."""
        service.refresh()
        while service.status == "pending":
            time.sleep(_POLL_S)
            service.refresh()
        if not service.is_healthy:
            _console.warning("Service {0} is {1}; see fnode service show {0}".format(service.id, service.state))
        return bool(service.is_healthy)

    def check_services_status(self, services: Iterable[Service]) -> bool:
        """Waits for all services."""
        answer = [self.check_service_status(service) for service in services]
        return all(answer)
