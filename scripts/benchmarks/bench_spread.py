"""`scripts/bench spread`: a job on every node needs the same dataset at once, over links of equal speed.

The time runs from the submissions to the end of the last job. Two nodes have the dataset before, as after any
`fnode dataset add`. The links are slow, because all nodes share one machine.
BitTorrent is Debian's python3-libtorrent on the same links, with two seeds. It needs root.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from benchmarks.figures import Figure, compare
from benchmarks.harness import Bench, run
from testing.lab import Failed, Lab, until
from testing.lab_namespaces import Network, obstacle

MBIT = 100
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


def fnode_s(lab: Lab) -> float:
    def submit(node: str) -> None:
        lab.run("n0", "submit", "--no-env", "--node", node, "--dataset", "data", "--wait", "--", "true", cwd=lab.shared)

    os.sync()
    began = time.monotonic()
    with ThreadPoolExecutor(len(lab.nodes)) as pool:
        list(pool.map(submit, lab.nodes))
    return time.monotonic() - began


def bittorrent_s(lab: Lab, network: Network) -> float:
    run(DEBIAN_PYTHON, "-c", MAKE_TORRENT, cwd=lab.base)
    os.sync()
    addresses = [network.address(node) for node in lab.nodes]
    with contextlib.ExitStack() as stack:
        for at, node in enumerate(lab.nodes):
            command = [
                *lab.inside(node),
                DEBIAN_PYTHON,
                "-c",
                PEER,
                "." if at < 2 else node,
                addresses[at],
                *addresses[:at],
            ]
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=lab.base, stdin=subprocess.PIPE)).kill)
        until(lambda: len(list(lab.base.glob("*.ready"))) == len(addresses), "the start of BitTorrent")
        began = time.monotonic()
        (lab.base / "go").touch()
        until(lambda: len(list(lab.base.glob("*.done"))) == len(addresses), "the end of BitTorrent", every=0.02)
        return time.monotonic() - began


def measure(bench: Bench) -> Iterator[Figure]:
    if why := obstacle(network=True):
        raise Failed(why)
    peer = run(DEBIAN_PYTHON, "-c", "import libtorrent; print('libtorrent', libtorrent.__version__)").strip()
    nodes = bench.size(16, 3)
    mib = bench.size(64, 4)
    with contextlib.closing(Lab(bench.program, isolated=False, network=True)) as lab:
        assert lab.network
        for number in range(nodes):
            lab.start(f"n{number}")
        lab.meet()
        (lab.shared / "train.py").touch()
        (lab.base / "data").mkdir()
        (lab.base / "data/data.bin").write_bytes(os.urandom(mib << 20))
        lab.run("n0", "dataset", "add", "default/data", lab.base / "data")
        for node in lab.nodes:
            lab.network.limit(node, MBIT)
        task = f"a dataset of {mib} MiB to {nodes} nodes at once, over links of {MBIT} Mbit/s"
        yield compare(task, fnode_s(lab), peer, bittorrent_s(lab, lab.network))
