//! Finds the files that a job has written into its container. They are removed with it, so the supervisor names them.

use std::path::Path;

use super::ContainerPlan;
use super::engine::{EngineError, QUERY_MAX};
use crate::place::ROOT;

/// Places of the system, of package managers and of temporary files.
const NO_RESULTS: [&str; 12] = [
    "/dev",
    "/etc",
    "/proc",
    "/run",
    "/sys",
    "/tmp",
    "/var",
    "/sbin",
    "/usr/bin",
    "/usr/lib",
    "/usr/sbin",
    "/usr/share",
];
const CACHES: [&str; 3] = ["__pycache__", "site-packages", "dist-packages"];
const NAMED_MAX: usize = 3;

/// The line for the log of the job. `None` if nothing is lost.
pub(super) fn warning(plan: &ContainerPlan) -> Result<Option<String>, EngineError> {
    let diff = plan.engine.call(plan.engine.command(&["diff", &plan.name]), QUERY_MAX)?;
    let mounts: Vec<&Path> = plan.mounts.iter().map(|mount| mount.target.as_path()).collect();
    let lost = lost_files(&diff, &mounts);
    let named: Vec<String> = lost.iter().take(NAMED_MAX).map(|path| path.display().to_string()).collect();
    let more = if lost.len() > NAMED_MAX { format!(" and {} more", lost.len() - NAMED_MAX) } else { String::new() };
    Ok((!lost.is_empty()).then(|| {
        let named = named.join(", ");
        format!("warning: the job wrote {named}{more} into its container, which is not kept; write results below /job")
    }))
}

/// `diff` has lines such as `A /app/model.pt`, and `C /app` for each directory above. The engine itself makes the
/// paths to the mounts.
fn lost_files<'a>(diff: &'a str, mounts: &[&Path]) -> Vec<&'a Path> {
    let lines = diff.lines().filter_map(|line| line.split_once(' '));
    let mut changes: Vec<(&Path, &str)> = lines.map(|(kind, path)| (Path::new(path), kind)).collect();
    changes.sort_unstable();
    let mut lost = Vec::new();
    for (at, &(path, kind)) in changes.iter().enumerate() {
        let is_directory = changes.get(at + 1).is_some_and(|(next, _)| next.starts_with(path));
        let is_mount = mounts.iter().any(|mount| mount.starts_with(path));
        let is_cache =
            path.iter().any(|name| name.as_encoded_bytes().starts_with(b".") || CACHES.iter().any(|it| name == *it));
        let is_of_system = NO_RESULTS.iter().any(|place| path.starts_with(place)) && !path.starts_with(ROOT);
        if kind != "D" && !is_directory && !is_mount && !is_cache && !is_of_system {
            lost.push(path);
        }
    }
    lost
}
