//! Uploads the files of a job to an archive, as readable files below `archive/JOB/`. The layout is that of Foundations.
//! Outputs are in `artifacts/`, files that the job saved under a name are in `user_artifacts/`, and the log is
//! `log.txt`. The record `job.json` is uploaded last.
//!
//! `fnode/` contains the manifests, with which all these files can be verified. The hashes of the manifests are in the
//! cluster's log.

use std::collections::BTreeMap;

use futures::{StreamExt as _, TryStreamExt as _};
use proto::directory::private::PRIVATE_FILE;
use proto::directory::times::TIMES_FILE;
use proto::history::event::{AttemptFinished, LogRef};
use proto::history::record::{AttemptKey, AttemptRecord, GroupRecord, JobRecord, Marks};
use proto::model::blob::FileKind;
use proto::model::job::BundleRef;
use proto::model::track::Scalar;
use proto::{AttemptId, ContentId, GroupSpec, JobId, Manifest, Member};
use rules::effects::core_io::Run;
use serde::Serialize;

use super::upload_queue::{Subject, UploadTask};
use super::{ArchiveFailure, Archives, Ran};
use crate::error::NodeError;
use crate::private_files;
use local::home::ARTIFACTS_DIR;
use objects::key;
use proto::model::place::{EndPoint, Place, VARIABLES};

/// Name of the file with the job's record. It is uploaded last, so its existence shows that the archive is complete.
pub(crate) const RECORD_FILE: &str = "job.json";
/// Name of the job's log.
pub(crate) const LOG_FILE: &str = "log.txt";
/// Maximum number of files of one job that are uploaded at the same time.
const FILES_AT_ONCE: usize = 4;
/// The progress is written to disk each time this number of files has been uploaded, and after an error.
const NOTED_EVERY: usize = 16;
/// Maximum length of a file name, and of each part of it. Some object stores do not accept longer ones.
const NAME_MAX: usize = 700;
const PART_MAX: usize = 200;

/// One of the two bundles of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Area {
    Outputs,
    Tracked,
}

/// A file of a job. `name` is relative to the job's directory.
struct Item {
    name: String,
    content: Content,
}

enum Content {
    Blob(ContentId),
    Bytes(Vec<u8>),
}

/// The contents of `job.json`. Times are in milliseconds since 1970.
#[derive(Debug, Serialize)]
struct RecordFile<'a> {
    v: u32,
    job: String,
    project: &'a str,
    user: &'a str,
    name: &'a str,
    command: &'a [String],
    state: String,
    exit_code: Option<u8>,
    attempt: String,
    node: String,
    cluster: &'a str,
    submitted_unix_ms: u64,
    started_unix_ms: u64,
    ended_unix_ms: u64,
    params_given: serde_json::Value,
    params: BTreeMap<&'a str, serde_json::Value>,
    metrics: BTreeMap<&'a str, serde_json::Value>,
    tags: BTreeMap<&'a str, &'a str>,
    note: &'a str,
    commit: &'a str,
    log: Option<String>,
    outputs: Option<String>,
    tracked: Option<String>,
    files: Vec<FileLine>,
}

/// A file of the job: its original path, and the name of the object in the archive.
#[derive(Debug, Default, Serialize)]
struct FileLine {
    path: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    object: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    blake3: String,
    size: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    executable: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    link: String,
}

impl Area {
    /// Name of the bundle's manifest in the archive.
    pub(crate) fn manifest_name(self) -> &'static str {
        match self {
            Self::Outputs => "fnode/outputs.manifest",
            Self::Tracked => "fnode/tracked.manifest",
        }
    }

    /// Name of the file with the path `path` in the manifest. It depends only on the path and the hash, so that the
    /// file can be found when it is restored.
    pub(crate) fn name(self, path: &str, content: ContentId) -> String {
        let name = match (self, path.strip_prefix(ARTIFACTS_DIR).and_then(|rest| rest.strip_prefix('/'))) {
            (Self::Outputs, _) => format!("artifacts/{path}"),
            (Self::Tracked, Some(artifact)) => format!("user_artifacts/{artifact}"),
            (Self::Tracked, None) => format!("fnode/{path}"),
        };
        let key = key(&name);
        let is_short = key.as_ref().len() <= NAME_MAX && key.as_ref().split('/').all(|part| part.len() <= PART_MAX);
        if is_short { name } else { format!("fnode/long-names/{content}") }
    }
}

/// The directory of a job in an archive.
pub(crate) fn job_dir(job: JobId) -> String {
    match job.member {
        Member::Only => format!("archive/{}", job.group),
        Member::Index(index) => format!("archive/{}/{index}", job.group),
    }
}

