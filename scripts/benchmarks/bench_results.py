"""The figures of scripts/bench for `fnode results` and `fnode retract` among many jobs, and for the record of used files."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from benchmarks.figures import Figure, compare
from benchmarks.harness import TIMEOUT_S, Bench, run, seconds
from testing.lab import Failed

CONFIGURATIONS = 20
TRAINS = """. ./prepare.sh
echo "{\\"loss\\": 0.$FNODE_ARRAY_INDEX}" > metrics.json
"""
LOADS = """import glob, time, zlib
began = time.perf_counter()
for epoch in range(5):
    for path in sorted(glob.glob("data/*")):
        with open(path, "rb") as file:
            zlib.decompress(file.read())
print(time.perf_counter() - began)
"""
MAKES = """import os, sys, zlib
os.mkdir("data")
for number in range(int(sys.argv[1])):
    with open(f"data/{number}", "wb") as file:
        file.write(zlib.compress(os.urandom(1536).hex().encode()))
"""


def measure(bench: Bench) -> Iterator[Figure]:
    yield from loader(bench)
    yield from tables(bench)


def loader(bench: Bench) -> Iterator[Figure]:
    """With this many files, each has a watch of its own."""
    count = bench.size(1_900, 20)
    with bench.lab(1) as lab:
        project = lab.base / "project"
        project.mkdir()
        (project / "load.py").write_text(LOADS)
        run("python3", "-c", MAKES, count, cwd=project)
        ours, by_hand = bench.medians(
            lambda: float(lab.run("n0", "run", "--no-env", "python3", "load.py", cwd=project)),
            lambda: float(run("python3", "load.py", cwd=project)),
            rounds=31,
            warm_ups=3,
        )
        yield compare(f"a job reads {count:,} files of 2 kB five times, and is recorded", ours, "by hand", by_hand)


def tables(bench: Bench) -> Iterator[Figure]:
    """Each configuration is an array. A quarter of them has used the faulty version of a file."""
    each = bench.size(100_000, 100) // CONFIGURATIONS
    with bench.lab(1) as lab:
        project = lab.base / "project"
        project.mkdir()
        (project / "train.sh").write_text(TRAINS)
        call = partial(lab.run, "n0", cwd=project, timeout=TIMEOUT_S)
        for number in range(CONFIGURATIONS):
            (project / "prepare.sh").write_text(f"scale={'wrong' if number % 4 == 0 else 'right'}\n")
            call("submit", "--array", f"1-{each}", "--wait", "--", "sh", "train.sh", f"--width={number}")
        table = partial(call, "results", "--over", "*index*", "--format", "csv")
        preview = partial(call, "retract", "prepare.sh", "--containing", "wrong")
        listing = partial(call, "jobs", "--sort", "metric:loss")
        if len(table().splitlines()) != CONFIGURATIONS + 1:
            raise Failed(f"the table lacks a row for each configuration: {table()[:500]}")
        sides = (partial(seconds, side) for side in (table, preview, listing))
        of_table, of_preview, of_listing = bench.medians(*sides, rounds=5, warm_ups=1)
        among, peer = f"among {each * CONFIGURATIONS:,} jobs", "`fnode jobs --sort`"
        yield compare(f"`fnode results` {among}", of_table, peer, of_listing)
        yield compare(f"the preview of a retraction of a quarter, {among}", of_preview, peer, of_listing)
