"""The last, smallest and largest value of a metric are the same everywhere, and sweeps let their winners end."""

import json
import math
import random

from node.tests.loggers.logger_case import LoggerCase
from testing.lab import until

LOG = """
    import json, sys, foundations
    curve, chosen = json.loads(sys.argv[1]), sys.argv[2:]
    for statistic in chosen:
        print(json.dumps(["d", "eval/*", statistic]), file=open(os.environ["FNODE_TRACK"], "a"), flush=True)
    for step, value in enumerate(curve):
        foundations.log_metric("eval/loss", value, step=10 * step)
    open("model", "w").write("weights")
"""
GRID = {"command": ["python3", "train.py", "${x}"], "method": "grid", "max_concurrent": 1}


def statistics(curve, chosen):
    numbers = [value for value in curve if not math.isnan(value)]
    values = {"min": min(numbers), "max": max(numbers), "last": curve[-1]}
    steps = {f"{kind}_step": 10 * curve.index(values[kind]) for kind in ("min", "max")}
    return {**values, **steps, "last_step": 10 * len(curve) - 10, "metric": values[chosen]}


class Values(LoggerCase):
    def logged(self, curve, chosen="last"):
        return self.train(LOG, command=f"python3 train.py '{json.dumps(curve)}' {chosen}")

    def listed(self, *options):
        return [job["id"] for job in self.lab.json("a", "jobs", *options)["jobs"]]

    def test_orders_filters_and_exports_agree_with_the_points(self):
        draw, expected = random.Random(1), {}
        for length, chosen in enumerate(["last", "min", "max"] * 2):
            curve = [*draw.choices([math.nan, math.nan, *range(6)], k=2 * length), draw.randrange(6)]
            expected[self.logged(curve, chosen)] = statistics(curve, chosen)
        rows = {row["job"]: row for row in map(json.loads, self.ok("export", "--json").splitlines())}
        for kind in statistics([1], "last"):
            with self.subTest(kind):
                values = {job: all[kind] for job, all in expected.items()}
                self.assertEqual(
                    [values[job] for job in self.listed("--sort", f"{kind}:eval/loss")], sorted(values.values())
                )
                self.assertIn("has the metric evl", self.fnode("jobs", "--sort", f"{kind}:evl").stderr)
                for value in set(values.values()):
                    self.assertCountEqual(
                        self.listed("--where", f"{kind}:eval/loss = {value}"),
                        [it for it in values if values[it] == value],
                    )
                column = kind.replace("metric", "metrics") + ".eval/loss"
                self.assertEqual({job: row[column] for job, row in rows.items()}, values)

    def test_lists_models_and_python_say_which_value_they_show(self):
        job = self.logged([5, 3.41, 6.28])
        self.assertRegex(
            self.ok("jobs", "--metrics", "--sort", "min:eval/loss"),
            r"MIN:EVAL/LOSS +LAST:EVAL/LOSS\n.* 3.41 at step 10 +6.28",
        )
        self.ok("model", "add", "net", "model", "--from-job", job)
        self.assertIn(
            "6.28  (last of 3 points at step 20; min 3.41 at step 10; max 6.28 at step 20)",
            self.ok("model", "show", "net"),
        )
        self.logged([2, math.nan], "min")
        self.assertRegex(self.ok("jobs", "--metrics"), r"2 \(min\)\n.*6.28 \(last\)")
        self.assertIn("did you mean min:eval/loss", self.fnode("jobs", "--sort", "min:eval/los").stderr)
        reader = self.train(f"""
            import foundations
            print(*map(foundations.Deployment("{job}").get_metric, ["min:eval/loss", "min_step:eval/loss"]))
        """)
        self.assertEqual(self.lines(reader), ["3.41 10"])

    def test_earlier_attempts_count_unless_their_steps_are_repeated(self):
        self.script(LOG)
        script = """[ -e $C/saved ] || { python3 train.py '[5, 3, 9]' min; echo 1 > $C/saved; exit 1; }
            echo '["m","eval/loss",4,20,1]' >> $FNODE_TRACK"""
        metric = self.job(self.completed(self.submit(script, "--retries", "1")))["metrics"]["eval/loss"]
        self.assertEqual(
            [metric[it] for it in ("summary", "min", "min_step", "max", "max_step", "last")], ["min", 3, 10, 5, 0, 4]
        )

    def test_conditions(self):
        self.script(LOG)
        conditions = {
            "a": "train.min:eval/loss == 3",
            "b": "max:train.eval/loss == 5",
            "c": "train.eval/loss == 3",
            "d": "train.last:eval/loss == 3",
        }
        steps = {name: {"command": "true", "if": text} for name, text in conditions.items()}
        self.write(
            "pipeline.yaml", json.dumps({"steps": {"train": {"command": "python3 train.py [5,3,4] min"}, **steps}})
        )
        self.ok("pipeline", "run", "pipeline.yaml", "--wait")
        self.assertEqual([self.job(f"pipeline.{name}")["state"] for name in steps], ["completed"] * 3 + ["skipped"])


