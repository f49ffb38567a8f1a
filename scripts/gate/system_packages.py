"""The Debian packages that suites need. They are installed only in CI or with `--install`."""

from __future__ import annotations

import glob
import importlib.util
import os
import shutil
import subprocess

from gate.suite import Suite, Tier

# The programs that the suites with nodes need from each tier on, with their packages.
NEEDS = {
    Tier.GATE: {
        "busybox": "busybox-static",
        "chromium": "chromium",
        "curl": "curl",
        "faketime": "faketime",
        "ip": "iproute2",
        "iptables": "iptables",
        "mkfs.ext4": "e2fsprogs",
        "nft": "nftables",
        "podman": "podman runc catatonit uidmap slirp4netns",
        "rsync": "rsync",
        "sftp-server": "openssh-sftp-server",
        "sshfs": "sshfs",
        "strace": "strace",
        "tmux": "tmux",
    },
    Tier.THOROUGH: {"dockerd": "docker.io", "ssh": "openssh-client"},
    Tier.PACKAGING: {"debootstrap": "debootstrap", "qemu-system-x86_64": "qemu-system-x86"},
}
# The same for the tools of scripts/test-tools.
NEEDS_OF_TOOLS = {
    "azurite": {"npm": "nodejs npm"},
    "debian-13": {"debootstrap": "debootstrap"},
    "kubelet": {
        "buildah": "buildah",
        "containerd": "containerd runc",
        "debootstrap": "debootstrap",
        "dnsmasq": "dnsmasq-base",
        "host-local": "containernetworking-plugins",
    },
    "old-systems": {"qemu-aarch64": "qemu-user"},
    "slurm": {"slurmctld": "slurmctld slurmd slurm-client munge"},
    "web": {"npm": "nodejs npm"},
    "windows": {"wine": "wine wine64"},
}


def find(program: str) -> str | None:
    folders = [*os.get_exec_path(), "/usr/sbin", "/usr/lib/cni", *glob.glob("/usr/lib*/*ssh")]
    return shutil.which(program, path=os.pathsep.join(folders))


def programs_of(suite: Suite) -> dict[str, str]:
    """The programs that a suite may need, with their packages."""
    depth = Tier[suite.variables["FNODE_TEST_TIER"].upper()]
    tables = [table for tier, table in NEEDS.items() if suite.uses_program and tier <= depth]
    tables += [NEEDS_OF_TOOLS.get(tool, {}) for tool in f"{suite.needs} {suite.wants}".split()]
    return {name: packages for table in tables for name, packages in table.items()}


def missing(suites: list[Suite]) -> list[str]:
    needed = {name: packages for suite in suites for name, packages in programs_of(suite).items()}
    found = {package for name, packages in needed.items() if not find(name) for package in packages.split()}
    # Debian's Python cannot install the tools of the tests without this package.
    if not importlib.util.find_spec("ensurepip"):
        found.add("python3-venv")
    return sorted(found)


def install(packages: list[str]) -> bool:
    # The tests start their own daemons, so those of the packages stay off.
    quiet = ["env", "DEBIAN_FRONTEND=noninteractive", "RUNLEVEL=1", "SYSTEMD_OFFLINE=1"]
    apt = [*["sudo"] * (os.geteuid() != 0), *quiet, "apt-get", "-qq", "-o", "DPkg::Lock::Timeout=600"]
    commands = [*apt, "update"], [*apt, "install", "--no-install-recommends", *packages]
    return bool(shutil.which(apt[0])) and all(subprocess.call(command) == 0 for command in commands)
