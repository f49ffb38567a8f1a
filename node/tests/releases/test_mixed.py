"""Clusters in which the real programs of the releases work together with the current one."""

import os
import subprocess
import unittest

from history import PIPELINE, SWEEP
from nodes import FIFTH, FIRST, FOURTH, ROOT, SECOND, THIRD, Nodes, current_program, until

CONDITION = """
steps:
  check:
    command: [python3, -c, "import foundations; foundations.log_metric('accuracy', 0.5)"]
    nodes: [new]
  publish:
    command: [touch, MARK]
    inputs: [check]
    if: check.accuracy >= 0.9
    cpus: 2
"""


class MixedCluster(unittest.TestCase):
    def setUp(self):
        self.nodes = Nodes(current_program())
        self.addCleanup(self.nodes.close)

    def start(self, node, release, *options):
        if release:
            built = subprocess.check_output([ROOT / "scripts/build-older", release], text=True)
            self.nodes.programs[node] = built.strip()
        self.nodes.start(node, *options)
        self.nodes.meet()

    def upgrade(self, node):
        self.nodes.run(node, "shutdown")
        del self.nodes.programs[node]
        self.nodes.restart(node)
        self.nodes.meet()

    def steps(self, node, pipeline):
        return {step["name"]: step for step in self.nodes.json(node, "pipeline", "show", pipeline)["steps"]}

    def ended(self, node, kind, name):
        def poll():
            return [it for it in self.nodes.json(node, kind, "list")[f"{kind}s"] if it["name"] == name]

        return until(lambda: [it for it in poll() if it.get("ended_unix_ms")], f"{kind} {name} has ended on {node}")[0]

    def check_pipelines_and_sweeps_with(self, release):
        self.start("old", release)
        self.start("new", None)
        for origin, worker in (("old", "new"), ("new", "old")):
            self.nodes.write("pipeline.yaml", f"defaults: {{nodes: [{worker}]}}{PIPELINE}")
            self.nodes.write("sweep.yaml", SWEEP)
            self.nodes.run(origin, "pipeline", "run", "pipeline.yaml", "--name", origin)
            self.nodes.run(origin, "sweep", "start", "sweep.yaml", "--name", origin, "--node", worker)
            for reader in (origin, worker):
                with self.subTest(origin=origin, reader=reader):
                    self.assertEqual(self.ended(reader, "pipeline", origin)["counts"], {"completed": 2, "skipped": 1})
                    self.assertEqual(self.steps(reader, origin)["fit"]["job"]["node"]["name"], worker)
                    self.assertEqual(self.ended(reader, "sweep", origin)["state"], "completed")
                    trials = self.nodes.json(reader, "sweep", "trials", origin)["trials"]
                    found = sorted((trial["value"], trial["state"], trial["node"]) for trial in trials)
                    self.assertEqual(found, [(value, "completed", worker) for value in (1, 2, 3)])

    def check_files_travel_with(self, release):
        self.start("new", None, "--advertise", "localhost")
        self.start("old", release)
        for origin, worker in (("old", "new"), ("new", "old")):
            # Each direction needs a connection of its own. A node also uses the one that its peer has opened.
            self.nodes.run("old", "shutdown")
            self.nodes.restart("old")
            self.nodes.meet()
            content = os.urandom(1 << 20).hex()
            self.nodes.write("large", content)
            job = self.nodes.submit(origin, "cat large large > twice", "--node", worker)
            self.nodes.reached(origin, job, "completed")
            self.nodes.run(origin, "job", "get", job, "--to", self.nodes.base / f"from-{worker}")
            self.assertTrue((self.nodes.base / f"from-{worker}/twice").read_text() == content * 2)

    def check_upgrade_from(self, release):
        names, gate = ("a", "b", "c"), self.nodes.shared / "gate"
        for node in names:
            self.start(node, release)
        script = f"echo start; until [ -e {gate} ]; do sleep 0.05; done; echo end | tee result.txt"
        running = self.nodes.submit("a", script, "--node", "b")
        queued = self.nodes.submit("a", "echo queued", "--after", running)
        self.nodes.reached("a", running, "running")
        for node in names:
            self.upgrade(node)
            self.nodes.submit(node, "true", "--node", "c", "--wait")
        gate.touch()
        for node in names:
            job = self.nodes.reached(node, running, "completed")
            # Nodes of the first release start a job again after its daemon was restarted, also without an upgrade.
            if release != FIRST:
                self.assertEqual(len(job["attempts"]), 1, job["attempts"])
            last = job["attempts"][-1]["id"]
            self.assertEqual(self.nodes.run(node, "logs", running, "--attempt", last), "start\nend\n")
            self.nodes.reached(node, queued, "completed")
            self.nodes.run(node, "job", "get", running, "--to", self.nodes.base / f"from-{node}")
            self.assertEqual((self.nodes.base / f"from-{node}/result.txt").read_text(), "end\n")


