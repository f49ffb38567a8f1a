//! The daemon's side of the GPU probe. It starts the child process with a timeout, and validates its output. Vulkan
//! drivers can crash, hang and write to the standard output. All of this results in a descriptive error.

use std::collections::BTreeSet;
use std::ffi::{CString, OsString};
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Score;
use crate::inventory::command;
use crate::runner::{close_devices, enter_own_mounts};

/// Maximum number of adapters in a report. No real machine has more.
const ADAPTERS_MAX: usize = 64;
/// Maximum length of a name. Vulkan limits names to 256 bytes.
const TEXT_MAX: usize = 256;
/// The start of the report's line. It is needed because some drivers print lines too.
const MARK: &str = "{\"fnode_gpu_probe\":1,";

/// The type of a wgpu adapter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AdapterKind {
    /// A card with its own memory.
    Discrete,
    /// A GPU that uses the memory of the machine.
    Integrated,
    /// A virtual GPU in a virtual machine.
    Virtual,
    /// An adapter that computes on the CPU (llvmpipe, SwiftShader). It is never offered to jobs.
    Software,
    /// Any other type.
    #[default]
    Other,
}

/// An adapter as wgpu describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adapter {
    /// The index in the list of wgpu. It is the same in all child processes until the next boot.
    pub index: u32,
    /// The name, for messages.
    pub name: String,
    pub kind: AdapterKind,
    /// PCI address. Empty if the driver does not report it.
    pub pci: String,
    /// PCI vendor id. For vendors without one, the number that Vulkan assigned.
    pub vendor: u32,
    pub device: u32,
    /// For example `NVIDIA` or `radv`.
    pub driver_name: String,
    /// The version of the driver, in its own format.
    pub driver_info: String,
}

impl Adapter {
    /// The name and version of the driver.
    #[must_use]
    pub fn driver(&self) -> String {
        format!("{} {}", self.driver_name, self.driver_info).trim().to_owned()
    }
}

/// The output of the child process, as one line of JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProbeReport {
    /// Version of this format. It must be the first field, because it identifies the line.
    pub fnode_gpu_probe: u32,
    /// All adapters that wgpu finds with Vulkan, including software adapters.
    pub adapters: Vec<Adapter>,
    /// The measurements, one per measured adapter.
    #[serde(default)]
    pub measured: Vec<Measured>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Measured {
    /// The index of the adapter.
    pub index: u32,
    /// The score, or the reason why there is none.
    pub result: Result<Score, String>,
}

/// Reasons why the probe has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProbeError {
    /// The child process could not be started.
    #[error("cannot start the GPU probe {program}: {reason}")]
    Start {
        /// Path of the program.
        program: String,
        /// The error of the operating system.
        reason: String,
    },
    /// The child process was killed after this number of seconds.
    #[error("the Vulkan driver did not respond within {0} s; try `vulkaninfo --summary`")]
    Silent(u64),
    /// The child process failed, probably because a driver crashed.
    #[error("the GPU probe failed with {how}, probably because of the Vulkan driver: {last_line}")]
    Crashed {
        /// The exit code or the signal.
        how: String,
        /// The last line that it wrote to the standard error.
        last_line: String,
    },
    /// The child process succeeded, but printed no valid report.
    #[error("the GPU probe printed no valid report")]
    Garbled,
    /// The benchmark failed.
    #[error("the GPU benchmark failed: {0}")]
    Benchmark(String),
}

/// The program that runs the probe.
#[derive(Clone, Debug)]
pub struct ProbeProgram {
    program: PathBuf,
    arguments: Vec<OsString>,
}

impl ProbeProgram {
    /// The program of this process with the argument `gpu-probe`. It also works if an upgrade has replaced the program
    /// file in the meantime.
    #[must_use]
    pub fn this() -> Self {
        Self::new("/proc/self/exe", ["gpu-probe".into()])
    }

    /// Another program that prints the same report. Used by tests.
    #[must_use]
    pub fn new(program: impl Into<PathBuf>, arguments: impl IntoIterator<Item = OsString>) -> Self {
        Self { program: program.into(), arguments: arguments.into_iter().collect() }
    }

    /// Lists all adapters, including software adapters.
    ///
    /// # Errors
    /// If the child process cannot be started, exceeds `limit`, crashes, or prints no valid report.
    pub fn list(&self, limit: Duration) -> Result<ProbeReport, ProbeError> {
        self.ask(&["--json"], limit)
    }

