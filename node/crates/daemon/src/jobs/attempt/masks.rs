//! Keeps secret values out of the log of an attempt. The job writes that file itself, so everything that reads or stores
//! it goes through this module. The values are in a file that jobs cannot see, because a daemon may restart.

use std::fs::{File, Permissions};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use exec::protocol::LOG_MODE;
use local::home::Home;
use proto::AttemptId;
use proto::private::mask::Masks;
use rustix::fs::OFlags;

use super::layout::log_path;
use crate::error::is_out_of_files;

/// Number of bytes that are masked at a time.
const CHUNK_BYTES: usize = 1 << 20;
/// The start of the line of a track file that has an exception.
const EXCEPTION: &[u8] = b"[\"e\"";

fn directory(home: &Home) -> PathBuf {
    home.secrets().join(".masks")
}

pub(crate) fn path(home: &Home, attempt: AttemptId) -> PathBuf {
    directory(home).join(attempt.file_name())
}

/// With `must_sync`, the masks survive every power cut that the log survives.
pub(crate) fn store(home: &Home, attempt: AttemptId, masks: &Masks, must_sync: bool) -> io::Result<()> {
    if masks.is_empty() {
        return Ok(());
    }
    std::fs::create_dir_all(directory(home))?;
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path(home, attempt))?;
    file.write_all(masks.text().as_bytes())?;
    if must_sync {
        file.sync_all()?;
    }
    Ok(())
}

/// Call it after the log of the attempt is gone.
pub(crate) fn remove(home: &Home, attempt: AttemptId) {
    job_files::remove_or_log(&path(home, attempt));
}

/// Removes the masks of attempts that an earlier daemon has left. Call it before any attempt is prepared.
pub(crate) fn remove_orphans(home: &Home) {
    for entry in std::fs::read_dir(directory(home)).into_iter().flatten().flatten() {
        if !home.jobs().join(entry.file_name()).exists() {
            job_files::remove_or_log(&entry.path());
        }
    }
}

