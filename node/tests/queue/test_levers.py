"""The levers of an administrator on real nodes: as an admin, as the owner of a job, and as somebody else."""

import datetime
import json
import os
import time
import unittest

import pytest

from node.tests.sdk import cases
from node.tests.gpus import gpu_machine
from testing.lab import until

import foundations

ADMIN = None
HOUR_MS = 3_600_000


class Levers(cases.Nodes):
    """The account of the tests is the admin. Ada and Bob use tokens."""

    def start(self, *options, **more):
        self.write(".fnodeignore", "home\n")
        self.lab.start("one", *options, **more)
        self.tokens = {ADMIN: None}
        for name in ("ada", "bob"):
            self.fnode("user", "add", name)
            self.tokens[name] = self.json(ADMIN, "token", "create", name, "--user", name)["token"]

    def call(self, who, *arguments, node="one", **variables):
        return self.lab.call(node, *arguments, variables={"FNODE_TOKEN": self.tokens[who], "TZ": "UTC", **variables})

    def do(self, who, *arguments, **more):
        done = self.call(who, *arguments, **more)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def json(self, who, *arguments, **more):
        return json.loads(self.do(who, "--json", *arguments, **more))

    def refuses(self, cause, who, *arguments, **more):
        done = self.call(who, *arguments, **more)
        self.assertNotEqual(done.returncode, 0, done.stdout)
        self.assertIn(cause, done.stderr)

    def submit(self, who, *options, script="true", project="p", **more):
        command = ("--", "sh", "-c", f"cd {self.shared()}; {script}")
        return self.json(who, "submit", "--no-bundle", "--project", project, *options, *command, **more)["id"]

    def running(self, who, *options, **more):
        """A job that runs until the file `go` exists."""
        job = self.submit(who, *options, script="until test -e go; do sleep 0.05; done", **more)
        self.reaches("running", job)
        return job

    def sweep(self, who, name, *options, method="grid", trials=4):
        """A sweep in which trial N writes the file NAME-N, and ends when `go` or NAME-N-go exists."""
        mark = f"{name}-$FNODE_TRIAL"
        script = f"cd {self.shared()}; touch {mark}; until test -e go -o -e {mark}-go; do sleep 0.05; done"
        search = {
            "method": method,
            "metric": {"name": "loss", "goal": "minimize"},
            "max_trials": trials,
            "parameters": {"x": list(range(trials))},
        }
        self.write("sweep.json", json.dumps({**search, "command": ["sh", "-c", script, "${x}"]}))
        arguments = ("sweep", "start", "sweep.json", "--name", name, "--project", "p", "--cpus", "0.1", *options)
        return self.json(who, *arguments)["id"]

    def job(self, job):
        return self.json(ADMIN, "job", "show", job)

    def reaches(self, state, job):
        return until(lambda: (shown := self.job(job))["state"] == state and shown, f"{job} is {state}")

    def go(self):
        self.write(self.shared("go"), "")

    def audited(self, action):
        """The user, the status and the target of the entries with this action, the oldest first."""
        entries = self.json(ADMIN, "audit")["entries"]
        return [(it["user"], it["status"], it["target"]) for it in reversed(entries) if it["action"] == action]

    def check_audit(self, action, refused_user, words):
        entries = self.audited(action)
        self.assertIn((refused_user, 403), [entry[:2] for entry in entries])
        self.assertTrue(any(status == 200 and words in target for _, status, target in entries), entries)


