"""Real nodes for all Python tests, benchmarks and demonstrations, driven by the command line. See CONTRIBUTING.md."""

from __future__ import annotations

import atexit
import contextlib
import functools
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
import unittest
import uuid
import warnings
from pathlib import Path
from typing import Any, Callable, Iterable, Mapping, Optional, Sequence

from testing.lab_disks import Disk, disk_obstacle
from testing.lab_namespaces import FIREWALL, WITHOUT_NAMESPACES, Namespace, Network, obstacle

ROOT = Path(__file__).resolve().parents[2]
# Maximum time for a command or a wait. It only catches a hang, so it has ample room for a slow machine.
DEADLINE_S = int(os.environ.get("FNODE_TEST_DEADLINE", "300"))
# Killed nodes must not restart, and the users of the tests have no accounts on this machine.
SETTINGS = {"FNODE_RESPAWN": "0", "FNODE_JOBS_AS": "node", "FNODE_CONTAINERS": "off", "NO_COLOR": "1"}
# Most tests with a lost node wait for what follows. Those of outages set this back.
SETTINGS["FNODE_LOST_AFTER"] = "2s"
# With FNODE_TEST_NAMESPACES=0, each node without a `prefix` runs as on stock Ubuntu 24.04.
HAS_NAMESPACES = os.environ.get("FNODE_TEST_NAMESPACES") != "0"
# With huge pages, the allocator of rustc causes a third of the page faults.
HUGE_PAGES = {"MALLOC_CONF": "thp:always,metadata_thp:always"}
BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
Variables = Optional[Mapping[str, object]]
_open_labs: list[Lab] = []


class Failed(Exception):
    """A command or a check failed."""


def check_rust() -> None:
    """Exits with a message unless this machine has a Rust that can build the program."""
    wanted = workspace_setting("rust-version")
    remedy = f"install Rust {wanted} or newer (https://rustup.rs), or a package of fnode as docs/start/install.md says"
    if not shutil.which("cargo"):
        sys.exit(f"cannot build fnode without cargo; {remedy}")
    shown = subprocess.run(["cargo", "--version"], stdout=subprocess.PIPE, text=True, check=False).stdout
    found = re.match(r"cargo (\d+)\.(\d+)", shown)
    if not found:
        sys.exit(f"cannot build fnode, because cargo --version fails; {remedy}")
    if [int(part) for part in found.groups()] < [int(part) for part in wanted.split(".")[:2]]:
        sys.exit(f"cannot build fnode with {found[0]}, which is too old; run rustup update, or {remedy}")


def build_command(profile: str) -> list[str]:
    """With the profile dev, this command builds nothing that the tests do not need as well."""
    package = [] if profile == "dev" else ["-p", "node"]
    features = ["--no-default-features"] if profile == "demo" else []
    return ["cargo", "build", "--profile", profile, "--locked", *package, "--bin", "fnode", *features]


def build(profile: str = "release") -> Path:
    """Returns the path of the program. Builds it if necessary, unless FNODE_BIN names one."""
    given = os.environ.get("FNODE_BIN") or os.environ.get("FNODE_TEST_BIN")
    if given:
        return Path(given).resolve()
    check_rust()
    print("building the program; the first time takes minutes", file=sys.stderr, flush=True)
    command = build_command(profile)
    if profile != "demo" and not sys.stderr.isatty():
        command.append("--quiet")
    if subprocess.run(command, cwd=ROOT, env={**os.environ, **HUGE_PAGES}, check=False).returncode != 0:
        sys.exit("fnode was not built; the reason is above")
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    return (ROOT / target / ("debug" if profile == "dev" else profile) / "fnode").resolve()


