"""A project that gives its name in fnode.toml: all commands in its directory and the Python package mean it."""

import unittest

from node.tests.sdk import cases  # noqa: F401
from testing.lab import Lab

LISTS = {"job": "jobs", "sweep": "sweeps", "pipeline": "pipelines", "schedule": "schedules", "service": "services"}
LISTS.update(workspace="workspaces", dataset="assets", model="assets")
PYTHON_LISTS = """
    from foundations import datasets, models, pipelines, schedules, services
    print(*(len(kind.list({})) for kind in (datasets, models, pipelines, schedules, services)))
"""
LOSS = "import sys, foundations; foundations.log_metric('loss', float(sys.argv[1]))"


class NamedProject(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self)
        self.lab.start("a", "--cpus", "8", desk=True)
        self.ada = self.lab.colleague("ada", "a")
        self.ada.write("clone/fnode.toml", 'project = "shop"\n')
        self.ada.write("clone/.git/HEAD", "")
        self.ada.write("clone/src/x", "")
        self.ada.write("plain/x", "")

    def projects(self, kind, cwd, *options):
        return {row["project"] for row in self.ada.json(kind, "list", *options, cwd=cwd)[LISTS[kind]]}

    def start_all_kinds(self, name):
        self.ada.write(f"{name}/sweep.yaml", "command: ['true']\nmethod: grid\nparameters: {a: [1]}\n")
        self.ada.write(f"{name}/steps.yaml", "steps:\n  one:\n    command: ['true']\n")
        for line in (
            "submit -- true",
            "submit --no-bundle -- true",
            "sweep start sweep.yaml",
            "pipeline run steps.yaml",
            f"schedule add @yearly --name {name} -- true",
            f"service start {name} --gpus 1 --no-wait . -- sleep $PORT",
            f"workspace start {name} . --gpus 1 --no-wait --print",
            f"dataset add {name} sweep.yaml",
            f"model add {name} steps.yaml",
        ):
            self.ada.run(*line.split(), cwd=name)

    def test_all_kinds_of_work_and_their_lists_mean_it(self):
        for kind in LISTS:
            self.assertEqual(self.projects(kind, "clone"), set(), "a project without work has empty lists")
        self.start_all_kinds("clone")
        self.start_all_kinds("plain")
        for kind in LISTS:
            self.assertEqual(self.projects(kind, "clone/src"), {"shop"}, kind)
            self.assertEqual(self.projects(kind, "clone", "--project", "plain"), {"plain"}, kind)
            self.assertEqual(self.projects(kind, "clone", "--all-projects"), {"shop", "plain"}, kind)
            self.assertEqual(self.projects(kind, "plain"), {"shop", "plain"}, kind)
        self.assertNotIn("plain", self.ada.run("export", "--out", "-", cwd="clone"))
        self.assertNotIn("plain", self.ada.run("queue", cwd="clone"))
        self.assertIn("PROJECT", self.ada.run("dataset", "list", cwd="plain"))
        self.assertNotIn("PROJECT", self.ada.run("dataset", "list", cwd="clone"))
        self.assertEqual(self.ada.python(PYTHON_LISTS.format(""), cwd="clone/src").split(), ["1"] * 5)
        self.assertEqual(self.ada.python(PYTHON_LISTS.format("''"), cwd="clone").split(), ["2"] * 5)

    def test_python_means_it_and_a_job_keeps_its_own_project(self):
        code = """
            import foundations, lab_client
            foundations.submit(command=["-c", "pass"], stream_job_logs=False)
            foundations.datasets.add("table", "fnode.toml")
            print(lab_client.Environment().project)
        """
        said = self.ada.python(code, cwd="clone", variables={"FOUNDATIONS_DEFAULT_PROJECT": "setting"})
        self.assertEqual(said.split()[-1], "shop")
        script = self.ada.write("clone/by_hand.py", "import foundations; foundations.log_metric('a', 1)")
        self.ada.python(
            f"import os, sys; del os.environ['FOUNDATIONS_COMMAND_LINE']; os.system('python3 -B {script}')", cwd="clone"
        )
        self.assertEqual([job["project"] for job in self.ada.json("jobs")["jobs"]], ["shop", "shop"])
        self.assertEqual(self.projects("dataset", "plain"), {"shop"})
        inner = '"$FNODE_BIN" dataset add inner fnode.toml && "$FNODE_BIN" submit -- true'
        self.ada.run("submit", "--project", "other", "--wait", "--", "sh", "-c", inner, cwd="clone")
        self.assertEqual(len(self.ada.json("jobs", "--project", "other")["jobs"]), 2)
        self.assertEqual(self.ada.json("dataset", "show", "other/inner")["asset"]["project"], "other")

    def test_the_guide_ranks_only_the_jobs_of_its_reader(self):
        for user, cwd, loss in [
            ("bob", "plain", 0.1),
            ("ada", "clone", 0.2),
            ("ada", "plain", 0.9),
            ("ada", "plain", 0.3),
        ]:
            command = ["submit", "--name", f"{user}-{loss}", "--wait", "--", "python3", "-c", LOSS, str(loss)]
            self.ada.run(*command, cwd=cwd, variables={"FNODE_USER": user})
        line = next(
            line for line in self.ada.run("guide").splitlines() if line.startswith("$ fnode jobs") and "--sort" in line
        )
        ranked = self.ada.json(*line.split()[2:], cwd="plain")["jobs"]
        self.assertEqual([job["name"] for job in ranked], ["ada-0.3", "ada-0.9"])
        self.assertEqual(self.ada.run("jobs", "--metrics").split()[:5], ["JOB", "PROJECT", "NAME", "STATE", "USER"])
