"""Sweeps from Python: their definitions and reports without a node, and real searches on one node and on three."""

import itertools
import json
import os
import runpy
import shutil

import pytest

from node.tests.sdk import cases
from node.tests.sdk import stage_cases
from node.sdk.tests import support
from testing.lab import until

import foundations
from foundations import _client, testing, tune
from foundations._sweeps import reports, start, trial
from foundations._sweeps.space import SpaceEncoder


class Spaces(support.Case):
    def test_ranges_become_the_parameters_of_a_sweep_file(self):
        space = {
            "rate": tune.log_uniform(1e-3, 1),
            "kind": tune.choice(["a", "b"], weights=[3, 1]),
            "model": {"layers": range(1, 8, 2), "drop": tune.uniform(0, 1, when="kind == 'a'")},
            "as_in_file": {"min": 1, "max": 2},
            "epochs": 3,
            "old": foundations.IntegerHyperparameter(0, 4),
        }
        model = {"layers": {"min": 1, "max": 7, "step": 2}, "drop": {"min": 0.0, "max": 1.0, "when": "kind == 'a'"}}
        expected = {
            "rate": {"min": 0.001, "max": 1.0, "log": True},
            "kind": {"values": ["a", "b"], "probabilities": [0.75, 0.25]},
            "model": {"parameters": model},
            "as_in_file": {"min": 1, "max": 2},
            "epochs": {"value": 3},
            "old": {"min": 0, "max": 3, "step": 1},
        }
        # As text, because 1 equals 1.0, but not for the node.
        self.assertEqual(json.dumps(SpaceEncoder().parameters(space)), json.dumps(expected))
        with self.assertRaisesRegex(TypeError, "the tuple of `a.b` could mean"):
            SpaceEncoder().parameters({"a": {"b": (0, 1)}})

    def test_the_spaces_of_other_tools_are_refused(self):
        def made_in(module):
            return type("Own", (type("Range", (), {"__module__": module}),), {})()

        for value, message in (
            ({1, 2}, "`a` is a set; write a list"),
            (iter([1, 2]), "write a list"),
            ({"grid_search": [1, 2]}, 'pass search="grid"'),
            (made_in("scipy.stats._distn_infrastructure"), "`a` has a range of scipy; .* foundations.tune"),
            ({"b": made_in("optuna.distributions")}, "`a.b` has a range of optuna"),
            ([made_in("ray.tune.search.sample")], "a range of ray"),
        ):
            self.assertRaisesRegex(TypeError, message, SpaceEncoder().parameters, {"a": value})
        config = {"method": "grid", "parameters": {"a": {"values": [1]}}}
        self.assertRaisesRegex(TypeError, "a whole sweep configuration", SpaceEncoder().parameters, config)
        self.assertEqual(SpaceEncoder().parameters(config["parameters"]), config["parameters"])

    def test_objects_get_labels_and_are_restored(self):
        values = [abs, object(), object(), (64, 64), float("inf"), "plain"]
        encoder = SpaceEncoder()
        labels = encoder.parameters({"a": {"b": values}})["a"]["parameters"]["b"]["values"]
        self.assertEqual(labels, ["abs", "object", "object #2", [64, 64], "inf", "plain"])
        restored = [trial.restore_objects({"a": {"b": label}}, encoder.objects)["a"]["b"] for label in labels]
        self.assertEqual(restored, values)
        self.assertEqual(encoder.pinned({"a": {"b": values[2]}}), {"a": {"b": "object #2"}})
        with self.assertRaisesRegex(TypeError, "the value abs of `f` cannot be sent as JSON"):
            SpaceEncoder(allows_objects=False).parameters({"f": [abs]})

    def test_the_ranges_of_foundations(self):
        self.assertEqual(foundations.FloatingHyperparameter(0, 1, 0.1).grid_elements()[-4:], [0.7, 0.8, 0.9, 1.0])
        self.assertEqual(foundations.FloatingHyperparameter(2, 1, 0.5).grid_elements(), [])
        self.assertRaises(TypeError, foundations.FloatingHyperparameter(0, 1).grid_elements)
        self.assertRaises(ValueError, foundations.FloatingHyperparameter(0, 1, 0).grid_elements)
        self.assertRaises(ValueError, foundations.DiscreteHyperparameter([]).random_sample)
        stage = foundations.create_stage(abs)(foundations.Hyperparameter("x"))
        self.assertEqual(stage.grid_search({"x": foundations.IntegerHyperparameter(3, 3)}), {})
        self.assertRaises(ValueError, stage.random_search, {"x": foundations.DiscreteHyperparameter([])}, 2)
        with self.assertRaisesRegex(ValueError, "the hyperparameter `x` has no value"):
            stage.grid_search({"y": foundations.DiscreteHyperparameter([1])})

    def test_a_function_that_cannot_take_the_parameters_is_refused_at_once(self):
        self.enter(testing.FakeTransport({"POST /sweep-previews": {"trials": 1, "samples": []}}))
        plain = runpy.run_path(self.write("plain.py", "def train(): pass"))["train"]
        for target, space, message in (
            (3, {"a": [1]}, "runs a function, a stage or a command"),
            (lambda rate, layers: 0, {"rate": [1], "layer": [2]}, "cannot be called with the parameters rate, layer: "),
            (lambda layers: 0, {"layer": [1]}, "cannot be called"),
            (lambda lr=0.1: 0, {"rate": [1]}, "cannot be called"),
            (plain, {"rate": [1]}, "train takes no arguments"),
            (lambda a, b: 0, {"a": [1, 2], "b": tune.constant(1, when="a == 1")}, "`b` has a condition, so it needs"),
        ):
            for dry_run in (False, True):
                self.assertRaisesRegex(TypeError, message, foundations.sweep, target, space, dry_run=dry_run)
        for target, style in ((lambda config=None: 0, "dict"), (lambda: foundations.load_parameters(), "nothing")):
            self.assertEqual(start._style(target, {"parameters": {"rate": {}}}), style)
        os.environ["FNODE_SWEEP"] = "s"
        with self.assertRaisesRegex(foundations.SubmissionError, "a trial cannot start a sweep"):
            foundations.sweep("train.py", {"a": [1]})


