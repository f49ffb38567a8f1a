"""Results stay on enough disks, and `fnode storage` says so. Each file has a size of its own, by which tests find it."""

import http.server
import json
import os
import pty
import queue
import shutil
import subprocess
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from node.tests.data.labs import DataCase
from node.tests.training.nodes import PATIENCE_S
from testing.lab import until
from testing.stored_blobs import stored_blobs


class StorageCase(DataCase):
    def join(self, node, config="", **more):
        self.lab.start(node, "--cpus", "4", "--gpus", "0", config=config, **more)
        until(lambda: self.node(node).get("has_reported"), f"{node} reports")

    def report(self, *argv):
        done = self.fnode("--json", "storage", *argv)
        self.assertTrue(done.stdout, done.stderr)
        report = json.loads(done.stdout)
        self.assertEqual(done.returncode, int(bool(report["risks"])))
        return report

    def node(self, name):
        return next((node for node in self.report()["nodes"] if node["name"] == name), {})

    def risks(self):
        return sorted(risk["kind"] for risk in self.report()["risks"])

    def safe(self):
        return until(lambda: not (report := self.report())["risks"] and report, "no risk")

    def train(self, size, node="a", *options):
        return self.run_job(f"head -c {size} /dev/urandom > model.bin", "--node", node, *options)

    def blobs(self, node):
        return list(self.lab.home(node).glob("blobs/blobs/*/*"))

    def stored(self, node, size):
        command = ["find", self.lab.home(node) / "blobs" / "blobs", "-type", "f", "-size", f"{size}c"]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.split()

    def holders(self, size):
        running = (node for node in self.lab.nodes if node not in self.lab.down)
        return [node for node in running if any(it.size == size for it in stored_blobs(self.lab.home(node)).values())]

    def flip(self, path, at=20):
        """Changes a bit as a disk does, without a new time."""
        before = os.stat(path)
        os.chmod(path, 0o600)
        with open(path, "r+b") as file:
            byte = file.read(at + 1)[-1]
            file.seek(at)
            file.write(bytes([byte ^ 1]))
        os.chmod(path, before.st_mode)
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))

    def age(self, node):
        """The clean-up spares files of the last ten minutes."""
        command = ["touch", "-c", "-d", "2 hours ago", *self.blobs(node)]
        subprocess.run(command, capture_output=True, check=False)

    def gc(self, node, *options):
        self.age(node)
        return self.lab.json(node, "gc", *options)

    def lose(self, node):
        self.lab.kill(node)
        until(lambda: self.node(node)["is_away"], f"{node} is away")


