"""A changed rule meets its own tests, however long they take."""

import runpy
import unittest

from gate.suite import ROOT


class OwnTests(unittest.TestCase):
    def test_a_file_has_the_tests_of_its_module_and_of_those_above(self):
        own_tests = runpy.run_path(str(ROOT / "scripts/mutants"))["own_tests"]
        modules = ["version::tests::", "storage::chain::tests::", "sweep::median::tests::", "sweep::search_tests::"]
        expected = {
            "version.rs": ("version::tests::",),
            "versions.rs": (),
            "storage/chain/mod.rs": ("storage::chain::tests::",),
            "storage/image.rs": (),
            "sweep/median.rs": ("sweep::median::tests::", "sweep::search_tests::"),
            "sweep/parzen.rs": ("sweep::search_tests::",),
        }
        self.assertEqual({file: own_tests(modules, f"proto/src/{file}") for file in expected}, expected)
