//! `fnode doctor`: checks whether the machine meets the requirements of a node, and explains how to solve each
//! problem. It also works without a daemon. It changes nothing, apart from a small temporary file in the data
//! directory. Every check has a time limit, because the command is used on machines with problems.

mod clock;
pub(crate) mod cluster;
mod gpu;
mod jobs;
mod machine;
mod network;
pub(crate) mod owner;
mod python;
mod storage;

use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use api::{Finding, Verdict};

use exec::inventory::gpu::ProbeProgram;

/// Maximum duration of a check. All checks run at the same time. On a busy machine or a slow disk, they take seconds.
pub const CHECK_LIMIT: Duration = Duration::from_secs(10);

/// Properties of the node that the checks need.
#[derive(Clone, Debug)]
pub struct Context {
    /// Path of the data directory.
    pub home: PathBuf,
    /// Port for connections from other nodes. 0: any free port.
    pub port: u16,
    /// Whether a daemon runs with this data directory. Its port is then expected to be in use.
    pub running: bool,
    /// The process of that daemon. Its `PATH` decides which tools jobs get.
    pub daemon_pid: Option<u32>,
    /// Whether the node uses mDNS. Otherwise no check sends a multicast packet.
    pub mdns: bool,
    /// Whether the node only dials out. It then needs no port.
    pub dial_only: bool,
    /// The setting of that name.
    pub shared_directory: Option<PathBuf>,
    /// The program that probes GPUs.
    pub probe: ProbeProgram,
}

impl Context {
    /// The properties of a node with the data directory `home` and this port.
    #[must_use]
    pub fn new(home: &Path, port: u16, running: bool) -> Self {
        Self {
            home: home.to_path_buf(),
            port,
            running,
            daemon_pid: None,
            mdns: false,
            dial_only: false,
            shared_directory: None,
            probe: ProbeProgram::this(),
        }
    }
}

/// The result of a check, without its name.
#[derive(Clone, Debug, PartialEq, Eq)]
struct CheckResult {
    state: Verdict,
    finding: String,
    remedy: String,
}

impl CheckResult {
    fn ok(finding: impl Into<String>) -> Self {
        Self { state: Verdict::Good, finding: finding.into(), remedy: String::new() }
    }

    fn skipped(finding: impl Into<String>) -> Self {
        Self { state: Verdict::Skipped, finding: finding.into(), remedy: String::new() }
    }

    fn warn(finding: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { state: Verdict::Warning, finding: finding.into(), remedy: remedy.into() }
    }

    fn fail(finding: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { state: Verdict::Bad, finding: finding.into(), remedy: remedy.into() }
    }
}

type CheckFn = fn(&Context) -> CheckResult;

const CHECKS: [(&str, CheckFn, Duration); 27] = [
    ("data directory", storage::directory, CHECK_LIMIT),
    ("disk space", storage::space, CHECK_LIMIT),
    ("disk sync", storage::sync, CHECK_LIMIT),
    ("memory", machine::memory, CHECK_LIMIT),
    ("open files", machine::open_files, CHECK_LIMIT),
    ("file events", machine::file_events, CHECK_LIMIT),
    ("locked memory", machine::locked_memory, CHECK_LIMIT),
    ("cgroup", machine::cgroup, CHECK_LIMIT),
    ("isolation", machine::isolation, CHECK_LIMIT),
    ("shared directory", machine::shared_directory, CHECK_LIMIT),
    ("large inputs", jobs::large_inputs, CHECK_LIMIT),
    ("suspend", jobs::sleep, CHECK_LIMIT),
    ("python", python::interpreters, CHECK_LIMIT),
    ("venv", python::venv, CHECK_LIMIT),
    ("uv", python::uv, CHECK_LIMIT),
    ("conda", python::conda, CHECK_LIMIT),
    ("gpu devices", gpu::devices, CHECK_LIMIT),
    ("gpu permissions", gpu::permissions, CHECK_LIMIT),
    ("nvml", gpu::nvml, Duration::from_secs(19)),
    ("gpu isolation", gpu::isolation, Duration::from_secs(19)),
    ("vulkan", gpu::vulkan, CHECK_LIMIT),
    ("addresses", network::addresses, CHECK_LIMIT),
    ("port", network::port, CHECK_LIMIT),
    ("mdns", network::mdns, CHECK_LIMIT),
    ("firewall", network::firewall, CHECK_LIMIT),
    ("clock", clock::year, CHECK_LIMIT),
    ("clock sync", clock::synchronised, CHECK_LIMIT),
];

/// Runs all checks at the same time and returns the results in the order of the table. This normally takes at most
/// [`CHECK_LIMIT`], and up to 19 s if a GPU driver hangs. A check that does not finish in time gives a warning. Its
/// thread continues to run, so this function is only for processes that end soon.
#[must_use]
pub fn checks(context: &Context) -> Vec<Finding> {
    run(&CHECKS, context)
}

fn run(table: &[(&str, CheckFn, Duration)], context: &Context) -> Vec<Finding> {
    let start = Instant::now();
    let waiting: Vec<_> = table
        .iter()
        .map(|&(name, check, limit)| {
            let (sender, receiver) = mpsc::sync_channel(1);
            let context = context.clone();
            thread::spawn(move || sender.send(check(&context)));
            (name, limit, receiver)
        })
        .collect();
    let mut done = Vec::with_capacity(waiting.len());
    for (name, limit, receiver) in waiting {
        let left = limit.saturating_sub(start.elapsed());
        let verdict = receiver.recv_timeout(left).unwrap_or_else(|_| {
            let finding = format!("no result within {} s", limit.as_secs());
            CheckResult::warn(finding, "check `dmesg` and the load of this machine, and run fnode doctor again")
        });
        let CheckResult { state, finding, remedy } = verdict;
        done.push(Finding { subject: name.to_owned(), verdict: state, text: finding, remedy });
    }
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_check_finishes_in_time_and_every_problem_has_a_solution() {
        let dir = tempfile::tempdir().unwrap();
        let mut context = Context::new(dir.path(), 0, false);
        context.probe = ProbeProgram::new("/no/such/probe", []);
        let start = Instant::now();
        let found = checks(&context);
        assert!(start.elapsed() < CHECK_LIMIT);
        assert_eq!(found.len(), CHECKS.len());
        for check in &found {
            eprintln!("{check:?}");
            assert!(!check.text.is_empty() && !check.text.contains('\n'), "{check:?}");
            let is_problem = check.verdict > Verdict::Skipped;
            assert!(!is_problem || (!check.remedy.is_empty() && !check.remedy.contains('\n')), "{check:?}");
        }
        assert_eq!(found[0].verdict, Verdict::Good, "{:?}", found[0]);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "temporary files are removed");
        let json = serde_json::to_value(&found[0]).unwrap();
        assert_eq!((json["subject"].as_str(), json["verdict"].as_str()), (Some("data directory"), Some("good")));
    }

    #[test]
    fn a_check_that_hangs_or_panics_is_a_warning() {
        fn hangs(_: &Context) -> CheckResult {
            loop {
                thread::park();
            }
        }
        fn panics(_: &Context) -> CheckResult {
            panic!("a bug in a check")
        }
        let context = Context::new(Path::new("/"), 0, false);
        let table: [(&str, CheckFn, Duration); 2] =
            [("hangs", hangs, Duration::from_millis(50)), ("panics", panics, Duration::from_secs(5))];
        let states: Vec<Verdict> = run(&table, &context).iter().map(|check| check.verdict).collect();
        assert_eq!(states, [Verdict::Warning, Verdict::Warning]);
    }
}
