"""Several nodes need the same files at once, over slow links. The tests count bytes, not seconds."""

import contextlib
import hashlib
import os
import pty
import re
import signal
import subprocess
import unittest
import zipfile
from concurrent.futures import ThreadPoolExecutor

import pytest

from testing.lab import Lab, files_below, until

pytestmark = pytest.mark.thorough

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
        self.ada.run("dataset", "add", "default/images", "images")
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
        return self.lab.json("f", "job", "show", job).get("fetching", {})

    def test_the_holders_send_less_than_two_copies_to_four_nodes(self):
        self.limit(10)
        before = sum(map(self.lab.network.sent_bytes, "ab"))
        self.assert_complete(self.submit(*RECEIVERS))
        self.assertLess(sum(map(self.lab.network.sent_bytes, "ab")) - before, 2 * SIZE)

    def test_all_jobs_that_wait_for_a_transfer_show_its_progress(self):
        self.lab.network.limit("c", 2, queue_ms=20)
        jobs = self.submit("c", "c")
        until(lambda: all(self.fetching(job).get("remaining_s") for job in jobs), "both jobs show it")
        for command in ["jobs"], ["job", "show", jobs[0]], ["job", "explain", jobs[0]]:
            until(lambda command=command: re.search(PROGRESS, self.lab.run("d", *command)), command)
        ours, theirs = pty.openpty()
        command, shown = self.lab.command("d", "job", "wait", jobs[0]), b""
        with subprocess.Popen(command, stdout=theirs, stderr=theirs, env={**self.lab.environment, "TERM": "xterm"}):
            os.close(theirs)
            with contextlib.suppress(OSError):
                while b"B/s" not in shown:
                    shown += os.read(ours, 4096)
            self.limit(40)
        os.close(ours)
        self.assertIn(b"fnode: the job fetches datasets/images", shown)
        self.assert_complete(jobs)

    def test_every_node_says_that_a_job_waits_for_dead_holders(self):
        self.lab.network.limit("d", 2, queue_ms=20)
        job = self.lab.json("c", "submit", self.ada.home / "job", "--node=d", "--dataset=images", "--", "true")["id"]
        self.lab.kill("a")
        self.lab.kill("b")
        self.limit(100)
        reason = "cannot reach .* files|waits for node [ab]: "
        for node in "cde":
            until(lambda node=node: re.search(reason, self.lab.run(node, "jobs")), f"a reason on {node}")
        self.lab.restart("a")
        self.lab.run("c", "job", "wait", job)

    def erase(self):
        """Removes the dataset, and returns the files with its content that are left after `gc` has reported success."""
        self.ada.run("dataset", "remove", "images@v1")

        def is_erased():
            done = self.lab.call("d", "gc")
            return done.returncode == 0 and "no node has deleted data left" in done.stdout + done.stderr

        until(is_erased, "the erasure")
        starts = {path.read_bytes()[:64] for path in (self.ada.home / "images").iterdir()}
        return [path for path in files_below(self.lab.home("c") / "blobs") if path.read_bytes()[:64] in starts]

    def test_the_transfer_of_a_stopped_job_ends_and_can_be_erased(self):
        self.lab.network.limit("c", 2, queue_ms=20)
        [job] = self.submit("c")
        until(lambda: self.fetching(job).get("bytes_done"), "the first files")
        self.ada.run("job", "stop", job)
        until(lambda: self.ada.call("job", "delete", job).returncode == 0, "the deletion")
        self.assertEqual(self.erase(), [])
        self.assertLess(self.lab.network.received_bytes("c"), SIZE)

    def test_an_erasure_is_not_complete_while_a_node_receives_the_files(self):
        self.lab.network.limit("c", 2, queue_ms=20)
        with ThreadPoolExecutor() as pool:
            pool.submit(self.lab.call, "c", "dataset", "get", "images", "--to", self.lab.base / "copy")
            until(lambda: self.lab.network.received_bytes("c") > SIZE / 8, "the first files")
            self.assertEqual(self.erase(), [])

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


CACHED = f"""
import foundations, os

@foundations.cache
def noise():
    print("computing")
    return os.urandom({SIZE})

assert len(noise()) == {SIZE}
"""


class Kinds(unittest.TestCase):
    """A job on the node a makes something, and then four new nodes need it."""

    def setUp(self):
        self.lab = Lab.of(self, network=True)
        self.variables = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(self.lab.shared), "PATH": "/usr/bin:/bin"}
        self.start("a", "b")
        self.ada = self.lab.colleague("ada", "a")

    def start(self, *nodes):
        for node in nodes:
            self.lab.start(node, variables=self.variables)
        self.lab.meet()

    def run_first(self, *argv):
        job = self.ada.json("submit", "job", "--node=a", *argv)["id"]
        self.ada.run("job", "wait", job)
        return job

    def spread(self, first, *options, shown=None):
        self.start(*RECEIVERS)
        for node in self.lab.nodes:
            self.lab.network.limit(node, 10, queue_ms=50)
        with ThreadPoolExecutor(len(RECEIVERS)) as pool:
            jobs = list(
                pool.map(lambda it: self.ada.json("job", "rerun", first, "--node", it, *options)["id"], RECEIVERS)
            )
        if shown:
            until(lambda: re.search(f"fetches {shown}: .*B/s", self.ada.run("jobs")), "the progress")
        self.ada.run("job", "wait", *jobs)
        sent, received = (
            sum(map(it, RECEIVERS)) for it in (self.lab.network.sent_bytes, self.lab.network.received_bytes)
        )
        self.assertGreater(received, len(RECEIVERS) * SIZE)
        self.assertGreater(sent, received / 2, "the receivers get most from each other")
        return "".join(self.ada.run("logs", job) for job in jobs)

    def test_a_checkpoint(self):
        self.ada.write("job/save.sh", f"test -e out/last || head -c {SIZE} /dev/urandom >out/last")
        self.spread(self.run_first("--checkpoint=out", "--", "sh", "save.sh"), "--resume", shown="its checkpoint")

    def test_a_cached_result(self):
        self.ada.write("job/cached.py", CACHED)
        self.assertNotIn("computing", self.spread(self.run_first("--", "python3", "cached.py")))

    def test_an_environment(self):
        with zipfile.ZipFile(self.lab.shared / "heavy-1-py3-none-any.whl", "w") as wheel:
            wheel.writestr("heavy/weights", os.urandom(SIZE))
            wheel.writestr("heavy-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: heavy\nVersion: 1\n")
            wheel.writestr("heavy-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
            wheel.writestr("heavy-1.dist-info/RECORD", "")
        self.ada.write("job/requirements.txt", "heavy\n")
        self.spread(self.run_first("--", "python", "-c", "import heavy"), shown="its environment")
