"""A job has the Python and the packages that its command has by hand, or it does not start."""

import base64
import hashlib
import json
import os
import subprocess
import sys

import pytest

from node.tests.environments.projects import BACKEND, OWN_BACKEND, ProjectCase

# isort: split
from testing.lab import until

SHOW = "import tinya; print('got', tinya.V)"


class ActiveCase(ProjectCase):
    def make(self, place, *packages):
        """A virtual environment with packages of the index. Returns its directory of packages."""
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", place], check=True)
        self.install(place, *packages)
        (site,) = place.glob("lib/*/site-packages")
        return site

    def install(self, place, *packages):
        pip = [sys.executable, "-m", "pip", "--python", place / "bin/python", "install", "-qi", f"{self.url}/main/"]
        if packages:
            subprocess.run([*pip, *packages], check=True, env=self.lab.environment)

    def activate(self, place):
        self.lab.environment["PATH"] = f"{place}/bin:{os.environ['PATH']}"

    def by_hand(self, code):
        options = {"env": self.lab.environment, "cwd": self.project, "text": True}
        return subprocess.check_output(["python", "-c", code], **options)

    def start_lab(self, **variables):
        """The newest tinya is 2.0. Nodes see what is in `shared`, but not what is in `private`."""
        self.start("a", **variables)
        self.add_wheel("main", "tinya", "2.0")
        self.write({"README": ""})
        self.shared, self.private = self.lab.shared / "venv", self.lab.base / "venv"

    def assert_not_started(self, output, cause):
        self.assertNotIn("got ", output.replace("'got'", ""))
        self.assertRegex(output, cause)


class Environments(ActiveCase):
    def test_a_node_that_sees_the_environment_uses_it_without_an_index(self):
        self.start_lab(PIP_NO_INDEX="1")
        (self.make(self.shared, "tinya==1.0") / "loose.py").write_text("V = 7")
        self.activate(self.shared)
        code = "import loose, sys, tinya; print('got', loose.V, tinya.V, sys.prefix)"
        for options in [], ["--no-bundle"], ["--active-env"]:
            output = self.python(code, *options)
            self.assertIn(self.by_hand(code), output)
            self.assertNotIn("warning", output)
        self.assertIn("No module named 'loose'", self.python(code, "--no-env"))

    def test_any_other_node_builds_it_again(self):
        self.start_lab()
        self.make(self.private, "tinya==1.0")
        self.activate(self.private)
        code = SHOW + "; import importlib.util as it; print(it.find_spec('tinyb'), it.find_spec('yaml'))"
        self.assertIn(self.by_hand(code), self.python(code))
        self.assertNotIn("pip install", self.python(code, "--no-bundle"))

    def test_what_no_index_has_ends_the_job_before_its_command(self):
        self.start_lab()
        self.add_wheel("local", "mine", "1.0")
        site = self.make(self.private, "tinya==1.0", *self.index.glob("local/mine/*"))
        (site / "loose.py").write_text("")
        # Unlike real wheels, those of these tests list no hashes.
        module, record = site / "tinya/__init__.py", site / "tinya-1.0.dist-info/RECORD"
        digest = base64.urlsafe_b64encode(hashlib.sha256(module.read_bytes()).digest()).decode().rstrip("=")
        record.write_text(f"tinya/__init__.py,sha256={digest},{module.stat().st_size}\n")
        os.utime(record, (1, 1))
        self.activate(self.private)
        self.assert_not_started(self.python(SHOW), r"no index has mine from .*\.whl, loose.py;")
        module.write_text("V = 'edited'")
        for options in [], ["--active-env"]:
            cause = r"no index has mine from .*\.whl, your edit \S+ of tinya/__init__.py, loose.py"
            self.assert_not_started(self.python(SHOW, *options), cause)

    @pytest.mark.thorough
    def test_a_package_that_setup_py_has_linked_is_built_from_the_project(self):
        self.start_lab()
        backend = BACKEND.format(name="lab", value="7", needs="")
        self.write({"lib/pyproject.toml": OWN_BACKEND, "lib/backend.py": backend, "lib/src/lab.py": "V = 7"})
        site = self.make(self.private)
        (site / "lab.egg-link").write_text(f"{self.project}/lib/src\n../")
        (site / "easy-install.pth").write_text(f"{self.project}/lib/src\n")
        self.activate(self.private)
        self.assertIn(self.by_hand("import lab; print('got', lab.V)"), self.value("lab"))

    def test_a_job_that_waits_for_the_node_with_its_environment_names_the_cause(self):
        self.start_lab()
        self.start("b")
        place = self.lab.disk("b") / "venv"
        (self.make(place) / "loose.py").write_text("")
        busy = self.lab.json("a", "submit", "--no-bundle", "--node=b", "--cpus=2", "--", "sleep", "1000")["id"]
        until(lambda: self.lab.json("a", "job", "show", busy)["state"] == "running")
        self.activate(place)
        job = self.lab.json("a", "submit", "--no-bundle", "--", "python", "-c", "import loose")["id"]
        until(lambda: "no index has loose.py" in self.fnode("job", "explain", job))
        self.fnode("stop", busy)
        self.lab.run("a", "job", "wait", job)

    def test_a_job_without_python_needs_no_environment_and_a_hidden_python_fails(self):
        self.start_lab(PIP_NO_INDEX="1")
        self.make(self.private, "tinya==1.0")
        self.activate(self.private)
        self.assertIn("got 1\n", self.fnode("submit", "--follow", "--", "echo", "got", "1"))
        hidden = self.fnode("submit", "--follow", "--", "sh", "-c", "p=pyt; ${p}hon -c 'print(\"got\", 1)'")
        self.assert_not_started(hidden, "does not have your active environment.*--active-env")

    def test_a_rerun_gets_what_was_installed_since_and_the_comparison_names_it(self):
        self.start_lab()
        self.make(self.shared, "tinya==1.0")
        self.activate(self.shared)
        self.python(SHOW, "--name", "old")
        self.install(self.shared, "tinya==2.0")
        self.assertIn(self.by_hand(SHOW), self.fnode("job", "rerun", "old", "--name", "new", "--follow"))
        self.assertRegex(self.fnode("job", "compare", "old", "new"), r"package tinya +1\.0 +2\.0")

    @pytest.mark.thorough
    def test_a_waiting_job_keeps_the_versions_of_its_submission(self):
        self.start_lab()
        self.make(self.shared, "tinya==1.0")
        self.activate(self.shared)
        expected = self.by_hand(SHOW)
        self.fnode("pause")
        self.fnode("submit", "--name", "waits", "--", "python", "-c", SHOW)
        self.install(self.shared, "tinya==2.0")
        self.fnode("resume")
        self.assertIn(expected, self.fnode("logs", "--follow", "waits"))

    @pytest.mark.thorough
    def test_a_job_is_left_to_the_node_that_sees_its_environment(self):
        self.start_lab()
        self.start("b")
        place = self.lab.disk("b") / "venv"
        (self.make(place) / "loose.py").write_text("V = 7")
        self.activate(place)
        code = "import loose, os; print('got', os.environ['FNODE_NODE'])"
        array = json.loads(self.fnode("submit", "--json", "--array", "1-4", "--", "python", "-c", code))["id"]
        self.lab.run("a", "job", "wait", array)
        for index in range(1, 5):
            self.assertIn("got b", self.fnode("logs", f"{array}/{index}"))

    def test_the_cache_tells_environments_apart(self):
        self.start_lab()
        other = self.lab.shared / "other"
        self.make(self.shared, "tinya==1.0")
        self.make(other, "tinya==2.0")
        for place, is_reused in (self.shared, False), (other, False), (self.shared, True):
            self.activate(place)
            output = self.fnode("run", "--cache", "--", "python", "-c", SHOW)
            self.assertIn(self.by_hand(SHOW), output)
            self.assertEqual("reus" in output, is_reused, output)


