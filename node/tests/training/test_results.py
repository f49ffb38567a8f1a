"""A job's results are what it wrote, also in a directory that has the results of earlier runs."""

import json
import re
from pathlib import Path

from node.tests.training.nodes import NodesCase
from testing.lab import until

ARTIFACTS = """\
import foundations, pathlib, tempfile
for name in "best.pt", "clash.txt":
    path = pathlib.Path(tempfile.mkdtemp(), name)
    path.write_text("saved")
    foundations.save_artifact(str(path))
pathlib.Path("clash.txt").write_text("written")
"""


def texts(directory):
    files = (path for path in directory.rglob("*") if path.is_file() and not path.name.startswith(".fnode"))
    return {str(path.relative_to(directory)): path.read_text() for path in files}


class ResultsCase(NodesCase):
    def answer(self, *argv, node="a", **more):
        return self.lab.json(node, *argv, cwd=self.project, **more)

    def run_job(self, name, *argv):
        """Runs a job whose files come back, and returns its id."""
        self.ok("run", "--name", name, *argv)
        return self.job(name)["id"]


class OneNode(ResultsCase):
    def setUp(self):
        self.start("a")

    def test_one_list_has_submitted_files_written_files_and_artifacts(self):
        self.write("train.py", ARTIFACTS)
        self.write("best.pt", "of an earlier run")
        job = self.answer("submit", "--wait", "--", "python3", "train.py")["id"]
        roles = {file["path"]: file["role"] for file in self.answer("job", "files", job)["files"]}
        own = {"best.pt": "artifact", "artifacts/clash.txt": "artifact", "clash.txt": "written"}
        self.assertEqual(roles, {**own, "README": "submitted", "train.py": "submitted"})
        self.assertEqual(
            texts(self.get(job)), {"best.pt": "saved", "artifacts/clash.txt": "saved", "clash.txt": "written"}
        )
        self.ok("job", "get", job, "best.pt", "README", "--whole", "--to", to := self.lab.base / "named")
        self.assertEqual(texts(to), {"best.pt": "saved", "README": "a project"})
        self.assertEqual(self.answer("model", "add", "m", "--from-job", job, "best.pt")["version"]["job"], job)
        self.ok("model", "get", "m", "--to", to := self.lab.base / "model")
        self.assertEqual(texts(to), {"best.pt": "saved"})
        self.assertIn("has not written it", self.fnode("model", "add", "m", "--from-job", job, "README").stderr)

    def test_a_running_job_has_the_list_that_it_will_have(self):
        flag = self.lab.shared / "flag"
        self.addCleanup(flag.touch)
        waits = f"foundations.save_artifact('train.py')\nprint('saved', flush=True)\nimport time\nwhile not pathlib.Path('{flag}').exists(): time.sleep(0.05)"
        self.write(
            "train.py", ARTIFACTS + "pathlib.Path('both').write_text('1'); foundations.save_artifact('both')\n" + waits
        )
        self.write("best.pt", "of an earlier run")
        job = self.answer("submit", "--", "python3", "train.py")["id"]
        until(lambda: "saved" in self.ok("logs", job))

        def results(state):
            self.ok("job", "get", job, "--to", to := self.lab.base / state)
            lists = (self.answer("job", "files", job, *path)["files"] for path in ([], ["artifacts"]))
            return [[(file["path"], file["role"]) for file in files] for files in lists], texts(to)

        running = results("running")
        flag.touch()
        self.ended(job)
        self.assertEqual(running, results("ended"))
        self.assertEqual(running[1]["best.pt"], "saved")

    def test_of_jobs_with_equal_results_the_origin_is_the_one_that_was_fetched(self):
        self.write("train.sh", "seq 300 > model")
        jobs = [self.run_job(name, "--", "sh", "train.sh") for name in ("first", "again")]
        self.assertEqual(
            [file["path"] for file in self.answer("job", "files", jobs[1], "--changed")["files"]], ["model"]
        )
        self.assertEqual([it["job"] for it in self.answer("job", "origin", "model")["writers"]], jobs[::-1])
        (self.project / "model").rename(self.project / "renamed")
        self.assertEqual([it["job"] for it in self.answer("job", "origin", "renamed")["writers"]], jobs)

    def test_a_job_that_may_have_copied_a_file_is_named_after_its_first_writer(self):
        self.write("train.sh", "mkdir $1; seq 300 > $1/model; echo $1 > $1/config")
        jobs = [self.run_job(name, "--", "sh", "train.sh", name) for name in "ab"]
        writers = self.answer("job", "origin", "b/model")["writers"]
        self.assertEqual([(it["job"], it["was_submitted"]) for it in writers], [(jobs[0], False), (jobs[1], True)])
        self.assertIn("may have only copied", self.ok("job", "origin", "b/model"))
        self.assertEqual(self.answer("model", "add", "second", "b")["version"]["job"], jobs[1])

    def test_of_jobs_with_equal_results_a_model_is_made_by_that_of_its_user(self):
        self.write("train.sh", "seq 300 > model")

        def call(user, *arguments):
            done = self.lab.call("a", "--json", *arguments, cwd=self.project, variables={"FNODE_USER": user})
            self.assertEqual(done.returncode, 0, done.stderr)
            return done

        jobs = {user: json.loads(call(user, "submit", "--", "sh", "train.sh").stdout)["id"] for user in ("bob", "ada")}
        for job in jobs.values():
            self.ended(job)
        self.write("model", "".join(f"{number}\n" for number in range(1, 301)))
        added = call("ada", "model", "add", "equal", "model")
        self.assertEqual([job in added.stdout for job in jobs.values()], [False, True], added.stdout)
        self.assertIn(f"jobs {jobs['ada']} and {jobs['bob']} have both written", added.stderr)

    def test_a_list_is_sorted_by_the_parameters_that_a_filter_has(self):
        for rate in 2, 1, 3:
            self.answer(
                "submit", "--wait", "--name", rate, "--params", json.dumps({"adam": {"rate": rate}}), "--", "true"
            )
        for more in [], ["--where", "param:adam.rate > 0"]:
            self.assertEqual(
                [job["name"] for job in self.answer("jobs", "--sort", "param:adam.rate", *more)["jobs"]], list("123")
            )

    def test_the_submitted_files_in_a_checkpoint_are_no_results(self):
        self.write("out/old.pt", "old")
        job = self.submit("echo new > out/new.pt", "--checkpoint", "out")
        self.ended(job)
        self.assertEqual(
            [file["path"] for file in self.answer("job", "files", job, "--changed")["files"]], ["out/new.pt"]
        )
        self.assertEqual(texts(self.get(job)), {"out/new.pt": "new\n"})

    def test_a_comparison_has_all_inputs_and_no_old_output_as_code(self):
        for number in 1, 2:
            self.write("train.sh", f"mkdir run{number}; echo {number} > run{number}/loss; echo {number} >> log")
            (data := self.lab.base / "rows").write_text(f"rows {number}")
            self.ok("dataset", "add", "images", data)
            options = "--dataset", "images", "--env", f"RATE={number}", "--env", "SAME=1", "--cpus", number
            self.run_job(f"run{number}", *options, "--", "sh", "train.sh")
        rows = self.answer("job", "compare", "run1", "run2")["rows"]
        kinds = [(row["kind"], row["name"]) for row in rows if row["kind"] not in ("run", "metric")]
        inputs = [
            ("code", "file train.sh"),
            ("data", "dataset images"),
            ("variable", "env RATE"),
            ("option", "option --cpus"),
        ]
        self.assertEqual(kinds, [*inputs, ("earlier_result", "file log"), ("earlier_result", "file run1/loss")])
        self.assertEqual([row["values"] for row in rows[1:4]], [["v1", "v2"], ["1", "2"], ["1", "2"]])
        self.assertRegex(
            self.ok("job", "compare", "run1", "run2"), r"^WHAT.*\nfile train.sh (?s:.*)\nearlier result log "
        )

    def test_a_hidden_trial_is_in_no_list_and_is_not_the_best(self):
        self.write("train.sh", 'printf "step,loss\\n0,$1\\n" > log.csv')
        self.write(
            "sweep.yaml",
            "command: sh train.sh ${x}\nmethod: grid\nmetric: {name: loss, goal: minimize}\nparameters: {x: [1, 2, 3]}\n",
        )
        self.ok("sweep", "start", "sweep.yaml", "--name", "search", "--wait")
        trials = [self.job(f"search/{number}")["id"] for number in range(3)]
        self.ok("job", "archive", trials[0])
        self.ok("job", "delete", trials[1])
        lists = (
            ["search"],
            ["search", "--sort", "id"],
            ["--sort", "metric:loss"],
            ["--where", "metric:loss > 0"],
            ["--where", "id ~ /"],
        )
        for words in lists:
            for more, expected in ([], trials[2:]), (["--all"], trials[::2]):
                self.assertEqual(
                    sorted(job["id"] for job in self.answer("jobs", *words, *more)["jobs"]), expected, words
                )
        self.assertEqual(
            [json.loads(line)["job"] for line in self.ok("export", "--format", "json").splitlines()], trials[2:]
        )
        self.assertEqual([trial["job"] for trial in self.answer("sweep", "trials", "search")["trials"]], trials[2:])
        self.assertEqual(
            {self.job("search/best")["id"], self.answer("sweep", "show", "search")["best"]["job"]}, {trials[2]}
        )
        self.ok("job", "archive", "--undo", trials[0])
        self.assertEqual(self.job("search/best")["id"], trials[0])