    /// Measures one adapter. Uses a separate child process, so that a crashing driver does not affect the other scores.
    ///
    /// # Errors
    /// The same as for [`ProbeProgram::list`]. Also if the benchmark itself fails.
    pub fn benchmark(&self, adapter: &Adapter, limit: Duration) -> Result<Score, ProbeError> {
        let index = adapter.index.to_string();
        let report = self.ask(&["--json", "--benchmark", "--adapter", &index], limit)?;
        // A device may have been added or removed between the two child processes.
        let same = report.adapters.iter().any(|seen| seen.index == adapter.index && seen.name == adapter.name);
        let measured = report.measured.into_iter().find(|measured| same && measured.index == adapter.index);
        let score = measured.ok_or(ProbeError::Garbled)?.result.map_err(ProbeError::Benchmark)?;
        if score.is_plausible() { Ok(score) } else { Err(ProbeError::Garbled) }
    }

    /// The result of `cuInit` for one card. `None` if it is not known.
    pub(super) fn start_cuda(&self, id: &str, limit: Duration) -> Option<i32> {
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).arg("--cuda").env("CUDA_VISIBLE_DEVICES", id);
        command::run(&mut command, limit).ok()?.stdout.lines().next_back()?.parse().ok()
    }

    /// How many cards NVML and CUDA count while these devices are closed. It fails if they cannot be closed.
    pub(super) fn count_cards(&self, closed: &BTreeSet<String>, limit: Duration) -> io::Result<String> {
        let closed = closed.iter().map(|path| CString::new(path.as_str())).collect::<Result<Vec<_>, _>>()?;
        let close =
            move || enter_own_mounts().and_then(|()| close_devices(&closed).map_err(io::Error::from_raw_os_error));
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).arg("--count").env_remove("CUDA_VISIBLE_DEVICES");
        // SAFETY: the child opens files and allocates memory, which glibc allows after a fork.
        #[expect(unsafe_code, reason = "the devices must not be closed for this process")]
        let command = unsafe { command.pre_exec(close) };
        Ok(command::run(command, limit)?.stdout.lines().next_back().unwrap_or_default().to_owned())
    }

    fn ask(&self, arguments: &[&str], limit: Duration) -> Result<ProbeReport, ProbeError> {
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).args(arguments);
        // Mesa selects its device with the help of the display server. The probe needs no window and must not wait for
        // it.
        command.env_remove("DISPLAY").env_remove("WAYLAND_DISPLAY");
        let finished = command::run(&mut command, limit).map_err(|error| ProbeError::Start {
            program: self.program.display().to_string(),
            reason: error.to_string(),
        })?;
        let Some(status) = finished.status else { return Err(ProbeError::Silent(limit.as_secs())) };
        if !status.success() {
            let how = match (status.code(), status.signal()) {
                (Some(code), _) => format!("exit code {code}"),
                (None, signal) => format!("signal {}", signal.unwrap_or(0)),
            };
            let last_line = finished.stderr.lines().rev().map(clean).find(|line| !line.is_empty()).unwrap_or_default();
            return Err(ProbeError::Crashed { how, last_line });
        }
        parse(&finished.stdout).ok_or(ProbeError::Garbled)
    }
}

/// Finds the report in the output of the child process. Validates it and limits its size. Returns `None` if there is no
/// valid report.
fn parse(stdout: &str) -> Option<ProbeReport> {
    let line = stdout.lines().rev().find(|line| line.starts_with(MARK))?;
    let mut report: ProbeReport = serde_json::from_str(line).ok()?;
    report.adapters.truncate(ADAPTERS_MAX);
    report.measured.truncate(ADAPTERS_MAX);
    for adapter in &mut report.adapters {
        for text in [&mut adapter.name, &mut adapter.pci, &mut adapter.driver_name, &mut adapter.driver_info] {
            *text = clean(text);
        }
    }
    for measured in &mut report.measured {
        if let Err(reason) = &mut measured.result {
            *reason = clean(reason);
        }
    }
    Some(report)
}

