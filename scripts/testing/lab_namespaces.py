"""Real nodes in network namespaces on one switch, for scripts/bench and the tests of firewalls. It needs root."""

import os
import pathlib
import shutil
import subprocess
import sys
from typing import Any, Optional

from lab import DEADLINE_S, Failed, Lab, until

FIREWALL = """
table inet lab {
    chain input {
        type filter hook input priority filter; policy drop;
        iifname lo accept
        ct state established accept
    }
}
"""


def can_make_namespaces() -> bool:
    if os.geteuid() != 0 or not all(shutil.which(tool) for tool in ("ip", "nft", "nsenter", "unshare")):
        return False
    return subprocess.run(["unshare", "--net", "true"], capture_output=True, check=False).returncode == 0


class Namespace:
    """It lasts as long as its process, which ends with this program. So nothing stays behind after a crash."""

    def __init__(self) -> None:
        command = ["unshare", "--net", sys.executable, "-SIc", "import os; os.write(1, b'.'); os.read(0, 1)"]
        self.holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        if not (self.holder.stdout and self.holder.stdout.read(1)):
            raise Failed("cannot make a network namespace")
        self.enter = ["nsenter", f"--net=/proc/{self.holder.pid}/ns/net"]

    def run(self, *argv: str, text: str = "") -> str:
        done = subprocess.run([*self.enter, *argv], input=text, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise Failed(f"{' '.join(argv)}: {done.stderr}")
        return done.stdout

    def ip(self, *lines: str) -> None:
        self.run("ip", "-batch", "-", text="\n".join(lines))

    def close(self) -> None:
        self.holder.communicate()


class NamespaceLab(Lab):
    """The command line reaches each node through its Unix socket, so only the daemons enter the namespaces."""

    def __init__(self, program: pathlib.Path, below: Optional[pathlib.Path] = None) -> None:
        super().__init__(program, below)
        self.switch = Namespace()
        self.switch.ip("link add switch type bridge", "link set switch up")
        self.spaces: dict[str, Namespace] = {}
        self.daemons: dict[str, Any] = {}

    def address(self, node: str) -> str:
        return f"10.77.0.{list(self.spaces).index(node) + 1}"

    def plug(self, node: str, firewall: bool = False) -> Namespace:
        """With `firewall`, the machine drops all new incoming connections."""
        space = self.spaces[node] = Namespace()
        port = f"port{len(self.spaces)}"
        cable = f"link add {port} type veth peer name eth0 address {self._mac(node)} netns {space.holder.pid}"
        self.switch.ip(cable, f"link set {port} master switch up")
        space.ip("link set lo up", f"address add {self.address(node)}/24 dev eth0", "link set eth0 up")
        # The kernel learns only 1,024 neighbours for all namespaces together. Permanent entries do not count.
        others = [other for other in self.spaces if other != node]
        space.ip(*(self._neighbour(other) for other in others))
        for other in others:
            self.spaces[other].ip(self._neighbour(node))
        if firewall:
            space.run("nft", "-f", "-", text=FIREWALL)
        return space

    def _mac(self, node: str) -> str:
        return f"02:00:00:00:00:{list(self.spaces).index(node) + 1:02x}"

    def _neighbour(self, node: str) -> str:
        return f"neigh replace {self.address(node)} lladdr {self._mac(node)} dev eth0 nud permanent"

    def start(self, node: str, *argv: str) -> None:
        """Starts a node on a plugged machine. The first one founds the cluster."""
        command = [str(self.program), "--home", str(self.home(node)), "start", "--name", node, "--no-mdns", *argv]
        if self.nodes:
            ticket = self.base / f"{node}.ticket"
            ticket.touch(0o600)
            ticket.write_text(self.json(self.nodes[0], "invite", "--ttl", "10m")["ticket"])
            command += ["--join", str(ticket)]
        log = self.base / f"{node}.log"
        with log.open("w") as file:
            command = [*self.spaces[node].enter, *command]
            daemon = subprocess.Popen(command, env=self.environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        self.nodes.append(node)
        self.daemons[node] = daemon
        until(f"{node} starts", DEADLINE_S, lambda: daemon.poll() is not None or " is node " in log.read_text())
        if daemon.poll() is not None:
            raise Failed(f"{node} did not start: {log.read_text()}")

    def received_bytes(self, node: str) -> int:
        return self._counters(node)[0]

    def sent_bytes(self, node: str) -> int:
        return self._counters(node)[8]

    def _counters(self, node: str) -> list[int]:
        table = pathlib.Path(f"/proc/{self.spaces[node].holder.pid}/net/dev").read_text()
        return [int(word) for word in table.partition("eth0:")[2].splitlines()[0].split()]

    def close(self) -> None:
        super().close()
        for daemon in self.daemons.values():
            daemon.wait()
        for space in (*self.spaces.values(), self.switch):
            space.close()
