"""Real nodes for the tests of sessions. Commands go to the node `desk`, and jobs run on `worker`."""

import json
import os
import pathlib
import shlex
import shutil
import socket
import subprocess
import sys
import threading
import unittest
import zipfile

ROOT = pathlib.Path(__file__).resolve().parents[3]

from testing.lab import Lab, until  # noqa: E402

PATIENCE_S = 300
IS_ROOT = os.geteuid() == 0
NOBODY = 65534
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
PATH = f"{os.environ['PATH']}:/usr/sbin:{TARGET / 'sshd/bin'}"
# It speaks first, and again after the end of its input.
ECHO = """import socketserver
class Echo(socketserver.BaseRequestHandler):
    def handle(self):
        self.request.sendall(b"<")
        while data := self.request.recv(1 << 16):
            self.request.sendall(data)
        self.request.sendall(b">")
server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Echo)
print(server.server_address[1])
server.serve_forever()"""


def first_byte_as_nobody(port):
    """Only root can call this."""
    client = f"import os, socket; os.write(1, socket.create_connection(('127.0.0.1', {port})).recv(1))"
    nobody = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
    return subprocess.check_output([*nobody, "/usr/bin/python3", "-c", client], timeout=PATIENCE_S)


class SessionCase(unittest.TestCase):
    """The tests of a class share their nodes. With `is_ordinary`, the nodes never run as root."""

    is_ordinary = False
    variables = {}
    config = ""

    @classmethod
    def setUpClass(cls):
        cls.lab = lab = Lab.of(cls)
        lab.base.chmod(0o755)
        lab.environment.update(TERM="xterm", **cls.variables)
        if cls.is_ordinary and IS_ROOT:
            homes = [lab.disk(name) / "home" for name in ("desk", "worker")]
            for directory in (lab.base, lab.base / "home", *homes, *(home.parent for home in homes)):
                directory.mkdir(exist_ok=True)
                os.chown(directory, NOBODY, NOBODY)
            real, lab.program = shutil.copy(lab.program, lab.shared / "fnode"), lab.shared / "as-nobody"
            user = f"--reuid {NOBODY} --regid {NOBODY} --clear-groups"
            lab.program.write_text(f'#!/bin/sh\nexec setpriv {user} {real} "$@"\n')
            lab.program.chmod(0o755)
        for name in ("desk", "worker"):
            lab.start(name, "--cpus", "16", "--gpus", "0", config=cls.config)
        lab.meet()

    def command(self, *argv, node="desk"):
        return self.lab.command(node, *argv)

    def call(self, command, input=b"", **variables):
        options = {"env": {**self.lab.environment, **variables}, "cwd": self.lab.base, "timeout": PATIENCE_S}
        return subprocess.run(command, input=input, capture_output=True, check=False, **options)

    def fnode(self, *argv, node="desk", **more):
        return self.call(self.command(*argv, node=node), **more)

    def ok(self, *argv, **more):
        done = self.fnode(*argv, **more)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.decode()

    def refused(self, pattern, *argv, **more):
        done = self.fnode(*argv, **more)
        self.assertNotEqual(done.returncode, 0, done.stdout)
        self.assertRegex(done.stderr.decode().splitlines()[-1], pattern)

    def background(self, *argv, program=()):
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        command = [*program, *argv] if program else self.command(*argv)
        process = self.enterContext(subprocess.Popen(command, env=self.lab.environment, **pipes))
        self.addCleanup(process.kill)
        return process

    def submit(self, *options, script="exec sleep 1000", **variables):
        words = ["submit", "--no-bundle", "--project", "p", "--node", "worker", *options, "--", "sh", "-c", script]
        job = self.ok(*words, **variables).split()[1]
        self.addCleanup(self.fnode, "stop", job)
        return job

    def running(self, *options, **more):
        job = self.submit(*options, **more)
        self.in_state(job, "running")
        return job

    def in_state(self, job, state):
        return until(lambda: (now := self.lab.json("desk", "job", "show", job))["state"] == state and now, state)

    def gone(self, pid):
        until(lambda: not os.path.exists(f"/proc/{int(pid)}/fd/1"), f"the end of process {pid}")


class LaptopCase(SessionCase):
    """Ada has only the wheel for laptops, and has logged in to the node `desk`."""

    config = 'page = "127.0.0.1:0"\n'
    submitter = {"FNODE_USER": "ada"}
    python = [sys.executable]

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.packages = cls.lab.base / "100% packages"
        wheel = subprocess.check_output(
            [sys.executable, ROOT / "scripts/package", "client", "--output", cls.lab.base], text=True
        )
        with zipfile.ZipFile(wheel.split(" (")[0]) as archive:
            archive.extractall(cls.packages)
        cls.prepare_laptop()
        cls.client = ["env", f"PYTHONPATH={cls.packages}", *cls.python, "-m", "foundations._laptop"]
        cls.lab.run("desk", "user", "add", "ada")
        cls().log_in("laptop")

    @classmethod
    def prepare_laptop(cls):
        """Only her shell has this variable."""
        cls.python = [f"XDG_CONFIG_HOME={cls.lab.base / 'settings'}", *cls.python]

    def log_in(self, token):
        made = self.fnode("token", "create", token, "--user", "ada")
        self.laptop("login", *made.stderr.split()[-3:], input=made.stdout)

    def laptop(self, *argv, **more):
        done = self.call([*self.client, *argv], **more)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout.decode()

    def forwarded(self):
        """Returns a job with a server, the process of `fnode forward`, and its port."""
        job = self.running(script=f"exec python3 -c '{ECHO}'", **self.submitter)
        process = self.background(
            "forward", "--json", job, until(lambda: self.ok("logs", job).strip()), program=self.client
        )
        return job, process, json.loads(process.stdout.readline() or self.fail(process.stderr.read()))["local_port"]

    def echoed(self, port, data):
        with socket.create_connection(("127.0.0.1", port), PATIENCE_S) as connection, connection.makefile(
            "rb"
        ) as answer:
            threading.Thread(target=lambda: (connection.sendall(data), connection.shutdown(socket.SHUT_WR))).start()
            received = answer.read()
        self.assertEqual(received[:1] + received[-1:], b"<>")
        return received[1:-1]


class Terminal:
    """A window of tmux with a shell, in which `fnode` talks to the node `desk`."""

    def __init__(self, case):
        if not shutil.which("tmux"):
            case.skipTest("not installed: tmux")
        self.case, self.socket = case, case.lab.base / f"tmux-{os.urandom(4).hex()}"
        self.tmux("-f", "/dev/null", "new-session", "-d", "-x", "200", "-y", "50", "PS1='local> ' sh")
        case.addCleanup(self.close)
        self.type(f'fnode() {{ {shlex.join(case.command())} "$@"; }}; clear')

    def tmux(self, *words):
        return self.case.call(["tmux", "-u", "-S", self.socket, *words]).stdout.decode()

    def type(self, line):
        self.tmux("send-keys", "-l", "--", line + "\r")

    def screen(self):
        return self.tmux("capture-pane", "-p", "-J")

    def shows(self, text):
        return until(lambda: text in (now := self.screen()) and now, lambda: f"{text!r} in\n{self.screen()}")

    def close(self):
        self.tmux("kill-server")