@pytest.mark.thorough
class RunTimes(Levers):
    @pytest.mark.gate
    def test_jobs_get_the_default_and_only_an_admin_goes_beyond_the_maximum(self):
        self.start("--cpus", "2")
        before = self.running("ada", "--cpus", "0.1")
        self.refuses("only an admin", "ada", "policy", "set", "--max-timeout", "9d")
        self.do(ADMIN, "policy", "set", "--default-timeout", "1s", "--max-timeout", "2h", "--half-life", "7d")
        self.assertEqual(
            self.json("bob", "policy", "show"), {"default_timeout_s": 1, "max_timeout_s": 7200, "half_life_s": 604800}
        )
        self.assertEqual(
            self.reaches("failed", self.submit("ada", script="sleep 600"))["ending"]["reason"], "timed_out"
        )
        self.assertEqual((self.job(before)["state"], self.job(before)["timeout_s"]), ("running", 0))
        self.assertIn(
            "may run for 1s", self.call("ada", "submit", "--no-bundle", "--project", "p", "--", "true").stderr
        )
        self.refuses("maximum of this cluster, 2h", "ada", "submit", "--no-bundle", "--timeout", "121m", "--", "true")
        job = self.running("ada", "--cpus", "0.1", "--timeout", "2h")
        for longer in ("3h", "none"):
            self.refuses("ask an admin", "ada", "job", "edit", job, "--timeout", longer)
        self.do(ADMIN, "job", "edit", job, "--timeout", "5d")
        self.do("ada", "job", "edit", job, "--timeout", "4d")
        self.assertEqual(self.job(job)["timeout_s"], 4 * 86400)
        self.refuses("--timeout 2h or less", "ada", "job", "rerun", job)
        self.assertEqual(self.job(self.json("ada", "job", "rerun", before)["id"])["timeout_s"], 1)
        self.refuses("longer than the maximum of 2h", ADMIN, "policy", "set", "--default-timeout", "3h")
        self.refuses("the unit is missing", ADMIN, "policy", "set", "--max-timeout", "240")
        self.do(ADMIN, "policy", "set", "--default-timeout", "none")
        self.assertEqual(self.job(self.submit("bob"))["timeout_s"], 7200)
        self.do(ADMIN, "policy", "set", "--max-timeout", "none")
        self.assertEqual(self.job(self.submit("bob"))["timeout_s"], 0)
        self.check_audit("PATCH /queue-policy", "ada", "the maximum 2h")

    def test_all_work_with_an_end_has_the_limit_and_lasting_work_has_none(self):
        self.start("--cpus", "2")
        self.go()
        sweep = self.sweep("ada", "old", trials=1, method="random")
        self.reaches("completed", f"{sweep}/0")
        self.do(ADMIN, "policy", "set", "--max-timeout", "2h")
        self.do("ada", "sweep", "extend", sweep, "1")
        self.refuses("maximum of this cluster", "ada", "sweep", "extend", sweep, "1", "--timeout", "3h")
        self.write("long.yaml", "steps:\n  a: {command: 'true'}\n  b: {command: 'true', needs: [a], timeout: 3h}\n")
        self.refuses("maximum of this cluster", "ada", "pipeline", "run", "long.yaml", "--project", "p")
        self.assertEqual(self.json("ada", "pipeline", "list")["pipelines"], [])
        self.write("short.yaml", "steps:\n  step: {command: 'true'}\n")
        self.do("ada", "pipeline", "run", "short.yaml", "--project", "p")
        self.do(
            "ada", "schedule", "add", "0 0 1 1 *", "--name", "yearly", "--project", "p", "--no-bundle", "--", "true"
        )
        self.do("ada", "schedule", "run", "yearly")
        self.refuses("maximum of this cluster", "ada", "shell", "--timeout", "3h")
        self.do("ada", "workspace", "start", "desk", "--project", "p", "--cpus", "0.1", "--no-wait")
        self.do("ada", "service", "start", "web", "--project", "p", "--cpus", "0.1", "--no-wait", "--", "sleep", "600")
        until(lambda: len(self.json(ADMIN, "jobs")["jobs"]) >= 5)
        [replica] = until(lambda: self.json("ada", "service", "show", "web")["replicas"])
        rounds = self.json("ada", "sweep", "show", sweep)["rounds"]
        self.assertEqual([self.job(it)["timeout_s"] for it in rounds], [0, 7200])
        others = [self.job(it["id"]) for it in self.json(ADMIN, "jobs")["jobs"] if it["id"] not in rounds]
        self.assertEqual(self.job(replica["job"])["timeout_s"], 0)
        timeouts = {it["name"].split()[0]: it["timeout_s"] for it in others}
        self.assertEqual(timeouts, {"short.step": 7200, "yearly": 7200, "workspace": 0})
        stopped = self.json(ADMIN, "stop", "--user", "ada")
        self.assertEqual(stopped["services"], ["web"])
        until(lambda: self.json("ada", "workspace", "show", "desk")["state"] == "stopped")

    def test_the_generator_of_a_sweep_outlasts_the_default(self):
        self.start("--cpus", "2")
        self.do(ADMIN, "policy", "set", "--default-timeout", "1h")
        self.fnode("pause")
        search = "def search():\n    yield [{'x': 1}]\n"
        self.write("search.py", f"import foundations\n{search}print(foundations.sweep(lambda x: x, search=search).id)")
        self.run_script("search.py")
        jobs = [self.job(it["id"]) for it in self.json(ADMIN, "jobs")["jobs"]]
        self.assertEqual({it["name"].endswith("generator"): it["timeout_s"] for it in jobs}, {True: 0, False: 3600})


