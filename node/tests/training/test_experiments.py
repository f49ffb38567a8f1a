"""What an experiment has changed and gained, from an unchanged project. `diff` and `git apply` check the lines."""

import json
import os
import random
import subprocess
import sys
from pathlib import Path

from node.tests.training.nodes import NodesCase
from testing.lab import until

SDK = Path(__file__).resolve().parents[2] / "sdk"
PIPELINE = """\
cache: true
steps:
  prepare: {command: sh prepare.sh, files: [prepare.sh, "params.yaml:prepare"]}
  train: {command: sh train.sh, files: [train.sh, "params.yaml:train"], inputs: [prepare]}
  evaluate: {command: sh evaluate.sh, files: [evaluate.sh], inputs: [train]}
  publish: {command: [sh, -c, '"$FNODE_BIN" model add trees inputs/train/model.txt'], inputs: [train], cache: false}
"""
TRAIN = """\
depth=$(grep -o '[0-9]*' params.yaml)
seq $depth 300 > model.txt
printf 'step,loss\\n0,9\\n1,%s\\n' $depth > log.csv
"""
EVALUATE = """echo "{\\"auc\\": 0.7$(head -n 1 inputs/train/model.txt), \\"loss\\": 0.5}" > metrics.json"""


class Experiments(NodesCase):
    def setUp(self):
        self.start("a")
        self.write("fnode.toml", 'maximize = ["auc"]\nminimize = ["loss"]\n')

    def answer(self, *argv):
        return self.lab.json("a", *argv, cwd=self.project)

    def finished(self, name, *argv):
        return self.answer("submit", "--wait", "--name", name, *argv)["id"]

    def git(self, *words, **more):
        names = "-c", "user.name=test", "-c", "user.email=test@example.org"
        return subprocess.run(
            ["git", *names, *words], cwd=self.project, check=True, text=True, capture_output=True, **more
        ).stdout

    def test_a_pipeline_is_one_experiment(self):
        for path, text in {
            "p.yaml": PIPELINE,
            "prepare.sh": "echo 1 > rows",
            "train.sh": TRAIN,
            "evaluate.sh": EVALUATE,
        }.items():
            self.write(path, text)
        for name, depth in ("deep", 8), ("shallow", 3):
            self.write("params.yaml", f"prepare:\n  split: 0.2\ntrain:\n  depth: {depth}\n")
            shown = self.ok("pipeline", "run", "p.yaml", "--name", name, "--wait")
        self.assertRegex(
            shown,
            r"previous +pipeline deep.*\nchanged +params.yaml:train.depth 8 → 3\nresult +auc 0.73 \(-0.05, worse\)",
        )
        table = self.ok("jobs", "--params", "--metrics", "--sort", "-metric:auc")
        self.assertRegex(
            table,
            r"^.*STATE +PARAMS.YAML:TRAIN.DEPTH +PARAMS.YAML:PREPARE.SPLIT +AUC +EVALUATE/LOSS.*\n.* deep +completed +8 .*0.78.*\n.* shallow .* 3 .*0.73.*\n$",
        )
        self.assertEqual(len(self.answer("jobs", "--params", "--metrics")["jobs"]), 8)
        self.assertRegex(
            self.ok("jobs", "--where", "param:params.yaml:train.depth = 3 and metric:auc > 0"),
            r"^JOB.*\n.* shallow .*\n$",
        )
        self.assertRegex(self.ok("pipeline", "list"), r"AUC.*\n.*0.73.*\n.*0.78")
        self.assertRegex(
            self.ok("job", "compare", "deep", "shallow"),
            r"(?s)^WHAT +deep +shallow\nparams.params.yaml:train.depth +8 +3\n.*\n-  depth: 8\n\+  depth: 3",
        )
        self.assertRegex(
            self.ok("job", "compare", "deep.evaluate", "shallow.evaluate"),
            r"\ninput +\S*deep.train +\S*shallow.train\n",
        )
        made = self.answer("model", "show", "trees")["made_by"]
        self.assertEqual(
            (made["name"], made["metrics"], made["params"]),
            ("shallow.train", {"loss": 3}, {"params.yaml:train.depth": 3}),
        )
        self.assertRegex(self.ok("model", "show", "trees"), r"AUC.*\n.*0.7[38] .*\n.*0.7[38] ")
        self.assertRegex(self.ok("cache", "stats"), r"reused jobs +1, which saved")
        again = self.answer("pipeline", "run", "p.yaml", "--wait")["steps"]
        self.assertEqual([bool(step["job"].get("reused_from")) for step in again], [True, True, True, False])

    def test_a_resumed_job_is_one_experiment_and_a_crash_hides_no_gain(self):
        self.write("train.sh", 'mkdir -p out; echo 1 >> out/done; echo "{\\"loss\\": 0.$2}" > metrics.json')
        options = "--checkpoint", "out", "--", "sh", "train.sh", "--rate"
        self.finished("base", *options, "5")
        self.fnode("submit", "--wait", "--name", "crash", "--", "false")
        self.finished("tuned", *options, "4")
        last = self.answer("job", "rerun", "tuned", "--resume", "--wait", "--", "sh", "train.sh", "--rate", "2")["id"]
        self.assertEqual(len(self.answer("jobs")["jobs"]), 4)
        rows = self.answer("jobs", "--changes")["jobs"]
        self.assertEqual([row["name"] for row in rows], ["tuned", "crash", "base"])
        change = rows[0]["change"]
        self.assertEqual((rows[0]["id"], change["previous"]["name"], change["previous"]["value"]), (last, "base", 0.5))
        self.assertEqual([(row["name"], row["values"]) for row in change["differences"]], [("params.rate", [5, 2])])
        self.assertIn("loss 0.2 (-0.3, better)", self.ok("job", "show", last))
        self.ok("job", "edit", last, "--project", "old")
        self.assertEqual([row["name"] for row in self.answer("jobs", "--project", "old")["jobs"]], ["tuned", "tuned"])

    def test_a_nested_parameter_is_compared_and_corrected_by_its_fields(self):
        for name, layers in ("two", 2), ("three", 3):
            self.write("net.json", json.dumps({"api_key": name}))
            self.finished(
                name, "--params", json.dumps({"model": {"enc": {"layers": layers, "width": 8}}}), "--", "true"
            )
        self.assertRegex(self.ok("job", "show", "three"), r"changed +model.enc.layers 2 → 3\n(?! +net.json)")
        self.assertIn(
            "model.enc.layers = 5 instead of 3", self.ok("job", "edit", "three", "--param", "model.enc.layers=5")
        )
        for layers, names in (3, []), (5, ["three"]):
            found = self.answer("jobs", "--where", f"param:model.enc.layers = {layers} and param:model.enc.width = 8")[
                "jobs"
            ]
            self.assertEqual([row["name"] for row in found], names)

    def test_an_inherited_checkpoint_and_an_edit_come_before_the_parameters_that_a_crash_lacks(self):
        self.write("train.py", "open('last.ckpt', 'w').write('weights' * 99); exit(1)")
        self.fnode("run", "python3", "train.py")
        self.write(
            "train.py",
            "import foundations\nopen('last.ckpt').read()\nfor at in range(20): foundations.log_param(f'p{at}', at)\n",
        )
        self.ok("run", "python3", "train.py")
        self.assertRegex(self.ok("job", "show"), r"changed +got last.ckpt from an earlier job\n +train.py edited\n")

    def test_a_changed_parameter_hides_no_other_change(self):
        for name, rate, argument, word, flag in ("one", 1, "small", "a", "false"), ("two", 2, "large", "b", "'false'"):
            self.write("net.yaml", f"password: {word}\namp: {flag}\nseed: {2**64 + rate}\n")
            self.ok("run", "--project", "data", "--", "sh", "-c", f"seq {rate} 300 > rows.csv")
            self.write("read.sh", "wc net.yaml rows.csv")
            self.finished(name, "--", "sh", "read.sh", argument, "--rate", str(rate))
        changed = self.ok("job", "show", "two")
        for line in (
            "rate 1 → 2",
            f"seed in net.yaml {2**64 + 1} → {2**64 + 2}",
            'amp in net.yaml false → "false"',
            "net.yaml edited",
        ):
            self.assertIn(line, changed)
        self.assertRegex(changed, r"(?s)command .*small.* → .*large.*got another rows.csv from an earlier job")

    def test_each_value_of_a_key_is_shown_with_its_place(self):
        self.write("base.yaml", "depth: 1\nseed: 7\ntrain: {rate: 0.1}\n")
        self.write("deep.yaml", "depth: 9\nseed: 7\n")
        job = self.finished("both", "--", "true", "base.yaml", "deep.yaml", "--rate", "0.5")
        wanted = {"base.yaml:depth": 1, "base.yaml:seed": 7, "base.yaml:train.rate": 0.1, "rate": 0.5}
        wanted.update({"deep.yaml:depth": 9, "deep.yaml:seed": 7})
        self.assertEqual(self.answer("job", "show", job)["command_params"], wanted)
        self.assertIn(" rate = 0.5", self.ok("job", "show", job))
        self.assertIn(" both ", self.ok("jobs", "--where", "param:deep.yaml:depth = 9"))

    def test_the_changed_lines_turn_one_directory_into_the_other(self):
        generator, texts = random.Random(1), [{}, {}]
        for number in range(30):
            lines = [f"line {generator.randrange(9)}\n" for _ in range(generator.randrange(1, 60))]
            edited = [
                line if generator.random() < 0.9 else generator.choice(["", "new ä\n", line * 2]) for line in lines
            ]
            texts[0][f"src/{number} a.py"], texts[1][f"src/{number} a.py"] = (
                "".join(lines),
                "".join(edited) + "end" * (number % 5 == 0),
            )
        texts[0].update(
            {
                "net.toml": "[a]\nb = 1\nc = 2",
                "x.json": '{"k": [1]}',
                "blob": "\0a",
                "huge.txt": "a\n" * 10**6,
                "odd": "a\n",
            }
        )
        texts[1].update(
            {
                "net.toml": "[a]\nb = 5\nc = 2",
                "x.json": '{"n": null}',
                "blob": "\0b",
                "huge.txt": "b\n" * 10**6,
                "odd": "\x1b[31m\x1b]0;x\n",
            }
        )
        for name, files in zip(("one", "two"), texts):
            for path, text in files.items():
                self.write(path, text)
            self.finished(name, "--", "true")
        printed = self.ok("job", "compare", "one", "two", "--lines")
        blocks = {block.split(": ")[0]: block.partition("\n")[2] for block in printed.strip("\n").split("\n\n")}
        self.assertEqual(blocks.keys(), {path for path, text in texts[0].items() if text != texts[1][path]})
        for path in (path for path in blocks if path.startswith("src/")):
            self.write(path, texts[0][path])
            self.git("apply", input=f"--- a/{path}\n+++ b/{path}\n{blocks[path]}\n")
            self.assertEqual((self.project / path).read_text(), texts[1][path])
        self.assertRegex(printed, r"blob: edited, not text \(2 B → 2 B\)\n\nhuge.txt: edited, too large to show .*\n\n")
        self.assertNotIn("\x1b", printed)
        keys = {
            row["name"]: row["values"]
            for row in self.answer("job", "compare", "one", "two")["rows"]
            if row["kind"] == "setting"
        }
        self.assertEqual(
            keys, {"key a.b in net.toml": [1, 5], "key k in x.json": [[1], None], "key n in x.json": [None, "null"]}
        )

    def test_a_job_moves_and_its_parameters_are_corrected(self):
        waiting = self.submit("gate never")
        self.assertIn("has not ended", self.fnode("job", "edit", waiting, "--project", "other").stderr)
        job = self.finished("typo", "--", "true", "--lr", "1", "--depth", "2")
        self.assertIn("lr = 0.1 instead of 1", self.ok("job", "edit", job, "--param", "lr=0.1"))
        self.ok("job", "edit", job, "--project", "other", "--param", "net=small")
        for _ in range(2):
            found = [
                [row["id"] for row in self.answer("jobs", "--project", name)["jobs"]] for name in ("project", "other")
            ]
            self.assertEqual(found, [[waiting], [job]])
            self.assertRegex(
                self.ok("jobs", "--project", "other", "--where", "param:lr = 0.1"),
                r"LR +DEPTH +NET\n.* 0.1 +2 +small\n$",
            )
            self.lab.stop("a")
            self.lab.restart("a")
        self.ok("job", "edit", job, "--project", "third")
        until(lambda: "moved from project other to third" in self.ok("audit"))

    def test_a_huge_change_pushes_no_small_one_out_of_the_diff(self):
        files = {"a.ipynb": "old\n" * 100_000, "b.bin": "", "train.py": "rate = 1\n"}
        for path, text in files.items():
            self.write(path, text)
        self.git("init", "-q")
        self.git("add", ".")
        self.git("commit", "-qm", "Start")
        self.write("a.ipynb", "new\n" * 100_000)
        (self.project / "b.bin").write_bytes(os.urandom(9 << 20))
        self.write("train.py", "rate = 2\n")
        done = self.fnode("job", "diff", self.finished("edited", "--", "true"))
        self.assertEqual(done.returncode, 1)
        self.assertIn("lacks the changes of a.ipynb, b.bin, which were too large", done.stderr)
        code = "from foundations._laptop import checkout as c; print(*c.add_checkout(None, '.', dict.fromkeys(sys.argv[1:], c.Entry.of_text('')))[0]['diff'].values())"
        variables = {"PYTHONPATH": str(SDK), "PATH": os.environ["PATH"], "FOUNDATIONS_COMMAND_LINE": "True"}
        of_laptop = subprocess.check_output(
            [sys.executable, "-Bc", "import sys; " + code, *files], cwd=self.project, env=variables, text=True
        )
        self.assertEqual(of_laptop.split(), [str(len(done.stdout)), "True"])
        self.git("checkout", ".")
        self.git("apply", input=done.stdout)
        self.assertEqual((self.project / "train.py").read_text(), "rate = 2\n")

    def test_a_schedule_shows_its_code_and_its_results(self):
        self.write("train.sh", """echo '{"auc": 0.75}' > metrics.json""")
        self.git("init", "-q")
        self.git("add", ".")
        self.git("commit", "-qm", "Start")
        self.ok("schedule", "add", "@yearly", ".", "--name", "nightly", "--", "sh", "train.sh")
        added = self.answer("schedule", "show", "nightly")["files_unix_ms"]
        self.ok("schedule", "edit", "nightly", "--timeout", "1h")
        self.ended(self.answer("schedule", "run", "nightly")["job"])
        self.assertEqual(self.answer("schedule", "show", "nightly")["files_unix_ms"], added)
        commit = self.git("rev-parse", "HEAD")[:12]
        self.assertRegex(
            self.ok("schedule", "show", "nightly"),
            rf"(?s)code +as submitted on 2.*commit {commit}.*AUC.*completed +0.75",
        )

    def test_the_last_state_of_a_trainer_gives_curves(self):
        history = [{"step": step, "epoch": step / 8, "eval_loss": 3 / step} for step in (4, 8)]
        save = "mkdir -p out/checkpoint-{0}; echo '{1}' > out/checkpoint-{0}/trainer_state.json; sleep 0.02"
        states = [
            save.format(4 * count, json.dumps({"global_step": 4 * count, "log_history": history[:count]}))
            for count in (1, 2)
        ]
        job = self.ended(self.submit("\n".join(states)))
        self.assertEqual(
            (job["metrics"].keys(), self.curve(job["id"], "eval_loss")),
            ({"epoch", "eval_loss"}, [(4, 0.75), (8, 0.375)]),
        )

    def test_a_resumed_trainer_continues_the_curve_of_its_earlier_state(self):
        history = [{"step": step, "eval_loss": 3 / step} for step in (4, 8, 12, 16)]
        save = "mkdir -p out/checkpoint-{0}; echo '{1}' > out/checkpoint-{0}/trainer_state.json"
        first, second = (save.format(4 * count, json.dumps({"log_history": history[:count]})) for count in (2, 4))
        self.finished("short", "--checkpoint", "out", "--", "sh", "-c", first)
        job = self.answer("job", "rerun", "short", "--resume", "--wait", "--", "sh", "-c", second)
        self.assertEqual(self.answer("job", "show", job["id"])["metrics"].keys(), {"eval_loss"})
        self.assertEqual(self.curve(job["id"], "eval_loss"), [(row["step"], row["eval_loss"]) for row in history])

    def test_a_script_that_only_submits_is_no_result(self):
        self.lab.start("desk", desk=True)
        self.write("train.py", "import foundations; foundations.log_metric('score', 0.5)")
        self.write(
            "drive.py",
            """if 1:
            import foundations
            from foundations._jobs.data_frames import metrics_table
            foundations.submit(job_directory=".", command=["train.py"], stream_job_logs=False).wait_for_deployment_to_complete()
            print("rows", [row.get("score") for row in metrics_table("project", False)[0]])""",
        )
        variables = {
            **self.lab.environment,
            "PYTHONPATH": str(SDK),
            "FNODE_HOME": str(self.lab.home("desk")),
            "FNODE_BIN": str(self.lab.program),
        }
        for rows in [0.5], [0.5, 0.5]:
            self.assertIn(
                f"rows {rows}",
                subprocess.check_output([sys.executable, "-B", "drive.py"], cwd=self.project, env=variables, text=True),
            )
        self.assertEqual(
            [self.lab.run("desk", "jobs", *more).count(" project ") for more in ([], ["--metrics"])], [4, 2]
        )
