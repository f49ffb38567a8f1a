"""Stages that run in parallel on several nodes of this machine. The tests need the program fnode, like `test_projects`.

Stages that must run at the same time wait for each other with files. The record of the graph shows where and when they
ran.
"""

import json
import os
import sys
import textwrap

import pytest

from node.sdk.tests import support
from node.tests.sdk.stage_cases import Parallel, STAGES
from testing.lab import until

import foundations
from foundations import _client


@pytest.mark.thorough
class OnThreeNodes(Parallel):
    MEETING = """
        rows = stage(stages.load)(4)
        met = [stage(stages.meet)(rows, place, number, 3) for number in range(3)]
        last = stage(stages.total)(*met)
        last.persist()
    """

    @pytest.mark.gate
    def test_independent_stages_run_at_the_same_time_on_all_nodes(self):
        job = self.run_driver(textwrap.dedent(self.MEETING) + "met[0].persist()\nmet[1].persist()\nlast.run()\n")
        self.assertRegex(self.fnode("job", "show", job, "--json"), r'"name": ?"stages of \w+"')
        sys.path.insert(0, os.getcwd())
        self.addCleanup(sys.modules.pop, "stages", None)
        self.addCleanup(sys.path.remove, os.getcwd())
        met = self.stages(job, "meet")
        self.assertEqual({stage["node"] for stage in met}, {"one", "two", "three"})
        begins = [stage["started_unix_ms"] for stage in met]
        ends = [stage["started_unix_ms"] + stage["seconds"] * 1000 for stage in met]
        self.assertLess(max(begins), min(ends), "the stages did not run at the same time")
        self.assertEqual([stage["job"] is None for stage in met].count(True), 1)
        # Users see only the job of the graph, with everything that the parts have logged.
        deployment = foundations.Deployment(job)
        details = deployment.get_job_details()
        results = deployment.fetch_job_results()["stage_contexts"]
        outputs = [results[stage["uuid"]]["stage_output"] for stage in met[:2]]
        self.assertEqual([output.rows for output in outputs], [[0, 0, 0, 0], [0, 1, 2, 3]])
        self.assertIn(18, [stage["stage_output"] for stage in results.values()])
        self.assertEqual(sorted(self.fnode("logs", job).splitlines()), ["meets 0", "meets 1", "meets 2"])
        self.assertEqual([details["parameters"]["param_{}".format(number)] for number in range(3)], [7, 7, 7])
        self.assertLessEqual({"tag_0", "tag_1", "tag_2"}, set(details["tags"]))
        for number in range(3):
            content = b"".join(_client.default().artifact(job, "file-{}.txt".format(number)))
            self.assertEqual(content.decode(), "number {} of {}".format(number, job))
        self.assertEqual([line["id"] for line in _client.default().jobs() if line["name"].startswith("stages")], [job])
        parts = json.loads(self.fnode("jobs", "--parent", job, "--json"))["jobs"]
        self.assertEqual({part["id"] for part in parts}, {stage["job"] for stage in met} - {None})
        self.assertEqual({part["parent"] for part in parts}, {job})
        self.assertEqual(len(json.loads(self.fnode("jobs", "--parts", "--json"))["jobs"]), 3)
        table = self.fnode("job", "graph", job)
        self.assertTrue(all(name in table for name in self.NODES), table)
        self.assertIn("on two", self.fnode("job", "graph", job, "--dot"))
        self.check_clean(job)
        # The parts are deleted with their job.
        self.fnode("job", "delete", job)
        self.assertEqual(json.loads(self.fnode("jobs", "--parts", "--all", "--json"))["jobs"], [])

    def test_a_deployed_driver_can_contain_the_functions(self):
        text = STAGES + "place = {!r}\nstage = foundations.create_stage\n".format(self.place)
        text += "class stages:\n    load, meet, total = load, meet, total\n"
        text += textwrap.dedent(self.MEETING).replace("stages.", "") + "last.run()\n"
        self.write("project/driver.py", text)
        with self.printed():
            job = foundations.deploy("default", env="scheduler", entrypoint="driver.py")
        self.assertEqual(self.wait(job.job_name()), "completed", job.get_job_logs())
        self.assertEqual({stage["node"] for stage in self.stages(job.job_name(), "meet")}, {"one", "two", "three"})
        contexts = job.fetch_job_results()["stage_contexts"].values()
        self.assertEqual([stage["stage_output"] for stage in contexts if stage["stage_name"] == "total"], [18])
        self.check_clean(job.job_name())

    def test_parts_get_secrets_and_variables(self):
        self.fnode("secret", "set", "TOKEN", stdin="hidden")
        self.fnode("pause")
        text = "import foundations, stages\nplace = {!r}\nstage = foundations.create_stage\n".format(self.place)
        text += "last = stage(stages.equal)(*[stage(stages.variables)(place, 2) for _ in range(2)])\n"
        text += "last.persist()\nlast.run()\n"
        self.write("project/driver.py", text)
        options = ("--json", "--secret", "TOKEN", "--env", "SEED=7")
        options += ("--env", "PYTHONPATH=" + support.SDK, "--", "python", "driver.py")
        job = json.loads(self.fnode("submit", *options))["id"]
        self.assertEqual(self.wait(job), "completed", self.fnode("logs", job))
        self.assertEqual({stage["node"] for stage in self.stages(job, "variables")}, {"two", "three"})
        contexts = foundations.Deployment(job).fetch_job_results()["stage_contexts"].values()
        self.assertIn([["hidden", "7"]] * 2, [stage["stage_output"] for stage in contexts])

    def test_parts_use_cached_results(self):
        text = """
            drawn = [stage(stages.draw)(place, number) for number in range(3)]
            last = stage(stages.equal)(*drawn).enable_caching()
            last.persist()
            last.run()
        """
        first = self.run_driver(textwrap.dedent(text))
        self.assertEqual(sorted(stage["hit"] for stage in self.stages(first)), [False] * 4)
        self.fnode("job", "delete", first)
        again = self.run_driver(textwrap.dedent(text))
        self.assertEqual([stage["hit"] for stage in self.stages(again)], [True] * 4)
        self.assertEqual(len(self.noted("drawn")), 3)
        self.assertEqual(len(json.loads(self.fnode("cache", "list", "--json"))["entries"]), 4)

    def test_cached_results_with_effects_and_classes_reach_other_stages(self):
        text = """
            models = [stage(stages.seeded_model)(seed) for seed in range(3)]
            stage(stages.check_models)(*models).enable_caching().run()
        """
        stages = self.stages(self.run_driver(textwrap.dedent(text)))
        self.assertEqual([stage["state"] for stage in stages], ["completed"] * 4)

    def test_a_failed_stage_ends_all_other_stages(self):
        text = """
            hangs = [stage(stages.hang)(place) for _ in range(2)]
            stage(stages.equal)(*hangs, stage(stages.fail)(place)).run()
        """
        job = self.run_driver(textwrap.dedent(text), state="failed")
        (failed,) = self.stages(job, "fail")
        self.assertEqual((failed["state"], failed["error"]["exception"]), ("failed", "'what failed'"))
        self.assertIn("KeyError: 'what failed'", self.fnode("logs", job))
        with self.assertRaisesRegex(foundations.RemoteException, "stage fail of job .*: KeyError: 'what failed'"):
            foundations.Deployment(job).fetch_job_results()
        self.check_clean(job)
        self.assertEqual(sorted(part["state"] for part in self.parts(job)), ["failed", "stopped"])
        hangs = self.stages(job, "hang")
        self.assertEqual({stage["state"] for stage in hangs} - {"not run"}, {"stopped"}, hangs)
        self.assertEqual({bool(stage["node"]) for stage in hangs if stage["state"] == "stopped"}, {True}, hangs)
        self.assertEqual([stage["state"] for stage in self.stages(job, "equal")], ["not run"])

    def test_the_parts_of_a_stopped_job_are_stopped(self):
        job = self.start_driver("stage(stages.equal)(*[stage(stages.hang)(place) for _ in range(3)]).run()\n")
        until(lambda: len(self.noted("hangs")) == 3, lambda: self.fnode("jobs", "--parts", "--all"))

        def seen():
            if '"foundations_stages.json"' not in self.fnode("job", "show", job, "--json"):
                return "there is no record yet"
            return {(stage["state"], stage["node"]) for stage in self.stages(job, "hang")}

        until(lambda: seen() == {("running", name) for name in self.NODES}, lambda: str(seen()))
        self.fnode("stop", job)
        self.assertEqual(self.wait(job), "stopped")
        until(lambda: [part["state"] for part in self.parts(job)] == ["stopped"] * 2, lambda: str(self.parts(job)))
        self.assertEqual(seen(), {("stopped", name) for name in self.NODES})
        self.assertTrue(all(stage["seconds"] >= 0 for stage in self.stages(job, "hang")), self.stages(job))
        self.assertEqual([stage["state"] for stage in self.stages(job, "equal")], ["not run"])

    def test_values_that_cannot_be_pickled_stay_in_the_job_of_the_graph(self):
        text = """
            made = stage(stages.generator)(3)
            both = [stage(stages.listed)(made, 7), stage(stages.add)(1), stage(stages.add)(2)]
            last = stage(stages.equal)(*both)
            last.persist()
            last.run()
        """
        job = self.run_driver(textwrap.dedent(text))
        (last,) = self.stages(job, "equal")
        results = foundations.Deployment(job).fetch_job_results()["stage_contexts"]
        self.assertEqual(results[last["uuid"]]["stage_output"], [[0, 1, 2, 7], 2, 3])

    def test_a_stage_of_a_lost_node_runs_again(self):
        text = """
            held, once = stage(stages.hold)(place, 1), stage(stages.once)(place, 2)
            last = stage(stages.equal)(held, once)
            last.persist()
            last.run()
        """
        job = self.start_driver(textwrap.dedent(text))
        until(lambda: self.noted("once") and self.noted("held"), lambda: self.fnode("jobs", "--parts", "--all"))
        (held,), (node,) = self.noted("held"), self.noted("once")
        self.assertNotEqual(held, node)
        # The node that accepts a job prefers itself if it is free.
        self.assertEqual(held, "one")
        self.lab.kill(node)
        until(lambda: len(self.noted("once")) == 2, lambda: self.fnode("jobs", "--parts", "--all"))

        # Until the part has ended, this node can see it as queued. The job of the graph would then run its stage.
        again = self.noted("once")[1]
        until(
            lambda: [(part["state"], part["node"]["name"]) for part in self.parts(job)] == [("completed", again)],
            lambda: str(self.parts(job)),
        )
        self.write(self.shared("go"), "")
        self.assertEqual(self.wait(job), "completed", self.fnode("logs", job))
        (once,) = self.stages(job, "once")
        self.assertEqual(once["node"], self.noted("once")[1])
        attempts = _client.default().job(once["job"])["attempts"]
        self.assertEqual([attempt["node"]["name"] for attempt in attempts], self.noted("once"))
        self.assertEqual(attempts[0]["ending"]["reason"], "node_down")
        (last,) = self.stages(job, "equal")
        results = foundations.Deployment(job).fetch_job_results()["stage_contexts"]
        self.assertEqual(results[last["uuid"]]["stage_output"], [1, 2])


