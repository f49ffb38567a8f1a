//! Checks of GPUs: device files, permissions, NVIDIA's library and Vulkan. The drivers are only loaded in the child
//! process of the GPU probe.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{Access, access};

use super::{CheckResult, Context};
use exec::inventory::gpu::{
    AdapterKind, CardDevices, NO_DEVICES, NO_UVM, NvmlClient, NvmlError, cards, has_gpu_device, has_nvidia_device,
    lacks_devices, lacks_uvm,
};
use proto::model::gpus::GpuVendor;

/// A little less than the limits of these checks, so that the checks can report what hangs. The first query of
/// NVML gets three times its limit.
const NVML_LIMIT: Duration = Duration::from_secs(6);
const PROBE_LIMIT: Duration = Duration::from_secs(7);

const VENDORS: [(GpuVendor, &str, &str); 2] = [
    (
        GpuVendor::Nvidia,
        "NVIDIA",
        "install NVIDIA's driver (Debian: apt-get install nvidia-driver), then restart this machine",
    ),
    (GpuVendor::Amd, "AMD", "load the amdgpu driver (modprobe amdgpu), and install ROCm for machine learning"),
];

pub(super) fn devices(_: &Context) -> CheckResult {
    devices_below(Path::new("/"))
}

fn devices_below(root: &Path) -> CheckResult {
    let nodes = nodes(root);
    if lacks_devices(root) {
        return CheckResult::warn(NO_DEVICES.0, NO_DEVICES.1);
    }
    if lacks_uvm(root) {
        return CheckResult::fail(NO_UVM.0, NO_UVM.1);
    }
    if has_gpu_device(root) {
        let names: Vec<String> = nodes.iter().map(|path| format!("/{}", relative(root, path))).collect();
        let drivers: Vec<String> = cards(root)
            .into_iter()
            .map(|card| format!("{} {}", if card.driver.is_empty() { "no driver" } else { &card.driver }, card.pci))
            .collect();
        let cards = if drivers.is_empty() { String::new() } else { format!("; {}", drivers.join(", ")) };
        return CheckResult::ok(format!("{}{cards}", names.join(" ")));
    }
    match idle_card(root) {
        Some((pci, name, remedy)) => {
            CheckResult::warn(format!("there is an {name} card at {pci}, but no device file for it"), remedy)
        }
        None => CheckResult::skipped("this machine has no GPU"),
    }
}

pub(super) fn permissions(_: &Context) -> CheckResult {
    let nodes = nodes(Path::new("/"));
    if nodes.is_empty() {
        return CheckResult::skipped("this machine has no GPU");
    }
    let closed: Vec<String> =
        nodes.iter().filter(|node| !may_use(node)).map(|node| node.display().to_string()).collect();
    if closed.is_empty() {
        return CheckResult::ok("this user has access to all devices");
    }
    let finding = format!("this user has no access to {}", closed.join(" "));
    CheckResult::fail(
        finding,
        "sudo usermod -aG render,video USER, for the user of the node (fnode under the system service) and those of \
         its jobs; then log in again and restart the node. In a container, pass the devices to it",
    )
}

/// Whether a job that sets `CUDA_VISIBLE_DEVICES` itself can reach the card of another job.
pub(super) fn isolation(context: &Context) -> CheckResult {
    let root = Path::new("/");
    if !has_gpu_device(root) {
        return CheckResult::skipped("this machine has no GPU");
    }
    let cards = NvmlClient::default().ask(NVML_LIMIT).unwrap_or_default();
    let closed = match CardDevices::of(&cards) {
        _ if !has_nvidia_device(root) => Err("only the cards of NVIDIA can be closed"),
        _ if cards.iter().any(|card| card.uuid.starts_with("MIG-")) => Err("the instances of a card share one device"),
        devices => devices.and_then(|devices| devices.probe(&context.probe)),
    };
    match closed {
        Ok(()) => CheckResult::ok("a job can open only its own GPUs"),
        Err(cause) => CheckResult::warn(
            format!("only variables keep a job from the GPUs of others, because {cause}"),
            "let no script set CUDA_VISIBLE_DEVICES or its relatives, or submit with --image",
        ),
    }
}

pub(super) fn nvml(_: &Context) -> CheckResult {
    if !has_nvidia_device(Path::new("/")) {
        return CheckResult::skipped("NVIDIA's driver is not loaded");
    }
    match NvmlClient::default().ask(NVML_LIMIT) {
        Ok(gpus) if gpus.is_empty() => CheckResult::warn(
            "NVIDIA's driver is loaded, but finds no card",
            "see the output of `nvidia-smi` and `dmesg | grep -i nvrm`; the machine may need a restart",
        ),
        Ok(ref gpus) if let Some(fault) = gpus.iter().find_map(|gpu| gpu.fault.clone()) => {
            CheckResult::warn("a card does not work, and is not offered", fault)
        }
        Err(NvmlError::Silent) => CheckResult::warn(
            format!("NVIDIA's driver did not respond within {} s; a node waits longer", NVML_LIMIT.as_secs() * 3),
            "cards start faster after `sudo nvidia-smi -pm 1`; if that hangs too, see `dmesg`",
        ),
        Ok(gpus) => {
            let names: Vec<&str> = gpus.iter().map(|gpu| gpu.name.as_str()).collect();
            CheckResult::ok(format!("{}; driver {}, CUDA {}", names.join(", "), gpus[0].driver, gpus[0].cuda))
        }
        Err(error) => CheckResult::fail(
            error.to_string(),
            "first make `nvidia-smi` work, because it uses the same library (libnvidia-ml.so.1)",
        ),
    }
}

