"""A build of packages takes neither the CPUs nor the memory of running jobs."""

import pathlib
import subprocess

import pytest
from node.tests.outages.outage_case import OutageCase, until

# A package that needs no index. It notes what its build has seen.
BACKEND = """
import os, subprocess, sys, zipfile

def build_wheel(wheel_directory, config_settings=None, metadata_directory=None):
    compile = [sys.executable, "-c", "import time; data = b'1' * (20 << 20); time.sleep(60)"]
    compilers = []
    for _ in range(int(os.environ.get("COMPILERS", 0))):
        compilers.append(subprocess.Popen(compile))
        subprocess.run(["sleep", "0.3"])
    seen = [open("/proc/self/oom_score_adj").read().strip(), os.environ["MAX_JOBS"], os.environ["CMAKE_BUILD_PARALLEL_LEVEL"]]
    with zipfile.ZipFile(f"{wheel_directory}/kernels-1.0-py3-none-any.whl", "w") as wheel:
        wheel.writestr("kernels.py", f"print('seen', *{seen})")
        wheel.writestr("kernels-1.0.dist-info/METADATA", "Metadata-Version: 2.1\\nName: kernels\\nVersion: 1.0\\n")
        wheel.writestr("kernels-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
        wheel.writestr("kernels-1.0.dist-info/RECORD", "")
    return "kernels-1.0-py3-none-any.whl"
"""
PROJECT = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n'


class Builds(OutageCase):
    def setUp(self):
        self.start("", network=False)
        self.lab.start("a", "--cpus", "2")
        self.ada = self.lab.colleague("ada", "a")
        self.ada.write("p/requirements.txt", "./vendor")
        self.ada.write("p/vendor/pyproject.toml", PROJECT)
        self.ada.write("p/vendor/backend.py", BACKEND)

    def build(self, *options):
        job = self.ada.json("submit", "p", *options, "--", "python", "-c", "import kernels")["id"]
        self.ada.call("wait", job)
        return self.ada.run("logs", job)

    @pytest.mark.thorough
    def test_it_has_the_highest_score_and_the_cpus_of_its_job(self):
        self.assertIn("seen 1000 2 2", self.build("--cpus", "2"))
        self.assertIn("seen 1000 2 2", self.build("--cpus", "1"), "other CPUs need no other environment")
        self.assertIn("seen 1000 1 1", self.build("--cpus", "1", "--build-env", "MAX_JOBS=64"))

    def test_it_ends_before_a_larger_job_without_a_memory_limit(self):
        own = dict(line.split(":", 2)[1:] for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines())
        above = f"/sys/fs/cgroup/memory{own['memory']}" if "memory" in own else f"/sys/fs/cgroup{own.get('', '')}/.."
        group = pathlib.Path(above, self.lab.base.name)
        try:
            group.mkdir()
            self.addCleanup(
                until, lambda: subprocess.run(["rmdir", group], capture_output=True, check=False).returncode == 0
            )
            self.addCleanup(self.lab.end_processes, "a")
            (group / ("memory.limit_in_bytes" if "memory" in own else "memory.max")).write_text(str(800 << 20))
            for process in self.lab.processes("a"):
                (group / "cgroup.procs").write_text(str(process))
        except OSError:
            self.skipTest("it needs the right to limit the memory of a control group")
        code = "import time; data = b'1' * (400 << 20); print('training'); time.sleep(600)"
        self.submit("training", script=f'python3 -c "{code}"')
        until(lambda: "training" in self.ada.run("logs", "training"))
        self.assertIn("the node ran out of memory", self.build("--build-env", "COMPILERS=40"))
        self.assertEqual((self.job("training")["state"], len(self.job("training")["attempts"])), ("running", 1))
