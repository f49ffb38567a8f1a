"""Which files are private, what a job gets of them, and what a colleague can still do. `test_markers.py` looks for leaks."""

import json
import shutil
import sys
import unittest

from testing.lab import ROOT, Lab, files_below, files_with, until


class PrivateFiles(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self)
        self.archive = self.lab.shared / "archive"
        self.lab.start("a", "--cpus", "4", config=f'page = "127.0.0.1:0"\narchive = "file://{self.archive}"\n')
        self.ada, self.bob = self.lab.colleague("ada", "a"), self.lab.colleague("bob", "a")
        self.ada.write("vision/.gitignore", ".env\ndata/\n")
        self.ada.write("vision/.env", "KEY=of-ada\n").chmod(0o600)
        self.ada.write("vision/data/rows.csv", "1,2\n")
        self.ada.write("vision/train.sh", "cat .env data/rows.csv | wc -l >count\n")
        self.project = self.ada.home / "vision"

    def submit(self, person, *words):
        return person.json("submit", "vision", "--wait", *words)["id"]

    def train(self, person, *options):
        return self.submit(person, *options, "--", "sh", "train.sh")

    def listed(self, person, job):
        return sorted(file["path"] for file in person.json("job", "files", job)["files"])

    def test_each_job_gets_the_modes_of_its_own_submission(self):
        show = ["--", "sh", "-c", "stat -c %a .env data data/rows.csv train.sh; ls -A"]
        names = [".env", ".gitignore", "data", "train.sh"]
        # The later jobs get the directory of an earlier one.
        for of_file, of_directory in ("600", "700"), ("600", "700"), ("644", "755"), ("400", "750"), ("644", "755"):
            (self.project / ".env").chmod(int(of_file, 8))
            (self.project / "data").chmod(int(of_directory, 8))
            job = self.submit(self.ada, *show)
            self.assertEqual(self.ada.run("logs", job).split(), [of_file, of_directory, "644", "644", *names])
            self.assertIsNone(self.ada.json("job", "show", job).get("outputs"))
            self.ada.run("job", "get", job, "--whole", "--to", job)
            self.assertEqual((self.ada.home / job / ".env").stat().st_mode & 0o777, int(of_file, 8))

    def test_a_workspace_keeps_the_modes_through_its_saves(self):
        self.ada.run(
            "workspace", "start", "notes", "vision", "--tool", "web=exec python3 -m http.server -b 127.0.0.1 $PORT"
        )
        self.ada.run("workspace", "stop", "notes")
        self.ada.run("workspace", "get", "notes", "--to", "saved")
        self.assertEqual((self.ada.home / "saved/.env").stat().st_mode & 0o777, 0o600)
        self.assertFalse((self.ada.home / "saved/.fnode.private").exists())
        self.assertIn("only ada", self.bob.refused("workspace", "get", "notes", "--to", "saved"))

    def test_shared_and_tracked_files_are_open_and_a_closed_home_changes_nothing(self):
        self.ada.home.chmod(0o700)
        self.project.chmod(0o700)
        self.assertEqual(self.listed(self.bob, self.train(self.ada)), [".gitignore", "count", "train.sh"])
        self.ada.write("vision/data/README", "about the rows")
        for words in ["init", "-q"], ["add", "--force", "data/README"]:
            self.lab.execute(["git", *words], cwd=self.project)
        self.assertEqual(
            self.listed(self.bob, self.train(self.ada)), [".gitignore", "count", "data/README", "train.sh"]
        )
        self.ada.write("vision/fnode.toml", 'shared = ["*", "!.env"]\n')
        (self.project / "train.sh").chmod(0o600)
        listed = self.listed(self.bob, self.train(self.ada))
        self.assertEqual(listed, [".gitignore", "count", "data/README", "data/rows.csv", "fnode.toml", "train.sh"])

    def test_a_laptop_sends_the_same_bundle_as_the_program(self):
        self.ada.write("vision/.gitignore", ".env\ndata/\n*.py[cod]\n/logs/*.log\n!keep.log\n")
        self.ada.write("vision/fnode.toml", 'shared = ["*.csv", "!keys/"]\n')
        for name in "data/README data/raw/é.bin keys/a.csv logs/a.log logs/keep.log src/a.pyo src/logs/b.log".split():
            self.ada.write(f"vision/{name}", name)
        (self.project / "keys").chmod(0o700)
        (self.project / "data/raw/é.bin").chmod(0o444)
        (self.project / "data/empty").mkdir()
        for words in ["init", "-q"], ["add", "--force", "data/README"]:
            self.lab.execute(["git", *words], cwd=self.project)
        made = self.lab.call("a", "token", "create", "laptop")
        *_, url, _, fingerprint = made.stderr.split()
        login = {"FNODE_URL": url, "FNODE_FINGERPRINT": fingerprint, "FNODE_TOKEN": made.stdout.strip()}
        variables = {"HOME": self.ada.home, "PYTHONPATH": ROOT / "node/sdk", **login}
        command = [sys.executable, "-Bm", "foundations._laptop", "--json", "submit", "--", "true"]
        sent = self.lab.execute(command, variables, cwd=self.project)
        self.assertEqual(sent.returncode, 0, sent.stderr)
        jobs = json.loads(sent.stdout)["id"], self.train(self.ada)
        of_laptop, of_program = (self.ada.json("job", "show", job)["bundle"] for job in jobs)
        self.assertEqual(of_laptop, of_program)
        opened = "data/README data/rows.csv fnode.toml logs/keep.log src/logs/b.log train.sh"
        self.assertEqual(self.listed(self.bob, jobs[1]), [".gitignore", "count", *opened.split()])

    def test_a_colleague_reruns_with_own_files_or_with_shared_ones(self):
        job = self.train(self.ada)
        self.assertRegex(self.bob.refused("job", "rerun", job), "private files.*--fresh DIR.*shared in fnode.toml")
        self.bob.run("job", "get", job, "--submitted", "--to", "vision")
        self.bob.write("vision/.env", "KEY=of-bob\n")
        rerun = self.bob.json("job", "rerun", job, "--fresh", "vision", "--", "cat", ".env")["id"]
        self.bob.run("wait", rerun)
        self.assertEqual(self.bob.run("logs", rerun), "KEY=of-bob\n")
        self.ada.write("vision/fnode.toml", 'shared = [".env", "data/"]\n')
        self.bob.run("job", "rerun", self.train(self.ada), "--wait")

    def test_a_colleague_with_equal_files_gets_the_cached_result(self):
        self.ada.write("vision/train.sh", "ls -A >/dev/null; cat .env data/* | wc -l >count\n")
        job = self.train(self.ada, "--cache")
        shutil.copytree(self.project, self.bob.home / "vision")
        (self.bob.home / "vision/.env").chmod(0o644)
        self.assertIn(job, self.bob.run("job", "show", self.train(self.bob, "--cache"), "--json"))
        self.bob.write("vision/.env", "KEY=of-bob\n")
        self.assertIn("a private file differs", self.bob.run("job", "show", self.train(self.bob, "--cache"), "--json"))

    def test_a_file_that_the_job_touches_or_a_hidden_one_that_it_edits_stays_private(self):
        job = self.submit(self.ada, "--", "sh", "-c", "touch data/rows.csv; echo A=1 >>.env; echo 3 >data/new.csv")
        self.assertEqual(self.listed(self.bob, job), [".gitignore", "data/new.csv", "train.sh"])
        self.ada.run("job", "get", job, "--to", "got")
        self.assertEqual((self.ada.home / "got/.env").read_text(), "KEY=of-ada\nA=1\n")
        later = self.bob.run("submit", "--no-bundle", "--input", job, "--follow", "--", "find", "-L", ".", "-type", "f")
        self.assertRegex(later, r"^\S*/data/new.csv\n$")

    def test_an_edited_file_stays_private_and_a_replaced_one_is_a_result(self):
        self.ada.write("vision/data/settings.yaml", "key: of-ada\nruns: 1\n")
        self.ada.write("vision/data/model", "trained by hand\n")
        script = "sed -i s/1/2/ data/settings.yaml; echo more >>data/rows.csv; echo by a job >data/model"
        for options in [], ["--cache"]:
            job = self.submit(self.ada, *options, "--", "sh", "-c", script)
            self.assertEqual(self.listed(self.bob, job), [".gitignore", "data/model", "train.sh"])
            self.assertIn("data/settings.yaml", self.listed(self.ada, job))
        shutil.copytree(self.project, self.bob.home / "vision")
        hit = self.submit(self.bob, "--cache", "--", "sh", "-c", script)
        self.assertIn(job, self.bob.run("job", "show", hit, "--json"))
        self.bob.run("job", "get", hit, "--to", "got")
        self.assertEqual((self.bob.home / "got/data/settings.yaml").read_text(), "key: of-ada\nruns: 2\n")

    def test_a_file_that_only_jobs_have_written_stays_a_result(self):
        for _ in range(3):
            self.ada.run(
                "run", "vision", "--name", "adds", "--", "sh", "-c", "echo row | tee -a data/log data/rows.csv"
            )
            job = self.ada.json("job", "show", "adds")["id"]
            self.assertEqual(self.listed(self.bob, job), [".gitignore", "data/log", "train.sh"])

    def test_work_that_a_job_submits_keeps_its_private_files(self):
        self.ada.write("vision/src/.env", "KEY=of-ada\n")
        self.ada.write("vision/src/main.sh", "")
        (self.project / "src/rows").symlink_to("../data/rows.csv")
        self.submit(self.ada, "--cpus=0.1", "--", "sh", "-c", "$FNODE_BIN submit src --name child --wait -- true")
        self.assertEqual(self.listed(self.bob, self.ada.json("job", "show", "child")["id"]), ["main.sh"])

    def test_a_file_that_a_link_brings_in_is_private(self):
        self.ada.write(".kaggle/kaggle.json", "a key").parent.chmod(0o700)
        self.ada.write("other/.gitignore", "key\n")
        for target in ".kaggle/kaggle.json", "other/key", "other/notes":
            (self.project / target.partition("/")[2]).symlink_to("../" + target)
            self.ada.write(target, "some text")
        self.assertEqual(self.listed(self.bob, self.train(self.ada)), [".gitignore", "count", "train.sh"])

    def test_a_pattern_with_an_exclamation_mark_wins_in_any_order(self):
        self.ada.write("vision/fnode.toml", 'shared = ["!.env", "!*.sh", "*"]\n')
        expected = [".gitignore", "count", "data/rows.csv", "fnode.toml"]
        self.assertEqual(self.listed(self.bob, self.train(self.ada)), expected)

    def test_the_project_file_marks_the_top_outside_of_git(self):
        self.ada.write("vision/fnode.toml", 'project = "vision"\n')
        self.ada.write("vision/src/.env", "KEY=of-ada\n")
        self.ada.write("vision/src/main.sh", "")
        job = self.ada.json("submit", "vision/src", "--wait", "--", "true")
        self.assertEqual(self.listed(self.bob, job["id"]), ["main.sh"])
        self.assertIn("belongs to the project vision", self.ada.refused("dataset", "add", "rows", "vision/data"))

    def test_the_hidden_files_of_a_home_are_private(self):
        self.ada.write(".bashrc", "export KEY=of-ada")
        job = self.ada.json("submit", "--wait", "--", "true")["id"]
        self.assertEqual(self.listed(self.bob, job), ["vision/.gitignore", "vision/train.sh"])

    def test_the_backup_of_a_replaced_file_is_not_sent(self):
        self.ada.write("vision/.fnodeignore", ".env\n")
        self.ada.run("run", "--", "sh", "-c", "echo KEY=example >.env", cwd="vision")
        self.assertEqual(len(list(self.project.glob(".env.before-*"))), 1)
        self.assertNotIn("before", self.ada.run("run", "ls", "-A", cwd="vision"))

    def test_bytes_that_are_public_elsewhere_stay_public(self):
        made = self.submit(self.ada, "--", "sh", "-c", "echo weights >model.pt")
        self.ada.write("vision/data/model.pt", "weights\n")
        self.ada.run("dataset", "add", "rows", "data", cwd="vision")
        self.train(self.ada)
        self.bob.run("job", "get", made, "--to", "got")
        self.bob.run("dataset", "get", "vision/rows", "--to", "rows")
        self.assertEqual(
            [(self.bob.home / it).read_text() for it in ("got/model.pt", "rows/rows.csv")], ["weights\n", "1,2\n"]
        )
        self.bob.write("vision/rows.csv", "1,2\n")
        job = self.submit(self.bob, "--", "cat", "rows.csv")
        # The node forgets what Bob has sent.
        self.lab.stop("a")
        self.lab.restart("a")
        self.bob.run("job", "rerun", job, "--wait")

    def test_an_archive_gets_no_private_file_of_a_checkpoint_directory(self):
        self.ada.write("vision/data/start.pt", "only for ada\n")
        job = self.submit(self.ada, "--checkpoint", "data", "--", "sh", "-c", "echo trained >data/last.pt")
        until(lambda: any(file.name == "job.json" for file in files_below(self.archive)), f"the archive of {job}")
        self.assertEqual([file.name for file in files_with(self.archive, b"trained\n")], ["last.pt"])
        self.assertEqual(files_with(self.archive, b"only for ada"), [])
