"""Features together: sweeps as steps, retries from checkpoints, outputs as inputs, and personal secrets."""

import json
import shlex
import unittest

from node.tests.sdk import cases  # noqa: F401
from testing.lab import Lab, until

# Counts its starts in the checkpoint. Trials from HOLD on wait until they are stopped, and those from FAIL on fail.
TRIAL = """
mkdir -p saves; echo x >>saves/starts
echo "$(cat inputs/prepare/word) $1 $(wc -l <saves/starts)" | tee model
while [ $1 -ge ${HOLD:-9} ] && [ ! -e "$GO" ]; do sleep 0.1; done
[ $1 -lt ${FAIL:-9} ] && "$FNODE_BIN" sweep report 1 $(( ($1 - 2) * ($1 - 2) ))
"""
SWEEP = {
    "command": "sh trial.sh ${x}",
    "method": "grid",
    "metric": {"name": "loss", "goal": "minimize"},
    "parameters": {"x": {"values": [1, 2, 3]}},
    "checkpoint": "saves",
    "cpus": 0.2,
}
COUNT = "echo $FNODE_ARRAY_INDEX. >>saves/starts; echo starts=$(cat saves/starts | tr -d '\\n')=; test -n \"$OK\""


def shell(text, **keys):
    return {"command": ["sh", "-c", text], **keys}


class Case(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self)
        self.lab.start("a")
        self.ada = self.lab.colleague("ada", "a")
        self.ada.write("p/trial.sh", TRIAL)
        self.ada.write("p/sweep.yaml", json.dumps(SWEEP))
        self.go = self.lab.shared / "go"

    def pipeline(self, steps, **keys):
        return self.ada.write("p/flow.yaml", json.dumps({"steps": steps, **keys}))

    def tuning(self, **keys):
        return {
            "prepare": shell("echo hello >word"),
            "tune": {"sweep": "sweep.yaml", "inputs": "prepare", **keys},
            "report": shell("cat inputs/tune/model inputs/tune.params.json", inputs="tune"),
        }

    def ended(self):
        until(lambda: self.ada.json("pipeline", "show", "flow")["state"] != "running")
        return {step["name"]: step for step in self.ada.json("pipeline", "show", "flow")["steps"]}

    def log(self, step, index=""):
        return self.ada.run("logs", self.ended()[step]["job"]["id"] + index)

    def trials(self):
        return self.ada.json("sweep", "show", "flow.tune")["trials"]

    def hold(self, first):
        self.ada.run("pipeline", "run", self.pipeline(self.tuning(env={"HOLD": first})))
        until(lambda: all("hello" in self.ada.call("logs", f"flow.tune/{n}").stdout for n in range(3)))
        until(lambda: self.trials()["completed"] == first - 1)
        self.ada.run("pipeline", "stop", "flow")
        return self.ended()["tune"]


