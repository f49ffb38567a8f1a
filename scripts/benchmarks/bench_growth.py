"""The benchmark `growth`: features without a peer, at a usual size and at ten times that size.

A feature that takes much more than ten times as long has a cost that grows faster than its work.
"""

from __future__ import annotations

import json
import os
import random
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from benchmarks.figures import Figure, duration, number
from benchmarks.harness import TIMEOUT_S, Bench, run, seconds
from testing.lab import Lab

FILES_PER_FOLDER = 50
FILES_PER_JOB = 100
JOB = "import os, sys; print(os.environ.get('FNODE_ARRAY_INDEX'), sys.argv)"
COPIES = "mkdir -p out && cp -r src out/ && echo $0 | tee -a out/src/0/* > /dev/null"
CALLS = """
def work(number):
    open(f"call{{number}}.txt", "w").write(str(number))
with foundations.Executor() as pool:
    [future.result() for future in [pool.submit(work, number) for number in range({count})]]
"""

Timing = tuple[str, float]


class Project:
    """A git checkout with source files and as many ignored ones, and the ways in which its user reaches a node."""

    def __init__(self, lab: Lab, files: int) -> None:
        self.lab, self.jobs = lab, max(2, files // FILES_PER_JOB)
        self.directory = lab.base / "project"
        for folder in ("src", "ignored"):
            write_files(self.directory / folder, files)
        (self.directory / ".gitignore").write_text("ignored/\nout/\n")
        (self.directory / "job.py").write_text(JOB)
        run("git", "init", cwd=self.directory)
        run("git", "add", ".", cwd=self.directory)
        run("git", "-c", "user.name=bench", "-c", "user.email=bench@example.org", "commit", "-qm1", cwd=self.directory)
        lab.run("n0", "sdk", "install", "--dir", lab.base / "sdk")

    def command(self, *argv: object) -> float:
        return seconds(self.lab.run, "n0", *argv, cwd=self.directory, timeout=TIMEOUT_S)

    def request(self, route: str, body: object = None) -> float:
        api = self.lab.api("n0")
        headers = {"Authorization": f"Bearer {api['token']}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{api['addr']}/api/fnode/v1{route}", data, headers)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        return seconds(lambda: opener.open(request, timeout=TIMEOUT_S).read())

    def python(self, code: str) -> float:
        """The time includes the start of Python."""
        variables = {"PYTHONPATH": str(self.lab.base / "sdk"), "FOUNDATIONS_COMMAND_LINE": "True"}
        variables.update(FNODE_HOME=str(self.lab.home("n0")), FNODE_BIN=str(self.lab.program))
        program = ["python3", "-c", f"import foundations\n{code}"]
        return seconds(run, *program, cwd=self.directory, env={**self.lab.environment, **variables})

    def id_of(self, name: str) -> str:
        return str(self.lab.json("n0", "job", "show", name, cwd=self.directory)["id"])

    def edit(self) -> None:
        with (self.directory / "job.py").open("a") as file:
            file.write("\n# edited")


def write_files(top: Path, count: int) -> None:
    generator = random.Random(top.name)
    for index in range(count):
        path = top / str(index // FILES_PER_FOLDER) / f"{index}.txt"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(f"{generator.random()}\n" for _ in range(100)))


def runs(project: Project) -> Iterator[Timing]:
    job = "--node", "n1", "--no-env", "python3", "job.py"
    yield "the first `run` from a checkout", project.command("run", "--name", "first", *job)
    project.edit()
    yield "`run` after an edit", project.command("run", "--name", "second", *job)
    yield "`job rerun --wait`", project.command("job", "rerun", "first", "--name", "again", "--wait")
    yield "the submission of a rerun over HTTP", project.request(f"/jobs/{project.id_of('second')}/rerun", {})
    yield "`job compare`", project.command("job", "compare", "first", "second")
    jobs = ",".join(map(project.id_of, ("first", "second")))
    yield "the same over HTTP", project.request(f"/comparison?jobs={jobs}")


def outputs(project: Project) -> Iterator[Timing]:
    job = "--node", "n1", "--", "sh", "-c", COPIES
    yield "a `run` that writes the files", project.command("run", "--name", "writer", *job, "1")
    yield "a `run` that overwrites them", project.command("run", *job, "2")
    yield "`job files`", project.command("job", "files", "writer")
    yield "`job get`", project.command("job", "get", "writer", "--to", project.lab.base / "fetched")
    yield "`job origin` of one of them", project.command("job", "origin", "out/src/0/0.txt")


def datasets(project: Project) -> Iterator[Timing]:
    data = project.lab.base / "data"
    write_files(data, project.jobs * FILES_PER_JOB)
    project.command("dataset", "add", "data", data)
    (data / "new.txt").write_text("new")
    yield "`dataset add` with one more file", project.command("dataset", "add", "data", data)
    yield "`dataset get`", project.command("dataset", "get", "data", "--to", project.lab.base / "copy")
    yield "`datasets.get` in Python", project.python("foundations.datasets.get('data')")
    yield "`datasets.files` in Python", project.python("foundations.datasets.files('data')")


def many_jobs(project: Project) -> Iterator[Timing]:
    array = "--no-env", "--array", f"1-{project.jobs}", "--wait", "--", "python3", "job.py"
    yield "an array from that checkout", project.command("submit", *array)
    yield "calls of an executor that each write a file", project.python(CALLS.format(count=project.jobs))
    fault = {"path": "job.py", "containing": "edited"}
    yield "the preview of a retraction over HTTP", project.request("/retractions/preview", fault)
    yield "`retract`", project.command("retract", "job.py", "--why", "wrong", "--yes")


def storage(project: Project) -> Iterator[Timing]:
    place = project.lab.base / "backup"
    yield "`backup`", project.command("backup", place)
    yield "a second `backup`", project.command("backup", place)
    restored = "--job", "writer", "--to", project.lab.base / "restored"
    yield "`restore --job`", project.command("restore", place, *restored)
    yield "`storage`", project.command("storage")
    yield "`gc`", project.command("gc")


def timings(bench: Bench, files: int) -> Iterator[Timing]:
    with bench.lab(2) as lab:
        project = Project(lab, files)
        for features in (runs, outputs, datasets, many_jobs, storage):
            os.sync()
            yield from features(project)


def measure(bench: Bench) -> Iterator[Figure]:
    files = bench.size(1_000, 20)
    usual = list(timings(bench, files))
    for (task, small), (_, large) in zip(usual, timings(bench, 10 * files)):
        yield Figure(task, f"{duration(small)}, then {duration(large)}: {number(large / small)} ×")
