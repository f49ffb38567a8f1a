"""The rows of `scripts/bench serving` about language models: streams through another node.

CHAT_MODEL can name another model of the Hub, or a directory.
"""

from __future__ import annotations

import concurrent.futures
import os
import statistics
import subprocess
import time
from pathlib import Path
from typing import Any

from chat_server import COMMAND, tokens
from lab import ROOT, Failed, Lab, until

MODEL = os.environ.get("CHAT_MODEL", "HuggingFaceTB/SmolLM2-135M-Instruct")
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
MESSAGES = [{"role": "user", "content": "Write a long story about a lighthouse."}]
STREAMS = 200


def update(bench: Any) -> None:
    with bench.lab(2) as lab, concurrent.futures.ThreadPoolExecutor(STREAMS) as pool:
        start = ["service", "start", "chat", "--node", "n1", "--cpus", "0.1", "--openai-model", "inner"]
        url, end = lab.json("n0", *start, "--", *COMMAND)["service"]["openai_url"], lab.shared / "end"
        list(tokens(url, model="chat"))
        before = _memory_mib(lab)
        streams: list[Any] = [pool.submit(list, tokens(url, model="chat", until=str(end))) for _ in range(STREAMS)]
        try:
            until(lambda: lab.json("n0", "service", "show", "chat")["replicas"][0]["requests"] == STREAMS, "all run", 60)
            lab.run("n0", "service", "update", "chat", "--env", "VERSION=2")
            seconds, added = 5 if bench.quick else 90, 0.0
            for _ in range(seconds):
                time.sleep(1)
                added = max(added, _memory_mib(lab) - before)
        finally:
            end.touch()
        cut = sum(stream.exception() is not None for stream in streams)
    bench.report.add(f"{STREAMS} streams that outlast an update by {seconds} s: cut", cut, "", "0", cut == 0)
    note = "both nodes, and fnode's processes of both replicas"
    bench.report.add("  more memory meanwhile", f"{added:.0f}", "MiB", "≤ 50", added <= 50, note)


def _memory_mib(lab: Lab) -> float:
    """The memory of the lab's processes of fnode, without the program's own file, which they share."""
    total = 0
    for process in Path("/proc").glob("[0-9]*"):
        try:
            words = (process / "cmdline").read_bytes() + (process / "environ").read_bytes()
            if bytes(lab.base) in words and not (process / "exe").resolve().name.startswith("python"):
                total += int((process / "status").read_text().split("RssAnon:")[1].split()[0])
        except (OSError, IndexError):
            continue
    return total / 1024


def speed(bench: Any) -> None:
    """One process of `transformers serve` gets the same request in turn at its own port and at another node."""
    if subprocess.run([ROOT / "scripts/test-tools", "language"], check=False).returncode != 0:
        raise Failed("Transformers cannot be installed")
    programs = TARGET / "training/bin"
    download = f"import huggingface_hub as h; print(h.snapshot_download({MODEL!r}, allow_patterns=['*.json', '*.safetensors']))"
    model = MODEL if os.path.isdir(MODEL) else subprocess.check_output([programs / "python", "-c", download], text=True)
    model = os.path.abspath(model.strip())
    with bench.lab(2) as lab:
        port = lab.shared / "port"
        start = ["service", "start", "chat", "--node", "n1", "--health", "/health", "--openai-model", model]
        start += ["--env", f"PYTHONPATH={TARGET / 'language'}", "--env", "HF_HUB_OFFLINE=1"]
        engine = [programs / "transformers", "serve", model, "--host", "127.0.0.1", "--port", "$PORT", "--dtype", "float32"]
        url = lab.json("n0", *start, "--", "sh", "-c", 'echo $PORT > "$0"; exec "$@"', port, *engine)["service"]["openai_url"]
        ways = [(f"http://127.0.0.1:{int(port.read_text())}/v1", model), (url, "chat")]
        rounds = [[_stream(*way) for way in ways] for _ in range(1 + bench.rounds(15))][1:]
    if any(direct[2] != ours[2] for direct, ours in rounds):
        raise Failed("the texts differ")
    for column, what, unit in ((0, "tokens a second", "/s"), (1, "time to the first token", " ms")):
        direct, ours = (statistics.median(pair[way][column] for pair in rounds) for way in (0, 1))
        ratio, note = ours / direct, f"{direct:.1f} → {ours:.1f}{unit}"
        goal, reached = ("≤ 1.05", ratio <= 1.05) if column else ("≥ 0.95", ratio >= 0.95)
        bench.report.add(f"{what}: another node / the engine", f"{ratio:.2f}", "x", goal, reached, note)


def _stream(url: str, model: str) -> list[Any]:
    """Tokens a second, milliseconds until the first one, and the text."""
    began = time.monotonic()
    stream = tokens(url, model=model, messages=MESSAGES, max_tokens=32, temperature=0)
    times, pieces = zip(*((time.monotonic(), piece) for piece in stream))
    return [(len(times) - 1) / (times[-1] - times[0]), (times[0] - began) * 1e3, "".join(pieces)]
