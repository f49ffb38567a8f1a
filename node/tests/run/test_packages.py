"""A job imports its own copy of the project, and its pip changes no other job."""

import pathlib
import subprocess
import sys
import zipfile

import pytest
from node.tests.run import desk_case


class Packages(desk_case.DeskCase):
    def wheel(self, name, version):
        with zipfile.ZipFile(self.project / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
            info = f"{name}-{version}.dist-info"
            wheel.writestr(f"{name}.py", f"def main(): print('{name}', {version})")
            wheel.writestr(f"{info}/METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
            wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
            wheel.writestr(f"{info}/entry_points.txt", f"[console_scripts]\n{name} = {name}:main\n")
            wheel.writestr(f"{info}/RECORD", "")
        return f"./{name}-{version}-py3-none-any.whl"

    @pytest.mark.thorough
    def test_pip_installs_and_upgrades_for_one_job(self):
        self.write({"requirements.txt": self.wheel("first", 1)})
        new = f"{self.wheel('first', 2)} {self.wheel('second', 1)}"
        for options in [], ["--environment", "lenient"], ["--no-env"]:
            script = f"python3 -m pip install -q {new} > $TMPDIR/log 2>&1 || cat $TMPDIR/log; first; second"
            self.assertEqual(self.sh(f"{script}; python3 -c 'import second'", *options).stdout, "first 2\nsecond 1\n")
            self.assertIn("No module named 'second'", self.sh("python3 -c 'import second'", *options, code=1).stderr)
        self.assertEqual(self.sh("first").stdout, "first 1\n")

    def test_the_packages_are_those_of_the_directory_in_which_the_job_starts(self):
        self.write({"requirements.txt": self.wheel("near", 1), "app/requirements.txt": "." + self.wheel("near", 2)})
        self.assertEqual(self.sh("near", "..", cwd="app").stdout, "near 2\n")

    @pytest.mark.thorough
    def test_a_failed_build_names_the_way_without_one(self):
        self.write({"requirements.txt": "./absent-1-py3-none-any.whl"})
        done = self.lab.call("desk", "run", "--", "python3", "-V", cwd=self.project)
        self.assertEqual((done.stdout, done.returncode > 0), ("", True))
        self.assertIn("--no-env", done.stderr)

    def test_an_editable_package_is_the_copy_of_the_job(self):
        self.project = self.lab.shared / "live"
        self.test_an_editable_package_needs_no_checkout_on_the_node()

    def test_an_editable_package_needs_no_checkout_on_the_node(self):
        environment = self.lab.shared / "environment"
        self.write({"pyproject.toml": '[project]\nname = "mine"\n', "src/mine/__init__.py": "print('sent')"})
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", environment], check=True)
        pathlib.Path(*environment.glob("lib/*/site-packages"), "mine.pth").write_text(f"{self.project}/src\n")
        self.fnode("run", "--no-env", "--name", "editable", "--", environment / "bin/python", "-c", "import mine")
        self.write({"src/mine/__init__.py": "print('edited')"})
        self.assertEqual(self.fnode("job", "rerun", "editable", "--follow").stdout.split()[-1], "sent")
