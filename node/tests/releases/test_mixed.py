"""A cluster of the real program of the last release is upgraded node by node, while it works."""

import itertools
import os
import subprocess
import unittest

import pytest

from node.tests.releases.nodes import RELEASES, ROOT, Nodes, current_program, until


@pytest.mark.thorough
class Upgrade(unittest.TestCase):
    def setUp(self):
        self.nodes = Nodes(current_program())
        self.addCleanup(self.nodes.close)
        released = subprocess.check_output([ROOT / "scripts/build-older", RELEASES[-1]], text=True).strip()
        for node in "abc":
            self.nodes.programs[node] = released
            self.nodes.start(node)
        self.nodes.meet()

    def upgrade(self, node):
        self.nodes.run(node, "shutdown")
        del self.nodes.programs[node]
        self.nodes.restart(node)
        self.nodes.meet()

    def fetched(self, node, job, name):
        self.nodes.reached(node, job, "completed")
        self.nodes.run(node, "job", "get", job, "--to", self.nodes.base / f"{job}-{node}")
        return (self.nodes.base / f"{job}-{node}" / name).read_text()

    def test_nothing_is_lost_and_new_work_waits_for_upgraded_nodes(self):
        nodes, gate = self.nodes, self.nodes.shared / "gate"
        nodes.run("b", "secret", "set", "KEY", input="made-up")
        script = f"echo start; until [ -e {gate} ]; do sleep 0.05; done; echo end | tee result.txt"
        running = nodes.submit("a", script, "--node", "b")
        queued = nodes.submit("b", "echo $KEY > key.txt", "--secret", "KEY", "--after", running)
        nodes.reached("a", running, "running")

        self.upgrade("a")
        content = os.urandom(1 << 20).hex()
        nodes.write("large", content)
        nodes.environment["RATE"] = "0.5"
        of_old = nodes.submit("c", "cp large copy", "--node", "a")
        self.assertTrue(self.fetched("c", of_old, "copy") == content)
        anywhere = nodes.submit("a", "echo $FNODE_NODE $RATE > where.txt", "--array", "1-6")
        for index in range(1, 7):
            self.assertEqual(self.fetched("b", f"{anywhere}/{index}", "where.txt"), "a 0.5\n")
        waiting = nodes.submit("a", "echo $FNODE_NODE $RATE > where.txt", "--node", "c")
        until(lambda: "upgrade" in nodes.run("a", "job", "explain", waiting), "the job says why it waits")

        self.upgrade("b")
        self.upgrade("c")
        gate.touch()
        for node in "abc":
            self.assertEqual(self.fetched(node, running, "result.txt"), "end\n")
            self.assertEqual(len(nodes.reached(node, running, "completed")["attempts"]), 1)
            self.assertEqual(nodes.run(node, "logs", running), "start\nend\n")
            self.assertEqual(self.fetched(node, queued, "key.txt"), "made-up\n")
            self.assertEqual(self.fetched(node, waiting, "where.txt"), "c 0.5\n")

    def test_old_and_new_work_keep_one_quota_together(self):
        nodes, ledger = self.nodes, self.nodes.shared / "ledger"
        script = f"echo 1 >> {ledger}; sleep 2; echo -1 >> {ledger}"
        options = "--array", "1-4", "--cpus", "0.05", "--project", "limited"
        nodes.reached("a", nodes.submit("a", "true", "--project", "limited"), "completed")
        nodes.run("a", "project", "quota", "limited", "--cpus", "0.1")
        self.upgrade("a")
        ledger.write_text("")
        old = nodes.submit("c", script, *options)
        until(lambda: ledger.read_text(), "the old work has begun")
        for job in nodes.submit("a", script, *options), old:
            nodes.reached("a", job, "completed")
        changes = list(map(int, ledger.read_text().split()))
        self.assertEqual((len(changes), max(itertools.accumulate(changes))), (16, 2))
