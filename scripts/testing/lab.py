"""Real nodes on this machine for scripts/demo and scripts/bench, driven by the public command line alone."""

import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
# Maximum time for a command or a wait. It only catches a hang, so it has ample room for a slow machine.
DEADLINE_S = 300


class Failed(Exception):
    """A command or a check failed."""


def check_rust():
    """Exits with a message unless this machine has a Rust that can build the program."""
    wanted = workspace_setting("rust-version")
    remedy = f"install Rust {wanted} or newer (https://rustup.rs), or a package of fnode as docs/install.md says"
    if not shutil.which("cargo"):
        sys.exit(f"cannot build fnode without cargo; {remedy}")
    shown = subprocess.run(["cargo", "--version"], stdout=subprocess.PIPE, text=True, check=False).stdout
    found = re.match(r"cargo (\d+)\.(\d+)", shown)
    if not found:
        sys.exit(f"cannot build fnode, because cargo --version fails; {remedy}")
    if [int(part) for part in found.groups()] < [int(part) for part in wanted.split(".")[:2]]:
        sys.exit(f"cannot build fnode with {found[0]}, which is too old; run rustup update, or {remedy}")


def build_command(profile):
    """With the profile dev, this command builds nothing that the tests do not need as well."""
    return ["cargo", "build", "--profile", profile, "--locked", "-p", "node", "--bin", "fnode"]


def build(profile="release"):
    """Returns the path of the program. Builds it if necessary, unless FNODE_BIN names one."""
    given = os.environ.get("FNODE_BIN")
    if given:
        return pathlib.Path(given).resolve()
    check_rust()
    print("building the program; the first time takes minutes", file=sys.stderr, flush=True)
    command = build_command(profile)
    if not sys.stderr.isatty():
        command.append("--quiet")
    if subprocess.run(command, cwd=ROOT, check=False).returncode != 0:
        sys.exit("fnode was not built; the reason is above")
    target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    return (ROOT / target / ("debug" if profile == "dev" else profile) / "fnode").resolve()


def workspace_setting(name):
    return re.search(rf'^{name} = "(.*)"$', (ROOT / "Cargo.toml").read_text(), re.MULTILINE).group(1)


def version():
    """The version of the program in this checkout."""
    return workspace_setting("version")


def until(what, seconds, poll):
    """Calls `poll` until it returns a true value, and returns that value."""
    deadline = time.monotonic() + seconds
    while True:
        found = poll()
        if found:
            return found
        if time.monotonic() > deadline:
            raise Failed(f"{what}: not within {seconds} s")
        time.sleep(0.1)


class Lab:
    """Nodes on loopback, each with a data directory of its own below one temporary directory."""

    def __init__(self, program, below=None):
        self.program, self.nodes, self.down = program, [], set()
        self.base = pathlib.Path(tempfile.mkdtemp(prefix="fnode-lab-", dir=below))
        environment = {name: value for name, value in os.environ.items() if not name.startswith("FNODE_")}
        # Killed nodes must not restart, and the cache directory of the user must stay untouched.
        own = {"FNODE_RESPAWN": "0", "NO_COLOR": "1", "XDG_CACHE_HOME": str(self.base / "cache")}
        # Jobs of all users must be able to write to the temporary directory.
        own["FNODE_JOBS_AS"] = "node"
        own["FNODE_CONTAINERS"] = "off"
        self.environment = {**environment, **own}

    def home(self, node):
        return self.base / node

    def run(self, node, *argv, timeout=DEADLINE_S, **more):
        """Runs one command of `node`'s command line; returns what it printed."""
        command = [self.program, "--home", self.home(node), *argv]
        done = subprocess.run(
            command, env=self.environment, capture_output=True, text=True, timeout=timeout, check=False, **more
        )
        if done.returncode != 0:
            shown = " ".join(str(arg) for arg in argv)
            raise Failed(f"fnode {shown} on {node} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout

    def json(self, node, *argv, **more):
        return json.loads(self.run(node, "--json", *argv, **more))

    def start(self, node, *argv):
        """Starts a node; it founds the cluster if it is the first, else it joins."""
        command = ["start", "--detach", "--name", node, "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0", "--no-mdns"]
        ticket = ""
        if self.nodes:
            ticket = self.run(self.nodes[0], "invite", "--ttl", "10m").strip().splitlines()[-1]
            command += ["--join", "-"]
        self.nodes.append(node)
        self.run(node, *command, *argv, input=ticket)

    def restart(self, node):
        """Starts a node again that was killed."""
        self.down.discard(node)
        self.run(node, "start", "--detach", "--name", node, "--listen", "127.0.0.1:0", "--api", "127.0.0.1:0", "--no-mdns")

    def alive(self, node):
        """Names of the nodes that `node` sees alive, itself included."""
        # A node that is only known by hearsay has its id as its name.
        nodes = self.json(node, "status")["nodes"]
        return [seen["name"] for seen in nodes if seen["presence"] == "alive" and seen["name"] != seen["id"][:8]]

    def meet(self):
        """Waits until every node sees every other."""
        count = len(self.nodes)
        until(
            f"{count} nodes see each other",
            DEADLINE_S,
            lambda: all(len(self.alive(node)) == count for node in self.nodes),
        )

    def processes(self, node):
        """Process ids of everything that runs for `node`: daemon, runner, jobs. They all name its directory."""
        mark = str(self.home(node)).encode()
        found = []
        for entry in pathlib.Path("/proc").iterdir():
            if not entry.name.isdigit() or int(entry.name) == os.getpid():
                continue
            try:
                argv = (entry / "cmdline").read_bytes() + b"\0" + (entry / "environ").read_bytes()
            except OSError:
                continue
            if any(mark == part or mark + b"/" in part or part.endswith(b"=" + mark) for part in argv.split(b"\0")):
                found.append(int(entry.name))
        return found

    def kill(self, node):
        """Kills all processes of the node, like a power cut."""
        self.down.add(node)
        for process in self.processes(node):
            try:
                os.kill(process, signal.SIGKILL)
            except ProcessLookupError:
                pass

    def close(self):
        for node in self.nodes:
            if node not in self.down:
                try:
                    self.run(node, "shutdown", "--jobs", timeout=15)
                except (Failed, subprocess.TimeoutExpired):
                    pass
            deadline = time.monotonic() + 5
            while self.processes(node):
                if time.monotonic() > deadline:
                    self.kill(node)
                time.sleep(0.05)
        shutil.rmtree(self.base, ignore_errors=True)