/// The place where a job is archived. `ours` is used if the job names none.
pub(crate) fn place_of(group: &GroupRecord, ours: Option<&Place>) -> Option<Place> {
    let spec = group.submitted.as_ref().map(|submitted| &*submitted.spec);
    spec.and_then(|spec| named(spec, ours))
}

fn named(spec: &GroupSpec, ours: Option<&Place>) -> Option<Place> {
    let Some(text) = spec.env.get(VARIABLES[0]) else { return ours.cloned() };
    // Invalid places were rejected when the job was submitted.
    match EndPoint::parse(text) {
        Ok(EndPoint::Store(place)) => Some(place),
        Ok(EndPoint::ThisCluster) | Err(_) => ours.cloned(),
    }
}

impl Archives {
    /// The place where the files of an attempt are archived. If the job runs as another user than the node
    /// (`is_foreign`), it cannot name a directory, because the node would write there with its own rights.
    fn target(&self, run: &Run, is_foreign: bool) -> Option<Place> {
        let ours = self.archive.as_ref();
        let place = named(&run.spec, ours)?;
        if is_foreign && place.is_directory() && Some(&place) != ours { ours.cloned() } else { Some(place) }
    }

    /// Whether the files of an attempt are archived. `is_foreign` means that the job runs as another user than the node.
    pub(crate) fn is_archived(&self, run: &Run, is_foreign: bool) -> bool {
        self.target(run, is_foreign).is_some()
    }

    /// Whether the job names a directory as its archive, which this node does not use for it.
    pub(crate) fn ignores_named_place(&self, run: &Run, is_foreign: bool) -> bool {
        self.target(run, is_foreign) != named(&run.spec, self.archive.as_ref())
    }

    /// Adds the files of an attempt to the upload queue. Must be called before the end of the attempt is reported, so
    /// that a crash cannot lose the upload.
    pub(crate) fn enqueue_job(&self, run: &Run, is_foreign: bool) {
        if let Some(place) = self.target(run, is_foreign) {
            self.uploads.enqueue(Subject::Job(run.attempt), place);
        }
    }
}

/// Uploads the files of an attempt.
pub(crate) async fn deliver(archives: &Archives, attempt: AttemptId, task: &UploadTask) -> Result<Ran, ArchiveFailure> {
    let (Some(group), Some(record)) = (archives.context.group(attempt.job.group)?, archives.context.job(attempt.job)?)
    else {
        return Ok(Ran::Early);
    };
    if group.marks.deleted || record.marks.deleted {
        return Ok(Ran::Dropped);
    }
    let Some(outcome) = &record.outcome else { return Ok(Ran::Early) };
    if outcome.attempt != Some((attempt, archives.context.me)) {
        return Ok(Ran::Dropped);
    }
    let key = AttemptKey::of(attempt, archives.context.me);
    let Some((left, finished)) = record.attempts.get(&key).and_then(|left| Some((left, left.finished.as_deref()?)))
    else {
        return Ok(Ran::Early);
    };
    let tracked = left.tracked.as_ref().and_then(|tracked| tracked.files);
    let outputs = manifest(archives, finished.outputs).await?;
    let tracked = manifest(archives, tracked).await?;
    let mut items: Vec<Item> = log_item(archives, finished.log.as_ref())?.into_iter().collect();
    let outputs = match outputs.zip(group.submitted.as_ref()) {
        Some(((bundle, files), submitted)) => {
            // Whoever can read the archive could read them.
            let blobs = &archives.context.blobs;
            let (private, _) = private_files::of_outputs(&archives.replication, blobs, &submitted.spec, &files).await?;
            let lists = [PRIVATE_FILE, TIMES_FILE].map(|path| files.get(path).cloned());
            let mut files = private.hide(files);
            files.files.extend(lists.into_iter().flatten());
            Some((bundle, files))
        }
        None => None,
    };
    items.extend(outputs.iter().flat_map(|(bundle, manifest)| items_of(Area::Outputs, *bundle, manifest)));
    items.extend(tracked.iter().flat_map(|(bundle, manifest)| items_of(Area::Tracked, *bundle, manifest)));
    put_all(archives, task, attempt.job, items).await?;
    let files = [(Area::Outputs, &outputs), (Area::Tracked, &tracked)];
    let files = files.into_iter().flat_map(|(area, found)| found.iter().flat_map(move |(_, files)| lines(area, files)));
    let file = record_file(
        (&archives.context.name, &archives.context.cluster.1),
        (attempt, &group, &record),
        (left, finished),
        files.collect(),
    );
    let bytes = serde_json::to_vec_pretty(&file).map_err(|error| NodeError::Invalid(error.to_string()))?;
    let name = format!("{}/{RECORD_FILE}", job_dir(attempt.job));
    archives.objects.put(&task.place, &name, bytes).await?;
    Ok(Ran::Delivered)
}

