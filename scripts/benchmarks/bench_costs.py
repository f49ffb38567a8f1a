"""`scripts/bench costs`: processor time beside its floor, which a plain program needs for the same work.

The clock says little on two busy cores. Processor time also shows how much a node takes away from the jobs.
"""

import os
import pathlib
import resource
import statistics
import subprocess
import time
from collections.abc import Callable, Sequence
from typing import Any

import bench_large
from bench_large import DISK, run, run_job

OUTPUT = ["sh", "-c", "echo $$ $FNODE_JOB_ID >out; echo done"]
LEAN = ["--no-bundle", "--no-capture", "--no-outputs"]
# The nodes copy and clean up after a command has returned.
SETTLE_S = 2


def own_seconds(pid: int) -> float:
    """The processor time of all threads of a process (clock_getcpuclockid(3))."""
    return time.clock_gettime((~pid << 3) | 2)


def used(nodes: Sequence[int]) -> float:
    """The processor time of these processes, of their ended children, and of our own ended children."""
    stats = [pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in nodes]
    children = sum(int(stat[13]) + int(stat[14]) for stat in stats) / os.sysconf("SC_CLK_TCK")
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return sum(map(own_seconds, nodes)) + children + commands.ru_utime + commands.ru_stime


def cost(work: Callable[[], object], lab: Any = None) -> float:
    nodes = [pid for node in lab.nodes for pid in lab.processes(node)] if lab else []
    before = used(nodes)
    work()
    time.sleep(SETTLE_S if lab else 0)
    return used(nodes) - before


def warm_up(lab: Any) -> None:
    """Also lets the programs end with which a new node looks at its machine."""
    lab.run("n0", "submit", "--no-bundle", "--array", "1-50", "--wait", "--", "true")
    time.sleep(3 * SETTLE_S)


def jobs(bench: Any, nodes: int, flags: Sequence[str], command: Sequence[str]) -> tuple[float, float]:
    """Milliseconds for each job, and for each process of xargs."""
    count = 500 if bench.quick else 3_000
    with bench.lab(nodes, DISK) as lab:
        project = lab.base / "project"
        project.mkdir()
        (project / "settings.txt").write_text("1")
        warm_up(lab)
        xargs = ["xargs", f"-P{len(os.sched_getaffinity(0))}", "-n1", *command]
        floor = cost(lambda: subprocess.run(xargs, input=b"1\n" * count, cwd=project, stdout=subprocess.DEVNULL, check=True))
        ours = cost(lambda: lab.run("n0", "submit", *flags, "--array", f"1-{count}", "--wait", "--", *command, cwd=project), lab)
    return ours * 1000 / count, floor * 1000 / count


def small_files(bench: Any) -> tuple[float, float]:
    """Microseconds for each file."""
    count = 2_000 if bench.quick else 10_000
    with bench.lab(2, DISK) as lab:
        project = lab.base / "project"
        for number in range(count):
            path = project / f"{number // 500}/{number}.bin"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(os.urandom(4096))
        warm_up(lab)
        floor = cost(lambda: run("cp", "-r", project, lab.base / "copy"))
        ours = cost(lambda: run_job(lab, "n1", project, "--", "true"), lab)
    return ours * 1e6 / count, floor * 1e6 / count


def second_copy(bench: Any) -> tuple[float, float]:
    """Seconds for each GiB in both daemons, with hashing. The job that writes the file does not count."""
    mib = 128 if bench.quick else 1024
    with bench.lab(2, DISK) as lab:
        source = lab.base / "source"
        run("python3", "-c", bench_large.WRITE, source, mib)
        warm_up(lab)

        def rsync() -> None:
            with bench_large.rsync_server(lab.base) as url:
                run("rsync", "-W", "--fsync", source, f"{url}/copy")
                time.sleep(SETTLE_S)

        os.sync()
        floor = cost(rsync)
        daemons = [lab.api(node)["pid"] for node in lab.nodes]
        before = sum(map(own_seconds, daemons))
        bench_large.wait_for_copy(lab, run_job(lab, "n0", "--no-bundle", "--", "cp", source, "model"), mib << 20)
        return (sum(map(own_seconds, daemons)) - before) * 1024 / mib, floor * 1024 / mib


def command_start(bench: Any) -> tuple[float, float]:
    """Milliseconds for each start."""
    return cost(lambda: starts(bench.program)) * 10, cost(lambda: starts("true")) * 10


def starts(program: object) -> None:
    for _ in range(100):
        subprocess.run([str(program), "--version"], stdout=subprocess.DEVNULL, check=True)


def measure(bench: Any) -> None:
    def row(what: str, goal: float, unit: str, once: Callable[[], tuple[float, float]]) -> None:
        pairs = [once() for _ in range(1 if bench.quick else 3)]
        ratios = sorted(ours / floor for ours, floor in pairs)
        ratio, (ours, floor) = statistics.median(ratios), map(statistics.median, zip(*pairs))
        note = f"{ours:.2f} beside {floor:.2f} {unit}; {ratios[0]:.2f} to {ratios[-1]:.2f} ×"
        bench.report.add(what, f"{ratio:.2f}", "×", f"≤ {goal}", ratio <= goal, note)

    row("a job with a log and an output, 2 nodes, × xargs", 2.5, "ms", lambda: jobs(bench, 2, [], OUTPUT))
    row("an empty job on 6 nodes, × 2 nodes", 1.2, "ms", lambda: (jobs(bench, 6, LEAN, ["true"])[0], jobs(bench, 2, LEAN, ["true"])[0]))
    row("a small file of a first job on the other node, × cp -r", 3, "µs", lambda: small_files(bench))
    row("a second copy of a GiB, × rsync", 1.2, "s", lambda: second_copy(bench))
    row("fnode --version, × true", 3, "ms", lambda: command_start(bench))
