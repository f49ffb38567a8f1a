"""`scripts/bench storage`: the report, the cost of the keeper, and a repair beside rsync, with many finished jobs.

Two nodes run real jobs, each with its own output of 1 KiB. A third node joins, and copies all files when one of the two
is removed. The same cluster then grows to the next size. It is below $TMPDIR, which needs 5 GB.
"""

import dataclasses
import os
import shutil
import statistics
import sys
import time
from pathlib import Path
from typing import Any

from bench_large import DISK, TIMEOUT_S, daemon_number, rsync_server, run, seconds
from lab import Failed, until
from stored_blobs import stored_blobs

SIZES, QUICK_SIZES = [10_000, 100_000], [200, 2_000]
ARRAY_MAX = 10_000
# A healthy keeper rests for the longer of this time and this multiple of its last pass.
REST_MIN_S, REST_FACTOR = 600, 300


@dataclasses.dataclass
class Pass:
    jobs: int
    seconds: float
    peak_mib: float


def stored(lab: Any, node: str) -> set[str]:
    return set(stored_blobs(lab.home(node)))


def run_jobs(lab: Any, done: int, wanted: int) -> None:
    script = 'printf %1024s "$FNODE_ARRAY_INDEX" > result'
    for first in range(done, wanted, ARRAY_MAX):
        options = ["--no-bundle", "--no-capture", "--array", f"{first + 1}-{min(first + ARRAY_MAX, wanted)}"]
        lab.run("n0", "submit", *options, "--wait", "--", "sh", "-c", script, timeout=TIMEOUT_S)


def wait_until_safe(lab: Any, node: str, jobs: int) -> None:
    """Waits until the node knows all jobs, and counts two copies of their files."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        began = time.monotonic()
        try:
            items = lab.json(node, "storage", "--fresh", timeout=TIMEOUT_S)["enough"]["items"]
            if items >= jobs:
                return
            raise Failed(f"{node} counts only {items} of {jobs} items")
        except Failed:
            if began > deadline:
                raise
        # Counting must leave the processors to the work that it waits for.
        time.sleep(1 + 2 * (time.monotonic() - began))


def processor_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def keeper_load(lab: Any) -> tuple[float, float]:
    """The median seconds of a pass, and the share of a core that the busiest node needs for the passes of all nodes."""
    shares = {lab.json(node, "status")["node"]["pid"]: 0.0 for node in lab.nodes}
    times = []
    for node in lab.nodes:
        before = {pid: processor_seconds(pid) for pid in shares}
        times.append(max(1, lab.json(node, "storage", "--fresh", timeout=TIMEOUT_S)["counting_ms"]) / 1000)
        for pid in shares:
            shares[pid] += (processor_seconds(pid) - before[pid]) / max(REST_MIN_S, REST_FACTOR * times[-1])
    return statistics.median(times), max(shares.values())


def keeper_memory(lab: Any, jobs: int) -> tuple[float, float]:
    """MiB that a daemon has more than at its start: after the passes of all nodes, and at their peak.

    It is restarted, because a pass would otherwise reuse the memory that the jobs have freed.
    """
    lab.run("n0", "shutdown", "--jobs")
    until(lambda: not lab.processes("n0"), "the node has ended", TIMEOUT_S)
    lab.restart("n0")
    before = daemon_number(lab, "n0", "status", "VmRSS")
    lab.meet()
    for node in lab.nodes:
        wait_until_safe(lab, node, jobs)
    after, peak = (daemon_number(lab, "n0", "status", name) for name in ("VmRSS", "VmHWM"))
    return (after - before) / 1024, (peak - before) / 1024


def repair_seconds(lab: Any, old: str, new: str, names: list[str]) -> float:
    """From the command that removes a dead node until the files are durable on the new one."""
    lab.kill(old)
    lab.nodes.remove(old)
    until(lambda: all(old not in lab.alive(node) for node in lab.nodes), f"{old} counts as away", TIMEOUT_S)
    os.sync()
    began = time.monotonic()
    lab.run("n0", "node", "remove", old, "--yes", "--keep-jobs", timeout=TIMEOUT_S)
    until(lambda: stored(lab, new).issuperset(names), "the repair", TIMEOUT_S, every=0.5)
    run("sync", "-f", lab.home(new))
    return time.monotonic() - began


def rsync_seconds(lab: Any, names: list[str], folder: str) -> float:
    """One sync at the end is the fastest way to make many small files durable."""
    listed = lab.base / "files.txt"
    listed.write_text("\n".join(names))
    (source := lab.base / f"{folder}-source").mkdir()
    for name, blob in stored_blobs(lab.home("n0")).items():
        with blob.path.open("rb") as pack:
            (source / name).write_bytes(os.pread(pack.fileno(), blob.size, blob.offset))
    with rsync_server(lab.base) as url:
        os.sync()
        copied = seconds(lambda: run("rsync", "-W", f"--files-from={listed}", source, f"{url}/{folder}/"))
        return float(copied + seconds(lambda: run("sync", "-f", lab.base / folder)))


def measure_size(report: Any, lab: Any, jobs: int) -> Pass:
    def add(what: str, value: float, unit: str, goal: int, note: str) -> None:
        report.add(f"{jobs:,} jobs: {what}", f"{value:.2f}", unit, f"≤ {goal}", value <= goal, note)

    old, new = lab.nodes[-1], f"n{jobs}-new"
    wait_until_safe(lab, "n0", jobs)
    lab.start(new)
    wait_until_safe(lab, new, jobs)
    lab.meet()
    pass_s, share = keeper_load(lab)
    answer_s = statistics.median(seconds(lambda: lab.run("n0", "storage")) for _ in range(5))
    add("fnode storage", answer_s, "s", 1, f"a new count takes {pass_s:.2f} s")
    add("keeper, share of a core", 100 * share, "%", 1, "processor time of three nodes' passes ÷ their interval")

    names = sorted((stored(lab, "n0") & stored(lab, old)) - stored(lab, new))
    if len(names) < 2 * jobs:
        raise Failed(f"only {len(names)} files are left to repair; each job should have an output and a manifest")
    theirs, ours = rsync_seconds(lab, names, f"rsync-{jobs}"), repair_seconds(lab, old, new, names)
    add(
        "repair, time × rsync",
        ours / theirs,
        "×",
        2,
        f"{len(names):,} files, {ours:.2f} s; rsync and sync {theirs:.2f} s",
    )

    after, peak = keeper_memory(lab, jobs)
    add("keeper, more memory after its passes", after, "MiB", 50, f"{peak:.1f} MiB at the peak")
    return Pass(jobs, pass_s, peak)


def measure(bench: Any) -> None:
    if not shutil.which("rsync"):
        raise Failed("it compares with rsync; install it")
    sizes = sorted(set(bench.sizes or (QUICK_SIZES if bench.quick else SIZES)))
    passes = []
    with bench.lab(2, DISK) as lab:
        for done, jobs in zip([0, *sizes], sizes):
            print(f"running {jobs - done:,} jobs", file=sys.stderr, flush=True)
            run_jobs(lab, done, jobs)
            passes.append(measure_size(bench.report, lab, jobs))
    for small, large in zip(passes, passes[1:]):
        linear = large.jobs / small.jobs
        growth = {"time": large.seconds / small.seconds, "memory": large.peak_mib / max(small.peak_mib, 1)}
        for name, ratio in growth.items():
            what = f"{name} of a pass, from {small.jobs:,} to {large.jobs:,} jobs"
            bench.report.add(what, f"{ratio:.1f}", "×", f"≤ {linear:g}", ratio <= linear)
