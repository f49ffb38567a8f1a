"""Scripts for W&B log to their job. It needs the packages of `scripts/test-tools loggers`. Nothing reaches W&B."""

import csv
import http.server
import json
import pathlib
import re
import threading

from node.tests.loggers.logger_case import LoggerCase
from testing.lab import until

EVERYTHING = """
    import argparse, tempfile, numpy, wandb
    wandb.login()
    with wandb.init(project="p", config=argparse.Namespace(lr=0.1, opt={"name": "adam"})) as run:
        wandb.config.update({"layers": [2, 3]})
        run.config.seed = 7
        wandb.log({"loss": numpy.float32(3)}, commit=False)
        wandb.log({"val": {"acc": 0.5}})
        run.log({"loss": 2, "sample": wandb.Image(numpy.zeros((4, 4), "uint8"))})
        wandb.log({"loss": 1, "table": wandb.Table(["a", "b"], [[1, "x,y"]])}, step=10)
        run.define_metric("test/*", step_metric="epoch")
        wandb.log({"test/loss": 5}, commit=False)
        wandb.log({"epoch": 4})
        run.summary["best"] = 0.9
        wandb.summary.update({"loss": 1})
        assert run.summary["best"] == 0.9 and run.step == 11, run.step
        open(os.path.join(run.dir, "model.txt"), "w").write("weights")
        path = os.path.join(tempfile.mkdtemp(), "last.txt")
        open(path, "w").write("early")
        wandb.save(path)
        open(path, "w").write("late")
    assert wandb.run is None
"""
TRAINER = """
    import wandb
    wandb.init(config={"lr": 0.5, "opt": {"name": "sgd", "momentum": 0.9}})
    assert wandb.config.opt == {"name": "adam", "momentum": 0.9}
    wandb.log({"loss": wandb.config.lr})
    open(os.path.join(wandb.run.dir, "model.txt"), "w").write(__file__)
"""