def workspace_setting(name: str) -> str:
    return re.findall(rf'^{name} = "(.*)"$', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[0]


def version() -> str:
    """The version of the program in this checkout."""
    return workspace_setting("version")


def until(poll: Callable[[], Any], what: object = "", seconds: float = DEADLINE_S, every: float = 0.1) -> Any:
    """Calls `poll` until it returns a true value, and returns that value.

    A failure shows the state of the nodes, and `what`: a text, or a function that describes what is there instead.
    """
    deadline = time.monotonic() + seconds
    while not (found := poll()):
        if time.monotonic() > deadline:
            states = "".join(lab.describe() for lab in _open_labs)
            raise Failed(f"{what() if callable(what) else what or 'a condition'}: not within {seconds} s{states}")
        time.sleep(every)
    return found


def files_below(directory: Path) -> list[Path]:
    """All files in a directory of a running node. If the node moves a directory meanwhile, the search starts again."""

    def on_error(error: OSError) -> None:
        if isinstance(error, FileNotFoundError):
            raise error

    while directory.is_dir():
        with contextlib.suppress(FileNotFoundError):
            paths = (Path(at, name) for at, _, names in os.walk(directory, onerror=on_error) for name in names)
            return sorted(path for path in paths if path.is_file())
    return []


def files_with(directory: Path, wanted: bytes) -> list[Path]:
    """Those of the `files_below` that contain these bytes."""
    found = []
    for path in files_below(directory):
        with contextlib.suppress(FileNotFoundError):
            if wanted in path.read_bytes():
                found.append(path)
    return found


def faketime() -> dict[str, str]:
    """The variables with which FAKETIME shifts the date of a program. Its timers and the times of files stay right."""
    pattern = "faketime/libfaketimeMT.so.1"
    for library in (*Path("/usr").glob(f"lib*/{pattern}"), *Path("/usr/lib").glob(f"*/{pattern}")):
        timers = {"FAKETIME_DONT_FAKE_MONOTONIC": "1", "FAKETIME_FORCE_MONOTONIC_FIX": "0"}
        withheld = {"FOUNDATIONS_WITHHOLD": "FAKETIME* NO_FAKE_STAT"}
        return {"LD_PRELOAD": str(library), "NO_FAKE_STAT": "1", **timers, **withheld}
    raise unittest.SkipTest("it needs faketime")


def exposed_ports(process: int) -> list[int]:
    """The TCP ports on which a process listens beyond loopback."""
    sockets, ports = set(), []
    with contextlib.suppress(OSError):
        for link in Path(f"/proc/{process}/fd").iterdir():
            with contextlib.suppress(OSError):
                sockets.add(os.readlink(link))
        for table in "tcp", "tcp6":
            for row in map(str.split, Path(f"/proc/{process}/net/{table}").read_text().splitlines()[1:]):
                address, port = row[1].split(":")
                is_loopback = re.fullmatch("(0{16}FFFF0000)?.{6}7F|0{24}01000000", address)
                if row[3] == "0A" and f"socket:[{row[9]}]" in sockets and not is_loopback:
                    ports.append(int(port, 16))
    return ports


def send_signal(number: int, processes: Iterable[int]) -> None:
    for process in processes:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process, number)


def _has_halted(process: int) -> bool:
    """Whether a process that was sent SIGSTOP runs no more code. The first thread that stops takes the others along."""
    states = []
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{process}/task"):
            with contextlib.suppress(OSError):
                states.append(Path(f"/proc/{process}/task/{thread}/stat").read_bytes().rpartition(b")")[2].split()[0])
    return len(states) < 2 or b"T" in states


