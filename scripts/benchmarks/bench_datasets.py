"""`scripts/bench datasets`: adds 1 GB in 10,000 files, then a version with 1 % of them changed.

The comparison is `b3sum` and `cp -r`. `fnode` returns when the files are durable, so the comparison is also shown with
`sync`. Without the program `b3sum`, the Python package `blake3` hashes the files on all processors.
"""

import os
import pathlib
import shutil
import statistics
import subprocess
import tempfile
import time

FILE_BYTES = 100_000
HASH = """
import concurrent.futures, os, pathlib, blake3
paths = [path for path in pathlib.Path().rglob("*") if path.is_file()]
with concurrent.futures.ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
    list(pool.map(lambda path: blake3.blake3(path.read_bytes()).digest(), paths))
"""


def seconds(work, *argv, **more):
    began = time.monotonic()
    work(*argv, **more)
    return time.monotonic() - began


def fill(paths):
    for path in paths:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(FILE_BYTES))
    os.sync()


def one_round(bench, count, hasher):
    """Seconds for hashing and copying, for the sync of that copy, and for the first and the second version."""
    with bench.lab(1, pathlib.Path(tempfile.gettempdir())) as lab:
        data = lab.base / "data"
        paths = [data / f"{number // 100:03}" / f"{number:05}.bin" for number in range(count)]
        fill(paths)
        plain = seconds(subprocess.run, hasher, cwd=data, check=True, stdout=subprocess.DEVNULL)
        plain += seconds(subprocess.run, ["cp", "-r", data, lab.base / "copy"], check=True)
        synced = seconds(os.sync)
        first = seconds(lab.run, "n0", "dataset", "add", "data", data)
        fill(paths[::100])
        second = seconds(lab.run, "n0", "dataset", "add", "data", data)
    return plain, synced, first, second


def measure(bench, python_with):
    count = 2_000 if bench.quick else 10_000
    with tempfile.TemporaryDirectory() as scratch:
        name, hasher = "b3sum", ["sh", "-c", "find . -type f -print0 | xargs -0 b3sum"]
        if not shutil.which("b3sum"):
            name, hasher = "blake3", [python_with(pathlib.Path(scratch), "blake3"), "-c", HASH]
        if hasher[0] is None:
            bench.report.add("datasets", "-", "", note="install b3sum to compare")
            return
        rounds = [one_round(bench, count, hasher) for _ in range(bench.rounds(3))]
    plain, synced, first, second = (statistics.median(times) for times in zip(*rounds))
    add = bench.report.add
    note = f"{first:.2f} s; {name} and cp {plain:.2f} s"
    add(f"adding {count:,} files of 100 kB", f"{first / plain:.2f}", "x", "≤ 1.5", first <= 1.5 * plain, note)
    add("  beside a copy that is durable, too", f"{first / (plain + synced):.2f}", "x", note=f"sync {synced:.2f} s")
    share = 100 * second / first
    add("a version with 1 % changed", f"{share:.1f}", "%", "≤ 5", share <= 5, f"{second * 1000:.0f} ms")