class Sweeps(LoggerCase):
    def test_the_objective_names_the_value(self):
        self.script(LOG)
        for metric, best in [
            ("max:eval/loss", "max:eval/loss 70 in trial 1 at step 0"),
            ({"name": "eval/loss", "goal": "maximize"}, "62 in trial 0"),
        ]:
            trials = self.sweep({**GRID, "parameters": {"x": ["[50,62]", "[70,60]"]}, "metric": metric})
            self.assertIn(best, self.ok("sweep", "show", trials[0]["job"].split("/")[0]))

    def test_a_scheduler_compares_that_value_and_the_winner_evaluates_and_saves(self):
        self.script("""
            import json, sys, foundations
            for step, value in enumerate(json.loads(sys.argv[1]), 1):
                foundations.report(step, value)
            open("model", "w").write("weights")
        """)
        definition = {
            **GRID,
            "parameters": {"x": ["[50,62,1,1]", "[70,60,1,71]", "[61,61,99,99]"]},
            "metric": "max:top",
        }
        trials = self.sweep(
            {**definition, "early_terminate": {"type": "asha", "min_step": 2, "max_step": 3, "resume": False}}
        )
        found = {
            it["number"]: (it["state"], it["value"], "model" in self.fnode("job", "files", it["job"]).stdout)
            for it in trials
        }
        self.assertEqual(found, {0: ("completed", 62, True), 1: ("completed", 71, True), 2: ("pruned", 61, False)})

    def test_a_winner_with_a_log_file_saves_even_if_its_node_is_lost_after_the_last_step(self):
        self.lab.start("b")
        self.lab.meet()
        self.script("""
            open("history.csv", "w").write("epoch,loss\\n0,3\\n1,2\\n2,1\\n")
            gate("save")
            open("model", "w").write("weights")
        """)
        scheduler = {"type": "asha", "max_step": 2, "resume": False}
        self.write(
            "sweep.yaml",
            json.dumps(
                {
                    **GRID,
                    "parameters": {"x": [1]},
                    "metric": {"name": "loss", "goal": "minimize"},
                    "early_terminate": scheduler,
                }
            ),
        )
        self.ok("sweep", "start", "sweep.yaml", "--name", "search", "--node", "b", *self.variables)
        until(lambda: self.lab.json("a", "sweep", "trials", "search")["trials"][0]["reports"][1:], "the last milestone")
        self.lab.kill("b")
        self.lab.restart("b")
        self.open_gate("save")
        self.assertIn("model", self.ok("job", "files", self.completed("search/0")))

    def test_a_trial_that_starts_from_zero_is_named(self):
        saving = 'echo $i > "$FNODE_CHECKPOINT_DIR/i"'
        loop = 'i=$(cat "$FNODE_CHECKPOINT_DIR/i"); while i=$((i + 1)); {}; [ $($FNODE_BIN sweep report $i 1) = continue ]; do :; done'
        self.script("import foundations\nall(foundations.report(step, 1) for step in (1, 2, 3))")
        for script, warns in [(loop.format(saving), False), (loop.format(":"), True), ("python3 train.py", True)]:
            with self.subTest(script):
                self.write("train.sh", script)
                definition = {
                    **GRID,
                    "command": "sh train.sh ${x}",
                    "parameters": {"x": [1]},
                    "metric": {"name": "loss", "goal": "minimize"},
                }
                (trial,) = self.sweep({**definition, "early_terminate": {"type": "asha", "max_step": 3}})
                texts = [self.ok("logs", trial["job"]), self.ok("sweep", "show", trial["job"].split("/")[0])]
                self.assertEqual([trial["step"], *("from zero" in text for text in texts)], [3, warns, warns], texts)