def _output(done: subprocess.CompletedProcess[str]) -> str:
    if done.returncode != 0:
        raise Failed(f"{[str(word) for word in done.args]} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


class Lab:
    """A cluster below the temporary directory `base`, where the test also keeps the files of the submitter.

    Each node has its own home and /tmp. Of `base`, it sees only its own files and the directory `shared`.
    Without `isolated`, all nodes use the file system and the home of the tester.
    With `network`, each node has its own address on a switch. Commands reach it, but its ports are not on loopback.
    With `disks`, each `disk(node)` is a file system that loses its unsynced writes at `kill`.
    """

    def __init__(
        self,
        program: Path | None = None,
        below: Path | None = None,
        *,
        isolated: bool = True,
        network: bool = False,
        disks: bool = False,
    ) -> None:
        if disks and disk_obstacle():
            raise unittest.SkipTest(disk_obstacle())
        if network and obstacle(network=True):
            raise unittest.SkipTest(obstacle(network=True))
        self.program = program or build("dev")
        # The nodes that have another program, such as an earlier release.
        self.programs: dict[str, Path] = {}
        self.clocks: dict[str, str] = {}
        self.nodes: list[str] = []
        self.down: set[str] = set()
        self.base = Path(tempfile.mkdtemp(prefix="fnode-lab-", dir=below)).resolve()
        self.shared = self.base / "shared"
        self.shared.mkdir()
        self.isolated, self.network = isolated, Network() if network else None
        self.has_disks = disks
        self.has_boot_ids = isolated or disks
        self.disks: dict[str, Disk] = {}
        self._spaces: dict[str, Namespace] = {}
        self._starts: dict[str, tuple[list[str], Sequence[object], dict[str, Any]]] = {}
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("FNODE_")}
        self.environment = {**inherited, **SETTINGS, "XDG_CACHE_HOME": str(self.base / "cache")}
        if isolated:
            (self.base / "home").mkdir()
            self.environment = {
                name: value for name, value in self.environment.items() if not re.match("XDG_.*_HOME", name)
            }
            self.environment["HOME"] = str(self.base / "home")
        self.owner = os.getpid()
        _open_labs.append(self)

    @classmethod
    def of(cls, case: Any, **options: Any) -> Lab:
        """A lab that ends with a test, or with a class of tests."""
        lab = cls(**options)
        (case.addCleanup if isinstance(case, unittest.TestCase) else case.addClassCleanup)(lab.close)
        return lab

    def disk(self, node: str) -> Path:
        """The directory that only this node sees. It has the data directory, and `home` and `tmp` of the machine."""
        disk = self.base / "nodes" / node
        if node not in self.disks:
            disk.mkdir(parents=True, exist_ok=True)
            if self.has_disks:
                self.disks[node] = Disk(self._hardware(node) / "image", disk)
        return disk

    def _hardware(self, node: str) -> Path:
        """The directory with the boot id of a machine and the image of its disk."""
        directory = self.base / "hardware" / node
        directory.mkdir(parents=True, exist_ok=True)
        return directory

    def flush(self) -> None:
        """Makes all files on the `disks` durable, as if they had been written long ago."""
        for disk in self.disks.values():
            disk.flush()

    def home(self, node: str) -> Path:
        """The data directory of a node."""
        return self.disk(node) / "data"

    def api(self, node: str) -> Any:
        """The `addr` and the `token` of the HTTP API, and the `pid` of the daemon."""
        return json.loads((self.home(node) / "api.json").read_text())

    def clock(self, node: str) -> dict[str, str]:
        """The variables that give a program the clock of a node."""
        return {**faketime(), "FAKETIME": self.clocks[node]} if self.clocks.get(node) else {}

    def colleague(self, name: str, node: str) -> Colleague:
        return Colleague(self, name, node)

    def command(self, node: str, *argv: object) -> list[str]:
        return [str(word) for word in (self.programs.get(node, self.program), "--home", self.home(node), *argv)]

    def command_on(self, node: str, directory: Path, *argv: object) -> list[str]:
        """A command of fnode that runs on the machine of a node, and so has its files and its boot id."""
        home = f"HOME={self.disk(node) / 'home'}"
        return [*self.inside(node), "env", "-C", str(directory), "-u", "TMPDIR", home, *self.command(node, *argv)]

    def execute(
        self, command: Sequence[str], variables: Variables = None, **more: Any
    ) -> subprocess.CompletedProcess[str]:
        """Runs any program. None in `variables` removes a variable, and `more` has options of `subprocess.run`."""
        merged = {**self.environment, **(variables or {})}
        environment = {name: str(value) for name, value in merged.items() if value is not None}
        options = {"timeout": DEADLINE_S, "errors": "replace", **({} if "stdin" in more else {"input": ""}), **more}
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False, **options)

    def call(
        self, node: str, *argv: object, variables: Variables = None, **more: Any
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command of fnode that may fail."""
        return self.execute(self.command(node, *argv), {**self.clock(node), **(variables or {})}, **more)

    def run(self, node: str, *argv: object, **more: Any) -> str:
        """Runs a command that must succeed, and returns its output."""
        return _output(self.call(node, *argv, **more))

    def json(self, node: str, *argv: object, **more: Any) -> Any:
        return json.loads(self.run(node, "--json", *argv, **more))

    def refused(self, node: str, *argv: object, **more: Any) -> str:
        """Runs a command that must fail, and returns its messages."""
        done = self.call(node, *argv, **more)
        if done.returncode == 0:
            raise Failed(f"{argv} was not refused:\n{done.stdout}{done.stderr}")
        return done.stderr

    def start(
        self,
        node: str,
        *argv: object,
        config: str = "",
        variables: Variables = None,
        clock: str = "",
        desk: bool = False,
        firewall: bool = False,
        join: bool = True,
        ticket: str = "",
        prefix: Sequence[str] = (),
    ) -> str:
        """Starts a node with options of `fnode start`. It joins the nodes that run, or founds the cluster.

        Returns its warnings.

        :param config: the text of its config.toml.
        :param clock: the error of its clock, such as "+3h" or "-400d". The commands for this node have it, too.
        :param desk: it is the submitter's machine, and sees all files except those of other nodes.
        :param firewall: it drops new incoming connections. This needs a lab with a network.
        :param prefix: a program that runs the node, such as one that changes the user.
        """
        if firewall and not self.network:
            raise Failed("a firewall needs Lab(network=True)")
        self.clocks[node] = clock
        own: dict[str, Any] = {}
        if self.isolated and not desk:
            own.update(HOME=self.disk(node) / "home", TMPDIR=None)
            own["HOME"].mkdir(exist_ok=True)
        if config:
            self.home(node).mkdir(mode=0o700, exist_ok=True)
            (self.home(node) / "config.toml").write_text(config)
        self.inside(node, desk)
        if node in self.disks and node not in self.nodes:
            self.disks[node].flush()
        prefix = list(prefix if prefix or HAS_NAMESPACES else WITHOUT_NAMESPACES)
        if firewall:
            self._spaces[node].run("nft", "-f", "-", text=FIREWALL)
        self._starts[node] = prefix, argv, {**own, **(variables or {})}
        others = [other for other in self.running() if join and other != node]
        return self.restart(node, ticket=ticket or (self.ticket(others[0]) if others else ""))

    def ticket(self, node: str) -> str:
        return self.run(node, "invite", "--ttl", "10m").split()[-1]

    def restart(self, node: str, *argv: object, ticket: str = "", variables: Variables = None) -> str:
        """Starts a stopped or killed node, with its first options unless others are given."""
        prefix, first, own = self._starts[node]
        enter = [*(self._spaces[node].enter if node in self._spaces else []), *prefix]
        words = ["start", "--detach", "--no-mdns", *(argv or first)]
        addresses = {} if self.network else {"--listen": "127.0.0.1:0", "--api": "127.0.0.1:0"}
        for option, value in {"--name": node, **addresses}.items():
            words += [] if option in words else [option, value]
        command = self.command(node, *words, *["--join", "-"] * bool(ticket))
        self.nodes += [node] * (node not in self.nodes)
        self.down.add(node)
        variables = {"FNODE_HOME": None, **self.clock(node), **own, **(variables or {})}
        _output(done := self.execute([*enter, *command], variables, input=ticket))
        self.down.discard(node)
        return done.stderr

    def inside(self, node: str, desk: bool = False) -> list[str]:
        """The first words of a command that runs on the machine of a node. The first call makes that machine."""
        if node not in self._spaces and (
            (mounts := self._boot_mounts(node) + self._mounts(node, desk)) or self.network
        ):
            self._spaces[node] = Namespace(mounts, network=bool(self.network))
            if self.network:
                self.network.plug(node, self._spaces[node])
        return self._spaces[node].enter if node in self._spaces else []

    def _boot_mounts(self, node: str) -> list[tuple[Path | None, Path]]:
        if not self.has_boot_ids or obstacle():
            return []
        self.disk(node)
        hardware = self._hardware(node)
        (hardware / "boot_id").write_text(BOOT_ID.read_text())
        # A container without root can mount /proc only while one mount of it has no covered file. That one is hidden.
        spare = [(Path("/proc"), hardware / "spare/proc"), (hardware / "empty", hardware / "spare")]
        (hardware / "empty").mkdir(exist_ok=True)
        return [*spare, (hardware / "boot_id", BOOT_ID)]

    def _mounts(self, node: str, desk: bool) -> list[tuple[Path | None, Path]]:
        if not self.isolated:
            return []
        if obstacle():
            warnings.warn(
                f"NOT TESTED: that nodes work without the files of other machines; {obstacle()}", stacklevel=1
            )
            return []
        disk, tmp = self.disk(node), Path("/tmp")
        if desk:
            return [(None, disk.parent), (disk, disk)]
        (disk / "tmp").mkdir(exist_ok=True)
        (disk / "tmp").chmod(0o1777)
        # All machines have the same software, even if it is installed below /tmp.
        searched = ":".join(self.environment.get(name, "") for name in ("PATH", "PYTHONPATH")).split(":")
        software = [
            ROOT,
            ROOT / "target",
            self.program,
            *self.programs.values(),
            sys.prefix,
            sys.base_prefix,
            *searched,
        ]
        paths = {it for path in map(Path, map(str, software)) if os.path.exists(path) for it in (path, path.resolve())}
        kept = sorted(path for path in paths if tmp in path.parents and self.base not in (path, *path.parents))
        return [(disk / "tmp", tmp), *zip(kept, kept), (None, self.base), (disk, disk), (self.shared, self.shared)]

    def running(self) -> list[str]:
        return [node for node in self.nodes if node not in self.down]

    def alive(self, node: str) -> list[str]:
        """Names of the nodes that `node` sees alive, itself included."""
        # A node that is only known by hearsay has its id as its name.
        nodes = self.json(node, "status")["nodes"]
        return [seen["name"] for seen in nodes if seen["presence"] == "alive" and seen["name"] != seen["id"][:8]]

    def meet(self) -> None:
        """Waits until the running nodes see each other, and no other node."""
        nodes = sorted(self.running())
        until(lambda: all(sorted(self.alive(node)) == nodes for node in nodes), f"{nodes} see each other")

    def describe(self) -> str:
        with contextlib.suppress(IndexError, subprocess.TimeoutExpired):
            return "".join("\n" + self.call(self.running()[0], verb, timeout=15).stdout for verb in ("status", "jobs"))
        return ""

    def processes(self, node: str) -> list[int]:
        """Process ids of everything that runs for `node`: daemon, runner, jobs. They all name its data directory."""
        mark, found = os.fsencode(self.home(node)) + b"/", []
        for entry in Path("/proc").iterdir():
            if entry.name.isdigit() and int(entry.name) != os.getpid():
                with contextlib.suppress(OSError):
                    if mark in ((entry / "cmdline").read_bytes() + (entry / "environ").read_bytes()).replace(
                        b"\0", b"/"
                    ):
                        found.append(int(entry.name))
        return found

    def _has_ended(self, node: str) -> bool:
        return not self.processes(node)

    def stop(self, node: str, *argv: str) -> None:
        """Shuts the daemon down. Its jobs go on, unless "--jobs" is given."""
        self.run(node, "shutdown", *argv)
        self.down.add(node)

    def _powered(self, nodes: Sequence[str]) -> set[int]:
        """The processes that a power cut ends. With a disk, these include all that could keep it mounted."""
        spaces = [self._spaces[node] for node in nodes if node in self.disks and node in self._spaces]
        return set().union(*map(self.processes, nodes), *(space.processes() for space in spaces))

    def freeze(self, *nodes: str) -> None:
        """Halts all processes of these machines, so that a test can look at their files just before `kill`."""
        frozen: set[int] = set()
        while processes := self._powered(nodes) - frozen:
            send_signal(signal.SIGSTOP, processes)
            frozen |= processes
            # A thread that waits for a halted process, as in vfork, never takes the signal.
            deadline = time.monotonic() + 2
            while not all(map(_has_halted, processes)) and time.monotonic() < deadline:
                time.sleep(0.002)

    def kill(self, *nodes: str, commit_names: bool = True) -> None:
        """Cuts the power of these machines at one moment. Each gets a new boot id, and none of its processes can react.

        In a lab with `disks`, unsynced content is lost, and the test can read at once what is left.

        :param commit_names: unsynced files keep their names, and are empty. Otherwise, the newest names are lost too.
        """
        with_disks = [node for node in nodes if node in self.disks]
        self.freeze(*with_disks)
        for node in with_disks:
            if commit_names:
                self.disks[node].commit_names()
            self.disks[node].cut_power()
        self.end_processes(*nodes)
        for node in nodes:
            (self._hardware(node) / "boot_id").write_text(f"{uuid.uuid4()}\n")
        for node in with_disks:
            self._mount_again(node)

    def _mount_again(self, node: str) -> None:
        disk = self.disks[node]
        space = self._spaces.get(node)
        disk.unmount()
        if space:
            space.replace_mounts([])
        until(disk.is_released, f"no process has a file or its directory on the disk of {node}", every=0.01)
        disk.mount()
        if space:
            space.replace_mounts(space.mounts)

    def end_processes(self, *nodes: str) -> None:
        """Kills all processes of these nodes. Their machines stay on, with the same boot id and all unsynced writes."""
        self.down.update(nodes)

        def are_gone() -> bool:
            processes = sorted(self._powered(nodes))
            send_signal(signal.SIGSTOP, processes)
            send_signal(signal.SIGKILL, processes)
            return not processes

        until(are_gone, f"the end of {' and '.join(nodes)}", every=0.01)

    def close(self) -> None:
        """Ends all nodes and removes their files. It fails if other machines could reach one of them."""
        _open_labs.remove(self)
        exposed = []
        for node in [disk.name for disk in sorted(self.base.glob("nodes/*"))]:
            with contextlib.suppress(OSError, Failed, subprocess.TimeoutExpired):
                if node in self.running():
                    exposed += [] if self.network else exposed_ports(self.api(node)["pid"])
                    self.run(node, "shutdown", "--jobs", timeout=15, cwd="/")
                    until(functools.partial(self._has_ended, node), seconds=5, every=0.02)
            self.end_processes(node)
        for space in [*self._spaces.values(), *([self.network.switch] if self.network else [])]:
            space.close()
        self._spaces.clear()
        for disk in self.disks.values():
            disk.unmount()
        for directory, _, _ in os.walk(self.base):
            # Nodes protect some directories against changes.
            with contextlib.suppress(OSError):
                os.chmod(directory, 0o700)
        shutil.rmtree(self.base, ignore_errors=True)
        if exposed:
            raise Failed(
                f"nodes listened beyond loopback on the ports {exposed}; give 127.0.0.1, or use Lab(network=True)"
            )


@atexit.register
def _close_open_labs() -> None:
    """After Ctrl-C, a test may get no clean-up, and detached nodes get no signal."""
    with contextlib.ExitStack() as stack:
        for lab in _open_labs:
            if lab.owner == os.getpid():
                stack.callback(lab.close)
                for node in lab.nodes:
                    lab.end_processes(node)


class Colleague:
    """A person who works with one node. `call`, `run`, `json` and `refused` are those of the lab, in the person's home."""

    def __init__(self, lab: Lab, name: str, node: str) -> None:
        self.lab, self.home = lab, lab.base / "people" / name
        self.home.mkdir(parents=True, exist_ok=True)
        self.variables = {"HOME": self.home, "FNODE_USER": name, "FNODE_HOME": lab.home(node), "FNODE_BIN": lab.program}
        self.variables.update(lab.clock(node))
        self.call, self.run, self.json, self.refused = (
            functools.partial(self._at_home, method, node) for method in (lab.call, lab.run, lab.json, lab.refused)
        )

    def _at_home(
        self, method: Callable[..., Any], *argv: object, cwd: str = "", variables: Variables = None, **more: Any
    ) -> Any:
        return method(*argv, cwd=self.home / cwd, variables={**self.variables, **(variables or {})}, **more)

    def write(self, name: str, text: str) -> Path:
        (self.home / name).parent.mkdir(parents=True, exist_ok=True)
        (self.home / name).write_text(text)
        return self.home / name

    def python(self, code: str, variables: Variables = None, **more: Any) -> str:
        """Runs code that can import the package of this checkout, and returns its output. It does not become a job."""
        variables = {"PYTHONPATH": ROOT / "node/sdk", "FOUNDATIONS_COMMAND_LINE": "True", **(variables or {})}
        command = [sys.executable, "-Bc", textwrap.dedent(code)]
        return _output(self._at_home(self.lab.execute, command, variables=variables, **more))
