"""The typical steps of a lab are shared and right. It needs the packages of `scripts/test-tools readers`."""

import sys
import unittest

from colleagues import Lab, try_lab_steps


class Steps(unittest.TestCase):
    def test_a_colleague_gets_the_result_until_the_data_changes(self):
        verdicts = try_lab_steps(Lab.of(self), sys.executable)
        # A DMatrix does not give its content back. A warning says so.
        self.assertEqual({name: it for name, it in verdicts.items() if it != "shared"}, {"dmatrix": "computed"})
