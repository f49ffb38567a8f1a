"""Real nodes for the tests about the files and the checkpoints of jobs. FNODE_BIN names a built program."""

import json
import subprocess
import unittest

from testing.lab import DEADLINE_S, Lab, until

PATIENCE_S = DEADLINE_S
TWO = ("--nodes", "2", "--separate-directories")
SHARED = ("--nodes", "2", "--shared-directory")


class NodesCase(unittest.TestCase):
    """Each test has its own nodes and a project directory. Node `a` takes the commands."""

    def start(self, *names, loses_nodes=False, **options):
        self.lab = Lab.of(self, **options)
        if loses_nodes:
            # A killed node looks like a daemon that restarts, which is awaited for 30 s.
            self.lab.environment["FNODE_RESTART_GRACE"] = "2s"
        self.project = self.lab.base / "project"
        self.write("README", "a project")
        for name in names:
            self.lab.start(
                name, "--cpus", "4", "--gpus", "0", prefix=self.own_host_name(name) if self.lab.network else ()
            )
        self.lab.meet()

    def own_host_name(self, node):
        """On CPUs, JAX tells its peers the address of its host name. That of the test's machine leads to loopback."""
        self.lab.inside(node)
        return ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', self.lab.network.address(node)]

    def limit_room(self, node, mib):
        """Leaves a node this much room for stored files, beside its reserve. The first call precedes its start."""
        blobs, size = self.lab.home(node) / "blobs", f"size={256 + mib}m"
        if blobs.is_mount():
            subprocess.run(["mount", "-o", f"remount,{size}", blobs], check=True)
            return
        blobs.mkdir(parents=True)
        if subprocess.run(
            ["mount", "-t", "tmpfs", "-o", size, "tmpfs", blobs], capture_output=True, check=False
        ).returncode:
            self.skipTest("it needs the right to mount a small disk")
        self.addCleanup(subprocess.run, ["umount", "--lazy", blobs], check=False)

    def write(self, path, text):
        (self.project / path).parent.mkdir(parents=True, exist_ok=True)
        (self.project / path).write_text(text)

    def fnode(self, *argv):
        """Runs a command that may fail."""
        return self.lab.call("a", *argv, cwd=self.project)

    def ok(self, *argv):
        return self.lab.run("a", *argv, cwd=self.project)

    def submit(self, script, *options):
        """In the script, `gate NAME` waits until the test calls `open_gate(NAME)`."""
        gate = f'gate() {{ until [ -e "{self.lab.shared}/$1" ]; do sleep 0.05; done; }}; C=$FNODE_CHECKPOINT_DIR'
        return self.lab.json("a", "submit", *options, "--", "bash", "-c", f"{gate}\n{script}", cwd=self.project)["id"]

    def open_gate(self, name):
        (self.lab.shared / name).touch()

    def job(self, job):
        return self.lab.json("a", "job", "show", job)

    def ended(self, job):
        return until(lambda: (now := self.job(job))["state"] in ("completed", "failed", "stopped") and now, "the end")

    def printed(self, job, text):
        until(lambda: text in self.ok("logs", job), f"{text!r} in the log")

    def lines(self, job):
        """What the job itself has printed."""
        return [line for line in self.ok("logs", job).splitlines() if not line.startswith("fnode: ")]

    def get(self, job):
        to = self.lab.base / f"got-{job}"
        self.ok("job", "get", job, "--to", to)
        return to

    def copied(self, job):
        """Waits until two nodes have the last checkpoint or the outputs."""
        return until(lambda: len((now := self.job(job)).get("held_by", [])) == 2 and now, "a second copy")

    def curve(self, job, metric):
        points = map(json.loads, self.ok("export", "--series", "--format", "json").splitlines())
        return [(point["step"], point["value"]) for point in points if (point["job"], point["key"]) == (job, metric)]

    def large_blobs(self, node):
        sizes = []
        for path in (self.lab.home(node) / "blobs" / "blobs").glob("*/*"):
            try:
                sizes.append(path.stat().st_size)
            except FileNotFoundError:
                continue
        return [size for size in sizes if size > 1 << 20]


class RanksCase(NodesCase):
    def ranks(self, job):
        """The nodes of the last attempt, once all its ranks run."""

        def nodes():
            last = self.job(job)["attempts"][-1:]
            return [
                part["node"]["name"]
                for attempt in last
                for part in [attempt, *attempt.get("ranks", [])]
                if "ending" not in part
            ]

        return until(lambda: len(now := nodes()) > 1 and now, "two ranks")


class BatchCase(RanksCase):
    def sbatch(self, headers, script, *options):
        gate = f'gate() {{ until [ -e "{self.lab.shared}/$1" ]; do sleep 0.05; done; }}; export -f gate'
        self.write("job.sh", f"#!/bin/bash\n#SBATCH {headers}\n{gate}\n{script}\n")
        return json.loads(self.ok("--json", "submit", *options, "--sbatch", "job.sh"))["id"]

    def completed(self, job):
        self.assertEqual(self.ended(job)["state"], "completed", self.ok("logs", job))
        return self.lines(job)
