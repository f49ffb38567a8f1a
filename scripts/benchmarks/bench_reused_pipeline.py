"""Rows of `scripts/bench reuse`: a colleague's unchanged pipeline beside `dvc repro --pull`, and a large input."""

from __future__ import annotations

import filecmp
import functools
import json
import os
import shutil
import statistics
import subprocess
import time
from collections.abc import Callable
from typing import Any

from lab import ROOT, Colleague, Failed, Lab, until

DVC = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "dvc" / "bin" / "dvc"
STEPS, ROUNDS = range(5), range(3)
STEP = """
import random, sys
name, mebibytes, *inputs = sys.argv[1:]
rng = random.Random(b"".join(open(path, "rb").read(64) for path in inputs))
with open(name, "wb") as out:
    for _ in range(int(mebibytes)):
        out.write(rng.randbytes(1 << 20))
print("computed", name)
"""


def timed(call: Callable[..., Any], *words: object, **more: Any) -> tuple[float, Any]:
    began = time.perf_counter()
    result = call(*words, **more)
    return time.perf_counter() - began, result


def measure(bench: Any, lab: Lab) -> None:
    subprocess.run([ROOT / "scripts/test-tools", "dvc"], check=True)
    size = 8 if bench.quick else 205
    lab.start("a")
    ada, bob = lab.colleague("ada", "a"), lab.colleague("bob", "b")
    theirs = with_dvc(lab, ada, bob, size)
    ours = with_fnode(lab, ada, bob, size)
    what, ratio = f"dvc repro --pull / a colleague's pipeline with {5 * size} MiB in the checkout", theirs / ours
    bench.report.add(what, f"{ratio:.1f}", "×", "≥ 3", ratio >= 3, f"{theirs:.2f} s and {ours:.2f} s")
    large_input(bench, ada)


def large_input(bench: Any, ada: Colleague) -> None:
    count, job = 2_000 if bench.quick else 10_000, ["submit", "--no-bundle", "--node", "a", "--follow"]
    make = f"mkdir d; head -c {count * 214_749} /dev/urandom | split -b 214749 - d/"
    ada.run(*job, "--name", "make", "--writes", "d", "--", "sh", "-c", make)
    until(lambda: has_two_copies(ada, "make"), "the second copy", seconds=600)
    more = [timed(ada.run, *job, "--input", ".=make", "--", "true")[0] - timed(ada.run, *job, "--", "true")[0] for _ in range(6)]
    kind, usual = ada.run(*job, "--input", ".=make", "--", "stat", "-fc%T", "d").split()[-1], statistics.median(more[1:])
    note = f"{more[0]:.2f} s at its first use; it is on {kind}"
    bench.report.add(f"further time of a job with an input of {count} files", f"{usual:.2f}", "s", "≤ 0.5", usual <= 0.5, note)


def with_dvc(lab: Lab, ada: Colleague, bob: Colleague, size: int) -> float:
    def dvc(who: Colleague, *words: str) -> str:
        variables = {"DVC_NO_ANALYTICS": "1", "HOME": str(who.home), "DVC_SITE_CACHE_DIR": str(who.home / "site"), "PYTHONPATH": None}
        done = lab.execute([str(DVC), *words], variables, cwd=who.home / "dvc")
        if done.returncode != 0:
            raise Failed(f"dvc {words[0]}: {done.stderr}")
        return done.stdout

    stages = {}
    for at in STEPS:
        inputs = [f"out{at - 1}"] if at else []
        stages[f"s{at}"] = {"cmd": " ".join([f"python3 step.py out{at} {size}", *inputs]), "deps": ["step.py", *inputs], "outs": [f"out{at}"]}
    ada.write("dvc/step.py", STEP)
    ada.write("dvc/dvc.yaml", json.dumps({"stages": stages}))
    for words in ("init --no-scm", "config core.check_update false", f"remote add -d lab {lab.base}/remote", "repro", "push --run-cache"):
        dvc(ada, *words.split())
    checkout = shutil.copytree(ada.home / "dvc", lab.base / "checkout", ignore=shutil.ignore_patterns("out?", "cache", "tmp"))
    shutil.rmtree(ada.home / "dvc")
    times = []
    for _ in ROUNDS:
        shutil.copytree(checkout, bob.home / "dvc")
        seconds, output = timed(dvc, bob, "repro", "--pull")
        if "computed" in output:
            raise Failed(f"dvc has run a step:\n{output}")
        times.append(seconds)
        (bob.home / "dvc/out4").replace(bob.home / "expected")
        shutil.rmtree(bob.home / "dvc")
    shutil.rmtree(lab.base / "remote")
    return statistics.median(times)


def with_fnode(lab: Lab, ada: Colleague, bob: Colleague, size: int) -> float:
    lab.start("b")
    lab.meet()
    steps, times = {}, []
    for at in STEPS:
        inputs = [f"out{at - 1}"] if at else []
        command = " ".join([f"python3 step.py out{at} {size}", *inputs])
        steps[f"s{at}"] = {"command": command, "files": ["step.py", *inputs], "writes": f"out{at}"}
    for who in (ada, *(bob for _ in ROUNDS)):
        who.write("p/step.py", STEP)
        who.write("p/pipeline.yaml", json.dumps({"cache": True, "steps": steps}))
        seconds, pipeline = timed(who.json, "pipeline", "run", "p/pipeline.yaml", "--wait")
        for job in (step["job"] for step in pipeline["steps"]):
            until(functools.partial(has_two_copies, ada, job["id"]), "second copies")
            if who is bob and "reused_from" not in job:
                raise Failed("a step has run again")
        if not filecmp.cmp(who.home / "p/out4", bob.home / "expected", shallow=False):
            raise Failed("the output differs from that of dvc")
        times.append(seconds)
        shutil.rmtree(who.home / "p")
    return statistics.median(times[1:])


def has_two_copies(who: Colleague, job: str) -> bool:
    return len(who.json("job", "show", job).get("held_by", [])) == 2
