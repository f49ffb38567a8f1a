//! Lists and measures GPUs with wgpu. Only the child process in `probe.rs` calls this, because drivers may crash.

use super::benchmark::measure;
use super::child::Measured;
use super::{Adapter, AdapterKind, ProbeArgs, ProbeReport};

pub(super) async fn probe(args: &ProbeArgs) -> ProbeReport {
    let instance = wgpu::Instance::new(wgpu::InstanceDescriptor {
        backends: wgpu::Backends::VULKAN,
        // Debug builds would load validation layers, which slow down the benchmark.
        flags: wgpu::InstanceFlags::empty(),
        ..wgpu::InstanceDescriptor::new_without_display_handle()
    });
    let mut report = ProbeReport { fnode_gpu_probe: 1, ..ProbeReport::default() };
    for (index, adapter) in (0..).zip(instance.enumerate_adapters(wgpu::Backends::VULKAN).await) {
        let described = describe(index, adapter.get_info());
        let wanted = args.adapter.is_none_or(|wanted| wanted == index);
        if args.benchmark && wanted && (args.software || described.kind != AdapterKind::Software) {
            report.measured.push(Measured { index, result: measure(&adapter).await });
        }
        report.adapters.push(described);
    }
    report
}

fn describe(index: u32, info: wgpu::AdapterInfo) -> Adapter {
    let kind = match info.device_type {
        wgpu::DeviceType::DiscreteGpu => AdapterKind::Discrete,
        wgpu::DeviceType::IntegratedGpu => AdapterKind::Integrated,
        wgpu::DeviceType::VirtualGpu => AdapterKind::Virtual,
        wgpu::DeviceType::Cpu => AdapterKind::Software,
        wgpu::DeviceType::Other => AdapterKind::Other,
    };
    Adapter {
        index,
        name: info.name,
        kind,
        pci: info.device_pci_bus_id,
        vendor: info.vendor,
        device: info.device,
        driver_name: info.driver,
        driver_info: info.driver_info,
    }
}
