"""Services: models, packages and commands that the cluster serves over HTTP. This works inside and outside of jobs.

Example::

    import foundations

    service = foundations.services.start("digits", models="digits@champion", max_replicas=4)
    print(service.predict(inputs=[[0.0] * 64]))
"""

from __future__ import annotations

import http.client
import json
import os
from typing import Any, Dict, Iterable, List, Mapping, Optional, Sequence, Union
from urllib.parse import quote, urlsplit

from . import _client, _program, _project
from ._errors import ServiceError
from ._jobs import submit_options
from ._jobs.deployment import Deployment
from ._versions.assets import Reference

__all__ = ["Service", "get", "list", "start"]

# Maximum time in seconds for a response. A service has its own limits, and then answers with 503 or 504.
_TIMEOUT_S = 3600.0
# Maximum length of a response in an error message.
_SHOWN_MAX = 300

_Job = Union[None, str, Deployment]
_Models = Union[None, Reference, Iterable[Reference]]
_Directory = Union[None, str, "os.PathLike[str]"]


class Service:
    """A service. Its attributes are from the last request; `refresh` reads them again."""

    def __init__(self, info: Dict[str, Any]) -> None:
        self.name: str = info["name"]
        #: The token for other machines. It is only known if this object has made the service public.
        self.token: Optional[str] = None
        self._info = info

    def __repr__(self) -> str:
        return "<Service {} ({}) at {}>".format(self.name, self.state, self.url)

    @property
    def url(self) -> str:
        """The address on the node of this machine."""
        return str(self._info["url"])

    @property
    def state(self) -> str:
        """``starting``, ``serving``, ``updating``, ``idle``, ``failing`` or ``stopped``."""
        return str(self._info["state"])

    @property
    def ready_replicas(self) -> int:
        """The number of replicas that get requests."""
        return int(self._info["ready_replicas"])

    def refresh(self) -> Service:
        """Reads the state again."""
        self.details()
        return self

    def details(self) -> Dict[str, Any]:
        """The revisions, replicas and entrypoints, as in ``fnode service show --json``."""
        return self._remember(self._request("GET"))

    def history(self, seconds: int = 3600) -> Dict[str, Any]:
        """The traffic of each revision, and the ``production_metrics``, during the last `seconds`."""
        return self._request("GET", "/history?seconds={}".format(seconds))

    def predict(self, /, **arguments: Any) -> Any:
        """Calls the entrypoint ``predict`` with keyword arguments, and returns its result."""
        return self.call("predict", arguments)

    def call(self, path: str, body: Any = None, *, revision: Optional[int] = None) -> Any:
        """Sends a request, and returns the JSON value of the response. Other responses are returned as text.

        :param path: an entrypoint, or any path below the service.
        :param body: a JSON value, which may contain arrays of numpy. Without one, the request is a ``GET``.
        :param revision: the revision that answers. The default is chosen by the shares.
        :raises ServiceError: the status is 400 or more, or the service cannot be reached.
        """
        url = urlsplit(self.url)
        headers = {"Content-Type": "application/json"}
        if token := _client._personal_token():
            headers["Authorization"] = "Bearer " + token
        if revision is not None:
            headers["fnode-revision"] = str(revision)
        data = None if body is None else json.dumps(body, default=_as_list).encode("utf-8")
        target = "{}/{}".format(url.path, quote(path.lstrip("/"), safe="/?&=%:"))
        connection = http.client.HTTPConnection(url.netloc, timeout=_TIMEOUT_S)
        try:
            try:
                connection.request("GET" if data is None else "POST", target, data, headers)
            except (BrokenPipeError, ConnectionResetError):
                pass  # A service refuses a large body without reading it. Its response says why.
            response = connection.getresponse()
            text = response.read().decode("utf-8", "replace")
        except (OSError, http.client.HTTPException) as error:
            raise ServiceError("cannot reach {}: {}; see fnode service show".format(self.url, error)) from error
        finally:
            connection.close()
        if response.status >= 400:
            shown = " ".join(text[:_SHOWN_MAX].split())
            message = "service {} answered with status {}: {}".format(self.name, response.status, shown)
            raise ServiceError(message, response.status, text)
        return json.loads(text) if "json" in response.getheader("Content-Type", "") else text

    def update(
        self,
        *,
        job: _Job = None,
        models: _Models = None,
        directory: _Directory = None,
        command: Sequence[str] = (),
        canary: Optional[int] = None,
        shadow: bool = False,
        env: Optional[Mapping[str, str]] = None,
        wait: bool = True,
        **options: Any,
    ) -> Service:
        """Starts a new revision beside the old one. The arguments are those of `start`.

        :param canary: percent of the traffic for the new revision, until `promote`.
        :param shadow: whether the new revision gets only copies of requests.
        :raises CommandError: the revision has failed. The old one continues.
        """
        options.update(canary=canary, shadow=shadow, no_wait=not wait)
        self._remember(_run("update", self.name, job, models, directory, command, env, options))
        return self

    def promote(self, percent: int = 100) -> Service:
        """Gives a canary or a shadow this share of the traffic, and waits until it gets it."""
        self._remember(_program.run("service", "promote", *_program.options(percent=percent), "--", self.name))
        return self

    def rollback(self, revision: Optional[int] = None) -> Service:
        """Gives all traffic to an earlier revision, by default the previous one, and waits until it gets it."""
        self._remember(_program.run("service", "rollback", *_program.options(revision=revision), "--", self.name))
        return self

    def scale(self, min_replicas: Optional[int] = None, max_replicas: Optional[int] = None) -> Service:
        """Changes the limits for the number of replicas, without waiting for them."""
        self._remember(self._request("PATCH", body={"min_replicas": min_replicas, "max_replicas": max_replicas}))
        return self

    def logs(self) -> str:
        """The output of the newest replica that has started. Empty if there is none."""
        started = [replica for replica in self.details()["replicas"] if replica.get("started_unix_ms")]
        return _client.default().log(started[0]["job"]).decode("utf-8", "replace") if started else ""

    def stop(self) -> None:
        """Stops all replicas. `start` with only the name starts them again."""
        self._remember(self._request("PATCH", body={"stopped": True}))

    def remove(self) -> None:
        """Stops the service and forgets it."""
        self._request("DELETE")

    def _request(self, method: str, path: str = "", body: Any = None) -> Any:
        return _client.default().request(method, "/services/" + _client.segment(self.name) + path, body)

    def _remember(self, details: Dict[str, Any]) -> Dict[str, Any]:
        self._info, self.token = details["service"], details.get("token") or self.token
        return details


