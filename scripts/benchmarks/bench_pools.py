"""The figure `pools` of scripts/bench: short jobs through a pool on Slurm, beside an array of the same Slurm."""

from __future__ import annotations

import contextlib
import time
from typing import Any

import slurm
from lab import Lab, until

PATIENCE_S = 3600


def measure(bench: Any) -> None:
    if not slurm.is_available():
        bench.report.add("pools on Slurm", "-", "", note="as root: scripts/test --install slurm")
        return
    count = 20 if bench.quick else 1000
    with contextlib.closing(Lab(bench.program, isolated=False)) as lab, slurm.start(lab.base / "slurm") as engine:
        lab.program = engine.wrap(lab.program)
        lab.environment.update(engine.variables, HOME=str(lab.base), TMPDIR=str(lab.base))
        lab.start("n0")
        limits = ["--time", "1h", "--max-nodes", "2", "--cpus", "2", "--memory", "2GiB", "--idle-exit", "2s"]
        lab.run("n0", "pool", "add", "hpc", "--slurm", *limits)
        submit, mark = ["submit", "--no-bundle", "--project", "p", "--pool", "hpc", "--wait"], lab.base / "mark"
        # Slurm writes the script to the machine just before it runs it.
        lab.run("n0", *submit, "--", "sh", "-c", f"touch {mark}; cp -p {engine.directory}/spool-*/job*/slurm_script {lab.base}")
        first = mark.stat().st_mtime - (lab.base / "slurm_script").stat().st_mtime
        until(lambda: not lab.json("n0", "pool", "show", "hpc")["allocations"], "idle nodes of Slurm", 120)
        began = time.monotonic()
        lab.run("n0", *submit, "--array", f"1-{count}", "--", "sleep", "0.1", timeout=PATIENCE_S)
        ours = time.monotonic() - began
        until(engine.is_idle, "idle nodes of Slurm", 120)
        began = time.monotonic()
        engine.run("sbatch", f"--array=1-{count}", "--mem=100M", "--output=/dev/null", "--wrap", "sleep 0.1").check_returncode()
        until(lambda: not engine("squeue", "-h"), "the end of the array", PATIENCE_S)
        theirs = time.monotonic() - began
    bench.report.add("from the start of an allocation until its first job runs", f"{first:.2f}", "s", "≤ 2", first <= 2)
    note = f"Slurm array {theirs:.1f} s, {theirs / ours:.1f} ×"
    bench.report.add(f"{count:,} jobs of 0.1 s through a Slurm pool", f"{ours:.1f}", "s", "≥ 3 × Slurm", theirs >= 3 * ours, note)
