//! Restores files from an archive if no node has them any more. All files are verified: the cluster's log contains the
//! hashes of the manifests, and these contain the hashes of the files.

use std::collections::BTreeSet;
use std::time::Duration;

use proto::directory::private::{PRIVATE_FILE, PrivateFiles};
use proto::history::record::JobRecord;
use proto::model::codec;
use proto::model::job::BundleRef;
use proto::{ContentId, JobId, Manifest};

use super::jobs::{Area, LOG_FILE, job_dir, place_of};
use super::{Archived, Archives};
use crate::error::{NodeError, blocking};
use crate::peer_requests::PeerCall;
use blobs::FetchProgress;
use objects::{StorageError, Why};
use proto::model::place::Place;

/// Maximum size of a manifest. It is the maximum size of an encoded value.
const MANIFEST_MAX: u64 = codec::BODY_MAX as u64 + 64;
/// Maximum time to wait for a node or an object store that is asked whether a job is archived.
const STATUS_MAX: Duration = Duration::from_secs(2);

impl Archives {
    /// Like [`crate::Replication::fetch_bundle_with_progress`], but for a bundle of `job`. If no node has it, it
    /// is restored from the job's archive.
    ///
    /// # Errors
    /// [`NodeError::Unreachable`], [`NodeError::Archive`].
    pub async fn fetch_job_bundle(
        &self,
        job: JobId,
        bundle: BundleRef,
        progress: impl Fn(FetchProgress) + Send + Sync,
    ) -> Result<Manifest, NodeError> {
        match self.replication.fetch_bundle_with_progress(bundle.manifest, &progress).await {
            Err(NodeError::Unreachable(what)) => {
                let area = self.area_of(job, bundle)?;
                let (Some(area), Some(place)) = (area, self.archive_of(job)?) else {
                    return Err(NodeError::Unreachable(what));
                };
                recall(self, &place, job, (area, bundle), progress).await
            }
            fetched => fetched,
        }
    }

    /// The place where the files of `job` are archived, as far as this node knows.
    fn archive_of(&self, job: JobId) -> Result<Option<Place>, NodeError> {
        let group = self.context.group(job.group)?;
        Ok(group.and_then(|group| place_of(&group, self.archive.as_ref())))
    }

    /// Finds out which bundle of `job` this is. `None` if it is none of its bundles.
    fn area_of(&self, job: JobId, bundle: BundleRef) -> Result<Option<Area>, NodeError> {
        let Some(record) = self.context.job(job)? else { return Ok(None) };
        let Some((_, attempt)) = record.counted() else { return Ok(None) };
        let outputs = attempt.finished.as_ref().and_then(|finished| finished.outputs);
        let tracked = attempt.tracked.as_ref().and_then(|tracked| tracked.files);
        let areas = [(outputs, Area::Outputs), (tracked, Area::Tracked)];
        Ok(areas.into_iter().find(|(known, _)| *known == Some(bundle)).map(|(_, area)| area))
    }

    /// Restores a large log of a job from its archive.
    ///
    /// # Errors
    /// [`NodeError::Unreachable`], [`NodeError::Archive`].
    pub(crate) async fn restore_log(&self, job: JobId, content: ContentId, size: u64) -> Result<(), NodeError> {
        let Some(place) = self.archive_of(job)? else {
            return Err(NodeError::Unreachable(format!("the log of job {job}")));
        };
        let name = format!("{}/{LOG_FILE}", job_dir(job));
        restore_file(self, &place, &name, (content, size)).await
    }

    /// Whether the files of a job are in an archive. Asks the node that ran the job, or else the archive itself.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub async fn archived(&self, job: JobId, record: &JobRecord) -> Result<Archived, NodeError> {
        let Some((_, worker)) = record.outcome.as_ref().and_then(|outcome| outcome.attempt) else {
            return Ok(Archived::No);
        };
        if worker != self.context.me
            && self.context.event_loop.providers().await?.contains(&worker)
            && let Ok(archived) = PeerCall::archived(job).within(STATUS_MAX * 2).send(&self.context, worker).await
        {
            return Ok(archived);
        }
        Ok(archived_here(self, self.archive_of(job)?, job).await)
    }
}

/// Whether the files of a job are in an archive, according to this node's upload queue and the archive.
pub(crate) async fn archived_here(archives: &Archives, place: Option<Place>, job: JobId) -> Archived {
    if let Some(queued) = archives.uploads.queued_upload(job) {
        return queued;
    }
    let Some(place) = place else { return Archived::No };
    let name = format!("{}/{}", job_dir(job), super::jobs::RECORD_FILE);
    let head = tokio::time::timeout(STATUS_MAX, archives.objects.head(&place, &name)).await;
    let place = place.to_string();
    match head {
        Ok(Ok(Some((unix_ms, _)))) => Archived::Done { place, unix_ms },
        Ok(Ok(None)) => Archived::No,
        Ok(Err(cause)) => Archived::Unknown { why: cause.to_string(), place },
        Err(_) => {
            Archived::Unknown { why: format!("{place} did not respond within {} s", STATUS_MAX.as_secs()), place }
        }
    }
}

