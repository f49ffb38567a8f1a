"""Optuna studies on real nodes. The tests need Optuna, and the program fnode like `test_projects`."""

import importlib.util
import json
import os
import subprocess
import sys
import textwrap
import threading
import unittest

import pytest

from node.tests.sdk import stage_cases
from node.sdk.tests import support
from testing.lab import until

import foundations
from foundations import _client
from foundations.optuna._replay import Replay

HAS_OPTUNA = importlib.util.find_spec("optuna") is not None
needs_optuna = unittest.skipUnless(HAS_OPTUNA, "Optuna is not installed; pip install optuna")
if HAS_OPTUNA:
    import optuna

    optuna.logging.set_verbosity(optuna.logging.ERROR)

TIME = "2024-01-01T00:00:00+00:00"
# The start of all scripts. Jobs use the package of this checkout.
HEAD = """
import json, os, signal, time
import foundations, optuna
place = {place!r}
storage = foundations.optuna.Storage(env={{"PYTHONPATH": {sdk!r}}})
"""


def quadratic(trial):
    x = trial.suggest_float("x", -10, 10)
    if trial.suggest_categorical("shifted", [False, True]):
        x += trial.suggest_int("shift", 1, 3)
    for step in range(3):
        trial.report(x**2 + 3 - step, step)
        if trial.should_prune():
            raise optuna.TrialPruned()
    return x**2


def summary(study):
    return [(trial.state, trial.params, trial.values, trial.intermediate_values) for trial in study.trials]


def states(study):
    return sorted(trial.state.name for trial in study.trials)


class Names(support.Case):
    def test_the_module_neither_imports_nor_hides_optuna(self):
        text = "import sys\nfrom foundations import *\nimport foundations\nfoundations.optuna.Storage\n"
        text += "print('optuna' in globals(), 'optuna' in sys.modules)"
        done = self.script(text, FOUNDATIONS_COMMAND_LINE="True")
        self.assertEqual(done.stdout, "False False\n", done.stderr)


@needs_optuna
class Rules(unittest.TestCase):
    def setUp(self):
        self.replay = Replay("me")
        self.replay.apply({"op_code": 0, "worker_id": "", "study_name": "s", "directions": [1]})

    def start(self, slot, trial_id=None):
        entry = {"worker_id": "", "datetime_start": TIME, "owner": {"run": "r", "slot": slot}}
        popping = {"op_code": 6, "trial_id": trial_id, "state": 0, "values": None}
        self.replay.apply(dict(entry, **({"op_code": 4, "study_id": 0} if trial_id is None else popping)))

    def lose(self, trial_id):
        self.replay.apply({"fnode": "lose", "trial_id": trial_id, "time": TIME, "max_repeats": 1})

    def states(self):
        return [trial.state.name for trial in self.replay.result.get_all_trials(0, None)]

    def test_a_slot_takes_one_trial_and_a_stopped_run_none(self):
        self.start(1)
        self.start(1)
        self.replay.apply({"fnode": "stop", "run": "r", "error": ""})
        self.start(2)
        self.assertEqual(self.states(), ["RUNNING"])

    def test_a_trial_that_two_processes_declare_lost_is_repeated_once_and_not_for_ever(self):
        self.start(1)
        self.lose(0)
        self.lose(0)
        self.assertEqual(self.states(), ["FAIL", "WAITING"])
        self.start(1, trial_id=1)
        self.start(2, trial_id=1)
        self.lose(1)
        self.assertEqual((self.states(), self.replay.slots["r"]), (["FAIL", "FAIL"], {1: 1}))


class Studies(stage_cases.Parallel):
    """Base class of tests with nodes."""

    def write_script(self, text):
        self.write("project/study.py", HEAD.format(place=self.place, sdk=support.SDK) + textwrap.dedent(text))

    def run_study(self, text):
        """Runs a script like a user, and returns the JSON value that it prints last."""
        self.write_script(text)
        return json.loads(self.run_script("study.py")[-1])

    def load(self, name):
        return optuna.load_study(study_name=name, storage=foundations.optuna.Storage(distribute=False))


