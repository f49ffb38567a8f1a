//! Copies one job, dataset or model from a backup to a directory. Only the records and the wanted files are downloaded.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use futures::{StreamExt as _, stream};
use proto::history::record::{GroupRecord, JobRecord, Record, RecordKey};
use proto::model::blob::{FileKind, os_path};
use proto::sweep::{ROUNDS_MAX, round_group};
use proto::version::series::{self, Series};
use proto::version::{AssetKind, History, Reference, VersionError, assets, collection};
use proto::{ContentId, DocumentQuery, Documents, GroupId, JobId, Manifest, ManifestFile, Member};

use super::contents::{NamedPath, code_of, each_group, job_label, loss, paths_of_job};
use super::opened::{DownloadTarget, OpenBackup, unwritable};
use super::{OnProgress, SMALL_AT_ONCE};
use crate::archive::jobs::{RECORD_FILE, record_json};
use crate::error::NodeError;

/// Maximum number of names in an error.
const NAMES_SHOWN: usize = 10;

/// The files of one job, dataset or model in a backup.
pub struct BackupItem {
    label: String,
    paths: Vec<NamedPath>,
    /// Files that are made from records.
    made: BTreeMap<ContentId, Vec<u8>>,
}

/// What was written to the directory.
pub struct ExtractedItem {
    /// Such as `dataset rows@v2`.
    pub item: String,
    pub files: usize,
    pub total_bytes: u64,
    /// A line for each file or directory that is lacking.
    pub affected: Vec<String>,
}

impl BackupItem {
    /// `files` has the path, the hash and the size of each file.
    #[must_use]
    pub fn new(label: String, files: Vec<(String, ContentId, u64)>) -> Self {
        let paths = files.into_iter().map(|(path, id, size)| NamedPath { path, id, size: Some(size) }).collect();
        Self { label, paths, made: BTreeMap::new() }
    }
}

impl Documents for OpenBackup<'_> {
    type Error = NodeError;

    fn texts(&self, query: DocumentQuery<'_>) -> Result<Vec<(String, String)>, NodeError> {
        Ok(self.store.texts(query)?)
    }
}

