"""`scripts/torture --long-work`: outages under work that outlives the test. The process table says what runs."""

from __future__ import annotations

import argparse
import collections
import contextlib
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from testing.lab import Failed, Lab, until

LOST_AFTER_S = 120
# The promised 20 s after an outage, and the grace period.
SETTLE_S = 30
TRAINING = """
step=$(cat "$FNODE_CHECKPOINT_DIR/step" 2>/dev/null || echo 0)
echo "begins at $step"
while sleep 10; do
    step=$((step + 1))
    echo "$step" > "$FNODE_CHECKPOINT_DIR/step"
    touch "$FNODE_CHECKPOINT_DIR/.fnode-complete"
    echo "saved $step"
done
"""
SERVER = "exec python3 -m http.server $PORT --bind 127.0.0.1"
FILES = {
    "train.sh": TRAINING,
    "sweep.yaml": "command: sh train.sh ${x}\nmetric: {name: loss, goal: minimize}\nmax_trials: 9\nmax_concurrent: 2\nparameters:\n  x: {min: 0, max: 99}\n",
    "pipeline.yaml": "name: steps\nsteps:\n  step:\n    command: sh train.sh\n    cpus: 0.05\n",
}
DEAF = "table inet deaf {\n chain input {\n type filter hook input priority filter\n iifname eth0 drop\n }\n}\n"


class Process(NamedTuple):
    job: str
    attempt: str
    node: str
    pid: int


