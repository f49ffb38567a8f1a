"""The three standard streams of `fnode run`, beside those of the command by hand."""

import json
import os
import shlex
import subprocess

from node.tests.run import desk_case
from node.tests.run.desk_case import until

# Both outputs have open lines, colours and bytes that are no text.
FILTER = """
import sys
for number, line in enumerate(sys.stdin.buffer):
    sys.stderr.write(f"\\x1b[1mrow {number}\\r")
    sys.stdout.buffer.write(line[::-1] + b"\\xff\\x1b[10")
    sys.stdout.flush()
"""
ROWS = b"".join(b"%d,\xfe\n" % number for number in range(20_000))


class Streams(desk_case.DeskCase):
    def setUp(self):
        super().setUp()
        self.write({"filter.py": FILTER})
        self.rows = self.project.with_suffix(".rows")
        self.rows.write_bytes(ROWS)

    def shell(self, line, **more):
        """`RUN` in the line is `fnode run`."""
        line = line.replace("RUN", shlex.join([*map(str, self.program), "run", "--cpus=0.1"]))
        more = {"stdin": subprocess.DEVNULL, "capture_output": True, "timeout": 300, **more}
        return subprocess.run(["sh", "-c", line], cwd=self.project, env=self.lab.environment, check=False, **more)

    def test_a_filter_gives_what_it_gives_by_hand(self):
        by_hand = self.shell(f"python3 filter.py < {self.rows}")
        for line in (
            f"RUN python3 filter.py < {self.rows}",
            f"cat {self.rows} | RUN python3 filter.py",
            f"(sleep 1; cat {self.rows}) | RUN python3 filter.py",
        ):
            with self.subTest(line):
                done = self.shell(line)
                self.assertEqual(done.stdout, by_hand.stdout)
                self.assertIn(by_hand.stderr, done.stderr)
        self.assertEqual(os.listdir(self.project), ["filter.py"])

    def test_a_warm_job_keeps_its_errors_apart_and_the_log_has_both(self):
        self.write({"both.py": "import sys; print('result'); print('progress', file=sys.stderr)"})
        for _ in range(2):
            done = self.fnode("run", "--warm", "python3", "both.py")
            self.assertEqual(
                (done.stdout, "progress\n" in done.stderr, "cold" in done.stderr), ("result\n", True, False)
            )
        self.assertEqual(sorted(self.fnode("logs").stdout.split()), ["progress", "result"])

    def test_a_redirected_output_has_no_mask_and_the_log_has(self):
        command = """sh -c 'echo "test set, ****"; printf tes; sleep 0.3; printf t'"""
        done = self.shell(f"DB_PASSWORD=test RUN {command}")
        self.assertEqual(done.stdout, self.shell(command).stdout)
        self.assertNotIn("test", self.fnode("logs").stdout)

    def test_one_file_for_both_outputs_keeps_their_order(self):
        done = self.shell("RUN sh -c 'for n in 1 3 5; do echo $n; echo $((n + 1)) >&2; done' 2>&1")
        self.assertIn(b"1\n2\n3\n4\n5\n6\n", done.stdout)

    def test_a_retry_and_a_rerun_get_the_input_and_other_files_are_refused(self):
        done = self.shell("""echo row | RUN --name=row --retries=1 sh -c '[ $FNODE_ATTEMPT != 1 ] && cat'""")
        self.assertEqual((done.returncode, done.stdout), (0, b"row\n"))
        self.assertIn("has a standard input", self.fnode("job", "rerun", "row", "--fresh", ".", code=2).stderr)
        self.assertIn("row\n", self.fnode("job", "rerun", "row", "--follow").stdout)

    def test_the_cache_knows_the_input_and_both_outputs(self):
        script = "--cache sh -c 'cat; echo progress >&2'"
        self.shell(f"echo first | RUN {script} 2>&1")
        found = []
        for text in "second", "first":
            done = self.shell(f"echo {text} | RUN {script}")
            found.append((done.stdout, b"progress" in done.stderr, b"reuse" in done.stderr.split(b"progress")[0]))
        self.assertEqual([it[:2] for it in found], [(b"second\n", True), (b"first\n", True)])
        self.assertTrue(found[1][2])

    def test_only_its_user_reads_the_input(self):
        self.shell("echo password | RUN --name=secret wc -c")
        colleague = self.lab.colleague("bob", "desk")
        job = json.loads(self.fnode("--json", "show", "secret").stdout)["id"]
        self.assertIn(".fnode.input", self.fnode("job", "files", job).stdout)
        self.assertNotIn(".fnode.input", colleague.run("job", "files", job))

    def test_the_job_outlives_the_command_and_the_daemon(self):
        command = [*self.program, "run", "--", "sh", "-c", f"{self.waits}; wc -c"]
        with open(self.rows, "rb") as rows:
            streams = {"stdin": rows, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
            with subprocess.Popen(command, cwd=self.project, env=self.lab.environment, **streams) as process:
                self.assertEqual(process.stdout.readline(), b"waits\n")
                process.kill()
        self.lab.stop("far")
        self.lab.restart("far")
        self.flag.touch()
        self.assertEqual(self.fnode("logs", "--follow").stdout.split(), ["waits", str(len(ROWS))])

    def test_a_loop_over_lines_keeps_them(self):
        loop = "while read rate; do RUN echo $rate; done"
        self.rows.write_text("1\n2\n")
        for line in f"{loop} < {self.rows}", f"cat {self.rows} | {loop}":
            self.assertEqual(self.shell(line).stdout, b"1\n2\n")

    def test_an_idle_pipe_changes_nothing_and_a_late_input_fails_the_command(self):
        theirs, ours = os.pipe()
        self.addCleanup(os.close, theirs)
        self.addCleanup(os.close, ours)
        done = self.shell("RUN wc -c", stdin=theirs)
        self.assertEqual((done.returncode, done.stdout), (0, b"0\n"))
        command = [*self.program, "run", "--", "sh", "-c", f"touch {self.flag}.started; {self.waits}"]
        streams = {"stdin": theirs, "stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
        with subprocess.Popen(command, cwd=self.project, env=self.lab.environment, **streams) as process:
            until(lambda: os.path.exists(f"{self.flag}.started"))
            os.write(ours, b"late\n")
            self.flag.touch()
            self.assertIn(b"without its standard input", process.stderr.read())
        self.assertEqual(process.returncode, 1)
        self.assertIn(b"does not end", self.shell("RUN true", stdin=theirs).stderr)
