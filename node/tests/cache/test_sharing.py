"""A colleague gets the result, waits for it, and learns why a call computes."""

import json
import os
import unittest

import pytest
from node.tests.cache.colleagues import ROOT, Lab, Person

# With this beginning, each call counts as slow.
START = """
import foundations, sys
from foundations._cache import explanations
explanations.SLOW_S = 0
"""
COUNT = """
import glob

@foundations.cache
def count(factor):
    return factor * sum(len(open(name).read()) for name in glob.glob("data/*"))

print(count(2))
"""
VERSIONS = """
@foundations.cache
def rows():
    return (foundations.datasets.get("rows") / "a").read_text()

@foundations.cache
def read(directory):
    return open(f"{directory}/a").read()

@foundations.cache
def files():
    return [str(path) for path in foundations.datasets.get("rows").iterdir()]

print(rows())
if sys.argv[1:]:
    print(open(files()[0]).read(), read(foundations.datasets.get("rows")), read(str(foundations.datasets.get("rows"))))
"""
JUPYTER = os.environ.get("FNODE_TEST_JUPYTER")


class Sharing(unittest.TestCase):
    def start(self, code, network=False, **of_bob):
        self.lab = Lab.of(self, network=network)
        people = Person(self.lab, "ada"), Person(self.lab, "bob", **of_bob)
        for person in people:
            person.write("main.py", START + code)
            for number in range(40):
                person.write(f"data/{number}", "a")
        return people

    def submit(self, person, *options):
        command = ["--node", person.name, "--env", f"PYTHONPATH={ROOT}/node/sdk", "--", "python3", "-B", "main.py"]
        job = self.lab.json(person.name, "submit", person.project, *options, *command)["id"]
        self.lab.run(person.name, "wait", job)
        return job

    def test_a_call_says_whose_result_it_uses_or_why_it_computes(self):
        ada, bob = self.start(COUNT)
        self.assertIn("because no earlier call", ada.run("main.py").stderr)
        self.assertRegex(bob.run("main.py").stderr, r"^[^\n]*count uses the result of ada, which saves .*\n$")
        for number in range(30):
            bob.write(f"data/{number}", "ab")
        self.assertRegex(bob.run("main.py").stderr, "differs from an earlier call in file data/0, .* and 27 more")
        why = self.lab.run("ada", "cache", "why", "count")
        self.assertIn("file data/ (30 names): changed", why)
        self.assertLess(len(why.splitlines()), 24)
        self.assertIn("count reused: the result of bob", self.lab.run("bob", "cache", "why", self.submit(bob)))
        bob.write("main.py", START + COUNT.replace("(2)", "(3)"))
        self.submit(bob)
        bob.write("data/7", "abc")
        (call,) = self.lab.json("bob", "cache", "why", self.submit(bob))["calls"]
        self.assertEqual((call["outcome"], call["reason"].split()[-1]), ("computed", "data/7"))
        self.assertIn("no cached result of a function or a job", self.lab.refused("bob", "cache", "why", "nothing"))

    def test_a_call_names_a_result_that_it_may_not_use(self):
        ada, bob = self.start(COUNT, config='cache_trust = "same-user"')
        ada.run("main.py")
        self.assertIn("because ada has a result, but cache_trust is same-user", bob.run("main.py").stderr)

    def test_a_dataset_counts_by_its_hash(self):
        ada, bob = self.start(VERSIONS)
        for text in ("v1", "v2"):
            ada.write("../rows/a", text)
            self.lab.run("ada", "dataset", "add", "default/rows", ada.home / "rows")
            self.assertEqual(ada.run("main.py", "all").stdout.split(), [text] * 4)
        job = self.submit(bob)
        self.assertIn("rows reused: the result of ada", self.lab.run("bob", "cache", "why", job))
        self.assertIn(job, self.lab.run("bob", "--json", "dataset", "show", "rows"))
        self.assertEqual(list(self.lab.home("bob").glob("blobs/linked/*")), [])
        done = bob.run("main.py", "all")
        self.assertEqual((done.stdout.split(), done.stderr.count("read uses the result of ada")), (["v2"] * 4, 2))

    def test_the_programs_of_a_job_depend_on_its_dataset(self):
        copy = "foundations.cache(lambda: os.system('cat datasets/rows/* > all'))"
        ada, bob = self.start(f"import os\nprint({copy}.run((), {{}}).hit, open('all').read())")
        for text in ("v1", "v2"):
            ada.write("../rows/a", text)
            self.lab.run("ada", "dataset", "add", "default/rows", ada.home / "rows")
            for person in (ada, bob):
                log = self.lab.run(person.name, "logs", self.submit(person, "--dataset", "rows"))
                self.assertIn(f"{person is bob} {text}", log)

    def test_only_the_own_requests_of_a_call_prevent_storing(self):
        ask = "lambda name: Pool(1, name).submit(lambda: foundations.datasets.list()).result()"
        ada, _ = self.start(
            f"from concurrent.futures import ThreadPoolExecutor as Pool\nfoundations.cache({ask})(sys.argv[1])"
        )
        self.assertIn("it sends a request to the node", ada.run("main.py", "own").stdout)
        self.assertEqual(ada.run("main.py", "foundations-part").stdout, "")

    @pytest.mark.thorough
    def test_a_large_result_is_awaited_for_longer_than_the_timeout(self):
        code = "import os\nprint(hash(tuple(foundations.cache(lambda: os.urandom(12 << 20))()[-99:])))"
        ada, bob = self.start(f"explanations.daemon.RESPONSE_TIMEOUT_S = 5\n{code}", network=True)
        self.lab.network.limit("ada", mbit=8)
        computed, fetched = ada.run("main.py"), bob.run("main.py")
        self.assertEqual(fetched.stdout, computed.stdout)
        self.assertRegex(fetched.stderr, r"waits for its result: \d+ of 12 MiB have arrived")

    @unittest.skipUnless(JUPYTER, "FNODE_TEST_JUPYTER does not name a Python with ipykernel and nbconvert")
    def test_a_notebook_gets_the_result_of_a_script(self):
        ada, bob = self.start(COUNT)
        ada.run("main.py", python=JUPYTER)
        cell = {"cell_type": "code", "source": START + COUNT, "metadata": {}, "outputs": [], "execution_count": None}
        bob.write("a.ipynb", json.dumps({"cells": [cell], "metadata": {}, "nbformat": 4, "nbformat_minor": 4}))
        done = bob.run("-m", "nbconvert", "--execute", "--to", "markdown", "--stdout", "a.ipynb", python=JUPYTER)
        self.assertIn("count uses the result of ada", done.stdout)
