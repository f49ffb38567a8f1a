"""A machine with GPUs for the unchanged program: cards in sysfs, device files, and a stand-in for NVML.

A program that `command` starts sees them in a mount namespace of its own. A test may change them while it runs.
"""

import os
import pathlib
import shutil
import subprocess

GIB = 1 << 30
NVIDIA, AMD = "0x10de", "0x1002"
# Return codes of NVML.
GPU_IS_LOST, VERSION_MISMATCH = 15, 18
# The columns of a device in the file of gpu_nvml.c, after its UUID and address. A total of 0 is "not supported".
COLUMNS = dict(link="-", error=0, percent=0, parent=0, total=80 * GIB, used=0, held=0, ecc=0, mode=0)
COLUMNS.update(capability=0, bus_bits=0, megahertz=0, is_numa=0)
# `held` belongs to a process that is no job. `holders` names further ones, each as "PID:BYTES,".
COLUMNS.update(holders="-", name="NVIDIA A100-PCIE")
# Without its capabilities for files, root also cannot open a closed device.
ENTER = """set -e
for name in null zero random urandom shm; do mount --bind "/dev/$name" "$0/dev/$name"; done
for card in "$0"/dev/nvidia[0-9]; do [ ! -e "$card" ] || mount --bind /dev/zero "$card"; done
mount --rbind "$0/dev" /dev
mount --bind "$0/sys/class" /sys/class
mount --bind "$0/sys/bus" /sys/bus
exec setpriv --bounding-set=-dac_override --inh-caps=-dac_override "$@"
"""
UNSHARE = ["unshare", "--map-root-user", "--mount"]


def table(name):
    """The rows of a table in proto/fixtures."""
    lines = (pathlib.Path(__file__).resolve().parents[3] / "proto/fixtures" / name).read_text().splitlines()
    return [line.split(",") for line in lines if not line.startswith("#")]


def columns_of(name, capability, gib, bits, bandwidth, _gflops, memory):
    sizes = {"total": int(gib) * GIB, "bus_bits": bits, "megahertz": round(int(bandwidth) * 4000 / int(bits))}
    return {"name": name, "capability": capability.replace(".", ""), "is_numa": int(memory == "numa"), **sizes}


# Real models, the best first.
MODELS = {model: columns_of(*values) for model, *values in table("gpu_models.csv")}


def is_possible():
    tools = all(map(shutil.which, ["cc", "unshare", "setpriv"]))
    return tools and subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode == 0