class Reports(support.Case):
    def attempt(self, steps, until, *answers):
        """Reports the value 10 - step for each step. Returns the decisions, the requests and the logged points."""
        os.makedirs(self.path("checkpoint"), exist_ok=True)
        answers = list(answers)
        transport = testing.FakeTransport({"POST /jobs/j/reports": lambda request: answers.pop(0)})
        variables = {
            "FNODE_SWEEP": "s",
            "FNODE_JOB_ID": "j",
            "FNODE_OBJECTIVE": "loss",
            "FNODE_TRIAL_UNTIL": str(until),
        }
        os.environ.update(variables, FNODE_CHECKPOINT_DIR=self.path("checkpoint"), FNODE_TRACK=self.write("track", ""))
        support.start_anew()
        decisions = []
        with transport, self.printed():
            try:
                for step in steps:
                    decisions.append(foundations.report(step, 10 - step))
            except SystemExit as end:
                decisions.append(end.code)
        points = [tuple(json.loads(line)[3:1:-1]) for line in self.read("track").splitlines()]
        return decisions, [request.json for request in transport.requests], points

    def test_the_node_is_asked_at_milestones_and_a_resumed_curve_is_complete(self):
        answers = {"decision": "continue", "next_step": 3}, {"decision": "pause"}
        decisions, requests, points = self.attempt([1, 2, 3, 4, 5], 1, *answers)
        self.assertEqual(decisions, ["continue", "continue", "pause", 0])
        self.assertEqual([bool(decision) for decision in decisions[1:3]], [True, False])
        self.assertEqual([request["step"] for request in requests], [1, 3])
        self.assertEqual(points, [(1, 9), (2, 8), (3, 7)])

        # The script had ignored the pause, and saved step 4.
        _, requests, points = self.attempt([5], 5, {"decision": "pause"})
        self.assertEqual(requests, [{"step": 5, "value": 5, "best": 5, "mean": 7}])
        self.assertEqual(points, [(1, 9), (2, 8), (3, 7), (4, 6), (5, 5)])

        # A script with an older checkpoint repeats steps.
        _, requests, points = self.attempt([2, 3], 3, {"decision": "stop"})
        self.assertEqual((points, requests[0]["mean"]), ([(1, 9), (2, 8), (3, 7)], 8))

    def test_a_trial_without_checkpoints_leaves_no_file(self):
        self.attempt([1, 2], 9)
        self.assertEqual(os.listdir(self.path("checkpoint")), [])
        self.write("checkpoint/model", "")
        self.attempt([1, 2], 9)
        self.assertEqual(len(self.read("checkpoint", reports.HISTORY_FILE).splitlines()), 2)

    def test_the_files_of_reports_are_no_inputs_or_effects_of_a_cached_call(self):
        for step, names in ((1, []), (2, ["model"])):
            train, hits = foundations.cache(lambda step: bool(foundations.report(step, 0.5))), []
            for job in ("first", "second"):
                directory = self.path(job)
                os.mkdir(directory)
                for name in names:
                    self.write(job + "/" + name, "")
                os.environ.update(FNODE_SWEEP="s", FNODE_CHECKPOINT_DIR=directory, FNODE_TRACK=self.write("track", ""))
                support.start_anew()
                hits.append(train.run((step,), {}).hit)
                # The node removes the directory some time after the end of the job.
                shutil.rmtree(directory)
            self.assertEqual((hits, os.path.exists(self.path("first"))), ([False, True], False))

    def test_a_result_without_the_objective_gets_a_warning(self):
        self.attempt([], 9)
        with self.printed() as lines:
            reports.current().finish({"los": 1})
            reports.current().finish({"loss": 1})
            foundations.report(1, 1)
            reports.current().finish({"other": 1})
        (warning,) = lines
        self.assertRegex(warning, "'los', but not the objective `loss`.* objective=")

    def test_a_rerun_of_a_trial_is_no_trial(self):
        os.environ.update(FNODE_TRIAL="3", FNODE_TRIAL_UNTIL="1")
        with testing.FakeTransport({}) as transport, self.printed():
            self.assertEqual((foundations.report(1, 1), transport.requests), ("continue", []))
        start.check_not_recursive()

    def test_invalid_reports(self):
        self.assertRaisesRegex(TypeError, "must be a whole number", foundations.report, 0.5, 1)
        self.assertRaisesRegex(TypeError, "must be a number, not str", foundations.report, 1, "low")
        os.environ.update(FNODE_SWEEP="s", FNODE_OBJECTIVE="loss")
        self.assertRaisesRegex(ValueError, "no value for the objective `loss`", foundations.report, 1, {"los": 1})


