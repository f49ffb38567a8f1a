"""Jobs on several nodes, with shell scripts as their ranks."""

import json
import os
import signal
import sys

import pytest

from node.tests.training.nodes import TWO, RanksCase
from testing.lab import until

# Each rank saves its own part of step $1, and marks the save when the test lets it.
SAVE = "save() { echo $1 > $C/part-$NODE_RANK; touch $C/.fnode-complete; while [ -e $C/.fnode-complete ]; do sleep 0.05; done; }\n"
RAY = """#!{python}
import json, os, socket, sys, time
import own_model, own_layers
with open("ray-" + os.environ["NODE_RANK"], "w") as file:
    json.dump([sys.argv[1:], os.environ["RAY_AUTH_TOKEN"]], file)
if "--head" in sys.argv:
    server = socket.create_server((os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])))
    while True:
        server.accept()[0].close()
open("{base}/joined", "w").close()
time.sleep(1000)
"""

# Rank 0 marks three saves. Rank 1 fails after its second one.
MARKS = """import foundations, os, pathlib, sys, time
rank, saves, ahead = os.environ["NODE_RANK"], pathlib.Path(foundations.checkpoint_dir()), pathlib.Path("{base}/ahead")
if os.environ["FNODE_ATTEMPT"] == "2":
    sys.exit(print("found", *(path.read_text() for path in sorted(saves.glob("part-*")))))
def save(step):
    for name in ("part-" + rank, "same"):
        (saves / name).write_text(str(step))
    foundations.checkpoint_complete(wait=step == 1 or rank == "1")
save(1)
if rank == "0":
    save(2), save(3), ahead.touch(), time.sleep(1000)
while not ahead.exists():
    time.sleep(0.02)
save(2)
sys.exit(1)
"""


class Rounds(RanksCase):
    def test_no_variable_overrules_the_interface_in_the_configuration_of_nccl(self):
        self.start("a")
        file = self.lab.shared / "nccl.conf"
        file.write_text("NCCL_SOCKET_IFNAME=fast0\n")
        self.lab.start("b", "--gpus", "0", variables={"NCCL_CONF_FILE": str(file)})
        self.lab.meet()
        job = self.submit("echo $FNODE_NODE ${NCCL_SOCKET_IFNAME-unset}", "--nodes", "2", "--separate-directories")
        self.assertEqual(self.ended(job)["state"], "completed", self.ok("logs", job))
        self.assertEqual({self.ok("logs", job, "--rank", rank) for rank in "01"}, {"a =lo\n", "b unset\n"})

    def test_ranks_meet_and_are_one_job(self):
        self.start("a", "b")
        script = """echo "$RANK of $WORLD_SIZE on $NODE_RANK" > rank-$RANK.txt; echo $NODE_RANK > own; echo 1 > same
            echo "$MASTER_ADDR:$MASTER_PORT $PET_NNODES $GLOO_SOCKET_IFNAME $NCCL_SOCKET_IFNAME" > meeting
            python3 -c "import foundations; foundations.log_metric('loss', $RANK, step=1)"; echo log $NODE_RANK"""
        job = self.submit(script, "--nodes", "2:4", "--separate-directories", "--processes", "2")
        self.assertEqual(self.ended(job)["state"], "completed", self.ok("logs", job))
        self.assertEqual(len(self.lab.json("b", "jobs")["jobs"]), 1)
        self.assertEqual(self.curve(job, "loss"), [(1, 0)])
        self.assertEqual([self.ok("logs", job, "--rank", rank) for rank in "01"], ["log 0\n" * 2, "log 1\n" * 2])
        self.assertIn("give 0 to 3", self.fnode("logs", job, "--rank", "4").stderr)
        got = self.get(job)
        files = {str(path.relative_to(got)): path.read_text() for path in got.rglob("*") if path.is_file()}
        self.assertRegex(files.pop("meeting"), r"^127\.0\.0\.1:\d+ 2 lo =lo$")
        of_ranks = {f"rank-{rank}.txt": f"{rank} of 4 on {rank // 2}\n" for rank in range(4)}
        self.assertEqual(files, {**of_ranks, "own": "0\n", "rank-1/own": "1\n", "same": "1\n"})

        error = 'if [ $NODE_RANK = 1 ]; then python3 -c "raise ValueError(42)"; else sleep 1000; fi'
        failed = self.ended(job := self.submit(error, *TWO, "--retries", "1"))
        self.assertEqual((failed["state"], len(failed["attempts"])), ("failed", 2))
        self.assertRegex(failed["ending"]["text"], r"^rank 1 on [ab]: .*1: ValueError: 42$")
        self.assertIn("Traceback", self.ok("logs", job))

        refused = self.fnode("submit", "--nodes", "3", "--separate-directories", "--", "true")
        self.assertIn("it needs 3 nodes, but only 2 can run it", refused.stderr)

    def test_a_lost_node_uses_no_retry_and_all_parts_are_restored(self):
        self.start("a", "b", "c", "d", loses_nodes=True)
        script = (
            SAVE
            + "echo found $(cat $C/part-* 2>/dev/null); [ $FNODE_ATTEMPT = 1 ] && { save 1; save 2; gate end; exit 1; }; echo 3 > $C/part-$NODE_RANK"
        )
        for victim in (1, 0):
            job = self.submit(script, *TWO, *(word for name in "bcd" for word in ("--node", name)))
            nodes = self.ranks(job)
            until(lambda job=job: self.saved(job) == 2, "the second save")
            self.copied(job)
            self.lab.kill(nodes[victim])
            self.open_gate("end")
            ended = self.ended(job)
            self.assertEqual((ended["state"], len(ended["attempts"])), ("completed", 2), self.ok("logs", job))
            for rank in "01":
                self.assertIn("found 2 2", self.ok("logs", job, "--rank", rank))
            self.assertEqual(
                [path.read_text() for path in sorted((self.get(job) / "checkpoint").iterdir())], ["3\n"] * 2
            )
            (self.lab.shared / "end").unlink()
            self.lab.restart(nodes[victim])
            self.lab.meet()

    def saved(self, job):
        """Counts the checkpoints that the job has had."""
        seen = self.__dict__.setdefault("checkpoints", {}).setdefault(job, set())
        seen.update([self.job(job).get("checkpoint", {}).get("saved_unix_ms")])
        return len(seen - {None})


