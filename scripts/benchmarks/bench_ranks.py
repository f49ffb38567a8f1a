"""The figures `ranks` and `week` of scripts/bench: jobs on several nodes, beside Slurm, torchrun and a strict queue."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import slurm
from lab import ROOT, Failed, Lab, until
from lab_namespaces import obstacle

TRAINING = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "training" / "bin"
PATIENCE_S = 300
# Each rank leaves a file whose time says when it ran.
MARK = "mktemp {}/XXXXXX >/dev/null"
STEPS = """import statistics, sys, time, torch
torch.distributed.init_process_group("gloo")
layers = [layer for _ in range(4) for layer in (torch.nn.Linear(512, 512), torch.nn.ReLU())]
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Sequential(*layers))
optimizer, inputs, times = torch.optim.SGD(model.parameters(), lr=0.01), torch.randn(256, 512), []
for step in range(int(sys.argv[1])):
    began = time.perf_counter()
    optimizer.zero_grad()
    model(inputs).square().mean().backward()
    optimizer.step()
    times.append(time.perf_counter() - began)
print("step", statistics.mean(times[20:]), flush=True)
torch.distributed.destroy_process_group()
"""
SHARD = """import os, sys, time
if os.environ["NODE_RANK"] == "1":
    block, began = os.urandom(1 << 20), time.perf_counter()
    with open("shard", "wb") as file:
        for _ in range(int(sys.argv[1])):
            file.write(block)
    print(time.perf_counter() - began, os.path.getsize("shard"))