@pytest.mark.thorough
class OnNodesWithTwoProcessors(Parallel):
    CPUS = "2"

    def test_a_stage_runs_where_its_large_arguments_are(self):
        text = """
            big = [stage(stages.big)(place, number) for number in range(2)]
            last = stage(stages.equal)(*[stage(stages.size)(content) for content in big])
            last.persist()
            last.run()
        """
        job = self.run_driver(textwrap.dedent(text))
        at = {stage["uuid"]: stage["node"] for stage in self.stages(job, "big")}
        self.assertEqual(len(set(at.values())), 2)
        # One of them runs in the job of the graph.
        sizes = self.stages(job, "size")
        self.assertEqual([stage["node"] for stage in sizes], [at[stage["needs"][0]] for stage in sizes])
        self.assertEqual([stage["job"] is None for stage in sizes].count(True), 1)


@pytest.mark.thorough
class OnOneProcessor(Parallel):
    NODES = ("one",)

    def test_the_job_of_the_graph_runs_queued_stages(self):
        text = """
            numbers = [stage(stages.add)(number, place) for number in range(4)]
            numbers = [stage(stages.add)(number, place) for number in numbers]
            last = stage(stages.equal)(*numbers)
            last.persist()
            last.run()
        """
        job = self.run_driver(textwrap.dedent(text))
        self.assertEqual({stage["node"] for stage in self.stages(job)}, {"one"})
        (last,) = self.stages(job, "equal")
        results = foundations.Deployment(job).fetch_job_results()["stage_contexts"]
        self.assertEqual(results[last["uuid"]]["stage_output"], [2, 3, 4, 5])
        self.assertEqual(len(self.noted("added")), 8, "each stage ran once")
        self.check_clean(job)


