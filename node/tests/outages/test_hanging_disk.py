"""One of three disks stops answering under a full queue, and a node is removed under its job."""

import subprocess
import unittest

from testing.lab import Lab, until


class Troubles(unittest.TestCase):
    def test_the_others_take_over_from_a_hanging_disk_and_each_job_runs_once(self):
        lab = Lab.of(self, disks=True)
        for node in "abc":
            lab.start(node, "--cpus", "1", variables={"FNODE_LOST_AFTER": "20s"})
        lab.meet()
        gate, starts = lab.shared / "gate", lab.shared / "starts"
        script = f"echo $FNODE_ARRAY_INDEX >> {starts}; until [ -e {gate} ]; do sleep 0.1; done"
        lab.run("b", "pause")
        lab.run("b", "submit", "--no-bundle", "--name", "many", "--array", "1-12", "--", "sh", "-c", script)
        until(lambda: starts.exists() and len(starts.read_text().split()) == 2)
        lab.run("b", "resume")
        until(lambda: len(starts.read_text().split()) == 3)
        subprocess.run(["fsfreeze", "--freeze", lab.disk("b")], check=True)
        try:
            gate.touch()
            until(lambda: "disk does not answer" in lab.call("a", "status").stdout)
            lab.run("a", "wait", "many")
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", lab.disk("b")], check=True)
        lab.meet()
        lab.run("b", "wait", "many")
        numbers = [int(it) for it in starts.read_text().split()]
        # Only the job that was running on b, and could store no result there, has run again.
        self.assertEqual(sorted(numbers), sorted([*range(1, 13), numbers[2]]))

    def test_a_removed_node_ends_its_job_whose_hours_stay(self):
        lab = Lab.of(self)
        for node in "ab":
            lab.start(node, "--cpus", "1")
        lab.meet()
        lab.run("a", "pause")
        mark = lab.shared / "pid"
        lab.run("a", "submit", "--no-bundle", "--", "sh", "-c", f"echo $$ > {mark}; exec sleep 600")
        before = until(lambda: mark.exists() and mark.read_text() and lab.json("a", "usage")["total"]["cpu_hours"])
        lab.run("a", "node", "remove", "b", "--keep-jobs", "--yes")
        until(lambda: int(mark.read_text()) not in lab.processes("b"))
        until(lambda: lab.json("a", "jobs")["jobs"][0]["state"] == "queued")
        until(lambda: lab.json("a", "usage")["total"]["cpu_hours"] >= before)
