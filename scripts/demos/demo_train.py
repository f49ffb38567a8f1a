"""`scripts/demo --train`: a training with Transformers loses its node, continues on another one, and is served."""

import json
import os
import subprocess
import sys
import textwrap
from collections.abc import Callable
from typing import Any

from testing.lab import ROOT, Failed, Lab, until

PROJECT = ROOT / "scripts/demos" / "demo-project-gpt2"
STEPS = 60
PROMPT = "After a crash, each checkpoint is kept"
# Maximum time for each stage on a slow machine, in seconds.
PATIENCE_S = 1200
TOOLS = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
CALL = """\
from openai import OpenAI
client = OpenAI(base_url={address!r}, api_key="none")
answer = client.completions.create(model="writer", prompt={prompt!r}, temperature=0, max_tokens=16, stop=".")
print(answer.choices[0].text)"""


def install(lab: Lab) -> None:
    """Gives the nodes one Python with torch and Transformers, which is smaller than an environment on each node."""
    if subprocess.run([sys.executable, ROOT / "scripts" / "test-tools", "language"], check=False).returncode != 0:
        raise Failed("cannot install torch and Transformers, which need a package index and 7 GB")
    programs = TOOLS / "training" / "bin"
    lab.environment["PATH"] = f"{programs}{os.pathsep}{lab.environment['PATH']}"
    lab.environment.setdefault("HF_HOME", str(lab.base / "huggingface"))


def demonstrate(lab: Lab, node: str, nodes: int, say: Callable[[str], None], run_shown: Callable[..., None]) -> None:
    """`node` takes the submission, and runs no jobs."""

    def job() -> Any:
        details = lab.json(node, "job", "show", "train")
        if details["state"] in ("failed", "stopped"):
            raise Failed(f"the training has {details['state']}:\n{lab.run(node, 'logs', 'train')}")
        return details

    say("Fine-tune distilgpt2 with the Trainer of Transformers. The script saves into outputs/, as it does by hand.")
    options = ["--name", "train", "--checkpoint", "outputs"]
    if nodes > 1:
        lab.start("delta")
        lab.meet()
        options += ["--nodes", str(nodes), *sharing(lab, node)]
    run_shown(
        lab,
        node,
        "submit",
        "--lost-after",
        "10s",
        *options,
        str(PROJECT),
        "--",
        "torchrun" if nodes > 1 else "python3",
        "train.py",
    )
    saved = until(lambda: len((now := job()).get("held_by", [])) == 2 and now, "a checkpoint on two nodes", PATIENCE_S)
    if saved["state"] != "running":
        raise Failed("the training has ended before its first checkpoint was stored")
    last_rank = [saved, *saved["attempts"][-1].get("ranks", [])][-1]
    lost, megabytes = last_rank["node"]["name"], saved["checkpoint"]["total_bytes"] // 10**6
    print(f"  a checkpoint of {megabytes} MB is on {' and '.join(saved['held_by'])}")
    run_shown(lab, node, "job", "files", "train", "outputs")

    say(f"Kill {lost}, which trains (kill -9). The job continues on another node.")
    lab.kill(lost)
    ended = until(lambda: (now := job())["state"] == "completed" and now, "the end of the training", PATIENCE_S)
    for attempt in ended["attempts"]:
        names = " and ".join(part["node"]["name"] for part in [attempt, *attempt.get("ranks", [])])
        print(f"  attempt {attempt['id']} on {names}: {attempt['ending']['text']}")
    show_curve(lab, node)

    say("Register the model, serve it, and call it through another node with the client of OpenAI.")
    run_shown(lab, node, "model", "add", "writer", "model", "--from-job", "train")
    run_shown(lab, node, "service", "start", "writer", "--model", "writer")
    code = CALL.format(address=lab.json(node, "service", "show", "writer")["service"]["openai_url"], prompt=PROMPT)
    print(textwrap.indent(code, "  >>> "))
    done = lab.execute([str(TOOLS / "training/bin/python"), "-c", code], {"PYTHONPATH": str(TOOLS / "language")})
    if done.returncode != 0 or not done.stdout.strip():
        raise Failed(f"the model has not answered:\n{done.stderr}")
    print(f"  {done.stdout.strip()}")


def sharing(lab: Lab, node: str) -> list[str]:
    """The option for one directory, if this machine can mount it."""
    (check,) = [
        it
        for it in json.loads(lab.call(node, "--json", "doctor").stdout)["findings"]
        if it["subject"] == "shared directory"
    ]
    if check["verdict"] == "good":
        return ["--shared-directory"]
    print(f"  The ranks get separate directories. {check['text']}; {check['remedy']}")
    return ["--separate-directories"]


def show_curve(lab: Lab, node: str) -> None:
    rows = map(json.loads, lab.run(node, "export", "--series", "--format", "json").splitlines())
    points = [row for row in rows if row["key"] == "loss"]
    if [point["step"] for point in points] != list(range(1, STEPS + 1)):
        raise Failed(f"the curve is broken; it has the steps {[point['step'] for point in points]}")
    print(f"  one curve from step 1 to {STEPS}: loss", " ".join(f"{point['value']:.2f}" for point in points[::6]))
