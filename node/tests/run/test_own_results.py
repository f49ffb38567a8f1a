"""A job has only the results that it has written, and never continues another run."""

import json
import os
import shutil
import sys

from node.tests.run import desk_case
from node.tests.run.desk_case import ROOT, until

PREPARE = "echo rows > prepared"
# It lists what it finds. With `save`, it writes two saves.
TRAIN = """
find . -type f ! -name '*.sh' ! -name '.*' | sort
[ "$1" = save ] || exit 0
mkdir -p runs; echo $FNODE_JOB_ID > runs/state; echo best $FNODE_JOB_ID > 'runs/best[1]'
"""
# It continues only with --resume. Its first start with the seed 2 fails, after it has done $EARLY.
SEEDED = """
weights="seed $1"
[ "$2" = --resume ] && [ -e out/weights ] && weights=$(cat out/weights)
mkdir -p out
[ $1 = 2 ] && [ ! -e $FLAG ] && { touch $FLAG; eval "$EARLY"; exit 1; }
echo $weights | tee out/weights
"""
EVERYTHING = ["./prepared", "./runs/best[1]", "./runs/state"]


class Trials:
    def setUp(self):
        super().setUp()
        self.write({"prepare.sh": PREPARE, "train.sh": TRAIN})
        self.fnode("run", "sh", "prepare.sh")
        self.fnode("run", "sh", "train.sh", "save")

    def files_of_array(self, *options, command=("sh", "train.sh")):
        done = self.fnode("submit", "-q", "--wait", "--array=1", *options, "--", *command)
        self.assertNotIn("warning", done.stderr)
        return [word for word in self.fnode("logs", done.stdout.strip() + "/1").stdout.split() if word[:2] == "./"]

    def test_an_array_gets_what_its_program_has_written_only_on_request(self):
        self.assertEqual(self.files_of_array(), ["./prepared"])
        self.assertEqual(self.files_of_array(command=["bash", "./train.sh", "--output=runs"]), ["./prepared"])
        self.assertEqual(
            self.files_of_array(command=["sh", "train.sh", "--init=runs/state"]), ["./prepared", "./runs/state"]
        )
        self.assertEqual(self.files_of_array("--files=runs", "--files=prepared", "--files=*.sh"), EVERYTHING)
        self.write({"evaluate.sh": TRAIN})
        self.assertEqual(self.files_of_array(command=["sh", "evaluate.sh"]), EVERYTHING)
        self.assertEqual(self.files_of_array("--checkpoint=runs", command=["sh", "evaluate.sh"]), ["./prepared"])

    def test_a_single_job_gets_everything_and_an_array_what_was_edited(self):
        done = self.fnode("run", "--checkpoint=runs", "sh", "train.sh")
        self.assertEqual(done.stdout.split(), EVERYTHING)
        self.assertNotIn("warning", done.stderr)
        self.write({"runs/state": "by hand"})
        self.assertEqual(self.files_of_array(), ["./prepared", "./runs/state"])

    def test_an_array_knows_its_checkpoint_in_a_copy_of_the_directory(self):
        self.project = shutil.copytree(self.project, self.project.with_suffix(".copy"), copy_function=shutil.copyfile)
        self.assertEqual(self.files_of_array("--checkpoint=runs"), ["./prepared"])

    def test_resume_args_are_refused_where_any_earlier_result_may_be_the_save(self):
        words = "--checkpoint=.", "--resume-args=--resume", "sh", "train.sh"
        said = self.fnode("run", *words, code=1 if self.is_laptop else 2).stderr
        self.assertIn("add --files '!/runs'", said)
        self.assertEqual(self.fnode("run", "--files=!/runs", *words).stdout, "./prepared\n")


class TrialsOfLaptop(Trials, desk_case.DeskCase):
    is_laptop = True


