"""A job that is interrupted, or that has several ranks, leaves the files of a run by hand."""

import json
import os
import pathlib
import random
import shutil
import unittest

import pytest

from node.tests.training import changes
from node.tests.training.nodes import TWO, RanksCase
from testing.lab import until

MARK = "touch $C/.fnode-complete; while [ -e $C/.fnode-complete ]; do sleep 0.05; done"
ARTIFACT = "artifact() { echo $2 > $TMPDIR/model; python3 -c \"import foundations as f; f.save_artifact('$TMPDIR/model', '$1')\"; }\n"


class ContinuingCase(RanksCase):
    maxDiff = None

    def result(self, job):
        self.assertEqual(self.ended(job)["state"], "completed", self.ok("logs", job))
        return changes.tree(self.get(job))

    def artifact(self, job, name):
        self.ok("model", "add", name, "--from-job", job, name)
        self.ok("model", "get", name, "--to", self.lab.base / job / name)
        return "".join(changes.tree(self.lab.base / job / name).values())

    def resume(self, job, *options):
        self.ended(job)
        return json.loads(self.ok("--json", "job", "rerun", job, "--resume", *options))["id"]


@pytest.mark.thorough
class Generated(ContinuingCase):
    """FNODE_TEST_SEED chooses other sequences."""

    def compare(self, seed, ranks, *options, loses_node=False):
        seed += int(os.environ.get("FNODE_TEST_SEED", 0))
        rng, steps = random.Random(seed), changes.generate(seed, ranks, ranks == 1 or "--shared-directory" in options)
        plain, turns = self.lab.base / f"plain-{seed}", self.lab.shared / str(seed)
        for _, *change in (change for step in steps for change in step):
            changes.apply(plain, *change)
        # What a killed process has done outside of its saves stays, so the program could not repeat it.
        stops = {
            str(attempt): [step, rng.randrange(len(steps[step]) if loses_node or "." in options else ranks + 3)]
            for attempt, step in ((1, 1), (2, 3))
        }
        if loses_node:
            stops = {"1": stops[rng.choice("12")]}
        self.write("changes.py", pathlib.Path(changes.__file__).read_text())
        self.write("plan.json", json.dumps({"steps": steps, "stops": stops, "ranks": ranks, "turns": str(turns)}))
        nodes = ["--nodes", str(ranks), *([] if "--shared-directory" in options else ["--separate-directories"])]
        job = self.submit("python3 changes.py plan.json", "--retries", "2", *(nodes if ranks > 1 else []), *options)
        for attempt in stops:
            until(
                lambda attempt=attempt: (turns / attempt / "stopped").exists() or self.job(job)["state"] == "failed",
                "the stop",
            )
            if loses_node:
                self.copied(job)
                self.ok("resume")
                self.lab.kill(self.job(job)["node"]["name"])
            else:
                (turns / attempt / "kill").touch()
        self.assertEqual(self.result(job), changes.tree(plain), f"seed {seed}\n{self.ok('logs', job)}")

    @pytest.mark.gate
    def test_separate_ranks(self):
        self.start("a", "b")
        self.compare(1, 2, "--checkpoint", "out")

    def test_each_kind_of_path(self):
        self.start("a", "b", "c")
        self.compare(2, 1, "--checkpoint", ".")
        self.compare(3, 1, "--checkpoint", "out", "--checkpoint", "any-a.txt")
        self.compare(4, 3, "--checkpoint", ".")
        self.compare(5, 2, "--checkpoint", "out", "--checkpoint", "results")

    @unittest.skipUnless(
        shutil.which("sshfs") and os.access("/dev/fuse", os.W_OK), "it needs sshfs, sftp-server and /dev/fuse"
    )
    def test_a_shared_directory(self):
        self.start("a", "b", "c")
        self.compare(7, 3, "--shared-directory", "--checkpoint", ".")
        self.ok("pause")
        self.compare(8, 2, "--shared-directory", "--checkpoint", "out", loses_node=True)

    def test_a_lost_node(self):
        self.start("a", "b", "c")
        self.ok("pause")
        self.compare(6, 2, "--checkpoint", "out", loses_node=True)


