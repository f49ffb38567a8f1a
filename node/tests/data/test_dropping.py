"""Deleting outputs by pattern, and the unused copies that later jobs have. The oracle is the files on the disks."""

import os

from node.tests.training.nodes import NodesCase

TRAIN = "mkdir -p logs; for name in last best; do head -c 900000 /dev/urandom > logs/$name.ckpt; done; echo 1 > score"


class Dropping(NodesCase):
    def setUp(self):
        self.start("a", "b")
        self.ok("run", "--name", "training", "--checkpoint", "logs", "sh", "-c", TRAIN)
        self.contents = {name: (self.project / f"logs/{name}.ckpt").read_bytes() for name in ("last", "best")}
        self.ok("run", "--name", "other", "cat", "README")
        self.ok("run", "--name", "reader", "cksum", "logs/best.ckpt")

    def stored(self):
        """The checkpoints that any node has after a clean-up."""
        files = [path for node in "ab" for path in (self.lab.home(node) / "blobs").rglob("*") if path.is_file()]
        files = [path for path in files if path.stat().st_size == 900_000]
        # A clean-up spares young files.
        for path in files:
            os.utime(path, (1, 1))
        for node in "ab":
            self.lab.run(node, "gc")
        large = [path.read_bytes() for path in files if path.exists()]
        return {name for name, content in self.contents.items() if content in large}

    def got(self, node, *words):
        to = self.lab.base / f"got-{len(list(self.lab.base.iterdir()))}"
        self.lab.run(node, "job", "get", *words, "--to", to)
        return sorted(str(path.relative_to(to)) for path in to.rglob("*") if path.is_file() and path.name[0] != ".")

    def test_a_pattern_frees_its_files_and_all_else_stays_whole(self):
        self.assertIn("use --yes", self.lab.refused("a", "job", "delete", "training", "--files", "last.*"))
        self.assertIn("no output matches", self.lab.refused("a", "job", "delete", "training", "--files", "*.pt"))
        self.assertEqual(self.stored(), {"last", "best"})
        self.ok("job", "delete", "training", "--files", "last.*", "--yes")
        self.assertEqual(self.stored(), {"best"})
        self.assertEqual(self.got("b", "training"), ["logs/best.ckpt", "score"])
        self.assertEqual(self.got("b", "other", "--submitted"), ["README", "logs/best.ckpt", "score"])
        self.assertEqual(self.lab.json("a", "storage")["no_copy"]["items"], 0)
        self.assertIn("deleted", self.lab.refused("a", "job", "rerun", "training", "--resume"))
        self.ok("backup", str(self.lab.shared / "backup"))

        self.ok("job", "delete", "training", "--files", "*.ckpt", "--yes")
        self.assertEqual(self.got("b", "training"), ["score"])
        spoiled = self.lab.json("a", "retract", "--job", "training")["jobs"]
        self.assertEqual([job["name"] for job in spoiled], ["training", "reader"])

    def test_a_deleted_training_leaves_only_the_files_that_were_used(self):
        self.assertIn("MiB", self.lab.run("a", "storage", "frees", "--job", "training"))
        self.ok("job", "delete", "training")
        self.assertEqual(self.stored(), {"best"})
        for name in "other", "reader":
            self.lab.run("b", "wait", self.lab.json("b", "job", "rerun", name)["id"])
