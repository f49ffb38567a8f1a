"""Pipelines on real nodes: from files, from Python, with retries, and when the submitting node dies."""

import json
import os
import signal
import subprocess

import pytest

from node.tests.sdk import cases
from node.sdk.tests import support
from testing.lab import until

import foundations
from foundations import _client, pipelines

WAIT_S = support.TIMEOUT_S

FILE = """
params: {word: hello, count: 2}
steps:
  prepare:
    command: [sh, -c, 'echo "$0" > word.txt; cat datasets/base/base.txt > base.txt; touch junk', '${word}']
    datasets: [base]
  shards:
    command: [sh, -c, 'cat inputs/prepare/word.txt > part; test ! -e inputs/prepare/junk']
    inputs: ['prepare:*.txt']
    array: 1-${count}
  train:
    command: sh train.sh
    inputs: [parts=shards]
    datasets: [base]
  publish:
    command: cat inputs/train/model.txt
    inputs: train
  alarm:
    command: [sh, -c, 'test -d inputs/train && echo $FNODE_STEP']
    inputs: train
    when: one_failed
"""


def shell(text, **keys):
    return {"command": ["sh", "-c", text], "no_bundle": True, **keys}


class Base(cases.OneNode):
    def states(self, pipeline):
        return {name: step["state"] for name, step in pipeline.steps.items()}

    def jobs(self, pipeline):
        return {name: step["job"] and step["job"]["id"] for name, step in pipeline.steps.items()}