@pytest.mark.thorough
class Order(Levers):
    @pytest.mark.gate
    def test_a_first_job_gets_the_place_of_a_requeued_one_which_then_continues(self):
        self.start("--cpus", "1")
        saved = "$FNODE_CHECKPOINT_DIR/state"
        script = f"test -e {saved} && cat {saved} >> order && exit; trap 'echo continued > {saved}; exit 1' TERM; "
        train = self.submit("ada", script=script + "touch started; while :; do sleep 0.05; done")
        until(lambda: os.path.exists(self.shared("started")))
        self.reaches("running", train)
        after = self.submit("ada", "--after", train, script="echo after >> order")
        undone, urgent = (self.submit("bob", script=f"echo {name} >> order") for name in ("undone", "urgent"))
        self.refuses("only an admin", "bob", "job", "first", urgent)
        self.refuses("has already started", ADMIN, "job", "first", train)
        self.do(ADMIN, "job", "first", undone, urgent)
        self.refuses("only an admin", "ada", "job", "first", urgent, "--undo")
        self.assertIn("usual place", self.do(ADMIN, "job", "first", undone, "--undo"))
        self.assertEqual([self.job(it).get("is_first") for it in (undone, urgent)], [None, True])
        self.refuses("ask an admin", "bob", "job", "edit", urgent, "--cpus", "0.5")
        self.refuses("belongs to ada", "bob", "job", "requeue", train)
        self.refuses("does not run", "bob", "job", "requeue", urgent)
        self.do(ADMIN, "job", "requeue", train)
        self.fnode("job", "wait", train, after, undone, urgent)
        order = self.read(self.shared("order")).split()
        self.assertEqual(
            (order[0], [it for it in order if it in ("continued", "after")]), ("urgent", ["continued", "after"])
        )
        shown = self.job(train)
        self.assertEqual(
            ([it["ending"]["reason"] for it in shown["attempts"]], shown["retries"]), (["stopped", "exited"], 0)
        )
        self.refuses("has already ended", "ada", "job", "requeue", train)
        self.check_audit("PUT /jobs/{id}/first", "bob", f"{urgent} is first")
        self.check_audit("POST /jobs/{id}/requeue", "bob", f"{train} is requeued")

    def test_an_owner_requeues_jobs_of_an_array_on_another_node_also_after_its_restart(self):
        self.start("--cpus", "1")
        self.lab.start("two", "--cpus", "2")
        self.lab.meet()
        array = self.submit("ada", "--array", "1-2", "--node", "two", script="until test -e go; do sleep 0.05; done")
        self.reaches("running", f"{array}/1")
        self.reaches("running", f"{array}/2")

        def attempts():
            return [len(self.job(f"{array}/{index}")["attempts"]) for index in (1, 2)]

        self.do("ada", "job", "requeue", f"{array}/2")
        until(lambda: attempts() == [1, 2])
        self.lab.stop("two")
        self.assertIn("each running job (2)", self.do("ada", "job", "requeue", "--hold", array))
        self.lab.restart("two")
        until(lambda: self.job(array)["array"]["queued"] == 2)
        self.go()
        self.do("ada", "job", "release", array)
        self.fnode("job", "wait", array)
        self.assertEqual(attempts(), [2, 3])

    def test_a_job_on_two_nodes_is_requeued_whole_and_leaves_its_room(self):
        self.start("--cpus", "1")
        self.lab.start("two", "--cpus", "1")
        self.lab.meet()
        both = self.running("ada", "--nodes", "2")
        other = self.submit("bob", "--node", "two")
        self.do(ADMIN, "job", "first", other)
        self.do(ADMIN, "job", "requeue", both)
        self.reaches("completed", other)
        self.go()
        self.assertEqual(
            [it["ending"]["reason"] for it in self.reaches("completed", both)["attempts"]], ["stopped", "exited"]
        )

    def test_a_job_that_must_not_start_twice_is_not_requeued(self):
        self.start("--cpus", "1")
        self.refuses("--on-lost fail", "ada", "job", "requeue", self.running("ada", "--on-lost", "fail"))

    def test_the_admin_of_a_project_has_its_jobs_but_not_the_queue(self):
        self.start("--cpus", "2")
        self.fnode("user", "add", "eve")
        self.tokens["eve"] = self.json(ADMIN, "token", "create", "eve", "--user", "eve")["token"]
        for name, level in (("ada", "write"), ("bob", "admin")):
            self.fnode("project", "member", "add", "secret", name, "--level", level)
        job, other = self.running("ada", project="secret"), self.running("ada")
        self.do(ADMIN, "booking", "add", "repair", "--maintenance", "--all-nodes", "--from", "+9d", "--for", "1h")
        self.assertEqual(
            [it["job"] for it in self.json("eve", "booking", "list")["bookings"][0]["in_the_way"]], ["", other]
        )
        self.do("bob", "job", "requeue", "--hold", job)
        self.reaches("queued", job)
        self.refuses("only an admin", "bob", "job", "first", job)
        self.refuses("not a member", "eve", "stop", "--user", "ada", "--project", "secret")
        self.assertEqual(self.json("bob", "stop", "--user", "ada", "--project", "secret")["jobs"], [job])

    @pytest.mark.gate
    def test_all_jobs_of_one_user_are_stopped(self):
        self.start("--cpus", "2")
        of_bob, running = self.running("bob"), self.running("ada")
        array = self.submit("ada", "--array", "1-3", project="other")
        cleanup = self.submit("ada", "--after", f"{running}:all_done", script="touch started")
        self.refuses("only ada and admins", "bob", "stop", "--user", "ada")
        self.refuses("belongs to ada", "bob", "stop", "--user", "ada", "--project", "p")
        self.refuses('there is no user "adaa"', ADMIN, "stop", "--user", "adaa")
        self.refuses("cannot be used with", ADMIN, "stop", "--user", "ada", of_bob)
        listed = self.json(ADMIN, "stop", "--user", "ada", "--dry-run")
        self.assertEqual((listed["jobs"], listed["running"], listed["waiting"]), ([cleanup, array, running], 1, 4))
        self.assertEqual(self.json("ada", "stop", "--user", "ada", "--project", "other")["jobs"], [array])
        self.reaches("stopped", array)
        self.assertEqual(self.job(running)["state"], "running")
        self.assertIn("1 running and 1 waiting", self.do(ADMIN, "stop", "--user", "ada"))
        self.assertIn("has stopped all jobs of ada", self.reaches("stopped", running)["ending"]["text"])
        self.assertEqual((self.reaches("stopped", cleanup)["attempts"], self.job(of_bob)["state"]), ([], "running"))
        self.assertIn("no jobs to stop", self.do(ADMIN, "stop", "--user", "ada"))
        self.check_audit("POST /users/{name}/stop", "bob", "jobs of ada will be stopped")


