"""Ranks that share one directory: mounted from rank 0, or on a file system that the nodes name."""

import os
import shutil
import subprocess

import pytest

from node.tests.training.nodes import SHARED, BatchCase
from testing.lab import until
from testing import tiers

APART = (*SHARED, "--node", "b", "--node", "c")
# Both ranks draw the same operations. One makes each, and then the other describes all that it sees.
OPERATIONS = """#!/usr/bin/env python3
import mmap, os, pathlib, random, shutil, socket, sys, tempfile, time, zlib
rank, draw = int(os.environ["NODE_RANK"]), random.Random(7)
peer = socket.socket(socket.AF_UNIX)
if rank == 0:
    peer.bind(sys.argv[1]), peer.listen()
    peer = peer.accept()[0]
while rank == 1 and peer.connect_ex(sys.argv[1]):
    time.sleep(0.05)
def write(path, mode, data):
    with open(path, mode) as file:
        file.write(data)
def mapped(path, data):
    with open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[:3] = data[:3]
def describe(path):
    content = zlib.crc32(path.read_bytes()) if path.is_file() else None
    return str(path), path.lstat().st_mode, path.is_symlink() and os.readlink(path).replace(os.getcwd(), ""), content
os.umask(0o022)
os.makedirs("tree", exist_ok=True)
for step in range(STEPS):
    a, b = ("tree/" + draw.choice(["", "", "d/", "e/"]) + draw.choice("xyz") for _ in "ab")
    (d, e), data = draw.sample(["tree/d", "tree/e"], 2), draw.randbytes(draw.choice([5, 5, 200_000]))
    operation = draw.choice([
        "write(a, 'wb', data)", "write(a, 'ab', data)", "write(a, 'xb', data)", "mapped(a, data)", "os.truncate(a, 4)",
        "os.replace(a, b)", "os.remove(a)", "os.link(a, b)", "os.chmod(a, 0o755)", "shutil.copy2('README', a)",
        "os.symlink(os.path.abspath(a), 'tree/new'), os.replace('tree/new', 'tree/last')", "os.symlink('../x', d + '/up')",
        "os.mkdir(d)", "os.mkdir(d)", "shutil.rmtree(e, True), os.rename(d, e)", "shutil.copytree(d, e, symlinks=True)",
    ])
    if draw.randrange(2) == rank:
        try:
            eval(operation)
        except OSError as error:
            print(step, operation, error.strerror)
        peer.send(b"."), peer.recv(1)
    else:
        peer.recv(1)
        print(step, operation, [describe(path) for path in sorted(pathlib.Path("tree").rglob("*"))])
        peer.send(b".")
with tempfile.TemporaryFile(dir=".") as file:
    print(file.write(b"gone"), file.seek(0), file.read(), os.fstat(file.fileno()).st_size)
"""
# Rank 1 fails in the second save, which rank 0 has marked.
MARKS = """import foundations, os, pathlib, sys, time
rank, saves = os.environ["NODE_RANK"], pathlib.Path(foundations.checkpoint_dir())
if os.environ["FNODE_ATTEMPT"] == "2":
    sys.exit(print("found", *(path.read_text() for path in sorted(saves.glob("part-*")))))
for step in "12":
    if (rank, step) == ("1", "2"):
        sys.exit(time.sleep(3) or 1)
    (saves / f"part-{rank}").write_text(step)
    assert foundations.checkpoint_complete()
"""


def files(root):
    return {str(it.relative_to(root)): it.read_bytes() for it in root.rglob("*") if it.is_file()}


class SharingCase(BatchCase):
    def start_sharing(self, *names, named=False, fuse="", **options):
        """`named`: they name a file system. `fuse` is the mode of a /dev/fuse of their own, or "none"."""
        if not hasattr(self, "lab"):
            self.start()
        for name in names:
            if fuse:
                self.replace_devices(name, fuse)
            config = f'shared_directory = "{self.lab.shared}"' * named
            self.lab.start(name, "--cpus", "1", "--gpus", "0", config=config, **options)
        self.lab.meet()

    def replace_devices(self, node, fuse):
        if os.geteuid() != 0 or not self.lab.inside(node):
            self.skipTest("it needs root")
        script = "mkdir /tmp/dev; mount -t tmpfs dev /tmp/dev; cp -a /dev/null /dev/zero /dev/urandom /dev/fd /dev/fuse /tmp/dev"
        script += f"; {'rm' if fuse == 'none' else 'chmod ' + fuse} /tmp/dev/fuse; mount --bind /tmp/dev /dev"
        subprocess.run([*self.lab.inside(node), "sh", "-ec", script], check=True)

    def setUp(self):
        if not shutil.which("sshfs") or not os.access("/dev/fuse", os.W_OK):
            self.skipTest("it needs sshfs, sftp-server and /dev/fuse")

    def of_rank_1(self, job, text):
        until(lambda: text in self.fnode("logs", job, "--rank", "1").stdout, f"{text!r} from rank 1")


