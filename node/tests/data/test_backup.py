"""A backup must bring back everything after all nodes are destroyed, or be refused."""

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

from node.tests.data.labs import DataCase
from testing.lab import until
from testing import tiers


TRAINING = """
echo "epoch 1"; head -c 3000000 /dev/urandom > weights.bin; ln -s weights.bin latest; seq 10000
python3 -c 'import foundations; foundations.log_param("rate", 0.1); foundations.log_metric("loss", 0.5)'
"""


class Backup(DataCase):
    def contents(self, jobs):
        """All that users can get of the jobs, the dataset and the model."""
        to, found = self.lab.base / "got", {}
        to.mkdir()
        for job in jobs:
            self.ok("job", "get", job, "--to", to / job)
            found[job] = self.ok("logs", job), self.curve(job, "loss")
        self.ok("dataset", "get", "rows@v1", "--to", to / "v1")
        self.ok("dataset", "get", "rows", "--to", to / "v2")
        self.ok("model", "get", "weights", "--to", to / "model")
        for path in to.rglob("*"):
            found[path] = os.readlink(path) if path.is_symlink() else path.is_dir() or path.read_bytes()
        shutil.rmtree(to)
        for job in jobs:
            found[job, "record"] = {
                key: self.job(job).get(key) for key in ("state", "command", "tags", "note", "params")
            }
        return found, self.lab.json("a", "project", "show", "project")["notes"]

    def destroy(self):
        for node in self.lab.nodes:
            self.lab.kill(node)
            subprocess.run(["chmod", "-R", "u+w", self.lab.home(node)], check=True)
            shutil.rmtree(self.lab.home(node))

    def test_backups_of_several_nodes_into_one_place_are_all_whole(self):
        self.start("a", "b", "c")
        place = self.lab.shared / "backup"

        def back_up(node):
            for number in range(3):
                rows = self.lab.base / f"rows-{node}"
                rows.write_text(f"{node},{number}\n" * 50_000)
                self.lab.run(node, "dataset", "add", f"rows-{node}", rows)
                self.lab.run(node, "backup", place, "--keep", "1")

        with ThreadPoolExecutor() as pool:
            list(pool.map(back_up, "abc"))
        self.assertEqual((len(list(place.glob("backups/*"))), list(place.glob("locks/*"))), (1, []))
        self.ok("restore", place, "--check")

    def test_a_backup_waits_while_another_node_has_the_place(self):
        self.start("a")
        lock = self.lab.shared / "backup/locks/0000.lock"
        lock.parent.mkdir(parents=True)
        lock.write_text("1")
        command = self.lab.command("a", "backup", lock.parent.parent)
        with subprocess.Popen(
            command, env=self.lab.environment, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
        ) as backup:
            self.assertIn("node 0000", backup.stderr.readline())
            self.assertEqual(list(lock.parent.parent.glob("backups/*")), [])
            # In the thorough run, its node has died.
            if not tiers.IS_THOROUGH:
                lock.unlink()
        self.assertEqual((backup.returncode, list(lock.parent.iterdir())), (0, []))

    def test_a_dataset_without_any_file_is_refused(self):
        self.start("a")
        (mount := self.lab.base / "data/mnt/images").mkdir(parents=True)
        self.assertIn("is a disk not mounted?", self.lab.refused("a", "dataset", "add", "images", mount.parent))
        (mount / "empty").touch()
        self.assertNotIn("warning", self.lab.call("a", "dataset", "add", "images", mount.parent).stderr)

    def test_a_cluster_is_restored_after_all_nodes_are_destroyed(self):
        self.start("a", "b", "c")
        place = self.lab.shared / "backup"
        self.write("code.py", "# code\n" * 5000)
        jobs = [self.run_job(TRAINING, "--node", node) for node in "bc"]
        self.ok("job", "note", jobs[0], "the best")
        self.ok("project", "note", "project", "a note")
        self.add("dataset", "rows", "1,2\n" * 10_000)
        self.add("model", "weights", "w" * 100_000)
        self.lab.run("b", "secret", "set", "TOKEN", input="made-up")
        first = self.lab.json("a", "backup", place)
        self.assertEqual((first["backup"]["jobs"], first["backup"]["missing"], first["backup"]["secrets"]), (2, 0, 0))
        self.assertEqual([path for path in place.rglob("*") if path.is_file() and b"made-up" in path.read_bytes()], [])

        self.add("dataset", "rows", "3,4\n" * 10_000)
        script = "if [ -e $C/step ]; then cat $C/step; else echo 7 > $C/step; touch $C/.fnode-complete; gate never; fi"
        running = self.submit(script)
        self.copied(running)
        until(lambda: self.job(running).get("checkpoint"), "a checkpoint")
        second = self.lab.json("a", "backup", place, "--secrets")
        self.assertTrue(40_000 <= second["new_bytes"] < 50_000, second)
        before = self.contents(jobs)
        self.destroy()

        self.ok("restore", place)
        self.assertIn("has a node already", self.refused("restore", place))
        self.lab.start("a", "--cpus", "4")
        self.lab.start("new", "--cpus", "4")
        self.lab.meet()
        self.assertEqual(self.contents(jobs), before)
        self.assertEqual((self.ended(running)["state"], self.lines(running)[-1]), ("completed", "7"))
        self.run_job('[ "$TOKEN" = made-up ]', "--secret", "TOKEN", "--node", "new")
        self.assertEqual(len(self.lab.json("a", "backup", place, "--keep", "1")["removed"]), 2)
        self.assertEqual([path for path in (place / "files").glob("*/*") if path.read_bytes() == b"made-up"], [])
        self.ok("restore", place, "--check")

    def test_a_damaged_or_incomplete_backup_is_refused_and_changes_nothing(self):
        self.start("a")
        self.run_job(TRAINING)
        place, home = self.lab.shared / "backup", self.lab.home("restored")
        self.ok("backup", place)
        for path in [path for path in place.rglob("*") if path.is_file()]:
            intact = path.read_bytes()
            for damaged in (None, intact[:-1], bytes([intact[0] ^ 1]) + intact[1:]):
                path.unlink() if damaged is None else path.write_bytes(damaged)
                done = subprocess.run(
                    [self.lab.program, "--home", home, "restore", place], capture_output=True, text=True, check=False
                )
                self.assertRegex(done.stderr, "^fnode: .*(is damaged|has no complete backup).*\n$", path)
                self.assertEqual((done.returncode, home.exists()), (1, False), path)
            path.write_bytes(intact)
        self.lab.run("restored", "restore", place)

    def test_a_place_keeps_what_is_not_a_backup_of_this_cluster(self):
        self.start()
        self.lab.start("a", desk=True)
        self.write("place/backups/2019-notes.json", "{}")
        self.ok("backup", "place", "--keep", "1")
        for slip in ("host:/backup", "s3:/bucket", "~/backup", "README"):
            self.assertRegex(self.refused("backup", slip), "neither a directory|is a file")
        self.destroy()
        self.lab.restart("a")
        self.assertIn("backups of another cluster", self.refused("backup", "place", "--keep", "1"))
        self.assertEqual(len(list((self.project / "place" / "backups").iterdir())), 2)

    def test_no_backup_is_made_while_the_only_copy_of_a_file_is_away(self):
        self.start("a")
        self.run_job(TRAINING)
        self.lab.start("b")
        until(lambda: self.lab.json("b", "jobs")["jobs"], "b has the log")
        self.lab.kill("a")
        self.lab.kill("b")
        subprocess.run(["chmod", "-R", "u+w", self.lab.home("b")], check=True)
        shutil.rmtree(self.lab.home("b") / "blobs")
        self.lab.restart("b")
        place = self.lab.shared / "backup"
        with self.assertRaisesRegex(Exception, "no backup was made: a cannot be reached"):
            self.lab.run("b", "backup", place)
        self.assertFalse((place / "backups").exists())
        self.assertGreater(self.incomplete("backup", place, "--skip-missing", node="b")["backup"]["missing"], 0)
