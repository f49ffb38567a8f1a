"""The figure `warm` of scripts/bench: the same Python jobs with and without `--warm`, on one node."""

import contextlib
import os
import pathlib
import statistics
import time

from lab import Failed

# Each job of the array prints when its imports were done and when it ended. One job runs at a time, so the gap between
# two jobs contains everything: the exit of the first, the work of the node, and the start of the second.
TIMED = """import time
{imports}
ready = time.time()
{work}
print(ready, time.time())
"""
SKLEARN = "import foundations, numpy, sklearn.ensemble, sklearn.linear_model, sklearn.model_selection"
# The first jobs teach the server what to import.
LEARNING_JOBS = 3


def measure(bench, python_with):
    """SKLEARN_PYTHON can name a Python that has scikit-learn already."""
    with bench.lab(1, argv=("--cpus", str(len(os.sched_getaffinity(0))))) as lab:
        python = os.environ.get("SKLEARN_PYTHON") or python_with(lab.base, "scikit-learn")
        if not python:
            raise Failed("scikit-learn cannot be installed")
        project = lab.base / "project"
        project.mkdir()
        (project / "heavy.py").write_text(TIMED.format(imports=SKLEARN, work="time.sleep(0.1)"))
        (project / "empty.py").write_text("")
        (project / "tracked.py").write_text("import foundations\nfoundations.log_metric('loss', 0.5)\n")

        def submit(script, count, *options):
            argv = ["submit", "--wait", "--array", f"0-{count - 1}", *options, "--", str(python), script]
            return lab.json("n0", *argv, cwd=project, timeout=900)["id"]

        def gap_ms(count, *options):
            job = submit("heavy.py", count, "--cpus", str(len(os.sched_getaffinity(0))), *options)
            logs = (lab.run("n0", "logs", f"{job}/{index}") for index in range(count))
            times = sorted(tuple(map(float, log.split()[-2:])) for log in logs)
            gaps = [(ready - ended) * 1000 for (_, ended), (ready, _) in zip(times, times[1:])]
            return statistics.median(gaps[LEARNING_JOBS - 1 :])

        def start_ms(*options):
            """From the runner's start of the process to the end of the imports."""
            took = []
            for _ in range(LEARNING_JOBS + bench.rounds(15) if options else 3):
                job = f"{submit('heavy.py', 1, *options)}/0"
                ready = float(lab.run("n0", "logs", job).split()[-2]) * 1000
                took.append(ready - lab.json("n0", "job", "show", job)["started_unix_ms"])
            return statistics.median(took[LEARNING_JOBS if options else 0 :])

        cold, warm = start_ms(), start_ms("--warm")
        what = "scikit-learn job: start → imports done, warm"
        bench.report.add(what, f"{warm:.1f}", "ms", "≤ 15", warm <= 15, f"cold {cold:.0f} ms")
        cold, warm = gap_ms(LEARNING_JOBS + 3), gap_ms(LEARNING_JOBS + bench.rounds(30), "--warm")
        what = "scikit-learn jobs: last line → next job's imports done"
        bench.report.add(what, f"{warm:.1f}", "ms", note=f"cold {cold:.0f} ms")
        count = 200 if bench.quick else 1000
        for script, what in (("empty.py", "empty scripts"), ("tracked.py", "scripts that log a metric")):
            (cold, cold_s), (warm, warm_s) = (
                cost(lab, lambda: submit(script, count, *more)) for more in ((), ("--warm",))
            )
            note = f"in {warm_s:.1f} s; cold {cold / count:.1f} ms, {cold_s:.1f} s"
            bench.report.add(f"{count:,} {what}: processor per job", f"{warm / count:.1f}", "ms", note=note)


def cost(lab, run):
    """Milliseconds of processor time that the node, its servers and its jobs need for `run`, and its seconds."""

    def used_ms():
        ticks = 0
        for pid in lab.processes("n0"):
            with contextlib.suppress(OSError):
                # The times of the process, and of the children that it has waited for.
                ticks += sum(map(int, pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:15]))
        return ticks * 1000 / os.sysconf("SC_CLK_TCK")

    before, began = used_ms(), time.monotonic()
    run()
    seconds = time.monotonic() - began
    return used_ms() - before, seconds
