"""What a colleague may do with the datasets and models of a project, and what that must not change."""

import unittest

from node.tests.sdk import cases  # noqa: F401
from testing.lab import Lab, until

FIT = """
from foundations_production import Model
class Mean:
    def fit(self, rows, targets):
        self.value = sum(targets) / len(targets)
    def predict(self, rows):
        return [self.value for _ in rows]
Model(Mean).fit([1, 2], [3, {}]).run()
"""
SERVER = ["sh", "-c", "exec python3 -m http.server --bind 127.0.0.1 $PORT"]


class SecondUser(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self)
        self.lab.start("a", "--cpus", "8")
        self.ada, self.bob, self.eve = (self.user(name) for name in ("ada", "bob", "eve"))
        for name, level in ("ada", "write"), ("bob", "write"), ("eve", "read"):
            self.lab.run("a", "project", "member", "add", "shop", name, "--level", level)

    def user(self, name):
        self.lab.run("a", "user", "add", name)
        person = self.lab.colleague(name, "a")
        person.variables["FNODE_TOKEN"] = self.lab.json("a", "token", "create", name, "--user", name)["token"]
        person.write(".fnodeignore", ".cache\n")
        person.write("fnode.toml", 'project = "shop"')
        return person

    def add(self, person, kind, text, *options):
        person.write("weights", text)
        return person.call(kind, "add", "net", "weights", *options)

    def test_a_writer_adds_versions_and_the_owner_keeps_the_rest(self):
        for kind in "dataset", "model":
            notes = ["--alias", "best", "--description", "ours", "--tag", "a", "--metadata", "score=1"]
            self.assertEqual(self.add(self.ada, kind, "1", *notes).returncode, 0)
            self.assertEqual(self.add(self.bob, kind, "1", *notes).returncode, 0, "this changes nothing")
            self.assertIn("without --metadata", self.add(self.bob, kind, "1", "--metadata", "score=2").stderr)
            for option in "--alias", "--description", "--tag":
                self.assertRegex(
                    self.add(self.bob, kind, "2", option, "new").stderr, f"belongs to ada.*without {option}\n"
                )
            self.assertEqual(self.add(self.eve, kind, "2").returncode, 1)
            added = self.add(self.bob, kind, "2", "--description", "ours", "--metadata", "score=2")
            self.assertIn("net@v2", added.stdout)
            for line in (
                "alias net@v2 best",
                "alias net best --remove",
                "remove net@v2",
                "remove net --all",
                "edit net --tag b",
            ):
                self.assertIn("belongs to ada", self.bob.refused(kind, *line.split()))
            shown = self.ada.json(kind, "show", "net")
            self.assertEqual((shown["version"]["label"], shown["version"]["user"]), ("v2", "bob"))
            self.assertEqual((shown["asset"]["owner"], shown["asset"]["aliases"]), ("ada", {"best": "v1"}))
            self.ada.run(kind, "remove", "net@v2")

    def served(self, service):
        """The files of the model and of the dataset, as a replica has them."""
        self.ada.run("wait", service)
        paths = ("/models/net/weights", "/datasets/net/weights")
        return [self.ada.run("service", "call", service, path).strip() for path in paths]

    def test_a_version_of_a_colleague_does_not_change_what_a_service_runs(self):
        for kind in "dataset", "model":
            self.add(self.ada, kind, "1")
        for person, name in (self.ada, "adas"), (self.bob, "bobs"):
            person.run("service", "start", name, "--model", "net", "--dataset", "net", "--follow-alias", "--", *SERVER)
        for kind in "dataset", "model":
            self.add(self.bob, kind, "2")
        # One loop looks at both services, in the order of their names.
        until(lambda: self.served("bobs") == ["2", "2"])
        self.assertEqual(self.served("adas"), ["1", "1"])
        self.ada.run("service", "update", "adas", "--env", "A=1")
        self.assertEqual(self.served("adas"), ["1", "1"])
        self.ada.run("service", "update", "adas", "--model", "net", "--dataset", "net")
        self.assertEqual(self.served("adas"), ["2", "2"])
        self.add(self.ada, "model", "3")
        until(lambda: self.served("adas") == self.served("bobs") == ["3", "2"])

    def test_the_packages_of_two_users_have_two_names(self):
        for person, target in (self.ada, 5), (self.bob, 7), (self.ada, 9), (self.bob, 11):
            person.write("fit.py", FIT.format(target))
            person.run("submit", "--wait", "--", "python3", "fit.py")
        for name, user in ("shop.package-model", "ada"), ("shop.package-model-bob", "bob"):
            shown = self.ada.json("model", "show", name)
            self.assertEqual([version["user"] for version in shown["versions"]], [user] * 2)

    def test_a_workspace_keeps_the_folder_of_lab_client_and_exec_knows_its_name(self):
        code = "import lab_client; open(lab_client.Environment().create_file_path('clean.csv'), 'w').write('1,2')"
        self.ada.run("workspace", "start", "desk", "--print")
        self.ada.run("exec", "desk", "--", "python3", "-c", code)
        self.assertIn('no job "other"', self.ada.refused("exec", "other", "--", "true"))
        self.ada.run("workspace", "stop", "desk")
        self.ada.run("workspace", "get", "desk", "--to", "saved")
        self.assertEqual([path.read_text() for path in self.ada.home.glob("saved/**/clean.csv")], ["1,2"])

    def test_schedule_run_waits_for_a_job_and_for_a_pipeline(self):
        monitor = "import foundations_orbit.production_metrics as m, foundations_orbit.data_contract as c"
        monitor += "; m.track_production_metrics, c.DataContract"
        for name, command, code in ("good", ["python3", "-c", monitor], 0), ("bad", ["false"], 1):
            self.ada.write("steps.yaml", f"steps:\n  one:\n    command: {command}\n")
            self.ada.run("schedule", "add", "@yearly", "--name", name, "--", *command)
            self.ada.run("schedule", "add", "@yearly", "--name", f"{name}-steps", "--pipeline", "steps.yaml")
            for schedule in name, f"{name}-steps":
                self.assertEqual(self.ada.call("schedule", "run", schedule, "--wait").returncode, code, schedule)
                self.assertEqual(self.ada.json("jobs", "--state", "unfinished")["jobs"], [])
