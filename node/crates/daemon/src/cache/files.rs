//! The cached results on the disk of this machine. There is one record file for each key, which the Python package
//! reads without the daemon. It contains a small result itself, or the path of the blob with a large one.
//!
//! A record file is written under a temporary name and then renamed. Invalid files are ignored and replaced. All
//! functions in this file block. The log decides what is in the cache, and these files only follow it.

use std::fs;
use std::io::{self, BufRead as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use proto::{CacheEntry, CacheKey, ContentId, NodeId};
use serde::{Deserialize, Serialize};

/// Version of the record format.
const VERSION: u32 = 1;
/// Maximum size of a result that is stored in its record file. The Python package uses the same number.
pub(crate) const RECORD_INLINE_MAX: u64 = 64 << 10;
/// Maximum length of a record's first line. Names have a limit, so valid lines are shorter.
const LINE_MAX: u64 = 64 << 10;
/// No program may load a record with this reader. The kernel never assigns this user ID.
pub(crate) const NO_READER: u32 = u32::MAX;
/// Age at which files are removed that a program has written for the daemon but never announced.
const INCOMING_MAX: Duration = Duration::from_secs(24 * 3_600);

/// The first line of a record file, in JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecordLine {
    pub(crate) v: u32,
    pub(crate) key: String,
    pub(crate) function: String,
    pub(crate) made_unix_ms: u64,
    pub(crate) seconds: f64,
    pub(crate) user: String,
    pub(crate) project: String,
    /// The node that computed the result. Missing if a program stored it while no daemon ran.
    pub(crate) node: Option<String>,
    pub(crate) expires_unix_ms: Option<u64>,
    pub(crate) bytes: u64,
    pub(crate) inline: bool,
    /// Checksum of the bytes after this line. With it, the Python package can detect damage without the daemon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) crc32: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) blob: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) path: Option<PathBuf>,
    /// Metadata of the file at `path` from before its hash was verified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seen: Option<Seen>,
    /// The ID of the only user whose programs may load the result, because others do not trust its author. Missing if
    /// all programs may load it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) reader: Option<u32>,
}

/// Inode and modification time of a file. They show whether the file was changed or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seen {
    inode: u64,
    mtime_ns: i64,
}

/// The bytes of a result for a record file.
pub(crate) enum Bytes<'a> {
    /// The bytes, which are written into the record file.
    Here(&'a [u8]),
    /// The path of a blob, and its metadata from before its hash was verified.
    Blob(&'a Path, Seen),
}

/// A cached result on this machine.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    pub(crate) key: CacheKey,
    /// Size of the result in bytes.
    pub(crate) bytes: u64,
    /// The hash of the result. The bytes may be in the blob store or beside the record file.
    pub(crate) content: Option<ContentId>,
}

/// The directory of the cache.
#[derive(Debug)]
pub(crate) struct CacheFiles {
    dir: PathBuf,
    names: AtomicU64,
    /// Whether jobs of other users read the files, too (see `accounts.rs`).
    is_shared: bool,
}

impl RecordLine {
    /// The line for a result that the node `maker` has computed.
    pub(crate) fn new(key: CacheKey, maker: NodeId, note: &CacheEntry) -> Self {
        Self {
            v: VERSION,
            key: key.to_string(),
            function: note.function.clone(),
            made_unix_ms: note.made_unix_ms,
            seconds: Duration::from_millis(note.took_ms).as_secs_f64(),
            user: note.user.clone(),
            project: note.project.clone(),
            node: Some(maker.to_string()),
            expires_unix_ms: note.expires_unix_ms,
            bytes: note.bytes,
            inline: true,
            crc32: None,
            blob: Some(note.content.to_string()),
            path: None,
            seen: None,
            reader: None,
        }
    }
}

impl Seen {
    /// The current metadata of the file at `path`. `None` if it does not exist.
    pub(crate) fn of(path: &Path) -> Option<Self> {
        let meta = fs::metadata(path).ok()?;
        let mtime_ns = meta.mtime().checked_mul(1_000_000_000)?.checked_add(meta.mtime_nsec())?;
        Some(Self { inode: meta.ino(), mtime_ns })
    }
}