/// Handles the request of a peer.
pub(crate) async fn answer(archives: &Archives, job: JobId) -> Archived {
    archived_here(archives, archives.archive_of(job).ok().flatten(), job).await
}

async fn recall(
    archives: &Archives,
    place: &Place,
    job: JobId,
    (area, bundle): (Area, BundleRef),
    progress: impl Fn(FetchProgress) + Send + Sync,
) -> Result<Manifest, NodeError> {
    let dir = job_dir(job);
    let name = format!("{dir}/{}", area.manifest_name());
    let objects = &archives.objects;
    let bytes = objects.get(place, &name, MANIFEST_MAX).await.map_err(|cause| refused(job, cause))?;
    let altered = |name: &str| refused(job, StorageError { place: place.clone(), why: Why::Altered(name.to_owned()) });
    if ContentId::of(&bytes) != bundle.manifest {
        return Err(altered(&name));
    }
    let mut manifest: Manifest = codec::decode(&bytes).map_err(|_| altered(&name))?;
    manifest.check().map_err(|_| altered(&name))?;
    let blobs = archives.context.blobs.clone();
    blocking(move || Ok(blobs.put_bytes(&bytes)?)).await?;
    let mut done = FetchProgress { bytes_total: manifest.total_bytes(), ..FetchProgress::default() };
    // An archive has the list of the private files, and not the files.
    let mut private = PrivateFiles::default();
    let (list, others): (Vec<_>, Vec<_>) = manifest.files.iter().partition(|file| file.path == PRIVATE_FILE);
    let mut lost = BTreeSet::new();
    for file in list.into_iter().chain(others) {
        let proto::model::blob::FileKind::File { content, size, .. } = file.kind else { continue };
        if private.contains(&file.path) {
            lost.extend(archives.context.blobs.has(content).is_none().then(|| file.path.clone()));
        } else if archives.context.blobs.has(content) != Some(size) {
            let name = format!("{dir}/{}", area.name(&file.path, content));
            restore_file(archives, place, &name, (content, size)).await.map_err(|error| of_job(job, error))?;
        }
        if file.path == PRIVATE_FILE {
            private = archives.context.blobs.listed_private_files(&manifest)?.unwrap_or_default();
        }
        done.bytes_done += size;
        progress(done);
    }
    manifest.files.retain(|file| !lost.contains(&file.path));
    Ok(manifest)
}

fn refused(job: JobId, cause: StorageError) -> NodeError {
    NodeError::Archive { what: format!("the files of job {job}"), cause: Box::new(cause) }
}

fn of_job(job: JobId, error: NodeError) -> NodeError {
    match error {
        NodeError::Archive { cause, .. } => refused(job, *cause),
        error => error,
    }
}

/// Downloads one object into the blob store and verifies its hash.
pub(crate) async fn restore_file(
    archives: &Archives,
    place: &Place,
    name: &str,
    (content, size): (ContentId, u64),
) -> Result<(), NodeError> {
    let (file, blobs) = (download(archives, place, name, (content, size)).await?, archives.context.blobs.clone());
    if blocking(move || Ok(blobs.take_file(&file)?.0)).await? == content {
        return Ok(());
    }
    // The download was verified, so the disk has changed the bytes.
    Err(refused_file(name, StorageError { place: place.clone(), why: Why::Altered(name.to_owned()) }))
}

/// Downloads one object into a temporary file and verifies its hash. The file is removed when the returned path is
/// dropped.
pub(crate) async fn download(
    archives: &Archives,
    place: &Place,
    name: &str,
    wanted: (ContentId, u64),
) -> Result<tempfile::TempPath, NodeError> {
    let file = tempfile::Builder::new().tempfile_in(&archives.scratch);
    let file =
        file.map_err(|source| refused_file(name, StorageError { place: place.clone(), why: Why::Disk(source) }))?;
    let path = file.into_temp_path();
    let got = archives.objects.get_file(place, name, wanted, &path).await;
    got.map(|()| path).map_err(|cause| refused_file(name, cause))
}

pub(super) fn refused_file(name: &str, cause: StorageError) -> NodeError {
    NodeError::Archive { what: name.to_owned(), cause: Box::new(cause) }
}