class Outages:
    """Node a accepts the work, b runs it, and c is idle."""

    def __init__(self, lab: Lab) -> None:
        assert lab.network
        self.lab, self.network = lab, lab.network
        self.offline = lab.shared / "offline"
        self.seconds = self.duplicate_seconds = 0.0
        self.seen: set[Process] = set()

    def start(self, stack: contextlib.ExitStack) -> None:
        lab, project = self.lab, self.lab.base / "project"
        project.mkdir()
        for name, text in FILES.items():
            (project / name).write_text(text)
        for node in "abc":
            lab.start(node, "--cpus", "1", variables={"FNODE_LOST_AFTER": f"{LOST_AFTER_S}s"})
        lab.meet()
        small, train = ["--cpus", "0.05"], ["--", "sh", "train.sh"]
        lab.run("c", "pause")
        lab.run(
            "a",
            "submit",
            "--name",
            "ranks",
            "--nodes",
            "2",
            "--separate-directories",
            "--hang-timeout",
            "none",
            *small,
            *train,
            cwd=project,
        )
        until(lambda: len(self.processes()) == 2, "the ranks run")
        lab.run("a", "pause")
        for words in (
            ["submit", "--name", "plain", *small, *train],
            ["submit", "--name", "tied", "--node", "b", *small, *train],
            ["submit", "--name", "fragile", *small, "--", "sh", "-c", f"test ! -e {self.offline} && exec sh train.sh"],
            ["sweep", "start", "sweep.yaml", *small],
            ["pipeline", "run", "pipeline.yaml"],
            ["service", "start", "web", *small, "--env", "IS_REPLICA=1", "--", "sh", "-c", SERVER],
            ["workspace", "start", "notes", *small],
        ):
            lab.run("a", *words, cwd=project)
        command = lab.command("a", "shell", *small, "--", "sleep", "1d")
        _, tty = os.openpty()
        stack.callback(
            subprocess.Popen(command, env=lab.environment, cwd=project, stdin=tty, stdout=tty, stderr=tty).kill
        )
        until(lambda: len({it.job for it in self.processes()}) == 10, lambda: f"all work runs: {self.processes()}")
        for node in "ac":
            lab.run(node, "resume")
        self.began = time.monotonic()

    def processes(self) -> set[Process]:
        """The oldest process of each attempt on each node."""
        oldest: dict[tuple[str, str, str], tuple[int, int]] = {}
        for node in self.lab.nodes:
            for pid in self.lab.processes(node):
                with contextlib.suppress(OSError, KeyError):
                    env = dict(it.partition("=")[::2] for it in Path(f"/proc/{pid}/environ").read_text().split("\0"))
                    job = "replica" if "IS_REPLICA" in env else env["FNODE_JOB_ID"]
                    key = job, f"{env['FNODE_JOB_ID']} {env['FNODE_EPOCH']}.{env['FNODE_ATTEMPT']}", node
                    age = int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19]), pid
                    oldest[key] = min(age, oldest.get(key, age))
        return {Process(*key, pid) for key, (_, pid) in oldest.items()}

    def patient(self) -> set[Process]:
        """A replica is replaced at once, because its callers cannot wait."""
        return {it for it in self.processes() if it.job != "replica"}

    def watch(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while (now := time.monotonic()) < end:
            running = self.patient()
            self.seen |= running
            time.sleep(0.5)
            copies, passed = len({it.attempt for it in running}), time.monotonic() - now
            self.seconds += copies * passed
            self.duplicate_seconds += (copies - len({it.job for it in running})) * passed

    def cut(self, nodes: str, seconds: float, times: int = 1) -> None:
        for _ in range(times):
            for node in nodes:
                self.network.set_cable(node, False)
            self.offline.touch()
            self.watch(seconds)
            self.offline.unlink()
            for node in nodes:
                self.network.set_cable(node, True)
            self.watch(seconds if times > 1 else 0)

    def deafen(self, seconds: float) -> None:
        self.network.spaces["b"].run("nft", "-f", "-", text=DEAF)
        self.watch(seconds)
        self.network.spaces["b"].run("nft", "delete", "table", "inet", "deaf")

    def suspend(self, seconds: float) -> None:
        self.signal(signal.SIGSTOP)
        self.cut("b", seconds)
        self.signal(signal.SIGCONT)

    def upgrade(self, seconds: float) -> None:
        self.lab.stop("b")
        self.watch(seconds)
        self.lab.restart("b")

    def reboot(self, seconds: float) -> None:
        for number in signal.SIGSTOP, signal.SIGTERM, signal.SIGCONT:
            self.signal(number)
        self.watch(seconds)
        self.lab.kill("b")
        self.lab.restart("b")

    def signal(self, number: int) -> None:
        for pid in self.lab.processes("b"):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def round(self, name: str, seconds: float, fault: Callable[[float], None]) -> dict[str, Any]:
        # The promise is for work that is older than the outage.
        self.watch(self.began + min(seconds, LOST_AFTER_S) + SETTLE_S - time.monotonic())
        before, self.seen, self.seconds, self.duplicate_seconds = self.patient(), set(), 0, 0
        saved = self.last("saved")
        fault(seconds)
        self.watch(SETTLE_S)
        ended, started = before - self.patient(), self.seen - before
        problems = list(self.problems())
        if name == "reboot":
            problems += ["the job has lost saved steps"] * (self.last("begins at") < saved - 1)
        elif seconds < LOST_AFTER_S:
            problems += ["processes have changed"] * bool(ended or started)
        else:
            originals = {self.lab.json("a", "job", "show", it)["id"] for it in ("plain", "tied", "fragile")}
            problems += [f"the original of {it.job} was ended" for it in ended if it.job in originals]
            allowed = (seconds - LOST_AFTER_S + SETTLE_S) * len(before)
            problems += ["copies have run for too long"] * (self.duplicate_seconds > allowed)
        share = round(100 * self.duplicate_seconds / max(self.seconds, 1))
        return dict(
            fault=name, seconds=seconds, ended=len(ended), started=len(started), duplicates=share, problems=problems
        )

    def last(self, words: str) -> int:
        lines = self.lab.call("a", "logs", "plain").stdout.splitlines()
        return [0, *(int(line.split()[-1]) for line in lines if line.startswith(words))][-1]

    def problems(self) -> Iterator[str]:
        copies = collections.Counter(job for job, _ in {it[:2] for it in self.processes()})
        yield from (f"{job} has {count} copies" for job, count in copies.items() if count > 1)
        for node in self.lab.nodes:
            if (shown := self.lab.json(node, "status")["running"]) != sum(copies.values()):
                yield f"{node} shows {shown} running jobs, but {sum(copies.values())} run"
        for name in "plain", "tied", "fragile", "ranks":
            if (job := self.lab.json("a", "job", "show", name))["id"] not in copies:
                yield f"{name} is {job['state']}, and has no process"

    def faults(self, longest_s: float) -> list[tuple[str, float, Callable[[float], None]]]:
        return [
            ("cable of an idle node", 15, lambda seconds: self.cut("c", seconds)),
            ("cable of the worker", 15, lambda seconds: self.cut("b", seconds)),
            ("switch", 15, lambda seconds: self.cut("abc", seconds)),
            ("one-way link", 30, self.deafen),
            ("sleep", 30, self.suspend),
            ("loose cable, six times", 10, lambda seconds: self.cut("b", seconds, times=6)),
            ("slow upgrade", 60, self.upgrade),
            ("cable of the worker", 90, lambda seconds: self.cut("b", seconds)),
            ("switch", 90, lambda seconds: self.cut("abc", seconds)),
            ("cable of the worker", max(longest_s, LOST_AFTER_S + SETTLE_S), lambda seconds: self.cut("b", seconds)),
            ("reboot", 5, self.reboot),
        ]


def array_beside_bad_node(program: Path) -> list[dict[str, Any]]:
    """The time of an array on a healthy node, alone and beside a broken or a full one."""
    with contextlib.ExitStack() as stack:
        lab = stack.enter_context(contextlib.closing(Lab(program)))
        (disk := lab.home("b")).mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=500m,mode=700", "none", disk], check=True)
        stack.callback(subprocess.call, ["umount", "--lazy", str(disk)])
        for node in "ab":
            lab.start(node, "--cpus", "1", variables={"FNODE_LOST_AFTER": None})
        lab.meet()

        def run(name: str, *options: str) -> dict[str, Any]:
            began, command = time.monotonic(), ["--", "sh", "-c", '[ "$FNODE_NODE" = a ] && sleep 0.5']
            done = lab.call("a", "--json", "submit", "--no-bundle", "--wait", "--array", "1-40", *options, *command)
            failed = json.loads(done.stdout)["array"]["failed"]
            return dict(
                fault=name, seconds=round(time.monotonic() - began, 1), problems=[f"{failed} failed"] * bool(failed)
            )

        rows = [run("array alone", "--node", "a"), run("array, broken node", "--retries", "1")]
        subprocess.run(["cp", "/dev/zero", disk / "filler"], capture_output=True, check=False)
        return [*rows, run("array, full node")]


def main(args: argparse.Namespace, program: Path) -> int:
    rows = []

    def add(row: dict[str, Any]) -> None:
        rows.append(row)
        changes = (
            "{ended} ended, {started} started, {duplicates} % in duplicates".format(**row) if "ended" in row else ""
        )
        print(
            f"{row['fault']:24}{row['seconds']:6g} s  {changes}  {'; '.join(row['problems'])}".rstrip(), file=sys.stderr
        )

    if os.geteuid() != 0:
        raise Failed("--long-work needs root for its networks; run it with sudo")
    with contextlib.ExitStack() as stack:
        outages = Outages(stack.enter_context(contextlib.closing(Lab(program, network=True))))
        outages.start(stack)
        for fault in outages.faults(args.minutes * 60):
            add(outages.round(*fault))
            if rows[-1]["problems"]:
                print(outages.lab.describe(), file=sys.stderr)
                break
    for row in array_beside_bad_node(program):
        add(row)
    if args.json:
        print(json.dumps(rows, indent=2))
    return int(any(row["problems"] for row in rows))
