//! Brings the files that earlier releases have left in the data directory into today's layout, before anything reads them.
//! No job of such a release runs any more, because its runner would have been refused.
//!
//! The log keeps its own layouts in `proto`, and `private/migration.rs` gives the secrets of a node to their users.

use std::fs;
use std::io;
use std::path::Path;

use exec::end_facts;
use local::home::{CHECKPOINTS_DIR, Home};
use proto::AttemptId;
use proto::ending::{EndFact, EndRequest, StopCause};
use proto::model::id::Member;

/// Up to 0.4.0, an attempt had an empty file for each request to end, and a synced file with the end.
const REQUEST_FILES: [(&str, StopCause); 5] = [
    (".fnode-interrupted", StopCause::Interrupt),
    ("gpu-share-exceeded", StopCause::GpuShare),
    ("paused", StopCause::SweepPause),
    ("pruned", StopCause::SweepStop),
    ("warned", StopCause::TimeoutWarning),
];
const END_FILE: &str = "ended";

/// Changes nothing when it is repeated. Blocks.
pub(crate) fn migrate(home: &Home) -> io::Result<()> {
    // Up to 0.2.0, this directory was beside `jobs`.
    let checkpoints = home.dir().join(CHECKPOINTS_DIR);
    if checkpoints.is_dir() && !checkpoints.is_symlink() {
        fs::rename(&checkpoints, home.checkpoints())?;
    }
    for entry in fs::read_dir(home.jobs())? {
        let entry = entry?;
        let Some(attempt) = entry.file_name().to_str().and_then(AttemptId::from_file_name) else { continue };
        let dir = entry.path();
        if let Err(error) = convert_end_files(&dir).and_then(|()| move_checkpoint(home, attempt, &dir)) {
            tracing::warn!(%attempt, %error, "cannot convert the directory of an attempt of an earlier release");
        }
    }
    Ok(())
}

fn convert_end_files(dir: &Path) -> io::Result<()> {
    let known = end_facts::read(dir);
    for (name, cause) in REQUEST_FILES {
        let fact = EndFact::Requested(EndRequest { cause, signal: None, unix_ms: 0 });
        if dir.join(name).is_file() && !known.contains(&fact) {
            end_facts::append(dir, &fact)?;
        }
    }
    let has_end = known.iter().any(|fact| matches!(fact, EndFact::Ended(end) if end.is_synced));
    if dir.join(END_FILE).is_file() && !has_end {
        let ended = serde_json::from_slice(&job_files::read(&dir.join(END_FILE))?)?;
        end_facts::append(dir, &end_facts::of_end(&ended, true))?;
    }
    Ok(())
}

/// Up to 0.4.0, a job could have its checkpoint directory outside of that of its attempt.
fn move_checkpoint(home: &Home, attempt: AttemptId, dir: &Path) -> io::Result<()> {
    let of_group = home.checkpoints().join(attempt.job.group.to_string());
    let of_job = match attempt.job.member {
        Member::Only => of_group,
        Member::Index(index) => of_group.join(index.to_string()),
    };
    let own = dir.join(CHECKPOINTS_DIR);
    if of_job.exists() && !own.exists() { fs::rename(of_job, own) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_that_has_ended_under_the_first_releases_keeps_its_checkpoint_and_its_end() {
        let root = tempfile::tempdir().unwrap();
        let (home, attempt) = (Home::new(root.path()), fixtures::samples::attempt());
        let dir = home.jobs().join(attempt.file_name());
        let Member::Index(index) = attempt.job.member else { panic!("the sample is a job of an array") };
        let saves = root.path().join(format!("checkpoints/{}/{index}", attempt.job.group));
        let ending = proto::Ending::Exited { code: 3 };
        let usage = Default::default();
        let ended = exec::protocol::Ended { attempt, ending, usage, started_unix_ms: 5, ended_unix_ms: 9 };
        fs::create_dir_all(&dir).unwrap();
        fs::create_dir_all(&saves).unwrap();
        fs::write(saves.join("model"), "weights").unwrap();
        fs::write(dir.join("warned"), "").unwrap();
        fs::write(dir.join("ended"), serde_json::to_vec(&ended).unwrap()).unwrap();
        for _ in 0..2 {
            migrate(&home).unwrap();
            assert_eq!(fs::read_to_string(dir.join("checkpoints/model")).unwrap(), "weights");
            let warned = EndRequest { cause: StopCause::TimeoutWarning, signal: None, unix_ms: 0 };
            assert_eq!(end_facts::read(&dir), [EndFact::Requested(warned), end_facts::of_end(&ended, true)]);
        }
    }
}
