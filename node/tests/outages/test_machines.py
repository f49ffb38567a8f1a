"""One bad machine stops nobody else, and the restart of a machine or a daemon costs no result."""

import contextlib
import os
import signal
import subprocess

import pytest
from node.tests.outages.outage_case import OutageCase, until


class Machines(OutageCase):
    def test_an_array_completes_beside_a_node_on_which_it_fails(self):
        self.start("ab", network=False)
        array = self.submit("array", "--array", "1-60", "--retries", "1", script='[ "$FNODE_NODE" = a ] && sleep 0.2')
        self.lab.run("a", "wait", array)
        self.assertEqual(self.job(array)["array"]["completed"], 60)
        self.assertIn("set aside b, because the jobs fail there", self.job(array)["reason"])

    @pytest.mark.thorough
    def test_a_copy_that_was_frozen_loses_to_one_that_went_on(self):
        self.start()
        self.train_on_b(train=["--lost-after", "1s"])
        frozen = self.lab.processes("b")

        def send(number):
            for process in frozen:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, number)

        with self.unplugged("b"):
            send(signal.SIGSTOP)
            until(lambda: len(self.copies("train")) == 2)
            self.assert_unchanged({"train": self.copies("train")}, 30)
            ahead = {it for it in self.copies("train") if it[0] != "b"}
            send(signal.SIGCONT)
        until(lambda: self.copies("train") == ahead, "only the replacement runs")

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

    def small_disk(self, options="size=500m", below=""):
        self.start("a", network=False)
        disk = self.lab.home("b") / below
        disk.mkdir(parents=True)
        if self.lab.execute(["mount", "-t", "tmpfs", "-o", f"{options},mode=700", "none", disk]).returncode:
            self.skipTest("it needs root")
        self.addCleanup(self.lab.execute, ["umount", "--lazy", disk])
        self.lab.start("b")
        self.lab.meet()
        until((self.lab.home("b") / "store/reserve").exists)
        return disk

    def test_a_node_works_from_its_reserve_and_stops_jobs_even_without_it(self):
        disk = self.small_disk()
        token = {"FNODE_TOKEN": self.lab.run("b", "token", "create", "key").strip()}
        for node in "ab":
            self.submit(f"stopped-at-{node}", "--node", "b", "--grace=1s", script="sleep 999; true")
            until(
                lambda name=f"stopped-at-{node}": self.job(name)["state"] == "running" == self.job(name, "b")["state"]
            )
        self.lab.stop("b")
        self.lab.execute(["cp", "/dev/zero", disk / "filler"])
        self.lab.restart("b")
        self.lab.meet()
        self.lab.run("b", "jobs", variables=token)
        until(lambda: "b: it takes no jobs, because its disk is full" in self.lab.run("a", "status"))
        self.lab.run("a", "token", "revoke", "key")
        until(lambda: self.lab.call("b", "jobs", variables=token).returncode)

        (disk / "store/reserve").rename(disk / "used")
        self.lab.execute(["cp", "/dev/zero", disk / "rest"])
        for node in "ab":
            self.lab.run(node, "stop", f"stopped-at-{node}")
            until(lambda name=f"stopped-at-{node}": not self.copies(name), "the job ends")

    def test_no_job_starts_on_a_disk_that_has_just_become_full(self):
        disk, project = self.small_disk(), self.lab.base / "small"
        project.mkdir()
        (project / "data").write_text("sent")
        job = ["--array", "1-8", "--", "sh", "-c", '[ "$FNODE_NODE" = a ]']
        self.lab.run("b", "submit", project, "--wait", "--node", "b", "--", "true")
        self.lab.execute(["cp", "/dev/zero", disk / "filler"])
        # Directories and the journal still have room, but no output has.
        os.truncate(disk / "filler", (disk / "filler").stat().st_size - (25 << 20))
        arrays = [self.lab.json("a", "submit", files, *job)["id"] for files in (project, "--no-bundle")]
        self.lab.run("a", "wait", *arrays)

    def test_neither_a_log_nor_a_file_takes_the_reserve(self):
        disk = self.small_disk()
        self.submit("chatter", "--node", "b", "--wait", script="echo first; yes | head -c 600M; echo last >/dev/stderr")
        self.assertRegex(
            self.lab.run("b", "logs", "chatter").replace("y\n", ""), r"(?s)\Afirst\n.*of output are missing.*last\n\Z"
        )
        self.submit("flood", "--node", "b", script='while :; do cat /dev/zero >> "$TMPDIR/flood"; sleep 0.2; done')
        until(lambda: self.job("flood")["state"] == "stopped")
        self.assertIn("goes on writing although the disk of b is full", self.job("flood")["ending"]["text"])
        until(lambda: (disk / "store/reserve").stat().st_size > 32 << 20, "the reserve is filled again")

    @pytest.mark.thorough
    def test_a_flood_is_stopped_on_a_node_that_is_asked_all_the_time(self):
        disk = self.small_disk()
        self.submit("flood", "--node", "b", script='while :; do cat /dev/zero >> "$TMPDIR/flood"; done 2>/dev/null')
        until(lambda: self.job("flood", "b")["state"] == "stopped", every=0)
        until(lambda: (disk / "store/reserve").stat().st_size > 32 << 20, "the reserve is filled again")

    def test_the_temporary_files_of_a_job_make_room_for_its_end(self):
        disk = self.small_disk()
        script = 'head -c 300M /dev/zero > "$TMPDIR/big"; touch "$1/written"; until [ -e "$1/go" ]; do sleep 0.05; done'
        self.submit("big", "--node", "b", script=script)
        until((self.lab.shared / "written").exists)
        (disk / "store/reserve").rename(disk / "used")
        self.lab.execute(["cp", "/dev/zero", disk / "filler"])
        os.truncate(disk / "filler", (disk / "filler").stat().st_size - (8 << 20))
        (self.lab.shared / "go").touch()
        until(lambda: self.job("big")["state"] == "completed")

    def test_a_log_survives_the_removal_of_its_file(self):
        self.start("a", network=False)
        self.submit("train", "--wait", script='echo one; rm "$FNODE_ATTEMPT_DIR/log"; echo two')
        self.assertEqual(self.lab.run("a", "logs", "train"), "one\ntwo\n")

    def test_a_node_whose_disk_turns_read_only_leaves_its_work_to_the_others(self):
        self.start("a", network=False)
        disk, image = self.lab.home("b"), self.lab.base / "image"
        script = f"mkdir {disk}; truncate -s 1G {image}; mkfs.ext4 -q {image}; mount -o loop,errors=remount-ro {image} {disk}"
        if self.lab.execute(["sh", "-ec", f"{script}; rmdir {disk}/lost+found; chmod 700 {disk}"]).returncode:
            self.skipTest("it needs root and a loop device")
        self.addCleanup(self.lab.execute, ["umount", "--lazy", disk])
        self.lab.start("b")
        self.lab.meet()
        self.lab.execute(["mount", "-o", "remount,abort", disk])
        self.lab.run("a", "wait", self.submit("array", "--array", "1-30", script="true"))
        until(lambda: self.lab.alive("a") == ["a"])

    @pytest.mark.thorough
    def test_the_status_names_a_lack_of_inodes(self):
        disk = self.small_disk("nr_inodes=3000")
        for number in range(os.statvfs(disk).f_favail - 20):
            (disk / f"small-{number}").touch()
        until(lambda: "b: it takes no jobs, because its disk has no free inodes" in self.lab.run("a", "status"))

    def test_a_read_only_directory_for_jobs_fails_none_and_is_named(self):
        jobs = self.small_disk(below="jobs")
        self.lab.execute(["mount", "-o", "remount,ro", jobs]).check_returncode()
        self.lab.run("a", "wait", self.submit("array", "--array", "1-30", script="true"))
        until(
            lambda: "b: it takes no jobs, because a disk of its data directory is read-only"
            in self.lab.run("a", "status")
        )

    def test_a_killed_job_names_its_shared_memory(self):
        self.start("a", network=False)
        path = f"/dev/shm/{self.lab.base.name}"
        self.addCleanup(os.remove, path)
        self.submit("loader", script=f"sleep 0.1; head -c 20M /dev/zero > {path}; kill -9 $$")
        self.lab.refused("a", "wait", "loader")
        self.assertRegex(self.lab.run("a", "logs", "loader"), f"of shared memory .*{path}")

    def test_an_error_names_the_dead_node_that_has_the_files(self):
        self.start("", network=False)
        self.lab.start("a", "--blobs-max", "1MiB")
        self.lab.start("holder")
        self.lab.meet()
        self.submit("train", "--node", "holder", "--wait", script="head -c 5M /dev/urandom > model")
        self.lab.kill("holder")
        self.lab.meet()
        until(lambda: "may be on holder" in self.lab.refused("a", "job", "get", "train", "--to", self.lab.base / "got"))

    def log_of_retry_without_holder(self, first_attempt, room, shuts_down=False):
        self.start("", network=False)
        self.lab.start("a", "--blobs-max", room)
        self.lab.start("holder")
        self.lab.meet()
        self.lab.run("a", "pause")
        script = f"""echo "on $FNODE_NODE"; until [ -e "$1/$FNODE_NODE" ]; do sleep 0.05; done
            [ "$FNODE_NODE" = a ] || {{ {first_attempt}; exit 1; }}"""
        self.submit("train", "--retries", "1", script=script)
        until(lambda: "on holder" in self.lab.call("a", "logs", "train").stdout)
        self.lab.run("a", "resume")
        self.lab.run("holder", "pause")
        (self.lab.shared / "holder").touch()
        until(lambda: "on a" in self.lab.call("a", "logs", "train").stdout)
        (self.lab.stop if shuts_down else self.lab.kill)("holder")
        (self.lab.shared / "a").touch()
        self.lab.run("a", "wait", "train")
        return self.lab.run("a", "logs", "train")

    def test_a_retry_does_not_warn_of_an_attempt_that_had_only_metrics(self):
        log = self.log_of_retry_without_holder("""echo '["u", "progress", 0.5, 1]' >> $FNODE_TRACK""", room="1B")
        self.assertEqual(log, "on holder\non a\n")

    def test_a_retry_warns_of_a_missing_artifact_without_a_name(self):
        write = "mkdir -p $FNODE_ARTIFACTS_DIR; head -c 5M /dev/urandom > $FNODE_ARTIFACTS_DIR/model"
        self.assertIn("files of an earlier attempt may be missing", self.log_of_retry_without_holder(write, room="1B"))

    def test_a_retry_says_how_to_get_the_files_that_are_on_a_dead_node(self):
        write = 'head -c 5M /dev/urandom | tee model > "$1/model"'
        log = self.log_of_retry_without_holder(write, room="1MiB", shuts_down=True)
        self.assertIn("files of an earlier attempt may be missing", log)
        self.lab.restart("holder")
        self.lab.meet()
        self.lab.run("holder", *log.rpartition("try fnode ")[2].split(), "--to", self.lab.base / "got")
        self.assertEqual((self.lab.base / "got/model").read_bytes(), (self.lab.shared / "model").read_bytes())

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
