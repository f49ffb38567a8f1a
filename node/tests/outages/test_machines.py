"""One bad machine stops nobody else, and the restart of a machine or a daemon costs no result."""

import contextlib
import os
import signal
import subprocess

from outage_case import OutageCase, until


class Machines(OutageCase):
    def test_an_array_completes_beside_a_node_on_which_it_fails(self):
        self.start("ab", network=False)
        array = self.submit("array", "--array", "1-30", "--retries", "1", script='[ "$FNODE_NODE" = a ] && sleep 0.2')
        self.lab.run("a", "wait", array)
        self.assertEqual(self.job(array)["array"]["completed"], 30)

    def test_a_reboot_neither_completes_nor_fails_a_job(self):
        self.start("a", network=False)
        work = '[ -e "$1/rebooted" ] || { touch "$1/$0-$FNODE_ARRAY_INDEX"; sleep 999 & wait; }; echo >> "$1/models"'
        for name, handler in ("saves", "trap 'exit 0' TERM"), ("plain", ":"):
            self.submit(name, "--array", "1-4", script=f"{handler}; {work}")
        until(lambda: len(list(self.lab.shared.iterdir())) == 8, "all jobs run")
        # All signals are there before any process can react.
        processes = self.lab.processes("a")
        for number in signal.SIGSTOP, signal.SIGTERM, signal.SIGCONT:
            for process in reversed(processes):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, number)
        until(lambda: not self.copies("saves") and not self.copies("plain"))
        self.lab.kill("a")
        (self.lab.shared / "rebooted").touch()
        self.lab.restart("a")
        self.lab.run("a", "wait", "saves", "plain")
        self.assertEqual((self.lab.shared / "models").read_text(), "\n" * 8)

    def test_waiting_and_following_outlast_a_restart_of_the_daemon(self):
        self.start("a", network=False)
        self.submit("train")
        until(lambda: self.has_steps("train", 2))
        pipes = {"env": self.lab.environment, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        waiter = subprocess.Popen(self.lab.command("a", "wait", "train"), **pipes)
        follower = subprocess.Popen(self.lab.command("a", "logs", "--follow", "--tail", "1", "train"), **pipes)
        with waiter, follower, contextlib.ExitStack() as stack:
            stack.callback(waiter.kill), stack.callback(follower.kill)
            printed = "".join(follower.stdout.readline() for _ in range(3))
            self.lab.stop("a")
            self.assertIn("waiting for it", waiter.stderr.readline())
            self.lab.restart("a")
            (self.lab.shared / "train-ends-on-a").touch()
            printed += follower.stdout.read()
            self.assertEqual((waiter.wait(), follower.wait()), (0, 0))
        self.assertEqual(self.lab.run("a", "logs", "train")[-len(printed) :], printed)

    def test_the_name_of_a_reinstalled_machine_means_the_living_one(self):
        self.start("ab", network=False)
        self.lab.kill("b")
        until(lambda: self.lab.alive("a") == ["a"])
        self.lab.start("reinstalled", "--name", "b")
        until(lambda: "b" in self.lab.alive("a"))
        self.submit("there", "--node", "b", "--wait", script="true")
        self.assertRegex(self.lab.refused("a", "node", "remove", "b", "--yes"), r"\w{8} \(unreachable\)")

    def test_a_job_that_has_filled_its_disk_can_be_stopped(self):
        self.start("a", network=False)
        disk = self.lab.home("b")
        disk.mkdir()
        if self.lab.execute(["mount", "-t", "tmpfs", "-o", "size=400m,mode=700", "none", disk]).returncode:
            self.skipTest("it needs root")
        self.addCleanup(self.lab.execute, ["umount", "--lazy", disk])
        self.lab.start("b")
        self.lab.meet()
        self.submit("flood", "--node", "b", "--grace", "1s", script="while :; do yes; sleep 1; done")
        until(lambda: os.statvfs(disk).f_bavail == 0, "the disk is full")
        # These entries take the room that the journal still has in its last block.
        for _ in range(4):
            self.lab.run("a", "project", "note", "p", "x" * 4000)
        self.assertTrue(self.copies("flood"))
        self.lab.run("a", "stop", "flood")
        until(lambda: not self.copies("flood"), "the job ends")

    def test_a_backup_notices_that_its_disk_is_not_mounted(self):
        self.start("a", network=False)
        disk, inside = self.lab.shared / "disk", self.lab.inside("a")
        disk.mkdir()
        if not inside or self.lab.execute([*inside, "mount", "-t", "tmpfs", "none", disk]).returncode:
            self.skipTest("it needs root")
        self.lab.run("a", "backup", disk / "lab")
        self.lab.execute([*inside, "umount", disk])
        self.assertIn(f"{disk} is not mounted", self.lab.refused("a", "backup", disk / "lab"))
        self.assertEqual([path for path in disk.rglob("*") if path.is_file()], [])