impl CacheFiles {
    /// Creates missing directories. Only the owner can access them, unless other users can pass through `dir`.
    ///
    /// # Errors
    /// The error of the operating system.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        for sub in ["values", "incoming"] {
            job_files::repair_directory(&dir.join(sub))?;
        }
        let is_shared = fs::metadata(dir)?.mode() & 0o001 != 0;
        if is_shared {
            fs::set_permissions(dir.join("values"), fs::Permissions::from_mode(0o711))?;
            // All users can add files here, but they cannot list the directory or remove files of others.
            fs::set_permissions(dir.join("incoming"), fs::Permissions::from_mode(0o1733))?;
        }
        Ok(Self { dir: dir.to_owned(), names: AtomicU64::new(0), is_shared })
    }

    /// Writes the record file of a result. Replaces an earlier one.
    ///
    /// # Errors
    /// The error of the operating system. No incomplete file is left behind.
    pub(crate) fn write(&self, mut line: RecordLine, bytes: Bytes<'_>) -> io::Result<()> {
        let body = match bytes {
            Bytes::Here(body) => {
                (line.inline, line.path, line.seen) = (true, None, None);
                line.crc32 = Some(crc32fast::hash(body));
                body
            }
            Bytes::Blob(path, seen) => {
                (line.inline, line.path, line.seen) = (false, Some(path.to_owned()), Some(seen));
                line.crc32 = None;
                &[]
            }
        };
        let mut text = serde_json::to_vec(&line)?;
        text.push(b'\n');
        let path = self.path(&line.key);
        let parent = path.parent().unwrap_or(&self.dir);
        let aside = parent.join(format!(".new-{}-{}", std::process::id(), self.names.fetch_add(1, Ordering::Relaxed)));
        let (dir_mode, mode) = if self.is_shared { (0o711, 0o644) } else { (0o700, 0o600) };
        let write = || {
            let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&aside)?;
            file.write_all(&text)?;
            file.write_all(body)?;
            drop(file);
            fs::rename(&aside, &path)
        };
        fs::DirBuilder::new().recursive(true).mode(dir_mode).create(parent)?;
        write().inspect_err(|_| drop(fs::remove_file(&aside)))
    }

    /// The record of a key, and the bytes after its first line. `None` if there is no valid record.
    pub(crate) fn read(&self, key: CacheKey) -> Option<(RecordLine, Vec<u8>)> {
        let (line, mut file) = self.line(key)?;
        let mut body = Vec::new();
        if line.inline {
            let max = line.bytes.min(RECORD_INLINE_MAX) + 1;
            io::Read::read_to_end(&mut io::Read::take(&mut file, max), &mut body).ok()?;
        }
        let is_whole = !line.inline || body.len() as u64 == line.bytes;
        let is_sound = line.crc32.is_none_or(|sum| sum == crc32fast::hash(&body));
        (is_whole && is_sound).then_some((line, body))
    }

    fn line(&self, key: CacheKey) -> Option<(RecordLine, io::BufReader<fs::File>)> {
        let key = key.to_string();
        let mut file = io::BufReader::new(fs::File::open(self.path(&key)).ok()?);
        let mut text = Vec::new();
        io::Read::take(&mut file, LINE_MAX).read_until(b'\n', &mut text).ok()?;
        let line: RecordLine = serde_json::from_slice(&text).ok()?;
        (line.v == VERSION && line.key == key).then_some((line, file))
    }

    /// Whether the record of `key` refers to `content`. False if there is no record.
    pub(crate) fn names(&self, key: CacheKey, content: ContentId) -> bool {
        self.line(key).is_some_and(|(line, _)| line.blob == Some(content.to_string()))
    }

    /// Whether the record of `key` refers to one of `contents`. False if there is no record.
    pub(crate) fn refers_to_any(&self, key: CacheKey, contents: &[ContentId]) -> bool {
        let named = self.line(key).and_then(|(line, _)| line.blob);
        named.is_some_and(|named| contents.iter().any(|content| content.to_string() == named))
    }

    /// Removes the record of `key`, and the file beside it that a program may have written without the daemon.
    pub(crate) fn remove(&self, key: CacheKey) {
        for path in [self.path(&key.to_string()), self.beside(key)] {
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(path = %path.display(), %error, "cannot remove a record file of the cache");
            }
        }
    }

    /// The path at which programs store a large result while no daemon runs.
    pub(crate) fn beside(&self, key: CacheKey) -> PathBuf {
        self.path(&key.to_string()).with_extension("value")
    }

    /// The path of a file that a program has written for the daemon. `None` if `name` is not the name of a plain file
    /// in `incoming/`.
    pub(crate) fn incoming(&self, name: &str) -> Option<PathBuf> {
        let file = name.strip_prefix("incoming/")?;
        let is_plain = !file.is_empty() && file.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        job_files::repair_directory(&self.dir.join("incoming")).ok()?;
        let mut path = self.dir.join("incoming").join(file);
        if is_plain && self.is_shared {
            // Move the file, so that its user cannot replace it by a link after the check below.
            let number = self.names.fetch_add(1, Ordering::Relaxed);
            let aside = self.dir.join("values").join(format!(".taken-{}-{number}", std::process::id()));
            fs::rename(&path, &aside).ok()?;
            path = aside;
        }
        (is_plain && fs::symlink_metadata(&path).is_ok_and(|meta| meta.is_file())).then_some(path)
    }

    /// All keys that have a record file on this machine.
    ///
    /// # Errors
    /// The error of the operating system.
    pub(crate) fn keys(&self) -> io::Result<Vec<CacheKey>> {
        let mut keys = Vec::new();
        for prefix in fs::read_dir(self.dir.join("values"))? {
            let Ok(names) = fs::read_dir(prefix?.path()) else { continue };
            keys.extend(names.flatten().filter_map(|name| name.file_name().to_str()?.parse::<CacheKey>().ok()));
        }
        Ok(keys)
    }

    /// All results on this machine, the least recently used first.
    ///
    /// # Errors
    /// The error of the operating system.
    pub(crate) fn held(&self) -> io::Result<Vec<Held>> {
        let mut held = Vec::new();
        for key in self.keys()? {
            let used = fs::metadata(self.path(&key.to_string())).and_then(|meta| meta.modified());
            if let (Some((line, _)), Ok(used)) = (self.line(key), used) {
                let content = line.blob.and_then(|blob| blob.parse().ok());
                held.push((used, Held { key, bytes: line.bytes, content }));
            }
        }
        held.sort_by_key(|(used, _)| *used);
        Ok(held.into_iter().map(|(_, held)| held).collect())
    }

    /// Removes old files that were never announced, and incomplete record files.
    pub(crate) fn tidy(&self) {
        let prefixes = fs::read_dir(self.dir.join("values")).into_iter().flatten().flatten().map(|dir| dir.path());
        for dir in prefixes.chain([self.dir.join("incoming")]).filter(|dir| !dir.is_symlink()) {
            for file in fs::read_dir(&dir).into_iter().flatten().flatten() {
                let is_left = file.file_name().to_str().is_some_and(|name| name.starts_with(".new-"));
                let is_old =
                    file.metadata().and_then(|meta| meta.modified()).is_ok_and(|at| is_older(at, INCOMING_MAX));
                if is_old && (is_left || dir.ends_with("incoming")) {
                    // If this fails, the next start tries it again.
                    let _ = fs::remove_file(file.path());
                }
            }
        }
    }

    fn path(&self, key: &str) -> PathBuf {
        self.dir.join("values").join(&key[..2]).join(key)
    }
}

