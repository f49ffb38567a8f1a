"""Work that is started in a folder of a repository, beside the same commands by hand."""

import json
import shutil
import subprocess
import sys

from node.tests.run import desk_case
from node.tests.run.desk_case import ROOT, tree

# It reads and writes above the folder in which it starts, also at a name that a node has once used.
TRAIN = "cat ../data/*.csv own > model; mkdir -p ../tmp ../log; cp model ../tmp/rows; echo 1 > ../log/first; cat model"
FILES = {"data/a.csv": "1\n", "data/b.csv": "2\n", "scripts/own": "3\n", "scripts/train.sh": TRAIN}
CALLS = """
import glob, foundations

def count(*_):
    return len(glob.glob("../data/*.csv"))

if __name__ == "__main__":
    print("call", foundations.Executor(cpus=0.1).submit(count).result())
    job = foundations.submit(command=["sh", "train.sh"], stream_job_logs=False)
    job.wait_for_deployment_to_complete(log_output=False)
    print("job", job.get_job_logs().split())
    step = {"command": "sh train.sh"}
    print("pipeline", foundations.pipelines.run({"steps": {"train": step}}, name="mapped").id)
"""


class InRepository(desk_case.DeskCase):
    def setUp(self):
        super().setUp()
        self.write(FILES)
        self.git("init", "-q")

    def git(self, *words, cwd=""):
        author = ["-c", "user.name=a", "-c", "user.email=a@example.org", "-c", "protocol.file.allow=always"]
        subprocess.run(["git", *author, *map(str, words)], cwd=self.project / cwd, check=True, capture_output=True)

    def here(self, *words, **more):
        return self.fnode(*words, cwd="scripts", **more)

    def start_of_job(self, cwd, *words, **more):
        """The folder of the job's directory in which the command starts."""
        return self.sh('echo "${PWD#$FNODE_JOB_DIR}"', *words, cwd=cwd, **more).stdout.strip()

    def test_a_run_reads_and_writes_what_the_command_by_hand_does(self):
        by_hand = shutil.copytree(self.project, self.project.with_suffix(".by-hand"))
        printed = subprocess.check_output(["sh", "train.sh"], cwd=by_hand / "scripts", text=True)
        done = self.here("run", "sh", "train.sh")
        self.assertEqual((done.stdout, tree(self.project)), (printed, tree(by_hand)))
        self.assertNotIn("warning", done.stderr)

    def test_the_top_is_that_of_the_nearest_project(self):
        self.write({".gitignore": "scratch", ".fnodeignore": "/apart", "scratch/x/a": "", "apart/x/a": ""})
        self.write({"second/fnode.toml": "", "second/src/a": ""})
        self.git("add", ".")
        self.git("commit", "-qm", "first")
        self.git("worktree", "add", branch := self.project.with_suffix(".branch"))
        self.git("submodule", "add", branch, "module")
        for cwd, start in [
            ("", ""),
            ("scratch/x", "/scratch/x"),
            ("apart/x", ""),
            ("second/src", "/src"),
            (branch / "scripts", "/scripts"),
            ("module/scripts", "/scripts"),
        ]:
            with self.subTest(cwd):
                self.assertEqual(self.start_of_job(cwd, f"--project={self.project.name}"), start)
        self.assertEqual(self.start_of_job("scripts", "."), "")
        self.assertEqual(self.start_of_job("scripts", HOME=self.project, XDG_CACHE_HOME=self.lab.base / "cache"), "")

    def test_the_paths_of_options_begin_where_the_user_stands(self):
        self.fnode("dataset", "add", "rows", "data")
        self.here("submit", "--wait", "--name=prepare", "--", "sh", "train.sh")
        script = """cat datasets/rows/a.csv ../rows/b.csv inputs/prepare/model inputs/prepare/fnode-beside/log/first
            ls . ../data; cat foundations_job_parameters.json; mkdir -p saves; echo 1 | tee saves/last made
            printf 'step,gain\\n1,0.5\\n' > gains.dat"""
        options = [
            "--dataset=rows",
            "--dataset=../rows=rows",
            "--input=prepare",
            "--files=own",
            "--files=../data/a.csv",
        ]
        options += ["--checkpoint=saves", "--writes=made", "--metrics=gains.dat", '--params={"rate": 1}']
        words = self.sh(script, *options, cwd="scripts").stdout.split()
        self.assertEqual(words[:6], ["1", "2", "1", "2", "3", "1"])
        self.assertEqual([name in words for name in ("own", "a.csv", "train.sh", "b.csv")], [True, True, False, False])
        job = json.loads(self.here("--json", "show").stdout)
        self.assertLessEqual({"--checkpoint=scripts/saves", "--writes=scripts/made"}, set(job["options"]))
        self.assertIn("gain", self.here("show").stdout.replace("gains", ""))
        made = {path for path in tree(self.project / "scripts") if "scripts/" + path not in FILES}
        self.assertEqual(made, {"saves", "saves/last", "made", "gains.dat"})
        self.write({"scripts/below/x": ""})
        self.assertEqual(self.start_of_job("scripts", "--chdir=below"), "/scripts/below")
        self.assertEqual(self.start_of_job("scripts", "--files=../data"), "/scripts")

    def test_later_commands_take_paths_from_there_too(self):
        self.here("submit", "--wait", "--name=train", "--", "sh", "train.sh")
        self.here("job", "get", "train", "model", "--to", ".")
        self.assertEqual((self.read("scripts/model"), (self.project / "tmp").exists()), ("1\n2\n3\n", False))
        self.here("model", "add", "net", "--from-job", "train", "model")
        self.assertIn("tmp/rows", self.here("job", "files", "train", "../tmp").stdout)
        self.here("job", "get", "train", "--to", ".")
        self.assertEqual(self.read("tmp/rows"), "1\n2\n3\n")
        self.write({"data/a.csv": "7\n"})
        again = self.here("job", "rerun", "train", "--fresh", "--follow", "--writes=model")
        self.assertEqual(again.stdout.split(), ["7", "2", "3"])

    def test_sweeps_pipelines_schedules_and_batch_scripts_start_there(self):
        steps = {
            "train": {"command": "sh train.sh", "writes": "model"},
            "copy": {"command": "cp model copy", "writes": "copy"},
            "named": {"command": "cp inputs/train/model named", "inputs": "train", "writes": "named"},
        }
        sweep = {"command": ["sh", "train.sh", "${x}"], "max_trials": 1, "parameters": {"x": {"values": [1]}}}
        self.write({"scripts/p.yaml": json.dumps({"steps": steps}), "scripts/s.yaml": json.dumps(sweep)})
        self.write({"batch/job.sh": "#!/bin/sh\nsh train.sh\n"})
        self.here("pipeline", "run", "p.yaml", "--wait")
        self.assertEqual({self.read(f"scripts/{name}") for name in ("model", "copy", "named")}, {"1\n2\n3\n"})
        self.here("sweep", "start", "s.yaml", "--wait")
        self.assertEqual(self.here("submit", "--follow", "--sbatch", "../batch/job.sh").stdout, "1\n2\n3\n")
        self.here("schedule", "add", "@yearly", "--name=nightly", "--", "sh", "train.sh")
        self.addCleanup(self.here, "schedule", "remove", "nightly")
        self.assertIn("1\n2\n3\n", self.here("schedule", "run", "nightly", "--follow").stdout)

    def test_the_python_package_starts_there(self):
        self.write({"scripts/calls.py": CALLS})
        variables = {"FNODE_HOME": self.lab.home("desk"), "FNODE_BIN": self.lab.program}
        variables.update(PYTHONPATH=ROOT / "node/sdk", FOUNDATIONS_COMMAND_LINE="True")
        done = self.lab.execute([sys.executable, "-B", "calls.py"], variables, cwd=self.project / "scripts")
        self.assertRegex(done.stdout, r"(?s)call 2\n.*job \['1', '2', '3'\]", done.stderr)
        self.here("pipeline", "show", "mapped", "--wait")

    def test_a_job_passes_its_whole_directory_on(self):
        nested = "$FNODE_BIN submit --cpus=0.1 --follow -- sh train.sh"
        self.assertEqual(self.sh(nested, "--cpus=0.1", cwd="scripts").stdout, "1\n2\n3\n")

    def test_an_absolute_argument_leads_into_the_copy(self):
        copy = 'cd /; cp "$1" "${2#*=}"'
        self.here("run", "sh", "-c", copy, "sh", self.project / "data/a.csv", f"--to={self.project}/scripts/out")
        self.assertEqual(self.read("scripts/out"), "1\n")

    def test_a_job_waits_for_a_node_on_which_its_links_lead_somewhere(self):
        (disk := self.project.with_suffix(".disk")).mkdir()
        (self.project / "images").symlink_to(disk)
        job = self.here("submit", "--quiet", "--", "ls", "../images/").stdout.strip()
        self.addCleanup(self.fnode, "stop", job)
        self.assertIn(f"has no {disk}", self.fnode("job", "explain", job).stdout)


class OutsideOfGit(desk_case.DeskCase):
    def test_nothing_beside_the_directory_is_dropped(self):
        self.write({"code": ""})
        names = "tmp", "given", "series"
        self.sh("; ".join(f"mkdir ../{name}; echo 1 > ../{name}/rows" for name in names) + "; touch $TMPDIR/scratch")
        self.assertEqual({it.parent.name for it in self.project.glob("fnode-beside/*/*")}, set(names))
