"""Describes network clients by where they point, and by the settings that can change an answer.

Credentials, timeouts and connections do not count. A client is never stored, because it holds credentials.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any

from ..code import packages
from .object_graph import Node
from .traversal import Traversal
from .type_traits import names_with_packages
from .values import watch_digest

# Names of headers and parameters. The list is narrow, because `page_token` and `sort_key` change an answer.
_CREDENTIAL = (
    r"(?i)(.*[-_])?(authorization|cookie|secret|password|(api|subscription)[-_]?key"
    r"|(access|api|auth|private|security)[-_]?token)"
)
_HTTPX_PACKAGES = ("httpx", "httpx2")
_MODEL_SETTINGS = "organization project project_id region aws_region _api_version _azure_deployment".split()


def _address(url: object) -> str:
    return re.sub("//[^/]*@", "//", str(url), count=1)


def _fields(fields: Any) -> tuple[Any, ...]:
    """Returns headers or parameters without the credentials."""
    if not hasattr(fields, "items"):
        return (fields,)
    items = getattr(fields, "multi_items", fields.items)()
    return tuple((name, value) for name, value in items if not re.fullmatch(_CREDENTIAL, str(name)))


def _own_cookies(jar: Any) -> tuple[Any, ...]:
    """Returns the cookies that the program has set. The cookies of a server have a domain."""
    return _fields(jar if isinstance(jar, dict) else {it.name: it.value for it in jar if not it.domain})


def _custom(transports: Iterable[tuple[Any, Any]]) -> tuple[Any, ...]:
    """Returns the transports that may make answers of their own, with their URL patterns."""
    usual = ("HTTPTransport", "AsyncHTTPTransport", "HTTPAdapter", "NoneType")
    return tuple(pair for pair in transports if type(pair[1]).__name__ not in usual)


def _of_httpx(client: Any) -> list[Any]:
    socket = getattr(getattr(client._transport, "_pool", None), "_uds", None)
    transports = _custom([("", client._transport), *((key.pattern, it) for key, it in client._mounts.items())])
    sent = [_fields(client.headers), _fields(client.params), _own_cookies(client.cookies.jar)]
    handling = [client.follow_redirects, client.event_hooks, getattr(client, "_default_encoding", None)]
    return [_address(client.base_url), socket, transports, *sent, *handling]


def _of_requests(session: Any) -> list[Any]:
    sent = [_fields(session.headers), _fields(session.params), _own_cookies(session.cookies)]
    return [*sent, session.hooks, _custom(session.adapters.items())]


def _of_model_client(client: Any) -> list[Any]:
    settings = [getattr(client, name, None) for name in _MODEL_SETTINGS]
    sent = [_fields(client._custom_headers), _fields(client._custom_query)]
    return [_address(client.base_url), *settings, *sent, *_of_httpx(client._client)]


def _of_botocore(client: Any) -> list[Any]:
    meta = client.meta
    return [_address(meta.endpoint_url), meta.region_name, meta.service_model.api_version, meta.config.s3]


_SETTINGS: dict[tuple[str, str], Callable[[Any], list[Any]]] = {
    **{(package, "BaseClient"): _of_httpx for package in _HTTPX_PACKAGES},
    **{(package, "BaseClient"): _of_model_client for package in ("openai", "anthropic")},
    ("requests", "Session"): _of_requests,
    ("botocore", "BaseClient"): _of_botocore,
    ("foundations", "Service"): lambda service: [service.url],
}
# A response contains its request.
_REQUESTS = {("requests", "PreparedRequest"), *((package, "Request") for package in _HTTPX_PACKAGES)}


def _kind(value: object) -> Any:
    cls: Any = type(value)
    return _kind_of_class(cls)


@lru_cache(maxsize=4096)
def _kind_of_class(cls: Any) -> Any:
    return min(names_with_packages(cls) & {*_SETTINGS, *_REQUESTS}, default=None)


def _describe(client: object, traversal: Traversal) -> Node:
    kind = _kind(client)
    traversal.packages.update(filter(None, [packages.of_module(kind[0])]))
    if traversal.is_watching:
        watch_digest(client, traversal)
    node = Node(f"client {kind[0]} {type(client).__name__}".encode(), _SETTINGS[kind](client))
    node.watches_children = False
    return node


def states(objects: Iterable[object]) -> list[Any]:
    """Returns a value that changes when a call configures one of these objects as a client, or logs in with it."""
    names = ("api_key", "auth_token", "auth", "headers", "params", "cookies")
    return [
        (Traversal().digest(client), [_snapshot(getattr(client, name, None)) for name in names])
        for client in objects
        if _kind(client) in _SETTINGS
    ]


def _snapshot(value: Any) -> Any:
    value = getattr(value, "jar", value)
    if hasattr(value, "set_cookie"):
        return [(cookie.name, cookie.value) for cookie in value]
    return list(value.items()) if hasattr(value, "items") else value


def may_hold_credentials(value: Any) -> bool:
    """Whether an object is a client, or a request with credentials."""
    kind = _kind(value)
    if kind not in _REQUESTS:
        return kind is not None
    names = [*(value.headers or ()), *re.findall(r"[?&]([^=&]+)=", str(value.url))]
    return any(re.fullmatch(_CREDENTIAL, str(name)) for name in names)


# Describers by package and name of a class, also for its subclasses.
BY_NAME: dict[Any, Any] = dict.fromkeys(_SETTINGS, _describe)
