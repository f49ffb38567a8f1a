"""Only what has changed travels between nodes, and only what has changed is made again for the next job."""

import hashlib
import json
import mmap
import os
import random
import subprocess
import unittest

import pytest

from testing.lab import Lab, until

MIB = 1 << 20
SIZE = 16 * MIB


def scatter(data):
    """Changes 2 % in 50 places, as the adapters in the layers of a model do."""
    changed = bytearray(data)
    for at in range(0, len(data) - SIZE // 100, SIZE // 50):
        changed[at : at + SIZE // 2500] = random.randbytes(SIZE // 2500)
    return bytes(changed)


@pytest.mark.thorough
class Travel(unittest.TestCase):
    def setUp(self):
        # The content decides how soon the borders of the chunks agree again after a shift.
        random.seed(1)
        self.lab = Lab.of(self, network=True)
        self.lab.start("a", desk=True)
        self.lab.start("b", variables={"FNODE_LOG": "daemon=info"})
        self.lab.meet()
        self.project = self.lab.base / "project"
        self.project.mkdir()
        self.before = 0

    def sent(self):
        """The bytes that have left the first node since the last call."""
        before, self.before = self.before, self.lab.network.sent_bytes("a") - self.lab.network.repeated_bytes("a")
        return self.before - before

    def wait_for(self, data):
        def has_it(path):
            return path.stat().st_size == len(data) and path.read_bytes() == data

        until(lambda: any(map(has_it, self.lab.home("b").glob("blobs/blobs/*/*"))), "the second copy")

    @pytest.mark.gate
    def test_saves_and_the_output_send_only_their_changes(self):
        script = """for step in 1 2; do
            until test -e $0/$step; do sleep 0.05; done
            mkdir -p out; cp $0/$step out/step-$step.ckpt; python3 -c 'import foundations as f; f.checkpoint_complete()'
        done; until test -e $0/3; do sleep 0.05; done; cp $0/3 model.pt"""
        self.lab.run(
            "a", "submit", "--no-bundle", "--node=a", "--checkpoint=out", "--", "sh", "-c", script, self.lab.shared
        )
        data = random.randbytes(SIZE)
        for step, share in enumerate([1.15, 0.125, 0.125], 1):
            (self.lab.shared / "next").write_bytes(data := scatter(data))
            (self.lab.shared / "next").rename(self.lab.shared / str(step))
            self.wait_for(data)
            self.assertLess(self.sent(), share * SIZE, step)

    def test_a_submitted_file_sends_only_its_changes(self):
        edits = {
            "new": (lambda _: random.randbytes(SIZE), 1.15),
            "a longer header": (lambda old: b"header" + old, 0.05),
            "an insertion": (lambda old: old[: 5 * MIB] + random.randbytes(100_001) + old[5 * MIB :], 0.06),
            "after a restart": (lambda old: old + random.randbytes(MIB), 0.12),
            "a removal": (lambda old: old[:MIB] + old[2 * MIB + 3 :], 0.05),
            "a sliding window": (lambda old: old[300_000:] + random.randbytes(300_000), 0.07),
            "swapped parts": (lambda old: old[5 * MIB :] + old[: 5 * MIB], 0.07),
            "moved and scattered": (lambda old: b"moved" + scatter(old), 0.2),
            "a damaged earlier form": (scatter, 0.14),
            "all": (lambda old: random.randbytes(len(old)), 1.15),
        }
        # The first check of a new node would come at any step. It would find the damage, and fetch those files again.
        self.lab.run("b", "storage", "check")
        data = b""
        for name, (edit, share) in edits.items():
            if name == "after a restart":
                self.lab.stop("b")
                self.lab.restart("b")
                self.lab.meet()
            for blob in self.lab.home("b").glob("blobs/blobs/*/*"):
                if name == "a damaged earlier form" and blob.stat().st_size >= SIZE:
                    with blob.open("r+b") as file:
                        os.pwrite(file.fileno(), b"damage", 3 * MIB)
            (self.project / "table").write_bytes(data := edit(data))
            job = self.lab.json("a", "submit", self.project, "--node=b", "--", "sha256sum", "table")["id"]
            self.lab.run("a", "job", "wait", job)
            self.assertIn(hashlib.sha256(data).hexdigest(), self.lab.run("a", "logs", job), name)
            self.assertLess(self.sent(), share * SIZE, name)

    def test_similar_files_of_one_directory_travel_once(self):
        frozen = random.randbytes(SIZE)
        for epoch in range(3):
            (self.project / f"epoch{epoch}.pt").write_bytes(random.randbytes(SIZE // 50 + epoch) + frozen)
        self.lab.run("a", "submit", self.project, "--node=b", "--wait", "--", "true")
        self.assertLess(self.sent(), 1.3 * SIZE)

    def test_a_large_file_travels_once_over_a_fast_and_a_slow_link(self):
        file = self.project / "large"
        job = ["submit", "--no-bundle", "--node=a", "--wait", "--", "cp", file, "model"]
        fast, slow = (["dataset", "add", name, file] for name in ("fast", "slow"))
        for mbit, command in (10_000, fast), (100, slow), (100, job):
            self.lab.network.limit("a", mbit)
            file.write_bytes(data := random.randbytes(64 * MIB + 1))
            self.lab.run("a", *command)
            self.wait_for(data)
            self.assertLess(self.sent(), 1.15 * len(data))
        file.write_bytes(data := data[:-MIB] + random.randbytes(MIB))
        self.lab.run("a", *job)
        self.wait_for(data)
        self.assertLess(self.sent(), 3 * MIB)


# Prints a digest of all that a job can see of its files, and when one of them was made.
DESCRIBE = """
import hashlib, json, os, pathlib
def describe(path):
    meta = path.lstat()
    content = os.readlink(path) if path.is_symlink() else path.is_file() and (path.read_bytes(), meta.st_mtime_ns)
    return path, meta.st_mode, meta.st_uid, meta.st_nlink, os.listxattr(path, follow_symlinks=False), content
seen = [describe(path) for path in sorted([pathlib.Path(), *pathlib.Path().rglob("*")])]
print(json.dumps([hashlib.sha256(repr(seen).encode()).hexdigest(), os.stat("9/9").st_ctime_ns]))
"""
VANDAL = """
echo more >>0/0; cp -p 0/10 same; printf 99 >0/10; touch -r same 0/10; chmod +x 0/20; touch 0/30; rm 0/40
ln 0/50 hard; mv 0/60 0/70; rm 0/80; mkdir 0/80; ln -sf 0/0 link; mkfifo pipe; echo new >empty/file
python3 -c 'import mmap, os; os.rename("1", "moved"); m = mmap.mmap(os.open("0/90", os.O_RDWR), 0); m[0] = m[1]'
rm -r 2; ln -s 3 2; rm -r 4; echo file >4; mkdir 5/__pycache__; touch 5/__pycache__/a.pyc; chmod 500 6 .
"""


@pytest.mark.thorough
class Directories(unittest.TestCase):
    def begin(self, **options):
        self.lab = Lab.of(self)
        if self.lab.execute(["stat", "-fc%T", str(self.lab.base)]).stdout.strip() == "tmpfs":
            self.skipTest("files on tmpfs are not passed on")
        self.lab.base.chmod(0o755)
        self.lab.start("a", **options)
        self.ada = self.lab.colleague("ada", "a")
        for number in range(300):
            self.ada.write(f"p/{number % 10}/{number}", str(number))
        (self.ada.home / "p/empty").mkdir()
        (self.ada.home / "p/link").symlink_to("9/9")
        self.ada.write("p/describe.py", DESCRIBE)

    def directories(self):
        return {path.name.split("-")[0] for path in self.lab.home("a").glob("jobs/*")} - {"checkpoints", "homes"}

    def run_job(self, script="", **more):
        self.job = self.ada.json("submit", "p", "--", "sh", "-ec", f"python3 describe.py\n{script}", **more)["id"]
        self.ada.run("job", "wait", self.job)
        until(lambda: self.directories() <= {"spare"}, self.directories)
        return json.loads(self.ada.run("logs", self.job).splitlines()[0])

    def outputs(self, job):
        """The id of their manifest would also cover their times."""
        return self.ada.json("job", "show", job)["outputs"]["files"], self.ada.json("job", "files", job)["files"]

    def check_that_nothing_shows(self):
        first = self.run_job(VANDAL)
        outputs = self.outputs(self.job)
        self.assertEqual(self.run_job(VANDAL), first)
        self.assertEqual(self.outputs(self.job), outputs)
        return first

    @pytest.mark.gate
    def test_a_job_gets_the_files_of_the_last_one_and_none_of_its_changes(self):
        self.begin()
        self.check_that_nothing_shows()
        self.ada.run("job", "delete", self.job, "--yes")
        self.ada.run("gc")
        self.assertEqual(self.directories(), set())

    @unittest.skipUnless(os.geteuid() == 0, "it needs root")
    def test_files_stay_with_their_account(self):
        self.begin(variables={"FNODE_JOBS_AS": "submitter"})
        _, made = self.check_that_nothing_shows()
        self.assertNotEqual(self.run_job(variables={"FNODE_USER": "bob"})[1], made)

    def test_edits_attributes_and_a_restart(self):
        self.begin()
        _, made = self.run_job()
        self.ada.write("p/0/0", "edited")
        (self.ada.home / "p/1/1").unlink()
        (self.ada.home / "p/2/2").chmod(0o755)
        next(self.lab.home("a").glob("jobs/spare-*/*/3/3")).write_text("4")
        seen, also_made = self.run_job("""python3 -c 'import os; os.setxattr("7", "user.mark", b"1")' || true""")
        self.assertEqual((also_made, self.run_job()[0]), (made, seen))
        self.run_job("chattr +A 7 || true")
        self.run_job("! lsattr -d 7 | grep A")
        self.lab.stop("a")
        self.lab.restart("a")
        until(lambda: not self.directories(), self.directories)
        self.assertEqual(self.run_job()[0], seen)

    def waiting_job(self):
        self.job = self.ada.json("submit", "p", "--", "sh", "-c", "until test -e end; do sleep 0.05; done")["id"]
        return until(lambda: list(self.lab.home("a").glob("jobs/*/work")))[0]

    def test_a_file_that_is_still_open_is_not_passed_on(self):
        self.begin()
        first, _ = self.run_job()
        work = self.waiting_job()
        with (work / "8/8").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
            (work / "end").touch()
            self.ada.run("job", "wait", self.job)
            until(lambda: self.directories() == {"spare"}, self.directories)
            mapped[0:1] = b"x"
            self.assertEqual(self.run_job()[0], first)

    def test_a_directory_in_which_a_process_stands_is_not_passed_on(self):
        self.begin()
        work = self.waiting_job()
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE, cwd=work / "9"):
            (work / "end").touch()
            self.ada.run("job", "wait", self.job)
            until(lambda: not self.directories(), self.directories)

    def test_a_job_in_a_watched_directory_has_the_outputs_and_the_metrics_of_the_first(self):
        self.begin()
        script = f"{VANDAL}chmod 700 .; mkdir 8/logs; printf 'step,loss\\n1,0.5\\n' >8/logs/metrics.csv; ln 7/7 $TMPDIR/7; echo >>$TMPDIR/7"
        seen = []
        for _ in range(3):
            # Unlike `run_job`, it does not read all files.
            job = self.ada.json("submit", "p", "--wait", "--", "sh", "-ec", script)["id"]
            until(lambda: self.directories() == {"spare"}, self.directories)
            seen.append((self.outputs(job), "loss" in self.ada.run("job", "show", job)))
        self.assertEqual(seen, [(seen[0][0], True)] * 3)

    def test_a_node_without_room_keeps_nothing(self):
        self.begin(config='blobs_max = "5MiB"')
        self.run_job()
        until(lambda: not self.directories(), self.directories)
