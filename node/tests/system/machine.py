"""A virtual machine with Debian and systemd, without a network. Its image is made once, in the target directory.

A container would start faster, but it has only those cgroup controllers that its host has in version 2.
"""

import json
import os
import pathlib
import platform
import shutil
import socket
import subprocess
import tarfile
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[3]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
RELEASE = os.environ.get("FNODE_TEST_DEBIAN", "bookworm")
TOOLS = ["debootstrap", "qemu-system-x86_64", "mke2fs"]
PACKAGES = (
    "linux-image-cloud-amd64 systemd-sysv udev dbus dbus-user-session apparmor procps iproute2 python3 git "
    "openssh-client openssh-server podman crun uidmap nfs-kernel-server"
)
# The processor is emulated, and may be busy with other tests.
TIMEOUT_S = 900
# Runs the commands that arrive on a serial port.
AGENT = """
import json, subprocess, tempfile
with open("/dev/virtio-ports/agent", "r+b", buffering=0) as port:
    for line in port:
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            command = ["bash", "-eo", "pipefail", "-c", json.loads(line)]
            code = subprocess.call(command, stdout=output, stderr=output)
            output.seek(0)
            answer = json.dumps([code, output.read()]).encode() + b"\\n"
        while answer:
            answer = answer[port.write(answer):]
"""
AGENT_UNIT = """
[Service]
Type=idle
User=root
ExecStart=/usr/bin/python3 /agent.py
Restart=always
RestartSec=1s
"""
SETUP = f"""
printf '#!/bin/sh\\nexit 101\\n' > /usr/sbin/policy-rc.d && chmod +x /usr/sbin/policy-rc.d
echo force-unsafe-io > /etc/dpkg/dpkg.cfg.d/fast
apt-get update -qq
DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends {PACKAGES}
apt-get clean && rm /usr/sbin/policy-rc.d
echo lab > /etc/hostname && echo '127.0.0.1 localhost lab' > /etc/hosts && : > /etc/resolv.conf
find /etc/systemd/system/*.wants -type l ! -name 'apparmor*' -delete
systemctl mask getty.target
systemctl add-wants multi-user.target agent.service
"""


def obstacle():
    """Why this machine cannot run the virtual one, or None."""
    if os.geteuid() != 0 or platform.machine() != "x86_64" or not shutil.which("apt-get"):
        return "it needs root on Debian or Ubuntu for x86-64"
    if missing := [program for program in TOOLS if not shutil.which(program)]:
        return f"it needs {', '.join(missing)}; add --install to scripts/test"
    return None


def image():
    """The directory with the disk, the kernel and its initial file system."""
    directory, contents = TARGET / f"debian-{RELEASE}", SETUP + AGENT + AGENT_UNIT
    stamp = directory / "installed"
    if stamp.exists() and stamp.read_text() == contents:
        return directory
    directory.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=directory) as folder:
        root = pathlib.Path(folder) / "root"
        # What these programs mount or start ends with their namespaces.
        apart = ["unshare", "--mount", "--pid", "--fork"]
        subprocess.run([*apart, "debootstrap", "--variant=minbase", RELEASE, root], check=True)
        (root / "agent.py").write_text(AGENT)
        (root / "etc/systemd/system").mkdir(parents=True, exist_ok=True)
        (root / "etc/systemd/system/agent.service").write_text(AGENT_UNIT)
        subprocess.run([*apart, f"--root={root}", "--mount-proc", "sh", "-ec", SETUP], check=True)
        for name in ("vmlinuz", "initrd.img"):
            shutil.copy(root / name, directory / name)
        subprocess.run(["mke2fs", "-qF", "-t", "ext4", "-d", root, directory / "disk", "16G"], check=True)
    stamp.write_text(contents)
    return directory


class Machine:
    """`files` maps names in /root to the files that are copied there. All changes end with the machine."""

    def __init__(self, files):
        parts = image()
        self.folder = tempfile.TemporaryDirectory()
        self.console, archive = (pathlib.Path(self.folder.name) / name for name in ("console", "files.tar"))
        with tarfile.open(archive, "w", dereference=True) as tar:
            for name, path in files.items():
                tar.add(path, name)
        self.port, theirs = socket.socketpair()
        self.port.settimeout(TIMEOUT_S)
        self.answers = self.port.makefile("rb")
        command = [
            *"qemu-system-x86_64 -nodefaults -display none -nic none -accel tcg -m 2G -snapshot".split(),
            *("-kernel", parts / "vmlinuz", "-initrd", parts / "initrd.img", "-serial", f"file:{self.console}"),
            *("-append", "root=/dev/vda rw console=ttyS0 quiet mitigations=off"),
            *("-drive", f"file={parts / 'disk'},format=raw,if=virtio"),
            *("-drive", f"file={archive},format=raw,if=virtio"),
            *("-device", "virtio-serial", "-chardev", f"socket,id=agent,fd={theirs.fileno()}"),
            *("-device", "virtserialport,chardev=agent,name=agent"),
        ]
        with theirs:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=[theirs.fileno()])
        try:
            self.run("tar -xf /dev/vdb -C /root")
        except BaseException:
            self.close()
            raise

    def run(self, script):
        """Runs a script as root, and returns its output. It must succeed."""
        try:
            self.port.sendall(json.dumps(script).encode() + b"\n")
            code, output = json.loads(self.answers.readline())
        except (OSError, ValueError) as error:
            raise AssertionError(f"no answer to {script}\n{self.console.read_text(errors='replace')}") from error
        if code:
            raise AssertionError(f"exit code {code} of {script}\n{output}")
        return output.strip()

    def close(self):
        self.process.kill()
        self.process.wait()
        self.answers.close()
        self.port.close()
        self.folder.cleanup()
