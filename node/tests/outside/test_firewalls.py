"""Real nodes in network namespaces, behind nftables rules that drop new incoming connections."""

import os
import pathlib
import sys
import unittest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[3] / "scripts/testing"))

from lab import DEADLINE_S, build, until
from lab_namespaces import NamespaceLab, can_make_namespaces

SIZE = 8 << 20


@unittest.skipUnless(can_make_namespaces(), "needs root, iproute2 and nftables")
class Firewalls(unittest.TestCase):
    def setUp(self):
        self.lab = NamespaceLab(build("dev"))
        self.addCleanup(self.lab.close)

    def add(self, node, *options, firewall=False):
        self.lab.plug(node, firewall)
        self.lab.start(node, *options)

    def connections(self, node):
        return len(self.lab.spaces[node].run("ss", "-Htn", "state", "established").splitlines())

    def start_job(self, at, on):
        """The job prints the length of a secret. Later it writes a large file."""
        self.lab.run(at, "secret", "set", "WORD", input="abc")
        wait = f"until [ -e {self.lab.base}/go ]; do sleep 0.1; done"
        script = f"echo ${{#WORD}} letters; {wait}; head -c {SIZE} /dev/urandom > large.bin"
        return self.lab.json(at, "submit", "--no-bundle", "--node", on, "--secret", "WORD", "--", "sh", "-c", script)["id"]

    def assert_log_is_live(self, reader, job):
        until(
            "the live log arrives", DEADLINE_S, lambda: self.lab.json(reader, "job", "show", job)["state"] == "running"
        )
        until("the live log arrives", DEADLINE_S, lambda: "3 letters" in self.lab.run(reader, "logs", job))

    def assert_output_arrives(self, reader, job):
        (self.lab.base / "go").touch()
        until("the job ends", DEADLINE_S, lambda: self.lab.json(reader, "job", "show", job)["state"] == "completed")
        self.lab.run(reader, "job", "get", job, "--to", self.lab.base / job)
        self.assertEqual((self.lab.base / job / "large.bin").stat().st_size, SIZE)

    def test_a_node_that_did_not_say_dial_only_is_reachable_after_the_idle_time(self):
        self.add("lab")
        self.add("hidden", firewall=True)
        self.lab.meet()
        job = self.start_job("lab", "hidden")
        self.assert_log_is_live("lab", job)
        until("only the control connection is left", DEADLINE_S, lambda: self.connections("hidden") == 1)
        self.assert_log_is_live("lab", job)
        self.assert_output_arrives("lab", job)
        self.assertNotIn("for files", self.lab.run("lab", "status"))

    def test_two_hidden_nodes_survive_the_loss_of_their_relay(self):
        self.add("first")
        self.add("one", "--dial-only", firewall=True)
        self.add("two", firewall=True)
        self.lab.meet()
        job = self.start_job("one", "two")
        self.assert_log_is_live("one", job)
        self.add("second")
        self.lab.meet()
        self.lab.kill("first")
        until("the loss is noticed", DEADLINE_S, lambda: sorted(self.lab.alive("one")) == ["one", "second", "two"])
        self.assert_log_is_live("one", job)
        self.assert_output_arrives("one", job)
        self.assertEqual(len(self.lab.json("one", "job", "show", job)["attempts"]), 1)

    def test_a_large_file_enters_a_site_once(self):
        self.add("lab")
        self.lab.spaces["lab"].run("tc", "qdisc", "add", "dev", "eth0", "root", "tbf", "rate", "40mbit", "burst", "64kb", "latency", "1s")
        site = ["far1", "far2", "far3"]
        for node in site:
            self.add(node, "--label", "site=far", "--cpus", "1")
        self.lab.meet()
        bundle = self.lab.base / "bundle"
        bundle.mkdir()
        (bundle / "large.bin").write_bytes(os.urandom(SIZE))
        before = self.lab.sent_bytes("lab")
        jobs = [self.lab.json("lab", "submit", "--node", node, bundle, "--", "test", "-s", "large.bin")["id"] for node in site]
        for job in jobs:
            until(
                "the job ends",
                DEADLINE_S,
                lambda job=job: self.lab.json("lab", "job", "show", job)["state"] == "completed",
            )
        self.assertAlmostEqual((self.lab.sent_bytes("lab") - before) / SIZE, 1.2, delta=0.2)