@pytest.mark.thorough
class Searches(cases.Driver, cases.Nodes):
    def setUp(self):
        super().setUp()
        self.lab.start("one", "--cpus", "2")

    def test_a_script_without_a_main_block_runs_two_sweeps(self):
        (second,) = self.drive(
            """
            def loss(x, model, activation):
                return {"loss": activation(x - 2) + model["size"][0], "size": str(model["size"])}

            space = {"x": [1, 2, 5], "model": {"size": [(0, 1)]}, "activation": [abs]}
            first = foundations.sweep(loss, space, search="grid", objective="loss", goal="minimize", name="first").wait()
            center = first.best.params["x"]

            def distance(params):
                return params["x"] - center

            print(json.dumps(foundations.sweep(distance, first_trials=[{"x": 7}]).wait().best.value))
            """
        )
        self.assertEqual(second, 5)
        self.assertEqual(len(_client.default().request("GET", "/sweeps")["sweeps"]), 2)
        first = foundations.get_sweep("first")
        self.assertEqual([(it.state, it.value) for it in first.trials()], [("completed", value) for value in (1, 0, 3)])
        self.assertEqual(first.best.params, {"x": 2, "model": {"size": [0, 1]}, "activation": "abs"})
        self.assertEqual(first.best.metrics, {"loss": 0, "size": "(0, 1)"})
        first.extend(params=[{"x": 5}])
        self.assertEqual([it.value for it in first.wait().trials(first=2)], [3, 3])

    @pytest.mark.gate
    def test_lambdas_and_values_from_the_main_block(self):
        values = self.drive(
            """
            SETTINGS = {"offset": 0}

            def shifted(x):
                return x + SETTINGS["offset"]

            if __name__ == "__main__":
                SETTINGS["offset"] = 10
                large = os.urandom(50_000)
                sweeps = [foundations.sweep(f, first_trials=[{"x": 1}]) for f in (shifted, lambda x: x + len(large))]
                print(json.dumps([sweep.wait().best.value for sweep in sweeps]))
            """
        )
        self.assertEqual(values, [[11, 50_001]])
        self.assertEqual(sorted(os.listdir()), ["driver.py", "job.config.yaml"])

    def test_an_identical_trial_is_a_cache_hit_and_no_other(self):
        script = """
            import random

            def train(x):
                value = x * int(open("factor.txt").read()) + random.random()
                foundations.report(1, value)
                if x == 2:
                    foundations.save_artifact("factor.txt")
                return {"objective": value, "other": x}

            trials = foundations.sweep(train, {"x": [1, 2]}, search="grid", %s).wait().trials()
            print(json.dumps([[it.metrics, "cached" in it.job.get_job_details()["tags"]] for it in trials]))
            """

        def run(directory, factor, options="cache=True"):
            self.write(directory + "/factor.txt", factor)
            return list(zip(*self.drive(script % options, directory)[0]))

        metrics, hits = run("ada", "10")
        self.assertEqual(hits, (False, False))
        self.assertEqual(run("bob", "10"), [metrics, (True, False)])
        self.assertEqual(run("bob", "10", "cache=False"), [metrics, (False, False)])
        for factor, options in (("20", "cache=True"), ("10", "cache=True, seed=1")):
            other, hits = run("bob", factor, options)
            self.assertEqual((other[0] == metrics[0], hits), (False, (False, False)))

    def test_asha_resumes_a_trial_from_its_checkpoint(self):
        (sweep,) = self.drive(
            """
            def train(x):
                path = os.path.join(foundations.checkpoint_dir(), "step")
                for step in range(int(open(path).read()) if os.path.exists(path) else 0, 9):
                    goes_on = foundations.report(step + 1, x + 1 / (step + 1))
                    if not goes_on:
                        with open(path, "w") as file:
                            file.write(str(step + 1))
                        break

            space = {"x": [3, 1, 2, 4]}
            sweep = foundations.sweep(train, space, search="grid", scheduler=tune.ASHA(9), max_concurrent=1)
            print(json.dumps(sweep.wait().id))
            """
        )
        trials = foundations.Sweep(sweep).trials()
        self.assertEqual(
            [(it.state, it.step) for it in trials], [("pruned", 1), ("completed", 9), *[("pruned", 1)] * 2]
        )
        job = _client.default().job(trials[1].job.job_name())
        self.assertGreater(len(job["attempts"]), 1)
        self.assertEqual((job["metrics"]["objective"]["count"], job["metrics"]["objective"]["first"]), (9, 2))

    def test_mistakes_and_failures_are_reported(self):
        os.chdir(os.path.dirname(self.write("project/fail.py", "import sys; sys.exit('bad ' + sys.argv[1])")))
        with self.assertRaisesRegex(foundations.ConfigurationError, "a grid cannot try every value"):
            foundations.sweep("fail.py", {"x": tune.uniform(0, 1)}, search="grid")
        with self.printed() as lines:
            space = {"a": [1, 2], "b": {"c": [1, 2]}}
            planned = foundations.sweep("fail.py", space, search="grid", constraints="a < b.c", dry_run=True)
            with self.assertRaisesRegex(foundations.RemoteException, "all trials have failed; .*`bad --x=1`"):
                foundations.sweep("fail.py ${args}", {"x": 1}, max_trials=1).wait()
        self.assertEqual(
            (planned, lines[0]), ([{"a": 1, "b": {"c": 2}}], "The sweep would have 1 trials. The first ones:")
        )

    def test_a_sweep_whose_generator_crashes_has_failed(self):
        (sweep,) = self.drive(
            """
            def search():
                yield [{"x": 1}]
                raise KeyError("no idea")

            def loss(x):
                return x

            print(json.dumps(foundations.sweep(loss, search=search, cache=False).id))
            """
        )
        with self.assertRaisesRegex(foundations.RemoteException, "the generator of .* has failed; .*no idea"):
            foundations.Sweep(sweep).wait(support.TIMEOUT_S)
        details = foundations.Sweep(sweep).details()
        self.assertEqual(details["state"], "failed")
        self.assertIn("KeyError", self.fnode("logs", details["reason"].rstrip(")").split()[-1]))

    def test_the_searches_of_foundations(self):
        grid, drawn, seen = self.drive(
            """
            def score(rate, depth):
                foundations.log_metric("score", 1 / rate * depth)

            Hyperparameter = foundations.Hyperparameter
            stage = foundations.create_stage(score)(Hyperparameter(), depth=Hyperparameter("depth"))
            ranges = {"rate": foundations.FloatingHyperparameter(1, 2, 0.5)}
            ranges["depth"] = foundations.IntegerHyperparameter(1, 3)
            for jobs in (stage.grid_search(ranges, max_iterations=5), stage.random_search(ranges, 2)):
                assert all(name == job.job_name() for name, job in jobs.items())
                print(json.dumps([job.get_job_details()["parameters"] for job in jobs.values()]))
            seen = []

            def follow(metrics):
                seen.append(metrics)
                return [{"rate": 0, "depth": 1}] if metrics else []

            stage.adaptive_search([{"rate": 2, "depth": 1}], follow, lambda error: seen.append(type(error).__name__))
            print(json.dumps(seen))
            """
        )
        self.assertEqual([(it["depth"], it["rate"]) for it in grid], list(itertools.product([1, 2], [1, 1.5, 2]))[:5])
        self.assertTrue(len({it["rate"] for it in drawn}) == 2 and all(1 <= it["rate"] <= 2 for it in drawn), drawn)
        self.assertEqual(seen, [{"score": 0.5}, "RemoteException", None])

    def test_a_job_starts_a_sweep_in_its_project(self):
        self.write("project/job.config.yaml", cases.CONFIG)
        text = "import foundations\ndef f(x): return x\n"
        text += "print('best', foundations.sweep(f, {'x': 4}, max_trials=1).wait().best.value)"
        os.chdir(os.path.dirname(self.write("project/main.py", text)))
        with self.printed():
            job = foundations.submit(project_name="outer")
            job.wait_for_deployment_to_complete()
        self.assertIn("best 4.0", job.get_job_logs())
        self.assertEqual([it["project"] for it in _client.default().request("GET", "/sweeps")["sweeps"]], ["outer"])


