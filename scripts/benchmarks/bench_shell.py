"""The figure `shell` of scripts/bench: the echo of a key in `fnode shell` through another node, beside `ssh`."""

from __future__ import annotations

import concurrent.futures
import contextlib
import os
import pty
import select
import shutil
import socket
import statistics
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from lab import ROOT, Failed

# The program echoes each key, as the line editor of a shell does.
ECHO = "stty raw -echo; echo ready; exec cat"
TOOLS = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "sshd" / "bin"
PATIENCE_S = 60
PAUSE_S = 0.005
NOBODY = 65534


def measure(bench: Any) -> None:
    with bench.lab(2) as lab, contextlib.ExitStack() as stack:
        shell = [lab.program, "--home", lab.home("n0"), "shell", "--project", "p", "--node", "n1", "--", "sh", "-c", ECHO]
        commands = (shell, stack.enter_context(ssh_command(lab.base)))
        terminals = [stack.enter_context(terminal(command, lab.environment)) for command in commands]
        rounds = [[echo_ms(it) for it in terminals] for _ in range(bench.rounds(1000))]
    ours, theirs = (statistics.median(times) for times in zip(*rounds))
    what, note = "echo of a key in fnode shell through another node", f"ssh {theirs:.3f} ms, {ours / theirs:.2f} ×"
    bench.report.add(what, f"{ours:.3f}", "ms", "≤ 2 × ssh", ours <= 2 * theirs, note)


@contextlib.contextmanager
def ssh_command(below: Path) -> Iterator[list[Any]]:
    """One connection over TCP on loopback, which is handed to `sshd -i`."""
    subprocess.run([ROOT / "scripts/test-tools", "sshd"], check=False)
    sshd, key = shutil.which("sshd", path=f"{os.environ['PATH']}:/usr/sbin:{TOOLS}"), below / "key"
    if not sshd:
        raise Failed("sshd cannot be installed")
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    settings = [f"-oHostKey={key}", f"-oAuthorizedKeysFile={key}.pub", "-oStrictModes=no"]
    server = [sshd, "-i", "-f", "/dev/null", *settings]
    if os.geteuid() == 0:
        # An sshd of root needs an account and an empty directory, which the machine may lack.
        users = below / "passwd"
        users.write_text(f"root:x:0:0::/:/bin/sh\nsshd:x:{NOBODY}:{NOBODY}::/:/bin/false\n")
        mounts = f"mount --bind {users} /etc/passwd; mount -t tmpfs - /run; mount -t tmpfs - /var"
        server = ["unshare", "--mount", "sh", "-ec", f'{mounts}; mkdir /run/sshd /var/empty; exec "$@"', "sh", *server]
    with socket.create_server(("127.0.0.1", 0)) as listener, concurrent.futures.ThreadPoolExecutor() as pool:
        listener.settimeout(PATIENCE_S)

        def serve() -> None:
            with listener.accept()[0] as connection:
                subprocess.run(server, stdin=connection.fileno(), stdout=connection.fileno(), check=False)

        pool.submit(serve)
        options = ["-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-oBatchMode=yes"]
        # Newer clients delay each key on purpose.
        options += ["-oIgnoreUnknown=ObscureKeystrokeTiming", "-oObscureKeystrokeTiming=no"]
        yield ["ssh", "-t", "-F", "/dev/null", "-i", key, *options, f"-p{listener.getsockname()[1]}", "127.0.0.1", ECHO]


@contextlib.contextmanager
def terminal(command: list[Any], variables: dict[str, str]) -> Iterator[int]:
    ours, theirs = pty.openpty()
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=variables) as process:
        try:
            read_until(ours, b"ready\n")
            yield ours
        finally:
            process.terminate()
    os.close(ours)
    os.close(theirs)


def read_until(source: int, end: bytes) -> None:
    seen = b""
    while not seen.endswith(end):
        if not select.select([source], [], [], PATIENCE_S)[0]:
            raise Failed(f"no {end!r} after {seen!r}")
        seen += os.read(source, 4096)


def echo_ms(keyboard: int) -> float:
    time.sleep(PAUSE_S)
    began = time.perf_counter()
    os.write(keyboard, b"x")
    read_until(keyboard, b"x")
    return (time.perf_counter() - began) * 1000
