"""The commands and the Python package find the same project, and work does not leave a closed one unasked."""

import json
import subprocess
import sys
import unittest

from testing.lab import ROOT, Lab

FOUND = """
    import foundations
    from foundations import _project
    try:
        print(_project.current())
    except foundations.ConfigurationError as error:
        print("refused:", error)
"""
# The text of fnode.toml, and the project. None: the file is refused.
FILES = [
    ("", "plain"),
    ("cache = false\n\n  project='a b' # why\n", "a b"),
    ('\ufeff# project = "old"\r\n"project" = "caf\\u00e9 #1"\r\n', "café #1"),
    ('withhold = [\n  "A", # one\n  \'B*\',\n]\nshared = []\nvariables = ["C"]\nproject = """\nx\\\n  y"""', "xy"),
    ("project = '''it's'''\ncache=true", "it's"),
    ("project = vision", None),
    ('project = "a/b"', None),
    ('project = " "', None),
    ('project = "a\\qb"', None),
    ("project = 3", None),
    ('name = "a"', None),
    ('project = "a"\nproject = "a"', None),
    ('project = "a" cache = true', None),
    ('[fnode]\nproject = "a"', None),
    ('cache = "true"', None),
    ('shared = "*.csv"', None),
    ('shared = ["a" "b"]', None),
    ('shared = ["a", 1]', None),
    ('shared = ["*", "!./key"]', None),
    ('shared = ["a"', None),
]
ADDRESSES = [
    "git@example.org:lab/study.git",
    "ssh://git@Example.org:2222/lab/study/",
    "https://ada:secret@example.org/lab/study.git?token=secret",
]


def git(directory, *words):
    author = ["-c", "user.name=A", "-c", "user.email=a@example.org"]
    subprocess.run(["git", *author, *map(str, words)], cwd=directory, check=True, capture_output=True)


class Case(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self)
        self.lab.start("a", desk=True)
        self.ada = self.lab.colleague("ada", "a")

    def repository(self, name):
        self.ada.write(f"{name}/src/track.py", "import foundations; foundations.log_metric('loss', 1)")
        top = self.ada.home / name
        git(top, "init")
        for message in name, "second":
            git(top, "add", ".")
            git(top, "commit", "--allow-empty", "-m", message)
        return top

    def of_command(self, cwd, **more):
        added = self.ada.call("--json", "dataset", "add", "rows", __file__, cwd=cwd, **more)
        return json.loads(added.stdout)["project"] if added.returncode == 0 else "refused: " + added.stderr

    def of_python(self, cwd, **more):
        return self.ada.python(FOUND, cwd=cwd, **more).strip()

    def track(self, cwd):
        variables = {**self.ada.variables, "PYTHONPATH": ROOT / "node/sdk", "FOUNDATIONS_COMMAND_LINE": None}
        return self.lab.execute([sys.executable, "-B", "track.py"], variables, cwd=self.ada.home / cwd)

    def projects_of_jobs(self):
        return sorted({job["project"] for job in self.ada.json("jobs", "--all")["jobs"]})


