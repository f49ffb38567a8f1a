"""The reference of the HTTP API, from the OpenAPI document of a temporary node. scripts/reference writes it."""

from __future__ import annotations

import contextlib
import http.client
import json
import pathlib
import re
from collections.abc import Iterator
from typing import Any

from testing.lab import Failed, Lab
from references.reference_markdown import code, link, prose, table

PREFIX = "/api/fnode/v1"
TYPES_PAGE = "http-types.md"
TIMEOUT_S = 60

INTRODUCTION = f"""\
Paths are below `{PREFIX}`, unless they begin with `/api`. A node answers on its Unix socket, and on loopback with
[a token](../operate/tokens.md#the-token-of-the-node). A failed request gets an [ErrorResponse]({TYPES_PAGE}#errorresponse).
`GET {PREFIX}/openapi.json` returns the same information for programs. The routes that it marks with `x-internal` are
[no promise](../operate/upgrade.md#what-is-promised).
With the header `fnode-preview: 1`, a route that stops, replaces or deletes something changes nothing, and lists its effects.
Other routes refuse that header.
[MLflow's protocol](../migrate/mlflow.md) and [requests to services](../concepts/service-requests.md) have their own pages."""


def fetch_document(binary: pathlib.Path) -> Any:
    with contextlib.closing(Lab(binary, isolated=False)) as lab:
        lab.start("reference")
        api = json.loads((lab.home("reference") / "api.json").read_text())
        with contextlib.closing(http.client.HTTPConnection(api["addr"], timeout=TIMEOUT_S)) as connection:
            connection.request("GET", f"{PREFIX}/openapi.json", headers={"Authorization": f"Bearer {api['token']}"})
            response = connection.getresponse()
            if response.status != 200:
                raise Failed(f"openapi.json has status {response.status}; set FNODE_BIN to a build of this checkout")
            return _public_part(json.load(response))


def _public_part(document: Any) -> Any:
    """Leaves out the internal routes, and the types that only they use."""
    paths = {
        path: {verb: operation for verb, operation in operations.items() if not operation.get("x-internal")}
        for path, operations in document["paths"].items()
    }
    schemas: dict[str, Any] = {}
    pending = [paths]
    while pending:
        for name in re.findall(r'"#/components/schemas/([^"]+)"', json.dumps(pending.pop())):
            if name not in schemas:
                schemas[name] = document["components"]["schemas"][name]
                pending.append(schemas[name])
    return {"paths": paths, "components": {"schemas": schemas}}


def _type(schema: Any, page: str = "") -> str:
    """Names a type in words. Named types are links to their headings on `page`."""
    if not isinstance(schema, dict):
        return "any"
    if "$ref" in schema:
        name = schema["$ref"].rpartition("/")[2]
        return link(name, name, page)
    for key, word in (("oneOf", " or "), ("anyOf", " or "), ("allOf", " and ")):
        if key in schema:
            return word.join(_type(part, page) for part in schema[key])
    if "enum" in schema:
        return " or ".join(code(json.dumps(value)) for value in schema["enum"])
    kind = schema.get("type", "any")
    if isinstance(kind, list):
        return " or ".join(_type({**schema, "type": one}, page) for one in kind)
    if kind == "array" and "prefixItems" in schema:
        return f"list of ({', '.join(_type(item, page) for item in schema['prefixItems'])})"
    if kind == "array":
        return f"list of {_type(schema.get('items'), page)}"
    if kind == "object" and "properties" in schema:
        return "{" + ", ".join(f"`{name}`: {_type(field, page)}" for name, field in schema["properties"].items()) + "}"
    if kind == "object" and schema.get("additionalProperties"):
        return f"map of {_type(schema['additionalProperties'], page)}"
    return str(kind)


def _meaning(item: Any) -> str:
    """The description of a route, parameter, type or field. An optional field has it on its type."""
    texts = [part.get("summary") or part.get("description") or "" for part in [item, *item.get("oneOf", [])]]
    return prose(" ".join(texts))


def _default(schema: Any) -> str:
    """Empty values, zero and false are the usual defaults, and are left out."""
    return code(json.dumps(schema["default"])) if schema.get("default") else ""


def _content(message: Any) -> str:
    media = message.get("content", {}).items()
    return " or ".join(
        _type(body.get("schema"), TYPES_PAGE) if name == "application/json" else code(name) for name, body in media
    )


def _routes(routes: list[tuple[str, Any]]) -> Iterator[str]:
    rows, queries = [], []
    for name, operation in routes:
        responses = [_content(response) for status, response in operation["responses"].items() if status != "default"]
        body = _content(operation.get("requestBody", {}))
        rows.append((code(name), _meaning(operation), body, " or ".join(filter(None, responses))))
        query = [
            (code(item["name"]), _type(item["schema"], TYPES_PAGE), _default(item["schema"]), _meaning(item))
            for item in operation.get("parameters", [])
            if item["in"] == "query"
        ]
        queries.append(table([f"query of `{name}`", "type", "default", "meaning"], query))
    yield table(["route", "meaning", "body", "response"], rows)
    yield from queries


def routes_page(document: Any) -> list[str]:
    groups: dict[str, list[tuple[str, Any]]] = {}
    for path, operations in sorted(document["paths"].items()):
        short = path.replace(PREFIX, "", 1)
        group = "/".join(short.split("/")[: 3 if short.startswith("/api/") else 2])
        for verb in sorted(operations):
            groups.setdefault(group, []).append((f"{verb.upper()} {short}", operations[verb]))
    # A heading for each single route would make the page twice as long.
    singles = [routes[0] for routes in groups.values() if len(routes) == 1]
    sections = {"Single routes": singles, **{group: routes for group, routes in groups.items() if len(routes) > 1}}
    blocks = ["# The HTTP API", INTRODUCTION, " · ".join(link(title, title) for title in sections)]
    for title, routes in sections.items():
        blocks += [f"## {title}", *_routes(routes)]
    return blocks


def _fields(schema: Any) -> Iterator[tuple[str, str, str, str]]:
    for part in schema.get("allOf", []):
        yield from _fields(part) if "properties" in part else [("all fields of", _type(part), "", "")]
    for name, field in schema.get("properties", {}).items():
        mark = "" if name in schema.get("required", []) else "?"
        yield code(name + mark), _type(field), _default(field), _meaning(field)


def types_page(document: Any) -> list[str]:
    blocks = [
        "# The JSON types of the HTTP API",
        "These are the bodies and responses of [the routes](http-api.md). A field with `?` may be absent.",
    ]
    for name, schema in sorted(document["components"]["schemas"].items()):
        fields = table(["field", "type", "default", "meaning"], _fields(schema))
        blocks += [f"## {name}", _meaning(schema), fields or _type(schema)]
    return blocks