@pytest.mark.thorough
class Paths(ContinuingCase):
    def test_a_file_is_restored_and_corrected_code_is_not_replaced(self):
        self.start("a")
        for path in (".", "saves/last.pt"):
            self.write("train.sh", "mkdir -p saves; echo 1 > saves/last.pt; echo best > best.pt; exit 1")
            job = self.submit("sh train.sh", "--checkpoint", path)
            self.assertEqual(self.ended(job)["checkpoint_path"], path)
            self.assertEqual(changes.tree(self.get(job)), {"saves/last.pt": "1\n", "best.pt": "best\n"})
            self.assertIn(
                "leave out --checkpoint", self.fnode("job", "rerun", job, "--resume", "--checkpoint", "saves").stderr
            )
            self.write("train.sh", "cat best.pt >> saves/last.pt")
            self.assertEqual(
                self.result(self.resume(job, "--fresh")), {"saves/last.pt": "1\nbest\n", "best.pt": "best\n"}
            )

    def test_a_submitted_save_stays_removed(self):
        self.start("a")
        self.write("old/1.pt", "1")
        script = "[ $FNODE_ATTEMPT = 3 ] && exec ls old; mv old/* old/after-$FNODE_ATTEMPT; exit 1"
        for path in ".", "old":
            job = self.submit(script, "--checkpoint", path, "--retries", "2")
            self.assertEqual((self.result(job), self.lines(job)), ({"old/after-2": "1"}, ["after-2"]))


@pytest.mark.thorough
class EarlierAttempts(ContinuingCase):
    SCRIPT = (
        ARTIFACT
        + f"""[ -e $C/state ] && {{ artifact last 2; cat best.pt > tested; rm worse.pt; exit; }}
        echo 1 | tee best.pt worse.pt $C/state; artifact best 1; artifact last 1; {MARK}; gate fail; exit 1"""
    )

    def check(self, job):
        written = dict.fromkeys(["best.pt", "tested", "checkpoint/state"], "1\n")
        self.assertEqual(self.result(job), {**written, "earlier/model": "1\n", "model": "2\n"})
        self.assertEqual([self.artifact(job, name) for name in ("best", "last")], ["1\n", "2\n"])

    @pytest.mark.gate
    def test_a_retry_and_a_resumed_job_have_the_best_model(self):
        self.start("a")
        self.open_gate("fail")
        self.check(self.submit(self.SCRIPT, "--retries", "1"))
        self.check(self.resume(self.submit(self.SCRIPT)))

    def test_the_best_model_survives_its_node(self):
        self.start("a", "b", loses_nodes=True)
        self.ok("pause")
        job, stopped = self.submit(self.SCRIPT), self.submit(self.SCRIPT, "--on-lost", "fail")
        self.copied(job), self.copied(stopped)
        self.lab.kill("b")
        self.ok("resume")
        self.check(job)
        self.ended(stopped)
        artifacts = {file["filename"] for file in self.job(stopped).get("artifacts", [])}
        self.assertEqual(
            sorted(set(changes.tree(self.get(stopped))) - artifacts), ["best.pt", "checkpoint/state", "worse.pt"]
        )

    def test_the_newest_output_is_still_the_newest(self):
        self.start("a")
        write = "for e in 9 10 11; do echo $e > best-$e.pt; touch -d @$((1700000000 + e)) best-$e.pt; done"
        job = self.submit(
            f"[ -e $C/state ] && exec stat -c %Y best-*; {write}; echo 1 > $C/state; {MARK}; exit 1", "--retries", "1"
        )
        self.result(job)
        self.assertEqual(self.lines(job), ["1700000010", "1700000011", "1700000009"])

    def test_submitted_files_that_were_moved_stay_where_they_are(self):
        self.start("a")
        for name in "123":
            self.write(f"todo/{name}", name)
        job = self.submit(
            "mkdir -p done; set todo/*; cat $1 >> $C/all; mv $1 done; [ $# = 1 ]",
            "--retries",
            "2",
            "--checkpoint",
            "out",
        )
        self.assertEqual(self.result(job), {"out/all": "123", **{f"done/{name}": name for name in "123"}})

    def test_a_paused_trial_keeps_its_files(self):
        self.start("a")
        epoch = 'echo $e | tee epoch.txt >> history; [ "$("$FNODE_BIN" sweep report $e $1)" = continue ] || exit 0'
        self.write("trial.sh", f"e=$(cat epoch.txt || echo 0); while [ $((e += 1)) -le 3 ]; do {epoch}; done")
        search = {
            "command": "sh trial.sh ${x}",
            "metric": {"name": "loss", "goal": "minimize"},
            "method": "grid",
            "parameters": {"x": {"values": [1, 2, 3]}},
        }
        self.write(
            "sweep.yaml",
            json.dumps(
                {**search, "early_terminate": {"type": "asha", "max_step": 3}, "checkpoint": ["epoch.txt", "last.pt"]}
            ),
        )
        self.ok("sweep", "start", "sweep.yaml", "--name", "search", "--max-concurrent", "1", "--watch")
        self.assertEqual(len(self.job("search/0")["attempts"]), 2)
        self.assertEqual(self.result("search/0"), {"epoch.txt": "3\n", "history": "1\n2\n3\n"})

    def test_an_attempt_without_a_checkpoint_begins_with_the_submitted_files(self):
        self.start("a")
        script = ARTIFACT + "A=$FNODE_ATTEMPT; [ $A = 3 ] && exit; echo $A | tee $A >> lines; artifact of-$A $A; exit 1"
        job = self.submit(script, "--retries", "2", "--array", "1-1") + "/1"
        self.assertEqual(
            self.result(job), {"1": "1\n", "2": "2\n", "lines": "2\n", "earlier/model": "1\n", "model": "2\n"}
        )
        self.assertEqual(self.artifact(job, "of-1"), "1\n")


