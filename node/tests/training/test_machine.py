"""Nodes on the usual machine of a lab: an ordinary account with several groups, and often no user namespaces."""

import fnmatch
import json
import os
import re
import shutil
import subprocess
import unittest

from node.tests.training.nodes import SHARED, NodesCase

# isort: split
from testing.lab import until
from testing.lab_namespaces import ORDINARY_ID, WITHOUT_NAMESPACES, obstacle

FACT = "no namespaces"
# Shows Ubuntu's setting to the processes of one node.
APPARMOR = """mkdir -p /tmp/kernel/random; cd /proc/sys/kernel; cp --parents pid_max threads-max random/boot_id /tmp/kernel
echo 1 >/tmp/kernel/apparmor_restrict_unprivileged_userns; mount --bind /tmp/kernel /proc/sys/kernel"""
needs_root = unittest.skipIf(os.getuid(), "it needs root")


@unittest.skipIf(obstacle(), obstacle())
class WithoutNamespaces(NodesCase):
    def doctor(self, node, prefix):
        done = self.lab.execute([*self.lab.inside(node), *prefix, *self.lab.command(node, "--json", "doctor")])
        return {finding["subject"]: finding for finding in json.loads(done.stdout)["findings"]}

    def remedy(self, node):
        return until(lambda: self.lab.json("a", "node", "show", node)["facts"].get(FACT))

    def test_all_nodes_show_the_loss_until_it_is_mended_and_checkpoints_go_elsewhere(self):
        self.start()
        self.lab.start("a", prefix=WITHOUT_NAMESPACES)
        self.lab.start("b")
        self.lab.meet()
        command = self.remedy("a").splitlines()[1]
        self.assertIn("sysctl user.max_user_namespaces=", command)
        until(lambda: command in self.lab.run("b", "status"))
        self.assertRegex(self.fnode("doctor").stdout, f"(?s)isolation +warning.*\n{re.escape(command)}\n")
        for options, node in ((), "a"), (("--checkpoint", "out"), "b"):
            job = self.submit("echo $FNODE_NODE", *options)
            self.ended(job)
            self.assertEqual(self.lines(job), [node])
        job = self.submit("true", *SHARED)
        until(lambda: "namespaces" in self.ok("job", "explain", job))
        self.lab.stop("a", "--jobs")
        until(lambda: not self.lab.processes("a"))
        self.lab.start("a", join=False)
        self.ok("submit", "--node", "a", "--wait", "--", "true")
        self.assertNotIn(FACT, self.ok("status"))

    @needs_root
    def test_the_command_for_apparmor_names_this_installation(self):
        self.start()
        program = self.lab.programs["a"] = shutil.copy(self.lab.program, self.lab.disk("a") / "fnode of ada's $lab")
        subprocess.run([*self.lab.inside("a"), "sh", "-ec", APPARMOR], check=True)
        self.lab.start("a", prefix=WITHOUT_NAMESPACES)
        for name, script in {"sudo": 'exec "$@"', "tee": "cat", "apparmor_parser": "cat"}.items():
            self.write(name, f"#!/bin/sh\n{script}")
            (self.project / name).chmod(0o755)
        done = self.lab.execute(
            ["sh", "-c", self.remedy("a").splitlines()[1]], {"PATH": f"{self.project}:/usr/bin:/bin"}
        )
        profile = re.fullmatch(
            r"abi <abi/4.0>, profile fnode-\w+ (\S+) flags=\(unconfined\) { userns, }\n", done.stdout
        )
        self.assertTrue(profile and fnmatch.fnmatchcase(str(program), profile[1]), done)

    def test_a_directory_of_the_lab_is_shared_unless_the_job_has_inputs(self):
        self.start()
        self.lab.environment["FNODE_SHARED_DIRECTORY"] = str(self.lab.shared)
        for node in "ab":
            self.lab.start(node, prefix=WITHOUT_NAMESPACES)
        self.lab.meet()
        shared = SHARED
        job = self.submit("touch $NODE_RANK; until [ -e 0 -a -e 1 ]; do sleep 0.05; done", *shared)
        self.assertEqual(self.ended(job)["state"], "completed")
        self.ok("dataset", "add", "words", ".")
        done = self.fnode("submit", *shared, "--dataset", "words", "--follow", "--", "true")
        self.assertIn("no mount namespace", done.stdout + done.stderr)
        self.assertNotIn("does not see", done.stdout + done.stderr)
        self.assertIn("not if the job has datasets", self.doctor("a", WITHOUT_NAMESPACES)["shared directory"]["text"])

    @needs_root
    def test_the_doctor_of_root_tries_as_another_user_and_counts_queues(self):
        self.start()
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(["unshare", "--user", "sh", "-c", "echo; read end"], **pipes) as holder:
            holder.stdout.readline()
            for name in "uid_map", "gid_map":
                with open(f"/proc/{holder.pid}/{name}", "w") as file:
                    file.write("0 0 65536")
            enter = ["nsenter", "--user", f"--target={holder.pid}"]
            self.assertEqual(self.doctor("a", enter)["isolation"]["verdict"], "good")
            # These limits belong to the new namespace.
            limit = "cd /proc/sys/user; echo 0 >max_user_namespaces; echo 0 >max_inotify_instances"
            subprocess.run([*enter, "sh", "-ec", limit], check=True)
            found = self.doctor("a", enter)
        self.assertIn("start cold", found["isolation"]["text"])
        self.assertEqual([found[name]["verdict"] for name in ("shared directory", "file events")], ["warning"] * 2)


