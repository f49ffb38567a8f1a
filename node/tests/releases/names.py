"""Collects the names that the manual shows, each with its flags, fields or parameters. As a program, it writes `LIST`.

Most are read from the generated pages, which `scripts/reference --check` compares with the program.
"""

import ast
import re
from collections.abc import Iterator

from node.tests.releases.nodes import API, HERE, ROOT, Nodes, current_program

LIST = HERE / "names.txt"
Names = dict[str, set[str]]
Found = Iterator[tuple[str, list[str]]]


def page(name: str) -> str:
    return (ROOT / "docs/reference" / name).read_text("utf-8")


def sections(name: str) -> Iterator[tuple[str, str]]:
    parts = re.split(r"^#{2,4} (.*)\n", page(name), flags=re.MULTILINE)
    return zip(parts[1::2], parts[2::2])


def rows(text: str) -> list[list[str]]:
    return [line[2:-2].split(" | ") for line in text.splitlines() if line.startswith("| `")]


def commands() -> Found:
    for title, text in [*sections("cli.md"), *sections("cli-foundations.md")]:
        yield title, [flag for row in rows(text) for flag in re.findall(r"(?<=[` ])--?\w[-\w]*", row[0])]


def routes() -> Found:
    for table in page("http-api.md").split("\n\n"):
        if query := re.match(r"\| query of `(.*?)`", table):
            yield query[1], [row[0].strip("`") for row in rows(table)]
        else:
            yield from ((row[0].strip("`"), re.findall(r"\[(\w+)\]", " ".join(row[2:]))) for row in rows(table))


def types() -> Found:
    """The fields of each type, and the values of its enums."""
    for title, text in sections("http-types.md"):
        shapes = [" ".join(row[:2]) for row in rows(text)] or [text.strip().rpartition("\n")[2]]
        yield f"type {title}", re.findall(r'`("[^" ]+"|\w+)\??`', " ".join(shapes))


def python_names() -> Found:
    for title, text in [*sections("python.md"), *sections("python-lab-client.md")]:
        name = f"python {title.removeprefix('class ')}"
        if signature := re.match(r"\n```python\n(\w+\(.*?)\n```", text, re.DOTALL):
            arguments = ast.walk(ast.parse(f"def {signature[1]}: pass"))
            yield name, [it.arg for it in arguments if isinstance(it, ast.arg)]
        else:
            yield name, re.findall(r"\[`(\w+)`\]\(#", text)


def settings() -> Found:
    for key, option, variable, *_ in rows(page("settings.md")):
        yield f"setting {key.strip('`')}", re.findall(r"[-\w]+", f"{option} {variable}")


def metrics_and_variables() -> Found:
    """People write their pages, so a real node must confirm them."""
    pages = [path for path in (ROOT / "docs").rglob("*.md") if path.parent.name != "design"]
    shown = {word for path in pages for word in re.findall(r"\w+", path.read_text("utf-8"))}
    nodes = Nodes(current_program())
    try:
        nodes.start("a")
        metrics = nodes.request("a", f"{API}/metrics")[1].decode()
        job = nodes.submit("a", "env", "--array", "1-2", "--wait")
        variables = nodes.run("a", "logs", f"{job}/1")
    finally:
        nodes.close()
    yield "metrics", [name for name in re.findall(r"^# TYPE (\w+)", metrics, re.MULTILINE) if name in shown]
    names = re.findall(r"^((?:FNODE|FOUNDATIONS)_\w+)=", variables, re.MULTILINE)
    yield "variables of jobs", [name for name in names if name in shown]


def collect() -> Names:
    names: Names = {}
    for kind in (commands, routes, types, python_names, settings, metrics_and_variables):
        for name, words in kind():
            names.setdefault(name, set()).update(words)
    return names


def listed() -> Names:
    lines = (line.partition(":") for line in LIST.read_text("utf-8").splitlines())
    return {name: set(words.split()) for name, _, words in lines}


if __name__ == "__main__":
    LIST.write_text("".join(" ".join([f"{name}:", *sorted(words)]) + "\n" for name, words in collect().items()))