@pytest.mark.thorough
class OneNode(Base):
    def add_dataset(self, text):
        self.fnode("dataset", "add", "lab/base", self.write("base.txt", text))

    def test_a_retry_with_mended_code_keeps_finished_steps_and_versions(self):
        self.add_dataset("first\n")
        file = self.write("lab/digits.yaml", FILE)
        self.write("lab/train.sh", "exit 3")
        self.assertIn("5 steps", self.fnode("pipeline", "run", file, "--dry-run"))
        self.assertEqual(pipelines.list(), [])
        self.assertIn("exit", self.refused("pipeline", "run", file, "-p", "word=two words", "--watch"))
        pipeline = pipelines.get("digits")
        expected = dict(prepare="completed", shards="completed", train="failed", publish="skipped", alarm="completed")
        self.assertEqual((pipeline.state, self.states(pipeline)), ("failed", expected))
        self.assertEqual(pipeline.steps["publish"]["reason"], "train has failed")
        self.assertEqual(self.fnode("logs", "digits.alarm"), "alarm\n")
        before = self.jobs(pipeline)

        self.add_dataset("second\n")
        self.write("lab/train.sh", "cat parts/*/part datasets/base/base.txt > model.txt")
        self.assertEqual(pipeline.retry().wait(WAIT_S).state, "failed", "without --fresh, the code stays the same")
        self.fnode("pipeline", "retry", "digits", "--fresh", "--wait")
        after = self.jobs(pipeline.refresh())
        self.assertEqual([name for name in after if after[name] == before[name]], ["prepare", "shards"])
        self.assertEqual(self.fnode("logs", after["publish"]), "two words\ntwo words\nfirst\n")
        self.assertEqual((pipeline.state, pipeline.steps["alarm"]["state"]), ("completed", "skipped"))
        self.assertEqual(len(pipeline.steps["train"]["earlier_jobs"]), 2)
        outputs = _client.default().request("GET", "/jobs/{}/files".format(after["train"]))
        self.assertEqual([file["path"] for file in outputs["files"]], ["model.txt"], "inputs are not outputs")

        self.assertIn("no step that has failed or changed", self.refused("pipeline", "retry", "digits"))
        pipeline.retry(fresh=True, params={"count": 1}).wait(WAIT_S)
        self.assertEqual([name for name, step in pipeline.steps.items() if step["is_reused"]], ["prepare"])
        self.assertEqual(self.fnode("logs", "digits.publish"), "two words\nfirst\n")
        pipeline.retry(start_at="publish").wait(WAIT_S)
        self.assertEqual([name for name, step in pipeline.steps.items() if not step["is_reused"]], ["publish"])

    @pytest.mark.gate
    def test_a_pipeline_keeps_the_trial_that_its_later_step_has_used(self):
        fit = f"""import os, foundations
guess = foundations.load_parameters()["guess"]
assert guess > 1 or os.path.exists({self.shared("mended")!r})
foundations.log_metric("loss", guess)
"""
        self.write("lab/fit.py", fit)
        search = {"command": "python3 fit.py", "method": "grid", "metric": {"name": "loss", "goal": "minimize"}}
        self.write("lab/search.yaml", json.dumps({**search, "parameters": {"guess": {"values": [1, 2, 3]}}}))
        steps = {"tune": {"sweep": "search.yaml"}, "report": {"command": "cat inputs/tune.params.json", "inputs": "tune"}}
        self.fnode("pipeline", "run", self.write("lab/tuned.yaml", json.dumps({"steps": steps})), "--wait")
        self.write(self.shared("mended"), "")
        self.fnode("sweep", "resume", "tuned.tune", "--failed")
        until(lambda: json.loads(self.fnode("--json", "sweep", "show", "tuned.tune"))["state"] == "completed")
        self.assertEqual(json.loads(self.fnode("logs", "tuned.report")), {"guess": 2})
        self.assertRegex(pipelines.get("tuned").steps["tune"]["reason"], "trial 1 is the best.*has more trials now")

    def test_conditions_on_parameters_and_metrics(self):
        log = "import foundations; foundations.log_metric('accuracy', 0.8)"
        steps = {
            "test": {"command": ["python", "-c", log], "no_bundle": True},
            "good": shell("true", **{"if": "test.accuracy >= ${least}"}),
            "great": shell("true", **{"if": "test.accuracy > 0.9"}),
            "party": shell("true", needs="great"),
            "off": shell("true", gpus=8, **{"if": "${on}"}),
        }
        definition = {"params": {"least": None, "on": True}, "steps": steps}
        pipeline = pipelines.run(definition, params={"least": 0.8, "on": False}, project="p").wait(WAIT_S)
        expected = dict(test="completed", good="completed", great="skipped", party="skipped", off="skipped")
        self.assertEqual((pipeline.state, self.states(pipeline)), ("completed", expected))
        self.assertIn("test.accuracy > 0.9", pipeline.steps["great"]["reason"])
        self.assertIn("the metric is 0.8", self.fnode("logs", "pipeline.great"))
        skipped = {job["name"]: job for job in json.loads(self.fnode("jobs", "--state", "skipped", "--json"))["jobs"]}
        self.assertEqual(sorted(skipped), ["pipeline.great", "pipeline.party"])
        self.assertIn("the metric is 0.8", skipped["pipeline.great"]["ending"]["text"])
        self.assertEqual(json.loads(self.fnode("jobs", "--state", "failed", "--json"))["jobs"], [])
        steps["good"]["if"] = "test.acuracy > 0"
        self.assertEqual(pipeline.retry(fresh=definition).wait(WAIT_S).state, "failed")
        self.assertIn('has not logged the metric "acuracy"', pipeline.steps["good"]["reason"])

    def test_stop_starts_no_handler_and_a_refused_step_submits_nothing(self):
        steps = {"long": shell("sleep 600"), "after": shell("true", needs="long", when="all_done")}
        with self.assertRaisesRegex(foundations.CommandError, 'step last: there is no node "nowhere"'):
            pipelines.run({"steps": {**steps, "last": shell("true", needs="after", nodes="nowhere")}})
        self.assertEqual((pipelines.list(), json.loads(self.fnode("jobs", "--json"))["jobs"]), ([], []))
        pipeline = pipelines.run({"steps": steps}, project="p")
        self.assertEqual(pipeline.steps["after"]["reason"], "waits for long")
        self.assertRaises(TimeoutError, pipeline.wait, 0)
        self.assertIn("has not ended", self.refused("pipeline", "remove", pipeline.id))
        self.assertEqual(self.states(pipeline.stop().wait(WAIT_S)), dict(long="stopped", after="stopped"))
        self.assertIn("2 stopped", self.fnode("pipeline", "list", "--project", "p"))
        pipeline.remove()
        self.assertRaises(foundations.NotFoundError, pipelines.get, pipeline.id)


