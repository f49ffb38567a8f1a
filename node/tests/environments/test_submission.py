"""What a submission says about the packages and the command of a job, and a project that is a package."""

from node.tests.environments.projects import ProjectCase

# Like the real ones, it points at the sources and writes a module beside them.
BACKEND = """
import os, zipfile
def build_editable(directory, config_settings=None, metadata_directory=None):
    open("src/lab/_built.py", "w").write("B = 'built'")
    with zipfile.ZipFile(os.path.join(directory, "lab-1-py3-none-any.whl"), "w") as wheel:
        wheel.writestr("lab.pth", os.path.abspath("src") + "\\n")
        wheel.writestr("lab-1.dist-info/METADATA", "Metadata-Version: 2.1\\nName: lab\\nVersion: 1\\n")
        wheel.writestr("lab-1.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
        wheel.writestr("lab-1.dist-info/RECORD", "")
    return "lab-1-py3-none-any.whl"
"""
PROJECT = """[project]\nname = "lab"\nversion = "1"
[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]\n"""
TRAIN = "import lab, lab._built, os; print('got', lab.V, lab._built.B, os.path.relpath(lab.__file__))"


class Submission(ProjectCase):
    def test_the_own_package_comes_from_the_job_and_an_edit_builds_nothing(self):
        self.start("a", "uv")
        self.write({"pyproject.toml": PROJECT, "backend.py": BACKEND, "train.py": TRAIN})
        for number, options in enumerate([[], [], ["--warm"], ["--warm"]]):
            self.write({"src/lab/__init__.py": f"V = {number // 2}"})
            output = self.fnode("submit", "--follow", *options, "--", "python", "train.py")
            self.assertIn(f"got {number // 2} built src/lab/__init__.py", output)
            self.assertIn("the packages come from pyproject.toml", output)
            self.assertNotIn("starts cold", output)
            self.assertEqual("uv pip install" in output, number == 0, output)

    def test_files_without_packages_define_no_environment_and_ignored_ones_are_named(self):
        self.start("a")
        self.write({"pyproject.toml": "[tool.ruff]\n", "requirements.txt": "# none\r\n".encode("utf-16")})
        self.write({"requirements-dev.txt": "tinya\n"})
        output = self.python("print('got', 1)")
        self.assertIn("got 1", output)
        self.assertIn("the job gets your active Python; ignored: requirements-dev.txt (", output)
        self.assertIn("has no file other.txt", self.python("", "--packages", "other.txt"))
        self.write({"requirements.txt": "tinya @ file:///no/conda-bld/tinya_17/work\n"})
        self.assertRegex(self.python(""), "could not be built: .*in a conda environment.*--active-env")
        self.write({"requirements.txt": "-e ../common\n"})
        self.assertRegex(self.python(""), "could not be built: .*outside the project")

    def test_a_job_for_conda_waits_for_a_node_that_has_it(self):
        self.start("a")
        self.write({"environment.yml": "dependencies: [python]\n"})
        job = self.lab.json("a", "submit", "--", "true", cwd=self.project)["id"]
        self.assertIn("has neither micromamba nor conda", self.fnode("job", "explain", job))

    def test_usual_slips_get_their_hint(self):
        self.start("a")
        self.write({"run.sh": "#!/bin/sh\r\ntrue\r\n", "a.ipynb": "{}"})
        (self.project / "run.sh").chmod(0o755)
        for command, hint in [
            (["python train.py --lr 1"], "failed: .*sh -c 'LINE'"),
            (["SEED=1", "python", "train.py"], "failed: .*--env NAME=VALUE"),
            (["./run.sh"], "failed: .*Windows line ends"),
            (["a.ipynb"], "failed: .*jupyter execute"),
        ]:
            with self.subTest(command):
                self.assertRegex(self.fnode("submit", "--follow", "--", *command), hint)
        self.assertIn("no shell reads the command", self.lab.refused("a", "submit", "--", "true", "&&", "true"))
