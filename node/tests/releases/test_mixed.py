"""Clusters in which the real programs of the releases work together with the current one."""

import os
import subprocess
import unittest

import pytest

from node.tests.releases.history import PIPELINE, SWEEP
from node.tests.releases.nodes import (
    FIFTH,
    FIRST,
    FOURTH,
    ROOT,
    SECOND,
    SEVENTH,
    SIXTH,
    THIRD,
    Nodes,
    current_program,
    until,
)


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
            self.assertEqual(len(job["attempts"]), 1, job["attempts"])
            last = job["attempts"][-1]["id"]
            self.assertEqual(self.nodes.run(node, "logs", running, "--attempt", last), "start\nend\n")
            self.nodes.reached(node, queued, "completed")
            self.nodes.run(node, "job", "get", running, "--to", self.nodes.base / f"from-{node}")
            self.assertEqual((self.nodes.base / f"from-{node}/result.txt").read_text(), "end\n")


@pytest.mark.thorough
class NewestRelease(MixedCluster):
    def test_the_newest_release_and_this_version_run_the_pipelines_and_sweeps_of_each_other(self):
        self.check_pipelines_and_sweeps_with(SEVENTH)

    def test_files_travel_to_and_from_the_newest_release(self):
        self.check_files_travel_with(SEVENTH)

    def test_a_job_runs_on_while_a_cluster_of_the_newest_release_is_upgraded(self):
        self.check_upgrade_from(SEVENTH)


@pytest.mark.packaging
class EarlierReleases(MixedCluster):
    def check_refusal_of(self, release):
        gate = self.nodes.shared / "gate"
        self.start("new", release)
        self.start("old", release)
        job = self.nodes.submit("old", f"until [ -e {gate} ]; do sleep 0.05; done; echo end", "--node", "old")
        self.nodes.reached("new", job, "running")
        self.nodes.run("new", "shutdown")
        del self.nodes.programs["new"]
        self.nodes.restart("new")
        problem = "old: it runs a release before 0.3.0"
        until(lambda: problem in self.nodes.run("new", "status"), "status names the old node")
        until(lambda: problem in (self.nodes.home("new") / "daemon.log").read_text(), "the log names it")
        self.assertEqual(sorted(self.nodes.alive("new")), ["new"])
        self.upgrade("old")
        until(lambda: "before 0.3.0" not in self.nodes.run("new", "status"), "status forgets the refusal")
        logs = "".join(log.read_text() for log in self.nodes.home("new").rglob("daemon.log"))
        self.assertEqual(logs.count(problem), 1, logs)
        gate.touch()
        self.assertEqual(len(self.nodes.reached("new", job, "completed")["attempts"]), 1)
        self.assertEqual(self.nodes.run("new", "logs", job), "end\n")

    def test_the_first_release_is_refused_and_keeps_its_job_through_the_upgrade(self):
        self.check_refusal_of(FIRST)

    def test_the_second_release_is_refused_and_keeps_its_job_through_the_upgrade(self):
        self.check_refusal_of(SECOND)

    def test_the_third_release_is_refused_and_keeps_its_job_through_the_upgrade(self):
        self.check_refusal_of(THIRD)

    def test_a_join_to_an_outdated_node_fails_with_the_steps(self):
        self.start("old", THIRD)
        with self.assertRaisesRegex(Exception, r"runs fnode 0\.2\.1.*fnode shutdown"):
            self.start("new", None)

    def test_an_outdated_node_that_joins_is_told_to_upgrade(self):
        self.start("new", None)
        with self.assertRaisesRegex(Exception, "upgrade this node"):
            self.start("old", THIRD)

    def test_jobs_of_an_older_runner_cannot_be_entered(self):
        self.start("old", SECOND)
        job = self.nodes.submit("old", "sleep 1000")
        self.nodes.reached("old", job, "running")
        self.upgrade("old")
        with self.assertRaisesRegex(Exception, "runner of an older release"):
            self.nodes.run("old", "exec", job, "true")

    def test_the_fourth_release_and_this_version_run_the_pipelines_and_sweeps_of_each_other(self):
        self.check_pipelines_and_sweeps_with(FOURTH)

    def test_files_travel_to_and_from_the_fourth_release(self):
        self.check_files_travel_with(FOURTH)

    def test_a_job_runs_on_while_a_cluster_of_the_fourth_release_is_upgraded(self):
        self.check_upgrade_from(FOURTH)

    def test_the_fifth_release_and_this_version_run_the_pipelines_and_sweeps_of_each_other(self):
        self.check_pipelines_and_sweeps_with(FIFTH)

    def test_files_travel_to_and_from_the_fifth_release(self):
        self.check_files_travel_with(FIFTH)

    def test_a_job_runs_on_while_a_cluster_of_the_fifth_release_is_upgraded(self):
        self.check_upgrade_from(FIFTH)

    def test_the_sixth_release_and_this_version_run_the_pipelines_and_sweeps_of_each_other(self):
        self.check_pipelines_and_sweeps_with(SIXTH)

    def test_files_travel_to_and_from_the_sixth_release(self):
        self.check_files_travel_with(SIXTH)

    def test_a_job_runs_on_while_a_cluster_of_the_sixth_release_is_upgraded(self):
        self.check_upgrade_from(SIXTH)