class BothMethods:
    def test_operations_give_the_same_as_in_a_plain_directory(self):
        self.start_sharing("a", "b", named=self.named)
        self.write("run.py", OPERATIONS.replace("STEPS", "300" if tiers.IS_THOROUGH else "100"))
        (self.project / "run.py").chmod(0o755)
        plain = shutil.copytree(self.project, self.lab.base / "plain")
        script = "for rank in 0 1; do NODE_RANK=$rank ./run.py ../socket > ../log-$rank & done; wait"
        subprocess.run(script, shell=True, cwd=plain, check=True)
        job = self.lab.json("a", "submit", *SHARED, "--", "./run.py", self.lab.shared / "socket", cwd=self.project)[
            "id"
        ]
        self.completed(job)
        for rank in "01":
            self.assertEqual(self.ok("logs", job, "--rank", rank), (self.lab.base / f"log-{rank}").read_text())
        self.assertEqual(files(self.get(job)), {name: data for name, data in files(plain).items() if "tree" in name})

    def test_rank_1_outlasts_rank_0_with_its_own_dataset_and_can_be_entered(self):
        self.start_sharing("a", "b", named=self.named)
        self.ok("dataset", "add", "words", ".")
        script = """[ $NODE_RANK = 0 ] && echo first > note && exec echo ended
            gate go; cat note entered datasets/words/README > result; realpath datasets/words; echo late > $C/part"""
        job = self.submit(script, *SHARED, "--dataset", "words")
        self.printed(job, "ended")
        second = self.ranks(job)[1]
        self.ok("exec", "--rank", "1", job, "--", "cp", "note", "entered")
        self.assertEqual(len(list(self.lab.shared.glob("*/work/entered"))), self.named)
        self.open_gate("go")
        self.completed(job)
        self.of_rank_1(job, str(self.lab.home(second)))
        self.assertEqual(
            sorted(files(self.get(job)).values()), [b"first\n", b"first\n", b"first\nfirst\na project", b"late\n"]
        )
        until(lambda: os.listdir(self.lab.shared) == ["go"], "the removal of the directory")

    def test_a_save_counts_when_all_ranks_have_marked_it(self):
        self.start_sharing("a", "b", named=self.named)
        self.write("marks.py", MARKS)
        self.assertEqual(self.completed(self.submit("python3 marks.py", *SHARED, "--retries", "1"))[-1], "found 1 1")

    def test_a_shard_that_rank_1_still_writes_is_no_checkpoint(self):
        self.start_sharing("a", "b", named=self.named)
        script = """[ $FNODE_ATTEMPT = 2 ] && exec cat out/shard
            [ $NODE_RANK = 0 ] && trap '' TERM && gate never
            echo whole > out/shard; gate stored; { head -c 9000 /dev/urandom; sleep 12; kill -9 $$; } > out/shard"""
        job = self.submit(script, *SHARED, "--checkpoint", "out", "--retries", "1")
        self.copied(job)
        self.open_gate("stored")
        self.assertEqual(self.completed(job)[-1], "whole")

    def test_all_ranks_save_when_one_gives_way_or_its_node_shuts_down(self):
        self.start_sharing("a", "b", "c", named=self.named)
        script = """trap 'sleep $NODE_RANK.2; echo $FNODE_ATTEMPT > out/part-$NODE_RANK; exit' TERM
            echo attempt $FNODE_ATTEMPT has $(cat out/*); gate never"""
        job = self.submit(script, *APART, "--checkpoint", "out", "--preemptible", "--grace", "1m")
        self.of_rank_1(job, "attempt 1")
        for attempt, (rank, gives_way) in enumerate([(1, True), (0, True), (0, False), (1, False)], 1):
            self.printed(job, f"attempt {attempt} has")
            node = self.ranks(job)[rank]
            if gives_way:
                self.completed(self.submit("true", "--node", node))
            else:
                self.lab.stop(node, "--jobs")
                self.lab.restart(node)
            self.of_rank_1(job, f"attempt {attempt + 1} has {attempt} {attempt}")


@pytest.mark.thorough
class Named(BothMethods, SharingCase):
    named = True

    def test_nodes_that_see_different_directories_mount(self):
        self.start_sharing("a", "b", variables={"FNODE_SHARED_DIRECTORY": "/tmp"})
        job = self.sbatch("-N2", "echo found > note; srun cat note")
        self.assertEqual(self.completed(job), ["found", "found"])


