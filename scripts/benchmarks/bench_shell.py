"""The figure `shell` of scripts/bench: the echo of a key in `fnode shell` through another node, beside `ssh`."""

from __future__ import annotations

import contextlib
import os
import pty
import select
import statistics
import subprocess
import time
from collections.abc import Iterator
from typing import Any

from lab import Failed
from ssh_server import ssh_command

# The program echoes each key, as the line editor of a shell does.
ECHO = "stty raw -echo; echo ready; exec cat"
PATIENCE_S = 60
PAUSE_S = 0.005


def measure(bench: Any) -> None:
    with bench.lab(2) as lab, contextlib.ExitStack() as stack:
        shell = [lab.program, "--home", lab.home("n0"), "shell", "--project", "p", "--node", "n1", "--", "sh", "-c", ECHO]
        commands = (shell, [*stack.enter_context(ssh_command(lab.base)), "-t", "127.0.0.1", ECHO])
        terminals = [stack.enter_context(terminal(command, lab.environment)) for command in commands]
        rounds = [[echo_ms(it) for it in terminals] for _ in range(bench.rounds(1000))]
    ours, theirs = (statistics.median(times) for times in zip(*rounds))
    what, note = "echo of a key in fnode shell through another node", f"ssh {theirs:.3f} ms, {ours / theirs:.2f} ×"
    bench.report.add(what, f"{ours:.3f}", "ms", "≤ 2 × ssh", ours <= 2 * theirs, note)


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