fn is_older(at: SystemTime, age: Duration) -> bool {
    SystemTime::now().duration_since(at).is_ok_and(|passed| passed > age)
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::attack::attack_lenient;
    use fixtures::golden::{Sample, check};
    use fixtures::samples;

    const KEY: CacheKey = CacheKey([0xab; 32]);
    const SEEN: Seen = Seen { inode: 42, mtime_ns: 1_700_000_000_123_456_789 };

    fn note(bytes: u64) -> CacheEntry {
        CacheEntry {
            content: samples::content(0xce),
            bytes,
            function: "lab.train".to_owned(),
            project: "vision".to_owned(),
            user: "ada".to_owned(),
            took_ms: 1_500,
            made_unix_ms: 1_700_000_000_000,
            expires_unix_ms: None,
            parts: samples::content(0xcf),
        }
    }

    fn files() -> (tempfile::TempDir, CacheFiles) {
        let dir = tempfile::tempdir().unwrap();
        let files = CacheFiles::open(&dir.path().join("cache")).unwrap();
        (dir, files)
    }

    fn line(bytes: u64) -> RecordLine {
        RecordLine::new(KEY, samples::node(8), &note(bytes))
    }

    #[test]
    fn golden_records_for_the_python_package() {
        let (_dir, files) = files();
        files.write(line(5), Bytes::Here(b"bytes")).unwrap();
        let small = fs::read_to_string(files.path(&KEY.to_string())).unwrap();
        files.write(line(70_000), Bytes::Blob(Path::new("/blobs/ce"), SEEN)).unwrap();
        let large = fs::read_to_string(files.path(&KEY.to_string())).unwrap();
        let seen = RecordLine { seen: Some(SEEN), ..line(70_000) };
        let private = RecordLine { reader: Some(1_000), ..line(5) };
        files.write(private.clone(), Bytes::Here(b"bytes")).unwrap();
        let for_one = fs::read_to_string(files.path(&KEY.to_string())).unwrap();
        let samples = [
            Sample::text("a small value", &line(5), &small),
            Sample::text("a large one", &seen, &large),
            Sample::text("one that a single user loads", &private, &for_one),
        ];
        check("node.CacheRecord", &samples);
    }

    #[test]
    fn a_damaged_record_is_ignored() {
        let (_dir, files) = files();
        files.write(line(5), Bytes::Here(b"bytes")).unwrap();
        assert_eq!(files.read(KEY).map(|(_, body)| body), Some(b"bytes".to_vec()));
        assert!(files.names(KEY, samples::content(0xce)) && !files.names(KEY, samples::content(1)));
        let path = files.path(&KEY.to_string());
        let bytes = fs::read(&path).unwrap();
        attack_lenient("record of the cache", &bytes, 300, |bytes| {
            fs::write(&path, bytes).unwrap();
            files.read(KEY).is_some()
        });
        fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
        assert!(files.read(KEY).is_none());
        fs::write(&path, [&bytes[..bytes.len() - 1], b"S"].concat()).unwrap();
        assert!(files.read(KEY).is_none());
        assert_eq!(files.keys().unwrap(), [KEY]);
        files.remove(KEY);
        assert_eq!(files.keys().unwrap(), []);
    }

    #[test]
    fn only_plain_files_in_the_incoming_directory_are_accepted() {
        let (dir, files) = files();
        let incoming = dir.path().join("cache/incoming");
        fs::write(incoming.join("ab12"), "x").unwrap();
        fs::create_dir(incoming.join("dir")).unwrap();
        fs::write(dir.path().join("secret"), "x").unwrap();
        std::os::unix::fs::symlink(dir.path().join("secret"), incoming.join("link")).unwrap();
        assert_eq!(files.incoming("incoming/ab12"), Some(incoming.join("ab12")));
        let wrong = ["ab12", "incoming/", "incoming/..", "incoming/../../secret", "/etc/passwd", "incoming/dir"];
        for name in wrong.into_iter().chain(["incoming/link", "incoming/gone", "incoming/a/b", "values/ab12"]) {
            assert_eq!(files.incoming(name), None, "{name}");
        }
    }
}
