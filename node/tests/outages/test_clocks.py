"""A clock is wrong for a while, and is then corrected. A node comes back from an older image of its disk."""

import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from node.tests.outages.outage_case import OutageCase, until

JOB = ("--no-bundle", "--project", "p", "--cpus", "0.1", "--wait")


class Clocks(OutageCase):
    def start_with_wrong_b(self, error):
        self.start("ab", network=False)
        (self.lab.shared / "p").mkdir()
        self.restart("b", error)
        self.submit_on("b", "its entries have the wrong time", name="other")

    def restart(self, node, clock=""):
        self.lab.stop(node, "--jobs")
        self.lab.clocks[node] = clock
        self.lab.restart(node)
        self.lab.meet()

    def submit_on(self, node, text, *options, name="fit"):
        return self.lab.json(node, "submit", *JOB, "--name", name, *options, "--", "echo", text)["id"]

    def grant(self):
        """Gives bob a token and a membership, and points an alias at the first of two versions."""
        ada = self.lab.colleague("ada", "a")
        for version in "12":
            ada.write("model.txt", version)
            ada.run("model", "add", "default/m", "model.txt")
        self.lab.run("a", "model", "alias", "default/m@v1", "champion")
        self.lab.run("a", "user", "add", "bob")
        self.lab.run("a", "project", "member", "add", "vision", "bob", "--level", "read")
        token = self.lab.json("a", "token", "create", "laptop", "--user", "bob")["token"]
        # The last entry of the log has the right time.
        self.submit_on("a", "last")
        return token

    def check_changes_take_effect(self, node, token):
        self.lab.run(node, "token", "revoke", "laptop")
        self.lab.refused(node, "whoami", variables={"FNODE_TOKEN": token})
        self.lab.run(node, "project", "member", "remove", "vision", "bob")
        self.assertNotIn("bob", self.lab.run(node, "project", "member", "list", "vision"))
        self.lab.run(node, "model", "alias", "default/m@v2", "champion")
        self.assertEqual(self.lab.json(node, "model", "show", "default/m@champion")["version"]["label"], "v2")

    def test_changes_take_effect_after_a_restart(self):
        self.start_with_wrong_b("+3h")
        self.restart("b")
        token = self.grant()
        self.lab.stop("b")
        self.restart("a")
        self.check_changes_take_effect("a", token)

    def test_a_change_that_loses_against_a_concurrent_one_fails(self):
        self.start("ab", network=False)
        job = self.submit_on("a", "tagged")

        def tag(node):
            return self.lab.call(node, "job", "tag", job, f"owner={node}")

        with ThreadPoolExecutor(8) as pool:
            lost, *_ = until(lambda: [done for done in pool.map(tag, "ab" * 4) if done.returncode])
        self.assertRegex(lost.stderr, "node [ab] has changed the same thing at the same time, and its change counts")

    def test_changes_take_effect_after_a_restore(self):
        self.start_with_wrong_b("+400d")
        self.restart("b")
        token = self.grant()
        self.lab.run("a", "backup", self.lab.shared / "backup")
        for node in "ab":
            self.lab.stop(node, "--jobs")
        self.lab.run("c", "restore", self.lab.shared / "backup")
        self.lab.start("c")
        self.check_changes_take_effect("c", token)

    def test_a_clock_that_is_ahead_deletes_no_valid_token(self):
        self.start("abc", network=False)
        self.lab.run("a", "user", "add", "bob")
        token = self.lab.json("a", "token", "create", "laptop", "--user", "bob")["token"]
        brief = self.lab.json("a", "token", "create", "brief", "--ttl", "1s")["token"]
        until(lambda: self.lab.call("a", "whoami", variables={"FNODE_TOKEN": brief}).returncode)
        self.restart("b", "+400d")
        self.lab.run("b", "token", "create", "other")
        until(lambda: sorted(it["name"] for it in self.lab.json("a", "token", "list")["tokens"]) == ["laptop", "other"])
        self.assertIn("bob", self.lab.run("a", "whoami", variables={"FNODE_TOKEN": token}))

    def add_schedule(self, node):
        """Its runs append the year of their tick to a file."""
        years = self.lab.shared / "years"
        command = "sh", "-c", f"echo $FNODE_SCHEDULE_TICK | cut -c-4 >> {years}"
        self.lab.run(
            node, "schedule", "add", "*/2 * * * * *", "--name", "often", "--no-bundle", "--cpus=0.1", "--", *command
        )
        return lambda: years.read_text().split() if years.exists() else []

    def test_a_schedule_that_was_added_in_the_future_runs_once_the_clock_is_right(self):
        self.start("a", network=False)
        self.restart("a", "+800d")
        years = self.add_schedule("a")
        self.restart("a")
        until(lambda: time.strftime("%Y", time.gmtime()) in years())

    @pytest.mark.thorough
    def test_a_clock_that_is_ahead_of_the_majority_neither_stops_nor_starts_a_schedule(self):
        self.start("abc", network=False)
        self.restart("b", "+800d")
        years = self.add_schedule("b")
        until(
            lambda: len(years()) >= 3
            and "differs from that of most nodes" in (self.lab.home("b") / "daemon.log").read_text()
        )
        self.assertLess(max(map(int, years())), time.gmtime().tm_year + 2)

    def test_the_last_job_is_the_newest_if_only_the_clock_of_the_client_is_behind(self):
        self.start("a", network=False)
        first = self.submit_on("a", "first")
        self.lab.clocks["a"] = "-400d"
        second = self.submit_on("a", "second")
        self.lab.clocks.clear()
        self.assertLess(second, first)
        self.assertEqual([job["id"] for job in self.lab.json("a", "jobs")["jobs"]], [second, first])

    def test_the_last_job_is_the_newest_after_a_clock_was_ahead(self):
        self.check_order_after("+400d")

    def test_the_last_job_is_the_newest_after_a_clock_was_behind(self):
        self.check_order_after("-400d")

    def check_order_after(self, error):
        self.start_with_wrong_b(error)
        submitted = [self.submit_on(node, "wrong") for node in "ab"]
        self.restart("b")
        for node in "aba":
            submitted.append(self.submit_on(node, f"number {len(submitted)}"))
            self.check_newest(node, submitted)

    def check_newest(self, node, submitted):
        self.assertEqual(self.lab.json(node, "job", "show", "fit")["id"], submitted[-1])
        self.assertEqual(self.lab.run(node, "logs", cwd=self.lab.shared / "p"), f"number {len(submitted) - 1}\n")
        listed = self.lab.json(node, "jobs")["jobs"]
        self.assertEqual([job["id"] for job in listed[:-1]], submitted[::-1])
        self.assertLess(abs(listed[0]["ended_unix_ms"] - listed[0]["submitted_unix_ms"]), 600_000)

    def test_a_rerun_replaces_a_cached_result_from_the_future(self):
        self.start_with_wrong_b("+400d")
        first = self.submit_on("b", "result", "--cache")
        self.restart("b")
        again = self.lab.json("a", "job", "rerun", first, "--wait")["id"]
        hit = self.submit_on("a", "result", "--cache")
        self.assertIn(again, self.lab.run("a", "job", "show", hit))

    def test_a_node_from_an_older_image_gives_no_job_an_old_secret(self):
        self.start("ab", network=False)
        image = self.lab.base / "image"

        def set_secret(name, value):
            self.lab.run("a", "secret", "set", name, input=value)

        set_secret("REPLACED", "old")
        set_secret("REMOVED", "old")
        self.lab.stop("a", "--jobs")
        shutil.copytree(self.lab.home("a"), image, symlinks=True, ignore=shutil.ignore_patterns("*.sock"))
        self.restart_stopped("a")
        set_secret("REPLACED", "new")
        self.lab.run("a", "secret", "remove", "REMOVED")
        until(lambda: any(b"new" in it.read_bytes() for it in self.lab.home("b").glob("secrets/.copies/*")))
        self.submit_on("a", "b has all entries", "--node", "b")
        self.lab.stop("a", "--jobs")
        shutil.rmtree(self.lab.home("a"))
        shutil.copytree(image, self.lab.home("a"), symlinks=True)
        self.restart_stopped("a")

        for node in "ba":
            options = [*JOB, "--node", node, "--secret", "REPLACED"]
            job = self.lab.json("a", "submit", *options, "--", "sh", "-c", "echo $REPLACED | tr a-z A-Z")["id"]
            self.assertEqual(self.lab.run("a", "logs", job), "NEW\n")
        self.assertEqual(self.lab.json("a", "secret", "list")["names"], ["REPLACED"])

    def restart_stopped(self, node):
        self.lab.restart(node)
        self.lab.meet()
