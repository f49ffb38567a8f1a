"""A row of the figure `reuse`: what a stand-in for the Hub sends when users on eight nodes ask for one model together."""

from __future__ import annotations

import os
import runpy
import subprocess
from contextlib import closing
from typing import Any

from lab import ROOT, Failed, Lab

PYTHON = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "hub" / "bin" / "python"


def measure(bench: Any) -> None:
    subprocess.run([ROOT / "scripts/test-tools", "hub"], check=True)
    stand_in = runpy.run_path(str(ROOT / "node/tests/hub/stand_in.py"))
    weights = os.urandom((8 if bench.quick else 256) << 20)
    with closing(stand_in["Hub"]()) as hub, closing(Lab(bench.program)) as lab:
        commit = hub.push("lab/net", {"config.json": b"{}", "model.safetensors": weights, "pytorch_model.bin": weights[1:]})
        hub.connect(lab, PYTHON)
        for node in "abcdefgh":
            lab.start(node)
        lab.meet()
        if stand_in["load_everywhere"](lab, "lab/net") != [[commit, stand_in["digest"](weights)]] * 8:
            raise Failed("a job has loaded other weights")
    ratio, note = sum(hub.sent) / len(weights), f"{len(weights) >> 20} MiB, {len(hub.requests)} requests"
    bench.report.add("bytes from the Hub for eight nodes / size of the model", f"{ratio:.2f}", "×", "≤ 1.05", ratio <= 1.05, note)
