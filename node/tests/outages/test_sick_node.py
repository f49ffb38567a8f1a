"""One of three nodes cannot start jobs. They run on the others, and fail only if no node can start them."""

import os
import pathlib
import resource
import subprocess
import sys

import pytest
from node.tests.outages.outage_case import OutageCase, until


class SickNode(OutageCase):
    def setUp(self):
        self.start(network=False)

    def runner(self):
        def is_runner(process):
            return b"runner" in pathlib.Path(f"/proc/{process}/cmdline").read_bytes().split(b"\0")

        return next(filter(is_runner, self.lab.processes("b")))

    def limit_open_files(self, process, spare=0):
        """The process can get only `spare` descriptors beyond those that it has."""
        used = {int(name) for name in os.listdir(f"/proc/{process}/fd")}
        first_free = sorted(set(range(len(used) + spare + 1)) - used)[spare]
        resource.prlimit(
            process, resource.RLIMIT_NOFILE, (first_free, resource.prlimit(process, resource.RLIMIT_NOFILE)[1])
        )

    def assert_no_job_fails(self):
        """Half of the jobs are an array, and half are submitted one by one, with files."""
        ada, starts = self.lab.colleague("ada", "a"), self.lab.shared / "starts"
        ada.write("p/train.sh", f"echo $FNODE_JOB_ID >> {starts}; sleep 0.3; echo trained > model")
        jobs = [ada.json("submit", "p", "--array", "1-12", "--", "sh", "train.sh")["id"]]
        jobs += [ada.json("submit", "p", "--", "sh", "train.sh", number)["id"] for number in range(12)]
        done = ada.call("wait", *jobs)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr + ada.run("jobs"))
        started = starts.read_text().split()
        self.assertEqual((len(started), len(set(started))), (24, 24))
        refused = sum(len(self.job(job)["attempts"]) - 1 for job in started)
        print(f"24 jobs have completed after {refused} refused attempts", file=sys.stderr)
        return refused

    def test_it_lacks_processes(self):
        own = dict(line.split(":", 2)[1:] for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines())
        above = f"/sys/fs/cgroup/pids{own['pids']}" if "pids" in own else f"/sys/fs/cgroup{own.get('', '')}/.."
        group = pathlib.Path(above, self.lab.base.name)
        try:
            group.mkdir()
            self.addCleanup(
                until, lambda: subprocess.run(["rmdir", group], capture_output=True, check=False).returncode == 0
            )
            self.addCleanup(self.lab.end_processes, "b")
            for process in self.lab.processes("b"):
                (group / "cgroup.procs").write_text(str(process))
            (group / "pids.max").write_text("1")
        except OSError:
            self.skipTest("it needs the right to limit the processes of a control group")
        self.assert_no_job_fails()

    @pytest.mark.thorough
    def test_its_runner_lacks_open_files(self):
        self.limit_open_files(self.runner())
        self.assertGreater(self.assert_no_job_fails(), 0)

        for options in (["--node", "b"], ["--nodes", "3"]):
            job = self.submit("nowhere-else", *options, script="true")
            self.assertIn(
                "Too many open files", self.lab.refused("a", "wait", job) + self.lab.run("a", "job", "show", job)
            )
        for number in range(3):
            self.lab.run("b", "submit", "--no-bundle", "--nodes", "2", "--wait", "--", "echo", number)

    def test_its_daemon_lacks_open_files(self):
        self.limit_open_files(self.lab.api("b")["pid"])
        self.addCleanup(self.lab.end_processes, "b")
        self.assert_no_job_fails()

    def test_its_daemon_tells_a_caller_that_it_lacks_open_files(self):
        daemon = self.lab.api("b")["pid"]
        limits = resource.prlimit(daemon, resource.RLIMIT_NOFILE)
        self.addCleanup(resource.prlimit, daemon, resource.RLIMIT_NOFILE, limits)

        def answer(command):
            self.limit_open_files(daemon, spare=1)
            done = self.lab.call("b", command)
            self.assertNotRegex(done.stdout + done.stderr, "started by a job|it does not run")
            return "out of open files" in done.stdout + done.stderr

        until(lambda: answer("jobs"))
        until(lambda: answer("doctor"))

    def test_a_log_is_not_empty_because_its_daemon_lacks_open_files(self):
        job = self.submit("talks", "--node", "b", script='echo said; until [ -e "$1/end" ]; do sleep 0.2; done')
        until(lambda: self.lab.call("a", "logs", job).stdout == "said\n")
        daemon = self.lab.api("b")["pid"]
        limits = resource.prlimit(daemon, resource.RLIMIT_NOFILE)
        resource.prlimit(daemon, resource.RLIMIT_NOFILE, (8, limits[1]))
        done = self.lab.call("a", "logs", job)
        resource.prlimit(daemon, resource.RLIMIT_NOFILE, limits)
        self.assertIn(f"the log of job {job}", done.stderr)
        self.assertNotEqual(done.returncode, 0)
        (self.lab.shared / "end").touch()
        self.lab.run("a", "wait", job)
        self.assertEqual(self.lab.run("a", "logs", job), "said\n")

    def test_its_disk_for_jobs_is_not_writable(self):
        jobs, on_b = self.lab.home("b") / "jobs", self.lab.inside("b")
        if not on_b or subprocess.run([*on_b, "mount", "--bind", "-o", "ro", jobs, jobs], check=False).returncode:
            self.skipTest("it needs the right to mount a directory read-only")
        self.assert_no_job_fails()
