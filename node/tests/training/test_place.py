"""Jobs see their files at one path, and with times that tell contents apart."""

import json
import os
import shutil
import unittest

from node.tests.training.nodes import TWO, NodesCase

# isort: split
from testing.lab import ROOT
from testing.lab_namespaces import obstacle

PLACE = "/var/opt/job"
PATHS = 'echo $(realpath . "$FNODE_JOB_DIR" "$FNODE_CHECKPOINT_DIR" "$FNODE_ARTIFACTS_DIR")'
EXPECTED = f"{PLACE}/work {PLACE}/work {PLACE}/checkpoints {PLACE}/artifacts"
WARNING = "another path in each attempt"
SWEEP = """
import json, os, tempfile, foundations

def trial(x):
    assert not os.path.exists("made"), "the directory of another trial"
    os.close((new := tempfile.mkstemp())[0])
    os.rename(new[1], "made")
    assert os.path.exists(os.environ["FNODE_ATTEMPT_DIR"] + "/work/made")
    assert os.getuid() == 0 or "CapEff:\\t0000000000000000" in open("/proc/self/status").read()
    print(json.dumps([os.getcwd(), os.environ.get("FNODE_STARTED_WARM"), os.getpid()]))
    return x

if __name__ == "__main__":
    foundations.sweep(trial, {"x": list(range(6))}, search="grid", reuse=True).wait()
"""


@unittest.skipIf(obstacle(), obstacle())
class Paths(NodesCase):
    def test_attempts_ranks_sessions_and_resumed_jobs_have_one_path(self):
        self.start("a", "b")
        script = f"{PATHS}; [ -e $C/link ] && exec cat $C/link; echo saved >$C/best; ln -s $C/best $C/link; exit 1"
        job = self.submit(script, "--retries", "1", "--node", "a")
        self.assertEqual(self.ended(job)["state"], "completed")
        self.assertEqual(self.lines(job)[-2:], [EXPECTED, "saved"])
        self.assertIn(f"{EXPECTED}\nsaved", self.ok("job", "rerun", job, "--resume", "--node", "b", "--follow"))
        ranks = self.submit(f"echo mine >own; {PATHS}; gate end", *TWO)
        self.printed(ranks, EXPECTED)
        self.assertEqual(self.ok("exec", ranks, "--", "sh", "-c", f"{PATHS}; cat own"), f"{EXPECTED}\nmine\n")
        self.open_gate("end")
        self.ended(ranks)
        self.assertIn(EXPECTED, self.ok("logs", ranks, "--rank", "1"))

    def test_the_node_understands_the_paths_of_a_job(self):
        self.start("a")
        self.write(
            "run.sh",
            """#!/bin/sh -e
            echo weights >model; ln -s $PWD/model best
            python3 -c 'import foundations, os; foundations.save_artifact(os.path.abspath("model"), "kept")'
            $FNODE_BIN model add net $PWD/model
            $FNODE_BIN submit $PWD --model net --follow -- cat best models/net/model""",
        )
        (self.project / "run.sh").chmod(0o755)
        self.assertIn("weights\nweights\n", self.ok("submit", "--name", "outer", "--follow", "--", "./run.sh"))
        self.assertEqual((self.get("outer") / "best").read_text(), "weights\n")

    def check_reused_processes(self, **node):
        self.lab.start("a", "--cpus", "1", **node)
        ada = self.lab.colleague("ada", "a")
        ada.write("search.py", SWEEP)
        variables = {**ada.variables, "PYTHONPATH": ROOT / "node/sdk", "FOUNDATIONS_COMMAND_LINE": "True"}
        done = self.lab.execute(["python3", "-B", "search.py"], variables, cwd=ada.home)
        self.assertEqual(done.returncode, 0, done.stderr)
        sweep = ada.json("sweep", "list")["sweeps"][0]["id"]
        logs = [ada.run("logs", trial["job"]) for trial in ada.json("sweep", "trials", sweep)["trials"]]
        seen = [json.loads(line) for log in logs for line in log.splitlines() if line.startswith("[")]
        self.assertEqual([one[:2] for one in seen], [[f"{PLACE}/work", "1"]] * 6, logs)
        self.assertLess(len({one[2] for one in seen}), 6)
        self.assertIn(EXPECTED, ada.run("submit", "--no-bundle", "--follow", "--", "sh", "-c", PATHS))

    def test_a_reused_process_gets_each_directory_at_that_path(self):
        self.start()
        self.check_reused_processes()

    @unittest.skipIf(os.getuid(), "it needs root")
    def test_the_jobs_of_an_account_have_that_path(self):
        self.start()
        self.check_reused_processes(variables={"FNODE_JOBS_AS": "submitter", "PATH": "/usr/bin:/bin"})

    @unittest.skipIf(os.getuid(), "it needs root")
    def test_a_node_without_privileges_has_that_path(self):
        self.start()
        self.lab.programs["a"] = shutil.copy(self.lab.program, self.lab.disk("a"))
        os.chown(self.lab.disk("a"), 4711, 4711)
        prefix = ["setpriv", "--reuid=4711", "--regid=4711", "--clear-groups"]
        self.check_reused_processes(prefix=prefix, variables={"PATH": "/usr/bin:/bin"})

    def test_a_node_without_namespaces_warns(self):
        self.start("a")
        self.lab.start("b", variables={"FNODE_ISOLATION": "0"})
        self.lab.meet()
        for node in "ab":
            log = self.ok("submit", "--node", node, "--checkpoint", "out", "--follow", "--", "pwd")
            self.assertEqual((WARNING in log, PLACE in log), (node == "b", node == "a"), log)


class Times(NodesCase):
    def test_projects_keep_the_times_of_their_data_but_not_of_compiled_code(self):
        self.start("a")
        times = []
        for turn, project in enumerate("xyx"):
            for path, second in ("data", 1e9), ("kernel.cu", 1.1e9):
                self.write(path, project)
                os.utime(self.project / path, (second, second))
            if turn == 2:
                self.lab.stop("a")
                self.lab.restart("a")
            found = self.ok("submit", "--project", project, "--follow", "--", "stat", "-c%.9Y", "data", "kernel.cu")
            times.append([float(time) for time in found.split()])
        data, code = zip(*times)
        self.assertTrue(1e9 == data[0] == data[2] != data[1] and 1.1e9 == code[0] < code[1] < code[2], times)

    def test_versions_of_a_dataset_differ_in_their_seconds(self):
        self.start("a")
        for train, test in "xy", "yx":
            self.write("set/train", train)
            self.write("set/test", test)
            self.ok("dataset", "add", "set", "set")

        def seconds(version):
            return self.ok(
                "submit", "--dataset", f"set@{version}", "--follow", "--", "stat", "-c%Y", "datasets/set/train"
            )

        first, second = seconds(1), seconds(2)
        self.assertTrue(seconds(1) == first != second)
        self.lab.stop("a")
        self.lab.restart("a")
        self.assertEqual([seconds(2), seconds(1)], [second, first])
