"""Tells the tracer of a cached job which of its connections cannot make its result stale.

These are requests for a commit of the Hugging Face Hub, and what the job only writes to a tracker. The tracer takes
every other connection for a doubt, so a client or a route that is unknown here costs the hit.
"""

import json
import os
import re
from typing import Any, Callable, Set, Tuple
from urllib.parse import quote, unquote, urljoin, urlsplit

from _fnode_hints import hint

# Their groups are the kind of a repository, its name and the revision.
_HUB_FILE = re.compile(r"/(?!api/)(?:(datasets|spaces)/)?((?:[^/]+/)?[^/]+)/(?:resolve|raw)/([^/]+)/.+")
_HUB_API = re.compile(
    r"/api/(?:resolve-cache/)?(models|datasets|spaces)/((?:[^/]+/)??[^/]+)"
    r"(?:/(?:revision/|tree/|paths-info/|xet-read-token/|(?=[0-9a-f]{40}/))([^/]+).*)?"
)
# What a client of MLflow needs to make a run and to fill it.
_MLFLOW_WRITES = re.compile(
    r".*/api/\d\.0/mlflow/(runs/(create|update|log-[a-z]+|set-tag|outputs)|experiments/(create|get|get-by-name)|server-info)"
)
# The kinds of the messages to W&B's service that only write, or ask about the run itself.
_WANDB_WRITES = frozenset(
    "cancel record_publish record_communicate inform_init inform_finish inform_attach inform_detach inform_teardown "
    "api_init_request api_cleanup_request api_request auth_request features_request open_telemetry_request "
    "history summary output config files stats artifact tbrecord alert telemetry metric output_raw run exit final "
    "header footer preempting environment output_logger event request stop_status network_status defer get_summary "
    "pause resume poll_exit sampled_history partial_history history_step check_version log_artifact keepalive "
    "run_status internal_messages python_packages shutdown attach status summary_record telemetry_record job_input "
    "wait_for_run_exit_flush operations probe_system_info".split()
)
# With these settings, a run gets its state or its parameters from the server.
_WANDB_READING_SETTINGS = ("resume", "resume_from", "fork_from", "sweep_id", "launch")
_REDIRECTS_MAX = 3

# The branches whose commits were reported, the places to which the Hub has redirected, the runs of MLflow that the job
# has made, and the hosts whose connections the tracer has passed over.
_branches: Set[Tuple[str, str, str]] = set()
_redirects: Set[str] = set()
_runs: Set[str] = set()
_hosts: Set[str] = set()

# It sends a GET request for a URL in the way of the request that is being judged, and returns the read response.
Get = Callable[[str], Any]


def _without_query(url: str) -> str:
    parts = urlsplit(url)
    return f"{parts.hostname}{unquote(parts.path)}"


def _report_network(url: str) -> None:
    hint("network", urlsplit(url).hostname or "a server")


def _report_commit(endpoint: str, branch: Tuple[str, str, str], get: Get) -> None:
    """Asks the API, because the response about this branch has no commit."""
    url = asked = "{}/api/{}/{}/revision/{}".format(endpoint, *branch[:2], quote(branch[2], safe=""))
    for _ in range(_REDIRECTS_MAX):
        response = get(asked)
        if not response.headers.get("location", "").startswith("/"):
            break
        asked = urljoin(asked, response.headers["location"])
    try:
        commit = "" if response.status_code in (401, 403, 404) else json.loads(response.content)["sha"]
    except (ValueError, KeyError, TypeError):
        _report_network(url)
    else:
        hint("hub", f"{commit} {url}")
    _branches.add(branch)


def _ask_hub(endpoint: str, match: "re.Match[str]", url: str, send: Callable[[], Any], get: Get) -> Any:
    branch = (match[1] or "models", match[2], unquote(match[3] or "main"))
    is_known = branch in _branches or re.fullmatch("[0-9a-f]{40}", branch[2])
    if not is_known and match.re is _HUB_API:
        _report_commit(endpoint, branch, get)
    response = send()
    commit = response.headers.get("x-repo-commit")
    if not is_known and match.re is _HUB_FILE:
        if commit:
            hint("hub", f"{commit} {url.partition('?')[0]}")
            _branches.add(branch)
        else:
            _report_commit(endpoint, branch, get)
    return response


def _is_of_this_machine(url: str) -> bool:
    return urlsplit(url).hostname in ("127.0.0.1", "localhost", "::1")


