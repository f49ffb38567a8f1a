"""A row of `scripts/bench reuse`: a colleague runs an unchanged pipeline of five steps, beside `dvc repro --pull`."""

from __future__ import annotations

import filecmp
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
    ours, getting = with_fnode(lab, ada, bob, size)
    what, ratio = f"dvc repro --pull / a colleague's pipeline with {5 * size} MiB", theirs / ours
    note = f"{theirs:.2f} s and {ours:.2f} s; only dvc writes the outputs into the checkout, which job get does in {getting:.2f} s more"
    bench.report.add(what, f"{ratio:.1f}", "×", "≥ 5", ratio >= 5, note)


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


def with_fnode(lab: Lab, ada: Colleague, bob: Colleague, size: int) -> tuple[float, float]:
    """The time of the pipeline, and that for writing all outputs into a directory."""
    lab.start("b")
    lab.meet()
    steps: dict[str, Any] = {"s0": {"command": f"python3 step.py out0 {size}"}}
    for at in STEPS[1:]:
        steps[f"s{at}"] = {"command": f"python3 step.py out{at} {size} inputs/s{at - 1}/out{at - 1}", "inputs": [f"s{at - 1}"]}
    for who in (ada, bob):
        who.write("p/step.py", STEP)
        who.write("p/pipeline.yaml", json.dumps({"cache": True, "steps": steps}))
    run = ["pipeline", "run", "p/pipeline.yaml", "--wait"]
    first = ada.json(*run)["steps"]
    until(lambda: all(len(ada.json("job", "show", step["job"]["id"])["held_by"]) == 2 for step in first), "second copies")
    rounds = [timed(bob.json, *run) for _ in ROUNDS]
    jobs = [step["job"] for _, pipeline in rounds for step in pipeline["steps"]]
    getting = sum(timed(bob.run, "job", "get", jobs[at]["id"], "--to", f"got{at}")[0] for at in STEPS)
    if not all("reused_from" in job for job in jobs) or not filecmp.cmp(bob.home / "got4/out4", bob.home / "expected", shallow=False):
        raise Failed("a step has run again, or its output differs from that of dvc")
    return statistics.median(seconds for seconds, _ in rounds), getting