"""


def marks_after(marks: Path, start: Callable[[], object]) -> float:
    """The seconds from `start` until two more ranks have left their marks."""
    before, began = len(list(marks.iterdir())), time.time()
    start()
    until(lambda: len(list(marks.iterdir())) >= before + 2, "two ranks", PATIENCE_S)
    return max(mark.stat().st_mtime for mark in marks.iterdir()) - began


def start(bench: Any) -> None:
    with bench.lab(2) as lab, slurm.start(lab.base / "slurm") if slurm.is_available() else contextlib.nullcontext() as call:
        (marks := lab.base / "marks").mkdir()
        submit = ["submit", "--no-bundle", "--project", "p", "--nodes", "2", "--wait", "--", "sh", "-c", MARK.format(marks)]
        ours, theirs = [], []
        for _ in range(bench.rounds(15)):
            ours.append(marks_after(marks, lambda: lab.run("n0", *submit)))
            if call:
                until(lambda: call("sinfo", "-h", "-o", "%T %D").strip() == "idle 2", "idle nodes of Slurm", 60)
                theirs.append(marks_after(marks, lambda: call("sbatch", "-N2", "--wrap", f"srun sh -c '{MARK.format(marks)}'")))
    what, own = "from submission until both ranks run", statistics.median(ours)
    if not theirs:
        bench.report.add(what, f"{own * 1000:.0f}", "ms", note="for Slurm: as root, apt install slurmctld slurmd")
        return
    peer = statistics.median(theirs)
    bench.report.add(what, f"{own * 1000:.0f}", "ms", "≥ 5 × Slurm", peer >= 5 * own, f"Slurm {peer * 1000:.0f} ms, {peer / own:.1f} ×")


def recovery(bench: Any) -> None:
    """The survivor fails as one of gloo does, 1.3 s after the other."""
    took = []
    for victim in (0, 1):
        with bench.lab(4) as lab:
            (marks := lab.base / "marks").mkdir()
            script = f"{MARK.format(marks)}; until [ -e {lab.base}/killed-$FNODE_ATTEMPT ]; do sleep 0.05; done; sleep 1.3; exit 1"
            nodes = [word for index in (1, 2, 3) for word in ("--node", f"n{index}")]
            job = lab.json("n0", "submit", "--no-bundle", "--project", "p", "--nodes", "2", *nodes, "--", "sh", "-c", script)["id"]
            ranks = until(lambda: running_ranks(lab, job), "two ranks", PATIENCE_S)  # noqa: B023
            (lab.base / "killed-1").touch()
            took.append(marks_after(marks, lambda: lab.kill(ranks[victim])))  # noqa: B023
    note = f"rank 0 {took[0]:.1f} s, rank 1 {took[1]:.1f} s; no checkpoint"
    bench.report.add("from the death of a node until both ranks run again", f"{max(took):.1f}", "s", "≤ 10", max(took) <= 10, note)


def running_ranks(lab: Any, job: str) -> list[str]:
    attempts = [attempt for attempt in lab.json("n0", "job", "show", job)["attempts"] if attempt.get("ranks")]
    return [part["node"]["name"] for attempt in attempts for part in [attempt, *attempt["ranks"]]]


def step(bench: Any) -> None:
    if subprocess.run([sys.executable, ROOT / "scripts/test-tools", "training"], check=False).returncode != 0:
        raise Failed("torch cannot be installed")
    with bench.lab(2) as lab:
        (lab.base / "steps.py").write_text(STEPS)
        command = [str(TRAINING / "torchrun"), str(lab.base / "steps.py"), str(bench.rounds(250))]

        def by_hand() -> str:
            with socket.create_server(("127.0.0.1", 0)) as free:
                port = str(free.getsockname()[1])
            common = {**os.environ, "PET_NNODES": "2", "PET_MASTER_PORT": port, "OMP_NUM_THREADS": "1"}
            ranks = [subprocess.Popen(command, env={**common, "PET_NODE_RANK": rank}, stdout=subprocess.PIPE, text=True) for rank in "01"]
            return [rank.communicate()[0] for rank in ranks][0]

        def as_job() -> str:
            return str(lab.run("n0", "submit", "--no-bundle", "--project", "p", "--nodes", "2", "--shared-directory", "--follow", "--", *command))

        rounds = [[float(run().split("step ")[1].split()[0]) for run in (as_job, by_hand)] for _ in range(bench.rounds(5))]
    ours, theirs = (statistics.median(times) * 1000 for times in zip(*rounds))
    note = f"by hand {theirs:.2f} ms, {ours / theirs:.3f} ×"
    bench.report.add("a training step on two nodes with a shared directory", f"{ours:.2f}", "ms", "≤ 1.02 × by hand", ours <= 1.02 * theirs, note)


def shard(bench: Any) -> None:
    """rsync talks to its own daemon, without encryption. Neither side waits for the disk."""
    mib = 128 if bench.quick else 1024
    what = f"a shard of {mib} MiB from rank 1 over 1 Gbit/s"
    if obstacle(network=True):
        bench.report.add(what, "-", "s", note=obstacle(network=True))
        return
    with contextlib.closing(Lab(bench.program, network=True)) as lab, contextlib.ExitStack() as stack:
        assert lab.network
        for node in "ab":
            lab.start(node)
            lab.network.limit(node, mbit=1000)
        lab.meet()
        source, settings, target = lab.disk("b") / "shard", lab.disk("a") / "rsyncd.conf", f"rsync://{lab.network.address('a')}/disk"
        with source.open("wb") as file:
            file.writelines([os.urandom(1 << 20)] * mib)
        settings.write_text(f"reverse lookup = no\n[disk]\npath = {lab.disk('a')}\nread only = no\nuid = 0\n")
        serve = [*lab.inside("a"), "rsync", "--daemon", "--no-detach", f"--config={settings}"]
        stack.callback(stack.enter_context(subprocess.Popen(serve, stdin=subprocess.DEVNULL)).terminate)
        until(lambda: lab.execute([*lab.inside("b"), "rsync", target]).returncode == 0, "the daemon of rsync")

        def with_rsync() -> float:
            began = time.perf_counter()
            subprocess.run([*lab.inside("b"), "rsync", "--whole-file", source, target], check=True)
            took = time.perf_counter() - began
            (lab.disk("a") / "shard").unlink()
            return took

        def as_job() -> float:
            options = ["--no-bundle", "--no-outputs", "--project", "p", "--nodes", "2", "--shared-directory"]
            job = lab.json("a", "submit", *options, "--", "python3", "-c", SHARD, mib)["id"]
            lab.run("a", "job", "wait", job)
            took, size = lab.run("a", "logs", job, "--rank", "1").split()
            if int(size) != mib << 20:
                raise Failed(f"the shard has only {size} bytes")
            return float(took)

        ours, theirs = map(statistics.median, zip(*[(as_job(), with_rsync()) for _ in range(3)]))
    bench.report.add(what, f"{ours:.2f}", "s", "≤ 1.5 × rsync", ours <= 1.5 * theirs, f"rsync {theirs:.2f} s, {ours / theirs:.2f} ×")


def week(bench: Any) -> None:
    command = ["cargo", "run", "--locked", "--quiet", "--bin", "sim", "--", "--week"]
    ours, theirs = json.loads(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout)

    def text(it: dict[str, Any]) -> str:
        return f"{it['large_started']} of {it['large']} large jobs start, after at most {it['longest_wait_hours']:.0f} h"

    is_reached = ours["reserved_share"] >= 0.9 and ours["large_started"] == ours["large"]
    bench.report.add("reserved GPUs in a simulated week, while jobs wait", f"{ours['reserved_share'] * 100:.1f}", "%", "≥ 90, all start", is_reached, text(ours))
    bench.report.add("  first come, first served", f"{theirs['reserved_share'] * 100:.1f}", "%", note=text(theirs))
    ratio = ours["longest_wait_hours"] / theirs["longest_wait_hours"]
    bench.report.add("longest wait of a large job, beside that queue", f"{ratio:.2f}", "×", "≤ 1.5", ratio <= 1.5)
