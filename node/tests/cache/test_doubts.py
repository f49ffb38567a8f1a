"""What a job reads beside its files: variables, times and the network. The oracle is the same command by hand."""

import os
import random
import shutil
import socket
import subprocess
import tempfile
import unittest
from pathlib import Path

import pytest

from node.tests.cache.traced_case import TracedCase  # isort: skip

from testing import tiers
from testing.lab import until

PRINT_IN_C = '#include <stdio.h>\n#include <string.h>\nint main(int c, char **v, char **e) { for (; *e; e++) if (!strncmp(*e, "RATE=", 5)) puts(*e); }'
# Each way prints RATE. Those in the first list use no other variable.
EXACT_READS = [
    "import os; print(os.environ.get('RATE'))",
    "import os; print(os.getenvb(b'RA' + b'TE'))",
    "import posix; print(posix.environ[b'RATE'])",
    "import os; print(os.path.expandvars('$RATE'))",
    "import os, sys, subprocess; subprocess.run([sys.executable, '-c', 'import os; print(os.getenv(\"RATE\"))'], env=os.environ)",
    "import os; os.fork() or (print(os.environ['RATE']), os.kill(os.getpid(), 9)); os.wait()",
]
UNSEEN_READS = [
    "import os; print([it for name, it in os.environ.items() if name == 'RATE'])",
    "import os; print(dict(os.environ)['RATE'])",
    "import posix; print(dict(posix.environ)[b'RATE'])",
    "import copy, os; print(copy.deepcopy(os.environ._data)[b'RATE'])",
    "print([it for it in open('/proc/self/environ').read().split('\\0') if it.startswith('RATE=')])",
    "import ctypes; get = ctypes.CDLL('libc.so.6').getenv; get.restype = ctypes.c_char_p; print(get(b'RATE'))",
    "import os; os.system('echo $RATE')",
    "import sys, subprocess; subprocess.run([sys.executable, '-I', '-c', 'import os; print(os.getenv(\"RATE\"))'])",
    "import subprocess; subprocess.run(['awk', 'BEGIN { print ENVIRON[\"RATE\"] }'])",
]


def sample(cases, count):
    rng = random.Random(int(os.environ.get("FNODE_TEST_SEED", 1)))
    return cases if tiers.IS_THOROUGH else rng.sample(cases, count)


class Variables(TracedCase):
    def check(self, root, command, is_exact):
        self.forget_results()
        shell = {"RATE": "1", "EDITOR": "vi"}
        self.run_in(root, *command, **shell)
        self.assertEqual(self.forecast(root, *command, **{**shell, "EDITOR": "ed"}), "reuse" if is_exact else "run")
        changed = {**shell, "RATE": "2"}
        done = self.misses("the variable RATE differs", root, *command, **changed)
        self.assertEqual(done.stdout, self.lab.execute(command, changed, cwd=root).stdout)

    def test_a_variable_counts_if_it_was_read_and_all_count_if_that_is_unknown(self):
        root = self.project({"a": "one"})
        for code in sample(EXACT_READS, 2) + sample(UNSEEN_READS, 2):
            with self.subTest(code):
                self.check(root, ["python3", "-c", code], code in EXACT_READS)

    @pytest.mark.thorough
    @unittest.skipUnless(shutil.which("cc"), "it needs a C compiler")
    def test_compiled_code_is_observed_or_makes_all_count(self):
        read = "#include <stdio.h>\n#include <stdlib.h>\n#include <string.h>\nextern char **environ;\nvoid show(void) { %s; }"
        by_getenv = read % 'puts(getenv("RATE"))'
        by_environ = read % 'for (char **e = environ; *e; e++) if (!strncmp(*e, "RATE=", 5)) puts(*e)'
        load = ["python3", "-c", "import ctypes; ctypes.CDLL('./made.so').show()"]
        for source, options, command, is_exact in [
            (by_getenv, ["-shared", "-fPIC"], load, True),
            (by_environ, ["-shared", "-fPIC"], load, False),
            (PRINT_IN_C, [], ["./made.so"], False),
        ]:
            root = self.project({"main.c": source})
            subprocess.run(["cc", "main.c", "-o", "made.so", *options], cwd=root, check=True)
            self.check(root, command, is_exact)

    def test_the_line_in_a_miss_gives_the_hit_and_shows_no_value(self):
        root = self.project({"main.sh": "echo $RATE"})
        of_ada, of_bob = {"RATE": "1", "MODEL_PATH": "place-of-ada"}, {"RATE": "1", "NOTES": "note-of-bob"}
        self.run_in(root, "sh", "main.sh", **of_ada)
        reason = self.misses("all count because it uses", root, "sh", "main.sh", **of_bob).stderr
        self.assertNotIn("-of-", reason)
        line = reason.partition(" put ")[2].partition(" into fnode.toml")[0]
        self.assertEqual(line, 'withhold = ["MODEL_PATH", "NOTES"]')
        (root / "fnode.toml").write_text(line)
        self.run_in(root, "sh", "main.sh", **of_ada)
        self.hits(root, "sh", "main.sh", **of_bob)

    @pytest.mark.thorough
    def test_removing_a_variable_reads_it(self):
        root, command = self.project({"a": "one"}), ["python3", "-c", "import os; del os.environ['RATE']"]
        self.run_in(root, *command, RATE="1")
        self.assertEqual(self.forecast(root, *command), "run")

    @pytest.mark.thorough
    def test_what_the_user_has_chosen_counts_although_nothing_reads_it(self):
        root = self.project({"a": "one"})
        self.run_in(root, "cat", "a")
        self.misses("the CPUs", root, "cat", "a", options=["--cpus=2"])
        for name in ("TZ", "LC_NUMERIC", "MKL_NUM_THREADS", "WANDB_PROJECT"):
            self.misses(f"the variables? .*{name}.* differ", root, "cat", "a", **{name: "C"})


