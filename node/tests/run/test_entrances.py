"""A seeded project and shell go through every way to start work. The oracle is the same command by hand.

Each job must see the same files, times, packages, variables, parameters and streams, and its submission must not warn.
FNODE_TEST_SEEDS=200 tries the seeds 0 to 199, and FNODE_TEST_SEEDS=17-17 one of them.
"""

import json
import os
import pathlib
import random
import re
import subprocess
import sys
import tempfile

from node.tests.run import desk_case
from node.tests.run.desk_case import ROOT, until
from node.tests.run.entrances import ENTRANCES, Submitter
from testing import tiers
from testing.lab import files_with


# These look like entrances, and start no work with the files of a user.
NO_ENTRANCES = {
    "fnode doctor": "its jobs are probes",
    "fnode pool add": "its variables are those of nodes",
    "node/sdk/foundations/_executor/arguments.py": "it stores a dataset",
    "node/sdk/foundations/_laptop/hub.py": "its job only downloads a model",
    "node/sdk/foundations/optuna/_distribute.py": "it submits what _sweeps/shipping.py has prepared",
}
PROBE = """
import argparse, importlib.util, json, os, pathlib, socket, sys, time

parser = argparse.ArgumentParser()
parser.add_argument("--rate", type=float)
parser.add_argument("--report", default=os.environ["REPORT"])
parser.add_argument("--stay")
given = parser.parse_args()
if not given.report and not given.stay:
    raise SystemExit(1)
paths = [path for path in pathlib.Path().rglob("*") if not path.parts[0].startswith(".")]
paths += pathlib.Path("../beside").rglob("*")
files = [path for path in paths if path.is_file()]
params = os.environ.get("FNODE_PARAMS_FILE")
seen = {
    "files": {str(path): [path.read_text(), bool(path.stat().st_mode & 0o100)] for path in files},
    "times": {str(path): path.stat().st_mtime_ns for path in paths},
    "package": importlib.util.find_spec("own_package") and importlib.import_module("own_package").VERSION,
    "variables": dict(os.environ, PYTHONPATH=bool(importlib.util.find_spec("own_helper"))),
    "rates": [given.rate, *([json.load(open(params))["rate"]] if params else [])],
}
report = pathlib.Path(REPORTS, (given.report or "earlier") + ".part")
report.write_text(json.dumps(seen))
report.rename(report.with_suffix(".json"))
if os.environ.get("FILTER"):
    print("reading", file=sys.stderr)
    print(sys.stdin.read().upper())
if given.stay:
    listener = socket.create_server(("127.0.0.1", int(os.environ["PORT"])))
    time.sleep(600)
"""
# No file of the project names these.
VARIABLES = {
    "DROPOUT": "0.9",
    "Warmup_Steps": "100",
    "TUNE_WIDTH": "a b='c'",
    "NO_AUGMENTING": "",
    "MAX_TOKENS": "512",
    "METRIC": "recall@10",
    "TZ": "JST-9",
    "PROMPT": "two\nlines, ü",
    "HUB_TOKEN": "made-up-1",
    "DB_DSN": "host=db user=ada password=made-up-2",
    "DB_URL": "postgres://ada:made-up-3@db",
    "SCRATCH_PLACE": "/made-up-4/ada",
    "WANDB_API_KEY": "made-up-5",
}


def seeds():
    first, _, last = os.environ.get("FNODE_TEST_SEEDS", "10" if tiers.IS_THOROUGH else "2").partition("-")
    return range(int(first), int(last) + 1) if last else range(int(first))


def without(by_path, starts):
    return {path: value for path, value in by_path.items() if not path.startswith(starts)}


