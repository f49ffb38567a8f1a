"""The figures of scripts/bench for `fnode job origin` among many jobs, beside `fnode job show`."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from benchmarks.figures import Figure, compare, duration
from benchmarks.harness import TIMEOUT_S, Bench, seconds, status_mib
from testing.lab import Failed

WRITES = "for file in model log plot; do echo $file $FNODE_ARRAY_INDEX > $file; done"


def measure(bench: Bench) -> Iterator[Figure]:
    """Each job of an array writes three files. A last job makes another file from one of them."""
    count = bench.size(100_000, 100)
    with bench.lab(1) as lab:
        array = "--no-bundle", "--project=project", "--name", "many", "--array", f"1-{count}", "--wait"
        lab.run("n0", "submit", *array, "--", "sh", "-c", WRITES, timeout=TIMEOUT_S)
        project = lab.base / "project"
        lab.run("n0", "job", "get", f"many/{count // 2}", "model", "--to", project)
        lab.run("n0", "run", "--name", "last", "--", "sh", "-c", "cat model model > tuned", cwd=project)
        origin = partial(lab.json, "n0", "job", "origin", "--project=project", project / "tuned", timeout=TIMEOUT_S)
        show = partial(lab.json, "n0", "job", "show", lab.json("n0", "job", "show", "last")["id"])
        before_mib = status_mib(lab.api("n0")["pid"], "VmRSS")
        first = seconds(origin)
        if len(origin()["jobs"]) != 2:
            raise Failed("the chain does not have both jobs")
        ours, shown = bench.medians(partial(seconds, origin), partial(seconds, show), rounds=21, warm_ups=1)
        more_mib = status_mib(lab.api("n0")["pid"], "VmRSS") - before_mib
        yield compare(f"`job origin` with a chain of two jobs, among {count:,}", ours, "`job show`", shown)
        yield Figure("additional memory of the daemon", f"{more_mib:.0f} MiB")
        yield Figure("the first search, which builds the index", duration(first))
        lab.stop("n0")
        lab.restart("n0")
        yield Figure("the first search after a restart", duration(seconds(origin)))