/// Reads a manifest and makes sure that all its files are on this disk. Missing files are fetched from other nodes.
async fn manifest(archives: &Archives, bundle: Option<BundleRef>) -> Result<Option<(BundleRef, Manifest)>, NodeError> {
    let Some(bundle) = bundle else { return Ok(None) };
    Ok(Some((bundle, archives.replication.fetch_bundle(bundle.manifest).await?)))
}

fn log_item(archives: &Archives, log: Option<&LogRef>) -> Result<Option<Item>, NodeError> {
    let Some(log) = log else { return Ok(None) };
    let content = if log.is_inline() {
        Content::Bytes(archives.context.store.inline(log.content)?.unwrap_or_default())
    } else {
        Content::Blob(log.content)
    };
    Ok(Some(Item { name: LOG_FILE.to_owned(), content }))
}

fn items_of(area: Area, bundle: BundleRef, manifest: &Manifest) -> Vec<Item> {
    let files = manifest.files.iter().filter_map(|file| match file.kind {
        FileKind::File { content, .. } => {
            Some(Item { name: area.name(&file.path, content), content: Content::Blob(content) })
        }
        FileKind::Link(_) | FileKind::EmptyDirectory => None,
    });
    let itself = Item { name: area.manifest_name().to_owned(), content: Content::Blob(bundle.manifest) };
    std::iter::once(itself).chain(files).collect()
}

/// Uploads the files in their order, starting after those that are already uploaded.
async fn put_all(archives: &Archives, task: &UploadTask, job: JobId, items: Vec<Item>) -> Result<(), ArchiveFailure> {
    let dir = job_dir(job);
    let puts = items
        .into_iter()
        .skip(task.done)
        .map(|item| put(archives, &task.place, format!("{dir}/{}", item.name), item.content));
    let mut puts = futures::stream::iter(puts).buffered(FILES_AT_ONCE);
    let mut done = task.done;
    while let Some(()) = puts.try_next().await.inspect_err(|_| archives.uploads.queue.note_done(task, done))? {
        done += 1;
        if done.is_multiple_of(NOTED_EVERY) {
            archives.uploads.queue.note_done(task, done);
        }
    }
    Ok(())
}

async fn put(archives: &Archives, place: &Place, name: String, content: Content) -> Result<(), ArchiveFailure> {
    match content {
        Content::Bytes(bytes) => Ok(archives.objects.put(place, &name, bytes).await?),
        Content::Blob(content) => {
            let file = archives.context.blobs.open_blob_async(content).await.map_err(NodeError::from)?;
            Ok(archives.objects.put_file(place, &name, file).await?)
        }
    }
}

fn lines(area: Area, manifest: &Manifest) -> impl Iterator<Item = FileLine> + '_ {
    manifest.files.iter().map(move |file| {
        let empty = FileLine { path: file.path.clone(), ..FileLine::default() };
        match &file.kind {
            FileKind::File { content, size, executable } => FileLine {
                object: key(&area.name(&file.path, *content)).to_string(),
                blake3: content.to_string(),
                size: *size,
                executable: *executable,
                ..empty
            },
            FileKind::Link(target) => FileLine { link: target.clone(), ..empty },
            FileKind::EmptyDirectory => FileLine { path: format!("{}/", empty.path), ..empty },
        }
    })
}

fn scalar(value: &Scalar) -> serde_json::Value {
    match value {
        // JSON has no NaN and no infinity, so these become `null`.
        Scalar::Number(number) => serde_json::Number::from_f64(number.get()).into(),
        Scalar::Bool(value) => (*value).into(),
        Scalar::Text(text) => text.as_str().into(),
    }
}

