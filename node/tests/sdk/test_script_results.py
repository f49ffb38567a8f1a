"""Scripts that a user starts: immediately after their end, every node has their results.

The tests start two nodes. They need the program fnode, like `test_projects`.
"""

import os
import signal
import subprocess
import sys

import pytest

from node.tests.sdk import cases
from node.sdk.tests import support
from testing.lab import until

import foundations
from foundations._jobs import data_frames

# Number of scripts whose results are read immediately. If a script ended too early, most of them would fail.
SCRIPTS = 10

TRAIN = """
import foundations, os, sys
foundations.log_metric("score", int(sys.argv[1]))
with open("model.txt", "w") as file:
    file.write(sys.argv[1])
foundations.save_artifact("model.txt", "model")
directory = foundations.create_syncable_directory("checkpoints", "checkpoints")
with open("checkpoints/last", "w") as file:
    file.write(sys.argv[1])
directory.upload()
print(os.environ["FNODE_JOB_ID"])
"""

# Runs until its standard input is closed.
LONG = TRAIN + "sys.stdout.flush()\nsys.stdin.read()\n"


@pytest.mark.thorough
class ResultsOfScripts(cases.Nodes):
    def setUp(self):
        super().setUp()
        # Scripts run on both machines.
        self.lab.start("one", desk=True)
        self.lab.start("two", desk=True)
        os.mkdir("digits")

    def start(self, node, text, *arguments):
        """Starts a script in the directory of the project."""
        self.write("digits/train.py", text)
        environment = dict(os.environ, FNODE_HOME=self.home(node), PYTHONPATH=support.SDK, PYTHONDONTWRITEBYTECODE="1")
        del environment["FOUNDATIONS_COMMAND_LINE"]
        script = subprocess.Popen(
            [sys.executable, "train.py", *arguments],
            cwd=self.path("digits"),
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            universal_newlines=True,
        )
        # Cleanups run in reverse order, so the script is killed first.
        self.addCleanup(script.__exit__, None, None, None)
        self.addCleanup(script.kill)
        return script

    def run_to_its_end(self, node, text, *arguments):
        """Runs a script and returns the id of its job."""
        out = self.start(node, text, *arguments).communicate(timeout=support.TIMEOUT_S)[0]
        lines = out.splitlines()
        self.assertEqual(len(lines), 1, "a short script prints no messages: " + out)
        return lines[0]

    def row(self, node, job):
        self.use(node)
        rows, _ = data_frames.metrics_table("digits", include_input_params=False)
        return next(row for row in rows if row["job_id"] == job)

    def started_row(self, node, job):
        """The row of the job when the node knows that the job has started."""
        until(lambda: self.row(node, job)["status"] != "queued")
        return self.row(node, job)

    def download(self, node, job, to):
        """Downloads the directory of the job and returns the content of its file."""
        self.use(node)
        directory = foundations.create_syncable_directory("checkpoints", self.path(to), source_job_id=job)
        return self.read(str(directory), "last")

    def get_artifacts(self, node, job, to):
        self.use(node)
        command = ["foundations", "get", "artifacts", "scheduler", job, "--save_dir", self.path(to)]
        done = subprocess.run(
            command, executable=support.PROGRAM, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=support.TIMEOUT_S
        )
        self.assertEqual(done.returncode, 0, done.stdout.decode())
        return self.read(to, "model.txt")

    @pytest.mark.gate
    def test_every_node_has_the_results_at_the_end_of_a_script(self):
        for number in range(SCRIPTS):
            with self.subTest(number=number):
                job = self.run_to_its_end("one", TRAIN, str(number))
                first, then = ("two", "one") if number % 2 else ("one", "two")
                text = str(number)
                if number % 3 == 0:
                    self.assertEqual(self.get_artifacts(first, job, "got-" + text), text)
                for node in (first, then):
                    row = self.row(node, job)
                    self.assertEqual((row["score"], row["status"]), (number, "completed"))
                    self.assertEqual(self.download(node, job, "downloaded-{}-{}".format(text, node)), text)

    @pytest.mark.gate
    def test_a_job_has_the_whole_directory_and_only_the_metrics_that_its_script_has_written(self):
        self.write("digits/metrics.json", '{"old": 1}')
        self.write("digits/data/same", "same")
        self.write("digits/data/edited", "0")
        self.use("one")
        for number in "123":
            job = self.run_to_its_end("one", TRAIN, number)
            self.assertNotIn("old", self.row("one", job))
            self.lab.run("two", "job", "get", job, "--whole", "--to", self.path(number))
            files = [self.read(number, name) for name in ("data/same", "data/edited", "model.txt")]
            self.assertEqual(files, ["same", str(int(number) - 1), number])
            self.write("digits/data/edited", number)
        job = self.run_to_its_end("one", TRAIN + "open('metrics.json', 'w').write('{\"new\": 2}')", "4")
        self.assertEqual(self.row("one", job)["new"], 2)

    def test_the_results_of_a_running_script_can_be_read(self):
        for number in range(3):
            script = self.start("one", LONG, str(number))
            job = script.stdout.readline().strip()
            for node in ("two", "one"):
                row = self.started_row(node, job)
                self.assertEqual((row.get("score"), row["status"]), (number, "running"))
                self.assertEqual(self.download(node, job, "running-{}-{}".format(number, node)), str(number))
            script.communicate(timeout=support.TIMEOUT_S)
            self.assertEqual(self.row("two", job)["status"], "completed")

    def test_the_files_of_a_killed_script_can_be_read(self):
        script = self.start("one", LONG, "7")
        job = script.stdout.readline().strip()
        script.send_signal(signal.SIGKILL)
        script.communicate(timeout=support.TIMEOUT_S)
        self.assertEqual(self.get_artifacts("two", job, "got"), "7")

    def test_a_job_without_files_under_a_key_causes_a_warning(self):
        job = self.run_to_its_end("one", "import os, foundations\nprint(os.environ['FNODE_JOB_ID'])\n")
        self.use("two")
        with self.printed() as lines:
            foundations.create_syncable_directory("checkpoints", self.path("none"), source_job_id=job)
        self.assertEqual(lines, ["Foundations WARNING: Job {} has no files under the key `checkpoints`.".format(job)])

    def test_a_deployment_to_a_local_environment_returns_when_the_job_has_ended(self):
        self.write("digits/main.py", "print('done')\n")
        self.use("one")
        for kind, is_ended in (("local", True), ("scheduler_plugin", False)):
            self.write("config/lab.config.yaml", "job_deployment_env: {}\n".format(kind))
            with self.printed():
                job = foundations.deploy(env="lab", job_directory="digits")
            if is_ended:
                self.assertTrue(job.is_job_complete())
                self.assertEqual(str(job.get_job_status()), "Completed")
            job.wait_for_deployment_to_complete(log_output=False)
            self.assertEqual(job.get_job_status(), "completed")
