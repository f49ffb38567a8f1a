"""Generated programs with changes to their files. Each hit must equal the run by hand."""

import os
import random
import signal
import struct
import subprocess

from traced_case import TracedCase, tree  # isort: skip

import programs
import tiers
from lab import until

FILES = {"a": "one", "b": "one", "d/a": "one", "l": ">a", "notes": "one"}
# A step, and a change that alters what it does. The first word is the only kind of observation that shows this change.
NOTICED = [
    ("content", ("read", "a", ""), ("a", "two")),
    ("content", ("append", "a", ""), ("a", "two")),
    ("content", ("link", "a", "c"), ("a", "two")),
    ("content", ("descriptor", "", ""), ("d/a", "two")),
    ("content", ("mmap", "a", ""), ("a", "two")),
    ("content", ("thread", "l", ""), ("a", "two")),
    ("content", ("signal", "a", ""), ("a", "two")),
    ("content", ("child", "c", ""), ("c", "one")),
    ("examined", ("size", "a", ""), ("a", "longer")),
    ("kind", ("exists", "c", ""), ("c", "one")),
    ("kind", ("mode", "a", ""), ("a", "*one")),
    ("kind", ("readlink", "l", ""), ("l", ">b")),
    ("kind", ("read", "l", ""), ("l", ">notes/")),
    ("kind", ("remove", "c", ""), ("c", "one")),
    ("kind", ("mkdir", "d", ""), ("d", None)),
    ("kind", ("write", "d/c", ""), ("d", None)),
    ("names", ("list", "d", ""), ("d/b", "one")),
    ("overwritten", ("write", "c", ""), ("c", ">b")),
    ("directory", ("read", "e/a", ""), ("e", ">d")),
    ("below", ("rename", "d", "e"), ("d/a", "two")),
]
# The first bytes of the events in the file of a trace.
EVENTS = {"examined": [2], "kind": [1, 1], "content": [1, 2], "overwritten": [1, 4], "directory": [1, 5], "names": [1, 6], "below": [1, 7]}


class Generated(TracedCase):
    def test_each_step_notices_its_change_and_no_other(self):
        cases = [(language, *case) for language in programs.LANGUAGES for case in NOTICED]
        for language, _, step, change in cases if tiers.IS_THOROUGH else cases[::7]:
            with self.subTest(language=language, step=step):
                self.forget_results()
                root = self.project(FILES)
                command = programs.program(language, [step], root)
                self.compare(root, *command)
                self.assertTrue(self.compare(self.project({"notes": "two", "other": "one"}, root), *command).is_hit)
                changed = self.project(dict([change]), root)
                self.assertFalse(self.compare(changed, *command).is_hit)

    def test_random_programs(self):
        first = int(os.environ.get("FNODE_TEST_SEED", 1))
        count = int(os.environ.get("FNODE_TEST_PROGRAMS", 45 if tiers.IS_THOROUGH else 3))
        hits = 0
        for seed in range(first, first + count):
            rng = random.Random(seed)
            paths = rng.sample(programs.PATHS, 4)
            steps = [(rng.choice(list(programs.STEPS)), *rng.sample(paths, 2)) for _ in range(rng.randint(2, 5))]
            with self.subTest(seed=seed, steps=steps):
                self.forget_results()
                root = self.project(programs.random_files(rng))
                command = programs.program(programs.LANGUAGES[seed % 3], steps, root)
                self.compare(root, *command)
                for _ in range(6):
                    change = programs.random_change(rng, rng.choice([paths, programs.PATHS]))
                    hits += self.compare(self.project(dict([change]), root), *command).is_hit
        self.assertGreater(hits, count, "too few changes were hits, so little was compared")


@tiers.slow
class WithoutOneKind(TracedCase):
    def run_without(self, kind, root, command):
        """Takes events out of the trace of a job while its daemon stands still."""
        run = subprocess.Popen(self.lab.command("a", "run", *self.options, "--", *command), cwd=root, env=self.lab.environment,
                               stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        self.assertEqual(run.stdout.readline(), b"waits\n")
        path = max((self.lab.home("a") / "jobs").glob("*/.fnode-trace"), key=lambda it: it.parent.name)
        os.kill(self.daemon, signal.SIGSTOP)
        try:
            events = until(lambda: (found := split(path.read_bytes()))[-1][4] == 9 and found)
            path.write_bytes(b"".join(it for it in events if not it[4:].startswith(bytes(EVENTS[kind]))))
        finally:
            os.kill(self.daemon, signal.SIGCONT)
        run.communicate()

    def test_the_comparison_finds_a_stale_hit(self):
        self.daemon = self.lab.api("a")["pid"]
        wait = f'[ -z "$FNODE_JOB_ID" ] || {{ echo waits; until grep -q ") T" /proc/{self.daemon}/stat; do sleep 0.05; done; }}; "$@"'
        for kind, step, change in {case[0]: case for case in reversed(NOTICED)}.values():
            with self.subTest(kind=kind):
                self.forget_results()
                root = self.project(FILES)
                command = ["sh", "-c", wait, "sh", *programs.program("c", [step], root)]
                self.run_without(kind, self.project(like=root), command)
                changed = self.project(dict([change]), root)
                self.assertEqual(self.forecast(changed, *command), "reuse")
                copy = self.project(like=changed)
                output = self.hits(copy, *command).stdout.partition("\n")[2]
                self.assertNotEqual((output, tree(copy)), self.by_hand(changed, *command))


def split(data):
    events = []
    while len(data) >= 4 and len(data) >= (end := 4 + struct.unpack("<I", data[:4])[0]):
        events.append(data[:end])
        data = data[end:]
    return events
