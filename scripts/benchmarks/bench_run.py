"""The figure `run` of scripts/bench: `fnode run` on another node after an edit, beside rsync, ssh and rsync back."""

from __future__ import annotations

import os
import shlex
import statistics
import subprocess
import time
from pathlib import Path
from typing import Any

from lab import Failed
from ssh_server import ssh_command

FILES, FILE_BYTES = 5000, 4000
JOB = "cp edited.txt written.txt"


def measure(bench: Any) -> None:
    with bench.lab(2, below=None) as lab, ssh_command(lab.base) as ssh:
        project, remote = lab.base / "project", lab.base / "remote"
        for number in range(FILES):
            path = project / f"package{number % 100}" / f"module{number}.py"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(os.urandom(FILE_BYTES // 2).hex())
        rsync, there = ["rsync", "-a", "--delete", "-e", shlex.join(ssh)], f"127.0.0.1:{remote}/"
        by_hand = [[*rsync, "./", there], [*ssh, "127.0.0.1", f"cd {remote} && {JOB}"], [*rsync, there, "./"]]
        ways = [lab.command("n0", "run", "--node", "n1", "--", *JOB.split())], by_hand
        rounds = [[seconds(way, project, lab.environment) for way in ways] for _ in range(1 + bench.rounds(15))]
    # The first round sends everything.
    ours, theirs = (statistics.median(times) for times in zip(*rounds[1:]))
    what, note = "fnode run on another node, 5,000 files, one edited", f"rsync and ssh {theirs:.2f} s, {ours / theirs:.2f} ×"
    bench.report.add(what, f"{ours:.2f}", "s", "≤ 0.5 × rsync and ssh", ours <= theirs / 2, note)


def seconds(commands: list[list[str]], project: Path, variables: dict[str, str]) -> float:
    # rsync would miss an edit of equal size within one second.
    with (project / "edited.txt").open("a") as file:
        file.write("edit\n")
    began = time.perf_counter()
    for command in commands:
        subprocess.run(command, cwd=project, env=variables, stdin=subprocess.DEVNULL, capture_output=True, check=True)
    took = time.perf_counter() - began
    if (project / "written.txt").read_text() != (project / "edited.txt").read_text():
        raise Failed(f"the result of {commands[0][0]} has not come back")
    return took