@unittest.skipIf(obstacle(), obstacle())
class Programs(NodesCase):
    def log(self, script, state="completed"):
        job = self.submit(script)
        self.assertEqual(self.ended(job)["state"], state, self.ok("logs", job))
        return self.ok("logs", job)

    @needs_root
    @unittest.skipUnless(shutil.which("rsync"), "it needs rsync")
    def test_an_account_with_groups_copies_shared_data_and_learns_what_it_cannot_do(self):
        self.start()
        data, group = self.lab.shared / "data", ORDINARY_ID + 1
        data.write_text("rows\n")
        data.chmod(0o640)
        os.chown(data, 0, group)
        self.lab.programs["a"] = shutil.copy(self.lab.program, self.lab.disk("a"))
        os.chown(self.lab.disk("a"), ORDINARY_ID, ORDINARY_ID)
        tools = self.lab.shared / "bin"
        tools.mkdir()
        (tools / "snap").write_text("#!/bin/sh\necho snap-confine is packaged without necessary permissions; exit 1")
        (tools / "snap").chmod(0o755)
        (tools / "uv").symlink_to("snap")
        prefix = ["setpriv", f"--reuid={ORDINARY_ID}", f"--regid={ORDINARY_ID}", f"--groups={group}"]
        variables = {"PATH": f"{tools}:/usr/bin:/bin"}
        self.lab.start("a", prefix=prefix, variables=variables)
        copied = self.log(f"rsync -a {self.lab.shared}/ $TMPDIR && cd $TMPDIR && cat data && stat -c '%a %g' data")
        self.assertEqual(copied, f"rows\n640 {ORDINARY_ID}\n")
        for command in f"chgrp {group}", "chown 65534:65534":
            self.assertIn("cannot give files another group", self.log(f"{command} README", "failed"))
        if shutil.which("fakeroot", path="/usr/bin"):
            self.assertEqual(self.log("fakeroot sh -c 'chown 7:7 README && stat -c %u README'"), "7\n")
        self.assertIn("snaps need privileges", self.log("uv", "failed"))
        doctor = self.lab.execute([*self.lab.inside("a"), *prefix, *self.lab.command("a", "doctor")], variables)
        self.assertNotRegex(doctor.stdout, f"\nuv +warning|{tools}/uv")

    @needs_root
    def test_a_job_learns_that_a_daemon_has_taken_its_path_for_one_of_the_machine(self):
        self.start()
        (machine := self.lab.shared / "opt").mkdir()
        self.lab.start("a", prefix=["unshare", "-m", "sh", "-c", f'mount --bind {machine} /var/opt && exec "$@"', "-"])
        self.assertEqual(self.log("true"), "")
        self.assertIn("mount $FNODE_ATTEMPT_DIR/work", self.log(f"mkdir -p {machine}/job/work"))

    @unittest.skipUnless(
        shutil.which("sshfs") and os.access("/dev/fuse", os.W_OK), "it needs sshfs, sftp-server and /dev/fuse"
    )
    def test_the_doctor_names_an_old_sshfs(self):
        self.start()
        self.write("sshfs", "#!/bin/sh\necho SSHFS version 2.8; echo FUSE library version: 2.9.7 >&2")
        (self.project / "sshfs").chmod(0o755)
        self.assertIn(
            "sshfs is too old", self.lab.call("a", "doctor", variables={"PATH": f"{self.project}:/usr/bin:/bin"}).stdout
        )

    def test_jobs_share_the_cache_of_the_compiler_of_torch(self):
        self.start("a")
        script = (
            "mkdir -p $TORCHINDUCTOR_CACHE_DIR && cd $TORCHINDUCTOR_CACHE_DIR && echo x >>kernels && wc -l <kernels"
        )
        self.assertEqual([self.log(script), self.log(script)], ["1\n", "2\n"])

    @unittest.skipUnless(shutil.which("strace"), "it needs strace")
    def test_no_filter_turns_on_the_defences_against_speculation(self):
        self.start()
        calls = self.lab.shared / "calls"
        trace = ["strace", "-DDD", "-fqq", "-e", "trace=seccomp", "-o", str(calls)]
        self.lab.start("a", prefix=["sh", "-c", 'exec "$@" >/dev/null 2>&1', "sh", *trace])
        self.log("true")
        flags = until(lambda: re.findall(r"SECCOMP_SET_MODE_FILTER, (\w+)", calls.read_text()))
        self.assertEqual(set(flags), {"SECCOMP_FILTER_FLAG_SPEC_ALLOW"})

    @unittest.skipUnless(shutil.which("strace"), "it needs strace")
    def test_a_slow_runner_dates_the_start_before_all_that_the_job_does(self):
        self.start()
        forks = "/^(clone|vfork)"
        trace = [
            "strace",
            "-DDD",
            "-fqq",
            "-e",
            f"trace={forks}",
            "-e",
            f"inject={forks}:delay_exit=50000",
            "-o",
            os.devnull,
        ]
        self.lab.start("a", prefix=["sh", "-c", 'exec "$@" >/dev/null 2>&1', "sh", *trace])
        job = self.submit("exec date +%s%3N")
        self.assertLessEqual(self.ended(job)["started_unix_ms"], int(self.lines(job)[0]))
