"""A job has one environment, also on machines with different versions of Python and different tools."""

import concurrent.futures
import glob
import json
import os
import pathlib
import re
import shutil
import sys

import pytest

from node.tests.environments.projects import TOOLS, ProjectCase

# isort: split
from testing.lab import until

OWN = "{}.{}".format(*sys.version_info)
SHOW = "import sys, tinya; print('got', tinya.V, 'with %d.%d' % sys.version_info[:2])"
# The first attempt saves a checkpoint and waits.
MOVING = f'python -c "{SHOW}"; cd $FNODE_CHECKPOINT_DIR; test -e step && exit; echo 1 > step; exec tail -f /dev/null'


def other_python():
    """The version and the path of a Python that differs from this one."""
    pyenv = os.environ.get("PYENV_ROOT", os.path.expanduser("~/.pyenv"))
    for path in sorted(glob.glob("/usr/bin/python3.*") + glob.glob(f"{pyenv}/versions/*/bin/python3.*"), reverse=True):
        if (found := re.fullmatch(r".*/python(3\.\d+)", path)) and found[1] != OWN and int(found[1][2:]) >= 8:
            return found[1], path
    return None


@pytest.mark.thorough
class Mixed(ProjectCase):
    def start_with(self, node, python=None, has_uv=True, index="main"):
        """Starts a node that has only this Python."""
        tools = self.lab.disk(node) / "tools"
        tools.mkdir()
        for name in ("sh", "env", "tail", "true"):
            (tools / name).symlink_to(shutil.which(name))
        (tools / "python3").symlink_to(python or os.path.realpath(sys.executable))
        if has_uv:
            (tools / "uv").symlink_to(TOOLS["uv"] or self.skipTest("uv is not installed"))
        variables = {"PATH": str(tools), "PYENV_ROOT": "/none", "UV_PYTHON_INSTALL_DIR": "/none"}
        self.lab.start(
            node, "--cpus", "1", "--gpus", "0", variables={**variables, "PIP_INDEX_URL": f"{self.url}/{index}/"}
        )
        self.lab.meet()

    def start_unequal(self):
        self.other, path = other_python() or self.skipTest("it needs a second version of Python")
        self.start_with("b", path)
        self.start_with("a")
        self.write({"requirements.txt": "tinya\n"})

    def submit(self, *words):
        return json.loads(self.lab.run("b", "submit", "--json", self.project, *words))["id"]

    def job(self, job):
        return self.lab.json("b", "job", "show", job)

    def log(self, job):
        until(lambda: self.job(job)["state"] in ("completed", "failed"))
        return self.fnode("logs", job)

    def occupy(self, node):
        job = self.submit("--no-env", "--node", node, "--", "tail", "-f", "/dev/null")
        until(lambda: self.job(job)["state"] == "running")
        return job

    def start_on_a(self):
        """Returns a job that runs on node a, and whose checkpoint node b has."""
        self.lab.run("b", "node", "drain", "b")
        job = self.submit("--", "sh", "-c", MOVING)
        until(lambda: f"got 1.0 from main with {OWN}" in self.fnode("logs", job))
        self.lab.run("b", "node", "undrain", "b")
        return job

    def leave_wheel_for_own_python(self):
        (wheel,) = (self.index / "main/tinya").iterdir()
        wheel.rename(wheel.with_name(f"tinya-1.0-cp{OWN.replace('.', '')}-none-any.whl"))

    def test_a_moved_job_keeps_its_versions(self):
        self.start_with("b")
        self.start_with("a")
        self.write({"requirements.txt": "tinya\n"})
        job = self.start_on_a()
        self.add_wheel("main", "tinya", "2.0")
        self.lab.run("a", "shutdown", "--jobs")
        self.assertEqual(re.findall("got ...", self.log(job)), ["got 1.0"] * 2)
        self.assertFalse(self.job(job).get("warning"))
        self.assertIn("got 2.0", self.value("tinya"))

    def test_a_job_waits_instead_of_changing_its_python(self):
        self.start_unequal()
        job = self.start_on_a()
        self.lab.run("a", "shutdown", "--jobs")
        until(lambda: f"python was {OWN} and is {self.other}" in self.fnode("job", "explain", job))
        self.lab.restart("a")
        self.assertEqual(self.log(job).count(f"got 1.0 from main with {OWN}"), 2)

    def test_a_moved_job_that_cannot_be_built_waits_for_its_node(self):
        self.start_unequal()
        self.leave_wheel_for_own_python()
        job = self.start_on_a()
        self.lab.run("a", "shutdown", "--jobs")
        until(lambda: "whose build has failed" in self.fnode("job", "explain", job))
        self.lab.restart("a")
        self.assertEqual(self.log(job).count(f"got 1.0 from main with {OWN}"), 2)

    @pytest.mark.gate
    def test_the_jobs_of_an_array_have_one_python(self):
        self.start_unequal()
        array = self.submit("--array", "1-6", "--", "python", "-c", SHOW)
        self.lab.run("b", "job", "wait", array)
        logs = [self.fnode("logs", f"{array}/{index}") for index in range(1, 7)]
        # The record of the other node can arrive late. The job that has missed it must then say so.
        pythons = {
            re.search("got .* with (.*)", log)[1] for log in logs if "differs from that of the first job" not in log
        }
        self.assertEqual(len(pythons), 1, logs)
        self.assertLessEqual(sum("differs" in log for log in logs), 2, logs)

    def test_an_array_in_the_pythons_of_its_nodes_names_the_difference(self):
        self.start_unequal()
        waits = f"import os, time\nwhile not os.path.exists('{self.lab.shared}/go'): time.sleep(0.05)"
        self.write({"waits.py": waits, "run.sh": "python3 waits.py"})
        array = self.submit("--no-env", "--array", "1-2", "--", "sh", "run.sh")
        until(lambda: self.job(array)["array"]["running"] == 2)
        (self.lab.shared / "go").touch()
        self.assertEqual(sum("first job: python was" in self.log(f"{array}/{index}") for index in (1, 2)), 1)
        self.assertRegex(self.fnode("job", "show", array), "job [12], and maybe others: .* python was")

    def test_a_resumed_rerun_in_the_python_of_its_node_names_the_difference(self):
        self.start_unequal()
        saves = "import os, pathlib; pathlib.Path(os.environ['FNODE_CHECKPOINT_DIR'], 'step').write_text('1'); exit(1)"
        job = self.submit("--no-env", "--node", "a", "--checkpoint", "out", "--", "python3", "-c", saves)
        self.log(job)
        again = self.lab.json("b", "job", "rerun", job, "--resume", "--node", "b")["id"]
        self.assertIn(f"first run: python was {OWN} and is {self.other}", self.log(again))
        self.assertIn(f"python was {OWN}", self.job(again)["warning"])

    def test_an_equal_node_with_a_stale_index_passes_the_job_on(self):
        self.start_with("b", index="stale")
        self.start_with("a")
        self.add_wheel("stale", "tinya", "0.5")
        self.write({"requirements.txt": "tinya==1.0\n"})
        busy = self.occupy("a")
        job = self.submit("--", "python", "-c", SHOW)
        until(lambda: "whose build has failed" in self.fnode("job", "explain", job))
        self.fnode("stop", busy)
        self.assertIn("got 1.0 from main", self.log(job))

    def test_the_rerun_of_an_array_keeps_its_versions_if_its_first_job_never_ran(self):
        self.start_with("b")
        self.write({"requirements.txt": "tinya\n"})
        self.lab.run("b", "node", "drain", "b")
        array = self.submit("--array", "1-2", "--", "python", "-c", SHOW + "; sys.exit(1)")
        self.fnode("stop", f"{array}/1")
        self.lab.run("b", "node", "undrain", "b")
        self.assertIn("got 1.0", self.log(f"{array}/2"))
        self.add_wheel("main", "tinya", "2.0")
        self.write({"requirements.txt": "tinya>0\n"})
        again = json.loads(self.lab.run("b", "job", "rerun", array, "--failed", "--fresh", "--json", cwd=self.project))[
            "id"
        ]
        self.assertIn("got 1.0", self.log(f"{again}/2"))

    def test_ranks_fail_if_only_one_node_has_the_python_of_the_first(self):
        self.start_unequal()
        job = self.submit("--nodes", "2", "--separate-directories", "--", "python", "-c", SHOW)
        until(lambda: self.job(job)["state"] == "failed")
        self.assertIn("had first: python was", self.fnode("job", "show", job))

    @pytest.mark.gate
    def test_a_job_waits_for_the_python_of_its_project_and_fails_if_no_node_has_it(self):
        self.start_unequal()
        self.write({".python-version": OWN + "\n"})
        busy = self.occupy("a")
        job = self.submit("--", "python", "-c", SHOW)
        until(lambda: f"has no Python {OWN}" in self.fnode("job", "explain", job))
        self.assertIn(f"requires Python =={OWN}.*", self.python(SHOW, "--node", "b"))
        self.fnode("stop", busy)
        self.assertIn(f"with {OWN}", self.log(job))
        self.write({".python-version": "3.99\n"})
        self.assertIn("requires Python ==3.99.*", self.python(SHOW))

    def test_a_node_that_cannot_build_passes_the_job_on_but_a_wrong_requirement_fails(self):
        self.start_unequal()
        self.leave_wheel_for_own_python()
        busy = self.occupy("a")
        job = self.submit("--", "python", "-c", SHOW)
        until(lambda: "whose build has failed" in self.fnode("job", "explain", job))
        self.write({"requirements.txt": "tinya==9\n"})
        wrong = self.submit("--", "python", "-c", SHOW)
        until(lambda: self.job(wrong)["state"] == "failed")
        self.assertIn("tinya==9", self.job(wrong)["ending"]["text"])
        self.fnode("stop", busy)
        self.assertIn(f"with {OWN}", self.log(job))

    def test_a_follower_gets_the_whole_output_and_the_end_of_a_job_that_was_passed_on(self):
        self.start_unequal()
        self.leave_wheel_for_own_python()
        busy = self.occupy("a")
        with concurrent.futures.ThreadPoolExecutor() as pool:
            followed = pool.submit(self.lab.run, "b", "run", "--", "python", "-c", SHOW, cwd=self.project)
            waiting = until(lambda: [it for it in self.lab.json("b", "jobs")["jobs"] if it["id"] != busy])[0]["id"]
            until(lambda: "whose build has failed" in self.fnode("job", "explain", waiting))
            self.fnode("stop", busy)
            self.assertIn(f"got 1.0 from main with {OWN}", followed.result())

    def test_a_python_without_ensurepip_is_reported_and_fails_no_job(self):
        version, real = other_python() or self.skipTest("it needs a second version of Python")
        bare, library = self.lab.shared / "bare", pathlib.Path(real).resolve().parents[1] / f"lib/python{version}"
        (bare / "bin").mkdir(parents=True)
        (bare / "lib" / library.name).mkdir(parents=True)
        shutil.copy(real, bare / "bin")
        for entry in library.iterdir():
            if entry.name != "ensurepip":
                (bare / "lib" / library.name / entry.name).symlink_to(entry)
        self.start_with("b", bare / f"bin/python{version}", has_uv=False)
        self.start_with("a")
        self.write({"requirements.txt": "tinya\n"})
        self.assertRegex(
            self.fnode("doctor", "--cluster", "--node", "b"), f"b: environments +warning.*install python{version}-venv"
        )
        array = self.submit("--array", "1-4", "--", "python", "-c", SHOW)
        self.lab.run("b", "job", "wait", array)
