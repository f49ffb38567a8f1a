//! Reads the one list of the files of a job. `proto::results` has its rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use blobs::FetchProgress;
use daemon::jobs::results::{reported, written};
use daemon::{NodeError, NodeHandle};
use proto::directory::WRITTEN_FILE;
use proto::directory::private::{PRIVATE_FILE, PrivateFiles};
use proto::experiment::used::{UsedFiles, used};
use proto::history::record::{GroupRecord, JobRecord};
use proto::model::blob::FileKind;
use proto::model::job::BundleRef;
use proto::results::FileList;
use proto::{ContentId, GroupSpec, JobId, Manifest};

use crate::auth::rights::{self, private};
use crate::error::ApiError;

/// Where the files of a job are stored. Its lists lack the private files of other users than the caller.
pub struct StoredFiles {
    pub(crate) job: JobId,
    submitted: Option<BundleRef>,
    outputs: Option<BundleRef>,
    record: Box<JobRecord>,
    spec: Arc<GroupSpec>,
}

impl StoredFiles {
    pub async fn of(
        node: &NodeHandle,
        job: JobId,
        group: &GroupRecord,
        record: Option<JobRecord>,
    ) -> Result<Self, ApiError> {
        let outputs = super::results(node, group, record.as_ref()).await?;
        let spec = group.submitted.as_ref().ok_or_else(|| super::no_job(&job.to_string()))?.spec.clone();
        Ok(Self { job, submitted: spec.bundle, outputs, record: Box::new(record.unwrap_or_default()), spec })
    }

    /// Whether the outputs may have unchanged submitted files, as a part of a checkpoint. Those that the job has reused
    /// are not its files.
    fn has_saves(&self) -> bool {
        self.spec.options.checkpoint.is_some() && proto::reuse::origin(&self.record).is_none()
    }

    /// A list that may lack the submitted files, which can be many.
    pub(crate) async fn own_list(&self, node: &NodeHandle) -> Result<FileList, NodeError> {
        self.list_with(node, self.submitted_if(node, self.has_saves()).await).await
    }

    /// If no node has the list, the job is restored from its archive.
    pub async fn list(&self, node: &NodeHandle) -> Result<FileList, NodeError> {
        let submitted = self.manifest(node, self.submitted).await?;
        self.list_with(node, private::submitted(node, &self.spec.user, submitted).await?).await
    }

    /// The list from which a version is made, which all readers of a project get. It has a private file of the caller only
    /// if `path` names that file, or a directory of which all is private.
    pub async fn list_to_publish(&self, node: &NodeHandle, path: &str) -> Result<FileList, NodeError> {
        let (list, submitted) = (self.list(node).await?, self.manifest(node, self.submitted).await?);
        let given = private::of_directory(node, &submitted).await?;
        let (left, _) = private::of_outputs(node, &self.spec, &self.manifest(node, self.outputs).await?).await?;
        Ok(if given.contains(path) || left.contains(path) { list } else { list.without(&given, &left) })
    }

    /// Like [`Self::list`], for new work of `user` that runs the code of this job. Also returns which of the files stay
    /// private. Fails if the work would lack a file.
    pub async fn list_to_run(&self, node: &NodeHandle, user: &str) -> Result<(FileList, PrivateFiles), ApiError> {
        private::require_files_of(node, &self.spec, user).await?;
        let (submitted, outputs) =
            (self.manifest(node, self.submitted).await?, self.manifest(node, self.outputs).await?);
        let mut kept = private::of_directory(node, &submitted).await?;
        let (left, owner) = private::of_outputs(node, &self.spec, &outputs).await?;
        if self.spec.external_process.is_some() && owner != user && !left.is_empty() {
            return Err(private::refusal());
        }
        let listed = written::listed(node.replication(), node.blobs(), &outputs).await?;
        let outputs = if owner == user { outputs } else { left.hide(outputs) };
        kept.paths.extend(left.paths);
        Ok((self.join(submitted, outputs, listed, self.artifacts(node).await), kept))
    }

    async fn list_with(&self, node: &NodeHandle, submitted: Manifest) -> Result<FileList, NodeError> {
        let outputs = self.manifest(node, self.outputs).await?;
        let listed = written::listed(node.replication(), node.blobs(), &outputs).await?;
        let outputs = private::outputs(node, &self.spec, outputs).await?;
        Ok(self.join(submitted, outputs, listed, self.artifacts(node).await))
    }

    async fn artifacts(&self, node: &NodeHandle) -> Vec<(String, ContentId, u64)> {
        // They may be on other nodes than the outputs, which are still useful.
        node.jobs().artifacts(&self.record).await.unwrap_or_else(|error| {
            rights::tell_caller(format!("artifacts of job {} may be missing: {error}", self.job));
            Vec::new()
        })
    }

    /// `listed` is the result of [`written::listed`].
    fn join(
        &self,
        submitted: Manifest,
        outputs: Manifest,
        listed: Option<BTreeSet<String>>,
        artifacts: Vec<(String, ContentId, u64)>,
    ) -> FileList {
        if self.spec.external_process.is_some() {
            let (found, written) = written::of_script(outputs, listed.as_ref());
            return FileList::new(found, written, artifacts, |_| false);
        }
        let (listed, has_saves) = (listed.unwrap_or_default(), self.has_saves());
        FileList::new(submitted, outputs, artifacts, |path| {
            has_saves && self.spec.options.is_saved(path) && !listed.contains(path)
        })
    }

