"""What a traced job depends on, what it says about that, and that tracing changes no result."""

import json
import os
import shutil
import signal
import subprocess
import tempfile
import unittest
import zipfile
from pathlib import Path

import pytest

from node.tests.cache.traced_case import TracedCase  # isort: skip

from testing.lab import until
from node.tests.cache.surroundings import ColleaguesCase, write

TRAIN = """import foundations, importlib.metadata, os, pathlib, time, model
foundations.log_metric("loss", 1)
list(importlib.metadata.distributions())
os.makedirs("out/logs", exist_ok=True)
pathlib.Path("runs", str(time.time_ns())).mkdir(parents=True, exist_ok=True)
open(f"out/logs/events.{time.time_ns()}", "w").write("loss")
open("out/weights", "w").write(model.NAME + open("data.txt").read())
"""
MAKEFILE = "all: model\nmodel: data train.sh $(wildcard *.cfg)\n\t@sh train.sh; cat /dev/null $(wildcard *.cfg)"
SIGNALS = """import os, signal
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.001, 0.001)
print(sum(os.path.exists("main.py") for _ in range(5000)))
signal.setitimer(signal.ITIMER_REAL, 0)
"""
DEBUGGER = """import ctypes, os, signal
if not (child := os.fork()):
    assert ctypes.CDLL(None).ptrace(0, 0, 0, 0) == 0
    os.kill(os.getpid(), signal.SIGUSR1)
print("stopped:", os.WIFSTOPPED(os.wait()[1]))
os.kill(child, signal.SIGKILL)
"""


