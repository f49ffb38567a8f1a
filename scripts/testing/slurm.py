"""Debian's Slurm with munge, in namespaces of its own, for tests and benchmarks. `scripts/test --install test_slurm` installs it."""

from __future__ import annotations

import contextlib
import os
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from testing.lab import until

PATH = f"{os.environ['PATH']}:/usr/sbin:/sbin"
# The ports are fixed, because nothing else is in the network namespace.
CONFIGURATION = """ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
SlurmUser=root
AuthInfo=socket={0}/munge.socket
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SlurmdParameters=config_overrides
StateSaveLocation={0}/state
SlurmdSpoolDir={0}/spool-%n
SlurmctldPidFile={0}/slurmctld.pid
SlurmdPidFile={0}/%n.pid
GresTypes=gpu
NodeName=s0 NodeAddr=127.0.0.1 Port=17001 {1}
NodeName=s1 NodeAddr=127.0.0.1 Port=17002 {1}
PartitionName=all Nodes=ALL Default=YES State=UP
{2}
"""
# Slurm resolves no address while 127.0.0.1 is the only one.
START = """ip link set lo up; ip addr add 127.0.0.2/8 dev lo; hostname localhost; mungekey -c -k munge.key
munged -f -F --key-file=munge.key -S $PWD/munge.socket --pid-file=munge.pid --seed-file=munge.seed &
until [ -e munge.socket ]; do sleep 0.1; done
slurmctld -D & slurmd -D -N s0 & slurmd -D -N s1 & wait"""


class Slurm:
    """A running Slurm. Its commands work only in its namespaces, and with its variables."""

    def __init__(self, directory: Path, process: int) -> None:
        self.directory = directory
        self.variables = {"SLURM_CONF": str(directory / "slurm.conf")}
        self.inside = ["nsenter", "--target", str(process), "--net", "--uts"]

    def run(self, *command: str, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        environment, cwd = {**os.environ, **self.variables}, cwd or self.directory
        return subprocess.run(
            [*self.inside, *command], env=environment, cwd=cwd, capture_output=True, text=True, check=False
        )

    def __call__(self, *command: str) -> str:
        """Runs a command, and returns what it printed."""
        return self.run(*command).stdout

    def wrap(self, program: Path) -> Path:
        """Returns a program that runs `program` in the network of Slurm."""
        wrapper = self.directory / "inside"
        wrapper.write_text(f'#!/bin/sh\nexec {shlex.join([*self.inside, str(program)])} "$@"\n')
        wrapper.chmod(0o755)
        return wrapper

    def is_idle(self) -> bool:
        return self("sinfo", "-h", "-p", "all", "-o", "%T %D").strip() == "idle 2"


def is_available() -> bool:
    return os.geteuid() == 0 and all(shutil.which(name, path=PATH) for name in ("slurmctld", "slurmd", "munged", "ip"))


@contextlib.contextmanager
def start(directory: Path, cpus: int = 2, memory_mb: int = 4096, gpus: int = 0, more: str = "") -> Iterator[Slurm]:
    """Two idle nodes, s0 and s1, in the partition `all`. `more` has further lines of slurm.conf. GPUs are stand-ins."""
    directory.mkdir()
    resources = f"CPUs={cpus} RealMemory={memory_mb}" + (f" Gres=gpu:{gpus}" if gpus else "")
    (directory / "slurm.conf").write_text(CONFIGURATION.format(directory, resources, more))
    devices = ["/dev/null", "/dev/zero", "/dev/full", "/dev/random"][:gpus]
    (directory / "gres.conf").write_text("".join(f"Name=gpu File={device}\n" for device in devices))
    environment = {**os.environ, "PATH": PATH, "SLURM_CONF": str(directory / "slurm.conf")}
    # The end of the first process of the namespace ends all others, also those of jobs.
    apart = ["unshare", "--net", "--uts", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", START]
    with open(directory / "daemons.log", "w") as log:
        daemons = subprocess.Popen(apart, stdout=log, stderr=log, env=environment, cwd=directory)
    try:
        slurm = Slurm(directory, daemons.pid)
        until(lambda: (directory / "slurmctld.pid").exists() and slurm.is_idle(), "the start of Slurm")
        yield slurm
    finally:
        daemons.kill()
        daemons.wait()
