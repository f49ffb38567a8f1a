"""Parts of a backup come back without a node, and what is lacking has a name."""

import getpass
import http.client
import json
import os
import socket

from node.tests.data.labs import DataCase
from testing.lab import Failed

TRAINING = """
echo trained; head -c 100001 /dev/urandom > weights.bin; cp weights.bin copy; chmod +x copy; ln -s weights.bin latest
mkdir empty; touch nothing $'odd\\xff'; python3 -c 'import foundations; foundations.log_metric("loss", 0.5)'
"""


def tree(root):
    def read(path):
        return os.readlink(path) if path.is_symlink() else path.is_dir() or (path.read_bytes(), path.stat().st_mode)

    return {str(path.relative_to(root)): read(path) for path in root.rglob("*")}


class Restore(DataCase):
    def setUp(self):
        self.start("a")
        self.place, self.count = self.lab.shared / "backup", 0

    def take(self, *argv):
        self.count += 1
        to = self.lab.base / f"taken-{self.count}"
        self.lab.run("none", "restore", self.place, *argv, "--to", to)
        self.assertFalse(self.lab.home("none").exists())
        return to

    def mlflow(self, method, path, body):
        connection = http.client.HTTPConnection("localhost")
        with socket.socket(socket.AF_UNIX) as connection.sock:
            connection.sock.connect(str(self.lab.home("a") / "run" / "api.sock"))
            connection.request(method, f"/api/2.0/mlflow{path}", json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            answer = json.load(response)
        self.assertEqual(response.status, 200, answer)
        return answer

    def test_a_job_comes_out_without_a_node(self):
        older = self.run_job("seq 10000", "--name", "train")
        job = self.run_job(TRAINING, "--name", "train")
        self.run_job("echo x > out", "--name", "seeds", "--array", "1-2")
        self.run_job(
            "[ -e $C/step ] || { touch $C/step $C/.fnode-complete first; exit 1; }", "--name", "twice", "--retries", "1"
        )
        outputs = tree(self.get(job))
        self.ok("backup", self.place)
        self.lab.kill("a")

        got = self.take("--job", "train")
        self.assertEqual(tree(got / "outputs"), outputs)
        self.assertEqual(((got / "log.txt").read_text(), (got / "code/README").read_text()), ("trained\n", "a project"))
        record = json.loads((got / "job.json").read_text())
        self.assertEqual((record["job"], record["node"], record["metrics"]["loss"]), (job, "a", 0.5))
        self.assertEqual(len((self.take("--job", older[:20]) / "log.txt").read_text().split()), 10000)
        self.assertLessEqual({"code", "1/outputs/out", "2/outputs/out"}, set(tree(self.take("--job", "seeds"))))
        self.assertIn("outputs/out", tree(self.take("--job", "seeds/2")))
        self.assertEqual(len(list(self.take("--job", "twice").glob("attempts/*/outputs/first"))), 1)
        for wrong, expected in (("trian", "twice, seeds, train"), ("seeds/3", "has no job"), ("01", "several ids")):
            self.assertIn(expected, self.refused("restore", self.place, "--job", wrong, "--to", "new"))
        self.assertIn("already exists", self.refused("restore", self.place, "--job", job, "--to", got))
        for wrong in (["--job", job], ["--to", "new"], ["--job", job, "--model", "net", "--to", "new"]):
            self.assertEqual(self.fnode("restore", self.place, *wrong).returncode, 2)
        self.assertEqual(os.listdir(self.project), ["README"])

    def test_versions_and_models_of_mlflow_come_out_without_a_node(self):
        for kind, name, text in (("dataset", "rows", "1"), ("dataset", "rows", "2"), ("model", "net", "3")):
            self.add(kind, name, text)
        run = self.mlflow("POST", "/runs/create", {"experiment_id": "0"})["run"]["info"]["run_id"]
        logged = self.mlflow("POST", "/logged-models", {"experiment_id": "0", "name": "logged", "source_run_id": run})
        logged = logged["model"]["info"]["model_id"]
        self.mlflow("PUT", f"-artifacts/artifacts/0/{run}/artifacts/model/MLmodel", 4)
        self.mlflow("PUT", f"-artifacts/artifacts/0/models/{logged}/artifacts/MLmodel", 5)
        self.mlflow("POST", "/registered-models/create", {"name": "my net"})
        for source in (f"runs:/{run}/model", f"models:/{logged}"):
            self.mlflow("POST", "/model-versions/create", {"name": "my net", "source": source})
        self.mlflow("POST", "/registered-models/alias", {"name": "my net", "alias": "best", "version": "1"})
        self.ok("backup", self.place)
        self.lab.kill("a")

        for flag, references, path, text in (
            ("--dataset", ["rows@v1"], "rows.txt", "1"),
            ("--dataset", ["rows"], "rows.txt", "2"),
            ("--model", ["net"], "net.txt", "3"),
            ("--model", ["models:/my net/1", "my net@best", "my net@mlflow-1", f"runs:/{run}/model"], "MLmodel", "4"),
            ("--model", ["my net", "my net@v2", f"models:/{logged}"], "MLmodel", "5"),
        ):
            for reference in references:
                self.assertEqual({it.name: it.read_text() for it in self.take(flag, reference).iterdir()}, {path: text})
        for wrong, expected in (
            ("other", "project/net, default/my net"),
            ("net@v2", "net@v1"),
            ("my net@3", "version=3"),
        ):
            self.assertIn(expected, self.refused("restore", self.place, "--model", wrong, "--to", "new"))

    def test_all_that_is_intact_comes_back_and_the_rest_is_listed(self):
        job = self.run_job(TRAINING, "--name", "train")
        self.add("dataset", "rows", "r" * 50_001)
        self.add("model", "net", "w" * 60_001)
        self.lab.run("a", "secret", "set", "TOKEN", input="s" * 1001)
        self.ok("backup", self.place, "--secrets")
        self.lab.kill("a")
        self.flip(self.place, 100_001)
        self.flip(self.place, 1001)
        self.flip(self.place, 50_001).unlink()
        of_job = [f"job train ({job}): outputs/{name}" for name in ("copy", "weights.bin")]

        self.take("--model", "net")
        self.assertIn("--skip-missing", self.refused("restore", self.place, "--job", job, "--to", "got"))
        self.assertEqual(
            self.incomplete("restore", self.place, "--job", job, "--to", "got", "--skip-missing")["affected"], of_job
        )
        self.assertEqual(sorted(tree(self.project / "got/outputs")), ["empty", "latest", "nothing", "odd\udcff"])
        for options in (["--check"], []):
            found = self.incomplete("restore", self.place, "--skip-missing", *options, node="new")
            self.assertEqual(
                (found["affected"], len(found["damaged"])),
                (["dataset project/rows@v1: rows.txt", *of_job, f"secret TOKEN@{getpass.getuser()}"], 3),
            )
        self.lab.start("new", join=False)
        self.lab.run("new", "model", "get", "project/net", "--to", self.lab.base / "net")

    def test_a_backup_takes_a_good_copy_or_says_that_there_is_none(self):
        self.lab.start("b")
        self.lab.meet()
        sizes = {"large": 9_000_001, "small": 50_001}
        for name, size in sizes.items():
            self.add("dataset", name, "x" * size)
            self.flip(self.lab.home("a") / "blobs", size)
        self.ok("backup", self.place)
        self.ok("restore", self.place, "--check")

        for name, size in sizes.items():
            self.add("model", name, "x" * (size + 1))
            for node in "ab":
                self.flip(self.lab.home(node) / "blobs", size + 1)
        self.add("model", "truncated", "x" * 3_000_001)
        for node in "ab":
            self.flip(self.lab.home(node) / "blobs", 3_000_001, cut_to=2_000_000)
        lacking = [f"model project/{name}@v1: {name}.txt" for name in (*sizes, "truncated")]
        self.assertEqual(self.incomplete("backup", self.place)["backup"]["affected"], lacking)
        self.assertEqual(
            {it.stat().st_size for it in self.place.rglob("*") if it.stat().st_size > 50_000}, set(sizes.values())
        )
        self.assertEqual(self.incomplete("restore", self.place, node="new")["affected"], lacking)

    def test_a_job_waits_until_the_machine_that_it_names_has_joined_again(self):
        self.lab.start("b")
        self.lab.meet()
        self.lab.run("b", "node", "drain", "b")
        job = self.lab.json("a", "submit", "--no-bundle", "--node", "b", "--", "true")["id"]
        self.ok("backup", self.place, "--secrets")
        self.lab.stop("b")
        self.lab.run("new", "restore", self.place)
        self.lab.start("new", join=False)
        self.lab.run("new", "submit", "--no-bundle", "--wait", "--", "true")
        with self.assertRaisesRegex(Failed, 'another cluster with the name "a"'):
            self.lab.restart("b", ticket=self.lab.ticket("new"))
        self.assertEqual(self.lab.json("new", "job", "show", job)["state"], "queued")
        self.lab.start("b-again", "--name", "b", ticket=self.lab.ticket("new"))
        self.lab.run("new", "wait", job)

    def test_schedules_and_pools_are_listed_and_can_be_paused(self):
        for name in ("yearly", "resting"):
            self.ok("schedule", "add", "@yearly", "--name", name, "--no-bundle", "--", "true")
        self.ok("schedule", "pause", "resting")
        self.ok(
            "pool",
            "add",
            "cloud",
            "--time",
            "1h",
            "--max-nodes",
            "1",
            "--start",
            "true",
            "--list",
            "true",
            "--stop",
            "true",
        )
        self.ok("backup", self.place, "--secrets")
        self.assertRegex(self.ok("restore", self.place, "--check"), "schedules fire.*\n  yearly\n.*pools.*\n  cloud\n")
        for state, options in (("active", []), ("paused", ["--paused"])):
            found = self.lab.json(state, "restore", self.place, *options)
            self.assertEqual(
                (found["schedules"], found["pools"], found["paused"]), (["yearly"], ["cloud"], bool(options))
            )
            self.lab.start(state, join=False)
            states = {
                it["name"]: it["state"]
                for noun in ("schedule", "pool")
                for it in self.lab.json(state, noun, "list")[f"{noun}s"]
            }
            self.assertEqual(states, {"yearly": state, "resting": "paused", "cloud": state})
        self.lab.run("paused", "schedule", "resume", "yearly")
        self.lab.run("paused", "pool", "remove", "cloud", "--force")
