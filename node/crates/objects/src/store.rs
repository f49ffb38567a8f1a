//! Uploads files to a [`Place`] and downloads them, with limited memory. The hash of downloaded files is verified.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
use object_store::local::LocalFileSystem;
use object_store::path::{Path as Key, PathPart};
use object_store::{Error, GetOptions, GetRange, ObjectMeta, ObjectStoreExt as _, PutPayload, WriteMultipart};
use proto::ContentId;
use proto::model::place::{Place, StoreKind};
use tokio::sync::Semaphore;

use super::clouds::{self, Opened, Retries};
use super::credentials::Credentials;
use super::error::{StorageError, Why};
use super::patience::{Patience, Tries};

/// Maximum size of a file that is uploaded in one request, in bytes. Larger files are sent in parts of at least this
/// size.
const PART_BYTES: u64 = 8 << 20;
/// Maximum number of parts of a file. All clouds accept this number.
const PARTS_MAX: u64 = 9_000;
/// Maximum number of parts of a file that are sent at the same time.
const PARTS_AT_ONCE: usize = 2;
/// Maximum number of files that are sent at the same time. Each needs memory for up to three parts.
const SENT_MAX: usize = 4;
/// Maximum time in which a part is repeated. A retry has the same signature, which expires after 15 minutes.
const PART_RETRY_MAX: Duration = Duration::from_secs(600);
/// A download fails if no data arrives for this time.
const STALL_MAX: Duration = Duration::from_secs(60);
/// Characters in names that clouds advise against, in addition to control characters.
const ODD: [char; 15] = ['\\', '{', '^', '}', '%', '`', ']', '"', '>', '[', '~', '<', '#', '|', '*'];

/// The clients of all used object stores. Clones share them.
#[derive(Clone)]
pub struct Objects {
    stores: Arc<StoresInner>,
    patience: Option<Arc<Patience>>,
}

struct StoresInner {
    credentials: Credentials,
    /// A directory that is never used as a store. See [`Objects::excluding`].
    excluded: Option<std::path::PathBuf>,
    open: Mutex<BTreeMap<(Place, Retries), Opened>>,
    /// Limits the number of files that are sent at the same time.
    sending: Semaphore,
}

/// Converts a path to the name of an object. Characters that clouds advise against are encoded with `%`, so that
/// different paths always have different names.
pub fn key(path: &str) -> Key {
    path.split('/').filter(|text| !text.is_empty()).map(part).collect()
}

fn part(text: &str) -> PathPart<'_> {
    let is_plain = !text.contains(ODD) && !text.contains('?');
    PathPart::parse(text).ok().filter(|_| is_plain).unwrap_or_else(|| PathPart::from(text))
}

impl Objects {
    pub fn new(credentials: Credentials) -> Self {
        Self::excluding(credentials, None)
    }

    /// Like [`Self::new`], but refuses files below `excluded`, a path without links. Jobs can name a directory as their
    /// store, and must not reach the node's data directory in this way.
    pub fn excluding(credentials: Credentials, excluded: Option<std::path::PathBuf>) -> Self {
        let stores = StoresInner { credentials, excluded, open: Mutex::default(), sending: Semaphore::new(SENT_MAX) };
        Self { stores: Arc::new(stores), patience: None }
    }

    /// For long work that nobody repeats. Without patience, an outage is reported within seconds.
    #[must_use]
    pub fn with_patience(self, patience: Patience) -> Self {
        Self { patience: Some(Arc::new(patience)), ..self }
    }