class Experiment:
    """A project in which its user has worked before, and the shell of that user."""

    def __init__(self, case, seed):
        chance = random.Random(seed)
        self.activation = {}
        self.case, self.seed, self.rate = case, seed, chance.choice([0.5, 0.03, 0.7])
        self.directory = case.project = pathlib.Path(tempfile.mkdtemp(prefix="project", dir=case.lab.base))
        # The two seeds of the gate differ in both.
        self.is_below, self.has_environment = seed % 2 == 1, seed % 4 in (0, 3)
        if self.is_below:
            self.add_repository(chance)
        self.add_files(chance)
        self.add_variables(chance)
        self.add_dataset(chance)
        self.has_checkpoint = chance.random() < 0.7
        # Both of the first two seeds have a save, because the gate tries only these.
        self.has_save = seed < 2 or chance.random() < 0.7
        if self.has_save:
            self.add_save()
        self.python = self.add_environment(chance) if self.has_environment else sys.executable
        self.shuffle_times(chance)

    def add_repository(self, chance):
        subprocess.run(["git", "init", "-q", self.directory], check=True)
        self.case.write({"beside/deep/rows.csv": str(chance.random())})
        self.directory = self.case.project = self.directory / chance.choice(["scripts", "a b"])

    def add_environment(self, chance):
        """It is on a disk that all nodes have, and no file of the project names its package."""
        prefix = self.case.lab.shared / f"environment{self.seed}"
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", prefix], check=True)
        (site,) = prefix.glob("lib/*/site-packages")
        (site / "own_package.py").write_text(f"VERSION = {chance.randrange(1, 99)}")
        self.activation = {"VIRTUAL_ENV": str(prefix), "PATH": f"{prefix}/bin:{self.case.lab.environment['PATH']}"}
        return prefix / "bin/python"

    def shuffle_times(self, chance):
        """A fetched file keeps its time, and so stays the result of its job."""
        for path in sorted([*self.directory.rglob("*"), *(self.directory / "../beside").rglob("*")]):
            if "outputs" not in path.parts:
                os.utime(path, ns=(0, chance.randrange(10**18, 17 * 10**17)))

    def add_files(self, chance):
        probe = f"REPORTS = {str(self.case.lab.shared)!r}\n{PROBE}"
        files = {"probe.py": probe, "batch.sh": '#!/bin/sh\nexec "$@"\n', "lib/own_helper.py": ""}
        for number in range(chance.randrange(6)):
            files[chance.choice(["", "conf/", "a b/ü/"]) + f"file{number}.txt"] = str(chance.random())
        self.case.write({**files, ".fnodeignore": "definition.*\n"})
        (self.directory / chance.choice(sorted(files))).chmod(0o755)

    def add_variables(self, chance):
        names = chance.sample(sorted(VARIABLES), 9)
        self.shell = {name: VARIABLES[name] for name in names}
        self.shell["PYTHONPATH"] = chance.choice([None, "lib", str(self.directory / "lib")])
        self.changed = names[0]
        self.earlier_shell = {**self.shell, self.changed: "1", names[1]: None}

    def add_dataset(self, chance):
        self.dataset = chance.choice([None, f"rows{self.seed}", f"rows{self.seed}"])
        if self.dataset:
            self.case.write({"data/rows.csv": "morning"})
            self.case.lab.run("desk", "dataset", "add", f"default/{self.dataset}", self.directory / "data")

    def add_save(self):
        """The command line and the laptop each have their own record of fetches."""
        script = "mkdir -p outputs; echo 0.1 > outputs/state; python3 probe.py --help"
        words = "run", "--cpus=0.1", "--env=REPORT=", "--", "sh", "-c", script
        self.case.fnode(*words)
        self.case.lab.run("desk", *words, cwd=self.directory)