pub(super) fn vulkan(context: &Context) -> CheckResult {
    let has_device = has_gpu_device(Path::new("/"));
    let report = match context.probe.list(PROBE_LIMIT) {
        Ok(report) => report,
        Err(error) if has_device => {
            let remedy =
                "update the driver of the card; until then its speed is not measured, but NVIDIA and ROCm cards work";
            return CheckResult::warn(error.to_string().replace('\n', " "), remedy);
        }
        Err(error) => return CheckResult::skipped(error.to_string().replace('\n', " ")),
    };
    let named = |software: bool| {
        let chosen = report.adapters.iter().filter(|adapter| (adapter.kind == AdapterKind::Software) == software);
        chosen.map(|adapter| adapter.name.clone()).collect::<Vec<_>>().join(", ")
    };
    let (hardware, software) = (named(false), named(true));
    let seen = match (hardware.is_empty(), software.is_empty()) {
        (false, _) => return CheckResult::ok(hardware),
        (true, false) => format!("only software adapters, which are not used: {software}"),
        (true, true) => no_adapter(),
    };
    if has_device {
        let remedy = "install libvulkan1 and the Vulkan driver of the card; without them, its speed is not measured";
        CheckResult::warn(seen, remedy)
    } else {
        CheckResult::skipped(seen)
    }
}

/// Describes which part of Vulkan is missing: the loader or a driver.
fn no_adapter() -> String {
    let loader = ["/usr/lib", "/usr/lib64", "/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu"]
        .iter()
        .any(|dir| Path::new(dir).join("libvulkan.so.1").exists());
    let drivers = ["/usr/share/vulkan/icd.d", "/etc/vulkan/icd.d"]
        .iter()
        .any(|dir| fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some()));
    match (loader, drivers) {
        (false, _) => "no Vulkan loader (libvulkan.so.1)".to_owned(),
        (true, false) => "a Vulkan loader, but no driver (icd.d is empty)".to_owned(),
        (true, true) => "Vulkan is installed, but no driver finds a device".to_owned(),
    }
}

/// Whether this user has access to the device. The device is not opened, because this would wake up a sleeping card.
fn may_use(node: &Path) -> bool {
    access(node, Access::READ_OK | Access::WRITE_OK).is_ok()
}

/// The device files that programs use for computations.
fn nodes(root: &Path) -> Vec<PathBuf> {
    let starts = |dir: &str, test: fn(&str) -> bool| -> Vec<PathBuf> {
        let Ok(entries) = fs::read_dir(root.join(dir)) else { return Vec::new() };
        entries
            .flatten()
            .filter(|entry| entry.file_name().to_str().is_some_and(test))
            .map(|entry| entry.path())
            .collect()
    };
    let mut nodes = starts("dev/dri", |name| name.starts_with("renderD"));
    nodes.extend(starts("dev", |name| {
        let card =
            name.strip_prefix("nvidia").is_some_and(|n| !n.is_empty() && n.bytes().all(|byte| byte.is_ascii_digit()));
        card || ["nvidiactl", "nvidia-uvm", "kfd", "dxg"].contains(&name)
    }));
    nodes.sort();
    nodes
}

fn relative(root: &Path, path: &Path) -> String {
    path.strip_prefix(root).unwrap_or(path).display().to_string()
}

/// A GPU on the PCI bus without a driver.
fn idle_card(root: &Path) -> Option<(String, &'static str, &'static str)> {
    cards(root).into_iter().find_map(|card| {
        let (_, name, remedy) = VENDORS.iter().find(|(vendor, ..)| card.maker() == Some(*vendor))?;
        Some((card.pci, *name, *remedy))
    })
}

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    #[test]
    fn only_a_card_without_a_driver_is_a_warning() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(devices_below(dir.path()).state, Verdict::Skipped);
        let device = dir.path().join("sys/bus/pci/devices/0000:17:00.0");
        fs::create_dir_all(&device).unwrap();
        fs::write(device.join("class"), "0x030200\n").unwrap();
        fs::write(device.join("vendor"), "0x10de\n").unwrap();
        fs::write(device.join("device"), "0x20b0\n").unwrap();
        fs::write(device.join("uevent"), "PCI_SLOT_NAME=0000:17:00.0\n").unwrap();
        let verdict = devices_below(dir.path());
        assert!(verdict.state == Verdict::Warning && verdict.remedy.contains("nvidia-driver"), "{verdict:?}");
        fs::create_dir_all(dir.path().join("dev")).unwrap();
        for node in ["nvidia0", "nvidiactl", "nvidia-modeset"] {
            fs::write(dir.path().join("dev").join(node), "").unwrap();
        }
        assert!(devices_below(dir.path()).remedy.contains("nvidia-modprobe"));
        fs::write(dir.path().join("dev/nvidia-uvm"), "").unwrap();
        let found = CheckResult::ok("/dev/nvidia-uvm /dev/nvidia0 /dev/nvidiactl; no driver 0000:17:00.0");
        assert_eq!(devices_below(dir.path()), found);
    }
}