class SweepSteps(Case):
    def test_the_best_trial_reaches_the_next_step_without_the_submitting_node(self):
        self.lab.start("b")
        self.lab.meet()
        steps = self.tuning(env={"HOLD": 2, "GO": str(self.go)})
        steps["good"] = shell("true", **{"if": "tune.loss < 1"})
        steps["again"] = {"sweep": "sweep.yaml", "if": "tune.loss > 0"}
        self.ada.run("pipeline", "run", self.pipeline(steps, defaults={"node": "b"}))
        until(lambda: self.trials()["completed"])
        self.lab.kill("a")
        self.go.touch()
        self.ada = self.lab.colleague("ada", "b")
        self.assertEqual(self.log("report").strip(), 'hello 2 1\n{"x":2}')
        self.assertEqual([self.ended()[name]["state"] for name in ("good", "again")], ["completed", "skipped"])
        self.assertIn("trial 1 is the best", self.ada.run("pipeline", "show", "flow"))

    def test_it_stops_with_the_pipeline_and_a_retry_continues_its_trials(self):
        stopped = self.hold(2)
        self.assertEqual((stopped["state"], self.trials()["stopped"]), ("stopped", 2))
        self.ada.run("pipeline", "retry", "flow", "--env", "HOLD=9")
        self.assertIn("hello 2 2", self.log("report"))
        self.assertEqual([it["id"] for it in self.ada.json("sweep", "list")["sweeps"]], [stopped["sweep"]])
        self.ada.run("pipeline", "retry", "flow", "--from", "tune")
        self.assertIn("hello 2 1", self.log("report"))
        self.assertNotEqual(self.ended()["tune"]["sweep"], stopped["sweep"])

    def test_the_best_trial_of_an_earlier_round_counts_if_the_retried_ones_fail(self):
        self.hold(3)
        for words in ("pipeline", "retry", "flow"), ("sweep", "resume", "flow.tune"):
            self.assertIn("--restart", self.ada.refused(*words, "--checkpoint", "."))
        self.ada.run("pipeline", "retry", "flow", "--env", "HOLD=9", "--env", "FAIL=3")
        self.assertIn("hello 2 1", self.log("report"))

    def test_a_resumed_sweep_continues_or_restarts_and_its_pipeline_goes_on(self):
        self.ada.refused("pipeline", "run", self.pipeline(self.tuning(env={"FAIL": 0})), "--wait")
        for options, starts in ([], 2), (["--restart"], 1), (["--env", "FAIL=9"], 2):
            self.ada.run("sweep", "resume", "flow.tune", "--failed", *options)
            self.assertIn(f"hello 3 {starts}", self.log("tune", "/2"))
        self.assertEqual(self.ended()["report"]["state"], "stopped")
        self.ada.run("pipeline", "retry", "flow")
        self.assertIn("hello 2 2", self.log("report"))
        for source in "flow.tune", "flow.tune/best":
            words = ("submit", "p", "--follow", "--input", f"best={source}", "--", "cat", "best/model")
            self.assertIn("hello 2 2", self.ada.run(*words))

    def test_a_continued_trial_keeps_its_values_at_the_milestones_that_it_has_passed(self):
        scheduler = {"type": "median", "min_step": 1, "interval": 1}
        self.ada.write("p/sweep.yaml", json.dumps({**SWEEP, "early_terminate": scheduler}))
        self.ada.write(
            "p/trial.sh",
            f"echo >>saves/n; n=$(wc -l <saves/n); '{self.lab.program}' sweep report $n ${{n}}0; [ $n = 2 ]",
        )
        self.ada.refused("sweep", "start", "sweep.yaml", "--name", "s", "--wait", cwd="p")
        self.ada.run("sweep", "resume", "s", "--failed", "--wait")
        self.assertEqual([it["value"] for it in self.ada.json("sweep", "show", "s")["best"]["reports"]], [10, 20])

    def test_the_time_of_a_sweep_does_not_pass_while_it_waits(self):
        self.lab.stop("a")
        self.lab.start("b", clock="-2h")
        self.ada = self.lab.colleague("ada", "b")
        self.ada.write("p/sweep.yaml", json.dumps({**SWEEP, "max_time": "1h"}))
        self.ada.run("pause")
        self.ada.run("pipeline", "run", self.pipeline(self.tuning()))
        self.lab.stop("b", "--jobs")
        del self.lab.clocks["b"]
        self.lab.restart("b")
        self.ada.call("resume")
        self.assertIn("hello 2 1", self.log("report"))

    def test_trials_count_that_were_added_in_time_and_a_rerun_gets_the_same_one(self):
        self.ada.write("p/sweep.yaml", json.dumps({**SWEEP, "run_cap": 1, "parameters": {"x": {"values": [4, 3, 2]}}}))
        self.ada.run("pipeline", "run", self.pipeline(self.tuning(env={"HOLD": 0, "GO": str(self.go)})))
        read = ("--", "cat", "best/model", "best.params.json")
        self.ada.run("submit", "p", "--name", "read", "--input", "best=flow.tune", *read)
        self.ada.run("sweep", "extend", "flow.tune", "1")
        self.go.touch()
        self.assertIn("hello 3", self.log("report"))
        self.assertIn("hello 3", self.ada.run("logs", "-f", "read"))
        self.ada.run("sweep", "extend", "flow.tune", "1", "--wait")
        for job in "read", "flow.report":
            self.assertIn("hello 3", self.ada.run("job", "rerun", job, "--follow"))
        for source in "flow.tune", "flow.tune/best":
            self.assertEqual(
                self.ada.run("submit", "p", "-f", "--input", f"best={source}", *read).strip(), 'hello 2 1\n{"x":2}'
            )

    def test_later_rounds_are_kept_tagged_and_counted_with_the_sweep(self):
        self.hold(2)
        self.ada.run("job", "keep", "flow.tune")
        self.ada.run("job", "tag", "flow.tune", "paper=yes")
        self.ada.run("pipeline", "retry", "flow", "--env", "HOLD=9", "--env", "FAIL=3")
        self.assertIn("1 failed", self.ended()["tune"]["reason"])
        self.ada.run("sweep", "resume", "flow.tune", "--failed", "--env", "FAIL=9", "--wait")
        for number in range(3):
            trial = self.ada.json("job", "show", f"flow.tune/{number}")
            self.assertEqual((trial["kept"], trial["tags"]["paper"]), (True, "yes"))
        self.assertIn("3/3 completed", self.ada.run("job", "show", "flow.tune"))

    def test_the_copied_command_of_a_step_and_of_a_trial_has_their_inputs(self):
        self.ada.run("pipeline", "run", self.pipeline(self.tuning()), "--wait")
        for job in "flow.report", "flow.tune/best":
            words = shlex.split(self.ada.json("job", "show", job)["submit_command"])
            self.assertIn("hello 2 1", self.ada.call("submit", "--follow", *words[2:], cwd="p").stdout)

    def test_mistakes_submit_nothing(self):
        self.ada.write("p/blind.yaml", json.dumps({key: SWEEP[key] for key in SWEEP if key != "metric"}))
        for keys, text in (
            ({"sweep": "none.yaml"}, "none.yaml"),
            ({"sweep": "blind.yaml"}, "give the sweep an objective"),
            ({"array": "1-2"}, "a sweep cannot have an array"),
        ):
            self.assertIn(text, self.ada.refused("pipeline", "run", self.pipeline(self.tuning(**keys))))
        self.assertEqual(self.ada.json("jobs")["jobs"], [])


