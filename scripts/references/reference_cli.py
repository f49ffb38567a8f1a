"""The reference of the command line, from the `--help` of every command. scripts/reference writes it."""

from __future__ import annotations

import dataclasses
import itertools
import pathlib
import re
import subprocess
import textwrap
from collections.abc import Iterator
from typing import Dict, Tuple

from testing.lab import Failed
from references.reference_markdown import code, fenced, link, prose, table

# The largest width to which the program wraps its help.
COLUMNS = "110"
# An entry starts with at most this indentation. The further lines of its description have more.
ENTRY = re.compile(r"^ {2,6}(?=\S)", re.MULTILINE)
GROUP_TITLE = re.compile(r"^ \S.*", re.MULTILINE)
POSSIBLE_VALUES = re.compile(r"\.?\s+Possible values:((?:\n +\S.*)+)")
FLAG = re.compile(r"(?<![^ ])--?\w[-\w]*")
SHARED_MIN = 4
# These commands only name their replacement, whatever their arguments are.
WITHOUT_HELP = [["foundations", "serving"]]
# The first command with an option, by its name and its description.
FirstCommands = Dict[Tuple[str, str], str]


@dataclasses.dataclass
class Program:
    """Runs the program in an empty directory, without the variables and the terminal of the caller."""

    binary: pathlib.Path
    directory: pathlib.Path

    def run(self, name: str, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """The name selects the command line: `fnode`, `foundations` or `atlas-server`."""
        environment = {"COLUMNS": COLUMNS, "HOME": str(self.directory), **variables}
        return subprocess.run(
            [name, *arguments],
            executable=self.binary,
            cwd=self.directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            check=False,
        )


@dataclasses.dataclass
class Help:
    """The help of one command. `commands` and `options` map names to descriptions. Arguments count as options."""

    about: str
    usage: str
    commands: dict[str, str] = dataclasses.field(default_factory=dict)
    options: dict[str, str] = dataclasses.field(default_factory=dict)
    global_options: dict[str, str] = dataclasses.field(default_factory=dict)
    notes: str = ""


def read_help(program: Program, path: list[str]) -> Help:
    done = program.run(*path, "--help")
    about, found, rest = done.stdout.partition("Usage: ")
    if done.returncode != 0 or not found:
        raise Failed(f"{' '.join(path)} --help printed no usage; set FNODE_BIN to a build of this checkout")
    usage, _, rest = rest.partition("\n\n")
    result = Help(about, "\n".join(line.strip() for line in usage.splitlines()))
    for section in re.split(r"^(?=\S)", rest, flags=re.MULTILINE):
        title, _, body = section.partition("\n")
        if title == "Commands:":
            result.commands.update(_entries(GROUP_TITLE.sub("", body)))
        elif title == "Global options:":
            result.global_options.update(_entries(body))
        elif title == "Arguments:" or (title.endswith(":") and body.lstrip().startswith("-")):
            result.options.update(_entries(body))
        else:
            result.notes += section
    return result


def _entries(body: str) -> Iterator[tuple[str, str]]:
    for entry in ENTRY.split(body)[1:]:
        name, description = re.split(r" {2,}|\n", entry + "\n", maxsplit=1)
        if name not in ("help", "-h, --help"):
            yield name, prose(POSSIBLE_VALUES.sub(_values_in_one_line, description))


def _values_in_one_line(found: re.Match[str]) -> str:
    """A cell of a table cannot hold a list."""
    values = [item.partition(":") for item in re.split(r"\n +- ", found[1])[1:]]
    return ". Possible values: " + ", ".join(
        code(name.strip()) + (f" ({meaning.strip()})" if meaning else "") for name, _, meaning in values
    )


def _notes(text: str) -> Iterator[str]:
    """Indented lines are examples, and the others are text."""
    for paragraph in text.replace("EXAMPLES:\n", "").split("\n\n"):
        for indented, lines in itertools.groupby(paragraph.splitlines(), lambda line: line.startswith(" ")):
            joined = "\n".join(lines)
            yield fenced(textwrap.dedent(joined)) if indented else prose(joined)


def _option_rows(name: str, options: dict[str, str], first_of: FirstCommands) -> list[tuple[str, str]]:
    """Options that an earlier command has with the same meaning share one row, if there are several."""
    earlier: dict[str, list[str]] = {}
    for option, about in options.items():
        if option.startswith("-"):
            earlier.setdefault(first_of.setdefault((option, about), name), []).append(option)
    shared = {other: found for other, found in earlier.items() if other != name and len(found) >= SHARED_MIN}
    rows = [(code(it), about) for it, about in options.items() if first_of.get((it, about)) not in shared]
    for other, found in shared.items():
        flags = [code(flag) for option in found for flag in FLAG.findall(option)]
        rows.append((", ".join(flags), f"As for {link(code(other), other)}"))
    return rows


def _command(program: Program, path: list[str], first_of: FirstCommands) -> Iterator[str]:
    found, name = read_help(program, path), " ".join(path)
    yield f"{'#' * min(max(len(path), 2), 3)} {name}"
    yield prose(found.about)
    commands = {command: about for command, about in found.commands.items() if [*path, command] not in WITHOUT_HELP}
    if commands:
        rows = [(link(code(command), f"{name} {command}"), about) for command, about in commands.items()]
        yield table(["command", "meaning"], rows)
    else:
        yield fenced(found.usage)
    yield table(["option", "meaning"], _option_rows(name, found.options, first_of))
    if len(path) == 1:
        rows = [(code(option), about) for option, about in found.global_options.items()]
        yield table(["option of every command", "meaning"], rows)
    yield from _notes(found.notes)
    for command in commands:
        yield from _command(program, [*path, command], first_of)


def page(program: Program, title: str, names: list[str]) -> list[str]:
    commands = [block for name in names for block in _command(program, [name], {})]
    return [f"# {title}", "Each command prints its part of this page with `--help`.", *commands]


def option_kinds(program: Program) -> str:
    """The module from which the Python package knows the options of a job."""
    of_rerun = {entry.split()[0] for entry in read_help(program, ["fnode", "job", "rerun"]).options}
    lines = [
        '"""The options of a job. scripts/reference writes this module from the help of the program."""',
        "",
        "KINDS = {",
    ]
    for entry, text in read_help(program, ["fnode", "submit"]).options.items():
        flag, _, value = entry.partition(" ")
        if flag.startswith("--") and (flag in of_rerun or f"{flag}[=<false>]" in of_rerun):
            kind = "repeated" if "repeatable" in text else {"": "flag", "<DURATION>": "duration"}.get(value, "single")
            lines.append(f'    "{flag[2:].replace("-", "_")}": "{kind}",')
    return "\n".join([*lines, "}", ""])
