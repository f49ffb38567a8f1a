"""An outage costs no work."""

import subprocess

import pytest
from node.tests.outages.outage_case import OutageCase, until
from testing import tiers


class ShortOutages(OutageCase):
    def check(self, *outages):
        self.start()
        patient = ["--lost-after", "5m"]
        self.train_on_b(plain=patient, tied=["--node", "b"], shell=["--on-lost", "fail"])
        self.submit("ranks", "--nodes", "2", "--node", "a", "--node", "b", *patient, script="sleep 9999; true")
        until(lambda: len(self.copies("ranks")) == 2 and self.job("ranks", "c")["state"] == "running")
        before = {name: self.copies(name) for name in ("plain", "tied", "shell", "ranks")}
        for nodes in outages:
            with self.unplugged(*nodes):
                until(lambda last=nodes[-1]: self.lab.alive(last) == [last] and last not in self.lab.alive("a"))
                self.assert_unchanged(before, 3)
                until(lambda: "b" not in self.lab.alive("c"))
                following = "if it does not return by" if nodes == "b" else "this node reaches fewer than half"
                self.assertRegex(self.job("plain", "c")["reason"], f"b cannot be reached since .*; {following}")
                self.lab.run(
                    nodes[-1], "submit", "--no-bundle", "--project", "p", "--cpus", "0.1", "--wait", "--", "true"
                )
            self.assert_unchanged(before, 3)
        self.assertEqual({name: len(self.job(name)["attempts"]) for name in before}, dict.fromkeys(before, 1))

    def test_no_process_is_ended_or_doubled(self):
        self.check("c", "b", *["abc"] * tiers.IS_THOROUGH)


class LongOutages(OutageCase):
    @pytest.mark.thorough
    def test_the_original_survives_its_copies_with_its_checkpoint_log_and_outputs(self):
        self.start()
        names = "resumed", "finished", "fragile"
        self.train_on_b(**dict.fromkeys(names, ["--lost-after", "1s"]))
        before = {name: self.copies(name) for name in names}
        for node in "ac":
            (self.lab.shared / f"fragile-fails-on-{node}").touch()
        command = self.lab.command("a", "logs", "--follow", "finished")
        follower = subprocess.Popen(command, env=self.lab.environment, stdout=subprocess.PIPE, text=True)
        self.addCleanup(follower.kill)
        with self.unplugged("b"):
            until(lambda: self.job("resumed").get("checkpoint", {}).get("attempt") == "1.2", "the copy saves")
            until(lambda: "its replacement has failed" in self.job("fragile").get("reason", ""))
            until(lambda: len(self.copies("finished")) == 2)
        until(lambda: {name: self.copies(name) for name in names} == before, "only the originals run")
        until(lambda: all(self.job(name)["attempts"][1].get("is_superseded") for name in names))
        self.assertEqual({(self.job(it)["state"], self.job(it)["node"]["name"]) for it in names}, {("running", "b")})

        (self.lab.shared / "finished-ends-on-b").touch()
        self.lab.run("a", "wait", "finished")
        self.lab.run("a", "job", "get", "finished", "--to", self.lab.base / "got")
        self.assertEqual((self.lab.base / "got/model").read_text(), "b\n")
        log = [line for line in self.lab.run("a", "logs", "finished").splitlines() if not line.startswith("fnode: ")]
        self.assertEqual(log, [f"b {step + 1}" for step in range(len(log))])
        self.assertEqual([line for line in follower.communicate()[0].splitlines() if line.startswith("b ")], log)

        self.lab.run("a", "stop", "resumed")
        until(lambda: self.job("resumed")["state"] == "stopped")
        self.assertEqual(self.job("resumed")["checkpoint"]["attempt"], "1.1")
        again = self.lab.json("a", "job", "rerun", "resumed", "--resume")["id"]
        until(lambda: "continues from" in self.lab.run("a", "logs", again))
        self.assertIn("continues from b ", self.lab.run("a", "logs", again))


class EqualHalves(OutageCase):
    def test_a_failure_in_one_half_does_not_end_the_copy_in_the_other(self):
        self.start("ab")
        (self.lab.shared / "train-fails-on-b").touch()
        for node in "ab":
            self.lab.run(node, "pause")
        self.submit("train")
        with self.unplugged("b"):
            until(lambda: all(self.lab.alive(node) == [node] for node in "ab"))
            for node in "ab":
                self.lab.run(node, "resume")
            until(
                lambda: "it has failed here" in self.job("train", "b").get("reason", "") and self.has_steps("train", 2)
            )
            before = {"train": self.copies("train")}
        until(lambda: any(attempt.get("is_superseded") for attempt in self.job("train")["attempts"]))
        self.assert_unchanged(before, 2)
