//! Checks of the system clock. Leases do not depend on it, but schedules, displayed times and the merging of
//! concurrent changes do.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{CheckResult, Context};
use exec::inventory::command;
use job_files::processes;

/// 2025-01-01. An earlier time is wrong, because this program is newer.
const BUILT_AFTER_UNIX_S: u64 = 1_735_689_600;
/// A little less than the limit of a check. `timedatectl` starts a service, which can take a moment.
const ASK_LIMIT: Duration = Duration::from_millis(1_800);
const REMEDY: &str = "sudo timedatectl set-ntp true, or install chrony";
/// Names of time daemons. The kernel shortens names of processes to 15 characters.
const DAEMONS: [&str; 4] = ["chronyd", "ntpd", "ntpsec", "systemd-timesyn"];

pub(super) fn year(_: &Context) -> CheckResult {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    if now < BUILT_AFTER_UNIX_S {
        return CheckResult::fail(format!("the clock of this machine is years behind ({now} s since 1970)"), REMEDY);
    }
    CheckResult::ok(format!("{} UTC", humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(now))))
}

pub(super) fn synchronised(_: &Context) -> CheckResult {
    if Path::new("/run/systemd/timesync/synchronized").exists() {
        return CheckResult::ok("synchronised by systemd-timesyncd");
    }
    let mut timedatectl = Command::new("timedatectl");
    timedatectl.args(["show", "--property=NTPSynchronized", "--value"]);
    let output = command::run(&mut timedatectl, ASK_LIMIT).ok().and_then(command::Finished::success);
    let daemon = daemon();
    match (output.as_deref().map(str::trim), daemon) {
        (Some("yes"), _) => CheckResult::ok("synchronised"),
        (Some("no"), Some(daemon)) => CheckResult::warn(
            format!("{daemon} runs, but the clock is not synchronised yet"),
            "wait a minute; if this does not help, check whether time servers are reachable (UDP 123)",
        ),
        (Some("no"), None) => {
            let finding = "the clock is not synchronised; if it is wrong, this node starts schedules at the wrong time";
            CheckResult::warn(finding, REMEDY)
        }
        (_, Some(daemon)) => CheckResult::ok(format!("synchronised by {daemon}")),
        // Containers and virtual machines often use the clock of their host. This cannot be detected from inside.
        (_, None) => CheckResult::skipped("unknown, because there is no timedatectl and no time daemon"),
    }
}

fn daemon() -> Option<String> {
    let all = processes::ids().ok()?.into_iter().flat_map(processes::stat);
    all.map(|stat| stat.comm).find(|name| DAEMONS.contains(&name.as_str()))
}
