"""Both sides of a partition take the same names and numbers."""

import pytest
from node.tests.outages.outage_case import OutageCase, until


class Names(OutageCase):
    def test_a_pinned_version_keeps_its_files_and_a_shared_name_is_reported(self):
        self.start("ab")
        users = {node: self.lab.colleague(f"user-{node}", node) for node in "ab"}
        bob = users["b"]
        pinned = ["--cpus", "0.1", "--dataset", "data@v1"]
        served = self.lab.shared / "served"
        with self.unplugged("a"):
            until(lambda: all(self.lab.alive(node) == [node] for node in "ab"))
            for node, user in users.items():
                user.write("rows", f"rows of {node}\n")
                user.run("dataset", "add", "default/data", "rows")
                user.run(
                    "schedule",
                    "add",
                    "@yearly",
                    "--name",
                    "night",
                    "--no-bundle",
                    *pinned,
                    "--",
                    "cat",
                    "datasets/data/rows",
                )
                user.write(
                    "app/serve.sh",
                    f"cat datasets/data/rows > {served}$ROUND; exec python3 -m http.server -b 127.0.0.1 $PORT",
                )
                user.run("service", "start", "web", "app", *pinned, "--", "sh", "serve.sh")
            bob.run("workspace", "start", "notes", "--print", *pinned)
        for user in users.values():
            for noun, name in ("dataset", "data"), ("schedule", "night"), ("service", "web"):
                until(lambda user=user, noun=noun: "during an outage" in user.run(noun, "list"))
                self.assertIn("during an outage", user.run(noun, "show", name))

        bob.run("schedule", "edit", "night", "--cpus", "0.2")
        self.assertIn("rows of b", bob.run("schedule", "run", "night", "--follow"))
        bob.run("service", "update", "web", "--env", "ROUND=2")
        until(served.with_name("served2").exists)
        self.assertEqual(served.with_name("served2").read_text(), "rows of b\n")
        self.assertNotIn("during an outage", bob.run("schedule", "list") + bob.run("service", "list"))
        label = bob.json("dataset", "show", "data")["version"]["label"]
        self.assertRegex(label, r"v1-\w{4}")
        self.assertEqual(bob.json("workspace", "show", "notes")["request"]["inputs"][0]["reference"], f"data@{label}")

    @pytest.mark.thorough
    def test_a_job_gets_its_own_version_by_the_label_that_it_was_told(self):
        self.start("ab")
        script = f"""until [ -e "$1/add" ]; do sleep 0.2; done; echo own > w
            {self.lab.program} model add net w; touch "$1/added"
            until [ -e "$1/healed" ]; do sleep 0.2; done
            {self.lab.program} model get net@v1 --to "$1/got" """
        job = self.submit("fit", "--node", "b", script=script)
        until(lambda: self.job("fit")["state"] == "running")
        ada = self.lab.colleague("ada", "a")
        with self.unplugged("b"):
            until(lambda: all(self.lab.alive(node) == [node] for node in "ab"))
            ada.write("w", "other\n")
            ada.run("model", "add", "p/net", "w")
            (self.lab.shared / "add").touch()
            until((self.lab.shared / "added").exists)
        until(lambda: "during an outage" in self.lab.run("b", "model", "list"))
        (self.lab.shared / "healed").touch()
        self.lab.run("b", "wait", job)
        self.assertEqual((self.lab.shared / "got/w").read_text(), "own\n")

    @pytest.mark.thorough
    def test_a_copy_that_is_still_running_on_its_return_takes_no_alias(self):
        self.start(lost_after="5s")
        script = """until [ -e "$1/go-$FNODE_NODE" ]; do sleep 0.2; done; echo $FNODE_NODE > w
            python3 -c 'from foundations import models; models.set_alias(models.add("net", "w"), "best")'
            [ $FNODE_NODE != b ] || { touch "$1/added"; sleep 999; }"""
        for node in "ac":
            self.lab.run(node, "pause")
            (self.lab.shared / f"go-{node}").touch()
        self.submit("fit", script=script)
        until(lambda: self.job("fit")["state"] == "running")
        self.lab.run("a", "resume")
        with self.unplugged("b"):
            self.lab.run("a", "wait", "fit")
            (self.lab.shared / "go-b").touch()
            until((self.lab.shared / "added").exists)
        until(lambda: "does not count" in self.lab.run("a", "model", "show", "p/net"))
        self.lab.run("a", "model", "get", "p/net@best", "--to", self.lab.shared / "got")
        self.assertEqual((self.lab.shared / "got/w").read_text(), "a\n")
