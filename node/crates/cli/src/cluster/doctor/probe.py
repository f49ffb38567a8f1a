"""The jobs of ``fnode doctor --cluster``. The argument names a check, which prints each finding as a line of JSON."""

import contextlib
import ctypes
import datetime
import hashlib
import importlib
import importlib.util
import json
import os
import pathlib
import resource
import shutil
import signal
import socket
import sys
import sysconfig
import threading
import time
import uuid
from typing import Any, Iterator

PATIENCE_S = 60
MEASURE_S = 0.5
# A link of 1 Gbit/s is faster, and one that has fallen back to 100 Mbit/s is slower.
SLOW_BITS_PER_S = 2e8
MIB = 1 << 20
GIVE_TORCH = "name a project with torch, as in fnode doctor --cluster DIR, or add --active-env or --image"
IS_FIRST = os.environ.get("RANK", "0") == "0"


def report(subject: str, verdict: str, text: str, remedy: str = "", **card: str) -> None:
    if IS_FIRST or verdict == "bad":
        line = dict({"uuid": "", "pci": ""}, subject=subject, verdict=verdict, text=text, remedy=remedy, **card)
        print("finding:", json.dumps(line), flush=True)


@contextlib.contextmanager
def checking(subject: str, remedy: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        text = f"{type(error).__name__}: {error}"
        report(subject, "bad", " ".join(text.split()[:60]), remedy)
        raise


def require(condition: object, problem: str) -> None:
    if not condition:
        raise RuntimeError(problem)


def multiply(torch: Any, device: str) -> None:
    """These sums of small integers are exact in every precision that a card may choose."""
    size = 256
    matrix = (torch.arange(size * size) % 7).reshape(size, size)
    there = matrix.float().to(device)
    require(torch.equal((there @ there).cpu().long(), matrix @ matrix), "the product of two matrices is wrong")


def check_torch() -> None:
    limit = resource.getrlimit(resource.RLIMIT_MEMLOCK)[0]
    if os.path.exists("/dev/infiniband") and limit != resource.RLIM_INFINITY:
        text = f"jobs may lock only {limit >> 10} KiB, which is too little for NCCL over InfiniBand"
        report("locked memory", "warning", text, "fnode doctor on that node names the setting")
    python = "Python " + sys.version.split()[0]
    if importlib.util.find_spec("torch") is None:
        return report("torch", "warning", f"jobs run, but their {python} has no torch", GIVE_TORCH)
    with checking("torch", "repair this installation, or " + GIVE_TORCH):
        torch = importlib.import_module("torch")
        multiply(torch, "cpu")
        return report("torch", "good", f"torch {torch.__version__} computes with {python}")


def check_compiler() -> None:
    """Triton compiles a module of its own when torch.compile first runs on a GPU."""
    header = pathlib.Path(sysconfig.get_paths()["include"], "Python.h")
    lacks = {
        "a C compiler": not any(map(shutil.which, [os.environ.get("CC", "gcc"), "clang"])),
        str(header): not header.exists(),
    }
    if any(lacks.values()):
        text = "torch.compile fails on GPUs without " + " and ".join(name for name in lacks if lacks[name])
        report("compiler", "warning", text, "run sudo apt-get install gcc python{}.{}-dev".format(*sys.version_info))
    else:
        report("compiler", "good", "torch.compile finds a C compiler and Python.h")


def uuid_of_driver() -> str:
    """Older versions of torch do not know the UUID, and only this call knows that of a MIG instance."""
    found = ctypes.create_string_buffer(16)
    try:
        return "" if ctypes.CDLL("libcuda.so.1").cuDeviceGetUuid_v2(found, 0) else str(uuid.UUID(bytes=found.raw))
    except (OSError, AttributeError):
        return ""


def check_card() -> None:
    remedy = (
        "install a torch that is built for this card and its driver; if other cards work, see dmesg and drain this one"
    )
    with contextlib.suppress(Exception), checking("GPU", remedy):
        torch = importlib.import_module("torch")
        is_intel = not torch.cuda.is_available() and hasattr(torch, "xpu") and torch.xpu.is_available()
        kind = "xpu" if is_intel else "cuda"
        multiply(torch, kind)
        count, card = getattr(torch, kind).device_count(), getattr(torch, kind).get_device_properties(0)
        require(count == 1, f"the job was assigned one card, but sees {count}")
        address: Any = [getattr(card, f"pci_{part}_id", None) for part in ("domain", "bus", "device")]
        pci = "" if None in address else "{:04x}:{:02x}:{:02x}.0".format(*address)
        report("GPU", "good", f"{card.name} computes", uuid=uuid_of_driver() or str(getattr(card, "uuid", "")), pci=pci)
    # The other jobs must get the other cards.
    signal.pause()


def check_checkpoint(is_saving: bool) -> None:
    path = pathlib.Path(os.environ["FNODE_CHECKPOINT_DIR"], "weights")
    with checking("checkpoint", "run fnode doctor on both nodes"):
        if is_saving:
            data = os.urandom(4 * MIB)
            path.write_bytes(hashlib.sha256(data).digest() + data)
        found = path.read_bytes()
        require(hashlib.sha256(found[32:]).digest() == found[:32], "the checkpoint has changed")
        report("checkpoint", "good", "4 MiB were saved" + ("" if is_saving else " and restored unchanged"))


def meet() -> socket.socket:
    address, deadline = (os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])), time.monotonic() + PATIENCE_S
    if IS_FIRST:
        with socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET) as server:
            # torch takes this port next.
            server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            server.bind(address)
            server.listen()
            return server.accept()[0]
    while time.monotonic() < deadline:
        with contextlib.suppress(ConnectionRefusedError):
            return socket.create_connection(address)
        time.sleep(0.1)
    return socket.create_connection(address)


