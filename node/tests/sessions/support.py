"""Real nodes for the tests of sessions. Commands go to the node `desk`, and jobs run on `worker`."""

import os
import pathlib
import shlex
import shutil
import subprocess
import sys
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[3]
sys.path.insert(0, str(ROOT / "scripts/testing"))

from lab import Lab, until  # noqa: E402

PATIENCE_S = 300
IS_ROOT = os.geteuid() == 0
NOBODY = 65534


class SessionCase(unittest.TestCase):
    """The tests of a class share their nodes. With `is_ordinary`, the nodes never run as root."""

    is_ordinary = False
    variables = {}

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
            lab.start(name, "--cpus", "16", "--gpus", "0")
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

    def background(self, *argv):
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        process = self.enterContext(subprocess.Popen(self.command(*argv), env=self.lab.environment, **pipes))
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
