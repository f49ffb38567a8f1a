"""The linters find faults in new files, and a linter that is missing never counts as passed."""

import os
import shutil
import subprocess
import sys
from unittest import mock

from gate import suites
from gate.suite import ROOT, TARGET
from gate.tests.gate_case import Case

WORKFLOW = "on: push\njobs:\n  test:\n    runs-on: ubuntu-24.04\n    steps:\n      - run: {}\n".format


class Linters(Case):
    def test_a_missing_one_is_skipped_and_named(self):
        linters = ["lints of Rust", "lints of JavaScript", "lints of shell scripts", "lints of workflows"]
        with mock.patch.dict(os.environ, PATH=str(self.dir)):
            chosen = [suite for suite in suites.checks() if suite.name in linters]
        self.assertIn("not tested: lints of Rust: it needs clippy-driver", self.expect(chosen, 0, 0, 4, is_ci=False))

    def test_the_lints_of_rust_come_from_the_build_and_cover_all_targets(self):
        shutil.copytree(ROOT / ".cargo", self.dir / ".cargo")
        self.write("Cargo.toml", '[package]\nname = "it"\nedition = "2024"')
        self.write("src/lib.rs", "")
        self.write("examples/it.rs", "fn main() {}")
        place = {"cwd": self.dir, "env": {**os.environ, "CARGO_TARGET_DIR": "target"}, "capture_output": True}

        def lint(targets):
            return subprocess.run([sys.executable, ROOT / "scripts/gate/rust_lints.py", targets], text=True, **place)

        subprocess.run(["cargo", "test", "--no-run"], check=True, **place)
        clean = lint("--tests")
        self.assertEqual((clean.returncode, "Compiling" in clean.stderr), (0, False), clean)
        for name, targets in ("src/lib.rs", "--tests"), ("tests/it.rs", "--tests"), ("examples/it.rs", "--examples"):
            self.write(name, "pub fn main() { let number = 1; assert!(number == number) }")
            for found in lint(targets), lint(targets):
                self.assertEqual((found.returncode, "clippy::eq_op" in found.stdout), (1, True), found)
            self.write(name, "")

    def test_mypy_checks_calls_into_other_folders_but_not_exempt_files(self):
        for name in (
            "scripts/lint",
            "scripts/test-tools",
            "scripts/gate/__init__.py",
            "scripts/gate/checkout.py",
            "mypy.ini",
            "ruff.toml",
        ):
            self.write(name, (ROOT / name).read_text()).chmod(0o755)
        self.write(".config/unlinted.txt", "scripts/lint\nscripts/test-tools\nscripts/testing/old.py\n")
        self.write("scripts/testing/__init__.py", "")
        self.write("scripts/testing/old.py", "wrong: int = ''\nclass Lab:\n    def start(self): pass\n")
        variables = {**os.environ, "CARGO_TARGET_DIR": str(TARGET)}
        for method, code in (("start", 0), ("missing", 1)):
            self.write("scripts/benchmarks/new.py", f"from testing.old import Lab\n\nLab().{method}()\n")
            done = subprocess.run([self.dir / "scripts/lint", "types"], env=variables, capture_output=True, text=True)
            self.assertEqual(done.returncode, code, done)
        self.assertIn('"Lab" has no attribute "missing"', done.stdout)


class Findings(Case):
    def setUp(self):
        if not shutil.which("micromamba"):
            self.skipTest("it needs micromamba")
        super().setUp()
        for name in ("scripts/lint", "scripts/test-tools", "scripts/gate/checkout.py"):
            self.write(name, (ROOT / name).read_text()).chmod(0o755)
        self.write(".config/unlinted.txt", "")

    def lint(self, language, code, target=TARGET):
        variables = {**os.environ, "CARGO_TARGET_DIR": str(target)}
        done = subprocess.run([self.dir / "scripts/lint", language], env=variables, capture_output=True, text=True)
        self.assertEqual(done.returncode, code, done)
        return done.stdout + done.stderr

    def test_a_script_is_found_by_its_suffix_or_its_first_line_unless_it_is_exempt(self):
        self.write(".config/unlinted.txt", "old.sh\n")
        self.write("old.sh", "#!/bin/sh\nrm $1\n")
        for name, first in (("new.sh", "# shellcheck shell=sh"), ("scripts/new", "#!/usr/bin/env bash")):
            self.write(name, f"{first}\nrm $1\n")
            self.assertIn("SC2086", self.lint("shell", 1))
            self.write(name, f'{first}\nrm "$1"\n')
            self.lint("shell", 0)

    def test_the_scripts_in_a_workflow_are_checked(self):
        self.write(".github/workflows/new.yml", WORKFLOW('rm "$HOME"'))
        self.lint("workflows", 0)
        self.write(".github/workflows/new.yml", WORKFLOW("rm $HOME"))
        self.assertIn("SC2086", self.lint("workflows", 1))
        without = shutil.ignore_patterns("shellcheck", "lib", "share")
        shutil.copytree(TARGET / "actionlint", self.dir / "target/actionlint", symlinks=True, ignore=without)
        self.assertIn("shellcheck is missing", self.lint("workflows", 1, self.dir / "target"))
