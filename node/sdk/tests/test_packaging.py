"""Installs the packages of scripts/package like a user, without the internet.

The tests need the program fnode, like `test_projects`.
"""

import base64
import csv
import hashlib
import json
import os
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile
import unittest
import zipfile

import support
import test_projects

PACKAGE = os.path.join(support.REPOSITORY, "scripts", "package")
INSTALL_PAGE = os.path.join(support.REPOSITORY, "docs", "install.md")
TOOLS = ("cargo", "objcopy", "objdump")
SCRIPT = """
import foundations

foundations.log_metric("loss", 0.5)
print("trained")
"""
# 2020-09-13 12:26:40 UTC. Files in packages have this time.
TIME = 1_600_000_000


def documented(beginning, package):
    """The words of the command in docs/install.md that begins like this, with the path of our package."""
    with open(INSTALL_PAGE, encoding="utf-8") as page:
        (line,) = [line for line in page if line.startswith(beginning)]
    return [package if word.startswith("fnode-") else word for word in shlex.split(line, comments=True)]


@unittest.skipUnless(
    test_projects.PROGRAM, "the program fnode is missing; run cargo build -p node, or set FNODE_TEST_BIN"
)
@unittest.skipUnless(all(map(shutil.which, TOOLS)), "one of these programs is missing: " + ", ".join(TOOLS))
class Packages(support.Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        folder = tempfile.TemporaryDirectory()
        cls.addClassCleanup(folder.cleanup)
        program = os.path.join(folder.name, "fnode")
        # Debug information is most of a test build.
        subprocess.run(["objcopy", "--strip-debug", test_projects.PROGRAM, program], check=True)
        formats = ["wheel", "tarball"] + (["deb"] if shutil.which("dpkg-deb") else [])
        done = subprocess.run(
            [sys.executable, PACKAGE, "--binary", program, "--output", folder.name, *formats],
            # The usual compression of Debian packages takes minutes for a test build.
            env=dict(os.environ, SOURCE_DATE_EPOCH=str(TIME), DPKG_DEB_COMPRESSOR_LEVEL="0"),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            universal_newlines=True,
            timeout=180,
        )
        assert done.returncode == 0, done.stderr
        cls.wheel, cls.tarball, *cls.debs = (line.split(" (")[0] for line in done.stdout.splitlines())

    def setUp(self):
        super().setUp()
        os.environ.update(FNODE_LISTEN="127.0.0.1:0", FNODE_API="0", FNODE_MDNS="false", FNODE_JOBS_AS="node")
        # An installed program must not depend on this checkout.
        os.environ.pop("PYTHONPATH", None)

    def command(self, *arguments):
        done = subprocess.run(
            arguments,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            universal_newlines=True,
            timeout=support.TIMEOUT_S,
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def run_a_job(self, fnode):
        """Starts a node and runs a job to its end."""
        self.addCleanup(self.command, fnode, "shutdown", "--jobs")
        self.command(fnode, "start", "--detach")
        self.write("project/train.py", SCRIPT)
        log = self.command(fnode, "submit", self.path("project"), "--follow", "--", "python3", "train.py")
        self.assertEqual(log, "trained\n")

    def test_an_installed_wheel_runs_jobs_and_tracks_scripts(self):
        environment = self.path("environment")
        self.command(sys.executable, "-m", "venv", environment)
        programs = os.path.join(environment, "bin")
        python = os.path.join(programs, "python")
        self.command(python, "-m", *documented("pip install", self.wheel), "--no-index", "--disable-pip-version-check")
        fnode = os.path.join(programs, "fnode")
        self.run_a_job(fnode)

        del os.environ["FOUNDATIONS_COMMAND_LINE"]
        # The environment is not activated, so the program is not on PATH.
        self.assertEqual(self.command(python, self.path("project", "train.py")), "trained\n")
        jobs = json.loads(self.command(fnode, "--json", "jobs"))["jobs"]
        self.assertEqual([(job["state"], job["metrics"]["loss"]["last"]) for job in jobs], [("completed", 0.5)] * 2)

        version = self.command(fnode, "--version").split()[1]
        self.assertIn(version, self.command(os.path.join(programs, "foundations"), "--version"))
        self.assertIn(version, self.command(os.path.join(programs, "atlas-server"), "version"))

    def test_the_wheel_lists_its_files_with_their_hashes(self):
        with zipfile.ZipFile(self.wheel) as wheel:
            names = wheel.namelist()
            record = next(name for name in names if name.endswith(".dist-info/RECORD"))
            lines = list(csv.reader(wheel.read(record).decode().splitlines()))
            self.assertEqual([line[0] for line in lines], names)
            for name, digest, size in lines[:-1]:
                content = wheel.read(name)
                expected = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
                self.assertEqual((digest, size), ("sha256=" + expected, str(len(content))), name)
            self.assertEqual(lines[-1], [record, "", ""])
            self.assertEqual({entry.date_time for entry in wheel.infolist()}, {(2020, 9, 13, 12, 26, 40)})
            licences = next(name for name in names if name.endswith("/THIRD-PARTY-LICENSES.txt"))
            self.assertIn("Mozilla Public License", wheel.read(licences).decode(), "the licence of foca")

    def test_an_unpacked_tarball_runs_jobs(self):
        with tarfile.open(self.tarball) as archive:
            self.assertEqual({(entry.mtime, entry.uid, entry.uname) for entry in archive}, {(TIME, 0, "")})
        _sudo, *unpack, directory = documented("sudo tar", self.tarball)
        self.assertEqual(directory, "/usr/local")
        self.command(*unpack, self.dir)
        self.run_a_job(self.path("bin", "fnode"))
        self.command(self.path("bin", "foundations"), "--version")

    @unittest.skipUnless(shutil.which("dpkg-deb"), "dpkg-deb is missing")
    def test_an_unpacked_debian_package_runs_jobs(self):
        (deb,) = self.debs
        self.command("dpkg-deb", "--extract", deb, self.path("root"))
        self.run_a_job(self.path("root", "usr", "bin", "fnode"))
        self.command(self.path("root", "usr", "bin", "foundations"), "--version")
        with open(self.path("root", "usr", "lib", "systemd", "system", "fnode.service")) as unit:
            self.assertRegex(unit.read(), r"(?m)^ExecStart=/usr/bin/fnode ")
        self.assertTrue(os.path.isfile(self.path("root", "usr/lib/python3/dist-packages/foundations/__init__.py")))


if __name__ == "__main__":
    unittest.main()
