"""The package has the rule for credentials that the nodes have."""

import pathlib
import unittest

from foundations._secrets import is_secret

CASES = pathlib.Path(__file__).resolve().parents[3] / "proto/fixtures/credentials.txt"


class Credentials(unittest.TestCase):
    def test_the_cases_of_the_nodes_have_the_same_answers(self):
        for line in CASES.read_text().splitlines()[1:]:
            variable, expected = line.split(" -> ")
            self.assertEqual(is_secret(*variable.split("=", 1)), expected != "nothing", line)
