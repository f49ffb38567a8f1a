"""Real frameworks on two nodes. The Python of this test has torch, Lightning, accelerate, JAX and Dask."""

import os
import pathlib
import shutil
import sys

from node.tests.training.nodes import RanksCase
from testing.lab import until

DASK = """import os, dask.bag
from distributed import Client
with Client() as client:
    print(client.scheduler.address[:4], sorted(client.run(lambda: os.environ["NODE_RANK"]).values()))
    print(sum(client.gather(client.map(abs, range(-5, 0)))))
    lines = dask.bag.read_text("data/*.txt").map(lambda line: line + os.environ["NODE_RANK"])
    for rank, worker in enumerate(sorted(ranks := client.run(os.getenv, "NODE_RANK"), key=ranks.get)):
        parts = lines.to_textfiles(f"res/{rank}-*", compute=False)
        client.gather(client.compute(parts, workers=worker))
    print([sorted(names) for names in client.run(os.listdir, "res").values()])
"""
JAX = """import os, jax
from jax.experimental.multihost_utils import process_allgather
jax.distributed.initialize(num_processes=int(os.environ["WORLD_SIZE"]), process_id=int(os.environ["RANK"]))
print("ranks", process_allgather(jax.numpy.array(jax.process_index())).tolist())
"""


class Frameworks(RanksCase):
    def setUp(self):
        os.environ["PATH"] = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
        # The frameworks listen on all addresses.
        self.start("a", "b", "c", "d", network=True)
        shutil.copy(pathlib.Path(__file__).parent / "ranks_project" / "train.py", self.project)

    def run_on_two(self, *words):
        nodes = [word for name in "bcd" for word in ("--node", name)]
        apart = [] if "--shared-directory" in words else ["--separate-directories"]
        return self.lab.json("a", "submit", "--nodes", "2", *apart, *nodes, *words, cwd=self.project)["id"]

    def weights(self, job):
        self.assertEqual(self.ended(job)["state"], "completed", self.ok("logs", job))
        got = self.get(job)
        self.assertFalse((got / "rank-1" / "weights").exists(), "the ranks have trained alone")
        return (got / "weights").read_text()

    def survives(self, victim, *words):
        disturbed = self.run_on_two("--checkpoint", "saves", *words, self.lab.shared / "go")
        self.printed(disturbed, "paused")
        self.copied(disturbed)
        self.lab.kill(self.ranks(disturbed)[victim])
        until(lambda: len(self.job(disturbed)["attempts"]) == 2, "the next attempt")
        self.open_gate("go")
        weights = self.weights(disturbed)
        self.assertIn("from step 6", self.ok("logs", disturbed, "--rank", "1"))
        self.assertEqual(
            weights, self.weights(self.run_on_two("--checkpoint", "saves", *words, self.lab.shared / "go"))
        )

    def test_the_doctor_reduces_a_tensor_and_finds_a_slow_link(self):
        self.lab.network.limit("c", mbit=100)
        found = {
            it["subject"]: it
            for it in self.lab.json("a", "doctor", "--cluster", "--node", "b", "--node", "c")["findings"]
        }
        self.assertIn("gloo has summed", found["b and c: reduce"]["text"])
        self.assertEqual([subject for subject, it in found.items() if it["verdict"] != "good"], ["b and c: link"])

    def test_torch_takes_the_limit_of_a_share_for_its_start_of_cuda(self):
        script = "import torch; print([call.__module__ for call, _ in torch.cuda._queued_calls].count('sitecustomize'))"
        self.assertEqual(
            self.lines(self.submit(f'FNODE_GPU_SHARE_BYTES=1 python -W ignore -c "{script}"', "--wait")), ["1"]
        )

    def test_torchrun_with_a_sharded_checkpoint(self):
        self.survives(1, "--", "torchrun", "train.py", "plain")

    def test_torchrun_with_a_shared_directory(self):
        self.survives(0, "--shared-directory", "--", "torchrun", "train.py", "plain")

    def test_accelerate(self):
        self.survives(0, "--processes", "1", "--", "python", "train.py", "accelerate")

    def test_lightning(self):
        self.survives(1, "--processes", "1", "--", "python", "train.py", "lightning")

    def test_nodes_that_train_alone_get_a_warning(self):
        job = self.run_on_two("--", "python", "-c", "import time, torch; time.sleep(3)")
        self.ended(job)
        self.assertIn("each node works alone", self.ok("logs", job))

    def test_jax(self):
        job = self.run_on_two("--processes", "1", "--", "python", "-c", JAX)
        self.ended(job)
        self.assertIn("ranks [0, 1]", self.ok("logs", job))

    def test_an_unchanged_client_finds_dask(self):
        (self.project / "data").mkdir()
        (self.project / "data" / "a.txt").write_text("read by ")
        job = self.run_on_two("--engine", "dask", "--", "python", "-c", DASK)
        self.assertEqual(self.ended(job)["state"], "completed", self.ok("logs", job))
        self.assertIn("tls: ['0', '1']\n15\n[['0-0', '1-0'], ['0-0', '1-0']]\n", self.ok("logs", job))
        written = {path.name: path.read_text() for path in (self.get(job) / "res").iterdir()}
        self.assertEqual(written, {"0-0": "read by 0", "1-0": "read by 1"})
        for rank in "01":
            self.assertNotRegex(self.ok("logs", job, "--rank", rank), "ERROR|TLS handshake")