    /// The list for a search through many jobs, which must not restore archives. Submitted files are left out unless
    /// they are wanted and still stored.
    pub async fn list_in_cluster(&self, node: &NodeHandle, with_submitted: bool) -> Result<FileList, NodeError> {
        let outputs = match self.outputs {
            Some(outputs) => node.replication().fetch_manifest(outputs.manifest).await?,
            None => Manifest::default(),
        };
        let listed = written::listed(node.replication(), node.blobs(), &outputs).await?;
        let outputs = private::outputs(node, &self.spec, outputs).await?;
        let submitted = self.submitted_if(node, with_submitted).await;
        Ok(self.join(submitted, outputs, listed, node.jobs().artifacts(&self.record).await?))
    }

    /// Empty if they are not wanted, or gone. The results of a job may be kept for longer.
    async fn submitted_if(&self, node: &NodeHandle, is_wanted: bool) -> Manifest {
        let Some(bundle) = self.submitted.filter(|_| is_wanted) else { return Manifest::default() };
        let read = async {
            private::submitted(node, &self.spec.user, node.replication().fetch_manifest(bundle.manifest).await?).await
        };
        read.await.unwrap_or_else(|error| {
            tracing::debug!(job = %self.job, %error, "cannot list the submitted files");
            Manifest::default()
        })
    }

    /// Fetches these blobs to this node. If no node has them, the job is restored from its archive.
    pub async fn fetch(
        &self,
        node: &NodeHandle,
        contents: &[(ContentId, u64)],
        progress: impl Fn(FetchProgress) + Send + Sync,
    ) -> Result<(), NodeError> {
        let mut fetched = node.replication().fetch_blobs(contents, &progress).await;
        if let (Err(NodeError::Unreachable(_)), Some(outputs)) = (&fetched, self.outputs) {
            node.archives().fetch_job_bundle(self.job, outputs, &progress).await?;
            fetched = node.replication().fetch_blobs(contents, &progress).await;
        }
        fetched
    }

    async fn manifest(&self, node: &NodeHandle, bundle: Option<BundleRef>) -> Result<Manifest, NodeError> {
        let Some(bundle) = bundle else { return Ok(Manifest::default()) };
        let read = async {
            let files = node.replication().fetch_manifest(bundle.manifest).await?;
            let lists = [PRIVATE_FILE, WRITTEN_FILE].into_iter().filter(|_| Some(bundle) == self.outputs);
            let list =
                Manifest { files: lists.filter_map(|path| files.get(path).cloned()).collect(), removed: Vec::new() };
            if !list.files.is_empty() {
                node.replication().fetch_blobs(&Vec::from_iter(list.contents()), |_| {}).await?;
            }
            Ok(files)
        };
        match read.await {
            Err(NodeError::Unreachable(_)) => node.archives().fetch_job_bundle(self.job, bundle, |_| {}).await,
            manifest => manifest,
        }
    }
}

/// The submitted paths that a job, or the one that it has reused, has read. `None` if all of them count.
pub(crate) async fn used_by(node: &NodeHandle, id: JobId) -> Result<Option<BTreeSet<String>>, NodeError> {
    let id = node.job(id)?.as_ref().and_then(proto::reuse::origin).map_or(id, |(origin, _)| origin);
    let Some(bundle) = node.group(id.group)?.and_then(|group| group.submitted?.spec.bundle) else { return Ok(None) };
    let Some(record) = node.job(id)?.as_ref().and_then(UsedFiles::of) else { return Ok(None) };
    match node.replication().fetch_manifest(bundle.manifest).await {
        Ok(files) => Ok(Some(used(&files, Some(&record)).into_iter().map(|file| file.path.clone()).collect())),
        Err(NodeError::Unreachable(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The artifacts that a running job has saved so far. Its other files are useful without them.
pub(crate) async fn current_artifacts(
    node: &NodeHandle,
    job: JobId,
    record: JobRecord,
) -> Vec<(String, ContentId, u64)> {
    let read = async { node.jobs().artifacts(&reported::with_current(node.jobs(), job, record, true).await?).await };
    read.await.unwrap_or_else(|error| {
        rights::tell_caller(format!("artifacts of job {job} may be missing: {error}"));
        Vec::new()
    })
}

/// Gives the artifacts of a running job their paths. `written` has no hashes, so a file with the path and the size of an
/// artifact counts as that artifact.
pub(crate) fn place_artifacts(artifacts: Vec<(String, ContentId, u64)>, mut written: Manifest) -> Manifest {
    for (path, id, len) in &artifacts {
        if let Ok(at) = written.files.binary_search_by(|file| file.path.cmp(path))
            && let FileKind::File { content, size, .. } = &mut written.files[at].kind
            && size == len
        {
            *content = *id;
        }
    }
    FileList::new(Manifest::default(), written, artifacts, |_| false).artifacts().clone()
}