class Calls(LoggerCase):
    def assert_everything(self, job):
        curves = {"loss": [(0, 3), (1, 2), (10, 1)], "val.acc": [(0, 0.5)], "test/loss": [(4, 5)]}
        self.assertEqual(self.curves(job), {**curves, "epoch": [(10, 4)], "best": [(10, 0.9)]})
        self.assertEqual(self.params(job), {"lr": 0.1, "opt.name": "adam", "layers": [2, 3], "seed": 7})
        self.assertEqual(self.artifacts(job), ["last.txt", "media/sample/step_1.png", "media/table/step_10.csv"])
        files = self.get(job)
        self.assertEqual([path.read_text() for path in files.glob("wandb/*run-*/files/model.txt")], ["weights"])
        self.assertEqual(self.artifact(job, "last.txt"), b"late")
        rows = csv.reader(self.artifact(job, "media/table/step_10.csv").decode().splitlines())
        self.assertEqual(list(rows), [["a", "b"], ["1", "x,y"]])
        self.assertNotRegex(self.ok("logs", job), "not stored|not connected|PYTHONPATH")
        return files

    def test_a_rewound_run_replaces_its_later_points(self):
        for mode in None, "offline":
            job = self.train(f"""
                import wandb
                for more, values in (dict(id="a"), [1, 2, 3]), (dict(resume_from="a?_step=1"), [7, 8]):
                    with wandb.init(mode={mode!r}, **more) as run:
                        for value in values:
                            run.log(dict(loss=value))
            """)
            self.assertEqual(self.curves(job), {"loss": [(0, 1), (1, 2), (2, 7), (3, 8)]})

    def test_each_run_keeps_its_config_also_in_another_process(self):
        script = """
            import sys, wandb
            for rate in map(float, sys.argv[1:]):
                with wandb.init(config={"rate": rate, "seed": 0}) as run:
                    run.config.twice = 2 * rate
                    run.log({"loss": 10 * rate})
        """
        job = self.train(script, command="python3 train.py 1 2 && python3 train.py 3")
        ends = {"/1": 1, "/2": 2, "": 3}
        expected = {
            name + end: factor * rate for end, rate in ends.items() for name, factor in (("rate", 1), ("twice", 2))
        }
        self.assertEqual(self.params(job), {**expected, "seed": 0})
        self.assertEqual(self.curves(job), {"loss" + end: [(0, 10 * rate)] for end, rate in ends.items()})

    def test_metrics_that_only_earlier_runs_have_are_named(self):
        script = """
            import sys, wandb
            for names in sys.argv[1:]:
                wandb.init(reinit=True).log(dict.fromkeys(names.split(","), 1))
            assert "crash" not in names
        """
        for command, expected in (
            ("python3 train.py loss,acc,f1 loss,f1 loss", [("3", "`acc`, `f1`")]),
            ("python3 train.py loss,acc && ! python3 train.py loss,crash", [("2", "`acc`")]),
            ("python3 train.py loss,acc loss loss,acc", []),
        ):
            log = self.ok("logs", self.train(script, command=command))
            self.assertEqual(re.findall("Run (.) of W&B in this job has not logged (.*), so", log), expected, log)

    def test_what_is_dropped_is_said_once(self):
        job = self.train("""
            import numpy, wandb
            wandb.init(project="other", id="a")
            pixels = numpy.zeros((4, 4), "uint8")
            for step in range(3):
                image = wandb.Image(pixels, caption=str(step), masks={"predicted": {"mask_data": pixels}})
                wandb.log({"seg": image, "weights": wandb.Histogram([1, 2]), "plain": wandb.Image(pixels)})
        """)
        log = self.ok("logs", job)
        words = "project=", "Image without its captions and masks", "wandb.Histogram", "wandb.Image"
        self.assertEqual([log.count(word) for word in words], [1] * len(words), log)

    def test_a_resumed_run_is_one_experiment(self):
        first = self.train("""
            import wandb
            with wandb.init(id="to-resume", config={"lr": 0.1, "opt": {"name": "adam"}}) as run:
                run.log({"loss": 2})
                run.log({"loss": 1, "test_acc": 0.11})
        """)
        second = self.train("""
            import wandb
            try:
                wandb.init(id="unknown", resume="must")
                raise SystemExit("it has resumed nothing")
            except wandb.errors.UsageError:
                pass
            with wandb.init(id="to-resume", resume="must") as run:
                assert (run.resumed, run.step, run.summary["loss"]) == (True, 2, 1), dict(run.summary)
                assert dict(run.config) == {"lr": 0.1, "opt": {"name": "adam"}}
                run.log({"test_acc": 0.68})
        """)
        self.assertEqual(self.curves(second), {"test_acc": [(2, 0.68)]})
        self.assertEqual(self.job(second)["experiment"]["jobs"], [first, second])
        rows = self.ok("jobs", "--metrics", "--where", "tag:wandb.id = to-resume")
        self.assertEqual((rows.count("completed"), "0.68" in rows, "0.11" in rows), (1, True, False), rows)

    def test_without_an_account(self):
        self.assertEqual(list(self.assert_everything(self.train(EVERYTHING)).rglob("*.wandb")), [])

    def test_long_texts_and_lists_of_texts_are_kept_whole(self):
        job = self.train("""
            import wandb
            wandb.init().log({"short": "a", "long": "ä" * 600, "list": ["a", "b"], "page": wandb.Html("<p>a")}, step=3)
        """)
        self.assertEqual(
            self.artifacts(job), ["media/list/step_3.csv", "media/long/step_3.txt", "media/page/step_3.html"]
        )
        self.assertEqual(self.artifact(job, "media/long/step_3.txt").decode(), "ä" * 600)
        self.assertEqual(self.artifact(job, "media/list/step_3.csv").split(), [b"list", b"a", b"b"])

    def test_the_real_package_keeps_its_own_record(self):
        files = self.assert_everything(self.train(EVERYTHING, "--env=WANDB_MODE=offline"))
        (record,) = files.rglob("*.wandb")
        self.assertIn(b"test/loss", record.read_bytes())

    def test_calls_without_an_account_give_what_they_give_offline(self):
        script = pathlib.Path(__file__).with_name("wandb_calls.py").read_text()
        jobs = [self.train(script, *options) for options in ([], ["--env=WANDB_MODE=offline"])]
        ours, theirs = ([line for line in self.lines(job) if line.startswith("= ")] for job in jobs)
        self.assertEqual(ours, theirs)
        self.assertEqual((len(ours), sum("raises" in line for line in ours)), (41, 4))
        for job in map(self.job, jobs):
            tags = {"a": "", "b": "", "group": "g", "job_type": "j", "wandb.name": "other"}
            del job["tags"]["wandb.id"]
            self.assertEqual((job["name"], job["note"], job["tags"]), ("other", "more", tags))
            self.assertNotIn("not stored", self.ok("logs", job["id"]))

    def test_an_alert_reaches_the_webhooks_once_and_a_given_name_stays(self):
        received = []

        class Receiver(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                received.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                self.send_response_only(204)
                self.end_headers()

        server = http.server.HTTPServer(("127.0.0.1", 0), Receiver)
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        for name, *options in (["all"], ["other", "--on=alert", "--project=other"]):
            self.ok("webhook", "add", name, f"http://127.0.0.1:{server.server_port}", *options)
        job = self.train(
            "import wandb\nwandb.init(name='run')\nfor _ in 1, 2: wandb.alert('NaN', 'at 3', 'ERROR')", "--name=mine"
        )
        until(lambda: received[-1:] and received[-1]["event"] == "completed", "the last message")
        self.assertEqual(
            [it.get("alert") for it in received], [{"title": "NaN", "text": "at 3", "level": "ERROR"}, None]
        )
        self.assertEqual((received[0]["job"]["id"], self.job(job)["name"]), (job, "mine"))

    def test_an_account_is_recognized(self):
        self.train("""
            from foundations._loggers.wandb_account import needs_missing_account as is_missing
            assert is_missing({}) and is_missing({"mode": "online"}) and not is_missing({"settings": {"api_key": "k"}})
            open(os.path.expanduser("~/.netrc"), "w").write("machine localhost:1 login user password made-up")
            os.chmod(os.path.expanduser("~/.netrc"), 0o600)
            assert is_missing({})
            os.environ["WANDB_BASE_URL"] = "http://localhost:1"
            assert not is_missing({})
            os.environ.update(WANDB_BASE_URL="", WANDB_API_KEY="made-up")
            assert not is_missing({})
        """)

    def test_a_process_that_is_not_connected_is_named(self):
        command = """PYTHONPATH=${PYTHONPATH%:*} WANDB_MODE=offline python3 train.py"""
        job = self.train("import wandb\nwandb.init().finish()", command=command)
        self.assertIn("its Python had another PYTHONPATH", self.ok("logs", job))

    def test_an_environment_of_the_node_is_connected_without_its_python_path(self):
        self.write("requirements.txt", "# W&B comes from the path of the test.\npip\n")
        command = """PYTHONPATH=.:${PYTHONPATH%:*} python3 train.py"""
        job = self.train("import wandb\nwandb.init().log({'loss': 2})", command=command)
        self.assertEqual(self.curves(job), {"loss": [(0, 2)]})

    def test_runs_ranks_and_child_processes_are_not_mixed(self):
        job = self.train("""
            import multiprocessing, wandb
            def child(run):
                run.log({"child": 1})
            def rank():
                os.environ["RANK"] = "1"
                wandb.init(config={"seed": 1}).log({"loss": 7})
            if __name__ == "__main__":
                for fold in (1, 2):
                    run = wandb.init(config={"seed": 0})
                    run.log({"loss": fold})
                    artifact = wandb.Artifact("net", "model")
                    with artifact.new_file("weights") as file:
                        file.write(str(fold))
                    run.log_artifact(artifact)
                    artifact.wait()
                    if fold == 1:
                        run.finish()
                for target, args in ((child, [run]), (rank, [])):
                    process = multiprocessing.get_context("spawn").Process(target=target, args=args)
                    process.start(), process.join()
        """)
        curves = {"loss/1": [(0, 1)], "loss": [(0, 2)], "rank1/loss": [(0, 7)], "child": [(1, 1)]}
        self.assertEqual((self.curves(job), self.params(job)), (curves, {"seed": 0}))
        self.assertEqual(self.artifact(job, "net/weights"), b"2")

    def test_counted_steps_go_on_after_a_checkpoint(self):
        script = """
            import wandb
            path = os.environ["FNODE_CHECKPOINT_DIR"] + "/model"
            is_resumed = os.path.exists(path)
            wandb.init()
            for loss in (3, 4) if is_resumed else (1, 2):
                wandb.log({"loss": loss})
            time.sleep(0.02)
            open(path, "w").write(str(loss))
            raise SystemExit(0 if is_resumed else 1)
        """
        self.assertEqual(self.curves(self.train(script, "--retries", "1")), {"loss": [(0, 1), (1, 2), (2, 3), (3, 4)]})


class Sweeps(LoggerCase):
    def test_every_way_to_start_python_is_connected(self):
        self.script("import os\nos.makedirs('run')\nos.chdir('run')\nimport trainer", "main.py")
        self.script(TRAINER, "trainer.py")
        parameters = {"lr": [0.1], "opt": {"parameters": {"name": "adam"}}}
        for command, *options in (
            ("python3 main.py",),
            ("python3 main.py", "--warm"),
            ("python3 trainer.py",),
            ("python3 -u trainer.py", "--env=WANDB_MODE=disabled"),
            ("python3 -m trainer",),
            ("env OMP_NUM_THREADS=1 python3 trainer.py",),
        ):
            with self.subTest(command):
                definition = {
                    "command": command.split(),
                    "method": "grid",
                    "metric": {"name": "loss", "goal": "minimize"},
                    "parameters": parameters,
                }
                (trial,) = self.sweep(definition, *options)
                self.assertEqual((trial["state"], trial["value"]), ("completed", 0.1), self.ok("logs", trial["job"]))
                self.ok("job", "get", trial["job"], "--to", to := self.lab.base / "got" / trial["job"])
                (model,) = to.rglob("model.txt")
                self.assertRegex(model.read_text(), "^/.*/trainer.py$")

    def test_trials_of_a_function_are_connected(self):
        job = self.train(
            """
            import foundations
            def train():
                import wandb
                wandb.init(config={"lr": 0.5})
                for epoch in (1, 2):
                    wandb.log({"loss": wandb.config.lr / epoch})
                return wandb.config.lr / 2
            if __name__ == "__main__":
                sweep = foundations.sweep(train, {"lr": [0.1]}, search="grid", objective="loss", goal="minimize", env=ENV)
                print(sweep.wait().trials()[0].job.job_name())
        """.replace("ENV", repr(dict(variable.split("=", 2)[1:] for variable in self.variables)))
        )
        self.assertEqual(self.curves(self.lines(job)[-1]), {"loss": [(0, 0.1), (1, 0.05)]})

    def test_the_summary_decides_a_sweep_whose_winner_evaluates_and_saves(self):
        self.script("""
            import wandb
            with wandb.init() as run:
                run.define_metric("val/*", summary="max")
                run.define_metric("loss", summary="best", goal="minimize")
                for top in ([50, 62, 62, 61], [70, 55, 60, 59])[run.config.x]:
                    run.log({"val/top": top, "loss": -top})
            open("model", "w").write("weights")
        """)
        definition = {
            "command": ["python3", "train.py"],
            "method": "grid",
            "parameters": {"x": [0, 1]},
            "max_concurrent": 1,
        }
        scheduler = {"type": "hyperband", "min_iter": 2, "max_iter": 3}
        trials = self.sweep(
            {**definition, "metric": {"name": "val/top", "goal": "maximize"}, "early_terminate": scheduler}
        )
        found = {trial["number"]: (trial["state"], trial["step"], trial["value"]) for trial in trials}
        self.assertEqual(found, {0: ("completed", 1, 62), 1: ("completed", 0, 70)})
        self.assertTrue((self.get(trials[0]["job"]) / "model").exists())
        self.assertEqual(self.job(trials[0]["job"])["metrics"]["loss"]["summary"], "min")

    def test_the_name_of_a_summary_is_an_objective(self):
        self.script("""
            import wandb
            with wandb.init() as run:
                run.define_metric("top", summary="max")
                for top in ([9, 1, 2], [5, 6, 7])[run.config.x]:
                    run.log({"top": top})
        """)
        definition = {
            "command": ["python3", "train.py"],
            "method": "grid",
            "parameters": {"x": [0, 1]},
            "max_concurrent": 1,
        }
        definition.update(
            metric={"name": "top.max", "goal": "maximize"}, early_terminate={"type": "hyperband", "min_iter": 2}
        )
        self.assertEqual(
            [(it["state"], it["value"]) for it in self.sweep(definition)], [("completed", 9), ("pruned", 6)]
        )

    def test_a_bad_trial_ends_after_its_milestone(self):
        self.script("""
            import wandb
            with wandb.init() as run:
                for epoch in range(1, 4):
                    run.log({"loss": run.config.x + 1 / epoch}, step=100 * epoch)
        """)
        definition = {"command": ["python3", "-u", "train.py"], "method": "grid", "parameters": {"x": [1, 2]}}
        definition["metric"] = {"name": "loss", "goal": "minimize"}
        definition.update(max_concurrent=1, early_terminate={"type": "hyperband", "min_iter": 2})
        trials = self.sweep(definition)
        found = [(trial["state"], trial["step"], trial["value"]) for trial in trials]
        self.assertEqual(found, [("completed", 300, 1 + 1 / 3), ("pruned", 200, 2.5)], json.dumps(trials))
        self.assertNotIn("Traceback", self.ok("logs", trials[1]["job"]))