class Finding(Case):
    def assert_found(self, cwd, project, **more):
        self.assertEqual((self.of_command(cwd, **more), self.of_python(cwd, **more)), (project, project))

    def test_the_sources_have_one_order(self):
        self.ada.write("plain/below/x", "")
        self.assert_found("plain/below", "below")
        top = self.repository("birds")
        self.assert_found("birds/src", "birds")
        git(top, "worktree", "add", "../branch")
        self.assert_found("branch/src", "birds")
        self.ada.write(".foundations/config/execution/default.config.yaml", "default_project: setting\n")
        self.assert_found("birds/src", "setting")
        self.ada.write("birds/fnode.toml", 'project = "file"')
        self.assert_found("birds/src", "file", variables={"FOUNDATIONS_DEFAULT_PROJECT": "variable"})
        self.assert_found("plain", "variable", variables={"FOUNDATIONS_DEFAULT_PROJECT": "variable"})
        both = '"$FNODE_BIN" dataset add inner fnode.toml && python3 -c "$0"'
        code = "from foundations import datasets; print(datasets.version('inner').project)"
        self.assertEqual(
            self.ada.run("run", "--project=job", "--", "sh", "-c", both, code, cwd="birds").split()[-1], "job"
        )

    def test_both_read_the_same_files_and_refuse_the_same(self):
        for text, project in FILES:
            with self.subTest(text):
                self.ada.write("plain/fnode.toml", text)
                if project:
                    self.assert_found("plain", project)
                    continue
                for said in self.of_command("plain"), self.of_python("plain"):
                    self.assertRegex(said, r'\Arefused: .*fnode.toml: .*(project = "NAME"|would match nothing)')

    def test_a_broken_file_stops_a_script_and_every_command_about_work(self):
        self.repository("birds")
        self.ada.write("birds/fnode.toml", "project = vision")
        done = self.track("birds/src")
        self.assertNotEqual(done.returncode, 0)
        self.assertIn("fnode.toml", done.stderr)
        for line in "logs train", "model show net", "submit --project other -- true":
            self.assertIn("fnode.toml", self.ada.refused(*line.split(), cwd="birds/src"))
        self.assertEqual(self.projects_of_jobs(), [])

    def test_an_unrelated_repository_with_the_same_name_joins_only_when_asked(self):
        for owner in "one", "two":
            git(self.repository(f"{owner}/code"), "remote", "add", "origin", f"git@example.org:{owner}/code")
        self.assertEqual(self.of_command("one/code"), "code")
        self.assertIn("another repository with the same name", self.of_command("two/code"))
        self.ada.run("submit", "--project", "code", "--", "true", cwd="two/code")
        self.assertEqual(self.of_command("two/code"), "code")


class Clones(Case):
    def setUp(self):
        super().setUp()
        self.top = self.repository("study")
        git(self.top, "remote", "add", "origin", ADDRESSES[0])
        self.ada.run("submit", "--project", "clinic", "--", "true", cwd="study")
        self.lab.run("a", "user", "add", "ada")
        self.lab.run("a", "project", "member", "add", "clinic", "ada")

    def assert_refused(self, cwd):
        for line in "submit -- true", "dataset add rows track.py", "model add net track.py", "workspace start w .":
            self.assertIn("closed project clinic", self.ada.refused(*line.split(), cwd=f"{cwd}/src"), line)
        self.assertIn("closed project clinic", self.track(f"{cwd}/src").stdout)
        self.assertEqual(self.projects_of_jobs(), ["clinic"])
        self.assertEqual(self.ada.json("dataset", "list")["assets"], [])

    def test_a_clone_is_known_by_its_first_commit(self):
        git(self.ada.home, "clone", self.top, "copy")
        git(self.ada.home / "copy", "remote", "remove", "origin")
        self.assert_refused("copy")
        self.assertIn(
            "closed project clinic", self.of_command("copy", variables={"FOUNDATIONS_DEFAULT_PROJECT": "mine"})
        )

    def test_a_shallow_clone_is_known_by_any_spelling_of_its_origin(self):
        git(self.ada.home, "clone", "--depth=1", f"file://{self.top}", "shallow")
        self.assert_refused("shallow")
        for address in [*ADDRESSES, "git@elsewhere.example:clinic.git"]:
            git(self.ada.home / "shallow", "remote", "set-url", "origin", address)
            self.assertIn("closed project clinic", self.of_command("shallow"), address)
            self.assertIn("closed project clinic", self.track("shallow/src").stdout, address)

    def test_a_worktree_is_refused_and_a_chosen_project_is_not(self):
        git(self.top, "worktree", "add", "../branch")
        self.assert_refused("branch")
        self.ada.run("submit", "--project", "demo", "--", "true", cwd="branch")
        self.ada.write("branch/fnode.toml", 'project = "clinic"')
        self.assertEqual(self.of_command("branch/src"), "clinic")
        self.repository("unrelated")
        self.ada.run("dataset", "add", "clinic/more", __file__, cwd="unrelated")
        self.assertEqual(self.of_command("unrelated"), "unrelated")
