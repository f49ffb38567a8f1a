"""A save that a killed rank has left unfinished is no checkpoint, however the ranks keep their directories."""

from node.tests.training.nodes import NodesCase
from testing.lab import until
from testing import tiers

# Both ranks save at SIGTERM. Rank 1 pauses after 95 % of its shard. With `earlier`, a whole save exists before that.
TRAINING = """import os, pathlib, signal, sys, time
rank, pause_s, earlier = int(os.environ["NODE_RANK"]), float(sys.argv[1]), sys.argv[2] == "earlier"
if os.environ["FNODE_ATTEMPT"] != "1":
    sys.exit(print("found", *sorted(it.stat().st_size for it in pathlib.Path("out").glob("shard*"))))
def save(pause_s):
    with open(f"out/shard-{rank}", "wb", buffering=0) as file:
        file.write(os.urandom(1_900_000)); time.sleep(pause_s); file.write(bytes(100_000))
def on_signal(*_):
    time.sleep(0.2); save(pause_s * rank); time.sleep(1 - rank); os._exit(0)
signal.signal(signal.SIGTERM, on_signal)
if earlier:
    save(0)
print("ready"); time.sleep(600)
"""
WHOLE = "found 2000000 2000000"


class KilledRanks(NodesCase):
    def setUp(self):
        self.start("a", "b")
        self.write("train.py", TRAINING)

    def requeued(self, *options, pause_s=600, grace="2s", earlier=False):
        """What the second attempt finds."""
        script = f"exec python3 train.py {pause_s} {'earlier' if earlier else 'first'}"
        job = self.submit(script, "--nodes", "2", "--checkpoint", "out", "--grace", grace, *options)
        until(lambda: all("ready" in self.fnode("logs", job, "--rank", rank).stdout for rank in (0, 1)))
        until(lambda: not earlier or self.job(job).get("checkpoint"), "a checkpoint")
        self.ok("job", "requeue", job)
        self.assertEqual(self.ended(job)["state"], "completed")
        return self.lines(job)[-1]

    def test_with_separate_directories(self):
        self.assertEqual(self.requeued("--separate-directories"), "found")
        self.assertEqual(self.requeued("--separate-directories", pause_s=0.3, grace="60s"), WHOLE)

    if tiers.IS_THOROUGH:

        def test_with_each_directory_grace_period_and_earlier_save(self):
            for options in (["--separate-directories"], []):
                for grace, earlier in (("2s", True), ("10s", False), ("10s", True)):
                    with self.subTest(options=options, grace=grace, earlier=earlier):
                        self.assertEqual(
                            self.requeued(*options, grace=grace, earlier=earlier), WHOLE if earlier else "found"
                        )
