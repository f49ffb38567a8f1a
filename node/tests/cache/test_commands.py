"""Jobs, steps and trials with the option `cache`. The oracle is the same work without it."""

import json
import os
import random
import shutil

import pytest

from node.tests.cache.commands import WORK, CommandCase
from testing.lab import files_below, until
from testing.tiers import sample

MLFLOW_RUNS = """
import http.client, json, os, sys
def post(route, **body):
    connection = http.client.HTTPConnection(os.environ["MLFLOW_TRACKING_URI"].split("//")[1])
    headers = {"Authorization": "Bearer " + os.environ["MLFLOW_TRACKING_TOKEN"], "Content-Type": "application/json"}
    connection.request("POST", "/api/2.0/mlflow/runs/" + route, json.dumps(body), headers)
    return json.load(connection.getresponse())
for number in range(int(sys.argv[1])):
    run = post("create", experiment_id="0", start_time=number + 1)["run"]["info"]["run_id"]
    post("log-metric", run_id=run, key="loss", value=1, timestamp=1)
"""


@pytest.mark.thorough
class Jobs(CommandCase):
    @pytest.mark.gate
    def test_a_colleague_gets_all_results_while_no_node_takes_jobs(self):
        self.ada.write("data/rows.csv", "1,2")
        self.ada.run("dataset", "add", "default/rows", "data")
        first = self.runs_because("the cache has no result", self.ada, "--dataset=rows")
        expected = self.results(self.ada, first)
        self.assertEqual((len(expected["files"]), len(expected["curve"])), (2, 3), expected)
        self.ada.run("pause"), self.bob.run("pause")
        dry = self.bob.run("submit", "--cache", "--dataset=rows", "--dry-run", "p", "--", "python3", "work.py", "x")
        self.assertRegex(dry, f"be reused +job {first}")
        second = self.done(self.bob, "--dataset=rows", "--name=mine", "--project=other", "--cpus=0.5")
        self.assertEqual((second["reused_from"], self.runs()), (first, ["x"]))
        self.assertEqual(self.results(self.bob, second["id"]), expected)
        for command in (["jobs"], ["job", "show", "mine"], ["job", "explain", "mine"]):
            self.assertIn(f"reused from job {first}", self.bob.run(*command))
        hours = {row["user"]: row for row in self.bob.json("usage")["rows"]}
        self.assertAlmostEqual(hours["bob"]["cpu_hours_saved"] / hours["ada"]["cpu_hours"], 0.5, places=1)
        self.assertEqual((hours["bob"]["cpu_hours"], hours["ada"]["cpu_hours_saved"]), (0, 0))

    @pytest.mark.gate
    def test_random_changes_give_the_results_of_jobs_without_the_cache(self):
        for version in (0, 1):
            self.ada.write("data/a.csv", str(version)), self.ada.write("data/b.csv", "b")
            self.ada.run("dataset", "add", "default/rows", "data"), self.ada.run("model", "add", "default/net", "data")
        inputs = [
            self.ended(self.ada, self.ada.json("submit", "--no-bundle", "--", "sh", "-c", f"echo {it} >n")["id"])["id"]
            for it in "01"
        ]
        choices = {
            "text": ["one", "two"],
            "path": ["train/x.cfg", "val/x.cfg"],
            "mode": [0o644, 0o755],
            "word": ["array", "other"],
            "--array": ["1", "2"],
            "--env": ["MODE=", "MODE=1", "DATABASE=1"],
            "--params": ['{"a":1}', '{"a":1.0}'],
            "--dataset": ["rows@v1", "rows@v2", "rows@v1:b.csv", "there=rows@v1"],
            "--model": ["net@v1", "net@v2"],
            "--input": [f"in={inputs[0]}", f"in={inputs[1]}", f"old={inputs[0]}"],
        }

        def run(who, state, *cache):
            shutil.rmtree(who.home / "p/conf", ignore_errors=True)
            who.write(f"p/conf/{state['path']}", state["text"]).chmod(state["mode"])
            options = [f"{name}={value}" for name, value in state.items() if name.startswith("--")]
            job = who.json("submit", *cache, *options, "p", "--", "python3", "work.py", state["word"])["id"]
            return self.results(who, f"{job}/{state['--array']}"), len(self.runs())

        rng, oracle = random.Random(int(os.environ.get("FNODE_TEST_SEED", 1))), {}
        states = [{name: rng.choice(values) for name, values in choices.items()}]
        for name in sample(rng.sample(list(choices) * 2, 2 * len(choices))):
            other = rng.choice([value for value in choices[name] if value != states[-1][name]])
            states += [{**states[-1], name: other}, rng.choice(states)]
        for state in states:
            is_new = repr(state) not in oracle
            if is_new:
                oracle[repr(state)] = run(self.ada, state)[0]
            self.assertEqual(
                run(rng.choice([self.ada, self.bob]), state, "--cache"), (oracle[repr(state)], is_new), state
            )

    def twins(self, word):
        """Submits equal jobs that all start at one moment. Returns the one that runs, and the others."""
        (self.control / "hold").touch()
        gate = self.ada.json("submit", "--no-bundle", "--cpus=99", "--", "true")["id"]
        jobs = [self.submit(who, f"--after={gate}:all_done", "--node=a", word=word) for who in (self.ada, self.bob) * 2]
        self.ada.run("stop", gate)
        self.assertEqual(until(self.runs), [word])
        others = until(
            lambda: len(found := [it for it in jobs if "waits for the equal" in self.why(self.ada, it)]) == 3 and found
        )
        return next(job for job in jobs if job not in others), others

    @pytest.mark.gate
    def test_equal_jobs_run_once_also_if_a_coordinator_is_lost(self):
        first, others = self.twins("x")
        self.lab.kill("b")
        until(lambda: self.lab.alive("a") == ["a"])
        (self.control / "hold").unlink()
        self.assertEqual([self.ended(self.ada, job)["reused_from"] for job in others], [first] * 3)
        self.assertEqual(self.runs(), [])

    def test_one_twin_takes_over_from_a_failed_or_stopped_one(self):
        for state in ("failed", "stopped"):
            first, (stopped, *others) = self.twins(state)
            self.lab.run("a", "stop", stopped)
            self.ended(self.ada, stopped, "stopped")
            if state == "failed":
                (self.control / "hold").rename(self.control / "fail")
            else:
                self.lab.run("a", "stop", first)
            self.ended(self.ada, first, state)
            (self.control / "hold").unlink(missing_ok=True)
            self.assertEqual(sum("reused_from" in self.ended(self.ada, job) for job in others), 1)
            self.assertEqual(self.runs(), [state])

    def test_no_job_waits_for_a_twin_that_cannot_start(self):
        busy = self.ada.json("submit", "--no-bundle", "--node=a", "--cpus=2", "--", "sleep", "1000")["id"]
        until(lambda: self.bob.json("job", "show", busy)["state"] == "running")
        stuck = self.submit(self.ada, "--node=a")
        until(lambda: "not reused" in self.why(self.bob, stuck))
        self.runs_because(f"{stuck} cannot start", self.bob)

    @pytest.mark.gate
    def test_the_erasure_of_the_origin_leaves_only_the_outputs(self):
        first, second = self.done(self.ada)["id"], self.done(self.bob)["id"]
        before = self.results(self.bob, second)
        (artifact,) = [text for path, text in before["files"].items() if "plot" in path]
        words = [before["log"].split()[-1], before["params"]["word"], artifact]

        def on_disks():
            return [
                word
                for word in words
                if self.lab.execute(["grep", "-rlD", "skip", word, *map(self.lab.home, "ab")]).stdout
            ]

        self.assertEqual(on_disks(), words)
        self.ada.run("job", "delete", self.done(self.ada)["id"], "--yes"), self.ada.run("gc")
        self.assertEqual(self.results(self.bob, first), before, "the deletion of a reused job leaves its origin whole")
        self.ada.run("job", "delete", first, "--yes")
        until(lambda: self.ada.run("gc") and not on_disks())
        after = self.results(self.bob, second)
        self.assertEqual((after["files"], after["curve"]), ({"out.txt": before["files"]["out.txt"]}, []))
        self.assertFalse([word for word in words if word in repr(after) + self.bob.run("--json", "jobs")])
        self.runs_because("the cache has no result", self.bob)

    def test_a_reused_job_continues_from_the_checkpoint_of_its_origin(self):
        submit = ["submit", "--cache", "--checkpoint", "out", "p", "--", "sh", "-c", "echo 1 >> out/c; cat out/c"]
        _, reused = [self.ended(who, who.json(*submit)["id"]) for who in (self.ada, self.bob)]
        self.assertIn("reused_from", reused)
        self.assertIn("1\n1\n", self.bob.run("job", "rerun", reused["id"], "--resume", "--follow"))

    def test_a_job_runs_if_the_outputs_are_gone(self):
        # A smaller output would share a pack with the code.
        for who in (self.ada, self.bob):
            who.write("p/work.py", WORK.format(control=str(self.control)).replace("digest[:16])", "digest * 20_000)"))
        first = self.done(self.ada)["id"]
        expected = self.results(self.bob, first)
        until(lambda: len(self.ada.json("job", "show", first)["held_by"]) == 2)
        for node in "ab":
            stored = files_below(self.lab.home(node) / "blobs")
            (copy,) = [path for path in stored if path.read_bytes() == expected["files"]["out.txt"].encode()]
            copy.unlink()
        self.assertEqual(self.results(self.bob, self.runs_because("has its files on no node", self.bob)), expected)

    def test_trust_and_rights(self):
        self.done(self.ada)
        eve = self.person("eve", "c", 'cache_trust = "bob"')
        own = self.runs_because("is of ada, whom cache_trust excludes", eve)
        self.assertEqual(self.done(eve)["reused_from"], own)
        self.assertEqual(self.done(self.bob, word="y")["id"], self.done(eve, word="y")["reused_from"])
        for name in ("ada", "bob", "eve"):
            self.lab.run("a", "user", "add", name)
        for name in ("ada", "bob"):
            self.lab.run("a", "project", "member", "add", "closed", name, "--level=write")
        closed = self.done(self.ada, "--project=closed", word="z")["id"]
        self.assertEqual(self.done(self.bob, word="z")["reused_from"], closed)
        self.lab.run("a", "project", "member", "remove", "closed", "bob")
        self.assertNotIn(closed, self.why(self.bob, self.runs_because("not reused", self.bob, word="z")))

    def test_packages_of_the_nodes_and_values_of_secrets_count(self):
        first = self.done(self.ada, "--node=a")["id"]
        self.assertEqual(self.done(self.bob, "--node=b")["reused_from"], first)
        (self.lab.disk("b") / "home/packages/tiny-2.0.dist-info").mkdir(parents=True)
        self.runs_because("other packages", self.bob, "--node=b")
        self.assertEqual(self.done(self.bob, "--node=a")["reused_from"], first)
        (self.lab.disk("a") / "home/.local/lib/python3/site-packages/own-1.dist-info").mkdir(parents=True)
        self.runs_because("other packages", self.bob, "--node=a")
        for value in ("one", "two"):
            self.ada.run("secret", "set", "DATABASE", input=value)
            job = self.runs_because("in the secret DATABASE", self.ada, "--secret=DATABASE")
            self.assertEqual(self.done(self.ada, "--secret=DATABASE")["reused_from"], job)

    def test_inputs_that_cannot_be_seen(self):
        for words, reason in [
            ("--image=lab/none:1 p", "which image"),
            ("--files=wrok.py p -- true", "wrok.py matches no"),
        ]:
            self.assertIn(reason, self.ada.refused("submit", "--cache", *words.split()))
        for options, reason in [
            (["--on-lost=fail"], "has no complete trace; --files says"),
            (["--no-trace", f"--data={self.control}"], f"a change of --data {self.control} would go unnoticed"),
        ]:
            self.done(self.ada, *options)
            self.runs_because(reason, self.ada, *options)
        for declared in ("--files=work.py", "--no-trace", "--cache-ttl=1h"):
            first, second = (self.done(self.ada, "--on-lost=fail", declared, word=declared) for _ in range(2))
            self.assertEqual(second["reused_from"], first["id"])

    def test_a_job_that_uses_the_cluster_is_not_reused(self):
        for code, reason in [
            ("foundations.datasets.add('rows', '.')", "has added a version"),
            ("foundations.datasets.get('rows')", "without --dataset"),
            ("os.system('$FNODE_BIN dataset get rows')", "without --dataset"),
            ("os.system('$FNODE_BIN submit --no-bundle -- true')", "jobs of the cluster"),
        ]:
            self.ada.write("p/work.py", f"import foundations, os; {code}")
            self.assertIn(reason, self.why(self.ada, self.done(self.ada)["id"]))
            self.runs_because(reason, self.ada)
        self.ada.write(
            "p/work.py", "import foundations; print(open(foundations.datasets.get('rows') / 'work.py').read())"
        )
        self.assertEqual(
            self.done(self.ada, "--dataset=rows")["id"], self.done(self.ada, "--dataset=rows")["reused_from"]
        )

    def test_a_job_with_several_runs_of_mlflow_is_not_reused(self):
        self.ada.write("p/work.py", MLFLOW_RUNS)
        self.assertEqual(self.done(self.ada, word="1")["id"], self.done(self.ada, word="1")["reused_from"])
        self.done(self.ada, word="2")
        self.runs_because("several MLflow runs", self.ada, word="2")

    def test_a_rerun_runs_and_replaces_the_result(self):
        first = self.done(self.ada)["id"]
        again = self.ended(self.ada, self.ada.json("job", "rerun", first)["id"])["id"]
        self.assertEqual(self.done(self.bob)["reused_from"], again)
        self.assertEqual(
            self.ended(self.ada, self.ada.json("job", "rerun", first, "--cache")["id"])["reused_from"], again
        )
        self.runs_because("FNODE_CACHE", self.ada, "--env=FNODE_CACHE=off")

    def test_a_schedule_runs_when_its_data_has_changed(self):
        for number, rows in enumerate("112"):
            self.ada.write("data/rows.csv", rows)
            self.ada.run("dataset", "add", "default/rows", "data")
            if number == 0:
                options = ["--name=nightly", "--cache", "--dataset=rows", "--files=work.py"]
                self.ada.run("schedule", "add", "@yearly", *options, "p", "--", "python3", "work.py")
            job = self.ended(self.ada, self.ada.json("schedule", "run", "nightly")["job"])
            self.assertEqual("reused_from" in job, number == 1)

    def test_a_large_array_and_a_job_on_two_nodes(self):
        for indices in ("1-100", "31-140%4"):
            job = self.ada.json("submit", "--cache", "--no-bundle", f"--array={indices}", "--", "true")["id"]
            self.ended(self.ada, job)
        self.assertEqual(sum("reused_from" in it for it in self.ada.json("jobs", job, "--limit=200")["jobs"]), 70)
        self.done(self.ada)
        first = self.runs_because("in the options", self.ada, "--nodes=2", "--files=work.py")
        second = self.done(self.bob, "--nodes=2", "--files=work.py")
        self.assertEqual(second["reused_from"], first)
        self.assertEqual(self.results(self.bob, second["id"]), self.results(self.bob, first))


