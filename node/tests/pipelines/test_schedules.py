"""Schedules on real nodes: from Python, with `fnode schedule`, and as monitors of Foundations."""

import concurrent.futures
import datetime
import json
import os
import subprocess

import pytest

from node.tests.sdk import cases
from node.sdk.tests import support
from testing.lab import until

import foundations
from foundations import datasets, schedules


RARELY = "0 0 29 2 *"
MISSED = "no node could start it before the next tick"


@pytest.mark.thorough
class OneNode(cases.LargeNode):
    def log(self, job):
        self.fnode("job", "wait", job)
        return self.fnode("logs", job).strip()

    @pytest.mark.gate
    def test_a_past_tick_runs_with_its_own_date(self):
        self.write("leap/run.sh", "echo $FNODE_SCHEDULE_TICK")
        leap = schedules.add(RARELY, ["sh", "run.sh"], directory="leap", timezone="Asia/Tokyo")
        self.addCleanup(leap.remove)
        self.assertEqual(self.log(leap.run(datetime.date(2024, 2, 29))), "2024-02-29T00:00:00+09:00")
        printed = self.fnode("schedule", "run", "leap", "--tick", "Sat 2020-02-29 00:00:00 JST", "--follow")
        self.assertIn("2020-02-29T00:00:00+09:00", printed)
        self.assertIn("started by hand for Thu 2024-02-29", self.fnode("schedule", "show", "leap"))
        for wrong in ("2024-02-28", "2024-02-29 01:00", "2096-02-29"):
            self.assertRaisesRegex(foundations.RefusedError, "a tick near it is 20..-02-29T", leap.run, wrong)

    @pytest.mark.gate
    def test_a_schedule_is_added_edited_paused_and_removed(self):
        self.write("report/run.sh", "echo $FNODE_SCHEDULE $FNODE_SCHEDULE_TICK $WORD $(cat datasets/orders/*)")
        self.write("report/large", os.urandom(50_000).hex())
        datasets.add("default/orders", self.write("orders.txt", "old"))
        options = {"directory": "report", "timezone": "asia/tokyo", "datasets": "orders", "env": {"WORD": "one"}}
        report = schedules.add(RARELY, ["sh", "run.sh"], retries=2, **options)
        self.assertEqual((report.name, report.state, report.timezone), ("report", "active", "Asia/Tokyo"))
        self.assertEqual(report.words, "At 00:00, on day 29, in February")
        self.assertEqual(report.next_runs, schedules.preview(RARELY, "Asia/Tokyo", 3))
        self.assertEqual({(time.month, time.day, time.hour) for time in report.next_runs}, {(2, 28, 15)})

        # Each run gets the newest dataset, and clean-up leaves the files of a schedule alone.
        datasets.add("default/orders", self.write("orders.txt", "new"))
        self.write("report/run.sh", "echo $WORD $MORE")
        self.fnode("gc", "--max-size", "1B", "--yes")
        self.assertRegex(self.log(report.run()), r"^report 2\d+-\d\d-\d\dT[\d:]{8}\+09:00 one new$")

        report.edit("*/2 * * * * *", directory="report", env={"MORE": "two"})
        self.assertEqual(report.details()["job"]["retries"], 2)
        (tick, *_) = until(lambda: [tick for tick in report.history() if tick.run and not tick.reason])
        self.assertEqual((self.log(tick.run), tick.time.second % 2), ("one two", 0))

        self.assertEqual((report.pause().state, report.next_runs), ("paused", []))
        self.assertRegex(self.fnode("schedule", "list"), "report +report .* Every 2 seconds +paused")
        after = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=2)
        until(lambda: datetime.datetime.now(datetime.timezone.utc) > after)
        self.assertIn("the schedule was paused", [tick.reason for tick in report.resume().history()])
        self.assertRegex(self.fnode("schedule", "show", "report", "--all"), "JST +skipped +the schedule was paused")
        self.assertEqual([one.name for one in schedules.list("report")], ["report"])
        report.remove()
        self.assertRaises(foundations.NotFoundError, schedules.get, "report")

    @pytest.mark.gate
    def test_a_day_or_weekday_that_starts_with_a_star_needs_both_to_match(self):
        for pattern, stored, rule in [
            ("0 9 */2 * MON", "0 9 */2 * +MON", lambda time: time.day % 2 == 1 and time.weekday() == 0),
            ("0 0 9 1-7 * */7 *", "0 0 9 1-7 * +*/7 *", lambda time: time.day <= 7 and time.weekday() == 6),
            ("0 9 */2 * +MON", None, lambda time: time.day % 2 == 1 and time.weekday() == 0),
            ("0 9 1-31/2 * MON", None, lambda time: time.day % 2 == 1 or time.weekday() == 0),
            ("0 9 */2 * *", None, lambda time: time.day % 2 == 1),
        ]:
            ticks = schedules.preview(pattern, count=12)
            days = [ticks[0] + datetime.timedelta(days) for days in range((ticks[-1] - ticks[0]).days + 1)]
            self.assertEqual(ticks, list(filter(rule, days)), pattern)
            added = schedules.add(pattern, ["true"], no_bundle=True, paused=True)
            self.assertEqual(added.pattern, stored or pattern)

    def test_overlaps_and_refusals(self):
        slow = schedules.add(RARELY, ["sleep", "600"], name="slow", no_bundle=True, overlap="skip")
        first = slow.run()
        self.assertRaisesRegex(foundations.RefusedError, "has not ended", slow.run)
        slow.edit("* * * * * *")
        until(lambda: "has not ended" in slow.history()[0].reason)
        second = slow.edit(RARELY, ["echo", "fast"], overlap="replace").run()
        self.assertEqual(self.log(second), "fast")
        self.assertEqual({tick.run: tick.state for tick in slow.history()}[first], "stopped")

        for pattern, options, problem in [
            ("0 0 30 2 *", {}, "never start a run"),
            ("61 * * * *", {}, "not a cron pattern"),
            ("@daily", {"timezone": "Mars/Olympus"}, "no time zone"),
            ("@daily", {"end": "2020-01-01"}, "never start a run"),
            ("@daily", {"name": "slow"}, "already exists"),
            ("@daily", {"wait": True}, "cannot have --wait"),
            ("@daily", {"datasets": "nothing"}, "no dataset"),
        ]:
            with self.assertRaisesRegex(foundations.CommandError, problem):
                schedules.add(pattern, ["true"], no_bundle=True, **options)

    def test_a_tick_that_cannot_be_submitted_says_why(self):
        datasets.add("orders", self.write("orders.txt", "1"))
        check = schedules.add("* * * * * *", ["true"], no_bundle=True, datasets="orders", paused=True)
        datasets.remove("orders")
        check.resume()
        until(lambda: any(tick.state == "skipped" and "no dataset" in tick.reason for tick in check.history()))

    def test_a_schedule_runs_a_pipeline(self):
        steps = "  first: {command: [sh, -c, 'echo $FNODE_SCHEDULE > name']}\n"
        steps += "  second: {inputs: [first], command: [cat, inputs/first/name]}\n"
        file = self.write("flow/pipeline.yaml", "steps:\n" + steps)
        flow = schedules.add("*/2 * * * * *", pipeline=file, name="flow", overlap="skip")
        (tick, *_) = until(lambda: [tick for tick in flow.history() if tick.state == "completed"])
        flow.pause()
        (_, second) = json.loads(self.fnode("pipeline", "show", tick.run, "--json"))["steps"]
        self.assertEqual(self.log(second["job"]["id"]), "flow")

        # Edits keep the name and the chosen parameters, and retries keep the tick.
        text = "params: {tag: 1, code: 0}\nsteps:\n"
        text += "  %s: {command: [sh, -c, 'echo ${tag} $FNODE_SCHEDULE_TICK; exit ${code}']}"
        self.write("flow/pipeline.yaml", text % "a")
        flow.edit(pipeline=file, param=["tag=1.10"], overlap="allow")
        self.assertRaisesRegex(foundations.CommandError, "must be read again", flow.edit, param=["code=1"])
        self.assertRaisesRegex(foundations.CommandError, "write them in its file", flow.edit, retries=1)
        flow.edit(directory="flow", param=["code=1"]).edit(project="other")
        program = support.PROGRAM
        self.assertEqual(subprocess.getstatusoutput(program + " schedule run flow --follow")[0], 1)
        self.assertIn("step flow.a", subprocess.getoutput(program + " logs flow"))
        first = self.fnode("logs", "flow.a")
        self.assertRegex(first, r"^1\.10 2\d+-")
        self.assertIn("sent earlier", subprocess.getoutput(program + " pipeline retry flow --wait"))
        self.assertEqual(self.fnode("logs", "flow.a"), first)
        self.write("flow/pipeline.yaml", text % "b")
        retried = json.loads(self.fnode("pipeline", "retry", "flow", "--fresh", "-p", "code=0", "--wait", "--json"))
        self.assertEqual((retried["project"], self.fnode("logs", "flow.b")), ("other", first))

    def test_a_monitor_of_foundations_is_a_schedule(self):
        self.write("churn/job.config.yaml", "monitor_name: drift\nschedule:\n  second: '*/2'\nparams:\n  days: 7\n")
        self.write("churn/check.sh", "echo $PROJECT_NAME $MONITOR_NAME $(cat foundations_job_parameters.json)")
        output = self.foundations("monitor", "create", "churn", "sh", "check.sh")
        self.assertIn("Successfully created monitor 'drift' in project 'churn'", output)
        monitor = schedules.get("churn-drift")
        (job, *_) = until(lambda: [tick.run for tick in monitor.history() if tick.run])
        for verb, state in [("pause", "paused"), ("resume", "active")]:
            self.assertIn("Successfully", self.foundations("monitor", verb, "churn", "drift"))
            self.assertEqual(monitor.refresh().state, state)
        self.foundations("monitor", "delete", "churn", "drift", "--env", "scheduler")
        self.assertEqual((schedules.list(), self.log(job).replace(": ", ":")), ([], 'churn drift {"days":7}'))
        self.assertIn("has no monitor drift", self.foundations("monitor", "pause", "churn", "drift", code=1))