@pytest.mark.thorough
class TwoNodes(Base):
    def setUp(self):
        super().setUp()
        self.lab.start("two", "--gpus", "0")
        self.lab.meet()

    @pytest.mark.gate
    def test_outputs_travel_and_the_submitting_node_is_not_needed(self):
        go = self.shared("go")
        steps = {
            "a": shell("head -c 100000 /dev/zero > data", nodes="one"),
            "b": shell("wc -c < inputs/a/data > size", inputs="a", nodes="two"),
            "hold": shell("until test -e {}; do sleep 0.1; done".format(go), needs="b", nodes="two"),
            "c": shell("cat inputs/b/size", inputs="b", needs="hold"),
        }
        pipeline = pipelines.run({"steps": steps}, project="p")
        until(lambda: pipeline.refresh().steps["hold"]["state"] == "running")
        self.lab.stop("one", "--jobs")
        self.use("two")
        self.write(self.shared("go"), "")
        self.assertEqual(pipeline.wait(WAIT_S).state, "completed")
        self.assertEqual(self.fnode("logs", "pipeline.c").strip(), "100000")

    def test_of_two_retries_at_the_same_time_one_runs(self):
        script = "test -e {0}/mended && echo $FNODE_JOB_ID >> {0}/runs && until test -e {0}/go; do sleep 0.1; done"
        pipeline = pipelines.run({"steps": {"a": shell(script.format(self.shared()))}}, project="p")
        until(lambda: pipeline.refresh().state == "failed")
        self.write(self.shared("mended"), "")
        commands = [self.lab.command(node, "pipeline", "retry", pipeline.id) for node in self.lab.nodes]
        retries = [subprocess.Popen(it, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) for it in commands]
        errors = "".join(retry.communicate(timeout=WAIT_S)[1] for retry in retries)
        self.assertEqual(errors.count("has no step that has failed"), 1, errors)
        self.write(self.shared("go"), "")
        self.assertEqual(pipeline.wait(WAIT_S).state, "completed")
        self.assertEqual(self.read(self.shared("runs")).split(), [self.jobs(pipeline)["a"]])

    def cut_submission(self):
        """Kills the submitting node after the first step. Returns the request."""
        steps = [
            {"name": name, "needs": needs, "job": {"command": ["true"], "nodes": ["two"]}}
            for name, needs in (("a", []), ("b", ["a"]), ("c", ["b"]))
        ]
        request = {"id": "01a1fd04-0afa-78ca-93ae-0dd9bbed2d77", "name": "cut", "project": "p"}
        request["definition"] = {"steps": steps}
        # The first job waits up to 5 s for its second copy. Meanwhile, the node that submits it goes away.
        peer, client = self.lab.api("two")["pid"], _client.default()
        os.kill(peer, signal.SIGSTOP)
        try:
            self.assertRaises(foundations.DaemonError, client.request, "POST", "/pipelines", request, 0.2)
            until(lambda: client.request("GET", "/jobs")["jobs"])
            os.kill(self.lab.api("one")["pid"], signal.SIGKILL)
        finally:
            os.kill(peer, signal.SIGCONT)
        self.use("two")
        until(pipelines.list)
        return request

    def test_an_interrupted_submission_is_completed_by_the_next_daemon(self):
        self.cut_submission()
        self.assertEqual(pipelines.get("cut").state, "incomplete")
        self.lab.restart("one")
        until(lambda: pipelines.get("cut").state == "completed")
        self.assertEqual(len(json.loads(self.fnode("jobs", "--json"))["jobs"]), 3, "each step was submitted once")

    def test_an_interrupted_submission_is_completed_on_another_node(self):
        request = self.cut_submission()
        pipeline = pipelines.get("cut")
        self.assertEqual((pipeline.state, pipeline.steps["c"]["state"]), ("incomplete", "missing"))
        self.assertEqual(pipeline.retry().wait(WAIT_S).state, "completed")
        _client.default().request("POST", "/pipelines", request)
        self.assertEqual(len(json.loads(self.fnode("jobs", "--json"))["jobs"]), 3, "each step was submitted once")
        self.lab.restart("one")
        until(lambda: not any((self.lab.home("one") / "pipelines").iterdir()))
        self.assertEqual(len(json.loads(self.fnode("jobs", "--json"))["jobs"]), 3, "the next daemon submits no more")