class Entrances(desk_case.DeskCase):
    is_laptop = True

    def report(self, name):
        path = self.lab.shared / f"{name}.json"
        until(path.exists, f"the report of {name}")
        seen = json.loads(path.read_text())
        for part in "files", "times":
            seen[part].pop("foundations_job_parameters.json", None)
        return seen

    def test_every_job_is_as_by_hand_without_a_warning(self):
        for seed in seeds():
            experiment = Experiment(self, seed)
            command = ["python3", "probe.py", "--rate", str(experiment.rate)]
            variables = {**experiment.shell, **experiment.activation, "REPORT": f"hand-{seed}", "FILTER": "1"}
            streams = self.lab.execute(command, variables, cwd=self.project, input="some rows")
            streams.check_returncode()
            by_hand = self.report(f"hand-{seed}")
            for entrance in random.Random(seed).sample(ENTRANCES, len(ENTRANCES)):
                user = Submitter(self, experiment, entrance)
                with self.subTest(seed=seed, entrance=entrance.__name__):
                    if experiment.has_environment and entrance.__name__.startswith("laptop"):
                        self.assertRaisesRegex(AssertionError, "the active environment of a laptop", entrance, user)
                        continue
                    entrance(user)
                    seen = self.report(user.name)
                    self.compare_files(entrance, experiment, by_hand, seen)
                    self.compare_streams(user, streams)
                    # A workspace is a place to work in, and keeps an environment of its own.
                    self.assertEqual(seen["package"], None if entrance.is_workspace else by_hand["package"])
                    self.compare_variables(entrance, user, by_hand["variables"], seen["variables"])
                    self.assertEqual(set(seen["rates"]), {experiment.rate})
                for words in user.cleanups:
                    self.lab.call("desk", *words)

    def test_every_entrance_refuses_a_dataset_over_an_edited_file(self):
        experiment = next(it for seed in range(1001, 1400, 4) if (it := Experiment(self, seed)).dataset)
        self.write({"data/rows.csv": "noon"})
        for entrance in filter(lambda entrance: entrance.has_dataset, ENTRANCES):
            user = Submitter(self, experiment, entrance)
            with self.subTest(entrance=entrance.__name__):
                self.assertRaisesRegex(AssertionError, "would hide your .*data/rows.csv", entrance, user)
            for words in user.cleanups:
                self.lab.call("desk", *words)

    def compare_files(self, entrance, experiment, by_hand, seen):
        # The program of a call is its script, which has not written the save.
        is_other_program = entrance.__name__ == "python_call" and not experiment.has_checkpoint
        left_out = ("outputs",) * (entrance.is_many and not is_other_program) + ("../",) * entrance.names_directory
        self.assertEqual(seen["files"], without(by_hand["files"], left_out))
        # A dataset has one time for all its users, and the node prepares the folder of the checkpoint.
        undated = left_out + ("data",) * bool(experiment.dataset) + ("outputs",) * experiment.has_checkpoint
        if not entrance.is_workspace:
            self.assertEqual(without(seen["times"], undated), without(by_hand["times"], undated))

    def compare_streams(self, user, by_hand):
        self.assertNotIn("warning", re.sub(".*keeps its earlier.*", "", user.said))
        if user.streams:
            self.assertEqual(user.streams.stdout, by_hand.stdout)
            self.assertEqual(re.sub("(?m)^fnode: .*\n", "", user.streams.stderr), by_hand.stderr)

    def compare_variables(self, entrance, user, by_hand, seen):
        experiment = user.experiment
        self.assertNotIn("made-up", user.said)
        for name in experiment.shell:
            if name == experiment.changed and entrance.is_change:
                self.assertRegex(user.said, f"keeps its earlier .*{name}")
                self.assertEqual(seen[name], "1")
            else:
                self.assertEqual(seen.get(name), by_hand[name], name)
        for part in "store", "blobs":
            self.assertEqual(files_with(self.lab.home("desk") / part, b"made-up-"), [])

    def commands_that_start_work(self, *words):
        text = self.lab.run("desk", *words, "--help")
        if re.search(r"^ +--env <|^Usage: .*\[DIR\].*COMMAND|^Usage: fnode pipeline run", text, re.MULTILINE):
            yield " ".join(["fnode", *words])
        listed = text.partition("Commands:\n")[2].partition("\nOptions:")[0]
        for name in set(re.findall(r"^  ([a-z][a-z-]*)  ", listed, re.MULTILINE)) - {"help"}:
            yield from self.commands_that_start_work(*words, name)

    def test_no_entrance_is_missing(self):
        found = set(self.commands_that_start_work())
        submits = (
            r"""request\("(submit|prepare)"|POST["'], (path)?["'`]/(jobs|sweeps|jobs/[^/]*/rerun)["'`], (?!request\.)"""
        )
        for path in [*ROOT.glob("node/sdk/foundations*/**/*.py"), *ROOT.glob("node/web/src/**/*.js")]:
            if re.search(submits, path.read_text()):
                found.add(str(path.relative_to(ROOT)))
        covered = {name for entrance in ENTRANCES for name in entrance.covers}
        self.assertEqual(found, covered | NO_ENTRANCES.keys(), "add a function for it to entrances.py")