class Retries(Case):
    def test_steps_continue_unless_their_work_is_new(self):
        def write(**keys):
            step = shell(COUNT, checkpoint="saves", needs="first", **keys)
            return self.pipeline({"first": shell("true"), "one": step, "many": {**step, "array": "1-2"}})

        self.ada.refused("pipeline", "run", write(), "--wait")
        for keys, options, starts in (
            ({}, [], 2),
            ({"timeout": "1h"}, ["--fresh"], 3),
            ({}, ["--restart"], 1),
            ({}, ["--from", "first"], 1),
            ({"env": {"RATE": 2}}, ["--fresh"], 1),
            ({"env": {"RATE": 2}}, ["--env", "OK=1"], 2),
        ):
            write(**keys)
            self.ada.run("pipeline", "retry", "flow", *options)
            self.assertIn(f"={'.' * starts}=", self.log("one"), options)
            self.assertIn(f"={'2.' * starts}=", self.log("many", "/2"), options)
            self.assertEqual(self.ended()["one"]["is_continued"], starts > 1)
        self.assertIn("no step that has failed or changed", self.ada.refused("pipeline", "retry", "flow", "--fresh"))
        self.ada.run("pipeline", "retry", "flow", "--fresh", "--from", "one", "--wait")


class Inputs(Case):
    def test_a_job_waits_for_outputs_which_stay_and_travel(self):
        self.lab.start("b")
        self.lab.meet()
        self.lab.run("b", "pause")
        make = f"until [ -e {self.go} ]; do sleep 0.1; done; echo part$FNODE_ARRAY_INDEX >a.txt; touch junk"
        self.ada.run("submit", "p", "--name", "make", "--array", "1-2", "--", "sh", "-c", make)
        read = ("--", "sh", "-c", "cat inputs/make/*/a.txt; ls one")
        self.ada.run(
            "submit", "p", "--name", "read", "--node", "b", "--input", "make", "--input", "one=make/2:*.txt", *read
        )
        self.go.touch()
        self.ada.run("job", "wait", "make")
        for node in "ab":
            self.lab.run(node, "gc", "--max-size", "1B", "--yes")
        self.lab.run("b", "resume")
        self.assertEqual(self.ada.run("logs", "-f", "read").split(), ["part1", "part2", "a.txt"])
        self.ada.run("submit", "p", "--name", "make", "--no-outputs", "--", "true")
        again = self.ada.json("job", "rerun", "read")["id"]
        self.assertIn("part2", self.ada.run("logs", "-f", again))
        for given, text in (
            ("make", "does not store its outputs"),
            ("nobody", "nobody"),
            ("../../up=read", "is not a path"),
            ("trial.sh/x=read", "directory has trial.sh"),
        ):
            self.assertIn(text, self.ada.refused("submit", "p", "--input", given, "--", "true"))


