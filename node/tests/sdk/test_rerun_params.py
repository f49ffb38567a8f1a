"""After a rerun, the command, the listed parameters and what the script reads agree. The oracle is argparse."""

import json
import random
import unittest

from node.tests.sdk import cases  # noqa: F401
from testing.lab import Lab

TRAIN = """
import argparse, json, foundations
parser = argparse.ArgumentParser()
parser.add_argument("--lr", "--learning-rate", type=float)
parser.add_argument("--batch-size", "--batch_size", "-b", type=int)
parser.add_argument("--tag")
parser.add_argument("--sizes", type=int, nargs="+")
parser.add_argument("--amp", action="store_true")
parser.add_argument("--no-amp", dest="amp", action="store_false")
parsed, read = vars(parser.parse_args()), foundations.load_parameters(log_parameters=False)
print(json.dumps([{name: parsed[name] for name in read}, read]))
"""
PARAMS = {"lr": 0.2, "batch_size": 8, "tag": "old", "sizes": [4, 2], "amp": True}
COMMAND = "python3 train.py --lr 0.2 --batch-size=8 --tag old --sizes 4 2 --amp".split()
CHANGES = [
    "--lr 0.7",
    "--lr=1e-3",
    "--lr 1",
    "--batch_size 64",
    "--batch-size=16",
    "--tag 007",
    "--tag=true",
    "--sizes 9 8 7",
]


class Reruns(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.lab = Lab.of(cls)
        cls.lab.start("a", "--cpus", "4")
        cls.ada = cls.lab.colleague("ada", "a")
        cls.ada.write("p/train.py", TRAIN)

    def start(self, *words):
        done = self.ada.call("--json", *words, cwd="p")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.said = done.stderr + json.loads(done.stdout).get("warning", "")
        return json.loads(done.stdout)["id"]

    def submit(self, params=PARAMS, command=COMMAND):
        return self.start("submit", "--params", json.dumps(params), "--", *command)

    def trial(self, *words):
        grid = {"lr": [0.2], "batch_size": [8]}
        definition = {"command": ["python3", "train.py", *words], "method": "grid", "parameters": grid}
        self.ada.write("p/sweep.yaml", json.dumps(definition))
        sweep = self.start("sweep", "start", "sweep.yaml", "--name", "search")
        self.ada.run("wait", sweep)
        return sweep + "/0"

    def agreed(self, job):
        self.ada.run("wait", job)
        parsed, read = json.loads(self.ada.run("logs", job).splitlines()[-1])
        listed = json.loads(self.ada.json("job", "show", job)["params_json"])
        self.assertEqual(
            [json.dumps(it, sort_keys=True) for it in (read, listed)], [json.dumps(parsed, sort_keys=True)] * 2
        )
        return parsed

    def test_each_rerun_of_a_chain_agrees(self):
        job, rng = self.submit(), random.Random(1)
        self.assertNotIn("parameter", self.said)
        for change in ["--no-amp", *rng.sample(CHANGES, len(CHANGES))]:
            job = self.start("job", "rerun", job, "--", *change.split())
            self.assertNotIn("warning", self.said)
            self.agreed(job)
        self.assertEqual(self.agreed(job)["sizes"], [9, 8, 7])
        job = self.start("job", "rerun", job, "--", *COMMAND)
        self.assertEqual(self.agreed(job), PARAMS)

    def test_a_trial_agrees_under_all_names_of_its_options(self):
        trial = self.trial("--learning-rate=${lr}", "-b", "${batch_size}")
        for change, wanted in [
            ("-- --lr 0.7", {"lr": 0.7, "batch_size": 8}),
            ("-- --learning-rate 0.5 -b 2", {"lr": 0.5, "batch_size": 2}),
            ("-- python3 train.py -b 4 --learning-rate 0.2", {"lr": 0.2, "batch_size": 4}),
            ('--params {"lr":0.3,"batch_size":1}', {"lr": 0.3, "batch_size": 1}),
            ('--params {"lr":0.3,"batch_size":1} -- -b 5', {"lr": 0.3, "batch_size": 5}),
        ]:
            self.assertEqual(self.agreed(self.start("job", "rerun", trial, *change.split())), wanted, change)
        job = self.start("job", "rerun", self.trial("${args}"), "--", "--lr", "0.9")
        self.assertEqual(self.agreed(job)["lr"], 0.9)
        self.assertEqual([it["id"] for it in self.ada.json("jobs", "--where", "param:lr = 0.9")["jobs"]], [job])

    def test_nested_parameters_follow_hydra(self):
        job = self.submit({"optim": {"lr": 0.1}, "model": {"depth": 2}}, ["true", "optim.lr=0.1", "model=big"])
        job = self.start("job", "rerun", job, "--", "optim.lr=0.5")
        listed = json.loads(self.ada.json("job", "show", job)["params_json"])
        self.assertEqual(listed, {"optim": {"lr": 0.5}, "model": {"depth": 2}})

    def test_a_difference_is_refused_or_named(self):
        refusal = self.ada.refused("job", "rerun", self.submit(), "--params", '{"lr": 0.4}')
        self.assertIn("the parameter lr is 0.4, but the command gives it 0.2", refusal)
        refusal = self.ada.refused("submit", "--no-bundle", "--params", '{"lr": 0.4}', "--", "true", "--lr", "0.2")
        self.assertIn("the parameter lr is 0.4, but the command gives it 0.2", refusal)
        self.submit({"lr": 0.4}, ["sh", "-c", "python3 train.py --lr $RATE"])
        self.submit({"tags": ["a", "b"]}, ["true", "--tags", "a", "b"])
        positional = self.submit({"lr": 0.2}, ["true", "0.2"])
        for change in (["--", "true", "0.7"], ["--params", '{"lr": 0.7}']):
            self.start("job", "rerun", positional, *change)
            self.assertIn("had the value of the parameter lr", self.said)
        self.start("job", "rerun", positional, "--params", '{"lr": 0.7}', "--", "true", "0.7")
        self.assertNotIn("parameter", self.said)

    def test_an_option_that_may_be_a_parameter_under_another_name_is_named(self):
        for job in self.submit(), self.start("submit", "--", *COMMAND):
            for change, name in [
                ("-b 4", "batch_size"),
                ("-b4", "batch_size"),
                ("--learning-rate=4", "lr"),
                ("--ta new", "tag"),
            ]:
                self.start("job", "rerun", job, "--", *change.split())
                self.assertRegex(self.said, f"still listed with the earlier .*{name}")
            self.start("job", "rerun", job, "--", "--epochs", "3", "--lr", "-1")
            self.assertNotIn("still listed", self.said)
            self.start("job", "rerun", job, "--", "lr=0.5")
            self.assertIn("has both --lr and lr=", self.said)