class Records(TracedCase):
    """The preloaded library records calls that the tracer looks at later."""

    def setUp(self):
        super().setUp()
        self.data = Path(tempfile.mkdtemp(dir=self.lab.shared))

    def test_no_read_is_lost_beyond_the_room_for_records_or_with_a_killed_process(self):
        root = self.project({f"rows/{number}": "a" for number in range(2500)})
        read = "sum(open(f'rows/{it}').read(1) == 'a' for it in range(2500))"
        command = ["python3", "-c", f"import os; os.fork() or (print({read}), os.kill(os.getpid(), 9)); os.wait()"]
        self.assertEqual(self.run_in(root, *command).stdout, "2500\n")
        for number in (0, 1100, 2499):
            (root / f"rows/{number}").write_text("b")
            self.assertEqual(self.forecast(root, *command), "run")
            (root / f"rows/{number}").write_text("a\n")
        self.assertEqual(self.forecast(root, *command), "reuse")

    def test_a_file_that_somebody_changes_before_the_tracer_looks_is_no_hit(self):
        root, rows, pipe = self.project({"a": "one"}), self.data / "rows", self.data / "__pycache__"
        rows.write_text("old")
        os.mkfifo(pipe)
        # Between the read and the change, the job makes no call that stops.
        code = "import sys; wait = open(sys.argv[2]); print(open(sys.argv[1]).read()); wait.read()"
        command = ["python3", "-c", code, rows, pipe]
        job = self.lab.json("a", "submit", *self.options, "--", *command, cwd=root)["id"]
        with open(pipe, "w"):
            until(lambda: "old" in self.lab.run("a", "logs", job))
            rows.write_text("new")
        self.lab.run("a", "wait", job)
        self.assertRegex(self.lab.run("a", "run", "--dry-run", *self.options, "--", *command, cwd=root), "rows differs")

    @pytest.mark.thorough
    def test_a_program_without_the_library_is_traced_all_the_same(self):
        root, command = self.project({"a": "one"}), ["env", "-u", "LD_PRELOAD", "cat", "a"]
        self.run_in(root, *command)
        self.hits(self.project({"b": "one"}, root), *command)
        self.misses("a differs", self.project({"a": "two"}, root), *command)

    @pytest.mark.thorough
    def test_a_call_whose_success_is_the_answer_depends_on_what_it_has_found(self):
        root = self.project({"a": "one"})
        self.lab.run("a", "run", "--", "sh", "-c", "mkdir /tmp/full; touch /tmp/full/a", cwd=root)
        for call, change in [
            ("os.mkdir('/tmp/new')", "true"),
            ("os.symlink('a', '/tmp/link')", "true"),
            ("os.rmdir('/tmp/full')", "rm /tmp/full/a"),
        ]:
            command = ["python3", "-c", f"import os\ntry: {call}\nexcept OSError as error: print(error)"]
            first = self.run_in(root, *command).stdout
            self.lab.run("a", "run", "--", "sh", "-c", change, cwd=root)
            self.assertNotEqual(self.run_in(root, *command).stdout, first, call)

    @pytest.mark.thorough
    def test_a_time_that_a_job_prints_counts_by_its_value(self):
        in_python = ("print(os.path.getmtime('a'))", "*_, modified, _ = os.stat('a'); print(modified)")
        others = [["stat", "-c", "%Y", "a"], ["find", "a", "-printf", "%Ts"]]
        for command in [["python3", "-c", f"import os; {it}"] for it in in_python] + others:
            root = self.project({"a": "one"})
            for second in (1e9, 1e9, 1.1e9):
                os.utime(root / "a", (second, second))
                self.assertEqual(float(self.run_in(root, *command).stdout), second)
            self.hits(root, *command)