@pytest.mark.thorough
class Logs(ContinuingCase):
    def test_logs_are_known_by_how_they_are_written(self):
        self.start("a")
        options, save = ("--cpus", "0.1"), "head -c 99999 /dev/urandom"
        halves = [
            "exec 3> $C/state.csv; while echo 1,2 >&3; do sleep 0.2; done",
            f"exec 3>> $C/model.log; while {save} >&3; do sleep 1; done",
        ]
        halves = [self.submit("echo 1 > $C/config; " + half, *options) for half in halves]
        logs = [
            "while echo line; do sleep 0.2; done >> $C/a",
            "while echo line; do sleep 0.2; done > $C/a",
            "while echo line >> $C/a; do sleep 0.2; done",
        ]
        jobs = [
            self.submit(f"{log} & gate save; {save} > $C/model; wait", *options) for log in [*logs, "gate never > $C/a"]
        ]
        until(lambda: "checkpoint" in self.job(jobs[0]), "a checkpoint of the log alone")
        self.open_gate("save")
        for job in jobs:
            until(lambda job=job: self.job(job).get("checkpoint", {}).get("files") == 2, "the save")
        self.assertEqual([self.job(job).get("checkpoint") for job in halves], [None, None])


@pytest.mark.thorough
class SeparateDirectories(ContinuingCase):
    def test_a_save_that_is_moved_out_of_the_checkpoint_keeps_all_shards(self):
        self.start("a", "b")
        script = f"""R=$NODE_RANK; for step in 1 2 3; do
            mkdir $C/$step; echo $step > $C/$step/$R; [ $R$step = 02 ] && mv $C/1 best; {MARK}; done"""
        files = self.result(self.submit(script, *TWO, "--checkpoint", "out"))
        self.assertEqual((files["best/0"], files["rank-1/out/1/1"]), ("1\n", "1\n"))

    def test_an_artifact_of_a_higher_rank_gets_a_warning(self):
        self.start("a", "b")
        self.ended(job := self.submit(ARTIFACT + "artifact part 1", *TWO))
        self.assertEqual(["only the artifacts" in self.ok("logs", job, "--rank", rank) for rank in "01"], [False, True])

    def test_replaced_saves_are_freed_and_no_other_file_is_lost(self):
        self.start("a", "b")
        script = f"""R=$NODE_RANK; mkdir $C/other; echo $R | tee $C/same $C/other/$R
            for step in 1 2; do mkdir -p $C/run/$step; echo $step > $C/run/$step/$R; [ $R$step = 02 ] && rm -r $C/run/1 $C/other; {MARK}; done
            while [ -e $C/run/1 ]; do sleep 0.05; done"""
        job = self.submit(script, *TWO, "--checkpoint", "out")
        saved = {"out/run/2/0": "2\n", "out/run/2/1": "2\n", "out/same": "0\n"}
        self.assertEqual(self.result(job), {**saved, "rank-1/out/same": "1\n", "rank-1/out/other/1": "1\n"})
        self.assertIn("--shared-directory", self.ok("logs", job))
        undecided = self.lab.json("a", "submit", "--nodes", "2", "--", "true", cwd=self.project)["id"]
        self.assertIn("--shared-directory", self.lab.json("a", "job", "show", undecided)["options"])