@pytest.mark.thorough
class Resources(Levers):
    @pytest.mark.gate
    def test_a_waiting_job_keeps_its_id_and_its_dependents_and_counts_with_its_new_resources(self):
        self.start("--cpus", "2")
        self.fnode("user", "edit", "ada", "--cpus", "1.5")
        job = self.submit("ada", "--memory", "4TiB", script="until test -e go; do sleep 0.05; done")
        after = self.submit("ada", "--after", job)
        self.refuses("belongs to ada", "bob", "job", "edit", job, "--memory", "none")
        self.refuses("one has 2 CPUs, 5 required", "ada", "job", "edit", job, "--memory", "none", "--cpus", "5")
        self.refuses("quota of user ada for CPUs is 1.5", ADMIN, "job", "edit", job, "--memory", "none", "--cpus", "2")
        self.refuses("but no GPU", "ada", "job", "edit", job, "--gpu-memory", "8GiB")
        self.do("ada", "job", "edit", job, "--memory", "64MiB", "--cpus", "1.5")
        self.reaches("running", job)
        self.assertEqual(self.json("ada", "user", "show", "ada")["usage"]["cpu_milli"], 1500)
        self.assertIn("quota of user ada", self.do("ada", "job", "explain", self.submit("ada")))
        self.refuses("requeue --hold", "ada", "job", "edit", job, "--cpus", "1")
        self.do("ada", "job", "requeue", "--hold", job)
        self.reaches("queued", job)
        self.do(ADMIN, "job", "edit", job, "--cpus", "1.2")
        self.lab.stop("one")
        self.lab.restart("one")
        self.do("ada", "job", "release", job)
        self.reaches("running", job)
        until(lambda: self.json("ada", "user", "show", "ada")["usage"]["cpu_milli"] == 1200)
        self.go()
        self.fnode("job", "wait", job, after)
        self.assertEqual(self.json("ada", "user", "show", "ada")["usage"]["cpu_milli"], 0)
        self.assertIn("--cpus=1.2", self.job(self.json("ada", "job", "rerun", job)["id"])["options"])
        self.check_audit("PATCH /jobs/{id}/scheduling", "bob", "CPUs: 1.5")

    def test_the_usage_counts_each_attempt_with_the_resources_that_it_had(self):
        self.start("--cpus", "2")
        job = self.running("ada", "--cpus", "1")
        self.do("ada", "job", "requeue", "--hold", job)
        self.reaches("queued", job)
        self.do("ada", "job", "edit", job, "--cpus", "2")
        self.do("ada", "job", "release", job)
        self.go()
        first, second = (
            it["ended_unix_ms"] - it["started_unix_ms"] for it in self.reaches("completed", job)["attempts"]
        )
        self.assertAlmostEqual(self.json(ADMIN, "usage")["total"]["cpu_hours"] * HOUR_MS, first + 2 * second, delta=5)

    def test_a_job_on_two_nodes_gets_other_resources(self):
        self.start("--cpus", "1")
        self.lab.start("two", "--cpus", "2")
        self.lab.meet()
        job = self.submit("ada", "--nodes", "2", "--cpus", "3")
        self.refuses("1 of the 2 nodes", "ada", "job", "edit", job, "--cpus", "2")
        self.do("ada", "job", "edit", job, "--cpus", "1", node="two")
        self.reaches("completed", job)

    @unittest.skipUnless(gpu_machine.is_possible(), "it needs a C compiler and user namespaces")
    def test_a_job_sees_its_new_gpus(self):
        machine = gpu_machine.GpuMachine(self.path("machine"))
        for number in range(2):
            machine.nvidia(f"GPU-{number}", bus=number + 1)
        self.start(desk=True, prefix=machine.command())
        until(lambda: len(self.json(ADMIN, "node", "show", "one")["gpus"]) == 2)
        job = self.submit("ada", "--gpus", "4", "--gpu-model", "h999", script="echo $CUDA_VISIBLE_DEVICES")
        self.refuses("(h999)", "ada", "job", "edit", job, "--gpus", "2")
        self.do("ada", "job", "edit", job, "--gpus", "2", "--gpu-model", "none")
        self.reaches("completed", job)
        self.assertEqual(sorted(self.fnode("logs", job).strip().split(",")), ["0", "1"])

    def check_concurrency(self, *options, method):
        def started():
            return sum(os.path.exists(self.shared(f"s-{number}")) for number in range(6))

        def ends(number):
            self.write(self.shared(f"s-{number}-go"), "")
            self.reaches("completed", f"{sweep}/{number}")
            # This job passes through the coordinator after everything that the end of the trial has caused.
            self.reaches("completed", self.submit("ada", "--cpus", "0.1"))

        self.start("--cpus", "2")
        self.fnode("pause")
        sweep = self.sweep("ada", "s", *options, method=method, trials=6)
        self.refuses("belongs to ada", "bob", "sweep", "edit", sweep, "--max-concurrent", "9")
        self.refuses("fnode sweep pause", "ada", "sweep", "edit", sweep, "--max-concurrent", "0")
        self.do("ada", "sweep", "edit", "s", "--max-concurrent", "3")
        self.fnode("resume")
        until(lambda: self.job(sweep)["array"]["running"] == 3 and started() == 3)
        self.assertIn("the 3 that run go on", self.do(ADMIN, "sweep", "edit", sweep, "--max-concurrent", "1"))
        ends(0)
        ends(1)
        self.assertEqual((started(), self.json("bob", "sweep", "show", sweep)["max_concurrent"]), (3, 1))
        ends(2)
        until(lambda: started() == 4)
        self.assertIn("fnode sweep edit", self.do("ada", "job", "explain", f"{sweep}/5"))
        foundations.get_sweep(sweep).edit(max_concurrent=None)
        until(lambda: started() == 6)
        self.check_audit("PATCH /sweeps/{id}", "bob", "at most 3 trials")

    @pytest.mark.gate
    def test_the_concurrency_of_a_sweep_rises_and_falls(self):
        self.check_concurrency("--max-concurrent", "1", method="grid")

    def test_a_sweep_without_a_limit_gets_one(self):
        self.check_concurrency(method="grid")

    def test_the_concurrency_of_a_search_that_plans_its_trials(self):
        self.check_concurrency("--max-concurrent", "1", method="tpe")

    def test_added_trials_have_the_changed_concurrency_and_the_options_of_their_round(self):
        self.start("--cpus", "2")
        self.fnode("pause")
        sweep = self.sweep("ada", "s", method="random", trials=1)
        self.do("ada", "sweep", "edit", sweep, "--max-concurrent", "2")
        self.do("ada", "job", "edit", sweep, "--cpus", "0.3", "--timeout", "1h")
        self.do("ada", "sweep", "extend", sweep, "3", "--cpus", "0.2", "--timeout", "2h")
        self.write(self.shared("s-0-go"), "")
        self.fnode("resume")
        added = self.json("ada", "sweep", "show", sweep)["rounds"][1]
        until(lambda: self.job(added)["array"]["running"] == 2)
        self.assertIn("as many trials as max_concurrent", self.do("ada", "job", "explain", f"{added}/3"))
        self.assertEqual(
            (self.json("ada", "user", "show", "ada")["usage"]["cpu_milli"], self.job(added)["timeout_s"]), (400, 7200)
        )


