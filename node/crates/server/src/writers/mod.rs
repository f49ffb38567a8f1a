//! Finds the jobs that wrote files, by the hashes of these files. `index.rs` and `file.rs` name the jobs that may have,
//! and their own lists of files decide. Jobs that the caller cannot read are never found.

mod file;
mod index;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use daemon::NodeError;
use proto::results::{FileList, FileRole, content, is_same_file};
use proto::{ContentId, JobId, Manifest, ManifestFile};

use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::error::ApiError;
use crate::lookup::files::StoredFiles;
pub(crate) use index::{IndexCoverage, WriterIndex};

/// Maximum time for which a request with another purpose waits for the index.
const SHORT_WAIT: Duration = Duration::from_secs(2);
/// Maximum number of jobs whose lists one search reads.
const LISTS_MAX: usize = 300;

/// A file whose writer is searched.
pub(crate) struct SoughtFile {
    pub(crate) content: ContentId,
    /// `None` if a small file may have had any name.
    pub(crate) path: Option<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct FoundWriter {
    pub(crate) job: JobId,
    /// In the list of that job.
    pub(crate) path: String,
    pub(crate) role: FileRole,
}

impl SoughtFile {
    /// `None` for a link or a directory.
    pub(crate) fn of(file: &ManifestFile) -> Option<Self> {
        Some(Self { content: content(file)?, path: Some(file.path.clone()) })
    }
}

impl WriterIndex {
    /// Like [`Self::update`], for a request that is useful without the newest jobs, for example on a full disk.
    pub(crate) async fn update_briefly(&self, retry: bool) -> IndexCoverage {
        self.update(SHORT_WAIT, retry).await.unwrap_or_else(|ApiError(error)| {
            rights::tell_caller(format!("the jobs that wrote files may not be found: {}", error.message));
            IndexCoverage::Incomplete
        })
    }

    /// For each file, the first `max` jobs that wrote it.
    pub(crate) async fn writers(&self, files: &[SoughtFile], max: usize) -> Result<Vec<Vec<FoundWriter>>, ApiError> {
        let mut found = vec![Vec::new(); files.len()];
        let mut by_hash: BTreeMap<file::ShortHash, Vec<usize>> = BTreeMap::new();
        for (at, sought) in files.iter().enumerate() {
            by_hash.entry(file::short(sought.content)).or_default().push(at);
        }
        if by_hash.is_empty() {
            return Ok(found);
        }
        let candidates = Vec::from_iter(self.candidates(by_hash.keys().copied().collect()).await?);
        let by_job: Vec<_> = candidates.chunk_by(|one, other| one.0 == other.0).collect();
        let mut lists = 0;
        for of_job in by_job {
            let job = of_job[0].0;
            let mut open: Vec<usize> = of_job.iter().flat_map(|(_, hash)| &by_hash[hash]).copied().collect();
            open.retain(|&at| found[at].len() < max);
            if open.is_empty() || lists == LISTS_MAX {
                continue;
            }
            let Some(list) = self.readable_list(job).await? else { continue };
            lists += 1;
            let originals: BTreeSet<_> = list.originals().map(|(path, content, size)| (content, size, path)).collect();
            for at in open {
                let SoughtFile { content, path: name } = &files[at];
                let equal = originals.range((*content, 0, "")..).take_while(|(other, ..)| other == content);
                let mut same =
                    equal.filter(|(_, size, path)| is_same_file(*size, path, name.as_deref().unwrap_or(path)));
                let writer =
                    same.next().map(|&(.., path)| FoundWriter { job, path: path.into(), role: list.role(path) });
                found[at].extend(writer);
            }
        }
        Ok(found)
    }

    /// The job that made these files: it wrote the largest, and had all others too.
    pub(crate) async fn maker(&self, files: &Manifest) -> Result<Option<JobId>, ApiError> {
        let largest = files.contents().max_by_key(|&(_, size)| size).map(|(content, _)| content);
        let sought = Vec::from_iter(files.files.iter().find(|file| content(file) == largest).and_then(SoughtFile::of));
        self.update_briefly(true).await;
        for writer in self.writers(&sought, LISTS_MAX / 10).await?.concat() {
            let all = self.readable_list(writer.job).await?.unwrap_or_default().all();
            let had: BTreeSet<ContentId> = all.contents().map(|(content, _)| content).collect();
            if files.contents().all(|(content, size)| size == 0 || had.contains(&content)) {
                return Ok(Some(writer.job));
            }
        }
        Ok(None)
    }

    /// `None` if the job was deleted, the caller cannot read it, or no reachable node has its list.
    async fn readable_list(&self, id: JobId) -> Result<Option<FileList>, ApiError> {
        let node = self.node.clone();
        let records = blocking(move || Ok::<_, NodeError>(node.group(id.group)?.zip(node.job(id)?))).await?;
        let Some((mut group, record)) = records else { return Ok(None) };
        if group.marks.deleted || record.marks.deleted || !rights::visible().allows_group(&group) {
            return Ok(None);
        }
        rights::foreign::hide_bundle(&mut group);
        let stored = StoredFiles::of(&self.node, id, &group, Some(record)).await?;
        let list = stored.list_in_cluster(&self.node, true).await;
        Ok(list.inspect_err(|error| rights::tell_caller(format!("job {id} was not searched: {error}"))).ok())
    }
}