class Copies(StorageCase):
    def test_a_job_counts_its_copies_although_its_log_and_outputs_are_on_different_nodes(self):
        self.start("a")
        self.join("b")
        job = self.run_job("head -c 70001 /dev/urandom > model.bin; seq 100000", "--node", "a")
        until(lambda: self.lab.json("a", "job", "show", job).get("held_by") == ["a", "b"])
        self.join("c")
        log = max(self.blobs("b"), key=lambda blob: blob.stat().st_size)
        os.renames(log, self.lab.home("c") / log.relative_to(self.lab.home("b")))
        self.assertEqual((self.holders(70001), len(self.lab.json("a", "job", "show", job)["held_by"])), (["a", "b"], 2))

    def test_every_kind_of_file_outlasts_the_machines_that_had_it(self):
        self.start()
        self.lab.start("first", "--cpus", "4", "--gpus", "0")
        self.write("code.txt", "c" * 20_001)
        tried = self.lab.shared / "tried"
        script = f"""if mkdir {tried} 2> /dev/null; then head -c 30002 /dev/urandom > out; exit 1; fi
            head -c 40003 /dev/urandom > out; head -c 50004 /dev/urandom > $FNODE_CHECKPOINT_DIR/state; yes | head -c 60006"""
        self.lab.run("first", "submit", "--retries", "1", "--wait", "--", "sh", "-c", script, cwd=self.project)
        (self.lab.base / "rows").write_bytes(os.urandom(2_000_007))
        self.lab.run("first", "dataset", "add", "default/rows", self.lab.base / "rows")
        self.lab.run("first", "secret", "set", "TOKEN", input="PASSPHRASE7")
        self.join("a")
        self.join("b")
        self.assertIn("enough copies", self.ok("node", "remove", "first", "--yes", "--keep-jobs"))
        self.lab.kill("first")
        self.lab.nodes.remove("first")
        sizes = [20_001, 30_002, 40_003, 50_004, 60_006, 2_000_007]
        self.assertEqual([self.holders(size) for size in sizes], [["a", "b"]] * len(sizes))

        self.lose("b")
        removed = self.ok("node", "remove", "b", "--yes")
        self.assertTrue("dataset default/rows@v1" in removed and "secret TOKEN" in removed, removed)
        self.join("c")
        self.safe()
        self.assertEqual([self.holders(size) for size in sizes], [["a", "c"]] * len(sizes))
        self.run_job("test ${#TOKEN} = 11", "--secret", "TOKEN", "--node", "c")
        self.ok("secret", "remove", "TOKEN")
        until(lambda: not self.found("PASSPHRASE7", "a", "c"), "no copy of the secret")

    def test_a_reboot_and_a_new_node_cause_no_copies_but_a_third_copy_can_be_asked_for(self):
        self.start("a", "b")
        self.train(100_001)
        self.safe()
        self.join("c")
        self.lose("b")
        self.assertEqual([repair["state"] for repair in self.report()["repairs"]], ["node_may_return"])
        self.assertIn("only one copy", self.ok("status"))
        self.lab.restart("b")
        self.safe()
        self.assertEqual(self.holders(100_001), ["a", "b"])
        self.join("d", "copies = 3")
        until(lambda: self.safe()["copies"] == 3, "three copies")
        self.assertEqual(len(self.holders(100_001)), 3)

    def test_a_node_with_a_last_copy_is_only_removed_by_force(self):
        self.start()
        self.join("a", 'blobs_max = "1MiB"')
        self.join("b")
        job = self.train(2_000_001, "b")
        self.assertIn("no other node has room", self.refused("node", "remove", "b", "--yes"))
        self.assertIn(job, self.ok("node", "remove", "b", "--yes", "--force"))
        # Only one node is left for the variables of the job.
        self.assertEqual(self.risks(), ["no_copy", "too_few_copies"])
        self.assertEqual(self.fnode("backup", self.lab.shared / "place").returncode, 3)
        self.assertIn("--yes", self.refused("storage", "accept-loss"))
        self.ok("storage", "accept-loss", "--yes")
        self.ok("backup", self.lab.shared / "place")
        self.assertEqual(self.risks(), ["too_few_copies"])

    def test_a_risk_reaches_the_doctor_prometheus_and_webhooks(self):
        posted = queue.Queue()

        class Receiver(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                posted.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                self.send_response_only(204)
                self.end_headers()

        server = http.server.HTTPServer(("127.0.0.1", 0), Receiver)
        self.addCleanup(server.server_close)
        threading.Thread(target=server.handle_request, daemon=True).start()
        self.start("a")
        self.ok("webhook", "add", "alarm", f"http://127.0.0.1:{server.server_port}", "--on", "storage")
        self.train(600_001)
        os.remove(*self.stored("a", 600_001))
        self.assertIn("no complete copy", self.fnode("doctor").stdout)
        self.assertEqual(posted.get(timeout=PATIENCE_S)["risk"]["kind"], "no_copy")
        headers = {"Authorization": "Bearer " + self.ok("page", "--token").strip()}
        request = urllib.request.Request(
            f"http://{self.lab.json('a', 'status')['node']['api']}/metrics", headers=headers
        )
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            self.assertIn('fnode_storage_risks{kind="no_copy"} 1', response.read().decode())

    def test_a_disk_that_is_not_mounted_is_no_empty_disk(self):
        self.start("a")
        disk, away = self.lab.disk("b") / "disk", self.lab.disk("b") / "away"
        disk.mkdir()
        self.lab.home("b").mkdir()
        (self.lab.home("b") / "blobs").symlink_to(disk)
        self.join("b")
        self.add("dataset", "rows", "r" * 100_001)
        self.run_job("cat datasets/rows/* README > out", "--dataset", "rows", "--node", "b")
        self.safe()
        disk.rename(away)
        disk.mkdir()
        self.assertEqual(self.risks(), ["disk_missing", "too_few_copies"])
        self.lab.run("b", "shutdown", "--jobs")
        self.assertRaisesRegex(Exception, "is not mounted", self.lab.restart, "b")
        shutil.rmtree(away)
        (self.lab.home("b") / "files-disk").unlink()
        self.lab.restart("b")
        self.safe()
        self.assertEqual(self.holders(100_001), ["a", "b"])


class Space(StorageCase):
    def test_a_limit_moves_files_and_destroys_none(self):
        self.start()
        self.join("a", 'blobs_max = "3MiB"')
        self.join("b")
        sizes = [2_000_001, 2_000_002, 2_000_003]
        for size in sizes:
            self.train(size)
        self.safe()
        self.gc("a")
        self.assertEqual((self.risks(), len(self.large_blobs("a"))), (["no_room"], 3))
        self.join("server")
        self.gc("a")
        until(lambda: len(self.large_blobs("a")) == 1, "a is below its limit")
        self.assertEqual([len(self.holders(size)) for size in sizes], [2, 2, 2])
        self.assertEqual(self.safe()["expired"]["items"], 0)

    def test_retention_takes_the_last_copy_only_if_it_is_over_on_all_nodes(self):
        self.start()
        self.join("a", 'retention = "1s"')
        self.join("b")
        old = self.train(100_001)
        self.ok("job", "keep", self.train(100_002))
        until(lambda: self.gc("a") and self.holders(100_001) == ["b"], "a has let it go")
        self.gc("b")
        self.assertEqual((self.safe()["expired"]["items"], self.holders(100_001)), (1, ["b"]))
        self.lab.run("b", "shutdown")
        (self.lab.home("b") / "config.toml").write_text('retention = "1s"')
        self.lab.restart("b")
        self.lab.meet()
        until(lambda: self.gc("b") and not self.holders(100_001), "it is gone")
        self.assertEqual((self.safe()["expired"]["items"], self.holders(100_002)), (1, ["a", "b"]))
        self.ok("backup", self.lab.shared / "place")
        self.assertIn("expired", self.ok("job", "show", old))
        self.assertIn("have expired", self.refused("job", "keep", old))

    def test_an_expired_job_that_is_kept_again_gets_its_copies_back_and_its_loss_counts(self):
        self.start("a", "b")
        job = self.train(600_001)
        self.safe()
        self.assertEqual((self.gc("a", "--max-size", "1B")["expired_jobs"], self.holders(600_001)), (1, ["b"]))
        self.ok("job", "keep", job)
        self.safe()
        for node in "ab":
            os.remove(*self.stored(node, 600_001))
        self.assertEqual(self.risks(), ["no_copy"])

    def test_a_look_at_the_storage_during_a_clean_up_brings_no_copy_back(self):
        self.start("a", "b")
        with ThreadPoolExecutor(3) as pool:
            for size in range(100_001, 100_011):
                self.train(size)
                self.safe()
                clean_up = pool.submit(self.gc, "a", "--max-size", "1B")
                list(pool.map(self.look_during, [clean_up] * 2))
                self.safe()
                self.assertEqual((clean_up.result()["expired_jobs"], self.holders(size)), (1, ["b"]))

    def look_during(self, work):
        while not work.done():
            self.report()

    def test_a_spare_copy_stays_if_the_others_are_damaged(self):
        self.start("a", "b")
        job = self.train(2_000_001)
        self.safe()
        self.join("c")
        self.lab.run("c", "job", "get", job, "--to", self.lab.base / "good")
        for node in "ab":
            self.flip(*self.stored(node, 2_000_001))
        self.gc("c")
        until(lambda: self.gc("c") and self.holders(2_000_001) == ["a", "b"], "the spare copy is gone")
        self.assertEqual(
            (self.get(job) / "model.bin").read_bytes(), (self.lab.base / "good" / "model.bin").read_bytes()
        )

    def test_nodes_that_collect_at_the_same_time_leave_a_copy(self):
        self.start("a", "b")
        self.train(100_001)
        self.safe()
        for node in "ab":
            self.age(node)
        commands = [[self.lab.program, "--home", self.lab.home(node), "gc", "--max-size", "1B"] for node in "ab"]
        quiet = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.DEVNULL)
        for process in [subprocess.Popen(command, env=self.lab.environment, **quiet) for command in commands]:
            self.assertIn(process.wait(), (0, 2))
        self.assertNotEqual(self.holders(100_001), [])

    def test_a_job_that_ran_with_a_slow_clock_does_not_expire_early(self):
        self.start()
        self.join("a", 'retention = "90d"')
        self.join("b", 'retention = "90d"', clock="-400d")
        self.lab.run(
            "b", "submit", "--no-bundle", "--node", "b", "--wait", "--", "sh", "-c", "yes | head -c 100001 > out"
        )
        until(lambda: self.risks() == ["wrong_clock"] * 2, "only the clocks are a risk")
        self.assertIn("the clock of this node differs", self.refused("gc"))
        self.lab.clocks.clear()
        for node in "ba":
            self.lab.run(node, "shutdown", "--jobs")
            self.lab.restart(node)
        self.safe()
        self.assertEqual(
            ([self.gc(node)["expired_jobs"] for node in "ab"], self.holders(100_001)), ([0, 0], ["a", "b"])
        )

    def test_a_deletion_frees_what_was_announced(self):
        self.start("a", "b")
        self.add("model", "net", "y\n" * 500_000)
        job = self.run_job("yes | head -c 1000000 > shared; head -c 300001 /dev/urandom > own", "--no-bundle")
        self.assertEqual([(it["id"], it["bytes"]) for it in self.safe()["jobs"]], [(job, 1_300_001)])
        announced = self.lab.json("a", "storage", "frees", "--job", job)["bytes"]
        before = {(node, name): it.size for node in "ab" for name, it in stored_blobs(self.lab.home(node)).items()}
        self.ok("job", "delete", job)
        self.ok("gc")
        self.assertEqual(
            announced,
            sum(size for (node, name), size in before.items() if name not in stored_blobs(self.lab.home(node))),
        )
        self.assertEqual(announced // 1_000, 600)

    def test_a_terminal_is_asked_before_a_kept_job_is_deleted(self):
        self.start("a")
        array = self.run_job("true", "--array", "0-1")
        self.ok("job", "keep", f"{array}/1")
        for answer, code in ((b"n\n", 2), (b"y\n", 0)):
            keyboard, terminal = pty.openpty()
            os.write(keyboard, answer)
            command = [self.lab.program, "--home", self.lab.home("a"), "job", "delete", array]
            done = subprocess.run(command, stdin=terminal, capture_output=True, env=self.lab.environment, check=False)
            os.close(keyboard)
            os.close(terminal)
            self.assertEqual((done.returncode, b"/1 is kept" in done.stderr), (code, True), done)


class Damage(StorageCase):
    def test_two_damaged_copies_mend_each_other_and_the_rest_can_be_salvaged(self):
        self.start("a", "b")
        self.run_job("for size in 2000001 100002 300003; do head -c $size /dev/urandom > f$size; done")
        self.safe()
        good = {path: path.read_bytes() for node in "ab" for path in self.blobs(node)}
        self.flip(*self.stored("a", 2_000_001))
        self.flip(*self.stored("b", 100_002))
        report = self.report("check")
        self.assertEqual((report["risks"], [node["check"]["found"] for node in report["nodes"]]), ([], [1, 1]))
        self.assertTrue(all(path.read_bytes() == content for path, content in good.items()))

        os.remove(*self.stored("a", 300_003))
        self.flip(*self.stored("b", 300_003))
        (damaged,) = self.report("check")["nodes"][1]["damaged"]
        self.assertEqual((self.risks(), damaged["what"][:18]), (["damaged_files", "no_copy"], "f300003 in outputs"))
        self.gc("b")
        self.ok("storage", "salvage", damaged["id"][:8], "--to", self.lab.base / "rest")
        right = next(content for content in good.values() if len(content) == 300_003)
        self.assertEqual((self.lab.base / "rest").read_bytes()[21:], right[21:])
        self.ok("storage", "accept-loss", "--yes")
        self.join("c")
        self.safe()
        self.ok("node", "remove", "b", "--yes")
        self.assertEqual(self.holders(2_000_001), ["a", "b", "c"])

    def test_nothing_is_removed_while_a_manifest_is_damaged_or_missing(self):
        for harm in (lambda pack: self.flip(pack, pack.read_bytes().index(b"model.bin")), os.remove):
            self.start("a")
            self.train(600_001)
            harm(*[path for path in self.blobs("a") if b"model.bin" in path.read_bytes()])
            self.age("a")
            self.assertIn("the clean-up is paused", self.refused("gc"))
            self.assertEqual(self.holders(600_001), ["a"])

    @pytest.mark.thorough
    def test_the_monthly_check_goes_on_where_a_restart_has_stopped_it(self):
        self.start("a")
        self.run_job("for size in $(seq 100001 100008); do head -c $size /dev/urandom > f$size; done")
        self.lab.run("a", "shutdown")
        blobs = sorted(stored_blobs(self.lab.home("a")).items())
        progress = {"shown": {"is_running": True, "ended_unix_ms": 0, "bytes": 0, "found": 0}, "has_read_journal": True}
        progress.update(after=blobs[4][0], began_unix_ms=int(time.time() * 1000))
        (self.lab.home("a") / "storage-check.json").write_text(json.dumps(progress))
        self.lab.restart("a")
        until(lambda: self.node("a")["check"]["ended_unix_ms"], "the end of the check")
        self.assertEqual(self.node("a")["check"]["bytes"], sum(blob.size for _, blob in blobs[5:]))
