"""The benchmark `dataset`: a version with the most files that it may have, beside one with a tenth of them."""

from __future__ import annotations

import time
from collections.abc import Iterator

from benchmarks.figures import Figure, duration
from benchmarks.harness import Bench, daemon_memory
from testing.lab import Failed

FILES_MAX = 5_000_000
FILES_PER_CLASS = 1_300
PATIENCE_S = 4 * 3600


def measure(bench: Bench) -> Iterator[Figure]:
    largest = bench.size(FILES_MAX, 20_000)
    for count in (largest // 10, largest):
        with bench.lab(1) as lab:
            data = lab.base / "data"
            for number in range(count):
                folder = data / f"train/n{number // FILES_PER_CLASS:08}"
                if number % FILES_PER_CLASS == 0:
                    folder.mkdir(parents=True)
                (folder / f"{folder.name}_{number}.JPEG").write_text(str(number))
            job = [
                "run",
                "--no-bundle",
                "--project",
                "p",
                "--dataset",
                "data=data",
                "--",
                "sh",
                "-c",
                "find -L data -type f | wc -l",
            ]
            for task, words in (("add", ["dataset", "add", "p/data", data]), ("first job", job), ("second job", job)):
                began = time.perf_counter()
                printed = lab.run("n0", *words, timeout=PATIENCE_S)
                yield Figure(f"{count:,} files: {task}", duration(time.perf_counter() - began))
                if words is job and printed.split() != [str(count)]:
                    raise Failed(f"the job has found {printed.strip()} of {count} files")
            yield Figure(f"{count:,} files: peak memory of the daemon", daemon_memory(lab))
            if count == FILES_MAX:
                (data / "one more").touch()
                began = time.perf_counter()
                if "more than" not in lab.call("n0", "dataset", "add", "p/data", data, timeout=PATIENCE_S).stderr:
                    raise Failed("one more file was not refused")
                yield Figure("refusal of one more file", duration(time.perf_counter() - began))