pub(crate) fn load(home: &Home, attempt: AttemptId) -> io::Result<Masks> {
    match std::fs::read_to_string(path(home, attempt)) {
        Ok(text) => Ok(Masks::parse(&text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Masks::default()),
        Err(error) => Err(error),
    }
}

/// Reads a part of the log of an attempt on this node. Unless it `has_ended`, the possible start of a value at the end of
/// the log is held back.
pub(crate) fn read_log(
    home: &Home,
    attempt: AttemptId,
    offset: u64,
    max: usize,
    has_ended: bool,
) -> io::Result<Vec<u8>> {
    // The masks are removed after the log, so they are read before it.
    let masks = load(home, attempt)?;
    let log = job_files::open(&log_path(home, attempt), OFlags::RDONLY, 0)?;
    Ok(read_masked(&log, &masks, offset, max, has_ended)?.0)
}

/// Also returns whether something was masked.
fn read_masked(log: &File, masks: &Masks, offset: u64, max: usize, has_ended: bool) -> io::Result<(Vec<u8>, bool)> {
    let reach = masks.reach();
    let before = offset.min(reach as u64);
    let start = offset - before;
    let length = log.metadata()?.len().saturating_sub(start).min(before + (max + reach) as u64);
    let mut bytes = vec![0; length as usize];
    let read = log.read_at(&mut bytes, start)?;
    bytes.truncate(read);
    let decided = if has_ended { read } else { read - masks.undecided(&bytes) };
    let has_masks = masks.apply(&mut bytes);
    bytes.truncate(decided.min(before as usize + max));
    Ok((bytes.split_off(bytes.len().min(before as usize)), has_masks))
}

/// Masks the log of an attempt whose processes have ended, in its file.
pub(crate) fn mask_log(home: &Home, attempt: AttemptId) -> io::Result<()> {
    let masks = load(home, attempt)?;
    if masks.is_empty() {
        return Ok(());
    }
    let path = log_path(home, attempt);
    // The job may have removed its log, or made it read-only.
    match job_files::open(&path, OFlags::RDONLY, 0) {
        Ok(log) if log.metadata()?.mode() & 0o200 == 0 => log.set_permissions(Permissions::from_mode(LOG_MODE))?,
        Ok(_) => {}
        Err(error) if is_out_of_files(&error) => return Err(error),
        Err(_) => return Ok(()),
    }
    let log = job_files::open(&path, OFlags::RDWR, 0)?;
    let mut offset = 0;
    // A chunk is written after the next one was read, because a value may lie in both.
    let mut changed: Option<(u64, Vec<u8>)> = None;
    loop {
        let (bytes, has_masks) = read_masked(&log, &masks, offset, CHUNK_BYTES.max(masks.reach()), true)?;
        if let Some((at, earlier)) = changed.take() {
            log.write_all_at(&earlier, at)?;
        }
        if bytes.is_empty() {
            return Ok(());
        }
        let next = offset + bytes.len() as u64;
        changed = has_masks.then_some((offset, bytes));
        offset = next;
    }
}

/// A copy of the log or the track file of an attempt that may be stored. `None` if the file itself may be.
pub(crate) fn masked_copy(home: &Home, attempt: AttemptId, path: &Path) -> io::Result<Option<tempfile::NamedTempFile>> {
    let masks = load(home, attempt)?;
    if masks.is_empty() {
        return Ok(None);
    }
    let file = job_files::open(path, OFlags::RDONLY, 0)?;
    let mut copy = io::BufWriter::new(tempfile::NamedTempFile::new_in(directory(home))?);
    if path == log_path(home, attempt) {
        let (mut offset, length) = (0, file.metadata()?.len());
        while offset < length {
            let (bytes, _) = read_masked(&file, &masks, offset, CHUNK_BYTES, false)?;
            if bytes.is_empty() {
                break;
            }
            copy.write_all(&bytes)?;
            offset += bytes.len() as u64;
        }
    } else {
        // A mask in the other lines could change a number.
        let (mut lines, mut line) = (BufReader::new(file), Vec::new());
        while lines.read_until(b'\n', &mut line)? > 0 {
            if line.starts_with(EXCEPTION) {
                masks.apply(&mut line);
            }
            copy.write_all(&line)?;
            line.clear();
        }
    }
    Ok(Some(copy.into_inner()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "s3cret-s3cret-value";

    fn attempt_with(log: &[u8]) -> (tempfile::TempDir, Home, AttemptId) {
        let dir = tempfile::tempdir().unwrap();
        let (home, attempt) = (Home::new(dir.path()), fixtures::samples::attempt());
        std::fs::create_dir_all(log_path(&home, attempt).parent().unwrap()).unwrap();
        std::fs::write(log_path(&home, attempt), log).unwrap();
        store(&home, attempt, &Masks::new([SECRET], []), false).unwrap();
        (dir, home, attempt)
    }

    #[test]
    fn a_reader_sees_no_byte_of_a_value_wherever_writes_and_reads_end() {
        let text = format!("a s3cret-{SECRET}{SECRET} b\n");
        let expected = text.replace(SECRET, &"*".repeat(SECRET.len()));
        for (written, max) in [(1, 1), (1, 100), (3, 7), (7, 3), (100, 5)] {
            let (_dir, home, attempt) = attempt_with(b"");
            let mut seen = Vec::new();
            for end in (0..text.len() + written).step_by(written) {
                std::fs::write(log_path(&home, attempt), &text[..end.min(text.len())]).unwrap();
                while let part @ [_, ..] = &read_log(&home, attempt, seen.len() as u64, max, false).unwrap()[..] {
                    seen.extend_from_slice(part);
                }
            }
            assert_eq!(String::from_utf8(seen).unwrap(), expected, "{written} {max}");
        }
    }

    #[test]
    fn a_value_in_two_chunks_is_masked_in_the_file_and_in_its_copy() {
        let text = format!("{}{SECRET}\n", "x".repeat(CHUNK_BYTES - 5));
        let expected = text.replace(SECRET, &"*".repeat(SECRET.len())).into_bytes();
        let (_dir, home, attempt) = attempt_with(text.as_bytes());
        let copy = masked_copy(&home, attempt, &log_path(&home, attempt)).unwrap().unwrap();
        assert!(std::fs::read(copy.path()).unwrap() == expected);
        mask_log(&home, attempt).unwrap();
        assert!(std::fs::read(log_path(&home, attempt)).unwrap() == expected);
    }
}