class Rights(Case):
    def token(self, user, *options, node="a"):
        self.lab.call(node, "user", "add", user)
        return {
            "variables": {"FNODE_TOKEN": self.lab.json(node, "token", "create", "t", "--user", user, *options)["token"]}
        }

    def test_outputs_of_a_closed_project_are_no_input_for_outsiders(self):
        ada, bob = self.token("ada"), self.token("bob")
        hidden = self.ada.json("submit", "p", "--project", "closed", "--wait", "--", "touch", "x")["id"]
        self.lab.run("a", "project", "member", "add", "closed", "ada")
        words = ("submit", "--no-bundle", "--project", "open", "--wait", "--input", hidden, "--", "true")
        reader = self.lab.json("a", *words, **ada)["id"]
        self.assertIn("closed", self.lab.refused("a", *words, **bob))
        self.assertIn("closed", self.lab.refused("a", "job", "rerun", reader, **bob))

    def test_all_kinds_of_work_get_the_secret_of_their_user(self):
        lab = self.lab
        lab.start("b")
        lab.meet()
        ada = self.token("ada")
        lab.run("a", "secret", "set", "KEY", input="of the owner")
        lab.run("b", "secret", "set", "KEY", input="of ada", **ada)
        self.ada.run(
            "service", "start", "web", "--no-wait", "--no-bundle", "--secret", "KEY", "--", "echo", "$PORT", **ada
        )
        self.ada.run("workspace", "start", "desk", "p", "--no-wait", "--print", "--gpus", "9", "--secret", "KEY", **ada)
        self.ada.run(
            "sweep", "start", "sweep.yaml", "--name", "search", "--gpus", "9", "--secret", "KEY", cwd="p", **ada
        )
        for job in "web@1", "workspace desk", "search":
            until(lambda job=job: self.ada.call("--json", "job", "show", job).stdout.count('"KEY"'), job)
        self.ada.run("service", "stop", "web")
        file = self.pipeline({"show": shell("printenv KEY | tr a-z A-Z", secrets="KEY")})
        self.ada.run("schedule", "add", "@yearly", "--name", "flow", "--pipeline", file, **ada)
        self.ada.run("schedule", "run", "flow", **ada)
        self.assertEqual(self.log("show"), "OF ADA\n")
        lab.run("b", "secret", "remove", "KEY", **ada)
        until(lambda: not lab.json("a", "secret", "list", **ada)["names"])
        self.ada.run("schedule", "run", "flow", **ada)
        self.assertIn("was removed", self.ended()["show"]["reason"])

    def test_a_backup_has_personal_secrets(self):
        lab, ada = self.lab, self.token("ada", "--secrets")
        lab.run("a", "secret", "set", "KEY", input="of ada", **ada)
        lab.run("a", "backup", lab.shared / "backup", "--secrets")
        lab.kill("a")
        lab.run("b", "restore", lab.shared / "backup")
        lab.start("b")
        show = ("submit", "--no-bundle", "--project", "p", "--follow", "--secret", "KEY", "--", "sh", "-c")
        script = "printenv KEY | tr a-z A-Z"
        self.assertEqual(lab.run("b", *show, script, **self.token("ada", node="b")), "OF ADA\n")
