"""Jobs that call the cluster while its daemons restart. No job fails, and nothing is done twice."""

import collections
import os
import pathlib
import signal
import sys

from node.tests.outages.outage_case import OutageCase, until
from testing import tiers


# It notes each round that has succeeded. All jobs add to one name, so an earlier try is seldom the latest version.
CALLER = """
    set -e
    round=0
    until [ -e "$1/stop" ]; do
        round=$((round + 1))
        echo "$0 $round" > model.txt
        "$FNODE_BIN" model add digits model.txt
        echo "$0 $round in Python" > model.txt
        python3 -c 'from foundations import datasets, models
models.add("digits", "model.txt")
assert datasets.get("rows").read_text() == "1,2"'
        "$FNODE_BIN" submit --no-bundle --name "child-$0-$round" --cpus 0.01 --wait -- echo done
        "$FNODE_BIN" logs -f "child-$0-$round" | grep -x done
        echo "$0-$round" >> "$1/rounds"
    done
"""

EVERY_CALL = """
    set -ex
    fnode() { "$FNODE_BIN" "$@"; }
    mkdir child; head -c 2000000 /dev/urandom > child/large; echo small > child/small
    fnode submit child --name child --cpus 0.1 --wait -- sh -c 'cp large copy; python3 -c "
import foundations; foundations.save_artifact(\\"copy\\")"'
    fnode job get child --to got; cmp got/copy child/large
    fnode model add digits child
    fnode dataset add rows child/small; fnode dataset remove rows --all
    python3 -c 'from foundations import _client
client = _client.default()
job = client.job("child")["id"]
assert b"".join(client.artifact(job, "copy")) == open("child/large", "rb").read()
client.request("POST", "/jobs", {"command": ["true"], "name": "of-python", "project": "p"})
client.request("POST", f"/jobs/{job}/rerun", {})'
"""


class Restarts(OutageCase):
    def kill_daemon(self, node):
        process = self.lab.api(node)["pid"]
        os.kill(process, signal.SIGKILL)
        until(lambda: process not in self.lab.processes(node), "the end of the daemon")

    def versions(self):
        return self.lab.json("a", "model", "show", "p/digits")["asset"]["versions"]

    def jobs(self):
        return self.lab.json("a", "jobs", "--limit", "1000")["jobs"]

    def assert_completed(self, jobs):
        for job in jobs:
            if self.lab.call("a", "wait", job).returncode:
                self.fail(self.lab.run("a", "job", "show", job) + self.lab.run("a", "logs", job)[-3000:])

    def test_three_nodes_are_restarted_in_turn_while_jobs_call_them(self):
        self.start(network=False)
        (rows := self.lab.base / "rows.csv").write_text("1,2")
        self.lab.run("a", "dataset", "add", "rows", rows, "--project", "p")
        nodes = "abc" * (10 if tiers.IS_THOROUGH else 1)
        jobs = [self.submit(f"job{at}", "--node", node, script=CALLER, cpus="0.05") for at, node in enumerate(nodes)]
        (noted := self.lab.shared / "rounds").touch()

        def await_progress():
            before = len(noted.read_text().split())
            until(lambda: len(noted.read_text().split()) >= before + 2, "further rounds")

        for at, node in enumerate("abcabc" if tiers.IS_THOROUGH else "abc"):
            await_progress()
            if at % 2:
                self.kill_daemon(node)
            else:
                self.lab.stop(node)
            self.lab.restart(node)
        await_progress()
        (self.lab.shared / "stop").touch()
        self.assert_completed(jobs)

        rounds = noted.read_text().split()
        self.assertEqual(len(rounds), len(set(rounds)), "a job has started again")
        self.assertEqual(self.versions(), 2 * len(rounds))
        children = [job["name"] for job in self.jobs() if job["name"].startswith("child-")]
        self.assertEqual(sorted(children), sorted(f"child-{it}" for it in rounds))
        print(f"{len(jobs)} jobs, {len(rounds)} rounds, {self.versions()} versions", file=sys.stderr)

    def test_the_answer_to_each_request_is_lost_in_a_crash(self):
        self.start("a", network=False)
        proxy = pathlib.Path(__file__).with_name("lossy_socket.py")
        command = [sys.executable, proxy, self.lab.shared, "sh", "-c", EVERY_CALL]
        job = self.lab.json(
            "a", "submit", "--no-bundle", "--project", "p", "--name", "caller", "--cpus", "0.1", "--", *command
        )["id"]
        lost, losses = self.lab.shared / "lost", []
        while until(lambda: lost.exists() or self.job(job)["state"] in ("completed", "failed")) and lost.exists():
            losses.append(lost.read_text())
            self.kill_daemon("a")
            self.lab.restart("a")
            if losses[-1].endswith("/models/digits/versions"):
                (other := self.lab.base / "other").write_text(f"added meanwhile, after {len(losses)} losses")
                self.lab.run("a", "model", "add", "p/digits", other)
            lost.unlink()
        self.assert_completed([job])
        self.assertEqual({it.split()[0] for it in losses}, {"GET", "POST", "PUT", "DELETE"})
        self.assertEqual(self.versions(), 2)
        self.assertEqual(
            collections.Counter(it["name"] for it in self.jobs()), {"caller": 1, "child": 2, "of-python": 1}
        )

    def test_outside_of_its_jobs_nobody_waits_for_a_daemon(self):
        self.start("a", network=False)
        script = 'FNODE_HOME=$PWD/unused "$FNODE_BIN" jobs 2>&1 | grep "no daemon is running"'
        self.assert_completed([self.submit("other-home", script=script)])
        self.lab.stop("a")
        self.assertIn(
            "no daemon is running", self.lab.refused("a", "jobs", variables={"FNODE_HOME": self.lab.home("a")})
        )
