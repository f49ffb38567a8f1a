"""`scripts/bench spread`: a job on every node needs the same dataset at once, over links of equal speed.

The time runs from the submissions to the end of the last job. Two nodes have the dataset before, as after any
`fnode dataset add`. The links are slow and the files are in memory, because all nodes share one machine.
BitTorrent is Debian's python3-libtorrent on the same links, with two seeds. It needs root.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from lab import Failed, Lab, until
from lab_namespaces import Network, obstacle

DEBIAN_PYTHON = "/usr/bin/python3"
MAKE_TORRENT = """
import libtorrent as lt
files = lt.file_storage()
lt.add_files(files, "data")
torrent = lt.create_torrent(files, 256 << 10, lt.create_torrent.v1_only)
lt.set_piece_hashes(torrent, ".")
open("data.torrent", "wb").write(lt.bencode(torrent.generate()))
"""
# It discovers nothing. When the file `go` appears, it connects to the given peers.
PEER = """
import os, sys, time, libtorrent as lt
folder, address, *peers = sys.argv[1:]
off = {f"enable_{it}": False for it in ("dht", "lsd", "upnp", "natpmp", "outgoing_utp", "incoming_utp")}
session = lt.session({"listen_interfaces": f"{address}:6881", **off})
torrent = session.add_torrent({"ti": lt.torrent_info("data.torrent"), "save_path": folder, "flags": 0})
while str(torrent.status().state) not in ("downloading", "seeding"):
    time.sleep(0.02)
open(f"{address}.ready", "w").close()
while not os.path.exists("go"):
    time.sleep(0.02)
for peer in peers:
    torrent.connect_peer((peer, 6881))
while not torrent.status().is_seeding:
    time.sleep(0.02)
open(f"{address}.done", "w").close()
sys.stdin.read()
"""


class Case(NamedTuple):
    name: str
    goal: float = 2
    nodes: int = 16
    files: int = 1
    mbit: float = 40
    size: int = 64 << 20
    has_faults: bool = False

    @property
    def link_s(self) -> float:
        """A frame of 1,514 bytes carries 1,448."""
        return self.size * 8 * 1514 / 1448 / (self.mbit * 1e6)


CASES = [
    Case("one large file to 16 nodes", goal=1.5),
    Case("10,000 small files to 16 nodes", files=10_000, mbit=20, size=100_000_000),
    Case("one large file to 32 nodes", nodes=32, mbit=15, size=32 << 20),
    Case("to 16 nodes, one killed and one at a tenth of the speed", has_faults=True),
]


def fnode_s(lab: Lab, network: Network, case: Case) -> float:
    def submit(node: str, *more: str) -> None:
        lab.run("n0", "submit", "--no-env", "--node", node, "--dataset", "data", *more, "--", "true", cwd=lab.shared)

    before = {node: network.received_bytes(node) for node in lab.nodes}
    lab.run("n0", "dataset", "add", "data", lab.base / "data")
    receivers = [node for node in lab.nodes[1:] if network.received_bytes(node) - before[node] < case.size / 2]
    faulty = receivers[3:5] if case.has_faults else []
    for node in lab.nodes:
        network.limit(node, case.mbit / 10 if node in faulty[:1] else case.mbit)
    if faulty:
        threading.Timer(case.link_s / 3, lab.kill, faulty[1:]).start()
    began = time.monotonic()
    with ThreadPoolExecutor(case.nodes) as pool:
        list(pool.map(lambda node: submit(node) if node in faulty else submit(node, "--wait"), lab.nodes))
    return time.monotonic() - began


def bittorrent_s(lab: Lab, network: Network) -> float | None:
    if not os.path.exists(DEBIAN_PYTHON) or lab.execute([DEBIAN_PYTHON, "-c", MAKE_TORRENT], cwd=lab.base).returncode:
        return None
    addresses = [network.address(node) for node in lab.nodes]
    with contextlib.ExitStack() as stack:
        for at, node in enumerate(lab.nodes):
            command = [*lab.inside(node), DEBIAN_PYTHON, "-c", PEER, "." if at < 2 else node, addresses[at], *addresses[:at]]
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=lab.base, stdin=subprocess.PIPE)).kill)
        until(lambda: len(list(lab.base.glob("*.ready"))) == len(addresses), "the start of BitTorrent")
        began = time.monotonic()
        (lab.base / "go").touch()
        until(lambda: len(list(lab.base.glob("*.done"))) == len(addresses), "the end of BitTorrent", every=0.02)
        return time.monotonic() - began


def peak_mib(lab: Lab, node: str) -> int:
    return int(Path(f"/proc/{lab.api(node)['pid']}/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10


def measure_case(bench: Any, case: Case, compares: bool) -> None:
    add = bench.report.add
    with contextlib.closing(Lab(bench.program, Path("/dev/shm"), isolated=False, network=True)) as lab:
        assert lab.network
        for number in range(case.nodes):
            lab.start(f"n{number}")
        lab.meet()
        (lab.shared / "train.py").touch()
        (lab.base / "data").mkdir()
        for number in range(case.files):
            (lab.base / "data" / f"{number}.bin").write_bytes(os.urandom(case.size // case.files))
        seconds = fnode_s(lab, lab.network, case)
        note = f"{seconds:.1f} s; one link of {case.mbit} Mbit/s needs {case.link_s:.1f} s"
        add(case.name, f"{seconds / case.link_s:.2f}", "x", f"≤ {case.goal}", seconds <= case.goal * case.link_s, note)
        peak = max(peak_mib(lab, node) for node in lab.running())
        add("  peak memory of a daemon", peak, "MiB", "≤ 150", peak <= 150)
        if compares and (peer := bittorrent_s(lab, lab.network)):
            add("  BitTorrent (libtorrent)", f"{peer / case.link_s:.2f}", "x", "behind fnode", seconds < peer, f"{peer:.1f} s")
        elif compares:
            add("  BitTorrent", "-", "", note="install Debian's python3-libtorrent to compare")


def measure(bench: Any) -> None:
    if why := obstacle(network=True):
        raise Failed(why)
    for case in CASES[:1] if bench.quick else CASES:
        measure_case(bench, case, compares=case is CASES[0])
