"""The manual is the contract, so none of its names goes unnoticed."""

import unittest

from node.tests.releases import names


class Manual(unittest.TestCase):
    def test_it_shows_every_listed_name(self) -> None:
        shown, listed = names.collect(), names.listed()
        gone = [name for name in listed if name not in shown]
        gone += [f"{name}: {word}" for name in listed if name in shown for word in sorted(listed[name] - shown[name])]
        if gone:
            self.fail("\n  ".join(["keep these names, or put them into the changelog and out of names.txt:", *gone]))