/// Returns a short line without control characters.
fn clean(text: &str) -> String {
    let line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(TEXT_MAX).collect();
    line.trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::attack::attack_lenient;
    use fixtures::golden::{Sample, check, sections};

    const LIMIT: Duration = Duration::from_secs(20);

    fn child(script: &str) -> ProbeProgram {
        ProbeProgram::new("/bin/sh", ["-c".into(), script.into(), "probe".into()])
    }

    fn report(name: &str, measured: &str) -> String {
        format!(
            "{MARK}\"adapters\":[{{\"index\":0,\"name\":\"{name}\",\"kind\":\"discrete\",\"pci\":\"0000:01:00.0\",\
             \"vendor\":4318,\"device\":1,\"driver_name\":\"NVIDIA\",\"driver_info\":\"550\"}}],\"measured\":[{measured}]}}"
        )
    }

    #[test]
    fn the_report_is_found_between_the_output_of_drivers() {
        let found = parse(&format!("MESA-INTEL: warning\n\n{}\nbye\n", report("RTX", ""))).unwrap();
        assert_eq!((found.adapters[0].name.as_str(), found.adapters[0].driver()), ("RTX", "NVIDIA 550".to_owned()));
    }

    #[test]
    fn the_report_is_limited_and_contains_no_control_characters() {
        let found = parse(&report(&format!("\\u001b[31m{}", "x".repeat(9_000)), "")).unwrap();
        assert!(found.adapters[0].name.len() <= TEXT_MAX);
        assert!(!found.adapters[0].name.contains('\u{1b}'));
        for text in
            ["", "{}", "{\"fnode_gpu_probe\":2,\"adapters\":[]}", "{\"fnode_gpu_probe\":1,\"adapters\":{}}", MARK]
        {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn an_implausible_score_or_one_of_another_adapter_is_rejected() {
        let rtx = Adapter { name: "RTX".to_owned(), ..Adapter::default() };
        let print = |name: &str, measured: &str| child(&format!("cat <<'END'\n{}\nEND", report(name, measured)));
        let good = "{\"index\":0,\"result\":{\"Ok\":{\"gflops\":100.0,\"gbytes_per_s\":10.0}}}";
        let score = print("RTX", good).benchmark(&rtx, LIMIT);
        assert_eq!(score, Ok(Score { gflops: 100.0, gbytes_per_s: 10.0 }));
        assert_eq!(print("GTX", good).benchmark(&rtx, LIMIT), Err(ProbeError::Garbled));
        let absurd = "{\"index\":0,\"result\":{\"Ok\":{\"gflops\":1e18,\"gbytes_per_s\":10.0}}}";
        assert_eq!(print("RTX", absurd).benchmark(&rtx, LIMIT), Err(ProbeError::Garbled));
        let failed = "{\"index\":0,\"result\":{\"Err\":\"out of memory\"}}";
        let refused = print("RTX", failed).benchmark(&rtx, LIMIT);
        assert_eq!(refused, Err(ProbeError::Benchmark("out of memory".to_owned())));
    }

    #[test]
    fn a_driver_that_crashes_hangs_or_prints_garbage_results_in_a_descriptive_error() {
        let crashed = child("echo 'radv: boom' >&2; kill -SEGV $$").list(LIMIT);
        let (how, last_line) = ("signal 11".to_owned(), "radv: boom".to_owned());
        assert_eq!(crashed, Err(ProbeError::Crashed { how, last_line }));
        assert_eq!(child("sleep 60").list(Duration::from_millis(100)), Err(ProbeError::Silent(0)));
        assert_eq!(child("yes | head -c 1000000").list(LIMIT), Err(ProbeError::Garbled));
        assert!(matches!(ProbeProgram::new("/no/such", []).list(LIMIT), Err(ProbeError::Start { .. })));
    }

    #[test]
    fn golden_probe_report() {
        let rtx = Adapter {
            index: 1,
            name: "RTX".to_owned(),
            kind: AdapterKind::Discrete,
            pci: "0000:01:00.0".to_owned(),
            vendor: 4_318,
            device: 1,
            driver_name: "NVIDIA".to_owned(),
            driver_info: "550".to_owned(),
        };
        let score = Score { gflops: 100.5, gbytes_per_s: 10.0 };
        let measured =
            vec![Measured { index: 1, result: Ok(score) }, Measured { index: 2, result: Err("busy".into()) }];
        let report = ProbeReport { fnode_gpu_probe: 1, adapters: vec![rtx], measured };
        let text = serde_json::to_string(&report).unwrap();
        assert_eq!(parse(&text), Some(report.clone()));
        check("exec.ProbeReport", &[Sample::text("the child's line", &report, &text)]);
        use AdapterKind::{Discrete, Integrated, Other, Software, Virtual};
        let kinds = [Discrete, Integrated, Virtual, Software, Other];
        check("exec.AdapterKind", &sections(&kinds, |kind| serde_json::to_vec(kind).unwrap()));
        attack_lenient("the child's line", text.as_bytes(), 500, |bytes| {
            parse(&String::from_utf8_lossy(bytes)).is_some()
        });
    }
}
