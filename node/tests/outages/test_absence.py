"""A machine that was away harms nobody when it returns."""

import pytest
from node.tests.outages.outage_case import OutageCase, until


class Absence(OutageCase):
    @pytest.mark.thorough
    def test_a_machine_that_booted_without_a_network_ends_nothing(self):
        self.start(lost_after="1s")
        self.train_on_b(once=["--on-lost", "fail"])
        self.lab.run("a", "pause")
        self.submit("fragile", script='[ "$FNODE_NODE" != a ] && sleep 9999; exit 3')
        until(lambda: self.job("fragile")["state"] == "running")
        self.lab.run("a", "resume")
        self.submit("ranks", "--nodes", "2", "--node", "b", "--node", "c", script="sleep 9999; true")
        until(lambda: len(self.copies("ranks")) == 2 and self.job("ranks")["state"] == "running")
        before = {name: self.copies(name) for name in ("once", "ranks", "fragile")}
        with self.unplugged("a"):
            self.lab.kill("a")
            self.lab.restart("a")
            until(lambda: any(it.get("ending") for it in self.job("fragile")["attempts"]), "the copy fails")
            self.assert_unchanged(before, 13)
            self.assertIn("fnode node remove", self.job("once")["reason"])
        self.assert_unchanged(before, 5)
        self.assertEqual({self.job(name)["state"] for name in before}, {"running"})

    def test_one_of_two_replaces_no_result_and_gives_up_only_a_removed_node(self):
        self.start("ab", lost_after="1s")
        self.train_on_b(once=["--on-lost", "fail"], train=[])
        before = {"once": self.copies("once")}
        with self.unplugged("a"):
            until(lambda: len(self.copies("train")) == 2)
            for node in "ba":
                (self.lab.shared / f"train-ends-on-{node}").touch()
                until(lambda node=node: self.job("train", node)["state"] == "completed")
            self.assert_unchanged(before, 3)
        until(lambda: self.job("train")["node"]["name"] == "b")
        self.assert_unchanged(before, 3)
        self.lab.run("a", "job", "get", "train", "--to", self.lab.base / "got")
        self.assertEqual((self.lab.base / "got/model").read_text(), "b\n")

        self.lab.network.set_cable("b", False)
        self.lab.kill("b")
        until(lambda: "fnode node remove" in self.job("once").get("reason", ""))
        self.lab.run("a", "node", "remove", "b", "--yes", "--force")
        until(lambda: self.job("once")["state"] == "failed")

    @pytest.mark.thorough
    def test_a_tick_that_fails_on_one_side_goes_on_on_the_other(self):
        self.start("ab", lost_after="1s")
        script = '[ "$FNODE_NODE" = b ] && sleep 9999; exit 3'
        options = ["--name", "tick", "--no-bundle", "--cpus", "0.1", "--overlap", "skip"]
        self.lab.run("a", "schedule", "add", "0 0 1 1 *", *options, "--", "sh", "-c", script, "tick")
        until(lambda: "tick" in self.lab.run("b", "schedule", "list"))

        def states():
            return {row.get("state") for row in self.lab.json("a", "schedule", "show", "tick")["history"]}

        with self.unplugged("a"):
            until(lambda: all(self.lab.alive(node) == [node] for node in "ab"))
            for node in "ab":
                self.lab.run(node, "schedule", "edit", "tick", "--pattern", "*/3 * * * * *")
            until(lambda: "failed" in states() and self.copies("tick"))
            self.lab.run("a", "schedule", "pause", "tick")
        until(lambda: {"failed", "running"} <= states())
        self.assert_unchanged({"tick": {it for it in self.copies("tick") if it[0] == "b"}}, 3)
        self.assertTrue(self.copies("tick"))