class GpuMachine:
    def __init__(self, root, compiler=("cc",)):
        self.root = pathlib.Path(root)
        self.devices, self.error, self.delay_ms, self.amd_cards = {}, 0, 0, 0
        for name in ("dev/shm", "sys/class/drm", "sys/bus/pci/devices", "bin", "lib"):
            (self.root / name).mkdir(parents=True)
        for name in ("null", "zero", "random", "urandom"):
            self.write(f"dev/{name}")
        (self.root / "dev/fd").symlink_to("/proc/self/fd")
        self.write("sys/class/kfd/kfd/topology/nodes/0/properties", "cpu_cores_count 16\nsimd_count 0\n")
        self.program("nvidia-modprobe", '[ "$*" = "-u -c 0" ] && touch /dev/nvidia-uvm')
        self.library = self.root / "lib/libnvidia-ml.so.550.54"
        source, state = pathlib.Path(__file__).with_name("gpu_nvml.c"), f'-DSTATE="{self.root}/nvml"'
        subprocess.run([*compiler, "-shared", "-fPIC", state, "-o", self.library, source], check=True)
        (self.root / "lib/libnvidia-ml.so.1").symlink_to(self.library)
        self.save()

    def command(self, *words, **variables):
        variables.update(LD_LIBRARY_PATH=self.root / "lib", PATH=f"{self.root}/bin:{os.environ['PATH']}")
        variables.update(VK_DRIVER_FILES="/none", VK_ICD_FILENAMES="/none")
        given = [f"{name}={value}" for name, value in variables.items()]
        clean = ["env", "-u", "CUDA_VISIBLE_DEVICES", "-u", "ROCR_VISIBLE_DEVICES"]
        return [*UNSHARE, "sh", "-c", ENTER, str(self.root), *clean, *given, *words]

    def write(self, name, text=""):
        """Replaces a file at once, because the node may read it at any time."""
        path, new = self.root / name, self.root / "new"
        path.parent.mkdir(parents=True, exist_ok=True)
        new.write_text(str(text))
        return new.replace(path)

    def program(self, name, script):
        self.write(f"bin/{name}", f"#!/bin/sh\n{script}\n").chmod(0o755)

    def save(self):
        lines = [" ".join(map(str, [uuid, *device.values()])) for uuid, device in self.devices.items()]
        self.write("nvml", "\n".join([f"{self.error} {self.delay_ms}", *lines, ""]))

    def plug(self, bus, vendor, driver, switch="0000:00:01.0", **files):
        """Puts a card on the bus, and returns its address."""
        pci = f"0000:{bus:02x}:00.0"
        device = self.root / "sys/devices/pci0000:00" / switch / pci
        files.update({"class": "0x030000", "vendor": vendor, "device": "0x20b0", "numa_node": 0})
        for name, text in dict(files, uevent=f"DRIVER={driver}\nPCI_SLOT_NAME={pci}").items():
            self.write(device / name, f"{text}\n")
        (self.root / "sys/bus/pci/devices" / pci).symlink_to(device)
        return pci

    def nvidia(self, uuid, bus=None, switch="0000:00:01.0", model=None, **columns):
        """Adds a device to NVML. Instances and Jetsons have no `bus`. Without a `model`, it is an A100."""
        columns = {**(MODELS[model] if model else dict(MODELS["A100"], name=COLUMNS["name"])), **columns}
        self.devices[uuid] = {"pci": f"0000:{bus:02x}:00.0" if bus else "-", **COLUMNS, **columns}
        self.save()
        self.write("dev/nvidiactl")
        if bus:
            self.plug(bus, NVIDIA, "nvidia", switch)

    def with_device_files(self):
        """Gives each card a real device. It needs the compiler's option -DDEVICES, with which NVML also plays CUDA."""
        for minor in range(len(self.devices)):
            self.write(f"dev/nvidia{minor}")
        (self.root / "lib/libcuda.so.1").symlink_to(self.library)

    def change(self, uuid, **columns):
        self.devices[uuid].update(columns)
        self.save()

    def break_cuda(self, uuid):
        """Lets `cuInit` fail for a card, as without the fabric manager, until the returned file is removed."""
        body = f'return chdir("{self.root}/faults") || access(getenv("CUDA_VISIBLE_DEVICES"), F_OK) ? 0 : 802;'
        source = self.write(
            "cuda.c", f"#include <stdlib.h>\n#include <unistd.h>\nint cuInit(unsigned flags) {{ {body} }}\n"
        )
        subprocess.run(["cc", "-shared", "-fPIC", "-o", self.root / "lib/libcuda.so.1", source], check=True)
        return self.write(f"faults/{uuid}")

    def sessions(self):
        """The number of times that NVML was opened and not closed."""
        calls = (self.root / "nvml.sessions").read_text()
        return calls.count("+") - calls.count("-")

    def amd(self, bus, memory=24 * GIB):
        """Adds a card that is the next one for ROCm. Returns its render node."""
        self.amd_cards += 1
        minor = 127 + self.amd_cards
        properties = f"simd_count 192\nlocation_id {bus << 8}\ndomain 0\ndrm_render_minor {minor}\n"
        self.write(f"sys/class/kfd/kfd/topology/nodes/{self.amd_cards}/properties", properties)
        self.write("dev/kfd")
        render = self.write(f"dev/dri/renderD{minor}")
        pci = self.plug(bus, AMD, "amdgpu", mem_info_vram_total=memory, mem_info_vram_used=0, gpu_busy_percent=0)
        card = self.root / f"sys/class/drm/card{bus}"
        card.mkdir()
        (card / "device").symlink_to(self.root / "sys/bus/pci/devices" / pci)
        return render

    def unplug_amd(self, bus):
        shutil.rmtree(self.root / f"sys/class/drm/card{bus}")
        (self.root / f"sys/bus/pci/devices/0000:{bus:02x}:00.0").unlink()