class Lists(ActiveCase):
    @pytest.mark.thorough
    def test_an_unpinned_requirement_gets_the_active_version_unless_the_list_forbids_it(self):
        self.start_lab()
        self.make(self.private, "tinya==1.0")
        self.activate(self.private)
        self.write({"requirements.txt": "tinya\n"})
        self.assertIn(self.by_hand(SHOW), self.python(SHOW))
        self.write({"requirements.txt": "tinya>1\n"})
        self.assertIn("got 2.0", self.python(SHOW))

    @pytest.mark.thorough
    def test_the_nearest_list_counts_with_paths_from_its_directory(self):
        self.start_lab()
        wheel = self.index / "main/tinya/tinya-1.0-py3-none-any.whl"
        files = {"requirements.txt": "tinya==2.0", "app/requirements.txt": f"./{wheel.name}", "app/scripts/a.py": ""}
        self.write({**files, f"app/{wheel.name}": wheel.read_bytes()})
        output = self.python(SHOW, "--chdir", "app/scripts")
        self.assertIn("got 1.0", output)
        self.assertNotIn("warning", output)

    def test_a_package_without_dependencies_is_no_list(self):
        self.start_lab()
        self.make(self.shared, "tinya==1.0")
        self.activate(self.shared)
        self.write({"setup.py": "from setuptools import setup\nsetup(name='lab', install_requires = [])\n"})
        self.assertIn(self.by_hand(SHOW), self.python(SHOW, "--name", "first"))
        self.assertIn(self.by_hand(SHOW), self.fnode("job", "rerun", "first", "--fresh", ".", "--follow"))

    def test_a_project_of_another_tool_needs_its_active_environment(self):
        self.start_lab()
        self.make(self.shared, "tinya==1.0")
        self.write({"pyproject.toml": '[project]\nname = "a"\ndependencies = ["tinya"]\n', "pdm.lock": ""})
        self.lab.environment["PATH"] = f"{sys.base_prefix}/bin:/usr/bin:/bin"
        self.assert_not_started(self.python(SHOW), "cannot install the packages of pdm.lock")
        self.activate(self.shared)
        self.assertIn(self.by_hand(SHOW), self.python(SHOW))


class Systems(ActiveCase):
    def test_without_an_environment_an_import_of_another_version_ends_the_job(self):
        of_node = self.lab.shared / "of-node"
        self.add_wheel("main", "tinya", "3.0")
        self.make(of_node, "tinya==3.0", "tinyb")
        self.start_lab(PATH=f"{of_node}/bin:/usr/bin:/bin")
        self.lab.environment["PATH"] = f"{sys.base_prefix}/bin:/usr/bin:/bin"
        own = self.lab.base / "home/.local/lib/python{}.{}/site-packages".format(*sys.version_info)
        pip = [sys.executable, "-m", "pip", "install", "-qi", f"{self.url}/main/", "--target", own, "tinya==1.0"]
        subprocess.run(pip, check=True, env=self.lab.environment)
        code = "try: import tinya\nexcept BaseException: pass\nprint('got', 1)"
        self.assert_not_started(self.python(code), "this node has tinya 3.0, but the Python of your shell has 1.0")
        self.assertIn("got 2.0", self.value("tinyb"))
        self.assertIn("got 3.0", self.value("tinya", "--no-env"))
