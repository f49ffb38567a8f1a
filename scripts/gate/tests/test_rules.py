"""The gate cannot pass by accident. These tests give it small suites, which the real test programs run."""

import contextlib
import io
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import unittest
from unittest import mock

ROOT = pathlib.Path(__file__).resolve().parents[3]
sys.path.insert(0, str(ROOT / "scripts/gate"))

import allowed  # noqa: E402
import suites  # noqa: E402
from suite_runner import Run, Step  # noqa: E402

FAILS_ONCE = "def {0}(self): assert os.path.exists('{0}') or os.mkdir('{0}')"


class Case(unittest.TestCase):
    def setUp(self):
        self.dir = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.dir)

    def write(self, name, text):
        path = self.dir / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def python(self, *members):
        self.write("test_it.py", "import os, unittest\nclass It(unittest.TestCase):\n    " + "\n    ".join(members))
        return Step("suite", suites.discover("."), directory=self.dir)

    def node(self, text):
        if not shutil.which("node"):
            self.skipTest("it needs Node.js")
        path = self.write("it.test.js", "const { test } = require('node:test');\n" + text)
        return Step("suite", ["node", "--test", "--test-reporter=spec", path], directory=self.dir)

    def rust(self, text, *command, **more):
        self.write("Cargo.toml", '[package]\nname = "it"\nedition = "2024"')
        self.write("src/lib.rs", text)
        return Step("suite", ["cargo", *command], directory=self.dir, variables={"CARGO_TARGET_DIR": None}, **more)

    def expect(self, steps, passed, failed, skipped, is_ci=True):
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            has_passed = Run(steps, 2, self.dir, is_ci).run()
        text, last = printed.getvalue(), f"{passed} passed, {failed} failed, {skipped} skipped"
        self.assertEqual((text.splitlines()[-1], has_passed), (last, not failed), text)
        return text


class Skips(Case):
    RUST = '#[test] fn runs() {}\n#[test] fn skips() { eprintln!("skipped: no disk"); println!("skipped: no disk") }'

    def check(self, step):
        self.assertIn("not tested: suite: no disk\n", self.expect([step], 1, 0, 1, is_ci=False))
        with mock.patch.object(allowed, "SKIPS", [("other", "no disk"), ("suite", "no")]):
            self.assertIn("does not list this skip: suite: no disk\n", self.expect([step], 1, 1, 0))
        with mock.patch.object(allowed, "SKIPS", [("suite", "no disk")]):
            self.expect([step], 1, 0, 1)

    def test_unittest(self):
        self.check(self.python("def test_a(self): pass", "def test_b(self): self.skipTest('no disk')"))

    def test_node(self):
        self.check(self.node("test('a', () => {}); test('b', { skip: 'no disk' }, () => {});"))

    def test_cargo(self):
        self.check(self.rust(self.RUST, "test", "--lib", "--", "--show-output"))

    @unittest.skipUnless(shutil.which("cargo-nextest"), "it needs cargo-nextest")
    def test_nextest_with_our_configuration(self):
        # The filters name test programs that this crate lacks.
        ours = (ROOT / ".config/nextest.toml").read_text()
        self.write(".config/nextest.toml", re.sub(r"(binary|package)\(\w+\)", "none()", ours))
        for profile in ("gate", "upgrades"):
            report = self.dir / "target/nextest" / profile / "junit.xml"
            step = self.rust(self.RUST, "nextest", "run", "--profile", profile, junit=report)
            self.check(step)
        step.junit = self.write("of-an-earlier-run.xml", "<testsuites/>")
        self.assertIn("it has not written", self.expect([step], 2, 1, 0))

    def test_a_whole_class(self):
        members = "@classmethod", "def setUpClass(cls): raise unittest.SkipTest('no disk')", "def test_a(self): pass"
        self.assertIn("suite: no disk", self.expect([self.python(*members)], 0, 1, 0))

    def test_a_skip_whose_reason_is_not_printed(self):
        step = self.python("def test_a(self): self.skipTest('no disk')")
        step.command.remove("-v")
        self.assertIn("no reason is given", self.expect([step], 0, 1, 0))

    def test_a_whole_step(self):
        self.expect([Step("page", ["true"], skip="it needs chromium")], 0, 1, 0)


