"""What fails a run of scripts/test, with the real pytest, nextest and Node.js."""

import os
import re
import shutil
import subprocess
import sys
from unittest import mock

from gate import allowed, kinds, preparation, suites, system_packages
from gate.reports import Result, Summary
from gate.suite import ROOT, Suite, Tier
from gate.tests.gate_case import Case


class Results(Case):
    def test_a_skip_fails_only_in_ci_and_unless_it_is_listed(self):
        subtest = "def test_c(self):\n        with self.subTest(): self.skipTest('no disk')"
        suite = self.python("def test_a(self): pass", "def test_b(self): self.skipTest('no disk')", subtest)
        self.assertIn("does not list this skip: suite: no disk (2 tests)", self.expect([suite], 1, 2, 0))
        self.assertIn("not tested: suite: no disk", self.expect([suite], 1, 0, 2, is_ci=False))
        with mock.patch.object(allowed, "SKIPS", [("suite", "no disk")]):
            self.expect([suite], 1, 0, 2)

    def test_a_failed_subtest_fails_and_is_named(self):
        suite = self.python("def test_a(self):\n        with self.subTest(case='x (y)'): self.fail('wrong')")
        self.assertRegex(self.expect([suite], 0, 1, 0), "(?s)wrong.*failed: suite: test_a")

    def test_a_suite_fails_if_it_has_no_tests_or_ends_early_or_hangs(self):
        empty = self.python("def test_a(self): os._exit(0)")
        crash, hang = Suite("crash", ["sh", "-c", "echo broken; false"]), Suite("hang", ["sleep", "99"], timeout_s=1)
        printed = self.expect([empty, crash, hang, Suite("good", ["true"])], 1, 3, 0)
        self.assertRegex(printed, "(?s)it has run no test.*broken.*it took more than 1 s")

    def test_only_listed_tests_get_a_second_try(self):
        body = "(self): self.assertTrue(os.path.exists('ran') or os.mkdir('ran'))"
        self.assertIn("FLAKY", self.expect([self.python(f"def {next(iter(allowed.RETRIES))}{body}")], 1, 0, 0))
        (self.dir / "ran").rmdir()
        self.expect([self.python(f"def test_a{body}")], 0, 1, 0)

    def test_a_suite_gets_the_variables_of_the_user_and_none_of_pytest(self):
        with mock.patch.dict(os.environ, {"PATH": os.environ["PATH"], "LINES": "7"}, clear=True):
            self.expect([Suite("variables", ["env"])], 1, 0, 0)
        printed = (self.dir / "target/test-logs/variables.log").read_text()
        self.assertEqual(set(re.findall(r"(?m)^(?!LC_)\w+", printed)), {"CARGO_TARGET_DIR", "LINES", "PATH"})

    def test_the_report_of_node_is_read(self):
        if not shutil.which("node"):
            self.skipTest("it needs Node.js")
        tests = "test('a', () => {}); test('b', { skip: 'no disk' }); test('c', () => { throw Error('wrong') })"
        files = [
            self.write("it.test.js", f"const {{ test }} = require('node:test'); {tests}"),
            self.write("no.test.js", ""),
        ]
        with mock.patch.object(kinds, "file_of", lambda name, suffix: self.dir / f"{name}{suffix}"):
            chosen = [kinds.node_tests(path.name[:2], [path], Tier.QUICK) for path in files]
        self.assertRegex(self.expect(chosen, 1, 2, 1, is_ci=False), "(?s)wrong.*it has run no test.*it: no disk")

    def test_the_report_of_nextest_is_read(self):
        self.write("Cargo.toml", '[package]\nname = "it"\nedition = "2024"')
        self.write(".config/nextest.toml", (ROOT / ".config/nextest.toml").read_text().partition("[[")[0])
        bodies = ["", 'eprintln!("skipped: no disk")', 'panic!("wrong")', "std::process::abort()"]
        self.write("src/lib.rs", "".join(f"#[test] fn t{number}() {{ {it} }}" for number, it in enumerate(bodies)))
        variables = {**os.environ, "CARGO_TARGET_DIR": "target", "PATH": kinds.path_with("cargo-nextest")}
        subprocess.run(["cargo", "nextest", "run"], cwd=self.dir, env=variables, capture_output=True)
        summary = Summary(is_ci=False)
        summary.add("Rust", Result("", "failed"), str(self.dir / "target/nextest/default/junit.xml"))
        self.assertRegex(self.check_summary(summary, 1, 2, 1), "(?s)wrong.*not tested: Rust: no disk")

    def test_a_failed_installation_fails_only_in_ci(self):
        def install(tool):
            return Result(tool, "failed" if tool == "hub" else "passed")

        for is_ci in True, False:
            summary, suite = Summary(is_ci), Suite("suite", ["true"], needs="hub", uses_program=False)
            with mock.patch.object(preparation, "install", install):
                self.assertTrue(preparation.prepare([suite], summary))
            self.assertEqual(suite.skip, "it needs hub")
            self.check_summary(summary, 0, int(is_ci), int(not is_ci))


class Tables(Case):
    def test_they_name_what_exists(self):
        names = ["Rust", *(suite.name for suite in suites.all_suites(Tier.PACKAGING))]
        self.assertEqual(sorted(names), sorted(set(names)))
        self.assertEqual([it for it, _ in allowed.SKIPS if not any(re.fullmatch(it, name) for name in names)], [])
        tests = "".join(path.read_text() for path in ROOT.glob("node/tests/*/*.py"))
        self.assertEqual([name for name in allowed.RETRIES if f"def {name}(" not in tests], [])

    def test_every_entry_has_its_modules_and_every_module_for_other_packages_has_an_entry(self):
        tests = [test for entry in (*suites.SPECIAL, *suites.REPEATED) for test in entry.tests.split()]
        paths = {ROOT / kinds.path_of(test).partition("::")[0] for test in tests}
        self.assertEqual([path for path in paths if not path.exists()], [])
        self.assertEqual(set(ROOT.glob("node/tests/*/with_*.py")) - paths, set())

    def test_only_later_tiers_need_containers_and_networks(self):
        def needed(tier):
            chosen = [suite for suite in (suites.rust_tests(tier), *suites.all_suites(tier)) if suite.tier <= tier]
            return {program for suite in chosen for program in system_packages.programs_of(suite)}

        self.assertEqual(needed(Tier.DEFAULT), {"npm"})
        self.assertNotIn("dockerd", needed(Tier.GATE))

    def test_system_packages_are_installed_only_on_request(self):
        """On this path, npm is missing, and apt-get only leaves a file and fails."""
        programs = {"apt-get": f'echo "$@" > {self.dir}/called; [ "$4" = update ]', "sudo": 'exec "$@"'}
        for name, text in programs.items():
            self.write(f"bin/{name}", f"#!/bin/sh\n{text}").chmod(0o755)
        (self.dir / "bin/env").symlink_to(shutil.which("env"))
        variables = {"PATH": str(self.dir / "bin"), "CARGO_TARGET_DIR": str(self.dir / "target")}
        cases = {"--all --install --list": 0, "--help": 0, "--lis": 2, "--install no-such-suite": 2}
        for words, code in {**cases, "--install JavaScript": 1}.items():
            command = [sys.executable, "-B", "-m", "gate.command", *words.split()]
            done = subprocess.run(command, cwd=ROOT / "scripts", env=variables, capture_output=True)
            self.assertEqual((done.returncode, (self.dir / "called").exists()), (code, words not in cases), done)
        self.assertRegex((self.dir / "called").read_text(), "--no-install-recommends nodejs npm$")
