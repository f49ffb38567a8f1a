"""Small suites in a temporary directory, and runs of them."""

import contextlib
import io
import os
import pathlib
import shutil
import tempfile
import unittest
from unittest import mock

from gate import command, kinds
from gate.reports import Summary
from gate.suite import Suite


class Case(unittest.TestCase):
    def setUp(self):
        self.dir = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.dir)
        (self.dir / "target").mkdir()

    def write(self, name, text):
        path = self.dir / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def python(self, *members):
        self.write("test_it.py", "import os, unittest\nclass It(unittest.TestCase):\n    " + "\n    ".join(members))
        report = str(self.dir / "report.xml")
        words = [*kinds.pytest_command(), *kinds.PYTEST_OPTIONS, f"--junit-xml={report}", "test_it.py"]
        return Suite("suite", words, directory=str(self.dir), report=report)

    def expect(self, suites, passed, failed, skipped, is_ci=True):
        summary, logs = Summary(is_ci), self.dir / "target/test-logs"
        logs.mkdir(exist_ok=True)
        with mock.patch.multiple(command, LOGS=logs, PLAN=logs / "suites.json"):
            with mock.patch.dict(os.environ, CARGO_TARGET_DIR=str(logs.parent)):
                command.run_pytest(suites, 1, summary)
        return self.check_summary(summary, passed, failed, skipped)

    def check_summary(self, summary, passed, failed, skipped):
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            has_passed = summary.show()
        text, last = printed.getvalue(), f"{passed} passed, {failed} failed, {skipped} skipped"
        self.assertEqual((text.splitlines()[-1], has_passed), (last, not failed), text)
        return text
