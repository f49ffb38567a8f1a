"""The figures of scripts/bench for simulated weeks of generated labs, beside a central scheduler. No node runs."""

from __future__ import annotations

import json
import os
import statistics
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Dict

from benchmarks.figures import Figure
from benchmarks.harness import SLOTS, Bench
from testing.lab import ROOT

LABS = 100
# The rules were tuned on lower seeds.
FIRST_SEED = 1_000
ROWS = (
    ("GPU utilisation", "gpu_utilisation", 100, "%"),
    ("mean wait of a job with one GPU", "mean_small_wait_hours", 1, "h"),
    ("mean wait of a job with 4 GPUs or more", "mean_wait_hours", 1, "h"),
    ("longest wait of such a job", "longest_wait_hours", 1, "h"),
    ("longest wait of an array for its last job", "longest_last_wait_hours", 1, "h"),
)

Week = Dict[str, Dict[str, float]]


def measure(bench: Bench) -> Iterator[Figure]:
    """WEEK_SIM can name the simulator."""
    simulator = os.environ.get("WEEK_SIM") or build_simulator()
    common = [simulator, "--week", "--generated", "--days", str(bench.size(7, 1))]
    commands = [[*common, "--seed", str(FIRST_SEED + number)] for number in range(bench.size(LABS, 1))]
    with ThreadPoolExecutor(SLOTS) as pool:
        played = list(pool.map(play, commands))
    weeks = [week for week, _ in played]
    for task, key, factor, unit in ROWS:
        ours, central = (factor * statistics.fmean(it[name][key] for it in weeks) for name in ("fnode", "central"))
        figure = f"{ours:.1f} {unit}, or {ours / central:.2f} × the central scheduler's {central:.1f} {unit}"
        yield Figure(f"{task}, mean of {len(weeks)} labs", figure)
    ours, central = (sum(week[name]["has_starved"] for week in weeks) for name in ("fnode", "central"))
    yield Figure(
        "labs in which a submission starts no job for 7 days", f"{ours}, and {central} with the central scheduler"
    )
    if failed := [" ".join(argv[1:]) for argv, (_, is_right) in zip(commands, played) if not is_right]:
        raise RuntimeError(f"{len(failed)} weeks break an invariant; reproduce one with: sim {failed[0]}")


def play(argv: list[str]) -> tuple[Week, bool]:
    """The figures of a week, and whether it keeps all invariants. After most violations, it still has figures."""
    played = subprocess.run(argv, check=False, stdout=subprocess.PIPE, text=True)
    if not played.stdout:
        played.check_returncode()
    return json.loads(played.stdout), played.returncode == 0


def build_simulator() -> str:
    argv = ["cargo", "build", "--locked", "--quiet", "--bin", "sim", "--message-format", "json"]
    built = subprocess.run(argv, cwd=ROOT, check=True, capture_output=True, text=True).stdout.splitlines()
    return str(next(filter(None, (json.loads(line).get("executable") for line in reversed(built)))))
