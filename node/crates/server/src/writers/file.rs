//! The file of the index. Each job appends one record: a checksum, the number of its files, its fingerprint, its id, and
//! four bytes of the hash of each file. A search reads the whole file once, for any number of hashes.
//!
//! The file is never synced. What a crash has damaged is cut off, and those jobs are then read again.

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use proto::{ContentId, GroupId, JobId, Member};

const HEADER_LEN: usize = 40;
/// A larger number of files is damage.
const FILES_MAX: u32 = 4 << 20;
const BUFFER_LEN: usize = 256 << 10;

/// The start of a hash. It only says which jobs are worth a look, and reveals nothing about a deleted file.
pub(super) type ShortHash = [u8; 4];
/// Changes with the stored files of a job.
pub(super) type JobFingerprint = [u8; 8];

pub(super) fn short(ContentId([a, b, c, d, ..]): ContentId) -> ShortHash {
    [a, b, c, d]
}

pub(super) fn encode(job: JobId, fingerprint: JobFingerprint, hashes: &BTreeSet<ShortHash>) -> Vec<u8> {
    let member = match job.member {
        Member::Only => u64::MAX,
        Member::Index(index) => index.into(),
    };
    let count = (hashes.len() as u32).to_le_bytes();
    let mut rest = [&count[..], &fingerprint, &job.group.0, &member.to_le_bytes()].concat();
    rest.extend(hashes.iter().flatten());
    [&short(ContentId::of(&rest))[..], &rest].concat()
}

pub(super) fn append(path: &Path, records: &[u8]) -> io::Result<()> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(path)?.write_all(records)
}

/// Removes a damaged end, and returns the fingerprints of all records before it.
pub(super) fn recover(path: &Path) -> io::Result<BTreeSet<JobFingerprint>> {
    let mut fingerprints = BTreeSet::new();
    let mut len = 0;
    visit(path, |record| {
        let is_intact = field::<4>(record, 0) == short(ContentId::of(&record[4..]));
        if is_intact {
            fingerprints.insert(field(record, 8));
            len += record.len() as u64;
        }
        is_intact
    })?;
    match OpenOptions::new().write(true).open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        file => file?.set_len(len)?,
    }
    Ok(fingerprints)
}

/// The jobs that have one of the hashes, each with that hash. `wanted` must be sorted.
pub(super) fn find(path: &Path, wanted: &[ShortHash]) -> io::Result<BTreeSet<(JobId, ShortHash)>> {
    let wanted: Vec<u32> = wanted.iter().copied().map(u32::from_be_bytes).collect();
    let mut found = BTreeSet::new();
    visit(path, |record| {
        for &hash in record[HEADER_LEN..].as_chunks().0 {
            if wanted.binary_search(&u32::from_be_bytes(hash)).is_ok() {
                let member = u32::try_from(u64::from_le_bytes(field(record, 32))).map_or(Member::Only, Member::Index);
                found.insert((JobId { group: GroupId(field(record, 16)), member }, hash));
            }
        }
        true
    })?;
    Ok(found)
}

fn field<const N: usize>(record: &[u8], at: usize) -> [u8; N] {
    *record[at..].first_chunk().expect("a record has a whole header")
}

/// Calls `each` for the complete records, until it returns false.
fn visit(path: &Path, mut each: impl FnMut(&[u8]) -> bool) -> io::Result<()> {
    let mut read_all = || -> io::Result<()> {
        let mut file = BufReader::with_capacity(BUFFER_LEN, File::open(path)?);
        let mut buffer = vec![0; HEADER_LEN];
        loop {
            file.read_exact(&mut buffer[..HEADER_LEN])?;
            let count = u32::from_le_bytes(field(&buffer, 4));
            if count > FILES_MAX {
                return Ok(());
            }
            let len = HEADER_LEN + size_of::<ShortHash>() * count as usize;
            if buffer.len() < len {
                buffer.resize(len, 0);
            }
            file.read_exact(&mut buffer[HEADER_LEN..len])?;
            if !each(&buffer[..len]) {
                return Ok(());
            }
        }
    };
    match read_all() {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_any_cut_or_damage_only_intact_records_count_and_new_ones_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("index");
        assert!(recover(&path).unwrap().is_empty() && find(&path, &[[1; 4]]).unwrap().is_empty());
        let job = |number, member| JobId { group: GroupId([number; 16]), member };
        let jobs = [job(1, Member::Only), job(2, Member::Index(u32::MAX))];
        let first = encode(jobs[0], [1; 8], &[[1; 4], [7; 4]].into());
        let second = encode(jobs[1], [2; 8], &[[7; 4]].into());
        for at in 0..second.len() {
            let mut flipped = second.clone();
            flipped[at] ^= 0x80;
            for damaged in [&second[..at], &flipped] {
                std::fs::write(&path, [&first[..], damaged].concat()).unwrap();
                assert_eq!(recover(&path).unwrap(), [[1; 8]].into());
                append(&path, &second).unwrap();
                assert_eq!(find(&path, &[[0; 4], [7; 4]]).unwrap(), jobs.map(|job| (job, [7; 4])).into());
            }
        }
    }
}
