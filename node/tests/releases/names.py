"""The names that programs can rely on: collects them from a program, and finds those that a later program lacks.

A shape describes JSON. It is the name of a type, or a dict from field names to shapes. The key `=x` stands for the
value `x` of an enum, and `*` for the values of a map. A list has the shape of its items.
"""

import json
import os
import re
import subprocess
import sys

from node.tests.releases.nodes import API, HERE, Nodes

PROGRAM_NAMES = ("fnode", "foundations", "atlas-server")
# The names that are gone on purpose. The changelog has the step for each.
REMOVED = re.compile(
    r"/cache/values|\.(stop_wished|owed|ran_with|mended|here_values|kept_values)$|/cache\S* response\S*\.values$"
    r"| response\.value$|/laptop/preparations \w+\.(private_)?variables$|FakeCacheDaemon|SyncableDirectory"
)


def collect(program, sdk):
    nodes = Nodes(program)
    try:
        nodes.start("a")
        document = nodes.ask("a", f"{API}/openapi.json")
        metrics = nodes.request("a", f"{API}/metrics")[1].decode()
        words = {
            "settings": re.findall(r'"(?:name|key)": "(\w+)"', json.dumps(nodes.json("a", "config", "show"))),
            "variables of jobs": job_variables(nodes),
            "metrics": re.findall(r"^# TYPE (\w+)", metrics, re.MULTILINE),
        }
        commands = {}
        for name in PROGRAM_NAMES:
            commands.update(commands_below(program, [name]))
    finally:
        nodes.close()
    return {
        "commands": commands,
        "node": {kind: " ".join(sorted(found)) for kind, found in words.items()},
        "python": python_names(sdk),
        "routes": dict(routes(document)),
        "types": {name: shape(schema, document) for name, schema in document["components"]["schemas"].items()},
    }


def job_variables(nodes):
    job = nodes.submit("a", "env", "--array", "1-2", "--wait")
    return re.findall(r"^((?:FNODE|FOUNDATIONS)_\w+)=", nodes.run("a", "logs", f"{job}/1"), re.MULTILINE)


def ask_for_help(program, words):
    """The first word is the name under which the program is started."""
    options = {"executable": program, "capture_output": True, "text": True, "stdin": subprocess.DEVNULL}
    # pytest loads readline, which sets COLUMNS outside of os.environ. The help would then wrap at other words.
    return subprocess.run([*words, "--help"], env=os.environ, check=False, **options)


def commands_below(program, words):
    flags, section = set(), ""
    for line in ask_for_help(program, words).stdout.splitlines():
        if line[:1].isalpha():
            section = line
        elif section == "Commands:" and re.match(r"  (?!help\b)\w", line):
            yield from commands_below(program, [*words, line.split()[0]])
        elif (len(words) == 1 or section != "Global options:") and (found := re.match(r" {2,6}(-[-\w]+(, )?)+", line)):
            flags.update(found[0].replace(",", " ").split())
    yield " ".join(words), " ".join(sorted(flags - {"-h", "--help"}))


def python_names(sdk):
    variables = {**os.environ, "PYTHONPATH": str(sdk), "FOUNDATIONS_COMMAND_LINE": "True"}
    return json.loads(subprocess.check_output([sys.executable, "-B", HERE / "python_names.py", sdk], env=variables))


def routes(document):
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            parameters = [it for it in operation.get("parameters", []) if it["in"] == "query"]
            parts = {
                "query": {"properties": {it["name"]: it.get("schema", {}) for it in parameters}},
                "request": json_schema(operation.get("requestBody", {})),
                "response": {"oneOf": [json_schema(it) for code, it in operation["responses"].items() if code < "3"]},
            }
            shapes = {part: found for part, schema in parts.items() if (found := shape(schema, document))}
            yield f"{method.upper()} {re.sub('{.*?}', '{}', re.sub('^' + API, '', path))}", shapes


def json_schema(body):
    return body.get("content", {}).get("application/json", {}).get("schema", {})


def shape(schema, document):
    if not isinstance(schema, dict):
        return {}
    if "$ref" in schema:
        return schema["$ref"].rpartition("/")[2]
    own = {name: shape(inner, document) for name, inner in schema.get("properties", {}).items()}
    own.update({f"={value}": {} for value in schema.get("enum", [])})
    if values := shape(schema.get("additionalProperties"), document):
        own["*"] = values
    inner = [schema.get("items"), *(it for key in ("allOf", "anyOf", "oneOf") for it in schema.get(key, []))]
    return union([own, *(shape(it, document) for it in inner)], document)


def union(shapes, document):
    shapes = [it for index, it in enumerate(shapes) if it and it not in shapes[:index]]
    if len(shapes) == 1:
        return shapes[0]
    fields = {}
    for it in shapes:
        while isinstance(it, str):
            it = shape(document["components"]["schemas"].get(it), document)
        for name, inner in it.items():
            fields.setdefault(name, []).append(inner)
    return {name: union(inner, document) for name, inner in fields.items()}


def dumps(names):
    """JSON with one line for each command, route, type and Python name."""

    def section(entries):
        lines = (f"{json.dumps(key)}:{json.dumps(entries[key], separators=',:')}" for key in sorted(entries))
        return ",\n".join(lines)

    return "{" + ",\n".join(f'"{kind}":{{\n{section(entries)}\n}}' for kind, entries in names.items()) + "}\n"


def missing_words(old, new):
    """For the sections `commands`, `node` and `python`. Yields a name, or a name and one of its words."""
    for name, words in old.items():
        if name not in new:
            yield name
        yield from (f"{name} {word}" for word in words.split() if word not in new.get(name, "").split())


def is_hidden(program, command):
    """Whether the program accepts a command or a flag that its help does not show."""
    done = ask_for_help(program, command.split())
    return done.returncode == 0 or "a value is required" in done.stderr


def missing_in_routes(old, new):
    """Types are compared by their place in a route, so their names may change."""

    def compare(was, now, place, parents):
        if isinstance(was, str):
            if was not in parents:
                yield from compare(old["types"].get(was, {}), now, place, {*parents, was})
        elif isinstance(now, str):
            yield from compare(was, new["types"].get(now, {}), place, parents)
        else:
            for name, inner in was.items():
                if name in now:
                    yield from compare(inner, now[name], f"{place}.{name}", parents)
                else:
                    yield f"{place}.{name}"

    for route, parts in old["routes"].items():
        if route not in new["routes"]:
            yield route
            continue
        for part, was in parts.items():
            yield from compare(was, new["routes"][route].get(part, {}), f"{route} {part}", set())