@pytest.mark.thorough
class Mounted(BothMethods, SharingCase):
    named = False

    @pytest.mark.gate
    def test_operations_give_the_same_as_in_a_plain_directory(self):
        super().test_operations_give_the_same_as_in_a_plain_directory()

    @pytest.mark.gate
    def test_rank_1_outlasts_rank_0_with_its_own_dataset_and_can_be_entered(self):
        super().test_rank_1_outlasts_rank_0_with_its_own_dataset_and_can_be_entered()

    def test_an_open_file_survives_the_restart_of_each_daemon(self):
        self.start_sharing("a", "b", "c")
        script = f"""echo up; exec 3>> lines; n=0
            until [ -e {self.lab.shared}/go ]; do printf "$NODE_RANK %0999d\\n" $((++n)) >&3; sleep 0.002; done; echo $n > count-$NODE_RANK"""
        job = self.submit(script, *APART)
        self.of_rank_1(job, "up")
        for node in self.ranks(job):
            self.lab.stop(node)
            self.lab.restart(node)
            self.lab.meet()
        self.open_gate("go")
        self.completed(job)
        got = files(self.get(job))
        written = [f"{rank} {n + 1:0999}" for rank in "01" for n in range(int(got[f"count-{rank}"]))]
        self.assertTrue(
            sorted(got["lines"].decode().splitlines(), key=lambda line: line[:1]) == written, "lines are lost or torn"
        )
        self.assertEqual(len(self.job(job)["attempts"]), 1)

    def test_a_lost_rank_leaves_no_process_that_hangs(self):
        self.start_sharing("a", "b", "c")
        script = "[ $NODE_RANK = 1 ] && trap '' TERM; echo attempt $FNODE_ATTEMPT; while date > now; do sleep 0.05; done; exit 1"
        job = self.submit(script, *APART, "--grace", "1h")
        for rank in (0, 1):
            self.of_rank_1(job, f"attempt {rank + 1}")
            nodes = self.ranks(job)
            self.lab.kill(nodes[rank])
            until(lambda: len(self.lab.processes(nodes[1 - rank])) == 2, "only daemon and runner")  # noqa: B023
            self.lab.restart(nodes[rank])
        self.of_rank_1(job, "attempt 3")
        self.lab.kill(self.ranks(job)[1])

    def test_the_rank_that_fails_is_the_cause(self):
        self.start_sharing("a", "b")
        for rank, failure, cause in (0, "exit 7", "exit code 7"), (1, "kill -SEGV $$", "SEGV|signal 11"):
            job = self.submit(
                f"[ $NODE_RANK = {rank} ] && {failure}; while cat README > copy; do :; done; exit 1", *SHARED
            )
            self.assertEqual(self.ended(job)["state"], "failed")
            self.assertRegex(self.ok("logs", job), f"because of rank {rank} .*({cause})")

    def test_a_lock_gets_a_warning(self):
        self.start_sharing("a", "b")
        self.printed(
            self.submit("flock lock sh -c 'while sleep 0.05; do ls > list; done'", *SHARED), "rank 1 has locked a file"
        )

    def test_a_node_that_cannot_mount_says_why_and_still_runs_batch_scripts(self):
        self.start_sharing("a")
        self.start_sharing("b", fuse="none")
        job = self.submit("true", *SHARED)
        until(lambda: "cannot share a directory" in self.ok("job", "explain", job), "the reason")
        job = self.sbatch("-N2", "srun sh -c 'touch part-$SLURM_PROCID'")
        self.completed(job)
        self.assertRegex(self.ok("logs", job), "its own copy .* node b .*/dev/fuse")
        self.assertEqual(sorted(files(self.get(job))), ["part-0", "part-1"])

    def test_all_ranks_find_a_dataset_when_one_node_prevents_the_sharing(self):
        self.start_sharing("a", "b")
        self.start_sharing("c", fuse="none")
        self.ok("dataset", "add", "words", ".")
        job = self.sbatch("-N3", "srun sh -c 'cat datasets/words/README > part-$SLURM_PROCID'", "--dataset", "words")
        self.completed(job)
        self.assertRegex(self.ok("logs", job), "its own copy .* node c ")
        self.assertEqual(files(self.get(job)), {f"part-{rank}": b"a project" for rank in range(3)})

    def test_files_are_served_with_the_account_of_the_job(self):
        accounts = {"FNODE_JOBS_AS": "unprivileged"}
        self.start_sharing("a", fuse="600", variables=accounts)
        self.start_sharing("b", "c", fuse="666", variables=accounts)
        job = self.submit("echo started", *SHARED, "--node", "a", "--node", "b")
        self.assertRegex(str(self.ended(job)["attempts"]), "node a cannot share a directory: .*/dev/fuse")
        self.assertEqual(self.lines(job), [])
        script = """set -e; [ $NODE_RANK = 1 ] && cp -p README closed && chmod 0 closed && ! cat closed && touch $C/done
            until [ -e $C/done ]; do sleep 0.05; done; [ -O closed ]; echo mine; gate go"""
        job = self.submit(script, *APART)
        self.printed(job, "mine")
        self.assertEqual(self.ok("exec", "--rank", "1", job, "--", "ls", "closed"), "closed\n")
        self.open_gate("go")
        self.completed(job)