def start(
    name: str,
    *,
    job: _Job = None,
    models: _Models = None,
    directory: _Directory = None,
    command: Sequence[str] = (),
    min_replicas: Optional[int] = None,
    max_replicas: Optional[int] = None,
    public: bool = False,
    env: Optional[Mapping[str, str]] = None,
    wait: bool = True,
    **options: Any,
) -> Service:
    """Starts a service. With only a name, a stopped service starts again.

    :param job: a completed job that has a ``foundations_package_manifest.yaml``.
    :param models: one or several references of models.
    :param directory: a package, or the files of `command`.
    :param command: a server that listens on ``$PORT``, with its arguments.
    :param public: whether other machines may send requests. They need `Service.token`.
    :param env: environment variables of the replicas.
    :param wait: whether to return only when the service answers.
    :param options: further options of ``fnode service start``, such as ``gpus=1`` or ``follow_alias=True``.
    :raises CommandError: the node refused the service, or its replica has failed. The error has the replica's log.
    """
    options.update(min=min_replicas, max=max_replicas, public=public, no_wait=not wait)
    details = _run("start", name, job, models, directory, command, env, options)
    service = Service(details["service"])
    service.token = details.get("token") or None
    return service


def get(name: str) -> Service:
    """The service with this name.

    :raises NotFoundError: there is no such service.
    """
    return Service(_client.default().request("GET", "/services/" + _client.segment(name))["service"])


def list(project: Optional[str] = None, user: Optional[str] = None) -> List[Service]:
    """All services, or those of a project or a user, sorted by name.

    :param project: the default is the project that ``fnode.toml`` names. Without that, or with ``""``, all projects count.
    """
    query = _client.query({"project": _project.of_list(project), "user": user or ""})
    found = _client.default().request("GET", "/services?" + query)
    return [Service(info) for info in found["services"]]


def _run(
    verb: str,
    name: str,
    job: _Job,
    models: _Models,
    directory: _Directory,
    command: Sequence[str],
    env: Optional[Mapping[str, str]],
    options: Dict[str, Any],
) -> Dict[str, Any]:
    if isinstance(command, str):
        raise TypeError("command must be a list of the program and its arguments, not a string")
    job = job.job_name() if isinstance(job, Deployment) else job
    flags = submit_options.words(dict(options, job=job, models=models, env=env), is_change=verb == "update")
    places = [] if directory is None else [os.path.abspath(directory)]
    return _program.run("service", verb, name, *places, *flags, *(["--", *command] if command else []))


def _as_list(value: Any) -> Any:
    if not hasattr(value, "tolist"):
        raise TypeError("a value of type {} cannot be sent as JSON".format(type(value).__name__))
    return value.tolist()
