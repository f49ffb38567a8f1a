"""`fnode run` beside its terminal, its shell and the edge of its directory."""

import json
import mmap
import os
import shutil
import signal
import subprocess
import unittest

from node.tests.run import desk_case


class Anywhere:
    def test_ctrl_c_stops_the_job_and_brings_its_files(self):
        saves = "except KeyboardInterrupt: open('model', 'w').write('saved')"
        self.write({"train.py": f"import time\ntry: print('waits', flush=True); time.sleep(999)\n{saves}"})
        self.addCleanup(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        process = self.begin("exec python3 train.py")
        process.send_signal(signal.SIGINT)
        messages = process.communicate()[1]
        self.assertEqual((process.returncode, self.read("model")), (130, "saved"), messages)
        self.assertIn(b"stopped by", messages)

    def test_a_second_write_to_a_mapped_page_reaches_the_job(self):
        self.write({"table": "0000"})
        with open(self.project / "table", "r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
            for text in (b"1111", b"2222", b"3333"):
                mapped[:] = text
                self.assertEqual(self.fnode("run", "cat", "table").stdout, text.decode())

    def test_large_outputs_arrive_whole_although_they_leave_before_the_last_is_stored(self):
        self.write({"code": ""})
        script = "for n in 1 2 3 4; do head -c 5000000 /dev/urandom > part$n; done; cksum part*"
        sums = self.fnode("run", "sh", "-c", script).stdout
        self.assertEqual(subprocess.check_output("cksum part*", shell=True, cwd=self.project, text=True), sums)

    def test_the_job_outlives_the_command_and_is_the_newest_one(self):
        self.write({"code": "sent", "old": ""})
        self.begin(f"{self.waits}; echo done | tee model; rm old").kill()
        self.write({"code": "edited"})
        self.flag.touch()
        self.assertEqual(self.fnode("logs", "--follow").stdout, "waits\ndone\n")
        self.fnode("job", "get", "--to", ".")
        self.assertEqual({it: self.read(it) for it in os.listdir(self.project)}, {"code": "edited", "model": "done\n"})

    def test_a_fetch_writes_neither_into_git_nor_through_links_and_keeps_ignored_files(self):
        self.write({".git/config": "mine", ".fnodeignore": "/out\n/model\n", "model": "earlier"})
        (outside := self.project.with_suffix(".outside")).mkdir()
        (self.project / "out").symlink_to(outside)
        self.sh("mkdir out .git; echo job | tee out/file .git/config model")
        self.assertEqual((os.listdir(outside), self.read(".git/config"), self.read("model")), ([], "mine", "job\n"))
        kept = [
            it.read_text() for pattern in ("out.fnode-*/file", "model.before-*") for it in self.project.glob(pattern)
        ]
        self.assertEqual(kept, ["job\n", "earlier"])

    def test_a_job_starts_in_a_subdirectory(self):
        self.write({"code/own": "1", "datasets/x": "2"})
        self.sh("cat own ../datasets/x > ../both", "..", cwd="code")
        self.assertEqual(self.sh("cat ../both own", "--chdir", "code").stdout, "121")
        self.assertIn("cdoe", self.sh("true", "--chdir", "cdoe", code=1 if self.is_laptop else 2).stderr)

    def test_files_beside_the_directory_are_kept(self):
        self.write({"code": ""})
        names = "outputs", "artifacts", "bin"
        done = self.sh("; ".join(f"mkdir -p ../{name}; echo 1 > ../{name}/model" for name in names))
        for name in names:
            self.assertEqual((done.stdout, self.read(f"fnode-beside/{name}/model")), ("", "1\n"))
            self.assertIn(f"../{name}", done.stderr)

    def test_the_job_has_the_umask(self):
        self.write({"code": ""})
        self.addCleanup(os.umask, os.umask(0o007))
        self.assertEqual(self.sh("umask; touch new").stdout, "0007\n")
        self.assertEqual((self.project / "new").stat().st_mode & 0o777, 0o660)

    @unittest.skipUnless(shutil.which("make"), "it needs make")
    def test_make_builds_what_it_would_build_by_hand(self):
        self.write({"Makefile": "all: a z\n%: %.in\n\tcp $< $@\n", "a": "old", "a.in": "new", "z": "", "z.in": ""})
        for seconds, name in enumerate(["z.in", "z", "a", "a.in"]):
            os.utime(self.project / name, (seconds, seconds))
        self.assertEqual(self.fnode("run", "--", "make").stdout, "cp a.in a\n")
        self.assertEqual(subprocess.call(["make", "-q"], cwd=self.project), 0)

    def test_git_comes_along_on_request(self):
        self.write({"code": ""})
        script = "git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm first; git rev-parse HEAD"
        commit = subprocess.check_output(script, shell=True, cwd=self.project, text=True)
        self.assertIn("--git", self.sh("git rev-parse HEAD", code=128).stderr)
        os.utime(self.project / "code", (1, 1))
        self.assertEqual(self.sh("git rev-parse HEAD; git status --short", "--git").stdout, commit)

    def test_a_fetched_folder_is_not_sent(self):
        self.write({"code": ""})
        self.sh("touch model")
        self.fnode("job", "get")
        self.assertEqual((len(os.listdir(self.project)), self.sh("ls").stdout), (3, "code\nmodel\n"))


class OnLaptop(Anywhere, desk_case.DeskCase):
    is_laptop = True


TRAINING = """
import os, sys, foundations
is_first = not os.path.exists("last.pt")
for step in range(7 if "--resume" in sys.argv else 0, 7 if is_first else 10):
    foundations.log_metric("loss", 1 / (step + 1), step=step)
    print(step, end="")
with open("last.pt", "w") as file:
    file.write(str(step))
print()
sys.exit(is_first)
"""


class WithNode(Anywhere, desk_case.DeskCase):
    def test_a_dataset_lies_beside_the_project(self):
        self.write({"shapes/labels": "disc", "code/train": ""})
        self.fnode("dataset", "add", "default/shapes", "shapes")
        done = self.sh("cat ../datasets/shapes/labels", "--dataset", "../datasets/shapes=shapes", cwd="code")
        self.assertEqual((done.stdout, os.listdir(self.project / "code")), ("disc", ["train"]))

    def test_a_checkpoint_that_may_be_a_file_and_a_missing_neighbour_get_hints(self):
        self.write({"code": ""})
        said = self.sh("cat ../data/rows", "--checkpoint", "state.chk", code=1, LANG="C").stderr
        self.assertRegex(said, r"state.chk is taken for a directory(.|\n)*fnode run \.\. ")

    def test_a_submitted_job_keeps_its_artifacts_although_it_logs_nothing(self):
        self.write({"code": ""})
        self.fnode("submit", "--wait", "--", "sh", "-c", "mkdir -p ../artifacts; seq 9 > ../artifacts/model")
        stored = (path.read_bytes() for path in self.lab.home("far").glob("blobs/**/*") if path.is_file())
        self.assertIn(subprocess.check_output(["seq", "9"]), b"".join(stored))

    def test_fetching_a_path_keeps_edits(self):
        self.write({"src/code": "sent"})
        self.sh("touch src/model", "--name", "paths")
        self.write({"src/code": "edited"})
        for path in ".", "src", "src/code":
            self.fnode("job", "get", "paths", path, "--whole", "--to", ".")
            self.assertEqual(self.read("src/code"), "edited")

    def test_a_restored_attempt_gets_its_arguments_or_is_said_to_begin_again(self):
        self.write({"train.py": TRAINING})
        for options, steps in ([], "0123456789"), (["--resume-args", "--resume last.pt"], "789"):
            done = self.fnode("run", "--checkpoint", "last.pt", "--retries", "1", *options, "--", "python3", "train.py")
            job = json.loads(self.fnode("--json", "job", "show").stdout)
            self.assertEqual(done.stdout.split()[-1], steps)
            self.assertEqual(["--resume-args" in it for it in (done.stderr, job.get("warning", ""))], [not options] * 2)
            (self.project / "last.pt").unlink()

    def test_a_job_without_checkpoints_continues_from_its_outputs(self):
        self.write({"train.py": TRAINING})
        self.fnode("run", "--name", "short", "--", "python3", "train.py", code=1)
        self.assertIn("\n789\n", self.fnode("job", "rerun", "short", "--resume", "--follow", "--", "--resume").stdout)
        self.fnode("job", "get", "--to", ".")
        self.assertEqual(self.read("last.pt"), "9")
