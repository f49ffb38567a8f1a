"""Random combinations of readers, writers and names of paths give the same values and files as without the cache.

FNODE_TEST_SEED selects other combinations. The readers and writers are those that this Python has.
"""

import json
import os
import random
import unittest
from pathlib import Path

import pytest
from node.tests.cache import file_calls
from node.tests.cache.colleagues import Lab, Person


def draw_plan(seed):
    draw = random.Random(seed)
    count = 2 * max(len(file_calls.FORMATS), len(file_calls.NAMINGS))
    tables = (file_calls.FORMATS, file_calls.FORMATS, file_calls.NAMINGS, file_calls.SEARCHES, file_calls.OUTPUTS)
    # Each entry of each table occurs.
    columns = [draw.sample((list(table) * count)[:count], count) for table in (*tables, ("project", "outside", "link"))]
    plan = []
    for number, (*parts, root) in enumerate(zip(*columns)):
        values = draw.sample(range(1, 1000), 4)
        actions = [("train", 0, values[0]), ("val", 0, values[1]), ("train",), ("val",), ("train",)]
        for value in values[2:]:
            split = draw.choice(["train", "val"])
            actions += [(split, draw.randrange(2), value), (split,), (draw.choice(["train", "val"]),)]
        plan.append(("_".join([f"step{number}", *parts, root]), parts, root, actions))
    return plan


def results(output):
    return [line for line in output.splitlines() if line.startswith("=")]


class Differential(unittest.TestCase):
    def compare(self, seed, **variables):
        lab, plan = Lab.of(self), draw_plan(seed)
        ada, bob = Person(lab, "ada"), Person(lab, "bob")
        for person in (ada, bob):
            person.write("file_calls.py", Path(file_calls.__file__).read_text())
            for name, parts, *_ in plan:
                person.write(f"{name}.py", file_calls.source(*parts))

        def run(person, plan, **more):
            return person.run("file_calls.py", json.dumps(plan), person.home / "store", **variables, **more).stdout

        expected = results(run(ada, plan, FNODE_CACHE="off"))
        for person in (ada, bob):
            output = run(person, plan)
            self.assertEqual(
                [pair for pair in zip(results(output), expected) if pair[0] != pair[1]], [], f"seed {seed}"
            )
            self.assertEqual([line for line in output.splitlines() if "WARNING" in line], [])
        # A text that names a directory in another home is another argument.
        computed = {part.split()[1] for part in output.split("computed\n")[1:]}
        unshared = {name for name, parts, root, _ in plan if root == "outside" and parts[2] not in ("Path", "absolute")}
        self.assertEqual(computed - unshared, set())
        # Bob's first files now differ from Ada's.
        other = [(*step[:3], [("train", 0, 1001), *step[3][1:5]]) for step in plan]
        self.assertEqual(results(run(bob, other)), results(run(bob, other, FNODE_CACHE="off")))

    def test_colleagues_get_what_they_would_compute(self):
        self.compare(int(os.environ.get("FNODE_TEST_SEED", "1")))

    @pytest.mark.thorough
    def test_also_if_the_kernel_does_not_name_the_process(self):
        self.compare(int(os.environ.get("FNODE_TEST_SEED", "1")) + 1000, WITHOUT_FANOTIFY="1")
