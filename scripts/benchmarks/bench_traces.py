"""The figure `traces` of scripts/bench: what tracing costs a job with `--cache`, and what the search for a hit costs."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks.figures import Figure, compare, number
from benchmarks.harness import SLOTS, Bench, daemon_memory, installed_python, run, seconds
from testing.lab import Failed, Lab

# Each program prints a number: seconds, or the peak memory of its tracer in MiB.
CALLS = """import os, sys, time
began = time.perf_counter()
for _ in range(int(sys.argv[1])):
    os.stat("main.py")
print(time.perf_counter() - began)
"""
IMPORTS = "import torch, transformers\n"
LOADER = """import glob, sys, numpy, torch
class Samples(torch.utils.data.Dataset):
    paths = sorted(glob.glob(sys.argv[1] + "/*/*.npy"))
    def __len__(self):
        return len(self.paths)
    def __getitem__(self, at):
        return torch.from_numpy(numpy.load(self.paths[at])).float() / 255
sum(batch.mean() for batch in torch.utils.data.DataLoader(Samples(), batch_size=64))
"""
SAMPLES = """import os, sys, numpy
for at in range(int(sys.argv[2])):
    os.makedirs(f"{sys.argv[1]}/{at // 1000}", exist_ok=True)
    numpy.save(f"{sys.argv[1]}/{at // 1000}/{at}.npy", numpy.full((3, 32, 32), at % 256, "uint8"))
"""
# The end of a program that prints the CPU time of its whole process, of its children, and of its tracer.
CPU_TIME = """import os, time
tracer = int(open("/proc/self/status").read().partition("TracerPid:")[2].split()[0])
children = os.times().children_user + os.times().children_system
print(time.process_time() + children + (time.clock_gettime((~tracer << 3) | 2) if tracer else 0))
"""
PATHS = """import os, sys
for at in range(int(sys.argv[1])):
    os.access(f"/imagenet/train/n{at // 1000:08}/n{at // 1000:08}_{at:07}.JPEG", os.F_OK)
field = lambda pid, name: open(f"/proc/{pid}/status").read().partition(name + ":")[2].split()[0]
print(int(field(field("self", "TracerPid"), "VmHWM")) / 1024)
"""
ROUNDS = itertools.count()


def measure(bench: Bench) -> Iterator[Figure]:
    yield from libraries(bench)
    with bench.lab(1) as lab:
        calls = bench.size(100_000, 1_000)
        traced, plain = both(bench, lab, CALLS, calls, rounds=3)
        yield Figure("time that tracing adds to a call about a path", f"{number((traced - plain) / calls * 1e6)} µs")
        yield search(bench, lab)
    with bench.lab(1) as lab:
        paths = bench.size(1_000_000, 1_000)
        peak = program(lab, PATHS, paths, "--cache")
        yield Figure(
            f"peak memory for a trace of {paths:,} paths", f"tracer {peak:.0f} MiB, daemon {daemon_memory(lab)}"
        )


def libraries(bench: Bench) -> Iterator[Figure]:
    python = installed_python("training")
    with bench.lab(1, python) as lab:
        files = bench.size(20_000, 100)
        run(python, "-c", SAMPLES, lab.shared, files)
        tasks = {
            "`import torch, transformers`": IMPORTS,
            f"a job that loads {files:,} small files with a `DataLoader`": LOADER,
            "the same job with four loader processes": LOADER.replace("batch_size=64", "batch_size=64, num_workers=4"),
        }
        for task, code in tasks.items():
            # The first run compiles the modules.
            program(lab, code + CPU_TIME, lab.shared)
            traced, plain = both(bench, lab, code + CPU_TIME, lab.shared, rounds=5)
            yield compare(f"CPU time of {task}, with its tracer", traced, "without the cache", plain)


def project(lab: Lab, files: dict[str, str]) -> Path:
    root = lab.base / f"project{next(ROUNDS)}"
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return root


def program(lab: Lab, code: str, argument: object, *options: str) -> float:
    root = project(lab, {"main.py": code})
    return float(lab.run("n0", "run", *options, "--", "python3", "main.py", argument, root.name, cwd=root))


def both(bench: Bench, lab: Lab, code: str, argument: object, rounds: int) -> list[float]:
    return bench.medians(
        lambda: program(lab, code, argument, "--cache"), lambda: program(lab, code, argument), rounds=rounds
    )


def search(bench: Bench, lab: Lab) -> Figure:
    """The wanted result is the oldest. The others have another script, and no data."""
    files = bench.size(10_000, 20)
    results = bench.size(1_000, 3)
    data = {f"data/{at // 100}/{at}.txt": str(at) for at in range(files)}
    root = project(lab, {"main.sh": "cat data/*/* | wc -c", **data})
    cached = ("run", "--cache", "--", "sh", "main.sh")
    lab.run("n0", *cached, cwd=root)
    others = [project(lab, {"main.sh": f"echo {at}"}) for at in range(results - 1)]
    with ThreadPoolExecutor(SLOTS) as pool:
        list(pool.map(lambda other: lab.run("n0", *cached, cwd=other), others))
    if "fnode: reuses " not in lab.call("n0", *cached, cwd=root).stderr:
        raise Failed("the repeated run has got no hit")
    hit, nothing = bench.medians(
        lambda: seconds(lab.run, "n0", *cached, cwd=root),
        lambda: seconds(lab.run, "n0", "run", "--", "true", cwd=root),
        rounds=5,
        warm_ups=1,
    )
    task = f"a hit with {files:,} read files, among {results:,} results of its command"
    return compare(task, hit, "`fnode run` of `true` in that directory", nothing)
