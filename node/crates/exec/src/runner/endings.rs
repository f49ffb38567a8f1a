//! The file in which a runner saves endings for the next runner, if no daemon has stored them yet. It is written when a
//! runner exits, and removed after the daemon has confirmed its last ending. A running runner keeps its endings only in
//! memory.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::Path;

use crate::protocol::{AttemptStatus, Ended, FRAME_MAX, ITEMS_MAX, ToDaemon};
use crate::protocol::{VERSION, decode, put_frame, take_frame};

/// Maximum file size in bytes. The number of endings is limited by `attempts::ENDED_MAX`, so a runner never writes a
/// larger file.
const FILE_MAX: u64 = 256 << 20;

/// Writes `endings` durably to `path`. Removes the file if there are none.
pub(super) fn save<'a>(path: &Path, endings: impl Iterator<Item = &'a Ended>) -> io::Result<()> {
    let statuses: Vec<_> = endings.cloned().map(AttemptStatus::Ended).collect();
    if statuses.is_empty() {
        return remove(path);
    }
    let mut bytes = Vec::new();
    for chunk in statuses.chunks(ITEMS_MAX) {
        let message = ToDaemon::Listed { attempts: chunk.to_vec(), more: false };
        put_frame(&mut bytes, VERSION, &message).map_err(|error| io::Error::other(error.to_string()))?;
    }
    let aside = path.with_extension("new");
    let mut file = File::create(&aside)?;
    file.write_all(&bytes)?;
    file.sync_all()?;
    fs::rename(&aside, path)?;
    match path.parent() {
        Some(directory) => File::open(directory)?.sync_all(),
        None => Ok(()),
    }
}

/// Loads the endings from `path`. Returns none if the file does not exist. Ignores everything after a damaged frame.
pub(super) fn load(path: &Path) -> io::Result<Vec<Ended>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let mut bytes = Vec::new();
    file.take(FILE_MAX).read_to_end(&mut bytes)?;
    let mut endings = Vec::new();
    let mut rest = bytes.as_slice();
    while let Ok(Some(frame)) = take_frame(rest, FRAME_MAX) {
        // All versions have the same layout of endings.
        let Ok(ToDaemon::Listed { attempts, .. }) = decode(frame.body) else { break };
        endings.extend(attempts.into_iter().filter_map(|status| match status {
            AttemptStatus::Ended(ended) => Some(ended),
            AttemptStatus::Waiting(_) | AttemptStatus::Running(_) => None,
        }));
        rest = &rest[frame.used..];
    }
    Ok(endings)
}

/// Removes the file if it exists.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use proto::model::job::{Ending, Usage};
    use proto::{AttemptId, GroupId, JobId};

    use super::*;
    use fixtures::attack::attack_lenient;

    #[test]
    fn endings_survive_their_runner() {
        let home = tempfile::tempdir().expect("made");
        let path = home.path().join("endings");
        let ended = |number| Ended {
            attempt: AttemptId { job: JobId::only(GroupId([1; 16])), epoch: 1, number },
            ending: Ending::Exited { code: 3 },
            usage: Usage::default(),
            started_unix_ms: 5,
            ended_unix_ms: 6,
        };
        let endings: Vec<_> = (0..5000).map(ended).collect();
        assert_eq!(load(&path).expect("a missing file is not an error"), []);
        save(&path, endings.iter()).expect("saved");
        assert_eq!(load(&path).expect("loads"), endings);

        let bytes = fs::read(&path).expect("there");
        fs::write(&path, &bytes[..bytes.len() - 1]).expect("written");
        assert_eq!(load(&path).expect("loads"), endings[..ITEMS_MAX], "only the incomplete frame is lost");

        save(&path, [].iter()).expect("saved");
        assert!(!path.exists());
    }

    #[test]
    fn hostile_bytes_in_the_file_can_only_lose_its_endings() {
        let home = tempfile::tempdir().expect("made");
        let path = home.path().join("endings");
        let ended = Ended {
            attempt: AttemptId { job: JobId::only(GroupId([1; 16])), epoch: 1, number: 2 },
            ending: Ending::OutOfMemory,
            usage: Usage::default(),
            started_unix_ms: 5,
            ended_unix_ms: 6,
        };
        save(&path, [ended].iter()).expect("saved");
        let bytes = fs::read(&path).expect("just written");
        attack_lenient("endings", &bytes, 20, |bytes| {
            fs::write(&path, bytes).expect("written");
            load(&path).is_ok_and(|endings| !endings.is_empty())
        });
    }
}
