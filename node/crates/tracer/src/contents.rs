//! Hashes the files outside of a job that count by their content. A node remembers the hashes, so that it reads a large
//! model once, and not before each hit.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use proto::ContentId;
use proto::model::blob::os_path;
use proto::reuse::outside::NodeFiles;
use proto::reuse::trace::{Fingerprint, OutsideFact};

use crate::fingerprint::{fingerprint, of_metadata};

/// They take about 25 MB.
const REMEMBERED_MAX: usize = 200_000;
/// A second write within this time may leave the times of a file as they are.
const RACY_S: u64 = 2;
const BUFFER_BYTES: usize = 64 << 10;

/// The device and the inode of a file, and whether it is hashed as an installed one.
type FileKey = (u64, u64, bool);

#[derive(Default)]
pub struct ContentHashes(Mutex<HashMap<FileKey, (Fingerprint, ContentId)>>);

impl ContentHashes {
    fn known(&self) -> MutexGuard<'_, HashMap<FileKey, (Fingerprint, ContentId)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The hash of a file. `None` if it does not have this fingerprint, or cannot be read. Blocks.
    pub(crate) fn of(&self, path: &Path, expected: &Fingerprint, is_installed: bool) -> Option<ContentId> {
        match expected {
            // The file then counts as changed, and the line of the miss names it.
            Fingerprint::File { .. } => self.of_file(path, expected, is_installed).unwrap_or_default(),
            _ => None,
        }
    }

    fn of_file(&self, path: &Path, expected: &Fingerprint, is_installed: bool) -> io::Result<Option<ContentId>> {
        // It is opened first, so that a remembered hash needs the right to read. A pipe in its place must not block.
        let file = File::options().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOFOLLOW).open(path)?;
        let meta = file.metadata()?;
        if of_metadata(path, &meta) != *expected {
            return Ok(None);
        }
        let key = (meta.dev(), meta.ino(), is_installed);
        if let Some((_, content)) = self.known().get(&key).filter(|(seen, _)| seen == expected) {
            return Ok(Some(*content));
        }
        let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let content = hash(&file, meta.mode() & 0o100 != 0, is_installed)?;
        if of_metadata(path, &file.metadata()?) != *expected {
            return Ok(None);
        }
        if meta.ctime().unsigned_abs() + RACY_S < now_s {
            let mut known = self.known();
            if known.len() >= REMEMBERED_MAX {
                known.clear();
            }
            known.insert(key, (expected.clone(), content));
        }
        Ok(Some(content))
    }
}

fn hash(file: &File, is_executable: bool, is_installed: bool) -> io::Result<ContentId> {
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, file);
    if is_installed && reader.fill_buf()?.starts_with(b"#!") {
        reader.skip_until(b'\n')?;
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update(&[u8::from(is_executable && !is_installed)]).update_reader(reader)?;
    Ok(ContentId(*hasher.finalize().as_bytes()))
}

/// The files of this node, for the trace of one job.
pub struct FilesOfNode<'a> {
    hashes: &'a ContentHashes,
    /// By prefix: the files in which conda has replaced its placeholder.
    adapted: RefCell<HashMap<String, HashSet<String>>>,
}

impl<'a> FilesOfNode<'a> {
    #[must_use]
    pub fn new(hashes: &'a ContentHashes) -> Self {
        Self { hashes, adapted: RefCell::default() }
    }
}

impl NodeFiles for FilesOfNode<'_> {
    fn fingerprint(&self, path: &str) -> Fingerprint {
        fingerprint(&os_path(path))
    }

    fn content(&self, found: &OutsideFact, is_installed: bool) -> Option<ContentId> {
        self.hashes.of(&os_path(&found.path), &found.fingerprint, is_installed)
    }

    fn version(&self, directory: &str, package: &str) -> Option<String> {
        let names =
            os_path(directory).read_dir().ok()?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let version =
            |name: String| Some(name.strip_prefix(package)?.strip_prefix('-')?.strip_suffix(".dist-info")?.to_owned());
        // An interrupted installation leaves two.
        let [version] = Vec::from_iter(names.filter_map(version)).try_into().ok()?;
        Some(version)
    }

    fn is_adapted_by_conda(&self, prefix: &str, name: &str) -> bool {
        self.adapted.borrow_mut().entry(prefix.to_owned()).or_insert_with(|| adapted_by_conda(prefix)).contains(name)
    }
}

/// A record that cannot be read adds nothing, so its files count by their content.
fn adapted_by_conda(prefix: &str) -> HashSet<String> {
    let mut adapted = HashSet::new();
    for entry in os_path(prefix).join("conda-meta").read_dir().into_iter().flatten().flatten() {
        let bytes = if entry.path().is_file() { std::fs::read(entry.path()).unwrap_or_default() } else { Vec::new() };
        let record: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let files = record["paths_data"]["paths"].as_array().into_iter().flatten();
        let with_prefix = files.filter(|file| file["prefix_placeholder"].is_string() || file["file_mode"].is_string());
        adapted.extend(with_prefix.filter_map(|file| Some(file["_path"].as_str()?.to_owned())));
    }
    adapted
}
