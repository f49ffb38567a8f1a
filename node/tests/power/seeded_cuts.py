"""Runs single cases of `scripts/torture --power-cuts`."""

import json
import os
import pathlib
import subprocess
import sys
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[3]

from testing.lab_disks import disk_obstacle  # noqa: E402
from faults.torture_power_trigger import trigger_obstacle  # noqa: E402

# The number of a cut of seed 1, its phase and its victims.
WORKER_WHILE_SAVING = (4, "saving", ["worker"])
LAB_WHILE_RESTORING = (5, "restoring", ["user", "worker"])


class SeededCuts(unittest.TestCase):
    def setUp(self):
        if reason := disk_obstacle() or trigger_obstacle():
            self.skipTest(reason)

    def problem(self, cut, *options, **variables):
        """What is wrong after the cut. The same work must be right without it."""
        command = [sys.executable, ROOT / "scripts/torture", "--json", "--seed=1", f"--power-cut={cut[0]}", *options]
        done = subprocess.run(command, env={**os.environ, **variables}, capture_output=True, text=True, check=False)
        self.assertTrue(done.stdout, done.stderr)
        (case,) = json.loads(done.stdout)["cases"]
        self.assertTrue(case["fell"], done.stderr)
        self.assertEqual((case["cut"]["number"], case["cut"]["phase"], sorted(case["cut"]["victims"])), cut)
        self.assertEqual(done.returncode, bool(case["problem"]))
        return case["problem"]
