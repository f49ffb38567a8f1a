"""The figure `executor` of scripts/bench: `foundations.Executor` on two nodes, beside Dask and joblib's processes."""

import json
import os
import pathlib
import statistics
import subprocess
import time
from collections.abc import Callable
from typing import Any

from lab import ROOT, Failed

# Each measurement is a new process. Its imports are not a part of the time, but those of its workers are.
PROGRAM = """
import json, sys, time

def nothing(x):
    return x

def first(tool, cores, _):
    if tool == "dask":
        from distributed import Client, LocalCluster
        began = time.perf_counter()
        with LocalCluster(n_workers=cores, threads_per_worker=1, dashboard_address=None) as own, Client(own) as client:
            assert client.submit(nothing, 1).result() == 1
            return time.perf_counter() - began
    from foundations import Executor
    began = time.perf_counter()
    with Executor() as pool:
        assert pool.submit(nothing, 1).result() == 1
        return time.perf_counter() - began

def many(tool, cores, count):
    def timed(run):
        run(range(-cores, 0))
        began = time.perf_counter()
        assert run(range(count)) == list(range(count))
        return time.perf_counter() - began

    if tool == "dask":
        from distributed import Client, LocalCluster
        with LocalCluster(n_workers=cores, threads_per_worker=1, dashboard_address=None) as own, Client(own) as client:
            return timed(lambda items: client.gather(client.map(nothing, items)))
    from foundations import Executor
    with Executor() as pool:
        return timed(lambda items: list(pool.map(nothing, items)))

def search(tool, cores, size):
    import foundations.joblib, joblib, numpy
    from sklearn.linear_model import Ridge
    from sklearn.model_selection import GridSearchCV

    fits, array_bytes = size
    X = numpy.random.default_rng(0).normal(size=(array_bytes // 800, 100))
    grid = GridSearchCV(Ridge(), {"alpha": numpy.logspace(-2, 4, fits // 5)}, n_jobs=-1, refit=False)
    began = time.perf_counter()
    with joblib.parallel_config(backend=tool):
        assert grid.fit(X, X[:, 0] + X[:, 1]).best_score_ > 0.99
    return time.perf_counter() - began

if __name__ == "__main__":
    print(globals()[sys.argv[1]](*json.loads(sys.argv[2])))
"""


def loopback_bytes() -> int:
    """Clients reach their node through its socket, so on a quiet machine this is what the nodes send to each other."""
    return int(pathlib.Path("/sys/class/net/lo/statistics/rx_bytes").read_text())


def measure(bench: Any, python_with: Callable[..., Any]) -> None:
    """EXECUTOR_PYTHON can name a Python that has scikit-learn and Dask already."""
    cores = max(2, len(os.sched_getaffinity(0)) // 2 * 2)
    with bench.lab(0) as lab:
        python = os.environ.get("EXECUTOR_PYTHON") or python_with(lab.base, "scikit-learn", "dask[distributed]")
        if not python:
            raise Failed("scikit-learn and Dask cannot be installed")
        # The jobs use this Python, too.
        lab.environment["PATH"] = f"{pathlib.Path(python).parent}{os.pathsep}{lab.environment['PATH']}"
        for node in ("n0", "n1"):
            lab.start(node, "--cpus", str(cores // 2))
        lab.meet()
        project = lab.base / "project"
        project.mkdir()
        own = {"FNODE_HOME": str(lab.home("n0")), "FNODE_BIN": str(lab.program), "PYTHONPATH": str(ROOT / "node/sdk")}
        environment = {**lab.environment, **own, "FOUNDATIONS_COMMAND_LINE": "True", "LOKY_MAX_CPU_COUNT": str(cores)}

        def seconds(name: str, tool: str, size: Any = None) -> float:
            # With other files, the jobs do not find the server for warm starts of an earlier measurement.
            (project / "program.py").write_text(f"{PROGRAM}# {time.time()}\n")
            command = [str(python), "program.py", name, json.dumps([tool, cores, size])]
            done = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)
            if done.returncode != 0:
                raise Failed(f"{name} with {tool}: {done.stderr[-2000:]}")
            return float(done.stdout.split()[-1])

        def medians(rounds: int, name: str, peer: str, size: Any = None) -> list[float]:
            pairs = [(seconds(name, "fnode", size), seconds(name, peer, size)) for _ in range(rounds)]
            return [statistics.median(times) for times in zip(*pairs)]

        def report_faster(what: str, ours: float, dask: float) -> None:
            note = f"{ours:.2f} s, Dask {dask:.2f} s"
            bench.report.add(what, f"{dask / ours:.1f}", "× Dask", "≥ 3", dask / ours >= 3, note)

        rounds, calls = (1, 1000) if bench.quick else (3, 10_000)
        mapped = medians(rounds, "many", "dask", calls)
        report_faster("executor: no workers → first result", *medians(2 * rounds - 1, "first", "dask"))
        report_faster(f"executor: map of {calls:,} empty calls", *mapped)
        fits, size = (20, 10**7) if bench.quick else (200, 10**8)
        before = loopback_bytes()
        ours, loky = medians(rounds, "search", "loky", (fits, size))
        copies = (loopback_bytes() - before) / rounds / size
        what, note = f"GridSearchCV, {fits} fits, {size // 10**6} MB", f"{ours:.1f} s, joblib {loky:.1f} s"
        bench.report.add(f"{what}: time", f"{ours / loky:.2f}", "× loky", "≤ 1.2", ours / loky <= 1.2, note)
        bench.report.add(f"{what}: sent to the other node", f"{copies:.2f}", "arrays", "< 2", copies < 2)