@pytest.mark.thorough
class PipelinesAndSweeps(CommandCase):
    def test_only_the_steps_run_that_a_change_reaches(self):
        steps = {
            "prepare": {"command": "python3 work.py constant", "files": ["work.py", "prepare.cfg"]},
            "train": {"inputs": ["prepare"], "files": ["work.py", "train.cfg"]},
            "report": {"inputs": ["train"], "files": ["work.py", "report.cfg"], "if": "train.loss >= 0"},
        }
        for who in (self.ada, self.bob):
            for name in steps:
                who.write(f"p/{name}.cfg", "first")
        self.pipeline(self.ada, steps, "--wait")
        for changed, actions, runs in [
            ("notes", "reuse reuse reuse", []),
            ("report", "reuse reuse run", ["report"]),
            ("prepare", "run unknown unknown", ["constant"]),
            ("train", "reuse run unknown", ["report", "train"]),
        ]:
            self.runs(), self.bob.write(f"p/{changed}.cfg", "second")
            forecast = self.pipeline(self.bob, steps, "--dry-run")["forecast"]
            self.assertEqual([it["action"] for it in forecast], actions.split())
            self.assertTrue(
                all(f"{changed}.cfg differs from job" in it["reason"] for it in forecast if it["action"] == "run"),
                forecast,
            )
            cached = self.pipeline(self.bob, steps, "--wait")
            self.assertEqual(self.runs(), runs)
        self.bob.write("p/report.cfg", "third")
        for option, runs in (("--fresh", ["report"]), ("--from=train", ["train"])):
            cached = self.bob.json("pipeline", "retry", cached["id"], "--wait", option)
            self.assertEqual(self.runs(), runs)
        plain = self.pipeline(self.bob, steps, "--wait", cache=False)
        self.assertEqual(
            *([self.results(self.bob, step["job"]["id"]) for step in it["steps"]] for it in (cached, plain))
        )
        steps["report"]["if"] = "train.loss < 0"
        self.assertEqual(self.pipeline(self.bob, steps, "--dry-run")["forecast"][2]["action"], "skip")
        self.assertEqual(self.pipeline(self.bob, steps, "--wait")["steps"][2]["state"], "skipped")

    def test_a_step_gets_only_its_files_and_may_depend_on_its_name(self):
        self.ada.write("p/step.sh", "echo $FNODE_STEP *")
        steps = dict.fromkeys(["one", "two"], {"command": "sh step.sh", "files": "step.sh"})
        logs = [self.ada.run("logs", it["job"]["id"]) for it in self.pipeline(self.ada, steps, "--wait")["steps"]]
        self.assertEqual(logs, ["one step.sh\n", "two step.sh\n"])

    def definition(self, who, values, **more):
        content = {"command": ["python3", "work.py", "${x}"], "parameters": {"x": {"values": values}}, "cache": True}
        return who.write(
            "sweep.yaml",
            json.dumps({**content, "method": "grid", "metric": {"name": "loss", "goal": "minimize"}, **more}),
        )

    def sweep(self, who, values, **more):
        sweep = who.json("sweep", "start", self.definition(who, values, **more), "p")["id"]
        self.ended(who, sweep)
        return sorted((it["number"], it["params"], it["value"]) for it in who.json("sweep", "trials", sweep)["trials"])

    @pytest.mark.gate
    def test_a_grid_reuses_the_points_of_an_earlier_one(self):
        self.sweep(self.ada, [1, 2, 3]), self.runs()
        self.assertIn(
            "run 1 and reuse 2", self.bob.run("sweep", "start", self.definition(self.bob, [3, 4, 2]), "p", "--dry-run")
        )
        cached = self.sweep(self.bob, [3, 4, 2])
        self.assertEqual(self.runs(), ["4"])
        self.assertEqual(cached, self.sweep(self.bob, [3, 4, 2], cache=False))

    def test_a_search_learns_from_reused_trials_and_a_scheduler_reuses_none(self):
        search = {"method": "bayes", "startup_trials": 1, "max_concurrent": 1}
        self.sweep(self.ada, [1, 2, 3, 4]), self.runs()
        cached = self.sweep(self.ada, [1, 2, 3, 4], **search)
        self.assertEqual(self.runs(), [])
        self.assertEqual(cached, self.sweep(self.ada, [1, 2, 3, 4], cache=False, **search))
        self.runs(), self.sweep(self.ada, [1, 2], early_terminate={"type": "median"})
        self.assertEqual(self.runs(), ["1", "2"])

    def test_an_edit_of_the_definition_repeats_only_what_it_changes(self):
        for last, expected in (("2", ["1", "2"]), ("3", ["3"])):
            steps = {
                "a": {"command": "python3 work.py 1"},
                "b": {"command": f"python3 work.py {last}", "inputs": ["a"]},
            }
            self.ada.run(
                "pipeline", "run", self.ada.write("p/all.yaml", json.dumps({"cache": True, "steps": steps})), "--wait"
            )
            self.assertEqual(self.runs(), expected)
            grid = {
                "cache": True,
                "command": "python3 work.py ${x}",
                "method": "grid",
                "parameters": {"x": {"values": ["1", last]}},
            }
            self.bob.run("sweep", "start", self.bob.write("p/grid.yaml", json.dumps(grid)), "p", "--wait")
            self.assertEqual(self.runs(), expected)

    def test_a_deleted_origin_does_not_silently_change_the_best_trial(self):
        for who, values, name in ((self.ada, [1], "first"), (self.bob, [1, 2], "second")):
            who.run("sweep", "start", self.definition(who, values), "p", "--name", name, "--wait")
        self.ada.run("job", "delete", "first", "--yes")
        until(lambda: "was deleted" in self.bob.run("sweep", "show", "second"))
        self.assertIn("was deleted", self.why(self.bob, "second/0"))
        self.assertIn(
            "was deleted", self.ended(self.bob, self.submit(self.bob, "--input", "second"), "failed")["ending"]["text"]
        )

    def test_a_step_after_a_reused_sweep(self):
        steps = {
            "search": {"sweep": "../sweep.yaml", "command": "python3 work.py $${x}"},
            "last": {"inputs": ["search"]},
        }
        self.definition(self.ada, [1, 2]), self.definition(self.bob, [2, 1])
        self.pipeline(self.ada, steps, "--wait")
        self.assertEqual(
            [it["action"] for it in self.pipeline(self.bob, steps, "--dry-run")["forecast"]], ["reuse"] * 2
        )
        self.pipeline(self.bob, steps, "--wait")
        self.assertEqual(self.runs(), ["1", "2", "last"])