@pytest.mark.thorough
class Files(TracedCase):
    @pytest.mark.gate
    def test_an_untidy_checkout_gets_the_hit_and_an_edit_is_named(self):
        clean = self.project({"train.py": TRAIN, "lib/model.py": "NAME = 'a'", "data.txt": "1", "README.md": "a"})
        used = self.project(like=clean)
        train = ["python3", "train.py"]
        shell = {"PYTHONPATH": ".:lib", "FNODE_USER": "bob"}
        self.misses("the cache has no result", used, *train, options=["--name=fit"], **{**shell, "FNODE_USER": "ada"})
        for name in ("README.md", "plot.py", "nohup.out"):
            (used / name).write_text("FNODE_USER")
        self.assertEqual(self.forecast(used, *train, **shell), "reuse")
        self.assertIn(
            "reuses ada's job fit, which saves", self.hits(used, *train, WANDB_API_KEY="of-bob", **shell).stderr
        )
        edited = self.project({"lib/model.py": "NAME = 'b'"}, used)
        self.misses("lib/model.py differs from ada's job fit\n", edited, *train, **shell)
        self.hits(clean, *train, **shell)
        self.assertEqual((clean / "out/weights").read_text(), "a1\n")
        self.misses("model.py differs .* in vain", self.project({"model.py": "NAME = 'c'"}, used), *train, **shell)

    def test_a_program_that_looks_for_its_output_depends_on_it(self):
        root = self.project({"main.sh": "mkdir -p logs; touch logs/version_$(ls logs | wc -l)"})
        self.run_in(root, "sh", "main.sh")
        self.misses("logs/version_0 .*has this result already\n", root, "sh", "main.sh")
        self.assertEqual(len(os.listdir(root / "logs")), 2)

    def test_a_repeat_beside_a_dated_result_is_a_hit_unless_that_was_edited(self):
        root = self.project({"main.sh": "run=out/$(date +%F/%H-%M-%S); mkdir -p $run; echo trained >>$run/log"})
        self.run_in(root, "sh", "main.sh")
        self.hits(root, "sh", "main.sh")
        (log,) = root.glob("out/*/*/log")
        log.write_text("my notes")
        self.misses("log differs", root, "sh", "main.sh")

    def test_an_earlier_result_that_a_declared_path_loses_is_named(self):
        root = self.project({"main.sh": "mkdir -p out; echo >out/$1"})
        self.run_in(root, "sh", "main.sh", "first")
        done = self.run_in(root, "sh", "main.sh", "second", options=["--writes=out"])
        self.assertIn("removed out/first, because the job replaces out whole", done.stderr)

    def test_a_miss_names_a_missing_variable_and_a_failed_job(self):
        root = self.project({"main.sh": "cat rows"})
        self.run_in(root, "sh", "main.sh", code=1)
        (root / "rows").write_text("one")
        self.misses("has not succeeded", root, "sh", "main.sh", WANDB_MODE=None)
        self.run_in(root, "sh", "main.sh", "again", WANDB_MODE="offline")
        self.misses("the variable WANDB_MODE differs", root, "sh", "main.sh", "again", WANDB_MODE=None)

    def test_a_file_that_was_overwritten_with_equal_bytes_comes_back(self):
        command = ["sh", "-c", "echo one >model; echo one >new; mv new other"]
        self.compare(self.project({"model": "one", "other": "one"}), *command)
        self.assertTrue(self.compare(self.project({"model": "two", "other": "one"}), *command).is_hit)

    def test_a_hit_has_the_directories_that_the_job_ensures(self):
        for script, then, now in [
            ("mkdir -p out", {"out/old": "a"}, {}),
            ("mkdir -p out; rmdir out", {}, {"out": "/"}),
        ]:
            self.compare(self.project({"a": "a", **then}), "sh", "-c", script)
            self.compare(self.project({"a": "a", **now}), "sh", "-c", script)
        command = ["sh", "-c", "mkdir -p out/a; echo >out/a/new"]
        self.compare(self.project({"a": "a", "out/a/old": "a"}), *command)
        self.assertTrue(self.compare(self.project({"a": "a"}), *command).is_hit)

    def test_the_interpreter_of_a_script_counts(self):
        root = self.project({"main": "*#!./inner", "inner": "*#!/bin/sh\necho one"})
        self.run_in(root, "./main")
        self.misses("inner differs", self.project({"inner": "*#!/bin/sh\necho two"}, root), "./main")

    @pytest.mark.gate
    @unittest.skipUnless(shutil.which("make"), "it needs make")
    def test_make_depends_on_its_listings_and_on_the_order_of_times(self):
        def checkout(order, **files):
            root = self.project({"Makefile": MAKEFILE, "data": "1", "train.sh": "cat data >model; echo made", **files})
            for second, name in enumerate(["Makefile", *order.split()]):
                os.utime(root / name, (1e9 + second,) * 2)
            return root

        for order, files, is_hit in [
            ("data train.sh", {}, False),
            ("data train.sh", {}, True),
            ("data train.sh", {"a.cfg": "a"}, False),
            ("data train.sh", {"GNUmakefile": "all:;"}, False),
            ("data train.sh model", {"model": "old"}, False),
            ("data train.sh model", {"model": "old"}, True),
            ("train.sh model data", {"model": "old"}, False),
        ]:
            self.assertEqual(self.compare(checkout(order, **files), "make", "-s").is_hit, is_hit, (order, files))

    def test_a_project_turns_the_cache_on(self):
        root = self.project({"fnode.toml": "cache = true"})
        self.options.remove("--cache")
        self.assertEqual([self.run_in(root, "true").is_hit for _ in range(2)], [False, True])
        self.assertFalse(self.run_in(root, "true", options=["--no-cache"]).is_hit)
        refused = self.lab.refused("a", "run", "--", "true", cwd=self.project({"fnode.toml": "cach = 1"}))
        self.assertRegex(refused, "fnode.toml: .*cach.*write cache = true")

    def test_the_files_of_an_environment_count(self):
        def with_package(text):
            root = self.project({"requirements.txt": "-r base.txt", "base.txt": "./tiny-1-py3-none-any.whl"})
            files = {"tiny.py": text, "METADATA": "Metadata-Version: 2.1\nName: tiny\nVersion: 1\n", "RECORD": ""}
            files["WHEEL"] = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
            with zipfile.ZipFile(root / "tiny-1-py3-none-any.whl", "w") as wheel:
                for name, content in files.items():
                    wheel.writestr(zipfile.ZipInfo(name if name == "tiny.py" else f"tiny-1.dist-info/{name}"), content)
            return root

        command = ["python3", "-c", "import tiny"]
        root = with_package("print('one')")
        self.assertEqual(self.run_in(root, *command).stdout, "one\n")
        self.hits(self.project({"notes": "a"}, root), *command)
        self.assertEqual(self.misses("whl differs", with_package("print('two')"), *command).stdout, "two\n")
        self.run_in(empty := self.project({"base.txt": "# none"}, root), "true")
        self.misses("base.txt differs", self.project({"base.txt": "./tiny-1-py3-none-any.whl"}, empty), "true")


