//! The layout of a place with backups. `files/ab/HASH` has each content once, for all backups. `backups/NAME.json` is
//! written last, so only complete backups have one. It names an index, which has a line `KIND HASH SIZE` for each file.
//! `locks/NODE.lock` exists while that node makes a backup (`lock.rs`).

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use api::backup::BackupInfo;
use objects::{Credentials, Objects, OnWait, Patience, StorageError, Why};
use proto::ContentId;
use proto::model::place::Place;

use crate::error::{NodeError, blocking};
use local::home::Home;

/// Version of the layout.
pub(super) const FORMAT: u32 = 1;
/// Maximum size of a file that is read into memory, in bytes. An index of this size has 50 million lines.
const READ_MAX: u64 = 4 << 30;
/// Default of the time without progress after which a backup or a restore ends.
const RETRY_FOR: Duration = Duration::from_secs(600);

/// The hash of a file, and its size in bytes.
pub(super) type Content = (ContentId, u64);

/// A place with backups.
pub struct Repository {
    pub(super) objects: Objects,
    pub(super) place: Place,
}

/// The files of one backup.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BackupIndex {
    /// The snapshot of the log, and its name with the signature.
    pub(super) snapshot: Content,
    pub(super) signature: Content,
    pub(super) secrets: BTreeMap<String, Content>,
    pub(super) files: BTreeMap<ContentId, u64>,
}

impl BackupIndex {
    pub(super) fn to_text(&self) -> String {
        let mut text = String::new();
        let mut line = |kind: &str, (id, size): Content| writeln!(text, "{kind} {id} {size}").unwrap_or_default();
        line("snapshot", self.snapshot);
        line("signature", self.signature);
        self.secrets.iter().for_each(|(name, &content)| line(&format!("secret:{name}"), content));
        self.files.iter().for_each(|(&id, &size)| line("file", (id, size)));
        text
    }

    fn from_text(text: &str) -> Option<Self> {
        let mut lines = text.lines().map(|line| {
            let mut words = line.split(' ');
            Some((words.next()?, (words.next()?.parse().ok()?, words.next()?.parse().ok()?)))
        });
        let (snapshot, signature) = (lines.next()??.1, lines.next()??.1);
        let mut index = Self { snapshot, signature, secrets: BTreeMap::new(), files: BTreeMap::new() };
        for line in lines {
            match line? {
                ("file", content) => index.files.extend([content]),
                (kind, content) => index.secrets.extend([(kind.strip_prefix("secret:")?.to_owned(), content)]),
            }
        }
        Some(index)
    }

    pub(super) fn contents(&self) -> impl Iterator<Item = Content> + '_ {
        let files = self.files.iter().map(|(&id, &size)| (id, size));
        [self.snapshot, self.signature].into_iter().chain(self.secrets.values().copied()).chain(files)
    }
}

pub(super) fn path_of(id: ContentId) -> String {
    let hash = id.to_string();
    format!("files/{}/{hash}", &hash[..2])
}

/// The time in the name of a backup. `None` for the names of other files.
pub(super) fn time_of(name: &str) -> Option<std::time::SystemTime> {
    let (day, time) = name.split_once('T')?;
    humantime::parse_rfc3339(&format!("{day}T{}", time.replace('-', ":"))).ok()
}

fn description_of(name: &str) -> String {
    format!("backups/{name}.json")
}

pub(super) fn store_failed(error: StorageError) -> NodeError {
    NodeError::Unavailable(error.to_string())
}

impl Repository {
    /// Uses the credentials of this process and of the data directory.
    ///
    /// # Errors
    /// [`NodeError`]. The same holds for the methods below.
    pub fn open(home: &Home, place: &str) -> Result<Self, NodeError> {
        let place = Place::parse(place).map_err(NodeError::Invalid)?;
        let credentials = Credentials::read(&home.storage_env()).map_err(|it| NodeError::Invalid(it.to_string()))?;
        Ok(Self { objects: Objects::excluding(credentials, home.dir().canonicalize().ok()), place })
    }

    /// Repeats requests while the store is busy or away, for up to `limit` without progress.
    #[must_use]
    pub fn with_retries(self, limit: Option<Duration>, on_wait: OnWait) -> Self {
        Self { objects: self.objects.with_patience(Patience::new(limit.unwrap_or(RETRY_FOR), on_wait)), ..self }
    }

    /// The names of all complete backups, the oldest first.
    pub async fn names(&self) -> Result<Vec<String>, NodeError> {
        let listed = self.objects.list(&self.place, "backups").await.map_err(store_failed)?;
        let names = listed.keys().filter_map(|name| name.strip_suffix(".json"));
        Ok(names.filter(|name| time_of(name).is_some()).map(str::to_owned).collect())
    }

