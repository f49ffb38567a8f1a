"""Tests that the cache handles all changes of the projects in `cache_cases/` correctly.

``python3 test_cache_cases.py --table`` prints for each project how many results were right, outdated (stale), or
computed although nothing had changed (needless).
"""

import collections
import importlib
import importlib.util
import os
import pkgutil
import sys
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from queue import Queue

import cache_cases
import cache_runner

FILES = [module.name for module in pkgutil.iter_modules(cache_cases.__path__, "cache_cases.")]
PROJECTS = [project for name in FILES for project in importlib.import_module(name).PROJECTS]


# Known errors of the cache. If one of them is fixed, the test fails until it is removed from this list.
OPEN = frozenset(
    """\
after a hit: an abstract class that the call registers with: the same call
after a hit: handlers of a logger: the same call
after a hit: what a cached_property has kept: the same call
after a hit: what lru_cache has kept: the same call
arrays: a view as the result: the same call
arrays: errors of floating point: others are raised
arrays: missing values: a nan of its own
arrays: transformers and scorers of the project: a default that is overridden
changes without effect: an unused method of an argument
code that is found at run time: another class of a registry
guards: a script that only logs: print that flushes
guards: settings that the call sets for itself: another precision outside
guards: settings that the call sets for itself: other decimals outside
guards: settings that the call sets for itself: other errors outside
lab: an experiment of dataclasses: a default that is given
lab: code in files that are run: a value that is not used
lab: numpy: an equal array in another layout
patches: a formatter of log lines: another format
patches: functools.partial and operator: the default, bound
patches: parameters of an estimator: a parameter that is overridden
patches: registries of other libraries: a level that is not asked for
patches: the locale and the encoding: another sign
python: annotations of functions as a schema: only the code
python: cached_property that read a file before: it was not read before
python: filters of warnings: other warnings are errors
python: level of a logger: another logger
python: the docstring as usage text: a docstring that nobody reads
system: settings with a prefix: an empty one
system: text that the code runs: a global that it does not name
system: variables that the standard library reads: all of them
system: variables that the standard library reads: width of the terminal
trainers: a configuration with dots: a value that is not used
trainers: a factory by text: a function that nothing calls
trainers: a pickle that leaves things out: what it leaves out
trainers: earlier calls that fill a store: a word that is not looked up
trainers: one name for many tables: a value of another column
trainers: plug-ins in a folder: a text among them
trainers: types of files that the program adds: another type
trainers: types of files that the program adds: none
trainers: what print and repr are set to: another limit
""".strip().split("\n")
)


def installed(project):
    if os.environ.get("FNODE_TEST_CASES") == "packages" and not project.needs:
        # These projects run with the default Python.
        return False
    return sys.version_info >= project.python and all(map(importlib.util.find_spec, project.needs))


def run_all(projects, root):
    """Runs all projects with all changes.

    Returns a list of the project, the change, whether it had the expected effect, and the output.
    """
    modules = sorted({name for project in projects for name in project.needs})
    pairs = Queue()
    servers = []
    for _ in range(max(1, min(4, os.cpu_count() or 1))):
        pair = [cache_runner.Server(seed, modules) for seed in (1, 2)]
        servers.extend(pair)
        pairs.put(pair)

    def run(numbered):
        number, project = numbered
        pair = pairs.get()
        try:
            place = os.path.join(root, str(number))
            return [(project, *found) for found in cache_runner.check(project, place, *pair)]
        finally:
            pairs.put(pair)

    try:
        with ThreadPoolExecutor(len(servers) // 2) as threads:
            return [one for found in threads.map(run, enumerate(projects)) for one in found]
    finally:
        for server in servers:
            server.close()


class Cases(unittest.TestCase):
    def test_each_change_is_a_hit_or_a_miss_as_expected(self):
        projects = [project for project in PROJECTS if installed(project)]
        with tempfile.TemporaryDirectory() as root:
            found = run_all(projects, root)
        wrong = {}
        for project, change, good, said in found:
            name = "{}: {}".format(project.kind, change.name)
            if good == (name in OPEN):
                wrong[name] = "is right now: remove it from OPEN" if good else said
        self.assertEqual(wrong, {}, "\n".join(map(str, wrong.items())))


def print_table():
    projects = [project for project in PROJECTS if installed(project)]
    with tempfile.TemporaryDirectory() as root:
        found = run_all(projects, root)
    table = collections.defaultdict(collections.Counter)
    for project, change, good, said in found:
        word = "right" if good else "stale" if change.must == "miss" else "needless"
        for kind in (project.kind, "all"):
            table[kind][word] += 1
        if not good:
            print("{:8} {}: {}{}".format(word, project.kind, change.name, "\n" + said if "-v" in sys.argv else ""))
    print("\n{:42} {:>6} {:>6} {:>9}".format("class", "right", "stale", "needless"))
    for kind, counts in table.items():
        print("{:42} {:6} {:6} {:9}".format(kind, counts["right"], counts["stale"], counts["needless"]))


if __name__ == "__main__":
    print_table() if "--table" in sys.argv else unittest.main()
