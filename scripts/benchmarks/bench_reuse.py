"""The figure `reuse` of scripts/bench: the steps that a colleague gets from the cache, and the cost of a first call."""

from __future__ import annotations

import os
import runpy
import statistics
import subprocess
from typing import Any

import bench_reused_pipeline
from lab import ROOT, Lab

TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
PYTHON = TARGET / "training" / "bin" / "python"
# The images have the usual size of those in ImageNet.
IMAGES = """
import os, sys, time, cv2, foundations, numpy
from pathlib import Path
from PIL import Image

def pillow(root):
    return [numpy.asarray(Image.open(path)).max() for path in sorted(root.glob("*/*.jpg"))]

def opencv(root):
    return [cv2.imread(str(path)).max() for path in sorted(root.glob("*/*.jpg"))]

if sys.argv[1] == "make":
    noise = numpy.random.default_rng(0).integers(256, size=(94, 125, 3), dtype="u1")
    image = cv2.imencode(".jpg", cv2.resize(noise, (500, 375)), [cv2.IMWRITE_JPEG_QUALITY, 90])[1].tobytes()
    for number in range(int(sys.argv[2])):
        os.makedirs(f"images/{number % 100}", exist_ok=True)
        Path(f"images/{number % 100}/{number}.jpg").write_bytes(image + b"%d" % number)
else:
    load = foundations.cache(globals()[sys.argv[1]], version=sys.argv[2])
    started = time.perf_counter()
    load(Path("images"))
    print(time.perf_counter() - started)
"""


def measure(bench: Any) -> None:
    subprocess.run([ROOT / "scripts/test-tools", "readers"], check=True)
    colleagues = runpy.run_path(str(ROOT / "node/tests/cache/colleagues.py"))
    for figure in (steps, pipeline, first_call):
        lab = Lab(bench.program)
        lab.environment["PYTHONPATH"] = str(TARGET / "readers" / "site-packages")
        try:
            figure(bench, lab, colleagues)
        finally:
            lab.close()


def steps(bench: Any, lab: Lab, colleagues: dict[str, Any]) -> None:
    verdicts = colleagues["try_lab_steps"](lab, PYTHON)
    wrong, computed = ([name for name in verdicts if verdicts[name] == it] for it in ("wrong", "computed"))
    shared = len(verdicts) - len(wrong) - len(computed)
    bench.report.add("typical steps with a wrong value or file", len(wrong), "", "0", not wrong, " ".join(wrong))
    note = " ".join(f"not {name}" for name in computed)
    bench.report.add("typical steps that a colleague gets", shared, f"of {len(verdicts)}", "≥ 32", shared >= 32, note)


def pipeline(bench: Any, lab: Lab, _: dict[str, Any]) -> None:
    bench_reused_pipeline.measure(bench, lab)


def first_call(bench: Any, lab: Lab, colleagues: dict[str, Any]) -> None:
    ada, count = colleagues["Person"](lab, "ada"), 1000 if bench.quick else 10_000
    ada.write("images.py", IMAGES)
    ada.run("images.py", "make", count, python=PYTHON)
    for reader in ("pillow", "opencv"):
        rounds = [
            [float(ada.run("images.py", reader, n, python=PYTHON, FNODE_CACHE=mode).stdout) for mode in ("on", "off")]
            for n in range(3)
        ]
        cached, plain = map(statistics.median, zip(*rounds))
        what, ratio = f"a first call on {count:,} images with {reader} / no cache", cached / plain
        bench.report.add(what, f"{ratio:.2f}", "×", "≤ 1.2", ratio <= 1.2, f"{cached:.1f} s and {plain:.1f} s")
