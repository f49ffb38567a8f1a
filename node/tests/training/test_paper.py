"""The table of results and retractions. Python's `statistics` and the plan of each history are the oracles."""

import csv
import json
import random
import statistics

from node.tests.training.nodes import NodesCase

PREPARE = "open('rows.txt', 'w').write('row\\n' * {rows})\nopen('words.txt', 'w').write('word ' * 99)\n"
TRAIN = """\
import json, os, sys
import model
depth, seed = int(sys.argv[2]), int(sys.argv[4])
rows = len(open("rows.txt").readlines())
open(f"parts/{seed % 2}").read()
print(seed, file=open("train.log", "a"))
open("last.ckpt", "w").write(str(seed) * 300 * seed)
open("last.ckpt").read()
open("best.tmp", "w").write(str(seed) * 300)
os.replace("best.tmp", "best.ckpt")
json.dump({"acc": rows + depth * model.GAIN + seed**2 / 100}, open("metrics.json", "w"))
sys.exit(seed == 9)
"""


class Paper(NodesCase):
    def setUp(self):
        self.start("a")
        files = {"prepare.py": PREPARE.format(rows=100), "train.py": TRAIN, "model.py": "GAIN = 1"}
        for path, text in {**files, "parts/0": "a", "parts/1": "b"}.items():
            self.write(path, text)
        self.ok("run", "--name", "prepare", "python3", "prepare.py")

    def answer(self, *argv):
        return self.lab.json("a", *argv, cwd=self.project)

    def train(self, depth, seed, *options):
        self.fnode("run", *options, "python3", "train.py", "--depth", str(depth), "--seed", str(seed))

    def means(self, *argv):
        rows = self.answer("results", *argv)["rows"]
        return [(*row["settings"], len(row["jobs"]), round(row["metrics"]["acc"]["mean"], 6)) for row in rows]

    def test_generated_histories_have_the_means_of_an_independent_computation(self):
        choose, gain, expected = random.Random(3), 1, {}
        for _ in range(24):
            if choose.random() < 0.15:
                gain = 3 - gain
                self.write("model.py", f"GAIN = {gain}")
            self.write("notes.md", str(choose.random()))
            depth, seed = choose.choice([2, 3]), choose.choice([1, 2, 3, 9])
            self.train(depth, seed)
            if seed != 9:
                expected.setdefault((depth, gain), {})[seed] = 100 + depth * gain + seed**2 / 100
        table = list(csv.DictReader(self.ok("results", "--format", "csv").splitlines()))
        self.assertEqual(list(table[0])[:4], ["depth", "file:model.py", "n", "acc.mean"])
        self.assertEqual(len(table), len(expected))
        for row, runs in zip(table, expected.values()):
            self.assertEqual(int(row["n"]), len(runs))
            self.assertAlmostEqual(float(row["acc.mean"]), statistics.mean(runs.values()))
            if len(runs) > 1:
                self.assertAlmostEqual(float(row["acc.deviation"]), statistics.stdev(runs.values()))
        self.assertEqual(len(self.means("--over", "model.py")), 2)

    def test_a_recycled_directory_has_the_same_record(self):
        for number in range(400):
            self.write(f"unused/{number}", str(number))
        for seed in range(1, 5):
            self.write("unused/7", f"edit {seed}")
            self.train(2, seed)
        self.write("model.py", "GAIN = 2")
        self.train(2, 1)
        self.assertEqual(self.means(), [("v1", 4, 102.075), ("v2", 1, 104.01)])

    def test_a_file_that_is_overwritten_in_a_recycled_directory_is_not_used(self):
        for number in range(150):
            self.write(f"many/{number}", str(number))
        self.write("old.txt", "an earlier result")
        for name, line in 3 * [
            ("writes", "echo new > old.txt"),
            ("moves", "date > n; mv n old.txt"),
            ("reads", "cat old.txt"),
        ]:
            for _ in range(2):
                self.ok("submit", "--wait", "--name", "nothing", "--", "true")
            self.ok("submit", "--wait", "--name", name, "--", "sh", "-c", line)
        self.assertEqual([job["name"] for job in self.answer("retract", "old.txt")["jobs"]], ["reads"] * 3)

    def test_a_file_that_is_read_after_an_append_counts(self):
        for start in "1", "2":
            self.write("list.txt", start)
            self.ok("run", "sh", "-c", 'echo 0 >> list.txt; echo "{\\"acc\\": $(cat list.txt)}" > metrics.json')
        self.assertEqual(self.means(), [("v1", 1, 10), ("v2", 1, 20)])

    def test_a_reused_job_and_a_resumed_job_count_once(self):
        self.write("fit.sh", 'mkdir -p out; echo >> out/done; echo "{\\"acc\\": $(wc -l < out/done)}" > metrics.json')
        for _ in range(2):
            self.ok("submit", "--wait", "--cache", "--", "sh", "fit.sh", "hit")
        self.ok("submit", "--wait", "--name", "fit", "--checkpoint", "out", "--", "sh", "fit.sh", "resumed")
        self.ok("job", "rerun", "fit", "--resume", "--wait")
        self.assertEqual(self.means(), [("sh fit.sh hit", 1, 1), ("sh fit.sh resumed", 1, 2)])
        self.assertEqual(self.ok("jobs", "--metrics").count("completed"), 3)
        self.assertNotEqual(self.fnode("job", "delete", "--where", "metric:acc = 2").returncode, 0)
        self.ok("job", "delete", "--where", "metric:acc = 2", "--yes")
        self.ok("job", "tag", "--where", "metric:acc = 1", "paper", "--yes")
        self.assertEqual([job["tags"] for job in self.answer("jobs")["jobs"]], [{}, {"paper": ""}, {}])

    def test_a_metric_at_the_best_step_of_another(self):
        self.write("fnode.toml", 'minimize = ["*_loss"]')
        for seed, losses in (1, (3, 1, 2)), (2, (1, 2, 3)):
            rows = "".join(f"{step},{loss},{10 * step + seed}\\n" for step, loss in enumerate(losses))
            self.write("log.sh", f"[ $2 = {seed} ] && printf 'step,val_loss,acc\\n{rows}' > log.csv")
            self.ok("submit", "--wait", "--", "sh", "log.sh", "--seed", str(seed))
        self.assertEqual(self.means("acc", "--at", "min:val_loss", "--over", "log.sh"), [(2, 6.5)])
        self.assertEqual(self.answer("results")["goals"], {"val_loss": -1})
        self.assertIn("'ac'", self.fnode("results", "ac").stderr.replace('"', "'"))

    def test_a_retraction_follows_files_versions_and_inputs_and_a_rerun_repairs_the_table(self):
        self.train(2, 1, "--name", "first")
        self.train(2, 2, "--name", "second", "--cache")
        self.ok("run", "--name", "reader", "wc", "best.ckpt")
        self.ok("run", "--name", "other", "wc", "model.py")
        self.ok("model", "add", "net", "best.ckpt")
        self.ok("submit", "--wait", "--no-bundle", "--name", "user", "--model", "net", "--", "true")
        self.ok("submit", "--wait", "--no-bundle", "--name", "later", "--input", "first", "--", "true")
        self.write("prepare.py", PREPARE.format(rows=200).replace("'row\\", "'new\\"))
        fault = "retract", "prepare.py", "--containing", "* 100"
        found = self.answer(*fault)
        names = ["prepare", "first", "second", "reader", "user", "later"]
        self.assertEqual(([job["name"] for job in found["jobs"]], found["versions"]), (names, ["model net@v1"]))
        self.assertNotEqual(self.fnode(*fault, "--why", "too few rows").returncode, 0)
        self.assertEqual(self.means(), [(2, 102.025)])
        self.ok(*fault, "--why", "too few rows", "--yes")
        self.assertEqual((self.means(), self.answer("results")["left_out"]), ([], {"retracted": 2}))
        self.assertRegex(self.ok("job", "show", "first"), r"retracted +too few rows")
        self.ok("retract", "--undo", "--why", "too few rows", "--yes")
        self.assertEqual(self.means(), [(2, 102.025)])
        self.ok(*fault, "--why", "too few rows", "--yes")
        repeated = self.fnode("retract", "--rerun", "--yes")
        self.assertEqual(repeated.stderr.count("is left out"), 2, repeated.stderr)
        self.ok("wait", "first", "second", "reader")
        self.assertEqual(self.means(), [(2, 202.025)])
        self.ok("run", "--name", "sound", "wc", "words.txt")
        self.assertEqual([job["name"] for job in self.answer(*fault)["jobs"]], names)

    def test_a_retracted_result_is_not_reused_and_not_the_best_trial(self):
        self.write("try.sh", 'echo "{\\"acc\\": $1}" > metrics.json')
        search = {"command": "sh try.sh ${x}", "method": "grid", "metric": "acc", "parameters": {"x": [1, 2]}}
        self.write("s.json", json.dumps(search))
        self.assertIn("needs a goal", self.fnode("sweep", "start", "s.json").stderr)
        self.write("s.json", json.dumps({**search, "metric": "max:acc"}))
        self.ok("sweep", "start", "s.json", "--name", "search", "--wait")
        self.ok("retract", "--job", "search/best", "--why", "too good", "--yes")
        self.assertRegex(self.ok("sweep", "best", "search"), r"x = 1")
        self.ok("submit", "--wait", "--cache", "--name", "once", "--", "sh", "try.sh", "5")
        self.ok("retract", "--job", "once", "--why", "by luck", "--yes")
        again = self.answer("submit", "--wait", "--cache", "--", "sh", "try.sh", "5")
        self.assertIn("was retracted: by luck", self.job(again["id"])["cache"])

    def test_a_sweep_over_seeds_ranks_means(self):
        scores = {(1, 1): 9, (1, 2): 0, (1, 3): 0, (2, 1): 3, (2, 2): 5, (2, 3): 4}
        self.write("try.py", f"import sys\nprint({{'acc': {scores}[int(sys.argv[1]), int(sys.argv[2])]}})")
        self.write("try.sh", """python3 try.py $1 $2 | tr "'" '"' > metrics.json""")
        search = {"method": "grid", "metric": "max:acc", "parameters": {"depth": [1, 2], "seed": [1, 2, 3]}}
        self.write("s.json", json.dumps({**search, "command": "sh try.sh ${depth} ${seed}"}))
        self.ok("sweep", "start", "s.json", "--name", "search", "--wait")
        best = self.answer("sweep", "show", "search")["best"]
        self.assertEqual((best["params"], best["value"], best["mean"]), ({"depth": 2, "seed": 1}, 3, 4))
        self.assertEqual(self.job("search/best")["id"], best["job"])
        self.assertIn("acc 4 (mean of 3 seeds)", self.ok("sweep", "show", "search"))

    def test_a_sweep_whose_parameter_does_not_reach_its_trials_has_no_best_one(self):
        self.write("try.sh", """[ -z "$1" ] || cat "$FNODE_PARAMS_FILE"; echo '{"acc": 1}' > metrics.json""")
        self.write("s.json", json.dumps({"method": "grid", "metric": "max:acc", "parameters": {"rate": [0.25]}}))
        start = "sweep", "start", "s.json", "--wait", "--name"
        self.ok(*start, "loads", "--", "sh", "try.sh", "load")
        self.assertIn("gives it 3", self.fnode(*start, "fixed", "--", "sh", "try.sh", "${args}", "--rate", "3").stderr)
        self.fnode(*start, "forgets", "--", "sh", "try.sh")
        self.assertIn("has not got the parameter rate", self.ok("logs", "forgets/0"))

    def test_a_retraction_follows_appends_and_renames_and_a_rerun_needs_the_corrected_file(self):
        self.ok("run", "--name", "append", "sh", "-c", "echo more >> rows.txt")
        self.ok("run", "--name", "rename", "mv", "rows.txt", "moved.txt")
        (self.project / "copy.txt").write_bytes((self.project / "moved.txt").read_bytes())
        self.ok("run", "--name", "count", "wc", "copy.txt")
        found = self.answer("retract", "prepare.py", "--why", "wrong", "--yes")["jobs"]
        self.assertEqual([job["name"] for job in found], ["prepare", "rename", "count"])
        self.write("prepare.py", PREPARE.format(rows=50))
        self.assertIn("make copy.txt anew first", self.fnode("retract", "--rerun", "--yes").stderr)

    def test_a_corrected_file_that_begins_like_the_spoiled_one_is_sound(self):
        self.train(2, 1, "--name", "first")
        self.write("prepare.py", PREPARE.format(rows=200))
        fault = "retract", "prepare.py", "--containing", "* 100"
        self.ok(*fault, "--why", "too few rows", "--yes")
        self.ok("retract", "--rerun", "--yes")
        self.ok("wait", "first")
        self.assertEqual([job["retracted"] for job in self.answer(*fault)["jobs"]], ["too few rows"] * 2)

    def test_reruns_of_arrays_and_trials_keep_their_rows(self):
        self.write("try.sh", 'echo "{\\"acc\\": ${2:-$FNODE_ARRAY_INDEX}}" > metrics.json')
        self.ok("submit", "--wait", "--array", "1-2", "--", "sh", "try.sh")
        search = {"command": "sh try.sh --seed ${seed}", "method": "grid", "parameters": {"seed": [3, 4]}}
        self.write("s.json", json.dumps({**search, "metric": "max:acc"}))
        self.ok("sweep", "start", "s.json", "--wait")
        before = self.means()
        self.assertEqual(before, [(1, 1, 1), (2, 1, 2), (None, 2, 3.5)])
        self.ok("retract", "try.sh", "--why", "wrong", "--yes")
        self.ok("retract", "--rerun", "--yes")
        self.ok("wait", *(job["id"] for job in self.answer("jobs")["jobs"][:4]))
        self.assertCountEqual(self.means(), before)
        self.assertIn("repeated already", self.fnode("retract", "--rerun", "--yes").stderr)

    def test_the_best_step_may_lie_before_a_resume_from_outputs(self):
        rows = "[ -e log.csv ] && rows='2,3,2\\n3,4,3' || rows='0,1,0\\n1,9,1'"
        self.write("fit.sh", f'{rows}; printf "step,val,acc\\n$rows\\n" > log.csv')
        self.ok("submit", "--wait", "--name", "fit", "--", "sh", "fit.sh")
        self.ok("job", "rerun", "fit", "--resume", "--wait")
        self.assertEqual(self.means("acc", "--at", "max:val"), [(1, 1)])