class TrialsOfNode(Trials, desk_case.DeskCase):
    def test_an_array_leaves_out_what_a_colleague_has_fetched(self):
        self.fnode("run", "sh", "train.sh", "save", XDG_CACHE_HOME=self.lab.base / "colleague")
        self.assertEqual(self.files_of_array(), ["./prepared"])

    def test_work_that_becomes_an_array_loses_the_results_of_its_program(self):
        self.fnode("submit", "--name=single", "--wait", "--", "sh", "train.sh")
        self.fnode("schedule", "add", "@yearly", "--name=each-year", "--", "sh", "train.sh")
        self.fnode("job", "rerun", "single", "--name=many", "--array=1", "--wait")
        self.fnode("schedule", "edit", "each-year", "--array=1")
        self.fnode("schedule", "run", "each-year", "--wait")
        newest = json.loads(self.fnode("--json", "jobs").stdout)["jobs"][0]["id"]
        for job in "many", newest:
            self.assertEqual(self.fnode("logs", f"{job}/1").stdout.split(), ["./prepared"])

    def test_a_resume_without_a_checkpoint_path_is_refused_beside_another_run(self):
        self.write({"train.sh": "echo started > log"})
        self.fnode("submit", "--name=unsaved", "--wait", "--", "sh", "train.sh")
        said = self.fnode("job", "rerun", "unsaved", "--resume", "--resume-args=--resume", code=2).stderr
        self.assertIn("could continue from runs/", said)


class Checkpoints(desk_case.DeskCase):
    def train(self, seed, *options, early="", code=0):
        variables = f"--env=FLAG={self.flag}", f"--env=EARLY={early}"
        return self.fnode("run", *variables, *options, "--", "sh", "train.sh", seed, code=code)

    def setUp(self):
        super().setUp()
        self.write({"train.sh": SEEDED})
        self.train(1)

    def test_a_retry_never_continues_the_submitted_save(self):
        for path, early in ("out", ""), ("out", "echo started > out/log"), ("out/weights", "echo started > log"):
            with self.subTest(path=path, early=early):
                self.setUp()
                self.train(2, f"--checkpoint={path}", "--resume-args=--resume", "--retries=1", early=early)
                self.assertEqual(self.read("out/weights"), "seed 2\n")

    def test_a_resume_never_continues_the_submitted_save_and_leaves_it_to_its_user(self):
        for early in "echo started > out/log", "echo started > log":
            with self.subTest(early=early):
                self.setUp()
                self.write({"look.sh": "test -e out/weights; echo $? > is-there"})
                self.train(2, "--name=second", "--checkpoint=out", early=early, code=1)
                resume = "job", "rerun", "second", "--resume", "--resume-args=--resume", "--wait"
                self.fnode(*resume, "--", "sh", "look.sh")
                self.fnode("job", "get", "second", "--to", ".")
                self.assertEqual([self.read("is-there"), self.read("out/weights")], ["1\n", "seed 1\n"])

    def test_a_retry_of_the_same_command_has_the_directory_of_a_second_run_by_hand(self):
        script = "[ $FNODE_ATTEMPT = 2 ] && exec cat out/*; echo saved > out/later; exit 1"
        self.assertIn("saved\nseed 1\n", self.sh(script, "--checkpoint=out", "--retries=1", "--name=twice").stdout)
        files = json.loads(self.fnode("--json", "job", "files", "twice", "--changed").stdout)["files"]
        self.assertEqual([file["path"] for file in files], ["out/later"])

    def test_a_resume_with_new_files_gets_no_later_run_and_replaces_no_edit(self):
        self.write({"out/settings": "own\n"})
        self.sh("echo 1 > out/step-1", "--checkpoint=out", "--name=early")
        self.sh("echo 9 > out/step-9", "--checkpoint=out")
        for _ in range(2):
            done = self.fnode("job", "rerun", "early", "--resume", "--fresh", ".", "--follow", "--", "ls", "out")
            self.assertEqual(done.stdout.split()[-3:], ["settings", "step-1", "weights"])
        self.write({"out/step-1": "by hand"})
        done = self.fnode("job", "rerun", "early", "--resume", "--fresh", ".", code=2)
        self.assertIn("would replace your out/step-1", done.stderr)

    def test_a_job_that_continues_the_outputs_of_another_finds_their_order(self):
        self.sh("touch -d 2020-01-02 a; touch -d 2020-01-01 b; touch -d 2020-01-03 c", "--name=dated")
        done = self.fnode("job", "rerun", "dated", "--resume", "--follow", "--", "ls", "-t", "a", "b", "c")
        self.assertEqual(done.stdout.split()[-3:], ["c", "a", "b"])

    def test_a_resume_that_appends_to_its_log_at_once_gets_no_message(self):
        rows = "test -e ck/history.csv || echo epoch,loss > ck/history.csv; n=$(wc -l < ck/history.csv)"
        self.sh(f"{rows}; seq -f %g,0.5 $n $((n + 1)) >> ck/history.csv", "--checkpoint=ck", "--name=rows")
        for options in [], ["--fresh", "."]:
            self.fnode("job", "rerun", "rows", "--resume", *options, "--wait")
            self.assertNotRegex(self.fnode("logs", "rows").stdout, "began again|submitted with its rows")

    def test_job_get_refuses_a_submitted_file_also_while_the_job_runs(self):
        (self.project / "out/large").write_bytes(bytes(17 << 20))
        os.utime(self.project / "out/large", (2e9, 2e9))
        process = self.begin(f"echo new > out/new; {self.waits}", "--name=waiting", "--checkpoint=out")
        for state in "running", "ended":
            for path in "out/weights", "out/large":
                self.assertIn("has not written", self.fnode("job", "get", "waiting", path, code=1).stderr)
            self.fnode("job", "get", "waiting", "out", "--to", copy := self.lab.base / state)
            self.assertEqual(os.listdir(copy / "out"), ["new"])
            self.flag.touch()
            self.assertEqual(process.wait(), 0)

    def test_a_save_that_is_written_again_with_equal_content_belongs_to_the_job(self):
        self.train(1, "--name=equal", "--checkpoint=out")
        self.fnode("job", "get", "equal", "out/weights", "--to", copy := self.lab.base / "equal")
        self.assertEqual((copy / "out/weights").read_text(), "seed 1\n")
        self.assertEqual(sorted(os.listdir(self.project)), ["out", "train.sh"])

    def test_no_model_comes_from_a_job_that_has_failed_or_has_written_none(self):
        self.sh("echo half > model.pkl; exit 1", "--name=broken", code=1)
        self.assertIn("has failed", self.fnode("model", "add", "m", "--from-job=broken", "model.pkl", code=1).stderr)
        self.sh("echo 1 > notes", "--name=idle")
        self.assertIn("has written no model", self.fnode("service", "start", "s", "--job=idle", code=2).stderr)