@pytest.mark.thorough
class Outside(TracedCase):
    def setUp(self):
        super().setUp()
        self.data = Path(tempfile.mkdtemp(dir=self.lab.shared))
        (self.data / "rows").write_text("one")

    @pytest.mark.gate
    def test_data_counts_by_its_fingerprint(self):
        root = self.project({"data": f">{self.data}"})
        command = [
            "sh",
            "-c",
            'cat data/rows; ls "$0"; cd "$(mktemp -d)"; echo >a; cat a; echo >/tmp/scratch',
            self.data,
        ]
        options = {"options": ["--data", self.data]}
        self.run_in(root, *command, **options)
        self.hits(root, *command, **options)
        times = (self.data / "rows").stat()
        (self.data / "rows").write_text("two")
        os.utime(self.data / "rows", ns=(times.st_atime_ns, times.st_mtime_ns))
        self.assertIn("two", self.misses(f"{self.data}/rows differs", root, *command, **options).stdout)
        (self.data / "more").touch()
        self.assertIn("more", self.misses(f"{self.data} differs", root, *command, **options).stdout)
        self.hits(root, *command, **options)

    def test_what_a_job_writes_outside_must_stay(self):
        root = self.project({"a": "one"})
        appending = ["sh", "-c", 'echo ran >>"$0/log"', self.data]
        self.run_in(root, *appending)
        self.misses(f"has appended to {self.data}/log", root, *appending)
        command = ["sh", "-c", 'echo new >"$0/model"', self.data]
        self.run_in(root, *command)
        self.hits(root, *command)
        (self.data / "model").unlink()
        self.misses("model differs", root, *command)
        counter = ["sh", "-c", 'echo >>"$0/count"; wc -l <"$0/count"', self.data]
        self.assertEqual([self.run_in(root, *counter).stdout for _ in range(2)], ["1\n", "2\n"])

    def test_a_job_that_waits_for_a_file_depends_on_its_last_state(self):
        root = self.project({"a": "one"})
        for name, count, is_hit in (("seen", 1, False), ("awaited", 5, True)):
            script = f'for _ in $(seq {count}); do test -e "$0"; done; echo looked; while [ -e /proc/{{}} ]; do sleep 0.05; done; test -e "$0" && cat "$0"'
            with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as signaller:
                command = ["sh", "-c", script.format(signaller.pid), self.data / name]
                job = self.lab.json("a", "submit", *self.options, "--", *command, cwd=root)["id"]
                until(lambda: "looked" in self.lab.run("a", "logs", job))  # noqa: B023
                (self.data / name).write_text("one")
            self.lab.run("a", "wait", job)
            self.assertEqual(self.run_in(root, *command).is_hit, is_hit)

    def test_the_cache_of_a_compiler_costs_no_hit_and_other_files_in_the_home_count(self):
        root = self.project({"a": "one"})
        cached = [
            "sh",
            "-c",
            "mkdir -p ~/.triton; [ -e ~/.triton/a ] || echo >~/.triton/a; cat ~/.cache/mine || true",
        ]
        self.run_in(root, *cached)
        self.hits(root, *cached)
        self.lab.run("a", "run", "--", "sh", "-c", "echo one >~/.cache/mine", cwd=root)
        self.misses(".cache/mine differs", root, *cached)

    def test_a_result_that_another_job_has_replaced_is_made_again(self):
        root = self.project({"a": "one"})
        for folder in ("~/.cache/chat", "/tmp", f"/tmp/{self.data.name}"):
            train = ["sh", "-c", f"mkdir -p {folder}; echo $0 >{folder}/{self.data.name}.pt"]
            self.assertEqual(
                [self.run_in(root, *train, size).is_hit for size in "SLSS"], [False, False, False, True], folder
            )

    def test_a_result_that_was_moved_into_tmp_is_no_scratch_file(self):
        root = self.project({"a": "one"})
        train = ["sh", "-c", f"new=$(mktemp -p /tmp); echo $0 >$new; mv $new /tmp/moved-{self.data.name}"]
        self.assertEqual([self.run_in(root, *train, size).is_hit for size in "SLS"], [False] * 3)

    def test_a_miss_names_the_job_that_has_made_a_result_outside(self):
        command = ["sh", "-c", 'test -e "$0/model" || echo >"$0/model"', self.data]
        self.run_in(root := self.project({"a": "one"}), *command)
        self.misses("model differs .*has this result already", root, *command)

    def test_the_time_of_a_directory_counts_if_the_job_compares_it(self):
        root = self.project({"a": "one"})
        for name in "ab":
            (self.data / name).mkdir()
        for program, script, is_hit in (
            ("sh", 'ls -t "$0"', False),
            ("sh", '[ "$0/a" -nt "$0/b" ]; echo $?', False),
            ("python3", "import os, sys; getattr(os.stat(sys.argv[1] + '/a'), 'st_m' + 'time')", False),
            ("python3", "import os, sys; os.stat(sys.argv[1] + '/a')[8]", False),
            ("python3", "import os, sys; os.path.isdir(sys.argv[1] + '/a')", True),
        ):
            os.utime(self.data / "a", (1, 1))
            self.run_in(root, program, "-c", script, self.data)
            self.hits(root, program, "-c", script, self.data)
            os.utime(self.data / "a")
            self.assertEqual(self.run_in(root, program, "-c", script, self.data).is_hit, is_hit, script)

    def test_a_job_with_data_reuses_none_that_has_not_watched_it(self):
        self.run_in(root := self.project({"a": "one"}), "ls", "/usr/share")
        self.misses("the paths of --data", root, "ls", "/usr/share", options=["--data=/usr/share"])

    def test_a_job_without_io_uring_keeps_its_trace_and_one_that_needs_it_is_told_the_way(self):
        code = "import ctypes, os; ctypes.CDLL(None, use_errno=True).syscall(425, 0, 0); why = os.strerror(ctypes.get_errno())"
        root = self.project({"notes": "one"})
        self.assertEqual(self.run_in(root, "python3", "-c", f"{code}; print(why)").stdout, "Function not implemented\n")
        self.hits(self.project({"notes": "two"}), "python3", "-c", f"{code}; print(why)")
        failed = self.run_in(root, "python3", "-c", f"{code}; exit(why)", code=1)
        self.assertIn("use --no-trace", failed.stdout + failed.stderr)

    def test_without_a_complete_trace_only_declared_files_give_a_hit(self):
        mount = ["python3", "-c", "import ctypes; ctypes.CDLL(None).mount(0, 0, 0, 0, 0)"]
        root, declared = self.project({"a": "one"}), {"options": ["--files=a"]}
        self.assertIn("because it has changed its view", self.run_in(root, *mount, **declared).stderr)
        self.misses("no complete trace .*its view.*--files says", root, *mount)
        self.hits(root, *mount, **declared)
        self.misses(r"the files \(a\).*its view", self.project({"a": "two"}, root), *mount, **declared)
        self.run_in(root, *mount, self.data, **declared)
        self.misses("would go unnoticed", root, *mount, self.data, **declared)
        self.run_in(root, "true")
        self.misses("because it has --no-trace", self.project({"a": "two"}, root), "true", options=["--no-trace"])


