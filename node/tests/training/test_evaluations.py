"""`--each-checkpoint`. Each save has its step as its content, so a score shows which checkpoint it comes from."""

import json

from node.tests.training.nodes import NodesCase
from testing.lab import until

# It saves at the steps 10, 20, 30 and 40, each after its gate.
TRAIN = """
out=${OUT:-$C}; done=$(cat "$out/last" 2>/dev/null || echo 0); mkdir -p "$out"
for step in $(seq $((done + 10)) 10 40); do
    gate step-$step
    python3 -c "import foundations; foundations.log_metric('loss', 100 - $step, step=$step)"
    echo $step > "$out/last"; touch "$out/.fnode-complete"
done
"""
EVALUATE = """
gate evaluate; out=${OUT:-$C}; [ ! -e "$out/stale" ] || exit 3
echo "{\\"acc\\": $(cat "$out/last"), \\"loss\\": 1}" > metrics.json
"""


class Evaluations(NodesCase):
    def begin(self, *nodes, folder="out", **options):
        self.start(*nodes, **options)
        place = ["--env", f"OUT={folder}"] if folder else []
        self.training = self.submit(TRAIN, "--name", "train", *place, *(["--checkpoint", folder] if folder else []))
        self.write("out/stale", "of another run")
        self.last = self.submit(EVALUATE, "--each-checkpoint", "train", *place)

    def curve(self, job, metric):
        """An export can fail at the moment at which another job ends."""
        points = map(json.loads, self.fnode("export", "--series", "--format", "json").stdout.splitlines())
        return [(point["step"], point["value"]) for point in points if (point["job"], point["key"]) == (job, metric)]

    def scored(self, job, *steps):
        expected = [(step, step) for step in steps]
        until(lambda: self.curve(job, "acc") == expected, lambda: f"{expected}, not {self.curve(job, 'acc')}")

    def saved(self, step):
        before = self.job(self.training).get("checkpoint")
        self.open_gate(f"step-{step}")
        until(lambda: self.job(self.training).get("checkpoint") != before, f"the checkpoint of step {step}")

    def jobs(self, *words):
        return json.loads(self.ok("--json", "jobs", *words))["jobs"]

    def test_scores_join_the_training_and_a_slow_evaluation_takes_the_newest_and_the_last(self):
        self.begin("a")
        self.saved(10)
        until(lambda: sum(job["state"] == "running" for job in self.jobs()) == 2, "the first evaluation")
        (first,) = {job["id"] for job in self.jobs()} - {self.training, self.last}
        self.saved(20)
        self.saved(30)
        self.open_gate("evaluate")
        self.scored(self.training, 10, 30)
        self.open_gate("step-40")
        self.scored(self.training, 10, 30, 40)
        self.assertEqual(self.ended(self.last)["state"], "completed")
        self.assertEqual(self.curve(self.training, "loss"), [(step, 100 - step) for step in (10, 20, 30, 40)])
        self.assertEqual(self.curve(self.training, "eval/loss"), [(10, 1), (30, 1), (40, 1)])
        self.assertEqual([path.name for path in self.get(self.last).iterdir() if path.name[0] != "."], ["metrics.json"])
        rows = json.loads(self.ok("--json", "results", "max:acc"))["rows"]
        self.assertEqual([(row["jobs"], row["metrics"]["max:acc"]["mean"]) for row in rows], [([self.training], 40)])

        self.ok("retract", "--job", first, "--why", "wrong split", "--yes")
        self.scored(self.training, 30, 40)
        self.ok("retract", "--undo", "--why", "wrong split", "--yes")
        self.scored(self.training, 10, 30, 40)
        until(
            lambda: all(job["state"] in ("completed", "stopped") for job in self.jobs()), "the end of all evaluations"
        )
        self.ok("job", "delete", self.last)
        self.scored(self.training)

    def test_it_survives_a_stop_and_a_resume_of_a_training_with_the_checkpoint_directory(self):
        self.begin("a", folder="")
        self.open_gate("evaluate")
        self.saved(10)
        self.ok("stop", self.training)
        self.assertEqual(self.ended(self.last)["state"], "completed", self.ok("logs", self.last))
        self.scored(self.training, 10)
        self.training = json.loads(self.ok("--json", "job", "rerun", self.training, "--resume"))["id"]
        self.saved(20)
        self.scored(self.training, 10, 20)
        self.open_gate("step-40")
        self.open_gate("step-30")
        until(lambda: self.curve(self.training, "acc")[-1:] == [(40, 40)], "the last score")

    def test_another_node_goes_on_when_the_one_of_the_submission_is_lost(self):
        self.start("a", "b", "c", loses_nodes=True)
        self.open_gate("evaluate")
        self.training = self.submit(TRAIN, "--node", "a")
        self.write("eval.sh", EVALUATE.replace("gate evaluate", "C=$FNODE_CHECKPOINT_DIR"))
        self.lab.run(
            "b", "submit", "--each-checkpoint", self.training, "--node", "c", "--", "sh", "eval.sh", cwd=self.project
        )
        self.saved(10)
        self.scored(self.training, 10)
        self.lab.kill("b")
        self.saved(20)
        self.scored(self.training, 10, 20)

    def test_what_cannot_be_evaluated_is_refused_or_says_why(self):
        self.start("a")
        plain, array = self.submit("true"), self.submit("true", "--array", "1-2")
        self.assertIn("no single submitted job", self.fnode("submit", "--each-checkpoint", array, "--", "true").stderr)
        self.assertIn("use fnode submit", self.fnode("run", "--each-checkpoint", plain, "true").stderr)
        other = self.fnode("submit", "--project", "other", "--each-checkpoint", plain, "--", "true")
        self.assertIn("in its project", other.stderr)
        ended = self.ended(self.submit("true", "--each-checkpoint", plain))
        self.assertIn("has saved no checkpoint", ended["ending"]["text"])
