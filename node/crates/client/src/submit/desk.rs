//! What a command by hand gets from its shell and its directory besides the files and the variables: the umask, and the
//! order of modification times.

use std::collections::BTreeMap;
use std::path::Path;

use api::submit::{SubmitRequest, USUAL_UMASK};
use proto::Manifest;
use proto::model::blob::os_path;

const TEXT_MAX: u64 = 1 << 20;

/// Reading it with the system call would change it for other threads.
pub fn umask() -> u32 {
    let octal = job_files::processes::status_field(std::process::id(), "Umask:", 0);
    octal.and_then(|octal| u32::from_str_radix(&octal, 8).ok()).unwrap_or(USUAL_UMASK)
}

/// Empty if the file is missing or large.
pub(super) fn read(path: &Path) -> String {
    let is_small = path.metadata().is_ok_and(|meta| meta.is_file() && meta.len() <= TEXT_MAX);
    let bytes = is_small.then(|| std::fs::read(path).ok()).flatten().unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The command, and the files that it names.
pub(super) fn scripts(dir: &Path, job: &SubmitRequest) -> String {
    local::scripts::text(job, &|path| read(&dir.join(path)))
}

/// The text of [`proto::directory::ORDER_FILE`], if the job needs it. Other bundles must not depend on times.
pub(super) fn order_of_times(dir: &Path, files: &Manifest, job: &SubmitRequest, is_committed: bool) -> Option<String> {
    let paths = || files.files.iter().map(|file| file.path.as_str()).filter(|path| !path.starts_with(".fnode."));
    let has_rules = || paths().any(|path| ["akefile", ".mk", ".smk", ".ninja"].iter().any(|end| path.ends_with(end)));
    if !(has_rules() && local::scripts::starts_build_tool(&scripts(dir, job))) {
        return None;
    }
    // A fresh clone has no products and an accidental order, and its colleagues want each other's results.
    if job.cache
        && is_committed
        && let seen = blobs::seen_by_git(dir)
        && paths().all(|path| seen.contains(path))
    {
        return None;
    }
    let mut groups = BTreeMap::<_, Vec<&str>>::new();
    for path in paths() {
        groups.entry(dir.join(os_path(path)).metadata().and_then(|meta| meta.modified()).ok()).or_default().push(path);
    }
    Some(proto::version::to_text(&Vec::from_iter(groups.into_values())))
}