class Network(TracedCase):
    def test_any_socket_to_the_outside_is_reused_only_within_a_lifetime(self):
        root, folder = self.project({"a": "one"}), tempfile.mkdtemp(dir=self.lab.shared)
        with socket.create_server(("127.0.0.1", 0)) as server, socket.socket(socket.AF_UNIX) as by_path:
            by_path.bind(f"{folder}/s"), by_path.listen()
            address, udp = server.getsockname(), "s.socket(type=s.SOCK_DGRAM)"
            ways = [
                f"s.create_connection({address})",
                f"{udp}.sendto(b'', {address})",
                f"own = s.create_server(('127.0.0.1', 0)); {udp}.connect(own.getsockname())",
                f"{udp}.sendmsg([b''], [], 0, {address})",
                f"s.socket(s.AF_UNIX).connect('{folder}/s')",
                "s.socket(s.AF_UNIX).connect_ex('\\0of-another')",
            ]
            for way in sample(ways, 1):
                command = ["python3", "-c", f"import socket as s; {way}"]
                self.run_in(root, *command)
                self.misses("has used the network.*--cache-ttl", root, *command)
                self.hits(root, *command, options=["--cache-ttl=1h"])

    @pytest.mark.thorough
    def test_a_result_expires_with_its_lifetime(self):
        root = self.project({"a": "one"})
        self.run_in(root, "true")
        self.options.append("--cache-ttl=1s")
        until(lambda: self.forecast(root, "true") == "run")

    @pytest.mark.thorough
    def test_the_sockets_of_the_job_itself_cost_no_hit(self):
        root = self.project({"a": "one"})
        for way in (
            "it = s.create_server(('127.0.0.1', 0)); own = s.create_connection(it.getsockname()); it.accept()",
            "it = s.socket(s.AF_UNIX); it.bind('\\0own'); it.listen(); s.socket(s.AF_UNIX).connect('\\0own')",
            "import multiprocessing as m; m.Manager().list()",
        ):
            self.run_in(root, "python3", "-c", f"import socket as s; {way}")
            self.hits(root, "python3", "-c", f"import socket as s; {way}")

    @pytest.mark.thorough
    def test_a_client_from_the_outside_is_a_doubt(self):
        code = "import socket as s; it = s.create_server(('127.0.0.1', 0)); print(it.getsockname()[1]); it.accept()"
        command = [*self.options, "--no-bundle", "--", "python3", "-c", code]
        job = self.lab.json("a", "submit", *command)["id"]
        socket.create_connection(("127.0.0.1", int(until(lambda: self.lab.run("a", "logs", job))))).close()
        self.lab.run("a", "wait", job)
        self.assertIn("a client at its port", self.lab.run("a", "submit", "--dry-run", *command))


class PrivateValues(TracedCase):
    def test_a_result_with_a_token_is_not_passed_on(self):
        root = self.project({"a.py": "import os; print(os.environ['HF_TOKEN'], file=open('out', 'w'))"})
        for token in "hf_ofAda123456789", "hf_ofBob123456789":
            self.run_in(root, "python3", "a.py", HF_TOKEN=token)
            self.assertEqual((root / "out").read_text(), token + "\n")

    def test_the_reason_of_a_miss_has_the_name_of_a_variable_for_its_value(self):
        root, folder = self.project({"a": "one"}), Path(tempfile.mkdtemp(dir=self.lab.shared))
        command = "python3", "-c", "import os; print(os.path.exists(os.environ['PLACE'] + '/f'))"
        self.run_in(root, *command, PLACE=str(folder))
        (folder / "f").touch()
        self.assertIn("because $PLACE/f differs", self.run_in(root, *command, PLACE=str(folder)).stderr)
