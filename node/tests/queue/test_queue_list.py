"""`fnode queue` on real nodes with emulated GPUs. The jobs themselves say which GPUs they have, and when they start."""

import unittest


from node.tests.sdk import cases
from node.tests.gpus import gpu_machine
from testing.lab import until

HOUR_MS = 3_600_000


@unittest.skipUnless(gpu_machine.is_possible(), "it needs a C compiler and user namespaces")
class QueueList(cases.Nodes):
    def setUp(self):
        super().setUp()
        self.machine = gpu_machine.GpuMachine(self.path("machine"))
        for number in range(4):
            self.machine.nvidia(f"GPU-{number}", bus=number + 1)
        self.lab.start("rig", desk=True, prefix=self.machine.command())
        self.lab.start("one", "--gpus", "0")
        until(lambda: len(self.queue()["gpus"]) == 4)

    def submit(self, user, name, *options, project="paper"):
        """The job adds its name and its GPUs to the file `starts`, and runs until it is stopped."""
        script = f'echo {name} "$CUDA_VISIBLE_DEVICES" >> {self.shared("starts")}; exec sleep 3600'
        words = "submit", "--no-bundle", "--project", project, "--name", name, "--cpus", "0.1", *options
        return self.lab.json("one", *words, "--", "sh", "-c", script, variables={"FNODE_USER": user})["id"]

    def starts(self):
        """The numbers of the GPUs of each job that has started, in the order of the starts."""
        path = self.lab.shared / "starts"
        lines = [line.split() for line in path.read_text().splitlines()] if path.exists() else []
        return {name: sorted(int(gpu[-1]) for gpu in gpus.split(",")) for name, gpus in lines}

    def queue(self, *options, node="one", **more):
        return self.lab.json(node, "queue", *options, **more)

    def runs(self, count):
        until(lambda: sum(bool(it["started_unix_ms"]) for it in self.queue()["running"]) == len(self.starts()) == count)

    def test_all_nodes_name_the_holders_and_the_order_in_which_jobs_then_start(self):
        train = self.submit("eve", "train", "--gpus", "3", "--timeout", "7d")
        self.runs(1)
        probe = self.submit("ada", "probe", "--gpus", "1", "--timeout", "1h")
        self.runs(2)
        self.submit("eve", "ablation", "--gpus", "1", "--array", "1-5000", "--timeout", "1h")
        self.submit("bob", "baseline", "--gpus", "1", "--timeout", "3h")
        self.submit("bob", "giant", "--gpus", "8")
        for node in ("one", "rig"):
            until(lambda node=node: self.queue(node=node)["waiting_count"] == 5002)
            queue = self.queue(node=node)
            self.assertEqual({it["job"]["name"]: it["gpus"] for it in queue["running"]}, self.starts())
            self.assertEqual(
                [(it["job"]["user"], it["end"]["is_bound"]) for it in queue["running"]], [("eve", True), ("ada", True)]
            )
            waiting = [(it["turn"], it["job"]["name"], it["count"]) for it in queue["waiting"]]
            self.assertEqual(waiting, [(1, "baseline", 1), (2, "ablation", 5000), (None, "giant", 1)])
            self.assertEqual(
                [it["start"] and round(it["start"]["in_ms"] / HOUR_MS) for it in queue["waiting"]], [1, 4, None]
            )

        self.assertEqual([it["turn"] for it in self.queue("--user", "eve")["waiting"]], [2])
        self.assertEqual(self.queue("--limit", "1")["more"], 2)
        self.assertIn("no running or waiting job matches", self.fnode("queue", "--user", "nobody"))
        text = self.fnode("queue")
        self.assertRegex(text, r"eve +train +3 GPUs on rig:[-,\d]+ +\d+[sm] +at most 7d0\dh")
        self.assertRegex(
            text, r"2 +\S+ +eve +ablation \(5000 jobs\) +1 GPU +\d+[sm] +in about 4h +waits for rig: 0 GPUs free"
        )
        self.assertRegex(self.fnode("job", "explain", "ablation"), r"turn +2\nstarts +in about 4h")
        self.assertEqual(self.fnode("node", "show", "rig").count("leased to eve's job train"), 3)
        for command in ("status", "jobs"):
            self.assertRegex(self.fnode(command), r"train +running +rig +eve ")

        self.fnode("stop", probe)
        self.runs_after_stop("baseline")
        self.fnode("stop", train)
        self.runs_after_stop("ablation")
        until(lambda: "ablation (3 jobs)" in self.fnode("queue"))
        # The list has asked the node, whose advert follows a moment later.
        until(lambda: "it waits for free resources" in self.fnode("job", "explain", "ablation"))

    def runs_after_stop(self, name):
        until(lambda: name in self.starts())
        self.assertEqual(list(self.starts())[-1], name)

    def test_a_closed_project_holds_gpus_and_places_without_its_details(self):
        for user in ("eve", "bob"):
            self.fnode("user", "add", user)
        self.fnode("project", "member", "add", "secret", "eve")
        self.submit("eve", "hidden", "--gpus", "4", project="secret")
        self.runs(1)
        self.submit("eve", "also-hidden", "--gpus", "4", project="secret")
        self.submit("bob", "open", "--gpus", "1")
        bob = {"variables": {"FNODE_TOKEN": self.lab.json("one", "token", "create", "bob", "--user", "bob")["token"]}}
        queue = self.queue(**bob)
        self.assertEqual([it["gpus"] for it in queue["running"]], [[0, 1, 2, 3]])
        self.assertEqual([(it["turn"], it["job"]["name"]) for it in queue["waiting"]], [(1, "open"), (2, "")])
        for words in (["queue"], ["queue", "--json"], ["node", "show", "rig"]):
            self.assertNotRegex(self.lab.run("one", *words, **bob), r"hidden|secret|\beve\b")
        for options in (["--user", "eve"], ["--project", "secret"]):
            queue = self.queue(*options, **bob)
            self.assertEqual((queue["running"], queue["waiting"], queue["more"]), ([], [], 0))

    def test_the_usage_has_the_utilisation_of_a_job_that_still_runs(self):
        for number in range(4):
            self.machine.change(f"GPU-{number}", percent=45)
        self.submit("eve", "train", "--gpus", "1")
        self.assertAlmostEqual(until(lambda: self.lab.json("one", "usage")["total"]["gpu_used"]), 0.45)

    def reason(self, name, node):
        return next(it["reason"] for it in self.queue(node=node)["waiting"] if it["job"]["name"] == name)

    def test_a_job_passes_one_that_waits_for_the_quota_with_the_timeout_that_it_is_told(self):
        self.fnode("project", "quota", "paper", "--gpus", "3")
        self.submit("eve", "train", "--gpus", "1", "--timeout", "2h")
        self.runs(1)
        self.submit("ada", "big", "--gpus", "3")
        small = self.submit("cy", "small", "--gpus", "1", "--timeout", "3h")
        kept = "the rest of the quota of project paper is kept for ada's job big"
        for node in ("one", "rig"):
            until(
                lambda node=node: small in self.lab.run(node, "queue", "--json")
                and self.reason("small", node) == f"waits: {kept}"
            )
            why = self.lab.json(node, "job", "explain", small)
            self.assertEqual((why["summary"], why["quota"]), (f"it waits because {kept}", kept))
        self.fnode(*why["help"].split(": fnode ")[1].split())
        self.runs(2)
        self.assertEqual(list(self.starts()), ["train", "small"])

        self.assertIn(
            "too small for 1 of the waiting", self.lab.json("one", "project", "quota", "paper", "--gpus", "2")["done"]
        )
        until(
            lambda: self.reason("big", "rig")
            == "it cannot start, because the quota of project paper for GPUs is 2, and this needs 3"
        )

    def test_a_job_starts_before_a_booking_with_the_timeout_that_it_is_told(self):
        self.fnode("booking", "add", "fans", "--maintenance", "--all-nodes", "--from", "+2h", "--for", "1h")
        until(lambda: self.queue(node="rig")["bookings"])
        self.assertRegex(self.fnode("status"), r"booked for maintenance from .* until ")
        train = self.submit("eve", "train", "--gpus", "1")
        remedy, command = self.lab.json("one", "job", "explain", train)["help"].split(": fnode ")
        self.assertEqual(remedy, "it can start now if it ends before the booking")
        self.fnode(*command.split())
        self.runs(1)

    def test_reserved_gpus_name_their_job_and_are_not_free(self):
        self.submit("eve", "train", "--gpus", "1", "--timeout", "7d")
        self.runs(1)
        self.submit("bob", "whole-node", "--gpus", "4")
        small = "submit", "--no-bundle", "--project", "paper", "--name", "small", "--gpus", "1", "--array", "1-5000"
        self.lab.run("one", *small, "--", "sleep", "0.5", variables={"FNODE_USER": "cy"})
        until(lambda: [gpu["state"] for gpu in self.queue()["gpus"]].count("reserved") == 3)
        until(lambda: self.queue()["waiting"][0]["start"]["is_bound"])
        large, small = self.queue()["waiting"]
        self.assertEqual((large["job"]["name"], small["start"]), ("whole-node", None))
        self.assertEqual(round(large["start"]["in_ms"] / HOUR_MS), 7 * 24)
        self.assertIn("3 GPUs are reserved for bob's job whole-node", self.fnode("job", "explain", "small"))
        self.assertIn("0/4, 3 reserved", self.fnode("status"))
        self.assertEqual(self.fnode("node", "show", "rig").count("reserved for bob's job whole-node"), 3)
        self.assertEqual(list(self.starts()), ["train"])
