//! The file in the directory of an attempt in which its runner and its daemon store the facts about its end, one line
//! of JSON each. It outlives both. An attempt that simply exits has none. `rules::ending` says what the facts mean.

use std::io::{self, Write as _};
use std::path::Path;

use proto::ending::{EndFact, StoredEnd};

use crate::process::boot_id;
use crate::protocol::{Ended, LOG_MODE};

const FILE: &str = ".fnode-ending";

/// # Errors
/// The disk is full, or the directory is gone.
pub fn append(dir: &Path, fact: &EndFact) -> io::Result<()> {
    // A full disk or a crash may have cut the line before.
    let line = format!("\n{}", serde_json::to_string(fact)?);
    job_files::append_to(&dir.join(FILE), LOG_MODE)?.write_all(line.as_bytes())
}

/// Leaves out the lines that are incomplete.
#[must_use]
pub fn read(dir: &Path) -> Vec<EndFact> {
    let bytes = job_files::read(&dir.join(FILE)).unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, dir = %dir.display(), "cannot read how an attempt has ended");
        }
        Vec::new()
    });
    bytes.split(|&byte| byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect()
}

#[must_use]
pub fn of_end(ended: &Ended, is_synced: bool) -> EndFact {
    let Ended { usage, started_unix_ms, ended_unix_ms, .. } = *ended;
    // An unknown boot equals no other.
    let boot = boot_id().unwrap_or_default();
    EndFact::Ended(StoredEnd { reported: ended.ending.clone(), usage, started_unix_ms, ended_unix_ms, boot, is_synced })
}

/// Lets an end outlast a power cut, together with the files of the attempt. Blocks.
///
/// # Errors
/// The disk is full or fails.
pub fn make_durable(dir: &Path, ended: &Ended) -> io::Result<()> {
    if read(dir).iter().any(|fact| matches!(fact, EndFact::Ended(end) if end.is_synced)) {
        return Ok(());
    }
    job_files::sync_tree(dir)?;
    append(dir, &of_end(ended, true))?;
    job_files::sync_paths(dir, &[dir.join(FILE), dir.to_owned()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_line_costs_one_fact() {
        let dir = tempfile::tempdir().unwrap();
        let exited = EndFact::Exited(proto::Ending::Exited { code: 0 });
        std::fs::write(dir.path().join(FILE), "\n{\"requ\0\0").unwrap();
        append(dir.path(), &exited).unwrap();
        assert_eq!(read(dir.path()), [exited]);
    }
}