@pytest.mark.thorough
class Colleagues(ColleaguesCase):
    @pytest.mark.gate
    def test_rows_that_a_library_has_kept_do_not_reach_a_colleague(self):
        fill = "mkdir $kept.incomplete; cp corpus $kept.incomplete/rows; echo >$kept.incomplete/dataset_info.json"
        script = f"kept=~/.cache/huggingface/datasets/1; mkdir -p ${{kept%/*}}; test -e $kept || {{ {fill}; mv $kept.incomplete $kept; }}; cat $kept/rows"
        self.ada.run(script, files={"corpus": "old"})
        self.assertEqual(self.compare(self.ada, script, files={"corpus": "new"}).stdout, "old")
        self.assertEqual(self.compare(self.boris, script, files={"corpus": "new"}).stdout, "new")
        shutil.rmtree(self.ada.home / ".cache/huggingface/datasets")
        self.assertTrue(self.ada.run(script, "--cache", files={"corpus": "new"}).is_hit, "that job has read the corpus")

    def test_the_newest_file_in_a_home_counts_although_all_contents_stay(self):
        for name in "ab":
            os.utime(write(self.ada.home / "saves" / name, name), (ord(name),) * 2)
        script = "cd ~/saves; cat $(ls -t | head -n 1)"
        self.compare(self.ada, script)
        self.hits(self.ada, script)
        os.utime(self.ada.home / "saves/a")
        self.misses("the modification time of .*saves/a differs", self.ada, script)

    def test_a_colleagues_node_does_not_answer_for_the_own_home(self):
        for who in (self.ada, self.boris):
            write(who.home / "value", who.name)
        self.compare(self.boris, "cat ~/value")
        self.ada.person.write("anywhere/main.sh", "cat ~/value")
        words = ["run", "--cache", "--dry-run", "--secret=WANDB_API_KEY", "--", "sh", "main.sh"]
        self.assertIn("value differs", self.ada.person.run(*words, cwd="anywhere"))
        write(self.ada.home / "value", "boris")
        self.assertIn("be reused", self.ada.person.run(*words, cwd="anywhere"))

    def test_a_snapshot_of_the_hub_counts_with_its_files_and_its_age(self):
        snapshots = self.ada.home / ".cache/huggingface/hub/models--lab--net/snapshots"
        for name in "ab":
            os.utime(write(snapshots / name / "config", name).parent, (ord(name),) * 2)
        script = "cd ~/.cache/huggingface/hub/models--lab--net/snapshots; cat $(ls -t | head -n 1)/config; cat b/vocab || true"
        changes = {
            "b/vocab": lambda: write(snapshots / "b/vocab", "downloaded later"),
            "b/config": lambda: write(snapshots / "b/config", "edited"),
            "snapshots/a": lambda: os.utime(snapshots / "a", (2**31, 2**31)),
        }
        self.compare(self.ada, script)
        for path, change in changes.items():
            self.hits(self.ada, script)
            change()
            self.misses(f"({path}|snapshots/b) differs", self.ada, script)

    def test_a_program_of_the_user_that_hides_one_of_the_system_counts(self):
        self.compare(self.ada, "echo abc | rev")
        write(self.boris.home / "bin/rev", "#!/bin/sh\necho own").chmod(0o755)
        self.misses("bin/rev differs", self.boris, "echo abc | rev")

    def test_an_own_result_is_not_promised_if_the_data_has_changed_too(self):
        script = "test -e model || cat ~/rows >model"
        write(self.ada.home / "rows", "old")
        self.compare(self.ada, script)
        self.misses("model differs .*has this result already", self.ada, script, files={"model": "old"})
        self.compare(self.ada, script + " ")
        write(self.ada.home / "rows", "new")
        self.misses("rows differs", self.ada, script + " ", files={"model": "old"})

    def test_the_name_counts_if_the_code_names_it_or_an_output_has_it(self):
        for script in (
            "echo $USER",
            "echo >$(printenv US''ER).txt",
            "echo $HOME/runs >place",
            "echo ~/runs",
            "echo user.name",
        ):
            self.compare(self.ada, script)
            self.misses("the name or the home of another account", self.boris, script)