def send(link: socket.socket) -> float:
    """Sends zeros and then a one. Returns the bits per second."""
    began, piece, count = time.monotonic(), bytes(MIB // 4), 0
    while time.monotonic() - began < MEASURE_S:
        link.sendall(piece)
        count += len(piece)
    link.sendall(b"\1")
    require(link.recv(1), "the connection has ended")
    return 8 * count / (time.monotonic() - began)


def receive(link: socket.socket) -> float:
    began, piece, size, count = time.monotonic(), bytearray(MIB), 1, 0
    while not piece[size - 1]:
        size = link.recv_into(piece)
        require(size, "the connection has ended")
        count += size
    link.sendall(b"\0")
    return 8 * count / (time.monotonic() - began)


def speed(bits_per_s: float) -> str:
    return f"{bits_per_s / 1e9:.1f} Gbit/s" if bits_per_s >= 1e9 else f"{bits_per_s / 1e6:.0f} Mbit/s"


def check_link() -> None:
    socket.setdefaulttimeout(PATIENCE_S)
    with checking("link", "let these nodes reach each other on all TCP ports"), meet() as link:
        rates = [step(link) for step in ((send, receive) if IS_FIRST else (receive, send))]
    text = f"{speed(rates[0])} from {os.environ['FNODE_NODE']}, and {speed(rates[1])} back"
    if min(rates) < SLOW_BITS_PER_S:
        report("link", "warning", text, "check cables and switches, or train on one node")
    else:
        report("link", "good", text)


def check_reduce() -> None:
    check_link()
    backend, device = ("gloo", "cpu") if os.environ["FNODE_JOB_GPUS"] == "0" else ("nccl", "cuda")
    remedy = f"open all TCP ports between these nodes, or choose their network with --env {backend.upper()}_SOCKET_IFNAME=NAME"
    with checking("reduce", remedy + "; --env NCCL_DEBUG=INFO logs more" * (backend == "nccl")):
        torch, group = importlib.import_module("torch"), importlib.import_module("torch.distributed")
        group.init_process_group(backend, timeout=datetime.timedelta(seconds=2 * PATIENCE_S))
        # The first round also makes the connections.
        for size in 4096, 16 * MIB:
            pattern = (torch.arange(size // 4) % 1000).float().to(device)
            tensor, began = pattern * (1 if IS_FIRST else 2), time.monotonic()
            group.all_reduce(tensor)
            require(torch.equal(tensor, pattern * 3), "the sum of the tensors is wrong")
        rate = speed(8 * size / (time.monotonic() - began))
        group.destroy_process_group()
        report("reduce", "good", f"{backend} has summed 16 MiB correctly, at {rate}")


def check_together() -> None:
    """One rank for each GPU of a node. A broken path between GPUs makes NCCL hang, so a thread ends the wait."""
    backend, device = ("gloo", "cpu") if os.environ["FNODE_JOB_GPUS"] == "0" else ("nccl", "cuda")
    rank, count = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
    remedy = "see dmesg; --env NCCL_DEBUG=INFO logs more"

    def give_up() -> None:
        report("all GPUs", "bad", f"{backend} has not summed a tensor within {PATIENCE_S} s", remedy)
        os._exit(1)

    with checking("all GPUs", remedy):
        torch, group = importlib.import_module("torch"), importlib.import_module("torch.distributed")
        timer = threading.Timer(PATIENCE_S, give_up)
        timer.daemon = True
        timer.start()
        if device == "cuda":
            torch.cuda.set_device(rank)
        group.init_process_group(backend)
        pattern = (torch.arange(4 * MIB) % 1000).float().to(device)
        tensor = pattern * (rank + 1)
        group.all_reduce(tensor)
        require(torch.equal(tensor, pattern * (count * (count + 1) // 2)), "the sum of the tensors is wrong")
        group.destroy_process_group()
        report("all GPUs", "good", f"{backend} has summed 16 MiB correctly over {count} ranks")


if sys.argv[1] in ("save", "restore"):
    check_checkpoint(sys.argv[1] == "save")
else:
    CHECKS = {"torch": check_torch, "card": check_card, "link": check_link, "reduce": check_reduce}
    {**CHECKS, "compiler": check_compiler, "together": check_together}[sys.argv[1]]()