@pytest.mark.thorough
class Bookings(Levers):
    def book(self, name, *options, **more):
        return self.json(ADMIN, "booking", "add", name, *options, **more)

    @pytest.mark.gate
    def test_a_booking_is_refused_with_what_is_in_its_way(self):
        self.start("--cpus", "2")
        job = self.running("ada", "--timeout", "5h")
        for_bob = ("booking", "add", "demo", "--user", "bob", "--node", "one", "--for", "2h")
        self.refuses("only an admin", "bob", *for_bob, "--from", "+6h")
        self.refuses(f"job {job} of ada may run on one until", ADMIN, *for_bob, "--from", "+4h")
        self.assertEqual(self.book(*for_bob[2:], "--from", "+6h")["in_the_way"], [])
        self.refuses("booking demo already exists", ADMIN, *for_bob, "--from", "+20h")
        repair = ("booking", "add", "repair", "--maintenance", "--all-nodes", "--for", "2h")
        self.refuses("booking demo already reserves node one from", ADMIN, *repair, "--from", "+7h")
        self.assertEqual(self.book("own", "--project", "p", "--node", "one", "--for", "1h")["in_the_way"], [])
        self.book(*repair[2:], "--from", "+2h", "--force")
        listed = self.json("bob", "booking", "list")["bookings"]
        found = [(it["name"], it["is_active"], [other["job"] for other in it["in_the_way"]]) for it in listed]
        self.assertEqual(found, [("own", True, []), ("repair", False, [job]), ("demo", False, [])])
        self.assertIn(f"\nin the way of repair: job {job} of ada", self.do("bob", "booking", "list"))
        self.refuses("only an admin", "bob", "booking", "remove", "repair")
        self.do(ADMIN, "booking", "remove", "repair")
        self.refuses('there is no booking "repair"', ADMIN, "booking", "remove", "repair")
        self.check_audit("POST /bookings", "bob", "demo: for user bob")
        self.check_audit("DELETE /bookings/{name}", "bob", "repair was removed")

    @pytest.mark.gate
    def test_a_booked_node_runs_only_the_jobs_of_its_holder_and_those_that_end_before(self):
        self.start("--cpus", "2")
        self.book("later", "--maintenance", "--node", "one", "--from", "+2h", "--for", "1h")
        too_long = self.submit("ada", "--timeout", "3h")
        self.reaches("completed", self.submit("ada", "--timeout", "1h"))
        self.book("now", "--user", "bob", "--node", "one", "--for", "1h")
        short = self.submit("ada", "--timeout", "1m")
        self.reaches("completed", self.submit("bob", "--timeout", "1m"))
        self.assertEqual([self.job(it)["state"] for it in (too_long, short)], ["queued", "queued"])
        self.do(ADMIN, "booking", "remove", "now")
        self.reaches("completed", short)
        self.do(ADMIN, "booking", "remove", "later")
        self.reaches("completed", too_long)

    def test_only_an_admin_extends_a_running_job_into_a_booking(self):
        self.start("--cpus", "1")
        job = self.running("ada", "--timeout", "1h")
        self.book("later", "--user", "bob", "--node", "one", "--from", "+2h", "--for", "1h")
        self.do("ada", "job", "edit", job, "--timeout", "90m")
        for timeout in ("3h", "none"):
            self.refuses("would then run into the booking later", "ada", "job", "edit", job, "--timeout", timeout)
        self.do(ADMIN, "job", "edit", job, "--timeout", "3h")

    def test_times_are_those_of_the_user_s_zone_and_mistakes_are_refused(self):
        self.start("--cpus", "1")
        year = time.gmtime().tm_year + 1

        def utc_ms(*parts):
            return datetime.datetime(year, *parts, tzinfo=datetime.timezone.utc).timestamp() * 1000

        winter = self.book(
            "winter",
            "--maintenance",
            "--node",
            "one",
            "--from",
            f"{year}-01-10 9:00",
            "--until",
            f"10.1.{year}",
            TZ="Europe/Berlin",
        )
        self.assertEqual((winter["from_unix_ms"], winter["until_unix_ms"]), (utc_ms(1, 10, 8), utc_ms(1, 10, 23)))
        period = (
            "--from",
            f"July 1, {year} 6pm",
            "--until",
            f"{year}-07-02 23:59 AoE",
            "--timezone",
            "America/New_York",
        )
        summer = self.book("summer", "--maintenance", "--node", "one", *period, TZ="Europe/Berlin")
        self.assertEqual((summer["from_unix_ms"], summer["until_unix_ms"]), (utc_ms(7, 1, 22), utc_ms(7, 3, 11, 59)))
        self.assertIn(f"{year}-01-10 17:00 JST", self.do("ada", "booking", "list", TZ="Asia/Tokyo"))
        for cause, *options in (
            ("either order", "--maintenance", "--node", "one", "--until", f"03/04/{year}"),
            ("has passed", "--maintenance", "--node", "one", "--until", "2020-01-01"),
            ("is not after its start", "--maintenance", "--node", "one", "--from", "+2h", "--until", "+1h"),
            ("more than two years", "--maintenance", "--node", "one", "--until", f"{year + 10}-01-01"),
            ("the unit is missing", "--maintenance", "--node", "one", "--for", "90"),
            ("no time zone", "--maintenance", "--node", "one", "--for", "1h", "--timezone", "Europe/Atlantis"),
            ('there is no node "once"', "--maintenance", "--node", "one,once", "--for", "1h"),
            ('there is no user "bobb"', "--user", "bobb", "--node", "one", "--for", "1h"),
            ('there is no project "papr"', "--project", "papr", "--node", "one", "--for", "1h"),
            ("--maintenance", "--node", "one", "--for", "1h"),
        ):
            with self.subTest(cause):
                self.refuses(cause, ADMIN, "booking", "add", "wrong", *options)
        self.refuses(
            "--timezone",
            ADMIN,
            "booking",
            "add",
            "wrong",
            "--maintenance",
            "--all-nodes",
            "--until",
            "tomorrow",
            TZ="XYZ-3",
        )
        self.assertEqual(len(self.json("ada", "booking", "list")["bookings"]), 2)

    def test_a_cluster_without_users_records_its_levers(self):
        self.lab.start("one")
        self.tokens = {ADMIN: None}
        self.book("repair", "--maintenance", "--all-nodes", "--for", "1h")
        self.assertEqual([status for _, status, _ in self.audited("POST /bookings")], [200])
