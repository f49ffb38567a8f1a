//! Finds the bundles from which files can be dropped. `proto::experiment::dropped` has the records.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::directory::is_metadata_file;
use proto::experiment::dropped::SmallerBundle;
use proto::experiment::used::{UsedFiles, used};
use proto::history::record::GroupRecord;
use proto::model::codec::encode;
use proto::results::content;
use proto::{ContentId, GroupId, JobId, JobRole, Manifest, ManifestFile, Member};

use super::Cleanup;
use crate::error::{NodeError, blocking};
use crate::records::{for_each_group, for_each_job};

/// A smaller file may equal a source file by chance, and frees little.
const COPY_BYTES_MIN: u64 = 100_000;

/// A group whose jobs have all ended, with their records of used files.
struct LaterGroup {
    id: GroupId,
    record: GroupRecord,
    used: BTreeSet<UsedFiles>,
}

impl Cleanup {
    /// The bundle without the files for which `is_dropped` holds, and its list. `None` if it loses nothing.
    ///
    /// # Errors
    /// No reachable node has the list of `original`.
    pub async fn smaller_bundle(
        &self,
        original: ContentId,
        earlier: Option<&SmallerBundle>,
        is_dropped: impl Fn(&ManifestFile) -> bool,
    ) -> Result<Option<(SmallerBundle, Manifest)>, NodeError> {
        let files = self.keeper.replication.fetch_manifest(original).await?;
        let list = (original, self.context.blobs.has(original).unwrap_or_else(|| encode(&files).len() as u64));
        let smaller = SmallerBundle::new(list, &files, earlier, |it| !is_metadata_file(&it.path) && is_dropped(it));
        Ok(smaller.map(|smaller| (smaller.files(&files), smaller)).map(|(rest, smaller)| (smaller, rest)))
    }

    /// Stores both lists of these bundles on this node. Call it before their events are written.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn store_lists(self: &Arc<Self>, all: Vec<(SmallerBundle, Manifest)>) -> Result<(), NodeError> {
        let this = self.clone();
        blocking(move || {
            for (smaller, rest) in all {
                let inline = this.context.store.inline(smaller.original)?;
                for list in inline.iter().map(|bytes| bytes.to_vec()).chain([encode(&rest)]) {
                    this.context.blobs.put_bytes(&list)?;
                }
            }
            Ok(())
        })
        .await
    }

    /// The files that these jobs have written, by content and size. A job of which no list can be reached has none.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub async fn written_by(self: &Arc<Self>, jobs: Vec<JobId>) -> Result<BTreeSet<(ContentId, u64)>, NodeError> {
        let this = self.clone();
        let lists = blocking(move || {
            let mut lists = BTreeSet::new();
            for JobId { group, member } in jobs {
                for_each_job(&this.context.store, group, |id, job| {
                    let outputs = job.attempts.values().filter_map(|it| it.finished.as_ref()?.outputs);
                    let is_meant = [Member::Only, id.member].contains(&member);
                    lists.extend(
                        outputs.filter(|it| is_meant && it.total_bytes >= COPY_BYTES_MIN).map(|it| it.manifest),
                    );
                })?;
            }
            Ok(lists)
        });
        let mut written = BTreeSet::new();
        for list in lists.await? {
            match self.keeper.replication.fetch_manifest(list).await {
                Ok(files) => written.extend(files.contents()),
                Err(error) => tracing::debug!(%error, "cannot look for copies of the outputs of a job"),
            }
        }
        Ok(written)
    }

    /// A fetched result travels with each later submission from its directory. These are the bundles of the groups
    /// after `writers` without the `written` files that none of their jobs has used.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub async fn without_unused_copies(
        self: &Arc<Self>,
        writers: &[JobId],
        mut written: BTreeSet<(ContentId, u64)>,
    ) -> Result<Vec<(GroupId, (SmallerBundle, Manifest))>, NodeError> {
        written.retain(|(_, size)| *size >= COPY_BYTES_MIN);
        let Some(bytes_min) = written.iter().map(|(_, size)| *size).min() else { return Ok(Vec::new()) };
        let (this, writers) = (self.clone(), BTreeSet::from_iter(writers.iter().map(|job| job.group)));
        let later = blocking(move || this.later_groups(&writers, bytes_min)).await?;
        let (written, mut all) = (BTreeSet::from_iter(written.into_iter().map(|(id, _)| id)), Vec::new());
        for LaterGroup { id, record, used: records } in later {
            let Some(original) = record.submitted.as_ref().and_then(|it| it.spec.bundle) else { continue };
            let Ok(files) = self.keeper.replication.fetch_manifest(original.manifest).await else { continue };
            let needed = BTreeSet::from_iter(records.iter().flat_map(|it| used(&files, Some(it))).filter_map(content));
            let is_unused =
                |it: &ManifestFile| content(it).is_some_and(|it| written.contains(&it) && !needed.contains(&it));
            let smaller = self.smaller_bundle(original.manifest, record.smaller_code().as_ref(), is_unused).await?;
            all.extend(smaller.map(|smaller| (id, smaller)));
        }
        Ok(all)
    }

    /// The ended jobs, arrays and sweeps in the projects of `writers` whose bundles may have such a file. Blocks.
    fn later_groups(&self, writers: &BTreeSet<GroupId>, bytes_min: u64) -> Result<Vec<LaterGroup>, NodeError> {
        let (store, mut projects, mut later) = (&self.context.store, BTreeSet::new(), Vec::new());
        for &writer in writers {
            projects.extend(self.context.group(writer)?.and_then(|it| it.project().map(str::to_owned)));
        }
        for_each_group(store, false, |id, record| {
            let Some(spec) = record.submitted.as_ref().map(|it| &it.spec) else { return Ok(()) };
            // The retry of a pipeline sends its stored request again.
            let may_have_one = matches!(spec.role, JobRole::Plain | JobRole::Sweep { .. })
                && record.stored_code().is_some_and(|code| code.total_bytes >= bytes_min)
                && record.project().is_some_and(|project| projects.contains(project));
            if !may_have_one || !record.is_finished() || record.marks.deleted || writers.contains(&id) {
                return Ok(());
            }
            let mut used = Vec::new();
            for_each_job(store, id, |_, job| {
                used.push(UsedFiles::of(job).filter(|_| job.state() == proto::JobState::Completed))
            })?;
            let used = used.into_iter().collect::<Option<BTreeSet<_>>>().filter(|used| !used.is_empty());
            later.extend(used.map(|used| LaterGroup { id, record: record.clone(), used }));
            Ok(())
        })?;
        Ok(later)
    }
}
