"""Generated programs with changes to their files, and to what is around them. Each hit must equal the run by hand."""

import os
import random
import shutil
import signal
import struct
import subprocess

import pytest

from node.tests.cache.traced_case import TracedCase, tree  # isort: skip

from node.tests.cache import programs
from testing.lab import until
from node.tests.cache.surroundings import ColleaguesCase, write
from testing import tiers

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
    ("time", ("size", "a", ""), ("a", "longer")),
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
# The first bytes of the events in the file of a trace. Several kinds of them show the time of a file.
EVENTS = {
    "kind": [1, 1],
    "content": [1, 2],
    "overwritten": [1, 4],
    "directory": [1, 5],
    "names": [1, 6],
    "below": [1, 7],
}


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


class Surroundings(ColleaguesCase):
    def inputs(self):
        """By name: a line that prints an input, and a function that gives this input of a person a value."""
        shared = self.lab.shared
        for data in ("one", "two"):
            write(shared / data / "rows", data)

        def in_home(path):
            return f"cat ~/{path}", lambda who, value: write(who.home / path, value)

        def in_scratch(name, spelling):
            return f"cat {shared}/scratch/{spelling}/{name}", lambda who, value: write(who.scratch / name, value)

        def only_file(who, name):
            folder = who.home / ".cache/huggingface/datasets/lab"
            shutil.rmtree(folder, ignore_errors=True)
            write(folder / name, "")

        return {
            "cache": in_home(".cache/chat/model"),
            "share": in_home(".local/share/chat/model"),
            "torch": in_home(".cache/torch/hub/checkpoints/model"),
            "commit": in_home(".cache/huggingface/hub/models--a--b/refs/main"),
            "rows": in_home(".cache/huggingface/datasets/generator/rows.arrow"),
            "name": in_scratch("named", "$USER"),
            "hidden name": in_scratch("hidden", "$(printenv US''ER)"),
            "ada's path": (f"cat {shared}/scratch/ada/open", lambda who, value: write(who.scratch / "open", value)),
            "variable": ("cat $DATA_ROOT/rows", lambda who, value: who.set_data_root(value)),
            "uv": in_home(".cache/uv/environments/a/module"),
            "version manager": in_home(".pyenv/version"),
            "listing": ("ls ~/.cache/huggingface/datasets/lab", lambda who, value: only_file(who, value)),
            "file of Python": (
                "cat $(dirname $(command -v tool))/../share/rows",
                lambda who, value: write(who.python / "share/rows", value),
            ),
            "package": ("python3 -c 'import lablib; print(lablib.VALUE)'", lambda who, value: who.install(value)),
            "edited package": (
                "python3 -c 'import small; print(small.VALUE)'",
                lambda who, value: who.edit_package(value),
            ),
            "program": ("tool", lambda who, value: who.put_program(value)),
        }

    @pytest.mark.thorough
    def test_each_input_is_shared_while_it_is_equal_and_noticed_when_it_differs(self):
        for name, (line, change) in self.inputs().items():
            with self.subTest(name):
                change(self.ada, "one"), change(self.boris, "one")
                self.assertFalse(self.compare(self.ada, line).is_hit)
                self.assertEqual(self.compare(self.boris, line).is_hit, name != "name")
                changed = self.ada if name == "ada's path" else self.boris
                change(changed, "two")
                self.assertEqual(self.compare(self.boris, line).stdout.strip(), "two")
                change(changed, "one")

    def test_a_result_that_leads_to_the_files_of_its_user_is_not_shared(self):
        for who in self.ada, self.boris:
            write(who.home / "own/rows", "equal")
        self.compare(self.ada, "cat ~/own/rows > copy")
        self.hits(self.boris, "cat ~/own/rows > copy")
        for script in "ls ~/own/* > list; cat ~/own/rows", "ln -s ~/own data", "ls ~/own/* | gzip >list":
            self.compare(self.ada, script)
            self.misses("the name or the home of another account", self.boris, script)

    def test_times_count_for_commands_that_compare_them(self):
        old, new = (write(self.ada.home / "saves" / name, name) for name in "ab")
        for script in (
            "cat $(ls -t ~/saves/a ~/saves/b | head -n 1)",
            "cat ~/saves/*; ls -rt ~/saves/*",
            "date -r ~/saves/a",
        ):
            os.utime(old, (1e9, 1e9)), os.utime(new, (1.1e9, 1.1e9))
            first = self.compare(self.ada, script).stdout
            os.utime(old, (1.2e9, 1.2e9))
            self.assertNotEqual(self.compare(self.ada, script).stdout, first, script)

    @pytest.mark.thorough
    def test_random_programs_of_two_people(self):
        first = int(os.environ.get("FNODE_TEST_SEED", 1))
        count = int(os.environ.get("FNODE_TEST_PROGRAMS", 20 if tiers.IS_THOROUGH else 2))
        inputs, people, hits = self.inputs(), [self.ada, self.boris], 0
        outputs = ["/dev/null", "~/.cache/chat/result", f"{self.lab.shared}/scratch/$(printenv US''ER)/result"]
        for seed in range(first, first + count):
            rng = random.Random(seed)
            used = rng.sample(list(inputs), 3)
            script = f"# {seed}\nmkdir -p ~/.cache/chat; ({'; '.join(inputs[name][0] for name in used)}) | tee {rng.choice(outputs)}"
            with self.subTest(seed=seed, script=script):
                for who in people:
                    for name in used:
                        inputs[name][1](who, "one")
                    self.compare(who, script)
                for _ in range(8):
                    name = rng.choice(rng.choice([used, list(inputs)]))
                    inputs[name][1](rng.choice(people), rng.choice(["one", "two"]))
                    hits += self.compare(rng.choice(people), script).is_hit
        self.assertGreater(hits, count, "too few changes were hits, so little was compared")


@pytest.mark.thorough
class WithoutOneKind(TracedCase):
    def run_without(self, kind, root, command):
        """Takes events out of the trace of a job while its daemon stands still."""
        run = subprocess.Popen(
            self.lab.command("a", "run", *self.options, "--", *command),
            cwd=root,
            env=self.lab.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
        )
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
        for kind, step, change in {case[0]: case for case in reversed(NOTICED) if case[0] in EVENTS}.values():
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