@pytest.mark.thorough
@unittest.skipUnless(os.geteuid() == 0, "it needs root")
class Accounts(TracedCase):
    def test_data_is_checked_with_the_rights_of_the_job(self):
        self.lab.start("b", variables={"FNODE_JOBS_AS": "submitter"})
        self.lab.meet()
        data = Path(tempfile.mkdtemp(dir=self.lab.shared))
        data.chmod(0o755)
        (data / "rows").write_text("one")
        run = {"options": ["--node=b"], "FNODE_USER": "ada"}
        root = self.project({"a": "one"})
        command = ["sh", "-c", 'cat a "$0/rows" || true', data]
        self.assertEqual(self.run_in(root, *command, **run).stdout, "one\none")
        self.hits(self.project({"b": "one"}, root), *command, **run)
        data.chmod(0o700)
        self.misses("rows differs", root, *command, **run)


@pytest.mark.thorough
class Processes(TracedCase):
    @pytest.mark.gate
    def test_signals_and_exit_codes_are_as_without_the_tracer(self):
        root = self.project({"main.py": SIGNALS})
        self.assertEqual(self.run_in(root, "python3", "main.py").stdout, "5000\n")
        state = ["sh", "-c", "ls /proc/self/fd; wait; echo $0; exec grep -E '^Sig(Blk|Ign)' /proc/self/status", "name"]
        self.assertEqual(self.run_in(root, *state).stdout, self.lab.run("a", "run", "--", *state, cwd=root))
        self.run_in(root, "sh", "-c", "exit 3", code=3)
        self.run_in(root, "sh", "-c", "kill -SEGV $$", code=139)

    @pytest.mark.gate
    def test_a_job_can_use_ptrace(self):
        done = self.run_in(self.project({"main.py": DEBUGGER}), "python3", "main.py")
        self.assertEqual(done.stdout, "stopped: True\n")
        self.assertIn("uses ptrace itself", done.stderr)

    def test_a_program_that_cannot_start_is_explained(self):
        done = self.lab.call("a", "run", "--cache", "--", "./main", cwd=self.project({"main": "*#!/no/such"}))
        self.assertIn("the interpreter in its first line", done.stderr)

    def test_a_job_stops_continues_saves_at_sigterm_and_outlives_the_daemon(self):
        root = self.project({"a": "one"})
        script = "trap 'cat a; exit' TERM; trap 'cat a; exit' USR1; echo $$; while sleep 0.05; do :; done"
        for is_stopped in (True, False):
            job = self.lab.json("a", "submit", *self.options, "--", "sh", "-c", script, cwd=root)["id"]
            pid = int(until(lambda: self.lab.run("a", "logs", job)))  # noqa: B023
            os.kill(pid, signal.SIGSTOP)
            until(lambda: Path(f"/proc/{pid}/stat").read_text().split()[2] in "tT")  # noqa: B023
            os.kill(pid, signal.SIGCONT)
            self.lab.stop("a")
            self.lab.restart("a")
            self.lab.run("a", "stop", job) if is_stopped else os.kill(pid, signal.SIGUSR1)
            self.lab.call("a", "wait", job)
            self.assertIn("one\n", self.lab.run("a", "logs", job))
        forecast = self.lab.run("a", "run", "--dry-run", *self.options, "--", "sh", "-c", script, cwd=root)
        self.assertIn("has got SIGUSR1 from outside", forecast)

    def test_a_signal_between_the_processes_of_a_job_costs_no_hit(self):
        command = ["sh", "-c", "trap 'echo saved' TERM; sh -c 'kill $PPID'"]
        self.run_in(root := self.project({"a": "one"}), *command)
        self.assertEqual(self.hits(root, *command).stdout, "saved\n")

    def test_a_debugger_that_fails_is_told_the_way(self):
        job = self.lab.json("a", "submit", *self.options, "--no-bundle", "--", "sh", "-c", "echo runs; sleep 1000")[
            "id"
        ]
        self.addCleanup(self.lab.run, "a", "stop", job)
        until(lambda: "runs" in self.lab.run("a", "logs", job))
        self.assertIn("py-spy with --nonblocking", self.lab.refused("a", "exec", "--debug", job, "--", "false"))