@pytest.mark.thorough
class Generators(cases.Driver, stage_cases.Parallel):
    SCRIPT = """
        import random, stages

        def loss(x):
            return (x - 3) ** 2

        def search():
            center = 0
            for number in range(4):
                trials = yield [{"x": center + random.random()} for _ in range(2)]
                center = min(trials, key=lambda trial: trial.value).params["x"]
                if number == 1 and HOLDS:
                    stages.hold(%r, None)

        HOLDS = %r
        print(json.dumps(foundations.sweep(loss, search=search, max_trials=7, cache=False).id))
        """

    def test_a_generator_survives_the_loss_of_its_node(self):
        # The first node only submits.
        self.fnode("pause")
        (undisturbed,) = self.drive(self.SCRIPT % (self.place, False))
        expected = [it.params for it in foundations.Sweep(undisturbed).wait(support.TIMEOUT_S).trials()]
        self.assertEqual(len(expected), 7)

        (sweep,) = self.drive(self.SCRIPT % (self.place, True))
        until(lambda: self.noted("held"))
        lost = self.read(self.place, "held").strip()
        self.assertEqual(foundations.Sweep(sweep).state, "running")
        self.lab.kill(lost)
        self.write(self.shared("go"), "")
        trials = foundations.Sweep(sweep).wait(2 * support.TIMEOUT_S).trials()
        self.assertEqual([(it.state, it.params) for it in trials], [("completed", params) for params in expected])
        self.assertEqual(len(set(self.read(self.place, "held").split())), 2)
