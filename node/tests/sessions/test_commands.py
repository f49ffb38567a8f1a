"""`fnode exec`, `fnode forward` and `fnode shell` without a terminal, through another node."""

import json
import random
import signal
import socket
import sys

import pytest

from node.tests.sessions.support import IS_ROOT, PATIENCE_S, SessionCase, first_byte_as_nobody

from testing.lab import until

# It answers only after the end of its input.
REVERSER = """
import socket
import subprocess
server = socket.create_server(("127.0.0.1", 0))
print(server.getsockname()[1], flush=True)
while True:
    with server.accept()[0] as client:
        client.sendall(client.makefile("rb").read()[::-1])
"""


@pytest.mark.thorough
class Commands(SessionCase):
    @pytest.mark.gate
    def test_a_command_has_the_files_variables_and_isolation_of_the_job_and_is_audited(self):
        job = self.running("--env", "WORD=plum", script="echo made > file; exec sleep 1000")
        script = 'until [ -s file ]; do sleep 0.05; done; cat file -; echo "$WORD $FNODE_NODE [$CUDA_VISIBLE_DEVICES]"'
        for node in ("desk", "worker"):
            done = self.fnode("exec", job, "--", "sh", "-c", f"{script}; echo oh >&2; exit 7", input=b"in\n", node=node)
            self.assertEqual((done.returncode, done.stdout, done.stderr), (7, b"made\nin\nplum worker []\n", b"oh\n"))
        self.refused("job may not", "exec", job, "--", self.lab.program, "invite")
        self.assertIn(f"{job} exec sh -c until", self.ok("audit", "--json"))
        self.assertEqual(self.fnode("exec", job, "no-such-program").returncode, 127)

    @pytest.mark.gate
    def test_a_shell_is_a_job_that_ends_with_it(self):
        words = ["shell", "--project", "p", "--name", "piped", "--node", "worker"]
        done = self.fnode(*words, input=b"echo $FNODE_NODE; exit 3\n")
        self.assertEqual((done.returncode, done.stdout), (3, b"worker\n"), done.stderr)
        self.assertEqual(self.in_state("piped", "failed")["ending"]["exit_code"], 3)

    @pytest.mark.gate
    def test_a_port_is_forwarded_until_the_job_ends(self):
        job = self.running("--env", f"CODE={REVERSER}", script=f'exec {sys.executable} -c "$CODE"')
        port = int(until(lambda: self.ok("logs", job).strip(), "the port"))
        forward = self.background("--json", "forward", job, port)
        local = json.loads(forward.stdout.readline())["local_port"]
        for data in (b"", random.Random(1).randbytes(1 << 20)):
            with socket.create_connection(("127.0.0.1", local), PATIENCE_S) as client:
                client.sendall(data)
                client.shutdown(socket.SHUT_WR)
                self.assertEqual(client.makefile("rb").read(), data[::-1])
        if IS_ROOT:
            self.assertEqual(first_byte_as_nobody(local), b"", "the connection of another account is closed")
        self.refused("cannot listen on port", "forward", job, f"{local}:{port}")
        self.ok("stop", job)
        self.assertEqual(forward.wait(PATIENCE_S), 0)

    def test_large_input_and_output_arrive_unchanged(self):
        job, data = self.running(), random.Random(2).randbytes(8 << 20)
        self.assertTrue(self.fnode("exec", job, "cat", input=data).stdout == data)
        self.assertEqual(self.fnode("exec", job, "head", "-c", "9", input=data).stdout, data[:9])

    def test_a_command_gets_the_signal_of_its_client_and_ends_with_the_client_or_the_job(self):
        job = self.running()
        sessions = [self.background("exec", job, "sh", "-c", "echo $$; exec sleep 1000") for _ in range(3)]
        pids = [session.stdout.readline() for session in sessions]
        sessions[0].send_signal(signal.SIGINT)
        self.assertEqual(sessions[0].wait(PATIENCE_S), 130)
        sessions[1].kill()
        self.gone(pids[0])
        self.gone(pids[1])
        detached = self.ok("exec", job, "sh", "-c", "setsid sleep 1000 >/dev/null 2>&1 & echo $!")
        self.ok("stop", job)
        self.assertEqual(sessions[2].wait(PATIENCE_S), 1)
        self.gone(pids[2])
        self.gone(detached)

    def test_the_memory_of_a_command_counts_for_the_job(self):
        job = self.running("--memory", "200MiB")
        self.fnode("exec", job, sys.executable, "-c", "import time; a = b'x' * (400 << 20); time.sleep(100)")
        self.assertEqual(self.in_state(job, "failed")["ending"]["reason"], "out_of_memory")

    def test_a_debugger_can_signal_the_job(self):
        job = self.running(script="trap 'echo got' USR1; echo $$; while :; do sleep 0.1; done")
        pid = until(lambda: self.ok("logs", job).strip(), "the process")
        self.ok("exec", "--debug", job, "sh", "-c", f"kill -USR1 {pid}")
        until(lambda: "got" in self.ok("logs", job), "the signal")

    def test_a_job_that_cannot_be_entered_says_why(self):
        self.refused("has not started", "exec", self.submit("--cpus", "999"), "true")
        ended = self.submit(script="true")
        self.in_state(ended, "completed")
        self.refused("has ended", "forward", ended, "80")
        array = self.running("--array", "1-2")
        self.refused("is an array", "exec", array, "true")
        self.assertEqual(self.ok("exec", f"{array}/2", "printenv", "FNODE_ARRAY_INDEX"), "2\n")
        self.refused("not started by fnode shell", "shell", "--attach", f"{array}/2")


@pytest.mark.thorough
class Rights(SessionCase):
    @pytest.mark.gate
    def test_only_the_user_and_admins_enter(self):
        tokens = {}
        for user in ("ada", "bob"):
            self.ok("user", "add", user)
            tokens[user] = {"FNODE_TOKEN": self.lab.json("desk", "token", "create", user, "--user", user)["token"]}
        job = self.running(**tokens["ada"])
        for who in ({}, tokens["ada"]):
            self.assertEqual(self.ok("exec", job, "printenv", "FNODE_USER", **who), "ada\n")
        for words in (["exec", job, "true"], ["forward", job, "0:80"], ["shell", "--attach", job]):
            self.refused("belongs to ada", *words, **tokens["bob"])
        self.refused("only an admin may use --debug", "exec", "--debug", job, "true", **tokens["ada"])
        self.assertRegex(self.ok("audit", "--refused"), "bob.*Enter a running job: ")
        self.lab.environment.update(tokens["ada"])
        session = self.background("exec", job, "sh", "-c", "echo $$; exec sleep 1000")
        del self.lab.environment["FNODE_TOKEN"]
        pid = session.stdout.readline()
        self.ok("user", "edit", "ada", "--disable")
        self.assertEqual(session.wait(PATIENCE_S), 1)
        self.gone(pid)