impl OpenBackup<'_> {
    /// The error for a wrong name. It lists `others`, because the user has no node to ask.
    pub fn unknown(&self, what: &str, others: impl IntoIterator<Item = String>) -> NodeError {
        let mut names: Vec<String> = others.into_iter().take(NAMES_SHOWN + 1).collect();
        if let Some(last) = names.get_mut(NAMES_SHOWN) {
            *last = "…".to_owned();
        }
        let choice = if names.is_empty() { String::new() } else { format!(", or one of these: {}", names.join(", ")) };
        NodeError::Unknown(format!(
            "backup {} has no {what}; choose another backup with --from{choice}",
            self.info.name
        ))
    }

    /// The version that a reference named at the time of the backup.
    ///
    /// # Errors
    /// [`NodeError`]. The same holds for the methods below.
    pub fn find_version(&self, kind: AssetKind, text: &str) -> Result<BackupItem, NodeError> {
        let (Reference { name, selector, .. }, what) = (Reference::parse(kind, text)?, format!("{kind} {text:?}"));
        let history = match <[_; 1]>::try_from(self.series(kind, &name)?) {
            Ok([only]) => self.history(kind, &only.key)?,
            Err(several) if several.is_empty() => return Err(self.unknown(&what, self.names(kind)?)),
            Err(several) => {
                let names = several.iter().map(|series| series.full_name().to_string());
                return Err(self.unknown(&format!("single {what}"), names));
            }
        };
        let labels = history.versions().iter().rev().map(|it| format!("{name}@{}", it.label));
        let version = history.resolve(&selector).map_err(|error| match error {
            VersionError::Missing(_) => self.unknown(&what, labels),
            error => error.into(),
        })?;
        let paths = vec![NamedPath::directory("", version.manifest)];
        Ok(BackupItem { label: format!("{kind} {name}@{}", version.label), paths, made: BTreeMap::new() })
    }

    /// The series with versions that a name can mean. A restore happens in no project, so a bare name may be in any.
    pub fn series(&self, kind: AssetKind, name: &str) -> Result<Vec<Series>, NodeError> {
        let mut found = Vec::new();
        for series in series::named(self, kind, series::bare_name(name))? {
            let is_meant = !name.contains('/') || series.full_name().to_string() == name;
            if is_meant && !self.history(kind, &series.key)?.versions().is_empty() {
                found.push(series);
            }
        }
        Ok(found)
    }

    /// The full names that have versions.
    pub fn names(&self, kind: AssetKind) -> Result<Vec<String>, NodeError> {
        let mut names = Vec::new();
        for (key, asset) in assets(kind).all(self)? {
            if !self.history(kind, &key)?.versions().is_empty() {
                names.push(Series { key, asset }.full_name().to_string());
            }
        }
        Ok(names)
    }

    fn history(&self, kind: AssetKind, name: &str) -> Result<History, NodeError> {
        Ok(History::read(collection(kind, name).all(self)?))
    }

    /// `text` is a name, an id or its beginning, and may end with `/INDEX`. Each job of an array gets a directory.
    pub fn find_job(&self, text: &str) -> Result<BackupItem, NodeError> {
        let indexed = text.rsplit_once('/').and_then(|(name, index)| Some((name, Member::Index(index.parse().ok()?))));
        let (id, wanted) = match (self.find_group(text), indexed) {
            (Err(NodeError::Unknown(_)), Some((name, member))) => (self.find_group(name)?, member),
            (found, _) => (found?, Member::Only),
        };
        let mut rounds = self.rounds(id)?;
        rounds.retain(|(_, it)| {
            wanted == Member::Only || it.submitted.as_ref().is_some_and(|it| it.spec.contains(wanted))
        });
        let (id, first) = rounds.first().ok_or_else(|| self.unknown(&format!("job {text:?}"), []))?;
        let mut item = BackupItem::new(job_label(JobId { group: *id, member: wanted }, first), Vec::new());
        item.paths.extend(code_of(first));
        for (id, group) in &rounds {
            for (member, job) in crate::records::jobs_of(&self.store, *id, None, usize::MAX)? {
                let dir = match member {
                    _ if member == wanted && job.marks.deleted => {
                        return Err(self.unknown(&format!("job {text:?}"), []));
                    }
                    _ if member == wanted => String::new(),
                    Member::Index(index) if wanted == Member::Only && !job.marks.deleted => format!("{index}/"),
                    _ => continue,
                };
                item.paths.extend(paths_of_job(&job, &dir));
                if let Some(json) = self.job_json(JobId { group: *id, member }, group, &job)? {
                    let (path, id) = (format!("{dir}{RECORD_FILE}"), ContentId::of(&json));
                    item.paths.push(NamedPath { path, id, size: Some(json.len() as u64) });
                    item.made.insert(id, json);
                }
            }
        }
        Ok(item)
    }

    fn job_json(&self, id: JobId, group: &GroupRecord, job: &JobRecord) -> Result<Option<Vec<u8>>, NodeError> {
        let Some((key, _)) = job.counted() else { return Ok(None) };
        let node = match self.store.record(&RecordKey::Node(key.worker))? {
            Some(Record::Node(node)) => node.joined.map(|(_, name, _)| name),
            _ => None,
        };
        Ok(record_json((&node.unwrap_or_default(), &self.info.cluster), id, group, job))
    }

    /// The newest group with this name, or the only one whose id begins with it.
    fn find_group(&self, text: &str) -> Result<GroupId, NodeError> {
        let (mut named, mut begun, mut others) = (Vec::new(), Vec::new(), Vec::new());
        each_group(&self.store, |id, group| {
            let renamed = group.marks.tags.get("mlflow.runName").and_then(|(_, name)| name.as_deref());
            let name =
                renamed.filter(|&name| name == text).unwrap_or(group.submitted.as_ref().map_or("", |it| &it.spec.name));
            named.extend((name == text).then_some(id));
            begun.extend(id.to_string().replace('-', "").starts_with(&text.replace('-', "")).then_some(id));
            let other = if name.is_empty() { id.to_string() } else { name.to_owned() };
            if others.len() <= NAMES_SHOWN && !others.contains(&other) {
                others.push(other);
            }
            Ok(())
        })?;
        match (named.first(), begun.as_slice()) {
            (Some(&newest), _) => {
                // The rounds of a sweep share their name, and their ids are a millisecond apart.
                let round = |id: GroupId| u32::try_from(newest.unix_ms().saturating_sub(id.unix_ms())).unwrap_or(0);
                Ok(named.iter().copied().rfind(|&id| round_group(id, round(id)) == newest).unwrap_or(newest))
            }
            (None, [id]) => Ok(*id),
            (None, []) => Err(self.unknown(&format!("job {text:?}"), others)),
            (None, [one, other, ..]) => Err(NodeError::Invalid(format!(
                "several ids begin with {text}, such as {one} and {other}; write more of it"
            ))),
        }
    }

    /// A group, and the later rounds if it is a sweep.
    fn rounds(&self, first: GroupId) -> Result<Vec<(GroupId, GroupRecord)>, NodeError> {
        let mut rounds = Vec::new();
        for id in (0..ROUNDS_MAX).map(|round| round_group(first, round)) {
            let Some(Record::Group(group)) = self.store.record(&RecordKey::Group(id))? else { break };
            rounds.push((id, group));
        }
        Ok(rounds)
    }

    /// The path, the hash and the size of each artifact of the attempt that counts.
    pub async fn artifacts(&self, job: &JobRecord) -> Result<Vec<(String, ContentId, u64)>, NodeError> {
        let Some(files) = job.counted().and_then(|(_, it)| it.tracked.as_ref()?.files) else { return Ok(Vec::new()) };
        let manifest = self.manifest(files.manifest).await?;
        let manifest = manifest.ok_or_else(|| self.unknown("intact list of the files of that run", []))?;
        Ok(crate::bundle::artifacts(&manifest))
    }

    /// All files of an item in one manifest, and the directories whose manifests are lacking.
    async fn tree(&self, paths: Vec<NamedPath>) -> Result<(Manifest, Vec<String>), NodeError> {
        let (mut files, mut lacking) = (Vec::new(), Vec::new());
        let read =
            |it: NamedPath| async { (if it.size.is_none() { self.manifest(it.id).await } else { Ok(None) }, it) };
        let mut read = stream::iter(paths).map(read).buffered(SMALL_AT_ONCE);
        while let Some((manifest, NamedPath { path, id, size })) = read.next().await {
            match (size, manifest?) {
                (Some(size), _) => {
                    files.push(ManifestFile { path, kind: FileKind::File { content: id, size, executable: false } })
                }
                (None, Some(inner)) => {
                    files.extend(
                        proto::directory::times::without_times(inner)
                            .files
                            .into_iter()
                            .map(|it| ManifestFile { path: format!("{path}{}", it.path), ..it }),
                    );
                }
                (None, None) => lacking.push(path),
            }
        }
        files.sort_by(|one, other| one.path.cmp(&other.path));
        let tree = Manifest { files, removed: Vec::new() };
        // No path leaves the directory or leads through a link.
        tree.check().map_err(|error| NodeError::Invalid(format!("the backup has an invalid directory: {error}")))?;
        Ok((tree, lacking))
    }

    /// Writes an item to the empty directory `root`. After an error, the caller removes the directory.
    pub async fn extract(
        &self,
        BackupItem { label, paths, mut made }: BackupItem,
        root: &Path,
        skip_missing: bool,
        report: OnProgress<'_>,
    ) -> Result<ExtractedItem, NodeError> {
        let (mut tree, mut lacking) = self.tree(paths).await?;
        let (places, mut wanted, mut absent) = (create_empty(&tree, root)?, Vec::new(), Vec::new());
        let take = |id, from: &Path| {
            let copy = |to: &Path| io::copy(&mut File::open(from)?, &mut File::create(to)?);
            places[&id][1..].iter().try_for_each(|to| copy(to).map(drop).map_err(unwritable(to)))
        };
        for (id, size) in BTreeMap::from_iter(tree.contents()) {
            match made.remove(&id).or(self.store.inline(id)?).or_else(|| (size == 0).then(Vec::new)) {
                Some(bytes) => places[&id].iter().try_for_each(|to| fs::write(to, &bytes).map_err(unwritable(to)))?,
                None if self.index.files.contains_key(&id) => wanted.push((id, size)),
                None => absent.push(id),
            }
        }
        if skip_missing || (lacking.is_empty() && absent.is_empty()) {
            let target = DownloadTarget { path: &|id| places[&id][0].clone(), take: &take };
            absent.extend(self.download(wanted, &target, skip_missing, report).await?);
        }
        absent.iter().flat_map(|id| &places[id]).try_for_each(|to| fs::remove_file(to).map_err(unwritable(to)))?;
        absent.sort_unstable();
        let is_absent = |it: &mut ManifestFile| matches!(&it.kind, FileKind::File { content, .. } if absent.binary_search(content).is_ok());
        lacking.extend(tree.files.extract_if(.., is_absent).map(|file| file.path));
        let affected: Vec<String> = lacking.iter().map(|path| loss(&label, path)).collect();
        match affected.first() {
            Some(first) if !skip_missing => Err(self.lacks(&format!("copy of {first}"))),
            _ => Ok(ExtractedItem { item: label, files: tree.files.len(), total_bytes: tree.total_bytes(), affected }),
        }
    }
}

/// Creates directories, links and empty files. Returns the places of each content.
fn create_empty(tree: &Manifest, root: &Path) -> Result<BTreeMap<ContentId, Vec<PathBuf>>, NodeError> {
    let (mut places, mut links) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for file in &tree.files {
        let to = root.join(os_path(&file.path));
        fs::create_dir_all(to.parent().unwrap_or(root)).map_err(unwritable(&to))?;
        match &file.kind {
            FileKind::File { content, executable, .. } => {
                let mode = if *executable { 0o777 } else { 0o666 };
                File::options().write(true).create_new(true).mode(mode).open(&to).map_err(unwritable(&to))?;
                places.entry(*content).or_default().push(to);
            }
            FileKind::Link(target) => links.push((os_path(target), to)),
            FileKind::EmptyDirectory => fs::create_dir(&to).map_err(unwritable(&to))?,
        }
    }
    // On a disk that ignores case, an earlier link could stand for a directory.
    links.iter().try_for_each(|(target, to)| symlink(target, to).map_err(unwritable(to)))?;
    Ok(places)
}
