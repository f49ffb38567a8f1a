"""Several nodes need the same files at once, over slow links. The tests count bytes, not seconds."""

import contextlib
import hashlib
import os
import pathlib
import pty
import re
import signal
import subprocess
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[3] / "scripts/testing"))

from lab import Lab, until

SIZE = 12 << 20
RECEIVERS = ["c", "d", "e", "f"]
PROGRESS = r"fetches datasets/images: .*B of 12.0 MiB, .*B/s, .*s left"


class Chains(unittest.TestCase):
    def setUp(self):
        """The nodes a and b have a dataset. One half is a large file, and the other one small files."""
        self.lab = lab = Lab.of(self, network=True)
        lab.start("a")
        lab.start("b")
        lab.meet()
        self.ada = lab.colleague("ada", "a")
        self.ada.write("job/sum.sh", "cat datasets/images/* | sha256sum")
        contents = [os.urandom(size) for size in [SIZE // 2] + [SIZE // 512] * 256]
        for number, content in enumerate(contents):
            self.ada.write(f"images/{number:03}", "").write_bytes(content)
        self.sum = hashlib.sha256(b"".join(contents)).hexdigest()
        self.ada.run("dataset", "add", "images", "images")
        for node in RECEIVERS:
            lab.start(node, "--cpus", "2")
        lab.meet()

    def limit(self, mbit):
        for node in self.lab.nodes:
            self.lab.network.limit(node, mbit)

    def submit(self, *nodes):
        def one(node):
            return self.ada.json("submit", "job", "--node", node, "--dataset", "images", "--", "sh", "sum.sh")["id"]

        with ThreadPoolExecutor(len(nodes)) as pool:
            return list(pool.map(one, nodes))

    def assert_complete(self, jobs):
        self.ada.run("job", "wait", *jobs)
        for job in jobs:
            self.assertIn(self.sum, self.ada.run("logs", job))

    def fetching(self, job):
        return self.ada.json("job", "show", job).get("fetching", {})

    def test_the_holders_send_less_than_two_copies_to_four_nodes(self):
        self.limit(10)
        before = sum(map(self.lab.network.sent_bytes, "ab"))
        self.assert_complete(self.submit(*RECEIVERS))
        self.assertLess(sum(map(self.lab.network.sent_bytes, "ab")) - before, 2 * SIZE)

    def test_all_jobs_that_wait_for_a_transfer_show_its_progress(self):
        self.lab.network.limit("c", 2)
        jobs = self.submit("c", "c")
        until(lambda: all(self.fetching(job).get("remaining_s") for job in jobs), "both jobs show it")
        for command in ["jobs"], ["job", "show", jobs[0]], ["job", "explain", jobs[0]]:
            until(lambda command=command: re.search(PROGRESS, self.ada.run(*command)), command)
        ours, theirs = pty.openpty()
        command, shown = self.lab.command("a", "job", "wait", jobs[0]), b""
        with subprocess.Popen(command, stdout=theirs, stderr=theirs, env={**self.lab.environment, "TERM": "xterm"}):
            os.close(theirs)
            with contextlib.suppress(OSError):
                while b"B/s" not in shown:
                    shown += os.read(ours, 4096)
            self.limit(40)
        os.close(ours)
        self.assertIn(b"fnode: the job fetches datasets/images", shown)
        self.assert_complete(jobs)

    def test_nobody_waits_for_a_slow_a_frozen_or_a_killed_node(self):
        self.limit(8)
        self.lab.network.limit("c", 1)
        jobs = []
        for node in RECEIVERS:
            jobs += self.submit(node)
            until(lambda job=jobs[-1]: self.fetching(job), f"{node} fetches")
        self.lab.kill("d")
        os.kill(self.lab.api("e")["pid"], signal.SIGSTOP)
        self.assert_complete(jobs[3:])
        self.assertLess(self.lab.network.received_bytes("c"), SIZE)
        self.lab.kill("e")
        self.limit(100)
        self.assert_complete(jobs[:1])