class TwoNodes(ResultsCase):
    def setUp(self):
        self.start("a", "b")

    def test_the_origin_of_a_file_is_followed_back_on_any_node(self):
        self.write("step.sh", 'seq "$1" 300 > "$2"; cp step.sh copy.sh; wc /dev/null $3')
        prepare = self.run_job("prepare", "--node", "a", "--", "sh", "step.sh", "1", "rows.txt")
        self.assertEqual(self.answer("dataset", "add", "rows", "rows.txt")["version"]["job"], prepare)
        (self.project / "rows.txt").unlink()
        base = self.run_job("base", "--node", "a", "--dataset", "rows", "--", "sh", "step.sh", "2", "base.pt")
        tune = self.run_job("tune", "--node", "a", "--", "sh", "step.sh", "3", "tuned.pt", "base.pt")
        (self.project / "tuned.pt").rename(sent := self.lab.base / "renamed")

        def origin():
            chain = self.answer("job", "origin", sent, node="b")
            return [
                (job["id"], [(it["kind"], it["name"], it["job"]) for it in job["sources"]]) for job in chain["jobs"]
            ]

        expected = [(tune, [("submitted", "base.pt", base)]), (base, [("dataset", "rows@v1", prepare)]), (prepare, [])]
        self.assertEqual(origin(), expected)
        self.assertRegex(
            self.ok("job", "origin", sent), rf"^written by +{tune} tune\nas +tuned.pt\n.*\ncommand +sh step.sh 3"
        )
        self.assertEqual(self.answer("model", "add", "tuned", sent)["version"]["job"], tune)
        self.lab.stop("b")
        with open(self.lab.home("b") / "writers.index", "r+b") as index:
            index.truncate(index.seek(0, 2) - 1)
        self.lab.restart("b")
        self.lab.meet()
        self.assertEqual(origin(), expected)
        self.ok("job", "delete", tune)
        self.write("empty", "")
        for file, why in (
            (sent, "no job"),
            ("copy.sh", "no job"),
            ("empty", "is empty"),
            (".", "directory"),
            ("no", "cannot read"),
        ):
            self.assertIn(why, self.lab.refused("a", "job", "origin", file, cwd=self.project))

    def test_a_rerun_belongs_to_its_caller_and_an_ended_job_can_be_renamed(self):
        ada, bob = ({"variables": {"FNODE_USER": user}} for user in ("ada", "bob"))
        first, second = (
            self.answer("submit", "--wait", "--name", "train", "--", "true", **ada)["id"] for _ in range(2)
        )
        self.lab.run("b", "job", "wait", second)
        again = self.answer("job", "rerun", second, "--wait", node="b", **bob)
        self.assertEqual((again["user"], self.answer("job", "show", "train", **ada)["id"]), ("bob", second))
        self.answer("job", "edit", "train", "--name", "diverged", **ada)
        self.assertEqual(
            [self.answer("job", "show", name, **ada)["id"] for name in ("train", "diverged")], [first, second]
        )
        self.assertEqual(
            [job["name"] for job in self.answer("jobs", "--where", "user = ada")["jobs"]], ["diverged", "train"]
        )
        self.assertIn("the name is empty", self.lab.refused("a", "job", "edit", second, "--name", " "))

    def test_a_local_job_of_foundations_runs_on_the_node_of_its_user(self):
        self.write("config/here.config.yaml", "job_deployment_env: local\n")
        self.write("main.py", "")
        (program := self.lab.base / "foundations").symlink_to(self.lab.command("b")[0])
        for name in "here", "local":
            done = self.lab.execute(
                [str(program), "deploy", "--env", name], {"FNODE_HOME": self.lab.home("b")}, cwd=self.project
            )
            self.assertEqual(done.returncode, 0, done.stderr)
        jobs = [self.answer("job", "show", line["id"], node="b") for line in self.answer("jobs", node="b")["jobs"]]
        self.assertEqual([(job["node"]["name"], job["nodes"]) for job in jobs], [("b", [jobs[0]["node"]["id"]])] * 2)
        self.lab.run("b", "pause")
        done = self.lab.execute([str(program), "deploy"], {"FNODE_HOME": self.lab.home("b")}, cwd=self.project)
        self.assertIn("must run on this machine, but its node takes no jobs", done.stdout + done.stderr)
        self.assertEqual((done.returncode > 0, len(self.answer("jobs", node="b")["jobs"])), (True, 2))

    def test_a_local_job_of_foundations_is_refused_if_its_node_is_too_small(self):
        self.lab.start("small", "--cpus", "1", "--memory", "400MiB", "--gpus", "0")
        self.lab.meet()
        self.write("main.py", "")
        sdk = Path(__file__).resolve().parents[2] / "sdk"
        variables = {"FNODE_HOME": self.lab.home("small"), "FNODE_BIN": self.lab.program, "PYTHONPATH": sdk}
        cases = {
            "cpus=1, ram=0.3": None,
            "cpus=2": "too few CPUs",
            "ram=0.5": "too little memory",
            "num_gpus=1": "too few GPUs",
        }
        for needs, lack in cases.items():
            with self.subTest(needs):
                call = f"foundations.submit(scheduler_config='local', stream_job_logs=False, {needs})"
                code = f"import foundations; print({call}.job_name())"
                done = self.lab.execute(["python3", "-B", "-c", code], variables, cwd=self.project)
                refusals = re.findall("but its node has (.*);", done.stderr)
                self.assertEqual((refusals, done.returncode), ([lack], 1) if lack else ([], 0), done.stderr)
                if not lack:
                    self.lab.run("small", "job", "wait", job := done.stdout.split()[-1])
                    self.assertEqual(self.answer("job", "show", job, node="small")["node"]["name"], "small")