@needs_optuna
@pytest.mark.thorough
class OnOneNode(Studies):
    NODES = ("one",)
    CPUS = "2"

    def command(self, *arguments):
        command = [sys.executable, "-m", "foundations.optuna", *arguments]
        return subprocess.check_output(command, env=dict(os.environ, PYTHONPATH=support.SDK), universal_newlines=True)

    @pytest.mark.gate
    def test_a_study_equals_one_in_memory_and_can_be_exported_and_deleted(self):
        studies = []
        for storage in (None, foundations.optuna.Storage(distribute=False)):
            study = optuna.create_study(study_name="s", storage=storage, sampler=optuna.samplers.TPESampler(seed=1))
            study.enqueue_trial({"x": 0.5, "shifted": False})
            study.optimize(quadratic, n_trials=15)
            study.tell(study.ask({"x": optuna.distributions.FloatDistribution(-10, 10)}), float("inf"))
            studies.append(study)
        self.assertEqual(summary(studies[1]), summary(studies[0]))
        self.assertIn("PRUNED", states(study))
        with self.assertRaises(optuna.exceptions.DuplicatedStudyError):
            optuna.create_study(study_name="s", storage=storage)
        with self.assertRaisesRegex(foundations.RefusedError, "larger than 63 KiB"):
            study.set_user_attr("large", "x" * 70_000)
        study.optimize(quadratic, n_trials=7, n_jobs=3)
        self.assertEqual(len(study.trials), 23)

        self.command("export", "default", "journal.log")
        exported = optuna.storages.JournalStorage(optuna.storages.journal.JournalFileBackend("journal.log"))
        self.assertEqual(summary(optuna.load_study(study_name="s", storage=exported)), summary(study))
        self.assertRegex(self.command("list").split()[0], "^[^/]+/default$")
        self.command("delete", "default")
        self.assertEqual((self.command("list"), optuna.get_all_study_names(foundations.optuna.Storage())), ("", []))
        with self.assertRaises(foundations.optuna.JournalChangedError):
            study.ask()

    @unittest.skipUnless(importlib.util.find_spec("pytest"), "pytest is not installed; pip install pytest")
    def test_the_storage_passes_the_tests_that_optuna_has_for_storages(self):
        contract = os.path.join(support.REPOSITORY, "node/tests/sweeps", "optuna_contract.py")
        # The settings of this repository collect only unittest's classes.
        options = ["-q", "--tb=short", "-o", "python_classes=TestStorage", "-o", "python_functions=test"]
        command = [sys.executable, "-m", "pytest", *options, contract]
        done = subprocess.run(command, env=dict(os.environ, PYTHONPATH=support.SDK), capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_a_script_without_a_main_guard_runs_exactly_its_trials_as_jobs(self):
        seen, trials = self.run_study("""
            def objective(trial):
                x = trial.suggest_float("x", -10, 10)
                trial.set_user_attr("job", os.environ["FNODE_JOB_ID"])
                if trial.number == 1:
                    os.kill(os.getpid(), signal.SIGKILL)
                if x == 1:
                    raise optuna.TrialPruned()
                return x * x

            study = optuna.create_study(storage=storage, sampler=optuna.samplers.TPESampler(seed=1))
            study.enqueue_trial({"x": 1})
            seen = []
            study.optimize(objective, n_trials=4, callbacks=[lambda study, trial: seen.append(trial.number)])
            print(json.dumps([seen, [[t.state.name, t.params["x"], t.user_attrs["job"]] for t in study.trials]]))
        """)
        self.assertEqual([state for state, _, _ in trials], ["PRUNED", "FAIL", "COMPLETE", "COMPLETE", "COMPLETE"])
        self.assertEqual(sorted(seen), [0, 2, 3, 4])
        values = [x for _, x, _ in trials]
        self.assertEqual((len(set(values)), values.count(values[1])), (4, 2))
        self.assertEqual(len({job for _, _, job in trials}), 5)
        self.assertEqual(foundations.Deployment(trials[-1][2]).get_metric("value"), values[-1] ** 2)

    def test_a_callback_or_an_exception_stops_the_jobs(self):
        stopped, error = self.run_study("""
            def objective(trial):
                if trial.study.user_attrs:
                    raise KeyError("no such layer")
                return trial.suggest_float("x", 0, 1)

            study = optuna.create_study(study_name="s", storage=storage, sampler=optuna.samplers.NSGAIISampler())
            study.optimize(objective, callbacks=[optuna.study.MaxTrialsCallback(1)])
            stopped = [trial.state.name for trial in study.trials]
            study.set_user_attr("broken", True)
            try:
                study.optimize(objective, n_trials=100)
            except foundations.RemoteException as error:
                print(json.dumps([stopped, str(error)]))
        """)
        self.assertEqual(set(stopped), {"COMPLETE"})
        self.assertRegex(error, "^a trial raised KeyError: 'no such layer'; see fnode logs ")
        self.assertLess(len(self.load("s").trials), 20)


@needs_optuna
@pytest.mark.thorough
class OnThreeNodes(Studies):
    def client(self, name):
        return _client.Client(_client.SocketTransport(self.address(name)))

    def address(self, name):
        previous, os.environ["FNODE_HOME"] = os.environ["FNODE_HOME"], self.home(name)
        try:
            return foundations._home.find()
        finally:
            os.environ["FNODE_HOME"] = previous

    def test_concurrent_and_repeated_appends_give_all_nodes_one_order(self):
        def append(name, client):
            for number in (*range(20), 19):
                entry = "{} {}".format(name, number)
                client.request("POST", "/journals/j", {"id": entry, "entries": [entry]})

        threads = [threading.Thread(target=append, args=(name, self.client(name))) for name in self.NODES]
        for action in (threading.Thread.start, threading.Thread.join):
            list(map(action, threads))
        first, *others = [self.client(name).request("POST", "/journals/j", {})["entries"] for name in self.NODES]
        self.assertEqual(others, [first, first])
        for name in self.NODES:
            self.assertEqual([int(entry.split()[1]) for entry in first if name in entry], list(range(20)))

    def test_the_budget_of_an_array_holds_when_the_ordering_node_dies_in_a_trial(self):
        self.write_script("""
            def objective(trial):
                x = trial.suggest_float("x", -10, 10)
                calls.append(x)
                if os.environ["FNODE_NODE"] == open(place + "/victim").read() and len(calls) == 2:
                    with open(place + "/hangs", "w") as file:
                        file.write(repr(x))
                    signal.pause()
                return x * x

            calls = []
            sampler = optuna.samplers.RandomSampler(seed=1)
            study = optuna.create_study(study_name="s", storage=storage, sampler=sampler, load_if_exists=True)
            study.optimize(objective, n_trials=4)
        """)
        optuna.create_study(study_name="s", storage=foundations.optuna.Storage())
        nodes = {self.client(name).request("GET", "/node")["id"]: name for name in self.NODES}
        victim = nodes[self.client("one").request("GET", "/journals/default")["last_writer"]]
        self.write(self.shared("victim"), victim)
        if victim == "one":
            self.use("two")
        submit = ("submit", "--json", "--array", "1-3", "--env", "PYTHONPATH=" + support.SDK)
        array = json.loads(self.fnode(*submit, "--", "python", "study.py"))["id"]
        until(lambda: self.noted("hangs"), lambda: self.fnode("jobs", array))
        self.lab.kill(victim)
        self.assertEqual(self.wait(array), "completed")
        study = self.load("s")
        self.assertEqual(states(study), ["COMPLETE"] * 12 + ["FAIL"])
        lost, repeated = [trial for trial in study.trials if repr(trial.params["x"]) == self.noted("hangs")[0]]
        self.assertEqual((lost.state.name, repeated.system_attrs["failed_trial"]), ("FAIL", lost.number))
        self.assertEqual(len({trial.params["x"] for trial in study.trials}), 12)


@needs_optuna
@pytest.mark.thorough
class InAPartition(Studies):
    NODES = ("one", "two")

    def test_the_longer_version_wins_and_a_running_study_still_gets_its_trials(self):
        def switch(stop, start):
            if stop:
                self.lab.stop(stop)
            if start:
                self.lab.restart(start)
                self.use(start)

        def objective(trial):
            if trial.number == 1 and not healed:
                healed.append(True)
                switch("one", "two")
                self.load("s").optimize(lambda trial: trial.suggest_float("x", 0, 1) + 10, n_trials=5)
                switch(None, "one")
                until(lambda: len(self.load("s").trials) == 5, lambda: "the nodes do not meet")
            return trial.suggest_float("x", 0, 1)

        healed = []
        study = optuna.create_study(study_name="s", storage=foundations.optuna.Storage(distribute=False))
        self.use("two")
        self.load("s")
        self.use("one")
        # The nodes never run together, so each continues the study on its own.
        switch("two", None)
        study.optimize(objective, n_trials=3)
        self.assertEqual([trial.value >= 10 for trial in study.trials], [True] * 5 + [False] * 3)