class Scripts(desk_case.DeskCase):
    def by_hand(self, text):
        self.write({"train.py": f"import foundations, model\n{text}\n"})
        variables = {
            "PYTHONPATH": ROOT / "node/sdk",
            "FNODE_HOME": self.lab.home("desk"),
            "FOUNDATIONS_COMMAND_LINE": None,
        }
        done = self.lab.execute([sys.executable, "-B", "train.py"], variables, cwd=self.project, timeout=60)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def newest_script(self):
        job = json.loads(self.fnode("--json", "jobs").stdout)["jobs"][0]["id"]
        until(lambda: json.loads(self.fnode("--json", "show", job).stdout)["state"] == "completed", "its end")
        return job

    def test_a_script_has_written_only_what_it_has_changed(self):
        self.write({"model.py": "LOSS = 1", "old": "1", "moved": "2"})
        self.by_hand(
            "import os; foundations.log_metric('a', 1); open('old', 'a').write('1'); os.rename('moved', 'new')"
        )
        job = self.newest_script()
        for option, names in [("--json", "new old"), ("--submitted", "model.py train.py")]:
            self.fnode("job", "get", job, option, "--to", copy := self.lab.base / option)
            self.assertEqual(sorted(os.listdir(copy)), names.split())
        self.assertEqual(self.sh("ls in", f"--input=in={job}").stdout.split(), ["new", "old"])

    def test_an_edit_is_shown_although_a_script_has_run_meanwhile(self):
        self.write({"model.py": ""})
        for loss in 1, 2:
            self.by_hand(f"foundations.log_metric('a', 1); open('model.py', 'w').write('LOSS = {loss}\\n' * 50)")
            self.newest_script()
            self.sh("true", f"--name=loss-{loss}")
        self.assertIn("+LOSS = 2", self.fnode("job", "compare", "loss-1", "loss-2", "--lines").stdout)

    def test_the_files_of_calls_come_back_with_their_results(self):
        self.write({"model.py": "", "rows": "old", "table": "head\n"})
        script = """
def work(number):
    open(f"part-{number}", "w").write("new")
    open("table", "a").write(f"{number}\\n")
    if number == 0:
        open("rows", "w").write("new")
if __name__ == "__main__":
    list(foundations.Executor(cpus=0.1).map(work, range(3)))
    print(open("rows").read(), *sorted(open("table").read().split()))
"""
        self.assertEqual(self.by_hand(script).split()[-5:], ["new", "0", "1", "2", "head"])
        self.assertEqual(sorted(os.listdir(self.project)), "model.py part-0 part-1 part-2 rows table train.py".split())