@pytest.mark.thorough
class ThreeNodes(cases.Nodes):
    def setUp(self):
        super().setUp()
        for node in "abc":
            self.lab.start(node, "--cpus", "1", "--gpus", "0")
        self.lab.meet()

    def history(self, node):
        return self.lab.json(node, "schedule", "show", "beat")["history"]

    def completed_after(self, node, unix_ms):
        """Waits until a later tick has completed, and returns it."""

        def find():
            rows = [row for row in self.history(node) if row["state"] == "completed"]
            return max((row["tick"]["unix_ms"] for row in rows if row["tick"]["unix_ms"] > unix_ms), default=0)

        return until(find, "a completed run")

    def check_that_one_node_gets_a_name(self):
        arguments = ("schedule", "add", "@yearly", "--name", "same", "--no-bundle", "--", "true")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            errors = [str(added.exception()) for added in [pool.submit(self.lab.run, it, *arguments) for it in "abc"]]
        self.assertEqual((errors.count("None"), "".join(errors).count("already exists")), (1, 2), errors)
        self.lab.run("a", "schedule", "remove", "same")

    def test_each_tick_has_one_job_or_a_reason_although_nodes_are_killed(self):
        # The second time, the name is free again.
        for _ in range(2):
            self.check_that_one_node_gets_a_name()
        self.write("beat/run.sh", "echo $FNODE_SCHEDULE_TICK $FNODE_JOB_ID >> {}".format(self.shared("runs")))
        self.write("beat/large", os.urandom(50_000).hex())
        added = self.lab.json("a", "schedule", "add", "*/2 * * * * *", self.path("beat"), "--", "sh", "run.sh")
        self.assertNotIn("warning", added)
        self.completed_after("a", 0)

        first, survivor, other = added["node"], *sorted(set("abc") - {added["node"]})
        self.lab.kill(first)
        self.completed_after(survivor, now_ms())

        # The whole cluster sleeps, and two nodes come back.
        for node in survivor, other:
            self.lab.kill(node)
        killed = now_ms()
        for node in survivor, other:
            self.lab.restart(node)
        self.completed_after(survivor, killed)

        self.lab.run(survivor, "schedule", "pause", "beat")
        rows = self.history(survivor)
        spans = [((row["first"] or row["tick"])["unix_ms"], row["tick"]["unix_ms"]) for row in reversed(rows)]
        self.assertEqual({later[0] - earlier[1] for earlier, later in zip(spans, spans[1:])}, {2000}, rows)
        self.assertEqual({row["reason"] for row in rows if not row["job"]}, {MISSED})
        # A job of a killed node runs again, but it is the same job.
        runs = {tuple(line.split()) for line in self.read(self.shared("runs")).splitlines()}
        self.assertEqual(len(dict(runs)), len(runs), runs)


def now_ms():
    return datetime.datetime.now().timestamp() * 1000
