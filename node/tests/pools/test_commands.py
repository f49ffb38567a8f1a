"""A pool of three shell commands that start real temporary nodes."""

import pytest

from node.tests.pools.pool_case import PoolCase

from testing.lab import until

START = """(export FNODE_LISTEN=127.0.0.1:0 FNODE_CONTAINERS=off
    sh -c "$FNODE_NODE_COMMAND" sh "$FNODE_PROGRAM" "$FNODE_TICKET_FILE" & echo $! > "$1/$FNODE_ALLOCATION"
    wait; rm "$1/$FNODE_ALLOCATION") > "$1.log" 2>&1 &"""
COMMANDS = ["--start", START, "--list", 'ls "$1"', "--stop", 'kill "$(cat "$1/$FNODE_ALLOCATION")"']


@pytest.mark.thorough
class Commands(PoolCase):
    @pytest.mark.gate
    def test_a_machine_comes_for_a_job_and_goes_with_its_pool(self):
        self.lab.start("owner")
        machines = self.base / "machines"
        self.assertIn("no pool", self.refusal(self.submit, "--", "true"))
        self.assertIn("No such file", self.refusal(self.add, *COMMANDS, "--", machines))
        machines.mkdir()
        self.add(*COMMANDS, "--env", "SITE=it's $HOME", "--env", f"TMPDIR={self.base}/home", "--", machines)
        self.fnode("pool", "pause", "p")
        job = self.submit("--", "printenv", "SITE")
        self.assertEqual(job["explanation"]["summary"], "it waits for pool p, which is paused")
        self.assertFalse(job.get("warning"))
        long = self.submit("--timeout", "1h", "--", "true")
        self.assertIn("--timeout below 540s", long["warning"])
        self.fnode("pool", "resume", "p")
        self.completes(job["id"])
        self.assertEqual(self.lab.run("owner", "logs", job["id"]).strip(), "it's $HOME")
        self.assertTrue(list(self.base.glob("home/fnode-temporary-*")))
        self.assertEqual(self.allocations("joined"), [path.name for path in machines.iterdir()])
        self.remove()
        self.assertEqual(list(machines.iterdir()), [])
        until(lambda: "is gone" in self.fnode("job", "explain", long["id"])["summary"], "the reason")

    @pytest.mark.gate
    def test_a_machine_that_fails_shows_the_reason_and_the_end_of_its_log(self):
        self.lab.start("owner")
        start = '"$FNODE_PROGRAM" > log; echo $FNODE_ALLOCATION failed no disk > machines'
        engine = [
            "--start",
            start,
            "--list",
            "touch machines; cat machines",
            "--stop",
            "rm machines log",
            "--log",
            "cat log",
        ]
        self.assertIn("has no file", self.refusal(self.add, *engine, "--program", "missing"))
        prints = r'seq 1000; echo $(head -n 1 "$FNODE_TICKET_FILE") made-up-key; printf "\033[31mfull\033[0m"'
        self.add(*engine, "--program", self.program("other", prints), "--env", "KEY=made-up-key")
        self.submit("--", "true")
        self.assertIn("1000\n  (a ticket) $KEY\n", self.shows("ended before its node joined (no disk): full"))

    def test_a_limit_of_jobs_is_no_failure_but_a_limit_of_each_job_is(self):
        policy = "Job violates accounting/QOS policy (job submit limit)"
        self.program("sbatch", f'case $* in *--test-only*) exit; esac; cat {self.base}/rule; echo " {policy}"; exit 1')
        self.program("squeue", "")
        self.lab.environment["PATH"] = f"{self.base}:/usr/bin:/bin"
        self.lab.start("owner")
        self.add(
            "--slurm", "--gpus", "1", "--program", self.program("small", "echo fnode 1"), "--", "--gres=tmpspace:1G"
        )
        self.assertIn("--gres=tmpspace:1G,gpu:1", self.fnode("pool", "script", "p")["script"])
        (self.base / "rule").write_text("QOSMaxSubmitJobPerUserLimit")
        self.submit("--", "true")
        self.shows("gives no more for now: QOSMaxSubmit")
        (self.base / "rule").write_text("QOSMaxWallDurationPerJobLimit")
        self.fnode("pool", "resume", "p")
        self.shows("after a failure: QOSMaxWall")

    def test_a_job_that_outlives_its_machine_goes_on_only_with_a_checkpoint(self):
        self.lab.start("owner")
        (machines := self.base / "machines").mkdir()
        limits = ["--time", "60s", "--max-nodes", "2", "--memory", "1GiB"]
        self.fnode("pool", "add", "p", *limits, *COMMANDS, "--", machines)
        saves = 'cd $FNODE_CHECKPOINT_DIR; [ -e step ] && exit; trap "echo 1 > step; exit" TERM; sleep 1000 & wait'
        endless, resumed = (self.submit("--", "sh", "-c", script)["id"] for script in ("sleep 1000", saves))
        self.completes(resumed)
        self.assertEqual(self.fnode("job", "show", endless)["state"], "failed")
        self.remove()