class Steps(Case):
    def test_a_failed_installation_fails_only_in_ci(self):
        install = Step("install", ["sh", "-c", "echo no index; exit 1"], if_it_fails="it cannot be installed")
        steps = [install, Step("needs", ["true"], needs=("install",)), Step("wants", ["true"], wants=("install",))]
        self.expect(steps, 1, 0, 2, is_ci=False)
        self.assertIn("no index", self.expect(steps, 1, 2, 0))

    def test_a_suite_without_tests_fails(self):
        for step in (self.python("pass"), self.node(""), self.rust("", "test", "--lib", "--", "--show-output")):
            self.expect([step], 0, 1, 0, is_ci=False)

    @mock.patch.object(allowed, "RETRIES", dict.fromkeys(["test_a", "test_b"], "a reason"))
    def test_only_listed_tests_get_a_second_try(self):
        self.assertIn("FLAKY", self.expect([self.python(FAILS_ONCE.format("test_a"))], 1, 0, 0))
        self.expect([self.python("def test_a(self): self.fail()")], 0, 1, 0)
        self.expect([self.python(FAILS_ONCE.format("test_b"), FAILS_ONCE.format("test_c"))], 0, 2, 0)
        self.expect([Step("crash", ["sh", "-c", "! mkdir ran"], directory=self.dir)], 0, 1, 0)

    def test_the_lists_name_what_exists(self):
        names = [step.name for step in suites.all_steps(suites.GATE)]
        for steps, _ in allowed.SKIPS:
            self.assertTrue(any(re.fullmatch(steps, name) for name in names), steps)
        tests = "".join(path.read_text() for path in ROOT.glob("node/tests/*/*.py"))
        self.assertEqual([name for name in allowed.RETRIES if f"def {name}(" not in tests], [])


class Commands(Case):
    def test_the_lints_of_rust_come_from_the_build_and_cover_all_targets(self):
        steps = [step for step in suites.all_steps(suites.GATE) if step.name in ("build", "lints of Rust")]
        for step in steps:
            step.directory, step.background, step.variables["CARGO_TARGET_DIR"] = self.dir, False, None
        self.expect([self.rust("", "generate-lockfile")], 1, 0, 0)
        self.expect(steps, 2, 0, 0)
        self.assertNotIn("Compiling", (self.dir / "lints-of-Rust.log").read_text())
        for name in ("src/lib.rs", "tests/it.rs", "benches/it.rs"):
            self.write(name, "pub fn same(number: u8) -> bool { number == number }")
            for _ in range(2):
                self.assertIn("clippy::eq_op", self.expect(steps, 1, 1, 0))
            self.write(name, "")

    def test_listing_and_mistakes_install_nothing(self):
        """On this path, all packages are missing, the user is root, and apt-get only leaves a file."""
        for name, text in {"apt-get": f": > {self.dir}/called; exit 1", "id": "echo 0"}.items():
            self.write(f"bin/{name}", f"#!/bin/sh\n{text}").chmod(0o755)
        for name in ("bash", "dirname", "python3"):
            (self.dir / "bin" / name).symlink_to(sys.executable if name == "python3" else shutil.which(name))
        for words, code in (("--thorough --list", 0), ("--help", 0), ("--lis", 2), ("no-such-step", 2), ("format", 1)):
            command = [ROOT / "scripts/test", *words.split()]
            done = subprocess.run(command, env={"PATH": str(self.dir / "bin")}, capture_output=True)
            self.assertEqual((done.returncode, (self.dir / "called").exists()), (code, words == "format"), done)

    def test_mypy_checks_calls_into_other_folders_but_not_exempt_files(self):
        for name in ("scripts/lint", "scripts/test-tools", "mypy.ini", "ruff.toml"):
            self.write(name, (ROOT / name).read_text()).chmod(0o755)
        self.write(".config/unlinted.txt", "scripts/lint\nscripts/test-tools\nscripts/testing/old.py\n")
        self.write("scripts/testing/old.py", "wrong: int = ''\nclass Lab:\n    def start(self): pass\n")
        variables = {**os.environ, "CARGO_TARGET_DIR": str(suites.TARGET)}
        for method, code in (("start", 0), ("missing", 1)):
            self.write("scripts/benchmarks/new.py", f"from old import Lab\n\nLab().{method}()\n")
            done = subprocess.run([self.dir / "scripts/lint", "python"], env=variables, capture_output=True, text=True)
            self.assertEqual(done.returncode, code, done)
        self.assertIn('"Lab" has no attribute "missing"', done.stdout)
