"""`scripts/bench large`: outputs, datasets and directories of real sizes, on two nodes, beside `rsync` and `cp`.

The data is random, new in each round, and below $TMPDIR, which needs 46 GB. Each measurement starts with nothing left
to write to the disk, and ends when its data is durable.
"""

import contextlib
import os
import pathlib
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

from lab import Failed, Lab, until
from lab_namespaces import obstacle

MIB = 1 << 20
DISK = pathlib.Path(tempfile.gettempdir())
TIMEOUT_S = 1_800
FILES_PER_DIRECTORY = 500
# A job that writes random data quickly: one random block, which starts with its number each time.
WRITE = """
import os, sys
block = bytearray(os.urandom(1 << 20))
with open(sys.argv[1], "wb") as file:
    for number in range(int(sys.argv[2])):
        block[:8] = number.to_bytes(8, "little")
        file.write(block)
"""

# A fine-tuning that saves one file three times, each time when the benchmark asks for it.
SAVE = """
import foundations, os, sys, time
frozen = os.urandom(98 << 20)
for save in range(3):
    while not os.path.exists(f"{sys.argv[1]}/{save}"):
        time.sleep(0.05)
    with open("out/last.ckpt", "wb") as file:
        file.write(frozen + os.urandom(2 << 20))
    foundations.checkpoint_complete()
"""

Times = dict[str, float]


def seconds(work: Callable[[], object]) -> float:
    began = time.monotonic()
    work()
    return time.monotonic() - began


def run(*argv: object) -> None:
    subprocess.run([str(word) for word in argv], check=True, timeout=TIMEOUT_S)


def copy_seconds(source: pathlib.Path, target: pathlib.Path) -> float:
    os.sync()
    return seconds(lambda: run("cp", "-r", source, target)) + seconds(lambda: run("sync", "-f", target))


@contextlib.contextmanager
def rsync_server(directory: pathlib.Path) -> Iterator[str]:
    """A daemon of rsync on loopback that writes to `directory`. Yields its URL."""
    config = directory / "rsyncd.conf"
    account = "uid = 0\ngid = 0\n" if os.getuid() == 0 else ""
    config.write_text(f"use chroot = no\nlog file = /dev/null\n[bench]\npath = {directory}\nread only = no\n{account}")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    argv = ["rsync", "--daemon", "--no-detach", f"--config={config}", "--address=127.0.0.1", f"--port={port}"]
    with subprocess.Popen(argv, stdin=subprocess.DEVNULL) as server:
        try:
            until(listens, "rsync listens", 10)
            yield f"rsync://127.0.0.1:{port}/bench"
        finally:
            server.terminate()


def rsync_seconds(source: pathlib.Path, target: pathlib.Path) -> float:
    with rsync_server(target.parent) as url:
        os.sync()
        return seconds(lambda: run("rsync", "-W", "--fsync", source, f"{url}/{target.name}"))


def run_job(lab: Any, node: str, *argv: object, **more: object) -> str:
    """Submits a job for `node` on the first node, and waits until it is completed. Returns its id."""
    job: str = lab.json("n0", "submit", "--node", node, *map(str, argv), timeout=TIMEOUT_S, **more)["id"]
    lab.run("n0", "job", "wait", job, timeout=TIMEOUT_S)
    return job


def wait_for_copy(lab: Any, job: str, size: int) -> None:
    """Waits until the second node has made the outputs durable. A blob gets the mode 0444 after its sync."""
    outputs = lab.json("n0", "job", "show", job).get("outputs", {})
    if outputs.get("total_bytes") != size:
        raise Failed(f"the job has stored {outputs.get('total_bytes', 0)} of its {size} bytes")
    files = lab.json("n0", "job", "files", job)["files"]
    copies = [lab.home("n1") / "blobs" / "blobs" / it["content"][:2] / it["content"] for it in files if it["size_bytes"] > 1 << 20]
    if not copies:
        raise Failed("the job has no large file")
    until(lambda: all(it.exists() and it.stat().st_mode & 0o777 == 0o444 for it in copies), "a second copy", TIMEOUT_S, every=0.01)


def daemon_number(lab: Any, node: str, file: str, name: str) -> int:
    """A number from a file about the node's daemon in /proc."""
    lines = pathlib.Path(f"/proc/{lab.json(node, 'status')['node']['pid']}/{file}").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))


def peak_mib(lab: Any) -> float:
    return max(daemon_number(lab, node, "status", "VmHWM") for node in lab.nodes) / 1024


def add_peak(bench: Any, peak: float) -> None:
    bench.report.add("  peak memory of a daemon", f"{peak:.0f}", "MiB", "≤ 150", peak <= 150)


def three_saves(bench: Any) -> None:
    """Counts all bytes on the link of the node that saves."""
    what = "three saves with 2 % changed, bytes × new bytes"
    if obstacle(network=True):
        bench.report.add(what, "-", "", note=obstacle(network=True))
        return
    with contextlib.closing(Lab(bench.program, DISK, network=True)) as lab:
        assert lab.network
        lab.start("n0")
        lab.start("n1")
        lab.meet()
        lab.run("n0", "submit", "--no-bundle", "--node=n0", "--checkpoint=out", "--", "python3", "-c", SAVE, lab.shared)
        copied: set[pathlib.Path] = set()
        for save in range(3):
            (lab.shared / str(save)).touch()
            copied |= until(lambda: set(lab.home("n1").glob("blobs/outboard/*")) - copied, "a second copy")  # noqa: B023
        sent, new = lab.network.sent_bytes("n0") / MIB, 98 + 3 * 2
        bench.report.add(what, f"{sent / new:.2f}", "×", "≤ 1.25", sent <= 1.25 * new, f"{sent:.0f} of {new} MiB")
        add_peak(bench, peak_mib(lab))


