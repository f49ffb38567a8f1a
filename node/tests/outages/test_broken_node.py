"""A node that fails jobs which succeed elsewhere is set aside across submissions and steps."""

import pytest
from node.tests.outages.outage_case import OutageCase, until
from testing import tiers


class BrokenNode(OutageCase):
    def aside(self, asked="a"):
        return [node["name"] for node in self.lab.json(asked, "status")["nodes"] if node.get("set_aside")]

    @pytest.mark.thorough
    def test_it_fails_at_most_three_of_twelve_jobs_and_twelve_steps(self):
        self.start(network=False)
        ada = self.lab.colleague("ada", "a")
        ada.write("p/train.sh", "exit 1")
        ada.refused("wait", *[ada.json("submit", "p", "--", "sh", "train.sh")["id"] for _ in range(9)])
        until(lambda: not self.lab.json("a", "status")["unfinished"])
        self.assertEqual(self.aside(), [])

        starts = self.lab.shared / "starts"
        ada.write(
            "p/train.sh", f"echo $FNODE_NODE >> {starts}; [ $FNODE_NODE != b ] && sleep {6 if tiers.IS_THOROUGH else 2}"
        )
        ada.write("p/p.yaml", f"steps:\n  fit:\n    foreach: {list(range(12))}\n    command: sh train.sh ${{item}}\n")
        for job in [ada.json("submit", "p", "--", "sh", "train.sh")["id"] for _ in range(12)]:
            ada.call("wait", job)
        ada.run("pipeline", "run", "p/p.yaml")
        until(lambda: len(starts.read_text().split()) == 24)
        self.assertLessEqual(starts.read_text().count("b"), 3)
        self.assertEqual([self.aside(node) for node in "abc"], [["b"]] * 3)
        self.assertIn("b: it is set aside for project p until", ada.run("status"))

        ada.run("submit", "p", "--node", "b", "--wait", "--", "true")
        until(lambda: not self.aside())

    def test_the_status_names_it_before_there_is_a_proof(self):
        self.start(network=False)
        ada = self.lab.colleague("ada", "a")
        ada.write("p/train.sh", "[ $FNODE_NODE != b ]")
        ada.call("submit", "p", "--array", "1-200", "--wait", "--", "sh", "train.sh")
        until(lambda: "b: its last jobs of project p have failed" in ada.run("status"))
        self.assertEqual(self.aside(), [])