class NewestRelease(MixedCluster):
    def test_the_newest_release_and_this_version_run_the_pipelines_and_sweeps_of_each_other(self):
        self.check_pipelines_and_sweeps_with(FIFTH)

    def test_files_travel_to_and_from_the_newest_release(self):
        self.check_files_travel_with(FIFTH)

    def test_a_job_runs_on_while_a_cluster_of_the_newest_release_is_upgraded(self):
        self.check_upgrade_from(FIFTH)


class EarlierReleases(MixedCluster):
    def test_a_step_with_a_condition_waits_for_the_upgrade_of_the_only_node_with_room(self):
        self.start("new", None, "--cpus", "1")
        self.start("veteran", FIRST)
        mark = self.nodes.shared / "published"
        self.nodes.write("pipeline.yaml", CONDITION.replace("MARK", str(mark)))
        self.nodes.run("new", "pipeline", "run", "pipeline.yaml", "--name", "guarded")
        until(lambda: self.steps("new", "guarded")["check"]["state"] == "completed", "the first step ends")
        # This job is behind the step in the queue, so the node has had its chance to take the step.
        self.nodes.submit("new", "true", "--cpus", "2", "--wait")
        self.assertFalse(mark.exists(), "the step has run although its condition is false")
        explanation = self.nodes.run("new", "job", "explain", "guarded.publish")
        self.assertRegex(explanation, "veteran.*upgrade|upgrade.*veteran")

        self.upgrade("veteran")
        self.assertEqual(self.ended("new", "pipeline", "guarded")["counts"], {"completed": 1, "skipped": 1})
        self.assertFalse(mark.exists())

    def test_an_older_node_gets_the_outputs_of_a_reused_job(self):
        self.start("new", None)
        self.start("old", "7bb5898")
        submit = ["submit", "--cache", "--no-bundle", "--project=p", "--wait", "--", "sh", "-c", "echo made >out"]
        first, second = (self.nodes.json("new", *submit) for _ in range(2))
        self.assertEqual((first["node"]["name"], second["reused_from"]), ("new", first["id"]))
        self.nodes.run("new", "job", "delete", first["id"], "--yes")
        self.nodes.run("new", "gc")
        self.nodes.run("old", "job", "get", second["id"], "--to", self.nodes.base / "got")
        self.assertEqual((self.nodes.base / "got/out").read_text(), "made\n")
        self.upgrade("old")
        self.assertEqual(self.nodes.json("old", "job", "show", second["id"])["reused_from"], first["id"])

    def test_jobs_of_an_older_node_or_runner_cannot_be_entered(self):
        self.start("new", None)
        self.start("old", SECOND)
        job = self.nodes.json("new", "submit", "--no-bundle", "--project", "p", "--node", "old", "--", "sleep", "1000")
        until(lambda: self.nodes.json("new", "job", "show", job["id"])["state"] == "running", "the job runs")
        with self.assertRaisesRegex(Exception, "older release.*upgrade old"):
            self.nodes.run("new", "exec", job["id"], "true")
        self.upgrade("old")
        with self.assertRaisesRegex(Exception, "runner of an older release"):
            self.nodes.run("new", "exec", job["id"], "true")

    def test_the_second_release_and_this_version_run_the_pipelines_and_sweeps_of_each_other(self):
        self.check_pipelines_and_sweeps_with(SECOND)

    def test_the_third_release_and_this_version_run_the_pipelines_and_sweeps_of_each_other(self):
        self.check_pipelines_and_sweeps_with(THIRD)

    def test_the_fourth_release_and_this_version_run_the_pipelines_and_sweeps_of_each_other(self):
        self.check_pipelines_and_sweeps_with(FOURTH)

    def test_files_travel_to_and_from_the_first_release(self):
        self.check_files_travel_with(FIRST)

    def test_files_travel_to_and_from_the_second_release(self):
        self.check_files_travel_with(SECOND)

    def test_files_travel_to_and_from_the_third_release(self):
        self.check_files_travel_with(THIRD)

    def test_files_travel_to_and_from_the_fourth_release(self):
        self.check_files_travel_with(FOURTH)

    def test_a_job_completes_although_a_cluster_of_the_first_release_is_upgraded(self):
        self.check_upgrade_from(FIRST)

    def test_a_job_runs_on_while_a_cluster_of_the_second_release_is_upgraded(self):
        self.check_upgrade_from(SECOND)

    def test_a_job_runs_on_while_a_cluster_of_the_third_release_is_upgraded(self):
        self.check_upgrade_from(THIRD)

    def test_a_job_runs_on_while_a_cluster_of_the_fourth_release_is_upgraded(self):
        self.check_upgrade_from(FOURTH)
