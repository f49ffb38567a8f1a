"""Whole days in one directory, beside the same commands by hand: repeats, edits, variants at once, early fetches and a
colleague. HERE_SEEDS sets the number of days.
"""

import itertools
import os
import random
import shutil
import subprocess
import sys
import unittest

from node.tests.run import desk_case
from node.tests.run.desk_case import tree
from testing.tiers import IS_THOROUGH

# Like Lightning, it takes the next free folder. It also adds to a table and replaces a file, as many scripts do.
TRAIN = """
rate=$(cat rate)
n=0; while [ -e logs/version_$n ]; do n=$((n + 1)); done
mkdir -p logs/version_$n/checkpoints
echo $rate > logs/version_$n/hparams
echo "$1,begins,$rate" >> table.csv
echo waits; until [ -e "$2" ]; do sleep 0.02; done
echo $1 > logs/version_$n/checkpoints/$rate.ckpt
echo "$1,ends,$rate" >> table.csv
echo $1 > metrics
"""


class Overlaps:
    def start(self, script, *options, **variables):
        """Starts a run that waits. Returns a function that lets it end, and returns its messages."""
        flag = self.lab.shared / f"flag-{random.random()}"
        waits = f"echo waits; until [ -e {flag} ]; do sleep 0.02; done"
        process = self.begin(
            script.replace("FLAG", str(flag)).replace("WAIT", waits), "--cpus=0.1", *options, **variables
        )

        def finish():
            flag.touch()
            messages = process.communicate()[1].decode()
            self.assertEqual(process.returncode, 0, messages)
            return messages

        return finish

    def test_generated_days_have_the_results_of_the_day_by_hand(self):
        for seed in range(int(os.environ.get("HERE_SEEDS", "12" if IS_THOROUGH else "2"))):
            with self.subTest(seed=seed):
                self.setUp()
                self.spend_day(random.Random(seed), has_colleague=seed % 2 == 1)

    def test_a_rerun_says_that_its_equal_rows_are_not_added(self):
        self.write({"rows.csv": "acc\n"})
        self.assertNotIn("not added", self.sh("echo 0.9 >> rows.csv", "--name", "repeated").stderr)
        self.assertNotIn("not added", self.fnode("job", "get", "--to", ".").stderr)
        self.lab.call("desk", "job", "rerun", "repeated", "--wait").check_returncode()
        self.assertIn("rows.csv has this job's rows", self.fnode("job", "get", "--to", ".").stderr)
        self.assertEqual(self.read("rows.csv"), "acc\n0.9\n")

    def spend_day(self, chance, has_colleague):
        self.write(
            {
                "train.sh": TRAIN,
                "rate": "1",
                "table.csv": "job,event,rate\n",
                ".fnodeignore": chance.choice(["", "logs/"]),
            }
        )
        hand = shutil.copytree(self.project, self.project.with_suffix(".hand"))
        colleague = {"XDG_CACHE_HOME": str(self.project.with_suffix(".bob")), "FNODE_USER": "bob"}
        names, running, unseen = [f"{self.project.name}-{number}" for number in range(6)], {}, None
        while names or running:
            event = chance.choice(["run", "run", "run", "end", "edit", "row", "fetch", "result"])
            if event == "run" and names and len(running) < 3:
                name, is_bob = names.pop(0), has_colleague and chance.random() < 0.4
                running[name] = (
                    self.start(f"sh train.sh {name} FLAG", "--name", name, **colleague if is_bob else {}),
                    is_bob,
                )
                subprocess.run(["sh", "train.sh", name, "."], cwd=hand, check=True, capture_output=True)
                # As by hand, this job may replace the edit that it has got.
                unseen = None
            elif event == "end" and running:
                running.pop(chance.choice(sorted(running)))[0]()
                self.assertEqual(unseen and self.read("metrics"), unseen)
            elif event == "fetch" and (own := sorted(name for name, it in running.items() if not it[1])):
                self.fnode("job", "get", chance.choice(own), chance.choice(["table.csv", "logs"]), "--to", ".")
            elif event == "edit":
                rate = str(chance.randrange(3))
                for root in self.project, hand:
                    (root / "rate").write_text(rate)
            elif event == "row":
                row = f"mine,{chance.random()}\n"
                for root in self.project, hand:
                    with open(root / "table.csv", "a") as table:
                        table.write(row)
            elif event == "result" and has_colleague:
                self.write({"metrics": (unseen := f"mine {chance.random()}")})

        def results(root):
            folders = sorted(sorted(tree(folder).items()) for folder in (root / "logs").iterdir())
            return folders, sorted((root / "table.csv").read_text().splitlines()), (root / "rate").read_text()

        self.assertEqual(results(self.project), results(hand))
        # Only these days have edits of a result, which then gets second versions.
        others = {it for it in os.listdir(self.project) if not (has_colleague and it.startswith("metrics."))}
        self.assertEqual(others, set(os.listdir(hand)))
        if not has_colleague:
            self.assertEqual(self.read("metrics"), (hand / "metrics").read_text())
            before = tree(self.project)
            self.fnode("job", "get", "--to", ".")
            self.assertEqual(tree(self.project), before, "a second fetch changes nothing")

    def test_an_early_fetch_shares_no_folder_with_a_colleague(self):
        script = "mkdir -p logs/version_0; cd logs/version_0; echo same > hparams; WAIT; echo {} > model"
        mine = self.start(script.format("ada"), "--name", "early")
        other = self.start(script.format("bob"), XDG_CACHE_HOME=str(self.project.with_suffix(".bob")))
        self.write({"code": ""})
        self.fnode("job", "get", "early", "logs", "--to", ".")
        other()
        mine()
        folders = [sorted(it.read_text() for it in folder.iterdir()) for folder in sorted(self.project.glob("logs/*"))]
        self.assertEqual(folders, [["bob\n", "same\n"], ["ada\n", "same\n"]])

    def test_the_later_job_has_the_name_and_equal_rows_count_twice(self):
        self.write({"table": "head\n"})
        first, second = (
            self.start(f"WAIT; echo row >> table; echo {name} > model", "--name", name) for name in ("old", "new")
        )
        second()
        self.assertIn("a later job has written model", first())
        self.assertEqual(sorted(os.listdir(self.project)), ["model", "table"])
        self.fnode("job", "get", "old", "--to", ".")
        self.assertEqual(
            [it.read_text() for it in sorted(self.project.iterdir())], ["new\n", "old\n", "head\nrow\nrow\n"]
        )

    def test_a_result_that_the_job_has_not_seen_is_not_replaced_silently(self):
        first, second = (self.start(f"WAIT; echo {name} > model") for name in ("old", "new"))
        first()
        self.assertIn("an earlier job has also written model", second())
        self.assertEqual((os.listdir(self.project), self.read("model")), (["model"], "new\n"))

    def test_no_row_is_lost_of_a_table_that_two_runs_have_begun(self):
        for table, order in ("in-order.csv", 1), ("reversed.csv", -1):
            runs = [self.start(f"WAIT; echo {name} >> {table}") for name in ("old", "new")]
            for finish in runs[::order]:
                finish()
            self.assertEqual([it.read_text() for it in sorted(self.project.glob(table + "*"))], ["new\n", "old\n"])

    def test_a_file_that_is_written_again_stays_with_the_other_files_of_its_job(self):
        script = "WAIT; echo {} > config; echo {} > model; {} table"
        for order in 1, -1:
            self.write({"config": "base\n", "table": "head\n"})
            runs = [
                self.start(script.format(*it))
                for it in (("variant", "old", "echo row >>"), ("base", order, "echo head >"))
            ]
            for finish in runs[::order]:
                finish()
            self.assertEqual(
                {it.name: it.read_text() for it in self.project.iterdir()},
                {"config": "base\n", "model": f"{order}\n", "table": "head\nrow\n"},
            )

    def test_a_file_that_a_job_only_touches_or_restores_replaces_no_new_result(self):
        scripts = "touch model; cat model > report", "cp model keep; echo tmp > model; mv keep model; echo old > report"
        for script, order in itertools.product(scripts, (1, -1)):
            self.setUp()
            self.write({"model": "old\n", "config": "old\n"})
            runs = [self.start("WAIT; echo new | tee model > config"), self.start(f"WAIT; {script}")]
            messages = [finish() for finish in runs[::order]]
            self.assertEqual(
                {it.name: it.read_text() for it in self.project.iterdir()},
                {"model": "new\n", "config": "new\n", "report": "old\n"},
            )
            self.assertIn("has left model with the bytes that it got", messages[1])

    def test_what_stays_of_a_replaced_run_is_named(self):
        script = "WAIT; echo {0} > config; echo {0} > {0}.ckpt"
        first, second = (self.start(script.format(name)) for name in "ab")
        first()
        self.assertIn("a.ckpt here is still from that job", second())
        first, second = (self.start(script.format(name)) for name in "cd")
        second()
        self.assertIn("its result stays, beside c.ckpt of this job", first())

    def test_checkpoints_that_each_job_counts_from_the_start_are_of_one_job(self):
        script = "WAIT; for epoch in $(seq {1}); do echo {0} > epoch_$epoch.pt; done"
        self.start(script.format("first", 2))()
        for finish in [self.start(script.format(*it)) for it in (("a", 3), ("b", 4))]:
            finish()
        self.assertEqual([it.read_text() for it in self.project.iterdir()], ["b\n"] * 4)

    def test_a_directory_whose_checkpoints_each_job_removes_has_those_of_one(self):
        self.write({"out/NOTES": "mine"})
        script = "WAIT; rm -f out/*.ckpt; echo {0} > out/{0}.ckpt; echo {0} > out/config"
        self.start(script.format("first"))()
        for finish in [self.start(script.format(name)) for name in "ab"]:
            finish()
        folders = [{it.name: it.read_text() for it in folder.iterdir()} for folder in sorted(self.project.iterdir())]
        self.assertEqual(
            folders, [{"NOTES": "mine", "a.ckpt": "a\n", "config": "a\n"}, {"b.ckpt": "b\n", "config": "b\n"}]
        )

    def test_rows_that_begin_like_those_of_another_job_are_added(self):
        self.write({"table": "head\n"})
        for finish in [self.start(f"WAIT; seq {count} >> table") for count in (1, 2)]:
            finish()
        self.assertEqual(self.read("table"), "head\n1\n1\n2\n")

    def test_a_directory_that_each_job_empties_has_the_files_of_one(self):
        script = "WAIT; rm -rf out; mkdir out; echo {0} > out/{0}.ckpt; echo {0} > out/config"
        for order in 1, -1:
            self.setUp()
            self.start(script.format("first"))()
            self.start(script.format("second"))()
            for finish in [self.start(script.format(name)) for name in "ab"][::order]:
                finish()
            folders = [
                {it.name: it.read_text() for it in folder.iterdir()} for folder in sorted(self.project.iterdir())
            ]
            self.assertEqual(folders, [{f"{name}.ckpt": f"{name}\n", "config": f"{name}\n"} for name in "ab"[::order]])

    def test_a_name_that_is_meant_to_be_unique_keeps_both_results(self):
        self.write({"best.ckpt": "old\n"})
        script = "WAIT; mkdir -p 2026-01-01/12-30-05; echo {} | tee best-v1.ckpt model1 > 2026-01-01/12-30-05/model"
        for finish in [self.start(script.format(name)) for name in "ab"]:
            finish()
        texts = [
            [it.read_text() for it in sorted(self.project.glob(pattern))]
            for pattern in ("best-v1*", "2026-01-01/*/model", "model*")
        ]
        self.assertEqual(texts, [["a\n", "b\n"], ["a\n", "b\n"], ["b\n"]])

    def test_an_ignored_result_is_replaced_without_litter_until_it_is_edited(self):
        self.write({".fnodeignore": "out\n"})
        for number in "12":
            self.sh(f"mkdir out; echo {number} > out/model")
        self.assertEqual(
            (sorted(tree(self.project)), self.read("out/model")), ([".fnodeignore", "out", "out/model"], "2\n")
        )
        self.write({"out/model": "mine"})
        self.sh("mkdir out; echo 3 > out/model")
        self.assertEqual([it.read_text() for it in sorted(self.project.glob("out*/*"))], ["mine", "3\n"])

    def test_names_that_differ_only_in_case_both_come_back(self):
        self.write({"IMG": "0\n"})
        self.sh("mv IMG img; echo 1 > T; echo 2 > t")
        self.assertEqual(
            {it.name: it.read_text() for it in self.project.iterdir()}, {"img": "0\n", "T": "1\n", "t": "2\n"}
        )

    def test_a_log_that_grows_does_not_refuse_a_run(self):
        self.write({"small.log": "", "large.log": "x" * (9 << 20)})
        grows = "import time\nwhile True: [open(it, 'a').write('step\\n') for it in ('small.log', 'large.log')]; time.sleep(0.0005)"
        with subprocess.Popen([sys.executable, "-c", grows], cwd=self.project) as writer:
            try:
                desk_case.until(lambda: self.read("small.log"))
                self.assertEqual(self.sh("tail -qn1 small.log; head -c2 large.log").stdout, "step\nxx")
            finally:
                writer.kill()

    @unittest.skipUnless(os.geteuid() == 0, "only root can give a folder to any group")
    def test_a_result_gets_the_group_and_the_acl_of_its_folder(self):
        self.write({"shared/old": ""})
        os.chown(self.project / "shared", -1, 4242)
        os.chmod(self.project / "shared", 0o2775)
        # The entries of the owner, the group, group 4243, the mask and the others, in the format of the kernel.
        entries = [(1, 7, -1), (4, 7, -1), (8, 7, 4243), (16, 7, -1), (32, 5, -1)]
        acl = b"\2\0\0\0" + b"".join(
            bytes([tag, 0, mode, 0]) + who.to_bytes(4, "little", signed=True) for tag, mode, who in entries
        )
        os.setxattr(self.project / "shared", "system.posix_acl_default", acl)
        script = "mkdir shared/$0; echo 1 > shared/$0/model; echo 1 > shared/$0.txt"
        subprocess.run(["sh", "-c", script, "hand"], cwd=self.project, check=True)
        self.sh(script.replace("$0", "job"))

        def owners(name):
            paths = [self.project / "shared" / f"{name}{end}" for end in ("", "/model", ".txt")]
            return [(it.stat().st_gid, it.stat().st_mode, os.getxattr(it, "system.posix_acl_access")) for it in paths]

        self.assertEqual(owners("job"), owners("hand"))
        self.assertEqual(len(os.listdir(self.project / "shared")), 5)

    @unittest.skipUnless(os.geteuid() == 0, "only root can mount")
    def test_results_reach_other_mounts(self):
        self.write({"memory/code": "", "bound/code": ""})
        mounts = 'mount -t tmpfs none memory && mount --bind bound bound && "$@" && cat */model && ls -A memory bound'
        command = [
            "unshare",
            "-m",
            "sh",
            "-c",
            mounts,
            "sh",
            *self.program,
            "run",
            "--",
            "sh",
            "-c",
            "echo 1 | tee memory/model > bound/model",
        ]
        done = self.lab.execute(command, cwd=self.project)
        self.assertEqual(done.stdout.split(), ["1", "1", "bound:", "code", "model", "memory:", "model"], done.stderr)


