"""A node that runs no jobs itself, and a pool on it."""

import pathlib
import sys
import unittest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[3] / "scripts/testing"))

from lab import Failed, Lab, build, until  # noqa: E402

PATIENCE_S = 300


class PoolCase(unittest.TestCase):
    def setUp(self):
        self.lab = Lab(build("dev"))
        self.addCleanup(self.lab.close)
        self.base = self.lab.base
        (self.base / "user").mkdir()
        self.lab.environment.update(HOME=str(self.base / "user"), TMPDIR=str(self.base))

    def enter(self, context):
        self.addCleanup(context.__exit__, None, None, None)
        return context.__enter__()

    def fnode(self, *words):
        return self.lab.json("owner", *words, timeout=PATIENCE_S)

    def add(self, *words):
        return self.fnode("pool", "add", "p", "--time", "10m", "--max-nodes", "2", "--memory", "1GiB", *words)

    def refusal(self, call, *words):
        with self.assertRaises(Failed) as raised:
            call(*words)
        return str(raised.exception).split("\n", 1)[1]

    def submit(self, *words):
        return self.fnode("submit", "--no-bundle", "--project", "p", "--pool", "p", *words)

    def until(self, what, poll):
        try:
            return until(what, PATIENCE_S, poll)
        except Failed as error:
            return self.fail(f"{error}: {self.fnode('pool', 'list')}")

    def allocations(self, *states):
        """Waits until the pool has allocations in exactly these states, and returns their ids."""

        def poll():
            found = self.fnode("pool", "show", "p")["allocations"]
            return [it["state"] for it in found] == list(states) and [[it["id"] for it in found]]

        return self.until(f"allocations {states}", poll)[0]

    def completes(self, job):
        self.until("the end of the job", lambda: self.fnode("job", "explain", job)["state"] == "completed")

    def remove(self):
        self.fnode("pool", "remove", "p")
        self.until("the removal", lambda: not self.fnode("pool", "list")["pools"])
