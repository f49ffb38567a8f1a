"""Records the HTTP responses that a call gets: from services of the cluster, from the Hub, and from other servers.

urllib, requests and boto3 use `http.client`. The clients of OpenAI, Anthropic and Hugging Face use httpx.
"""

from __future__ import annotations

import functools
from typing import Any

from ..._sweeps.after_import import after_import
from . import network, services, versions
from .pause import pause_tracing
from .trace import recording_traces


def install() -> None:
    """Wraps each library when it is imported. Call this once per process."""
    after_import("http.client", _wrap_http_client, "cache")
    after_import("httpx._client", _wrap_httpx, "cache")
    after_import("httpx2._client", _wrap_httpx, "cache")
    after_import("aiohttp.client", _wrap_aiohttp, "cache")


def _record(url: object, body: Any, status: int, headers: Any) -> None:
    network.record_response(str(url), headers.get("fnode-revision", ""))
    for trace in recording_traces():
        with pause_tracing():
            services.record_response(trace, str(url), body, headers.get("fnode-revision", ""))
            versions.record_hub_response(trace, str(url), status, headers.get("x-repo-commit", ""))


def _wrap_http_client(module: Any) -> None:
    cls = module.HTTPConnection
    begin, send, receive = cls.putrequest, cls.send, cls.getresponse

    @functools.wraps(begin)
    def putrequest(self: Any, method: str, url: str, *arguments: Any, **options: Any) -> Any:
        if recording_traces():
            self._foundations_request = [url, None]
        return begin(self, method, url, *arguments, **options)

    @functools.wraps(send)
    def send_data(self: Any, data: Any) -> Any:
        if "_foundations_request" in vars(self):
            # The body is sent last.
            self._foundations_request[1] = data
        return send(self, data)

    @functools.wraps(receive)
    def getresponse(self: Any) -> Any:
        target, body = vars(self).pop("_foundations_request", ("", None))
        response = receive(self)
        if target:
            host, port = self._tunnel_host or self.host, self._tunnel_port or self.port
            origin = f"//{host}" if port == self.default_port else f"//{host}:{port}"
            _record(origin + target if target[0] == "/" else target, body, response.status, response.headers)
        return response

    cls.putrequest, cls.send, cls.getresponse = putrequest, send_data, getresponse


def _wrap_httpx(module: Any) -> None:
    send, send_async = module.Client.send, module.AsyncClient.send

    def record(request: Any, response: Any) -> Any:
        _record(request.url, getattr(request, "_content", None), response.status_code, response.headers)
        return response

    @functools.wraps(send)
    def traced(self: Any, request: Any, **options: Any) -> Any:
        return record(request, send(self, request, **options))

    @functools.wraps(send_async)
    async def traced_async(self: Any, request: Any, **options: Any) -> Any:
        return record(request, await send_async(self, request, **options))

    module.Client.send, module.AsyncClient.send = traced, traced_async


def _wrap_aiohttp(module: Any) -> None:
    send = module.ClientSession._request

    @functools.wraps(send)
    async def traced(*arguments: Any, **options: Any) -> Any:
        response = await send(*arguments, **options)
        url = (*response.history, response)[0].url
        _record(url, options.get("json") or options.get("data"), response.status, response.headers)
        return response

    module.ClientSession._request = traced
