"""A command that cannot be undone has no default target, and a command for many jobs does all that the user may do."""

import json
import unittest

from testing.lab import Lab, until

# Each gets no further argument, and then texts that empty variables leave.
DESTRUCTIVE = """
    job delete, sweep delete, stop, job stop, sweep stop, pipeline stop, pipeline remove, schedule remove,
    dataset remove, model remove, image remove, service stop, service remove, workspace remove, cache purge,
    cache purge --function, cache purge --user, cache purge --project, node remove, pool remove, project delete --yes,
    project remove-note lab, project member remove lab, project open, user remove, token revoke, secret remove,
    booking remove, webhook remove, stop --user, page --end
"""


class NothingByDefault(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self)
        self.lab.start("a", "--cpus", "2", "--gpus", "0")
        self.admin = self.lab.colleague("admin", "a")
        self.admin.variables["FNODE_USER"] = None
        self.admin.write("fnode.toml", 'project = "lab"\n')

    def token(self, user, *options):
        if user not in self.admin.run("user", "list"):
            self.admin.run("user", "add", user)
        return {"FNODE_TOKEN": self.admin.json("token", "create", f"of-{user}", "--user", user, *options)["token"]}

    def waiting(self, name, *options, variables=None):
        words = ["submit", "--no-bundle", "--name", name, "--gpus", "64", *options, "--", "true"]
        return self.admin.json(*words, variables=variables)["id"]

    def queued(self):
        return sorted(job["name"] for job in self.admin.json("jobs", "--all-projects", "--state", "queued")["jobs"])

    def foundations(self, *words, variables=None):
        program = self.lab.base / "foundations"
        if not program.exists():
            program.symlink_to(self.lab.program)
        return self.lab.execute([program, *words], {**self.admin.variables, **(variables or {})}, cwd=self.admin.home)

    def test_an_empty_variable_names_nothing(self):
        self.admin.run("submit", "--no-bundle", "--wait", "--", "true")
        self.admin.run("dataset", "add", "rows", self.admin.write("rows/a.csv", "1").parent)
        self.admin.run("schedule", "add", "@yearly", "--name", "report", "--no-bundle", "--", "true")
        self.admin.run("project", "note", "lab", "a note")
        self.token("bob")
        self.admin.run("page", "--token")
        lists = "jobs", "dataset list", "schedule list", "token list", "user list", "project show lab"

        def state():
            return [self.admin.json(*command.split()) for command in lists]

        before = state()
        for command in DESTRUCTIVE.split(","):
            for target in ([], [""], ["--", "/0"], ["--", "-"]):
                with self.subTest(command=command.strip(), target=target):
                    self.admin.refused(*command.split(), *target)
        for command in ("delete job scheduler", "stop scheduler", "serve stop", "monitor delete lab"):
            for target in ([], [""]):
                with self.subTest(command=command, target=target):
                    self.assertNotEqual(self.foundations(*command.split(), *target).returncode, 0)
        refused = self.admin.python("""
            import foundations, lab_client
            from foundations import _client, datasets, schedules

            jobs = lab_client.Environment(project="lab").job_handler
            routes = ["/page/sessions", "/page/sessions?user=", "/jobs/", "/jobs/-", "/projects/", "/journals/"]
            calls = [lambda: datasets.remove(""), lambda: schedules.remove(""), lambda: jobs.delete_job("")]
            calls += [lambda route=route: _client.default().request("DELETE", route) for route in routes]
            for call in calls:
                try:
                    print(call())
                except (foundations.FoundationsError, ValueError):
                    pass
        """)
        self.assertEqual((refused, state()), ("", before))
        self.assertIn("no longer work: 1", self.admin.run("page", "--end-all"))

    def test_the_job_of_a_colleague_keeps_back_no_other(self):
        bob = self.token("bob")

        def own_other_own():
            return [self.waiting("own", variables=bob), other, self.waiting("own", variables=bob)]

        def only_the_other_waits():
            until(lambda: self.queued() == ["other"], "the own jobs are stopped")

        self.waiting("own", variables=bob)
        other = self.waiting("other")
        self.waiting("own", variables=bob)
        cleared = self.foundations("clear-queue", "scheduler", variables=bob)
        self.assertEqual((cleared.returncode, cleared.stdout), (1, "Removed 2 job(s) from queue\n"))
        self.assertIn(other, cleared.stderr)
        only_the_other_waits()

        for command in (["stop"], ["job", "stop"]):
            self.assertIn("belongs to", self.admin.refused(*command, *own_other_own(), variables=bob))
            only_the_other_waits()

        jobs = own_other_own()
        code = f"import foundations; print(list(foundations.cancel_queued_jobs({jobs}).values()))"
        self.assertEqual(self.admin.python(code, variables=bob), "[True, False, True]\n")
        only_the_other_waits()

        waited = self.admin.call("--json", "job", "wait", jobs[0], "unknown", jobs[2])
        self.assertEqual([json.loads(line)["id"] for line in waited.stdout.splitlines()], [jobs[0], jobs[2]])
        self.assertIn("unknown", waited.stderr)

    def test_all_jobs_of_a_user_are_stopped_as_far_as_the_caller_may(self):
        bob = self.token("bob")
        self.admin.run("project", "member", "add", "closed", "bob", "--level", "write")
        self.waiting("own", variables=bob)
        kept = self.waiting("read-only", "--project", "closed", variables=bob)
        self.waiting("own", variables=bob)
        self.admin.run("project", "member", "add", "closed", "bob", "--level", "read")
        self.assertIn(f"job {kept} goes on", self.admin.refused("stop", "--user", "bob", variables=bob))
        until(lambda: self.queued() == ["read-only"], "the other jobs are stopped")