@pytest.mark.thorough
class Faults(RanksCase):
    def test_a_round_survives_the_restart_of_each_daemon(self):
        self.start("a", "b", "c")
        job = self.submit("gate end; echo $NODE_RANK > $C/part-$NODE_RANK", *TWO, "--node", "b", "--node", "c")
        for node in self.ranks(job):
            self.lab.run(node, "shutdown")
            self.lab.restart(node)
            self.lab.meet()
        self.assertEqual(self.ok("exec", job, "--rank", "1", "--", "printenv", "NODE_RANK"), "1\n")
        self.open_gate("end")
        ended = self.ended(job)
        self.assertEqual((ended["state"], len(ended["attempts"])), ("completed", 1))
        self.assertEqual(sorted(path.name for path in (self.get(job) / "checkpoint").iterdir()), ["part-0", "part-1"])

    def test_a_frozen_rank_is_replaced_and_a_deadlock_fails(self):
        self.start("a", "b")
        script = f"[ $FNODE_ATTEMPT = 2 ] && exit; echo $$ > {self.lab.shared}/pid-$NODE_RANK; while echo; do sleep 0.2; done"
        job = self.submit(script, *TWO, "--hang-timeout", "3s", "--grace", "1s")
        pid = self.lab.shared / "pid-1"
        os.kill(int(until(lambda: pid.exists() and pid.read_text(), "rank 1")), signal.SIGSTOP)
        ended = self.ended(job)
        self.assertEqual(ended["state"], "completed")
        self.assertRegex(ended["attempts"][0]["ending"]["text"], "rank 1 on .: a process was suspended")
        for script in ("sleep 1000", "[ $NODE_RANK = 0 ] || sleep 1000"):
            ended = self.ended(self.submit(script, *TWO, "--hang-timeout", "2s"))
            self.assertIn("no rank has computed or written for 2s", ended["ending"]["text"])

    def test_only_saves_that_all_ranks_have_marked_are_restored(self):
        self.start("a", "b")
        self.write("marks.py", MARKS.format(base=self.lab.shared))
        job = self.submit("python3 marks.py", *TWO, "--retries", "1")
        self.assertEqual(self.ended(job)["state"], "completed", self.ok("logs", job))
        self.assertIn("found 1 1", self.ok("logs", job))
        self.assertIn("checkpoints have same from a lower rank, not from rank 1", self.ok("logs", job))

    def test_parts_that_answer_a_signal_at_once_are_a_checkpoint(self):
        self.start("a", "b")
        script = '[ $FNODE_ATTEMPT = 2 ] && exec cat $C/part-*; trap "echo s > $C/part-$NODE_RANK; exit" TERM; sleep 1000 & wait'
        job = self.submit(script, *TWO, "--timeout", "3s", "--retries", "1")
        self.assertEqual(self.ended(job)["state"], "completed", self.ok("logs", job))
        self.assertIn("s\ns\n", self.ok("logs", job))

    def test_no_output_of_a_rank_replaces_another(self):
        self.start("a", "b")
        job = self.submit("echo $NODE_RANK > f; [ $NODE_RANK = 1 ] || { mkdir rank-1; echo mine > rank-1/f; }", *TWO)
        self.ended(job)
        got = self.get(job)
        self.assertEqual(
            [(got / path).read_text() for path in ("f", "rank-1/f", "rank-1_/f")], ["0\n", "mine\n", "1\n"]
        )

    def test_outputs_of_a_rank_wait_for_room_on_rank_0(self):
        self.start()
        for node in "ab":
            self.limit_room(node, 44)
            self.lab.start(node, "--cpus", "4", "--gpus", "0")
        self.lab.meet()
        job = self.submit("gate go; [ $NODE_RANK = 0 ] || head -c 8000000 /dev/urandom > part", *TWO)
        first, _ = self.ranks(job)
        self.limit_room(first, 4)
        self.open_gate("go")
        until(lambda: self.job(job).get("waits_for_storage"), "the notice")
        early = self.fnode("job", "get", job, "--to", self.lab.base / "early")
        self.assertRegex(early.stderr, "lacks the files of rank 1.*too full")
        self.limit_room(first, 44)
        ended = self.ended(job)
        self.assertEqual((ended["state"], len(ended["attempts"])), ("completed", 1))
        self.assertEqual((self.get(job) / "part").stat().st_size, 8_000_000)

    def test_room_is_kept_and_filled_with_short_jobs(self):
        self.start("a", "b")
        blocker = self.submit("gate end", "--node", "b", "--timeout", "1h")
        until(lambda: self.job(blocker)["state"] == "running", "the first job")
        cpus = self.lab.json("a", "status")["nodes"][0]["cpu_milli"] / 1000
        large = self.submit("true", *TWO, "--cpus", str(cpus))
        self.assertEqual(self.ended(self.submit("true", "--timeout", "1m"))["state"], "completed")
        endless, spare = self.submit("true"), self.submit("gate again", "--preemptible", "--node", "a", "--cpus", "0.5")
        self.assertEqual(self.ended(self.submit("true", "--timeout", "1m", "--cpus", "0.5"))["state"], "completed")
        # The state is "preparing" until a node has refused an offer.
        self.assertEqual([self.job(job)["attempts"] for job in (large, endless)], [[], []])
        self.assertIn("needs 2 nodes at the same time", self.ok("job", "explain", large))
        self.open_gate("end")
        self.assertLessEqual(self.ended(large)["started_unix_ms"], self.ended(endless)["started_unix_ms"])
        self.open_gate("again")
        self.assertEqual(self.ended(spare)["state"], "completed")

    def test_sweeps_and_pipelines_take_several_nodes(self):
        self.start("a", "b")
        self.write("trial.py", "import foundations, os\nfoundations.log_metric('size', int(os.environ['WORLD_SIZE']))")
        sweep = (
            "program: trial.py\nmethod: grid\nmetric: {name: size, goal: maximize}\nparameters: {x: {values: [1, 2]}}\n"
        )
        self.write("sweep.yaml", sweep + "resources: {nodes: 2, processes: 1, separate_directories: true}\n")
        self.write(
            "pipeline.yaml",
            "steps:\n  train: {command: python3 trial.py, nodes: 2, processes: 2, separate_directories: true}\n",
        )
        self.ok("sweep", "start", "sweep.yaml", "--wait")
        self.ok("pipeline", "run", "pipeline.yaml", "--wait")
        points = map(json.loads, self.ok("export", "--series", "--format", "json").splitlines())
        self.assertEqual(sorted(point["value"] for point in points if point["key"] == "size"), [2, 2, 4])

    def test_a_stand_in_for_ray_gets_its_addresses_and_one_token(self):
        self.start("a", "b")
        self.write("bin/ray", RAY.format(python=sys.executable, base=self.lab.shared))
        (self.project / "bin/ray").chmod(0o755)
        joined = f"os.path.exists('{self.lab.shared}/joined')"
        self.write(
            "ray.py", f"import os\ninit = lambda: None\nnodes = lambda: [{{'Alive': True}}, {{'Alive': {joined}}}]"
        )
        self.write("own_model.py", ""), self.write("src/own_layers.py", "")
        options = ["--engine", "ray", "--cpus", "2", "--memory", "1000MiB", "--env", f"PATH=bin:{os.environ['PATH']}"]
        job = self.submit("python3 src/own_layers.py && echo $RAY_ADDRESS", *TWO, *options)
        self.assertEqual(self.ended(job)["state"], "completed", self.ok("logs", job))
        got = self.get(job)
        (head, token), (worker, same) = (json.loads((got / f"ray-{rank}").read_text()) for rank in "01")
        self.assertEqual((worker[-2:], same), (["--address", *self.lines(job)], token))
        self.assertEqual((head[head.index("--num-cpus") + 1], "--head" in head, len(token)), ("2", True, 64))
        self.assertEqual(
            [words[words.index("--object-store-memory") + 1] for words in (head, worker)], [str(300 << 20)] * 2
        )
        self.assertRegex(head[head.index("--temp-dir") + 1], "/.fnode-tmp/ray$")