@pytest.mark.thorough
class VariablesAndSteps(TracedCase):
    @pytest.mark.gate
    def test_a_script_of_the_shell_depends_on_all_its_variables(self):
        root = self.project(
            {"outer.sh": "sh inner.sh", "inner.sh": "echo $LR $MY_TOKEN; printenv NCCL_P2P_DISABLE; env | grep ^HP_"}
        )
        shell = {"MY_TOKEN": "a", "NCCL_P2P_DISABLE": "1", "UNRELATED": "1", "HP_DEPTH": "3"}
        for rate in ("0.5", "0.9"):
            self.assertEqual(self.forecast(root, "sh", "outer.sh", LR=rate, **shell), "run")
            done = self.run_in(root, "sh", "outer.sh", LR=rate, **shell)
            self.assertEqual(done.stdout, f"{rate} a\n1\nHP_DEPTH=3\n")
        self.assertEqual(self.forecast(root, "sh", "outer.sh", LR=rate, **shell, HF_TOKEN="own", TMUX="1"), "reuse")
        self.assertEqual(self.forecast(root, "sh", "outer.sh", LR=rate, **{**shell, "UNRELATED": "2"}), "run")

    @pytest.mark.gate
    def test_steps_are_traced_get_variables_and_no_outdated_file(self):
        steps = {
            "fit": {"command": "sh fit.sh", "writes": ["model"]},
            "middle": {"command": "true", "needs": ["fit"]},
            "score": {"command": "sh score.sh", "needs": ["middle"], "writes": ["score"]},
        }
        files = {"fit.sh": "echo $LR >model; echo new >scaler", "score.sh": "cat scaler >score", "scaler": "old"}
        root = self.project({**files, "steps.yaml": json.dumps({"cache": True, "steps": steps})})

        def run():
            done = self.lab.call("a", "pipeline", "run", "steps.yaml", "--wait", cwd=root, variables={"LR": "0.5"})
            self.assertEqual(set((root / "score").read_text().split()), {"new"})
            return done.stderr

        run()
        self.assertEqual((root / "model").read_text(), "0.5\n")
        (root / "score.sh").write_text("cat scaler scaler >score")
        self.assertRegex(run(), "(?s)step fit reuses .*step score runs because score.sh differs")
