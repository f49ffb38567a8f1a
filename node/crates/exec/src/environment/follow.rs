//! Copies the output of a running build to the log of each job that waits for it.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::Duration;

use tokio::sync::watch;

use super::{BuildResult, EnvironmentError, blocking};
use crate::protocol::LOG_MODE;

/// Time between two updates of a waiting job's log from the log of the build.
const FOLLOW_EVERY: Duration = Duration::from_millis(100);
/// Maximum number of bytes that are copied from the log of a build to the log of a job. pip writes much less, but a
/// compiler may write more.
const LOG_COPIED_MAX: u64 = 4 << 20;

/// Waits for the result of a build. Meanwhile copies the new output of the build to `to`.
pub(super) async fn follow(mut outcome: watch::Receiver<Option<BuildResult>>, from: &Path, to: &Path) -> BuildResult {
    let mut copied = 0;
    let mut tick = tokio::time::interval(FOLLOW_EVERY);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let result = tokio::select! {
            biased;
            result = outcome.wait_for(Option::is_some) => {
                Some(result.map_or(Err(EnvironmentError::Interrupted), |found| {
                    found.clone().unwrap_or(Err(EnvironmentError::Interrupted))
                }))
            }
            _ = tick.tick() => None,
        };
        let (source, target, is_last) = (from.to_path_buf(), to.to_path_buf(), result.is_some());
        copied = blocking(move || copy_new(&source, &target, copied, is_last)).await?;
        if let Some(result) = result {
            return result;
        }
    }
}

/// Appends the new lines of `from` to `to`. Returns the number of bytes that are copied in total. Errors are ignored,
/// because an unwritable log must not stop a build.
fn copy_new(from: &Path, to: &Path, copied: u64, is_last: bool) -> u64 {
    let copy = || -> std::io::Result<u64> {
        let mut source = File::open(from)?;
        let end = source.seek(SeekFrom::End(0))?.min(LOG_COPIED_MAX);
        if end <= copied {
            return Ok(0);
        }
        source.seek(SeekFrom::Start(copied))?;
        let mut target = job_files::append_to(to, LOG_MODE)?;
        let mut bytes = Vec::new();
        source.take(end - copied).read_to_end(&mut bytes)?;
        if !is_last && end < LOG_COPIED_MAX {
            bytes.truncate(memchr::memrchr(b'\n', &bytes).map_or(0, |at| at + 1));
        }
        // `fnode run` tells the output of the job from that of its node by this start of a line.
        let marked = |line: &str| {
            format!("fnode: {}\n", line.strip_prefix("fnode: ").map_or_else(|| format!("  {line}"), str::to_owned))
        };
        target.write_all(String::from_utf8_lossy(&bytes).lines().map(marked).collect::<String>().as_bytes())?;
        let new = bytes.len() as u64;
        if copied + new >= LOG_COPIED_MAX {
            writeln!(target, "fnode: the remaining log is in {}", from.display())?;
        }
        Ok(new)
    };
    copied + copy().unwrap_or(0)
}