def _has_passed_over(url: str) -> bool:
    """Requests for different hosts share a connection to a proxy."""
    return urlsplit(url).netloc in _hosts or bool(_hosts and not _is_of_this_machine(url))


def _is_written_to_mlflow(method: str, url: str) -> bool:
    parts = urlsplit(url)
    # The node judges the requests for its own interface.
    if parts.netloc == urlsplit(os.environ.get("LAB_API_ENDPOINT", "")).netloc:
        return False
    if parts.path.endswith("/mlflow/runs/get"):
        return any(run in parts.query for run in _runs)
    return bool(_MLFLOW_WRITES.fullmatch(parts.path)) or (method == "PUT" and "/mlflow-artifacts/" in parts.path)


def _judge(method: str, url: str, send: Callable[[], Any], get: Get) -> Any:
    """Sends a request. A connection may be used for many, so each is judged, and not only the first."""
    endpoint = (os.environ.get("HF_ENDPOINT") or "https://huggingface.co").rstrip("/")
    route = url[len(endpoint) :].partition("?")[0] if url.startswith(endpoint + "/") else ""
    is_reading = method in ("GET", "HEAD") or (method == "POST" and "/paths-info/" in route)
    of_hub = (_HUB_API.fullmatch(route) or _HUB_FILE.fullmatch(route)) if is_reading else None
    is_download = is_reading and _without_query(url) in _redirects
    if not (of_hub or is_download or _is_written_to_mlflow(method, url)):
        # The tracer sees a new connection itself. But this request may use one that it was told to pass over.
        if _has_passed_over(url):
            _report_network(url)
        return send()
    _hosts.add(urlsplit(url).netloc)
    hint("request")
    try:
        response = _ask_hub(endpoint, of_hub, url, send, get) if of_hub else send()
    except BaseException:
        # A client then falls back to the files that it has.
        _report_network(url)
        raise
    finally:
        hint("response")
    if response.status_code == 429 or response.status_code >= 500:
        _report_network(url)
    elif (of_hub or is_download) and "location" in response.headers:
        _redirects.add(_without_query(urljoin(url, response.headers["location"])))
    return response


def connect_requests(adapters: Any) -> None:
    original = adapters.HTTPAdapter.send

    def send(self: Any, request: Any, *arguments: Any, **named: Any) -> Any:
        def get(url: str) -> Any:
            other = request.copy()
            other.method, other.url, other.body = "GET", url, None
            other.headers = {name: value for name, value in request.headers.items() if _is_of_client(name)}
            return original(self, other, *arguments, **named)

        response = _judge(request.method, request.url, lambda: original(self, request, *arguments, **named), get)
        if request.url.endswith("/mlflow/runs/create"):
            _runs.update(re.findall(r'"run_id": *"(\w+)"', response.text))
        return response

    adapters.HTTPAdapter.send = send


def connect_httpx(transports: Any) -> None:
    original = transports.HTTPTransport.handle_request

    def handle_request(self: Any, request: Any) -> Any:
        def get(url: str) -> Any:
            headers = {name: value for name, value in request.headers.items() if _is_of_client(name)}
            response = original(self, type(request)("GET", url, headers=headers, extensions=request.extensions))
            response.read()
            return response

        return _judge(request.method, str(request.url), lambda: original(self, request), get)

    transports.HTTPTransport.handle_request = handle_request


def _is_of_client(header: str) -> bool:
    return header.lower() in ("authorization", "user-agent")


def _reads_from_wandb(message: Any) -> bool:
    """A message has one kind, whose content may again be one of several kinds."""
    while getattr(getattr(message, "DESCRIPTOR", None), "name", "") in (
        "ServerRequest",
        "Record",
        "Request",
        "ApiRequest",
    ):
        kind = message.WhichOneof(message.DESCRIPTOR.oneofs[0].name)
        if kind not in _WANDB_WRITES:
            return True
        message = getattr(message, kind)
        if kind == "inform_init":
            return any(
                field.name in _WANDB_READING_SETTINGS and it.ListFields() for field, it in message.settings.ListFields()
            )
    return False


def connect_wandb(service_client: Any) -> None:
    """All that W&B's service sends to its server is asked for with one of these messages."""
    original = service_client.ServiceClient._send_server_request

    def send(self: Any, request: Any) -> Any:
        if _reads_from_wandb(request):
            hint("network", "it has read from W&B")
        return original(self, request)

    service_client.ServiceClient._send_server_request = send
    hint("tracker")
