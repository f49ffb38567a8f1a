//! The fixed path at which each job sees the directory of its attempt. Programs write absolute paths into their
//! checkpoints and caches, so the path must not depend on the attempt, the job or the node.
//!
//! The daemon writes this path into an order. The runner then mounts the directory there, in a mount namespace of the
//! job. A warm process does that itself (`_warm/place.py`).

use std::path::{Path, PathBuf};

use proto::AttemptId;

/// Only root could create this directory, so the view of jobs has a copy of its parent with one more entry. That parent
/// is empty on most machines. A copy of `/` would miss the directories that are added later.
pub const ROOT: &str = "/var/opt/job";
/// The variable with the path that the directory has outside of the job.
pub const REAL_VARIABLE: &str = "FNODE_ATTEMPT_DIR";

/// The fixed path of `real`, if that is in the directory of an attempt.
#[must_use]
pub fn fixed(real: &Path) -> Option<PathBuf> {
    let is_attempt = |dir: &&Path| dir.file_name().and_then(|name| AttemptId::from_file_name(name.to_str()?)).is_some();
    Some(Path::new(ROOT).join(real.strip_prefix(real.ancestors().find(is_attempt)?).ok()?))
}

/// The path outside of a job for its `path`. `mounted` is the directory that the job has at [`ROOT`].
pub(crate) fn real(path: &Path, mounted: Option<&Path>) -> PathBuf {
    mounted.zip(path.strip_prefix(ROOT).ok()).map_or_else(|| path.to_owned(), |(dir, below)| dir.join(below))
}