    fn tries(&self) -> Tries<'_> {
        Tries::new(self.patience.as_deref())
    }

    /// Uses `store` for `place`, for tests.
    #[cfg(test)]
    pub fn with(place: &Place, store: Opened) -> Self {
        let objects = Self::new(Credentials::default());
        let stores =
            [Retries::Few, Retries::For(PART_RETRY_MAX)].map(|retries| ((place.clone(), retries), store.clone()));
        objects.stores.open.lock().unwrap_or_else(PoisonError::into_inner).extend(stores);
        objects
    }

    /// Adds what the node knows to an error about missing credentials.
    pub(super) fn explain(&self, mut error: StorageError) -> StorageError {
        if let Why::NoCredentials(ignored) = &mut error.why {
            *ignored = clouds::ignored(&self.stores.credentials, error.place.kind);
        }
        error
    }

    pub(super) fn open(&self, place: &Place, retries: Retries) -> Result<Opened, StorageError> {
        let mut open = self.stores.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = open.get(&(place.clone(), retries)) {
            return Ok(known.clone());
        }
        let opened = match place.kind {
            StoreKind::File => {
                let dir = place.directory().unwrap_or_default();
                std::fs::create_dir_all(&dir).map_err(|error| StorageError::new(place, Why::Disk(error)))?;
                LocalFileSystem::new_with_prefix(dir).map(|store| Arc::new(store.with_fsync(true)) as Opened)
            }
            StoreKind::S3 => clouds::s3(&self.stores.credentials, place, retries),
            StoreKind::Gs => clouds::gs(&self.stores.credentials, place, retries),
            StoreKind::Az => clouds::az(&self.stores.credentials, place, retries),
        };
        let opened = opened.map_err(|error| self.explain(StorageError::of(place, "", &error)))?;
        open.insert((place.clone(), retries), opened.clone());
        Ok(opened)
    }

    /// Returns the client for a place, and the name of `path` in its store.
    pub(super) fn at(&self, place: &Place, path: &str) -> Result<(Opened, Key), StorageError> {
        let prefix = if place.kind == StoreKind::File { "" } else { place.prefix.as_str() };
        if let (Some(dir), Some(excluded)) = (place.directory(), &self.stores.excluded) {
            let real = dir.join(key(path).as_ref()).ancestors().find_map(|path| path.canonicalize().ok());
            if real.is_some_and(|real| real.starts_with(excluded)) {
                let error = io::Error::other("it leads into the data directory of the node");
                return Err(StorageError::new(place, Why::Disk(error)));
            }
        }
        Ok((self.open(place, Retries::Few)?, key(prefix).parts().chain(key(path).parts()).collect()))
    }

    /// Like [`Self::at`], but does not create a missing directory. Every user can make the node read a store.
    fn existing(&self, place: &Place, path: &str) -> Result<(Opened, Key), StorageError> {
        if place.directory().is_some_and(|dir| !dir.exists()) {
            return Err(StorageError::new(place, Why::Missing(path.to_owned())));
        }
        self.at(place, path)
    }

    /// Uploads a small object. Replaces an existing one.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn put(&self, place: &Place, path: &str, bytes: Vec<u8>) -> Result<(), StorageError> {
        let (store, key) = self.at(place, path)?;
        let (payload, reported) =
            (PutPayload::from(bytes), |error| self.explain(StorageError::of(place, path, &error)));
        self.tries().repeat(|| async { store.put(&key, payload.clone()).await.map(drop).map_err(reported) }).await
    }

    /// Uploads a file, in parts if it is large. Replaces an existing object. If the upload fails, no partial object is
    /// left.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn put_file(&self, place: &Place, path: &str, file: std::fs::File) -> Result<(), StorageError> {
        self.upload(place, path, UploadSource { file, check: None }).await
    }

    /// Like [`Self::put_file`], but the object only appears if the bytes that were sent have the hash `wanted`.
    ///
    /// # Errors
    /// [`StorageError`]. If the file has other bytes or cannot be read, the reason is [`Why::Altered`].
    pub async fn put_verified(
        &self,
        place: &Place,
        path: &str,
        file: std::fs::File,
        wanted: ContentId,
    ) -> Result<(), StorageError> {
        self.upload(place, path, UploadSource { file, check: Some((wanted, Box::default())) }).await
    }

    async fn upload(&self, place: &Place, path: &str, mut source: UploadSource) -> Result<(), StorageError> {
        let is_checked = source.check.is_some();
        let disk =
            |error| StorageError::new(place, if is_checked { Why::Altered(path.to_owned()) } else { Why::Disk(error) });
        // This cannot fail, because the semaphore is never closed.
        let _permit = self.stores.sending.acquire().await.ok();
        let size = source.file.metadata().map_err(disk)?.len();
        if size <= PART_BYTES {
            let (_, bytes) = source.read(size as usize + 1).await.map_err(disk)?;
            if bytes.len() as u64 > size {
                return Err(disk(io::Error::other("the file has grown")));
            }
            return self.put(place, path, bytes).await;
        }
        // The parts are retried for minutes. A store that is down already should be reported before that.
        if let Err(error @ StorageError { why: Why::Unreachable(_) | Why::NoCredentials(_), .. }) =
            self.head(place, path).await
        {
            return Err(error);
        }
        let limit = self.patience.as_ref().map_or(PART_RETRY_MAX, |patience| patience.limit.min(PART_RETRY_MAX));
        let ((_, key), store) = (self.at(place, path)?, self.open(place, Retries::For(limit))?);
        let reported = |error: Error| StorageError::of(place, path, &error);
        let part_bytes = PART_BYTES.max(size.div_ceil(PARTS_MAX)) as usize;
        let mut upload =
            WriteMultipart::new_with_chunk_size(store.put_multipart(&key).await.map_err(reported)?, part_bytes);
        loop {
            if let Err(error) = upload.wait_for_capacity(PARTS_AT_ONCE).await {
                let _ = upload.abort().await;
                return Err(reported(error));
            }
            let bytes;
            match source.read(part_bytes).await {
                Ok(read) => (source, bytes) = read,
                Err(error) => {
                    let _ = upload.abort().await;
                    return Err(disk(error));
                }
            }
            if bytes.is_empty() {
                return upload.finish().await.map(drop).map_err(reported);
            }
            upload.put(bytes.into());
        }
    }

    /// Downloads an object of at most `max` bytes.
    ///
    /// # Errors
    /// [`StorageError`]. If the object is larger, the reason is [`Why::Altered`].
    pub async fn get(&self, place: &Place, path: &str, max: u64) -> Result<Vec<u8>, StorageError> {
        let mut bytes = Vec::new();
        self.stream(place, path, None, 0, |part| {
            bytes.extend_from_slice(part);
            if bytes.len() as u64 > max { Err(Why::Altered(path.to_owned())) } else { Ok(()) }
        })
        .await?;
        Ok(bytes)
    }

    /// Downloads an object to the file `to`, and verifies its hash and its size. Continues an interrupted download.
    ///
    /// # Errors
    /// [`StorageError`]. The content of `to` must not be used in this case.
    pub async fn get_file(
        &self,
        place: &Place,
        path: &str,
        (wanted, size): (ContentId, u64),
        to: &Path,
    ) -> Result<(), StorageError> {
        let disk = |error| StorageError::new(place, Why::Disk(error));
        let mut file = std::fs::File::options().read(true).append(true).create(true).open(to).map_err(disk)?;
        if file.metadata().map_err(disk)?.len() >= size.max(1) {
            file.set_len(0).map_err(disk)?;
        }
        let mut hasher = Box::new(blake3::Hasher::new());
        hasher.update_reader(&file).map_err(disk)?;
        loop {
            let start = hasher.count();
            self.stream(place, path, None, start, |part| match hasher.update(part).count() > size {
                true => Err(Why::Altered(path.to_owned())),
                false => file.write_all(part).map_err(Why::Disk),
            })
            .await?;
            if hasher.finalize().as_bytes() == &wanted.0 {
                return Ok(());
            }
            if start == 0 {
                return Err(StorageError::altered(place, path));
            }
            // The damage may be in the part that was here already.
            hasher.reset();
            file.set_len(0).map_err(disk)?;
        }
    }

    /// Gives each byte from `offset` on to `take` once, also if connections break. An object that was `listed` must
    /// not have changed since.
    pub(super) async fn stream(
        &self,
        place: &Place,
        path: &str,
        listed: Option<&ObjectMeta>,
        mut offset: u64,
        mut take: impl FnMut(&[u8]) -> Result<(), Why>,
    ) -> Result<(), StorageError> {
        let mut tries = self.tries();
        loop {
            let streamed = self.stream_once(place, path, listed, offset, |part| {
                offset += part.len() as u64;
                tries.note_progress();
                take(part)
            });
            let Err(error) = streamed.await else { return Ok(()) };
            tries.pause(error).await?;
        }
    }

    async fn stream_once(
        &self,
        place: &Place,
        path: &str,
        listed: Option<&ObjectMeta>,
        offset: u64,
        mut take: impl FnMut(&[u8]) -> Result<(), Why>,
    ) -> Result<(), StorageError> {
        let (store, key) = self.existing(place, path)?;
        let reported = |error: Error| self.explain(StorageError::of_reading(place, path, &error));
        let key = listed.map_or(key, |listed| listed.location.clone());
        let options = GetOptions { range: (offset > 0).then_some(GetRange::Offset(offset)), ..GetOptions::default() };
        let found = match store.get_opts(&key, options).await.map_err(reported) {
            // Some proxies do not support ranges.
            Err(StorageError { why: Why::Reported(report), .. }) if offset > 0 && !report.is_temporary() => {
                store.get(&key).await.map_err(reported)?
            }
            found => found?,
        };
        let content = |meta: &ObjectMeta| (meta.size, meta.e_tag.as_ref().map(|tag| tag.replace('"', "")));
        if listed.is_some_and(|listed| listed.e_tag.is_some() && content(listed) != content(&found.meta)) {
            return Err(StorageError::new(
                place,
                Why::Setting(format!("{key} has changed during the download; repeat the command")),
            ));
        }
        let (mut known, mut parts) = (offset.saturating_sub(found.range.start), found.into_stream());
        let broken = || StorageError::new(place, Why::Unreachable(format!("no more data of {path} arrived")));
        while let Some(part) = tokio::time::timeout(STALL_MAX, parts.next()).await.map_err(|_| broken())? {
            let part = part.map_err(|error| if place.is_directory() { reported(error) } else { broken() })?;
            if let Some(new) = part.get(known as usize..).filter(|new| !new.is_empty()) {
                take(new).map_err(|why| StorageError::new(place, why))?;
            }
            known = known.saturating_sub(part.len() as u64);
        }
        Ok(())
    }

    /// Returns the upload time of an object in milliseconds since 1970, and its length in bytes. Returns `None` if it
    /// does not exist.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn head(&self, place: &Place, path: &str) -> Result<Option<(u64, u64)>, StorageError> {
        self.tries().repeat(|| self.head_once(place, path)).await
    }

    async fn head_once(&self, place: &Place, path: &str) -> Result<Option<(u64, u64)>, StorageError> {
        let (store, key) = match self.existing(place, path) {
            Err(error) if error.is_missing() => return Ok(None),
            result => result?,
        };
        let found = match store.head(&key).await {
            // Only the response to a download has a body that says why.
            Err(Error::PermissionDenied { .. }) => store.get(&key).await.map(|found| found.meta),
            found => found,
        };
        match found.map_err(|error| self.explain(StorageError::of_reading(place, path, &error))) {
            Ok(meta) => Ok(Some((u64::try_from(meta.last_modified.timestamp_millis()).unwrap_or(0), meta.size))),
            Err(error) if error.is_missing() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the last part of the name, and the length in bytes, of each object below `path`.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn list(&self, place: &Place, path: &str) -> Result<BTreeMap<String, u64>, StorageError> {
        let (store, key) = match self.existing(place, path) {
            Err(error) if error.is_missing() => return Ok(BTreeMap::new()),
            result => result?,
        };
        let (mut objects, mut found) = (store.list(Some(&key)), BTreeMap::new());
        let (mut tries, mut last, mut is_sorted) = (self.tries(), None, true);
        while let Some(object) = objects.next().await {
            match object {
                Ok(object) => {
                    let Some(name) = object.location.filename() else { continue };
                    if found.insert(name.to_owned(), object.size).is_none() {
                        tries.note_progress();
                    }
                    is_sorted &= last.as_ref() < Some(&object.location);
                    last = Some(object.location);
                }
                Err(error) => {
                    tries.pause(self.explain(StorageError::of(place, path, &error))).await?;
                    objects = match last.as_ref().filter(|_| is_sorted) {
                        Some(last) => store.list_with_offset(Some(&key), last),
                        None => store.list(Some(&key)),
                    };
                }
            }
        }
        tries.note_progress();
        Ok(found)
    }

    /// Removes an object. It is not an error if the object does not exist.
    ///
    /// # Errors
    /// [`StorageError`].
    pub async fn remove(&self, place: &Place, path: &str) -> Result<(), StorageError> {
        let (store, key) = self.at(place, path)?;
        let delete = || async { store.delete(&key).await.map_err(|error| StorageError::of(place, path, &error)) };
        match self.tries().repeat(delete).await {
            Err(error) if !error.is_missing() => Err(error),
            _ => Ok(()),
        }
    }

    /// Tests a place by writing, reading and removing a small object, and by asking for one that is missing.
    ///
    /// # Errors
    /// The [`StorageError`] of the first operation that fails.
    pub async fn probe(&self, place: &Place, name: &str) -> Result<(), StorageError> {
        let (path, bytes) = (format!("fnode-probe/{name}"), b"written by fnode doctor".to_vec());
        self.put(place, &path, bytes.clone()).await?;
        let read = self.get(place, &path, bytes.len() as u64).await;
        self.remove(place, &path).await?;
        self.head(place, &path).await?;
        if read? == bytes { Ok(()) } else { Err(StorageError::new(place, Why::Altered(path))) }
    }
}

/// A file that is being uploaded.
struct UploadSource {
    file: std::fs::File,
    /// The hash that it must have, and the hash of the bytes that were read.
    check: Option<(ContentId, Box<blake3::Hasher>)>,
}

impl UploadSource {
    /// Reads the next part. Fails at the end of the file if the hash is wrong.
    async fn read(mut self, max: usize) -> io::Result<(Self, Vec<u8>)> {
        let read = tokio::task::spawn_blocking(move || {
            let mut bytes = Vec::with_capacity(max);
            (&self.file).take(max as u64).read_to_end(&mut bytes)?;
            if let Some((wanted, hasher)) = &mut self.check {
                hasher.update(&bytes);
                if bytes.len() < max && hasher.finalize().as_bytes() != &wanted.0 {
                    return Err(io::Error::from(io::ErrorKind::InvalidData));
                }
            }
            Ok((self, bytes))
        });
        read.await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use object_store::memory::InMemory;

    use super::*;

    fn place(text: &str) -> Place {
        Place::parse(text).unwrap()
    }

    fn run<T>(work: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
    }

    fn file_of(dir: &Path, bytes: &[u8]) -> std::fs::File {
        let path = dir.join("file");
        std::fs::write(&path, bytes).unwrap();
        std::fs::File::open(path).unwrap()
    }

    #[test]
    fn every_path_has_a_unique_name_and_is_found_by_it() {
        let paths =
            ["a/b", "a%2Fb", "a%2fb", "100 %", "é/ñ.csv", "#1", "x#1", "q?", "tab\there", "~", "[x]", "a*", "a\\b"];
        let names: BTreeSet<String> = paths.iter().map(|path| key(path).to_string()).collect();
        assert_eq!(names.len(), paths.len(), "{names:?}");
        assert!(names.contains("é/ñ.csv"), "names that clouds accept are not encoded: {names:?}");
        let dir = tempfile::tempdir().unwrap();
        let file = place(&format!("file://{}", dir.path().join("new").display()));
        let memory = place("s3://twin/x");
        let stores = [
            (file, Objects::new(Credentials::default())),
            (memory.clone(), Objects::with(&memory, Arc::new(InMemory::new()))),
        ];
        for (place, objects) in stores {
            run(async {
                for path in paths {
                    objects.put(&place, path, path.as_bytes().to_vec()).await.unwrap();
                }
                for path in paths {
                    assert_eq!(objects.get(&place, path, 64).await.unwrap(), path.as_bytes(), "{place} {path}");
                    assert_eq!(
                        objects.head(&place, path).await.unwrap().map(|(_, size)| size),
                        Some(path.len() as u64)
                    );
                    objects.remove(&place, path).await.unwrap();
                    assert!(objects.get(&place, path, 64).await.unwrap_err().is_missing());
                    assert_eq!(objects.head(&place, path).await.unwrap(), None);
                }
                objects.remove(&place, "never there").await.unwrap();
                objects.probe(&place, "me").await.unwrap();
            });
        }
    }

    #[test]
    fn large_files_are_uploaded_in_parts_and_downloaded_completely() {
        let dir = tempfile::tempdir().unwrap();
        let at = place("s3://twin");
        let (memory, to) = (Objects::with(&at, Arc::new(InMemory::new())), dir.path().join("back"));
        let bytes: Vec<u8> = (0..(2 * PART_BYTES + 7)).map(|at| (at % 251) as u8).collect();
        let wanted = (ContentId::of(&bytes), bytes.len() as u64);
        let on_disk = place(&format!("file://{}", dir.path().join("store").display()));
        for (place, objects) in [(at, memory), (on_disk, Objects::new(Credentials::default()))] {
            run(async {
                objects.put_file(&place, "large", file_of(dir.path(), &bytes)).await.unwrap();
                objects.get_file(&place, "large", wanted, &to).await.unwrap();
            });
            assert!(std::fs::read(&to).unwrap() == bytes);
        }
    }

    #[test]
    fn content_with_a_wrong_hash_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let at = place("s3://twin");
        let objects = Objects::with(&at, Arc::new(InMemory::new()));
        let wanted = (ContentId::of(b"right"), 5);
        run(async {
            for wrong in [b"wrong".as_slice(), b"righ", b"right and more"] {
                objects.put(&at, "x", wrong.to_vec()).await.unwrap();
                let refused = objects.get_file(&at, "x", wanted, &dir.path().join("x")).await.unwrap_err();
                assert!(matches!(refused.why, Why::Altered(_)), "{refused}");
            }
            assert!(matches!(objects.get(&at, "x", 3).await.unwrap_err().why, Why::Altered(_)));
            objects.put(&at, "x", b"right".to_vec()).await.unwrap();
            objects.get_file(&at, "x", wanted, &dir.path().join("x")).await.unwrap();
        });
    }

    #[test]
    fn errors_have_one_line_with_a_solution() {
        // This port was free a moment ago, so no program listens on it.
        let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let address = format!("http://127.0.0.1:{port}");
        let keys = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "hunter2"), ("AWS_ENDPOINT_URL", &address)];
        let refuse = |text: &str, pairs: &[(&str, &str)]| {
            let objects = Objects::new(Credentials::from_pairs(pairs));
            let error = run(objects.put(&place(text), "x", Vec::new())).expect_err(text);
            let line = error.to_string();
            assert!(line.contains("; ") && !line.contains('\n') && !line.contains("hunter2"), "{line}");
            error
        };
        assert!(matches!(refuse("s3://lab", &keys).why, Why::PlainHttp));
        let allowed = [keys.as_slice(), &[("AWS_ALLOW_HTTP", "true")]].concat();
        assert!(matches!(refuse("s3://lab", &allowed).why, Why::Unreachable(_)));
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("file"), "").unwrap();
        let under_a_file = format!("file://{}/file/x", dir.path().display());
        assert!(matches!(refuse(&under_a_file, &[]).why, Why::Disk(_)));
    }

    #[test]
    fn missing_credentials_are_reported_with_the_variables_that_have_no_effect() {
        let refuse = |text: &str, pairs: &[(&str, &str)]| {
            Objects::new(Credentials::from_pairs(pairs)).open(&place(text), Retries::Few).unwrap_err().to_string()
        };
        let line = refuse("s3://lab", &[("AWS_ACCESS_KEY_ID", "a"), ("AWS_PROFILE", "hunter2")]);
        assert!(line.starts_with("no credentials for s3://lab, and fnode does not read AWS_PROFILE; set"), "{line}");
        assert!(refuse("az://box", &[]).starts_with("no credentials for az://box; set"));
    }

    #[tokio::test]
    async fn reading_creates_no_directory_and_nothing_is_written_to_the_excluded_one() {
        let base = tempfile::tempdir().unwrap();
        let home = base.path().canonicalize().unwrap().join("home");
        std::fs::create_dir(&home).unwrap();
        let objects = Objects::excluding(Credentials::default(), Some(home.clone()));
        let place = |name| Place::parse(&format!("file://{}/{name}", base.path().display())).unwrap();
        assert!(objects.head(&place("store"), "a").await.unwrap().is_none());
        assert!(!base.path().join("store").exists());
        objects.put(&place("store"), "a", vec![1]).await.unwrap();
        std::os::unix::fs::symlink(&home, base.path().join("store/link")).unwrap();
        assert!(objects.put(&place("store"), "link/a", vec![1]).await.is_err());
        assert!(objects.put(&place("home/secrets"), "a", vec![1]).await.is_err());
        assert_eq!(std::fs::read_dir(home).unwrap().count(), 0);
    }
}
