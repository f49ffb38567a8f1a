//! The child process that uses wgpu: the hidden command `fnode gpu-probe`. It lists the adapters, measures the
//! requested ones, prints a report and exits. It may crash or hang, and the parent process handles this.

use std::io::{self, Write};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, Signal, getpid, kill_process, setrlimit};

#[cfg(feature = "wgpu")]
use super::vulkan::probe;
use super::{Adapter, AdapterKind, ProbeReport};

/// Maximum lifetime of this process. It matters if a driver hangs after the parent process has died. It is longer than
/// all timeouts of the parent.
const LIFE_MAX: Duration = Duration::from_secs(180);

/// Arguments of `fnode gpu-probe`.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct ProbeArgs {
    /// Print the report as one line of JSON.
    #[arg(long)]
    pub json: bool,
    /// Measure the f32 performance and the memory bandwidth of the adapters.
    #[arg(long)]
    pub benchmark: bool,
    /// Measure only the adapter with this number.
    #[arg(long, value_name = "NUMBER")]
    pub adapter: Option<u32>,
    /// Also measure software adapters, which are never offered to jobs.
    #[arg(long)]
    pub software: bool,
    /// Only start CUDA, and print its result code.
    #[arg(long)]
    pub cuda: bool,
    /// Only print how many cards NVML and CUDA count.
    #[arg(long)]
    pub count: bool,
}

/// Runs the probe in this process and prints its report. The exit code is 0 even if there is no adapter or no Vulkan
/// library. It is 1 if the probe cannot run or print.
#[must_use]
pub fn probe_main(args: &ProbeArgs) -> ExitCode {
    // A crashing driver must not write a core dump of a gigabyte to the user's directory.
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
    thread::spawn(|| {
        thread::sleep(LIFE_MAX);
        // `exit` is not used, because it would run the cleanup code of a driver that hangs.
        let _ = kill_process(getpid(), Signal::KILL);
    });
    if args.count {
        let (of_nvml, of_cuda) = (super::nvml::count().unwrap_or(0), super::cuda::count().unwrap_or(0));
        return writeln!(io::stdout(), "\n{of_nvml} {of_cuda}").map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    if args.cuda {
        let printed = super::cuda::initialize().and_then(|code| writeln!(io::stdout(), "\n{code}").ok());
        return printed.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS);
    }
    let printed = tokio::runtime::Builder::new_current_thread()
        .build()
        .map(|runtime| runtime.block_on(probe(args)))
        .and_then(|report| print(&report, args.json));
    match printed {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "fnode: cannot run the GPU probe: {error}");
            ExitCode::FAILURE
        }
    }
}

/// A build without wgpu finds no adapter. The node still finds NVIDIA's GPUs through their driver.
#[cfg(not(feature = "wgpu"))]
async fn probe(_: &ProbeArgs) -> ProbeReport {
    ProbeReport { fnode_gpu_probe: 1, ..ProbeReport::default() }
}

fn print(report: &ProbeReport, json: bool) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if json {
        // The report starts on a new line, because a driver may have printed text without a line end.
        writeln!(out, "\n{}", serde_json::to_string(report)?)?;
        return out.flush();
    }
    if report.adapters.is_empty() {
        writeln!(out, "no Vulkan adapter (no loader, no driver, or no device)")?;
    }
    for adapter in &report.adapters {
        let Adapter { index, name, kind, pci, .. } = adapter;
        let kind = match kind {
            AdapterKind::Software => "software, never offered to jobs".to_owned(),
            kind => format!("{kind:?}").to_lowercase(),
        };
        let place = if pci.is_empty() { "no PCI address" } else { pci };
        writeln!(out, "{index}: {name} ({kind}; {place}; driver {})", adapter.driver())?;
        match report.measured.iter().find(|measured| measured.index == *index).map(|measured| &measured.result) {
            Some(Ok(score)) => writeln!(out, "   {:.0} GFLOP/s, {:.0} GB/s", score.gflops, score.gbytes_per_s)?,
            Some(Err(reason)) => writeln!(out, "   not measured: {reason}")?,
            None => {}
        }
    }
    out.flush()
}
