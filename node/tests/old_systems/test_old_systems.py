"""Runs the program with the loaders and libraries of old systems, and for Arm in qemu-user.

    scripts/test old_systems

The tests build it as scripts/package does, but unoptimised. FNODE_TEST_X86_64 and FNODE_TEST_AARCH64 name built programs.
"""

import os
import platform
import shutil
import subprocess
import unittest
from pathlib import Path
from unittest import mock

import pytest

pytestmark = pytest.mark.packaging

ROOT = Path(__file__).resolve().parents[3]

from node.tests.gpus import gpu_machine  # noqa: E402
from wheels import portable_build  # noqa: E402
from testing.lab import Lab, until  # noqa: E402

TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
UNOPTIMISED = [f"--config=profile.dev.{line}" for line in ("debug=0", "incremental=false", "package.proto.opt-level=0")]
# The start of a program for Arm, up to the field for the processor. The mask leaves out the ABI and the type of the file.
ARM_HEADER, ARM_MASK = b"\x7fELF\2\1\1" + bytes(11) + b"\xb7\0", b"\xff" * 7 + bytes(11) + b"\xff\xff"
# Since Linux 6.7, a user namespace can have emulators of its own.
REGISTER = (
    'cd /proc/sys/fs && mount -t binfmt_misc none binfmt_misc && printf %s "$0" > binfmt_misc/register && exec "$@"'
)
# QEMU gives each process a second thread, with which it cannot enter a mount namespace. So its node gets none for jobs.
NO_MOUNTS = ["sh", "-c", 'echo 0 > /proc/sys/user/max_mnt_namespaces && exec "$@"', "sh"]


def system(version, machine):
    return TARGET / f"glibc-{version}/{machine}-conda-linux-gnu/sysroot"


def build(machine):
    return os.environ.get(f"FNODE_TEST_{machine.upper()}") or portable_build.build(machine, TARGET, "dev", *UNOPTIMISED)


def with_emulator():
    """The first words of a command whose processes can start programs for Arm."""
    header, mask = ("".join(f"\\x{byte:02x}" for byte in data) for data in (ARM_HEADER, ARM_MASK))
    return [
        *gpu_machine.UNSHARE,
        "sh",
        "-c",
        REGISTER,
        f":arm:M::{header}:{mask}:{TARGET}/qemu/bin/qemu-execve-aarch64:",
    ]


@unittest.skipUnless(platform.machine() == "x86_64" and gpu_machine.is_possible(), "needs x86-64 and user namespaces")
class OldSystems(unittest.TestCase):
    def setUp(self):
        self.lab = Lab.of(self)
        self.program = self.lab.disk("old") / "fnode"

    def use_loader(self, program, version):
        libraries = system(version, "x86_64") / "lib64"
        tools = TARGET / "glibc-2.28"
        patch = [tools / "bin/patchelf", shutil.copy(program, self.program)]
        # The libgcc of this machine needs a newer glibc. In another order, patchelf breaks a program with a fixed address.
        subprocess.run([*patch, "--force-rpath", "--set-rpath", f"{libraries}:{tools}/lib"], check=True)
        subprocess.run([*patch, "--set-interpreter", libraries / "ld-linux-x86-64.so.2"], check=True)

    def check_node(self, version, machine, prefix=(), inner=()):
        """The node joins a current one, finds its card through NVML, and runs a job from there."""
        zig = portable_build.install_tools(TARGET) / "ziglang/zig"
        rig = gpu_machine.GpuMachine(
            self.lab.base / "rig", compiler=[zig, "cc", "-O1", "-target", f"{machine}-linux-gnu.2.28"]
        )
        rig.nvidia("GPU-old", bus=1)
        self.lab.start("new")
        # The commands of the test come from this machine, so only the start uses the other program.
        self.lab.programs["old"] = self.program
        self.lab.start("old", desk=True, prefix=[*prefix, *rig.command(*inner)])
        del self.lab.programs["old"]
        self.assertIn(f"glibc-{version}/{machine}", Path(f"/proc/{self.lab.api('old')['pid']}/maps").read_text())
        until(lambda: "A100" in self.lab.call("new", "node", "show", "old").stdout, "the card of the old node")
        project = self.lab.base / "project"
        project.mkdir()
        (project / "data").write_text("sent\n")
        job = ["--gpus", "1", "--follow", "--", "sh", "-c", "cat data; echo $FNODE_NODE"]
        self.assertEqual(self.lab.run("new", "submit", *job, cwd=project).split()[-2:], ["sent", "old"])

    def check_packages(self, program, machine, debian_machine):
        output = self.lab.base / "packages"
        variables = {**os.environ, "DPKG_DEB_COMPRESSOR_LEVEL": "0"}
        command = [ROOT / "scripts/package", "--binary", program, "--output", output, "wheel", "deb"]
        subprocess.run(command, env=variables, check=True)
        self.assertEqual(len(list(output.glob(f"fnode-*-manylinux_2_28_{machine}.whl"))), 1, list(output.iterdir()))
        (deb,) = output.glob(f"*_{debian_machine}.deb")
        self.assertIn("libc6 (>= 2.28)", subprocess.check_output(["dpkg-deb", "--field", deb, "Depends"], text=True))

    @unittest.skipUnless(
        platform.libc_ver()[1] in ("2.35", "2.36"), "a newer glibc has more functions with new versions"
    )
    def test_a_build_from_source_runs_with_glibc_2_34(self):
        self.use_loader(self.lab.program, "2.34")
        self.check_node("2.34", "x86_64")

    def test_packages_for_x86_run_with_glibc_2_28(self):
        program = build("x86_64")
        self.use_loader(program, "2.28")
        self.check_node("2.28", "x86_64")
        self.check_packages(program, "x86_64", "amd64")

    def test_packages_for_arm_run_with_glibc_2_28(self):
        if subprocess.run([*with_emulator(), "true"], check=False).returncode != 0:
            self.skipTest("this kernel has no binfmt_misc for user namespaces")
        # The standard library for Arm is compiled, too, so the test needs no target from rustup.
        variables = {"RUSTC_BOOTSTRAP": "1", "CARGO_UNSTABLE_BUILD_STD": "std"}
        # Some macros depend on RUSTC_BOOTSTRAP. In a shared directory, the next ordinary build would start from scratch.
        variables["CARGO_BUILD_BUILD_DIR"] = str(TARGET / "arm-build")
        variables.update(
            PATH=f"{TARGET}/rust-source/bin:{os.environ['PATH']}", QEMU_LD_PREFIX=str(system("2.28", "aarch64"))
        )
        with mock.patch.dict(os.environ, variables):
            self.program = build("aarch64")
            self.check_packages(self.program, "aarch64", "arm64")
        self.check_node(
            "2.28", "aarch64", ["env", f"QEMU_LD_PREFIX={variables['QEMU_LD_PREFIX']}", *with_emulator()], NO_MOUNTS
        )