    pub async fn info(&self, name: &str) -> Result<BackupInfo, NodeError> {
        let (path, place) = (description_of(name), &self.place);
        let bytes = self.objects.get(place, &path, 1 << 20).await.map_err(store_failed)?;
        let json: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
        if json["format"].as_u64().is_some_and(|format| format > u64::from(FORMAT)) {
            return Err(NodeError::Invalid(format!("backup {name} in {place} is of a newer fnode; upgrade this one")));
        }
        let info = serde_json::from_value::<BackupInfo>(json).ok().filter(|info| info.name == name);
        info.ok_or_else(|| self.damaged(&path, "is not valid"))
    }

    pub(super) async fn index(&self, info: &BackupInfo) -> Result<BackupIndex, NodeError> {
        let invalid = || self.damaged(&description_of(&info.name), "is not valid");
        let bytes = self.read(info.index.parse().map_err(|_| invalid())?).await?;
        std::str::from_utf8(&bytes).ok().and_then(BackupIndex::from_text).ok_or_else(invalid)
    }

    /// The size of each file in the place.
    pub(super) async fn stored(&self) -> Result<BTreeMap<ContentId, u64>, NodeError> {
        let listed = self.objects.list(&self.place, "files").await.map_err(store_failed)?;
        Ok(listed.into_iter().filter_map(|(name, size)| Some((name.parse().ok()?, size))).collect())
    }

    /// Reads a file into memory, and verifies it.
    pub(super) async fn read(&self, id: ContentId) -> Result<Vec<u8>, NodeError> {
        self.read_if_intact(id).await?.ok_or_else(|| self.damaged(&path_of(id), "is missing or has other bytes"))
    }

    pub(super) async fn read_if_intact(&self, id: ContentId) -> Result<Option<Vec<u8>>, NodeError> {
        match self.objects.get(&self.place, &path_of(id), READ_MAX).await {
            Ok(bytes) => Ok((ContentId::of(&bytes) == id).then_some(bytes)),
            Err(StorageError { why: Why::Missing(_) | Why::Altered(_), .. }) => Ok(None),
            Err(error) => Err(store_failed(error)),
        }
    }

    pub(super) async fn write(&self, bytes: Vec<u8>) -> Result<Content, NodeError> {
        let content = (ContentId::of(&bytes), bytes.len() as u64);
        self.objects.put(&self.place, &path_of(content.0), bytes).await.map_err(store_failed)?;
        Ok(content)
    }

    /// Makes a backup complete. Its files are durable before its description exists.
    pub(super) async fn commit(&self, info: &BackupInfo) -> Result<(), NodeError> {
        self.sync().await?;
        let json = serde_json::to_vec_pretty(info).unwrap_or_default();
        self.objects.put(&self.place, &description_of(&info.name), json).await.map_err(store_failed)?;
        self.sync().await
    }

    async fn sync(&self) -> Result<(), NodeError> {
        let (Some(dir), place) = (self.place.directory(), self.place.clone()) else { return Ok(()) };
        let sync = move || Ok(rustix::fs::syncfs(std::fs::File::open(dir)?)?);
        blocking(move || sync().map_err(|error| store_failed(StorageError { place, why: Why::Disk(error) }))).await
    }

    /// Removes all but the newest `keep` backups, and the files that these do not have. Returns the removed names.
    pub(super) async fn prune(&self, keep: usize) -> Result<Vec<String>, NodeError> {
        let (mut older, mut unused) = (self.names().await?, self.stored().await?);
        for name in older.split_off(older.len().saturating_sub(keep)) {
            let info = self.info(&name).await?;
            let index = self.index(&info).await?;
            for id in index.contents().map(|(id, _)| id).chain(info.index.parse().ok()) {
                unused.remove(&id);
            }
        }
        let paths: Vec<String> =
            older.iter().map(|it| description_of(it)).chain(unused.into_keys().map(path_of)).collect();
        for path in paths {
            self.objects.remove(&self.place, &path).await.map_err(store_failed)?;
        }
        Ok(older)
    }

    pub(super) fn unreadable(&self, error: StorageError) -> NodeError {
        match &error.why {
            Why::Missing(path) => self.damaged(path, "is missing"),
            Why::Altered(path) => self.damaged(path, "has other bytes"),
            _ => store_failed(error),
        }
    }

    fn damaged(&self, path: &str, how: &str) -> NodeError {
        let remedy = "use another copy or an earlier backup (--from), or remove that file and back up again";
        NodeError::Invalid(format!("the backup in {} is damaged: {path} {how}; {remedy}", self.place))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_of_format_1_is_read_and_written() {
        let [a, b, c, d] = [1, 2, 3, 4].map(|byte| ContentId([byte; 32]));
        let text = format!("snapshot {a} 10\nsignature {b} 20\nsecret:HF_TOKEN {c} 3\nfile {d} 0\n");
        let secrets = [("HF_TOKEN".to_owned(), (c, 3))].into();
        let index = BackupIndex { snapshot: (a, 10), signature: (b, 20), secrets, files: [(d, 0)].into() };
        assert_eq!(index.to_text(), text);
        assert_eq!(BackupIndex::from_text(&text), Some(index));
        assert_eq!(BackupIndex::from_text(&format!("{text}folder {d} 0\n")), None);
    }
}
