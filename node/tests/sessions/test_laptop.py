"""The client for laptops enters jobs through the TLS port of a node. `test_ssh.py` also runs OpenSSH with it."""

import concurrent.futures
import random
import socket

import pytest

from node.tests.sessions.support import IS_ROOT, LaptopCase, first_byte_as_nobody


@pytest.mark.thorough
class Sessions(LaptopCase):
    @pytest.mark.gate
    def test_a_port_carries_both_directions_at_once_and_each_ends_alone(self):
        job, process, port = self.forwarded()
        sent = [random.Random(size).randbytes(size) for size in (0, 1, 70_000, 6 << 20)]
        with concurrent.futures.ThreadPoolExecutor() as pool:
            self.assertTrue(list(pool.map(lambda data: self.echoed(port, data), sent)) == sent)
        self.assertRegex(self.ok("audit"), f"ada.*{job} forward")
        if IS_ROOT:
            self.assertEqual(first_byte_as_nobody(port), b"", "the connection of another account is closed")
        self.ok("stop", job)
        self.assertEqual(process.wait(), 0)

    def test_rights_are_those_on_a_node(self):
        self.ok("user", "add", "bob")
        job, key = self.running(FNODE_USER="bob"), self.lab.base / "key"
        for path in (key, key.with_suffix(".pub")):
            path.write_text("ssh-ed25519 made-up")
        for code, text, *words in [
            (1, "belongs to bob", "forward", job, "80"),
            (1, "belongs to bob", "ssh-proxy", "--key", key, f"{job}.fnode", "bob"),
            (1, "nothing", "forward", "nothing", "80"),
            (2, "write a port", "forward", job, "70000"),
        ]:
            done = self.call([*self.client, *words])
            self.assertEqual((done.returncode, done.stdout), (code, b""))
            self.assertRegex(done.stderr.decode(), f"^fnode: .*{text}.*\n$")
        self.assertRegex(self.ok("audit", "--refused"), "ada.*Enter a running job: ")

    def test_a_connection_ends_with_its_token(self):
        self.log_in("brief")
        self.addCleanup(self.log_in, "again")
        with socket.create_connection(("127.0.0.1", self.forwarded()[2])) as connection:
            self.assertEqual(connection.recv(1), b"<")
            self.ok("token", "revoke", "brief", **self.submitter)
            self.assertEqual(connection.recv(1), b"")
