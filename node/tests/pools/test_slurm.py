"""Pools on a real Slurm, also through a real sshd. `scripts/test --install test_slurm` installs Slurm."""

import os
import shutil
import unittest

import pytest

from node.tests.pools.pool_case import PoolCase

from testing import slurm
from testing.lab import ROOT, until

pytestmark = pytest.mark.thorough

SSHD = shutil.which("sshd", path=f"{slurm.PATH}:{ROOT / os.environ.get('CARGO_TARGET_DIR', 'target')}/sshd/bin")
# A user may have these in the profile of the shell.
FILTERS = {"SQUEUE_STATES": "all", "SQUEUE_PARTITION": "all", "SCANCEL_PARTITION": "all"}


@unittest.skipUnless(slurm.is_available(), "needs root and Slurm")
class Slurm(PoolCase):
    engine = ["--slurm"]
    # The machines of Slurm have a common file system.
    isolated = False

    def setUp(self):
        super().setUp()
        self.slurm = self.enter(
            slurm.start(self.base / "slurm", gpus=1, more="PartitionName=short Nodes=ALL MaxTime=1")
        )
        self.lab.program = self.slurm.wrap(self.lab.program)
        self.prepare()
        self.lab.start("owner")

    def prepare(self):
        self.lab.environment.update(self.slurm.variables, **FILTERS, SBATCH_EXPORT="ALL,FNODE_CONTAINERS=off")

    def queue(self):
        return self.slurm("squeue", "-h", "-o", "%j").split()

    def test_jobs_run_in_allocations_that_end_when_they_are_idle(self):
        self.add(*self.engine, "--idle-exit", "3s")
        self.completes(self.submit("--array", "1-4", "--", "true")["id"])
        self.allocations()
        self.assertEqual(self.queue(), [])

    def test_a_job_on_two_nodes_gets_two_allocations(self):
        self.add(*self.engine, "--cpus", "2")
        self.completes(self.submit("--nodes", "2", "--", "true")["id"])
        self.allocations("joined", "joined")
        self.remove()

    def test_the_options_of_a_site_replace_those_of_the_pool(self):
        small = self.program("small", "echo fnode 1")
        for options, left_out in [
            ("--mem-per-cpu=1G --gpus-per-node=1", "--mem=|--gres"),
            ("--mem-per-gpu 1G -G 1 --cpus-per-gpu=1", "--mem=|--gres|--cpus-per-task"),
            ("--mem none --gres=none", "--mem[= ]|--gres"),
        ]:
            self.add(*self.engine, "--program", small, "--gpus", "1", "--", *options.split())
            self.assertNotRegex(self.fnode("pool", "script", "p")["script"], left_out)
            self.remove()

    def test_a_program_that_does_not_run_is_refused_or_shows_its_log(self):
        dies = "echo version GLIBC_9 not found >&2; exit 1"
        self.assertRegex(
            self.refusal(self.add, *self.engine, "--program", self.program("new", dies)), "GLIBC_9.*--program"
        )
        self.assertIn("is not fnode", self.refusal(self.add, *self.engine, "--program", "/bin/true"))
        old = self.program("old", "[ $1 = --version ] && echo fnode 0.2.1")
        self.assertIn("0.2.1 is too old", self.refusal(self.add, *self.engine, "--program", old))
        on_login_only = self.program("new", f'[ -n "$SLURM_JOB_ID" ] || exec echo fnode 1; {dies}')
        self.add(*self.engine, "--program", on_login_only, "--", "--output=own-%j.txt")
        self.submit("--", "true")
        self.assertIn("FAILED NonZeroExitCode", self.shows("ended before its node joined: version GLIBC_9 not found"))

    def test_a_waiting_allocation_shows_its_reason_survives_a_crash_and_is_cancelled(self):
        self.assertIn("invalid partition", self.refusal(self.add, *self.engine, "--", "--partition=nowhere"))
        self.add(*self.engine, "--", "--partition=short", "--comment=it's $HOME")
        job = self.submit("--array", "1-5", "--", "true")["id"]
        ids = self.allocations("queued", "queued")
        until(lambda: "PartitionTimeLimit" in self.fnode("job", "explain", job)["summary"], "the reason")
        self.assertEqual(self.slurm("squeue", "-h", "-o", "%k").splitlines(), ["it's $HOME"] * 2)
        ticket = next(self.base.glob("home/.fnode-pools/*/ticket"))
        self.assertEqual(ticket.stat().st_mode & 0o777, 0o600)
        stored = [path.read_text() for path in self.base.glob("slurm/state/hash.*/job.*/script")]
        self.assertTrue(stored and not any(ticket.read_text() in script for script in stored))
        self.lab.kill("owner")
        self.lab.restart("owner")
        self.assertEqual(self.allocations("queued", "queued"), ids)
        self.assertEqual(sorted(self.queue()), ids)
        self.fnode("stop", job)
        self.allocations()
        self.assertEqual(self.queue(), [])
        self.remove()
        until(lambda: not ticket.exists(), "the deletion of the ticket")


@unittest.skipUnless(SSHD, "needs OpenSSH")
class ThroughSsh(Slurm):
    """Only the sessions of sshd know where Slurm is."""

    engine = ["--slurm", "--ssh", "root@login"]

    def prepare(self):
        base = self.base
        self.slurm("ssh-keygen", "-q", "-N", "", "-t", "ed25519", "-f", f"{base}/key")
        self.slurm("mkdir", "-p", "/run/sshd", "/var/empty", f"{base}/bin")
        variables = f"HOME={base}/home TMPDIR={base} FNODE_JOBS_AS=node SLURM_CONF={self.slurm.variables['SLURM_CONF']}"
        variables += "".join(f" {name}={value}" for name, value in dict(FILTERS, FNODE_CONTAINERS="off").items())
        server = f"HostKey {base}/key\nAuthorizedKeysFile {base}/key.pub\nStrictModes no\nSetEnv {variables}\n"
        (base / "sshd_config").write_text(server)
        # A server that the system has not installed lacks its account.
        self.slurm("sh", "-c", f"(cat /etc/passwd; echo sshd:x:65533:65534::/run/sshd:/bin/false) > {base}/passwd")
        sshd = self.program("sshd", f"mount --bind {base}/passwd /etc/passwd; exec {SSHD} -i -f {base}/sshd_config")
        client = f"ProxyCommand unshare --mount {sshd}\nIdentityFile {base}/key\nIdentitiesOnly yes\n"
        (base / "ssh_config").write_text(f"{client}UserKnownHostsFile {base}/known\nLogLevel ERROR\n")
        (base / "known").write_text(f"login {(base / 'key.pub').read_text()}")
        (base / "bin/ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F {base}/ssh_config "$@"\n')
        (base / "bin/ssh").chmod(0o755)
        self.lab.environment["PATH"] = f"{base}/bin:{slurm.PATH}"
        self.lab.environment["SLURM_CONF"] = str(base / "sshd_config")