class WithNode(Overlaps, desk_case.DeskCase):
    def test_what_a_colleague_has_fetched_is_a_result_until_it_is_edited(self):
        self.write({"config": "base\n"})
        try:
            os.setxattr(self.project / "config", "user.test", b"")
        except OSError:
            self.skipTest("the disk has no extended attributes")
        bob = {"XDG_CACHE_HOME": str(self.project.with_suffix(".bob")), "FNODE_USER": "bob"}
        script = "WAIT; echo {} > config; echo {} > model"
        for order in 1, -1:
            self.write({"config": "base\n"})
            for finish in [
                self.start(script.format("base", f"ada{order}")),
                self.start(script.format("bob", order), **bob),
            ][::order]:
                finish()
            self.assertEqual(
                {it.name: it.read_text() for it in self.project.iterdir()}, {"config": "bob\n", "model": f"{order}\n"}
            )
        mine, other = self.start("WAIT; echo ada > model"), self.start("WAIT; echo bob > model", **bob)
        mine()
        with open(self.project / "model", "r+") as file:
            file.write("eve")
        other()
        self.assertEqual([it.read_text() for it in sorted(self.project.glob("model*"))], ["eve\n", "bob\n"])

    def test_a_pipeline_replaces_its_own_results_and_can_stop_at_a_step(self):
        steps = "steps:\n  a: {command: cp in a, writes: a}\n  b: {command: cp a b, writes: b}\n  c: {command: cp b c, writes: c}"
        for text in "12":
            self.write({"p.yaml": steps, "in": text})
            self.fnode("pipeline", "run", "p.yaml", "b", "--wait")
        self.assertEqual((sorted(os.listdir(self.project)), self.read("b")), (["a", "b", "in", "p.yaml"], "2"))
        self.assertIn("name one of a, b, c", self.fnode("pipeline", "run", "p.yaml", "d", code=2).stderr)


class OnLaptop(Overlaps, desk_case.DeskCase):
    is_laptop = True