fn record_file<'a>(
    (node, cluster): (&str, &'a str),
    (attempt, group, record): (AttemptId, &'a GroupRecord, &'a JobRecord),
    (left, finished): (&'a AttemptRecord, &'a AttemptFinished),
    files: Vec<FileLine>,
) -> RecordFile<'a> {
    let spec = group.submitted.as_ref().map(|submitted| &*submitted.spec);
    let summary = left.tracked.as_ref().map(|tracked| &tracked.summary);
    let json = |text: &str| serde_json::from_str(text).unwrap_or(serde_json::Value::Null);
    let params = summary.iter().flat_map(|summary| &summary.params).map(|(name, text)| (name.as_str(), json(text)));
    let metrics = summary.iter().flat_map(|summary| &summary.metrics);
    // For the only job of a group, tags and notes are stored in the group's record.
    let marks: [&Marks; 2] = [&group.marks, &record.marks];
    let tags =
        marks.into_iter().flat_map(|marks| &marks.tags).filter(|(key, _)| !proto::cluster::edits::is_reserved_tag(key));
    let note = marks.into_iter().filter_map(|marks| marks.note.as_ref()).next_back();
    let exit_code = match finished.ending {
        proto::model::job::Ending::Exited { code } => Some(code),
        _ => None,
    };
    RecordFile {
        v: 1,
        job: attempt.job.to_string(),
        project: spec.map_or("", |spec| &spec.project),
        user: spec.map_or("", |spec| &spec.user),
        name: spec.map_or("", |spec| &spec.name),
        command: spec.map_or(&[], |spec| &spec.command),
        // The state is written in the same way as in the rest of the user interface.
        state: format!("{:?}", record.state()).to_lowercase(),
        exit_code,
        attempt: format!("{}.{}", attempt.epoch, attempt.number),
        node: node.to_owned(),
        cluster,
        submitted_unix_ms: attempt.job.group.unix_ms(),
        started_unix_ms: finished.started_unix_ms,
        ended_unix_ms: finished.ended_unix_ms,
        params_given: spec.map_or(serde_json::Value::Null, |spec| json(&spec.params_json)),
        params: params.collect(),
        metrics: metrics.map(|(name, metric)| (name.as_str(), scalar(&metric.last))).collect(),
        tags: tags.filter_map(|(name, (_, value))| Some((name.as_str(), value.as_deref()?))).collect(),
        note: note.map_or("", |(_, text)| text),
        commit: spec.and_then(|spec| spec.checkout.as_ref()).map_or("", |checkout| &checkout.commit),
        log: finished.log.as_ref().map(|log| log.content.to_string()),
        outputs: finished.outputs.map(|bundle| bundle.manifest.to_string()),
        tracked: left.tracked.as_ref().and_then(|tracked| tracked.files).map(|bundle| bundle.manifest.to_string()),
        files,
    }
}

/// The [`RECORD_FILE`] of a job whose attempt has ended, without a list of files. `names` are those of node and cluster.
pub(crate) fn record_json(names: (&str, &str), job: JobId, group: &GroupRecord, record: &JobRecord) -> Option<Vec<u8>> {
    let (key, attempt) = record.counted()?;
    let file = record_file(names, (key.id(job), group, record), (attempt, attempt.finished.as_deref()?), Vec::new());
    serde_json::to_vec_pretty(&file).ok()
}

#[cfg(test)]
mod tests {
    use proto::ManifestFile;

    use super::*;
    use fixtures::golden::{Sample, check};
    use fixtures::samples;

    fn file(path: &str, kind: FileKind) -> ManifestFile {
        ManifestFile { path: path.to_owned(), kind }
    }

    fn manifest() -> Manifest {
        let content = samples::content(0xce);
        Manifest {
            files: vec![
                file("empty", FileKind::EmptyDirectory),
                file("link", FileKind::Link("model".to_owned())),
                file("model #1", FileKind::File { content, size: 7, executable: true }),
            ],
            removed: Vec::new(),
        }
    }

    #[test]
    fn golden_record_in_an_archive() {
        let command = ["python".to_owned(), "main.py".to_owned()];
        let record = RecordFile {
            v: 1,
            job: samples::attempt().job.to_string(),
            project: "vision",
            user: "ada",
            name: "",
            command: &command,
            state: "completed".to_owned(),
            exit_code: Some(0),
            attempt: "1.1".to_owned(),
            node: "alpha".to_owned(),
            cluster: "lab",
            submitted_unix_ms: 1_700_000_000_000,
            started_unix_ms: 1_700_000_000_100,
            ended_unix_ms: 1_700_000_000_900,
            params_given: serde_json::json!({"rate": 0.1}),
            params: BTreeMap::from([("rate", 0.1.into())]),
            metrics: BTreeMap::from([("loss", scalar(&Scalar::Number(f64::NAN.into()))), ("best", true.into())]),
            tags: BTreeMap::from([("kind", "first")]),
            note: "",
            commit: "",
            log: None,
            outputs: Some(samples::content(0xaa).to_string()),
            tracked: None,
            files: lines(Area::Outputs, &manifest()).collect(),
        };
        let text = serde_json::to_string_pretty(&record).unwrap();
        check("node.ArchiveRecord", &[Sample::text("a job", &record, &text)]);
    }

    #[test]
    fn every_file_has_a_unique_name_that_object_stores_accept() {
        let content = samples::content(0xce);
        assert_eq!(Area::Outputs.name("a/model", content), "artifacts/a/model");
        assert_eq!(Area::Tracked.name("artifacts/report.txt", content), "user_artifacts/report.txt");
        assert_eq!(Area::Tracked.name("series", content), "fnode/series");
        for long in ["x".repeat(250), "dir/".repeat(200) + "x"] {
            assert_eq!(Area::Outputs.name(&long, content), format!("fnode/long-names/{content}"));
        }
        assert_eq!(
            items_of(Area::Outputs, BundleRef { manifest: content, total_bytes: 7, files: 3 }, &manifest()).len(),
            2
        );
    }
}