def large_round(bench: Any, mib: int) -> Times:
    """One file as the output of a job, and another one as a dataset."""
    times: Times = {}
    with bench.lab(2, DISK) as lab:
        source = lab.base / "source"
        run("python3", "-c", WRITE, source, mib)
        times["cp"] = copy_seconds(source, lab.base / "by-cp")
        written = daemon_number(lab, "n0", "io", "write_bytes")
        os.sync()
        began = time.monotonic()
        job = run_job(lab, "n0", "--no-bundle", "--", "cp", source, "model")
        times["job"] = time.monotonic() - began
        times["copy"] = seconds(lambda: wait_for_copy(lab, job, mib * MIB))
        # The job has written the first copy. Whatever the daemon writes is a second one, even if it is removed later.
        times["rewritten"] = (daemon_number(lab, "n0", "io", "write_bytes") - written) / (mib * MIB)
        times["rsync"] = rsync_seconds(source, lab.base / "by-rsync")

        run("python3", "-c", WRITE, lab.base / "data", mib)
        os.sync()
        began = time.monotonic()
        added = lab.json("n0", "dataset", "add", "data", lab.base / "data", timeout=TIMEOUT_S)
        times["add"] = time.monotonic() - began
        if len(added["held_by"]) != 2:
            raise Failed(f"the dataset is only on {added['held_by']}")
        times["peak"] = peak_mib(lab)
    return times


def small_round(lab: Any, count: int) -> Times:
    """The first job with a directory of small files, and the same job again."""
    project = lab.base / "project"
    for number in range(count):
        path = project / f"{number // FILES_PER_DIRECTORY:03}" / f"{number:05}.bin"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(4096))
    times = {"cp": copy_seconds(project, lab.base / "by-cp")}
    for name in "job", "again":
        os.sync()
        times[name] = seconds(lambda: run_job(lab, "n1", "--", "test", "-f", path.relative_to(project), cwd=project))
    return {**times, "peak": peak_mib(lab)}


def medians(rounds: list[Times]) -> Times:
    middle = {name: statistics.median(times[name] for times in rounds) for name in rounds[0]}
    return {**middle, "peak": max(times["peak"] for times in rounds)}


def large_files(bench: Any, mib: int, rounds: int) -> None:
    took, add = medians([large_round(bench, mib) for _ in range(rounds)]), bench.report.add
    for name, what, goal in (
        ("copy", "output of {} on a second node", 1.5),
        ("add", "dataset add of {} to two nodes", 0.9),
    ):
        ratio, note = took["rsync"] / took[name], f"{took[name]:.2f} s; rsync -W --fsync {took['rsync']:.2f} s"
        add(f"{what.format(f'{mib:,} MiB')}, speed × rsync", f"{ratio:.2f}", "×", f"≥ {goal}", ratio >= goal, note)
    ratio, note = took["job"] / took["cp"], f"{took['job']:.2f} s; cp and sync {took['cp']:.2f} s"
    add(f"job that writes {mib:,} MiB, time × cp", f"{ratio:.2f}", "×", "≤ 1.3", ratio <= 1.3, note)
    copies = 1 + took["rewritten"]
    add("  copies of its output on that disk", f"{copies:.2f}", "", "1", copies < 1.1)
    # The second copy begins before the job counts as ended, so the first row alone would flatter it.
    both, by_hand = took["job"] + took["copy"], took["cp"] + took["rsync"]
    add("  with its second copy, speed × cp and rsync", f"{by_hand / both:.2f}", "×", note=f"{both:.2f} s")
    add_peak(bench, took["peak"])


def small_files(bench: Any, count: int, rounds: int) -> None:
    # All files stay until the last round, because ext4 creates files slowly after many were deleted.
    with contextlib.ExitStack() as labs:
        took = medians([small_round(labs.enter_context(bench.lab(2, DISK)), count) for _ in range(rounds)])
    for name, what, goal in ("job", f"first job with {count:,} files of 4 KiB", 3), ("again", "  the same job again", 0.5):
        ratio, note = took[name] / took["cp"], f"{took[name]:.2f} s; cp -r and sync {took['cp']:.2f} s"
        bench.report.add(f"{what}, time × cp", f"{ratio:.2f}", "×", f"≤ {goal}", ratio <= goal, note)
    add_peak(bench, took["peak"])


def memory(bench: Any, mib: int) -> None:
    """One output is stored on the first node and copied to the second, so the disk has it twice."""
    need, free = int(2.1 * mib * MIB), shutil.disk_usage(DISK).free
    if free < need:
        raise Failed(f"{DISK} has {free / 1e9:.0f} GB free and needs {need / 1e9:.0f} GB; set TMPDIR to a larger disk")
    with bench.lab(2, DISK) as lab:
        wait_for_copy(lab, run_job(lab, "n0", "--no-bundle", "--", "python3", "-c", WRITE, "model", mib), mib * MIB)
        sender, receiver = (daemon_number(lab, node, "status", "VmHWM") / 1024 for node in lab.nodes)
    peak, note = max(sender, receiver), f"sender {sender:.0f} MiB, receiver {receiver:.0f} MiB"
    bench.report.add(
        f"peak memory of a daemon while {mib:,} MiB pass", f"{peak:.0f}", "MiB", "≤ 150", peak <= 150, note
    )


def measure(bench: Any) -> None:
    if not shutil.which("rsync"):
        raise Failed("it compares with rsync; install it")
    rounds = 1 if bench.quick else 3
    three_saves(bench)
    small_files(bench, 2_000 if bench.quick else 50_000, rounds)
    large_files(bench, 128 if bench.quick else 2_048, rounds)
    memory(bench, 512 if bench.quick else 20_480)