@pytest.mark.thorough
class AfterTheLossOfANode(Parallel):
    """The first node only submits. The tests kill the node that runs the job of the graph."""

    NODES = ("one", "two", "three", "four")

    def test_a_graph_continues_with_the_results_of_its_earlier_attempt(self):
        self.fnode("pause")
        text = """
            drawn = stage(stages.draw)(place, 1)
            held = [stage(stages.hold)(place, drawn) for _ in range(2)]
            last = stage(stages.equal)(*held)
            last.persist()
            last.run()
        """
        job = self.start_driver(textwrap.dedent(text))
        until(lambda: len(self.noted("held")) == 2, lambda: self.fnode("jobs", "--parts", "--all"))
        first_node = _client.default().job(job)["node"]["name"]
        self.lab.kill(first_node)
        again = [name for name in self.lab.running() if name != "one"]

        def runs_again():
            node = _client.default().job(job).get("node") or {}
            return node.get("name") in again and len(self.noted("held")) >= 3

        until(runs_again, lambda: self.fnode("jobs", "--parts", "--all"))
        self.write(self.shared("go"), "")
        self.assertEqual(self.wait(job), "completed", self.fnode("logs", job))
        # The remaining part continued, and the graph used the result that it had already sent.
        self.assertEqual((len(self.noted("held")), len(self.noted("drawn"))), (3, 1))
        (last,) = self.stages(job, "equal")
        results = foundations.Deployment(job).fetch_job_results()["stage_contexts"]
        first, second = results[last["uuid"]]["stage_output"]
        self.assertEqual(first, second)
        self.assertEqual([part["state"] for part in self.parts(job)], ["completed"])
