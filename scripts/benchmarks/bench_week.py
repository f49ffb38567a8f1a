"""The figures of scripts/bench for simulated weeks of a busy lab, beside a central scheduler. No node runs."""

from __future__ import annotations

import json
import os
import statistics
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from figures import Figure
from harness import SLOTS, Bench
from lab import ROOT

WEEKS = 20
ROWS = (
    ("GPU utilisation", "gpu_utilisation", 100, "%"),
    ("longest wait of a job with 4 GPUs or more", "longest_wait_hours", 1, "h"),
    ("mean wait of such a job", "mean_wait_hours", 1, "h"),
    ("longest wait of any submission for its first job", "longest_first_wait_hours", 1, "h"),
    ("longest wait of an array for its last job", "longest_last_wait_hours", 1, "h"),
)


def measure(bench: Bench) -> Iterator[Figure]:
    """A week fails if a quota is exceeded, a priority is passed or a job starves. WEEK_SIM can name the simulator."""
    simulator = os.environ.get("WEEK_SIM") or build_simulator()

    def play(seed: int) -> dict[str, dict[str, float]]:
        argv = [simulator, "--week", "--days", str(bench.size(7, 1)), "--seed", str(seed)]
        week: dict[str, dict[str, float]] = json.loads(output(argv))
        return week

    with ThreadPoolExecutor(SLOTS) as pool:
        weeks = list(pool.map(play, range(bench.size(WEEKS, 1))))
    for task, key, factor, unit in ROWS:
        ours, central = (factor * statistics.fmean(week[name][key] for week in weeks) for name in ("fnode", "central"))
        yield Figure(f"{task}, mean of {len(weeks)} weeks", f"{ours:.1f} {unit}, or {ours / central:.2f} × the central scheduler's {central:.1f} {unit}")
    ours, central = (sum(week[name]["has_starved"] for week in weeks) for name in ("fnode", "central"))
    yield Figure("weeks in which a submission starts no job for 7 days, or 200 later jobs pass its first", f"{ours}, and {central} with the central scheduler")
    if starved := [seed for seed, week in enumerate(weeks) if week["fnode"]["has_starved"]]:
        raise RuntimeError(f"jobs have starved in the weeks {starved}; reproduce one with: sim --week --seed N")


def output(argv: list[str]) -> str:
    """After starvation, the simulator fails, but has printed its figures."""
    played = subprocess.run(argv, check=False, stdout=subprocess.PIPE, text=True)
    if not played.stdout:
        played.check_returncode()
    return played.stdout


def build_simulator() -> str:
    argv = ["cargo", "build", "--locked", "--quiet", "--bin", "sim", "--message-format", "json"]
    built = subprocess.run(argv, cwd=ROOT, check=True, capture_output=True, text=True).stdout.splitlines()
    return str(next(filter(None, (json.loads(line).get("executable") for line in reversed(built)))))
