//! Gives files the names that users know: the job or the version, and the path in it. `extract.rs` writes files to these
//! paths, and a backup or a restore that lacks files lists them. Which files are saved is not decided here.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use proto::history::record::{GroupRecord, JobRecord, Record, RecordKey};
use proto::model::blob::FileKind;
use proto::{ContentId, GroupId, JobId, JobState, Manifest};
use rules::keeping::{Form, ItemKind};
use store::Store;

use super::SMALL_AT_ONCE;
use crate::archive::jobs::LOG_FILE;
use crate::error::{NodeError, blocking};
use crate::inventory::{Inventory, kind_names};
use crate::records::for_each_group;

/// A file or a directory that a record names.
pub(super) struct NamedPath {
    /// The path of a directory is empty or ends with a slash.
    pub(super) path: String,
    pub(super) id: ContentId,
    /// `None` for a directory, whose id is that of a manifest.
    pub(super) size: Option<u64>,
}

impl NamedPath {
    pub(super) fn directory(path: impl Into<String>, id: ContentId) -> Self {
        Self { path: path.into(), id, size: None }
    }
}

pub(super) fn code_of(group: &GroupRecord) -> Option<NamedPath> {
    Some(NamedPath::directory("code/", group.stored_code()?.manifest))
}

/// The files of a job below `dir`. Attempts that do not count are in `attempts/`.
pub(super) fn paths_of_job(job: &JobRecord, dir: &str) -> Vec<NamedPath> {
    let job = &*job.without_dropped();
    // The outputs of a completed job have the files of its checkpoint.
    let checkpoint = rules::checkpoint::kept(job).next().filter(|_| job.state() != JobState::Completed);
    let mut paths =
        Vec::from_iter(checkpoint.map(|it| NamedPath::directory(format!("{dir}checkpoint/"), it.bundle.manifest)));
    let (counted, firsts): (_, BTreeSet<_>) =
        (job.counted().map(|(key, _)| key), job.rounds().map(|(key, _)| key).collect());
    for (key, attempt) in &job.attempts {
        let dir = match Some(*key) == counted {
            true => dir.to_owned(),
            false => format!("{dir}attempts/{}.{}-{}/", key.epoch, key.number, key.worker.short()),
        };
        let (finished, tracked) = (attempt.finished.as_deref(), attempt.tracked.as_ref().and_then(|it| it.files));
        // Rank 0 has the outputs of the other ranks.
        let outputs = finished.and_then(|it| it.outputs).filter(|_| firsts.contains(key));
        let name =
            if finished.is_some_and(|it| it.has_vanished()) && Some(*key) == counted { "unsynced" } else { "outputs" };
        paths.extend(outputs.map(|it| NamedPath::directory(format!("{dir}{name}/"), it.manifest)));
        paths.extend(tracked.map(|it| NamedPath::directory(format!("{dir}tracked/"), it.manifest)));
        let log = finished.and_then(|it| it.log.as_ref());
        paths.extend(log.map(|it| NamedPath { path: format!("{dir}{LOG_FILE}"), id: it.content, size: Some(it.size) }));
    }
    paths
}

pub(super) fn job_label(job: JobId, group: &GroupRecord) -> String {
    match group.submitted.as_ref().map_or("", |it| &it.spec.name) {
        "" => format!("job {job}"),
        name => format!("job {name} ({job})"),
    }
}

/// One line about a file or a directory that is lacking.
pub(super) fn loss(owner: &str, path: &str) -> String {
    format!("{owner}: {}", if path.is_empty() { "all files" } else { path }).replace(char::is_control, "?")
}

/// Visits the groups that are not deleted, the newest first.
pub(super) fn each_group(
    store: &Store,
    mut visit: impl FnMut(GroupId, &GroupRecord) -> Result<(), NodeError>,
) -> Result<(), NodeError> {
    for_each_group(store, false, |id, group| if group.marks.deleted { Ok(()) } else { visit(id, group) })
}

/// Everything with its owner. Blocks.
fn all_paths(store: &Store) -> Result<Vec<(String, NamedPath)>, NodeError> {
    let mut all = Vec::new();
    for named in Inventory::read(store)?.named {
        let group = named.job().map(|job| store.record(&RecordKey::Group(job.group))).transpose()?.flatten();
        let (item, owner) = match (named.job(), group) {
            (Some(job), Some(Record::Group(group))) => (named.item, job_label(job, &group)),
            _ => (named.item, format!("{} {}", kind_names(named.item.kind).0, named.owner.name)),
        };
        let path = match item.kind {
            ItemKind::Code => "code/",
            ItemKind::Outputs => "outputs/",
            ItemKind::Checkpoint => "checkpoint/",
            ItemKind::Tracked => "tracked/",
            ItemKind::Input => "input/",
            ItemKind::Log => LOG_FILE,
            _ => "",
        };
        let size = (item.root.form != Form::Manifest).then_some(item.bytes);
        all.push((owner, NamedPath { path: path.to_owned(), id: item.root.id, size }));
    }
    Ok(all)
}

/// A line for each use of the `lacking` contents, sorted. `read` returns a manifest if it is there.
pub(super) async fn affected<F: Future<Output = Option<Manifest>>>(
    store: &Store,
    lacking: &BTreeSet<ContentId>,
    read: impl Fn(ContentId) -> F,
) -> Result<Vec<String>, NodeError> {
    if lacking.is_empty() {
        return Ok(Vec::new());
    }
    let (store, mut lines, mut unnamed) = (store.clone(), BTreeSet::new(), lacking.clone());
    let mut directories: BTreeMap<ContentId, Vec<(String, String)>> = BTreeMap::new();
    for (owner, NamedPath { path, id, size }) in blocking(move || all_paths(&store)).await? {
        if lacking.contains(&id) {
            unnamed.remove(&id);
            lines.insert(loss(&owner, &path));
        } else if size.is_none() {
            directories.entry(id).or_default().push((owner, path));
        }
    }
    let read = &read;
    let manifests = stream::iter(directories).map(|(id, uses)| async move { (read(id).await, uses) });
    let mut manifests = manifests.buffer_unordered(SMALL_AT_ONCE);
    while let Some((manifest, uses)) = manifests.next().await {
        for file in manifest.into_iter().flat_map(|manifest| manifest.files) {
            if let FileKind::File { content, .. } = file.kind
                && lacking.contains(&content)
            {
                unnamed.remove(&content);
                lines.extend(uses.iter().map(|(owner, dir)| loss(owner, &format!("{dir}{}", file.path))));
            }
        }
    }
    Ok(lines.into_iter().chain(unnamed.iter().map(|id| format!("another file: {id}"))).collect())
}
