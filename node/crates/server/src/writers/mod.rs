//! Finds the jobs that wrote files, by the hashes of these files. `index.rs` and `file.rs` name the jobs that may have,
//! and their own lists of files decide. Jobs that the caller cannot read are never found. Equal bytes in another project
//! are a coincidence, such as the same download, so a search stays in its project.

mod file;
mod index;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use api::error::ErrorBody;
use api::job::origin::WritersRequest;
use daemon::NodeError;
use proto::model::blob::FileKind;
use proto::results::{FileList, FileRole, content, is_same_file};
use proto::scope::SHELF;
use proto::sweep::Definition;
use proto::sweep::history::best_trial;
use proto::{ContentId, GroupId, GroupSpec, JobId, Manifest, ManifestFile, Member};

use crate::auth::blocking::blocking;
use crate::auth::rights;
use crate::error::ApiError;
use crate::lookup::files::StoredFiles;
pub(crate) use index::{IndexCoverage, WriterIndex};

/// Maximum time for which a request with another purpose waits for the index.
const SHORT_WAIT: Duration = Duration::from_secs(2);
/// Maximum number of jobs whose lists one search reads.
const LISTS_MAX: usize = 300;
/// Maximum number of writers of one file that a search looks at.
pub(crate) const WRITERS_MAX: usize = 5;

/// A file whose writer is searched.
pub(crate) struct SoughtFile {
    pub(crate) content: ContentId,
    /// `None` if a small file may have had any name.
    pub(crate) path: Option<String>,
}

/// Which of several jobs with an equal file is meant, in the order of these fields. Otherwise it is the oldest.
#[derive(Clone, Default)]
pub(crate) struct WriterPreference {
    /// The end of its id.
    pub(crate) job: String,
    /// The job that got the file, and that it must therefore precede.
    pub(crate) before: Option<GroupId>,
    /// Other projects are not searched, apart from the shelf and from `job`. Empty: all are.
    pub(crate) project: String,
    pub(crate) user: String,
}

#[derive(Clone, Debug)]
pub(crate) struct FoundWriter {
    pub(crate) job: JobId,
    /// In the list of that job.
    pub(crate) path: String,
    pub(crate) role: FileRole,
    pub(crate) was_submitted: bool,
    /// Whether it got the content under another path.
    pub(crate) is_copy: bool,
    /// A script that was started by hand counts as the writer of whatever has changed while it ran, also of an edit.
    pub(crate) is_by_hand: bool,
}

/// The steps that a step needs directly.
pub(crate) fn needs_of(spec: &GroupSpec) -> Vec<JobId> {
    api::submit::Choices::of(&spec.env).needs.iter().filter_map(|id| id.parse().ok()).collect()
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

    /// For each file, at most `max` jobs that wrote it. Jobs that got it under another name may have only copied it, so
    /// they come last, and never alone.
    pub(crate) async fn writers(
        &self,
        files: &[SoughtFile],
        max: usize,
        preferred: &WriterPreference,
    ) -> Result<Vec<Vec<FoundWriter>>, ApiError> {
        let mut found = vec![Vec::new(); files.len()];
        let mut by_hash: BTreeMap<file::ShortHash, Vec<usize>> = BTreeMap::new();
        for (at, sought) in files.iter().enumerate() {
            by_hash.entry(file::short(sought.content)).or_default().push(at);
        }
        if by_hash.is_empty() {
            return Ok(found);
        }
        let candidates = Vec::from_iter(self.candidates(by_hash.keys().copied().collect()).await?);
        let mut by_job: Vec<_> = candidates.chunk_by(|one, other| one.0 == other.0).collect();
        let ranks = self.ranks(&candidates, preferred.clone()).await?;
        by_job.sort_by_key(|of_job| std::cmp::Reverse(ranks.get(&of_job[0].0).copied().unwrap_or_default()));
        let mut lists = 0;
        let mut copiers = vec![Vec::new(); files.len()];
        for of_job in by_job {
            let job = of_job[0].0;
            let mut open: Vec<usize> = of_job.iter().flat_map(|(_, hash)| &by_hash[hash]).copied().collect();
            open.retain(|&at| found[at].len() < max);
            if open.is_empty() || lists == LISTS_MAX || !self.is_searched(job, preferred)? {
                continue;
            }
            let Some(list) = self.readable_list(job).await? else { continue };
            lists += 1;
            let submitted = self.node.group(job.group)?.and_then(|group| group.submitted);
            let is_by_hand = submitted.is_some_and(|it| it.spec.external_process.is_some());
            let originals: BTreeSet<&str> = list.originals().map(|(path, ..)| path).collect();
            let own = list.own();
            let sized = own.files.iter().filter_map(|file| match file.kind {
                FileKind::File { content, size, .. } => {
                    Some((content, !originals.contains(&*file.path), size, &*file.path))
                }
                _ => None,
            });
            let sized: BTreeSet<_> = sized.collect();
            for at in open {
                let SoughtFile { content, path: name } = &files[at];
                let mut equal = sized.range((*content, false, 0, "")..).take_while(|(other, ..)| other == content);
                let same = equal.find(|(.., size, path)| is_same_file(*size, path, name.as_deref().unwrap_or(path)));
                let Some(&(_, is_copy, _, path)) = same else { continue };
                let was_submitted =
                    is_copy || list.submitted().get(path).and_then(proto::results::content) == Some(*content);
                let writer =
                    FoundWriter { job, path: path.into(), role: list.role(path), was_submitted, is_copy, is_by_hand };
                if is_copy { &mut copiers[at] } else { &mut found[at] }.push(writer);
            }
        }
        for (found, copiers) in found.iter_mut().zip(copiers).filter(|(found, _)| !found.is_empty()) {
            found.extend(copiers);
            found.truncate(max);
        }
        Ok(found)
    }

    /// For each path, a job that a node has started and that has made this content, if possible at that path.
    pub(crate) async fn originals(&self, request: WritersRequest) -> Result<BTreeMap<String, String>, ApiError> {
        let mut sought = Vec::new();
        for (path, text) in &request.files {
            let invalid =
                |_| ErrorBody::bad_input(format!("{text:?} is not a content id"), "give 64 lowercase hex digits");
            sought.push(SoughtFile { content: text.parse().map_err(invalid)?, path: Some(path.clone()) });
        }
        self.update_briefly(false).await;
        let preferred = WriterPreference { project: request.project, ..WriterPreference::default() };
        let found = self.writers(&sought, WRITERS_MAX, &preferred).await?;
        let mut jobs = BTreeMap::new();
        for (path, writers) in request.files.into_keys().zip(found) {
            let made = writers.iter().filter(|writer| !writer.was_submitted && !writer.is_by_hand);
            if let Some(writer) = made.min_by_key(|writer| writer.path != path) {
                jobs.insert(path, writer.job.to_string());
            }
        }
        Ok(jobs)
    }

    /// Which preferences the jobs meet that share a file with another one. Only the newest are read.
    async fn ranks(
        &self,
        candidates: &[(JobId, file::ShortHash)],
        preferred: WriterPreference,
    ) -> Result<BTreeMap<JobId, [bool; 4]>, ApiError> {
        let mut counts = BTreeMap::<file::ShortHash, usize>::new();
        candidates.iter().for_each(|(_, hash)| *counts.entry(*hash).or_default() += 1);
        let is_earlier = |job: &JobId| preferred.before.is_none_or(|before| job.group < before);
        let shared = candidates.iter().filter(|(_, hash)| counts[hash] > 1).map(|(job, _)| *job);
        let rivals: BTreeSet<JobId> = shared.filter(is_earlier).collect();
        let node = self.node.clone();
        blocking(move || {
            let mut ranks = BTreeMap::new();
            for (at, job) in rivals.into_iter().rev().enumerate() {
                let is_named = !preferred.job.is_empty() && job.to_string().ends_with(&preferred.job);
                let group = if at < LISTS_MAX { node.group(job.group)? } else { None };
                let spec = group.and_then(|it| it.submitted).map(|it| it.spec);
                let is_of_project = spec.as_ref().is_some_and(|it| it.project == preferred.project);
                // A launcher that was started by hand fetches the results of its jobs.
                let is_of_node = spec.as_ref().is_some_and(|it| it.external_process.is_none());
                let is_of_user = !preferred.user.is_empty() && spec.is_some_and(|it| it.user == preferred.user);
                ranks.insert(job, [is_named, is_of_project, is_of_user, is_of_node]);
            }
            Ok::<_, NodeError>(ranks)
        })
        .await
    }

    /// The job that made these files: it wrote the largest, and had all others too. If several did, the caller is told.
    pub(crate) async fn maker(
        &self,
        files: &Manifest,
        preferred: &WriterPreference,
    ) -> Result<Option<JobId>, ApiError> {
        let largest = files.contents().max_by_key(|&(_, size)| size).map(|(content, _)| content);
        let sought = Vec::from_iter(files.files.iter().find(|file| content(file) == largest).and_then(SoughtFile::of));
        self.update_briefly(true).await;
        let mut found: Option<JobId> = None;
        for writer in self.writers(&sought, LISTS_MAX / 10, preferred).await?.concat() {
            let all = self.readable_list(writer.job).await?.unwrap_or_default().all();
            let had: BTreeSet<ContentId> = all.contents().map(|(content, _)| content).collect();
            if files.contents().all(|(content, size)| size == 0 || had.contains(&content)) {
                if let Some(first) = found {
                    let cause = format!("jobs {first} and {} have both written these files", writer.job);
                    rights::tell_caller(format!(
                        "{cause}, and the first counts as their maker; choose with --from-job"
                    ));
                    break;
                }
                found = Some(writer.job);
            }
        }
        Ok(found)
    }

    /// The job of the same project from which a job with this `spec` got the largest of these files, as an input, from an
    /// earlier step, or among its submitted files. `None` if the job has written that file itself.
    pub(crate) async fn source_of(&self, spec: &GroupSpec, files: &Manifest) -> Result<Option<JobId>, ApiError> {
        let Some((largest, 1..)) = files.contents().max_by_key(|&(_, size)| size) else { return Ok(None) };
        let is_among = |files: &Manifest| files.contents().any(|(content, _)| content == largest);
        let mut sources = Vec::new();
        for (input, _) in proto::pipeline::job_inputs(spec) {
            sources.extend(self.with_best_trial(input).await?);
        }
        sources.sort_unstable();
        sources.dedup();
        let mut steps = VecDeque::from(needs_of(spec));
        let mut seen = BTreeSet::new();
        while let Some(step) = steps.pop_front() {
            if seen.insert(step) {
                sources.extend(self.with_best_trial(step).await?);
                steps.extend(
                    self.node.group(step.group)?.and_then(|it| it.submitted).iter().flat_map(|it| needs_of(&it.spec)),
                );
            }
        }
        for source in sources {
            if self.is_in_project(source, &spec.project)?
                && self.readable_list(source).await?.is_some_and(|list| is_among(&list.own()))
            {
                return Ok(Some(source));
            }
        }
        // A training that is repeated beside its old model writes the same bytes again. So only a job that does nothing
        // but add the files passes the credit for submitted ones on.
        let only_adds = spec.command.first().is_some_and(|program| program.rsplit('/').next() == Some("fnode"));
        let Some(bundle) = spec.bundle.filter(|_| only_adds) else { return Ok(None) };
        if !is_among(&self.node.replication().fetch_manifest(bundle.manifest).await?) {
            return Ok(None);
        }
        let preferred =
            WriterPreference { project: spec.project.clone(), user: spec.user.clone(), ..WriterPreference::default() };
        match self.maker(files, &preferred).await? {
            Some(maker) if self.is_in_project(maker, &spec.project)? => Ok(Some(maker)),
            _ => Ok(None),
        }
    }

    fn is_searched(&self, job: JobId, preferred: &WriterPreference) -> Result<bool, NodeError> {
        if preferred.project.is_empty() || !preferred.job.is_empty() && job.to_string().ends_with(&preferred.job) {
            return Ok(true);
        }
        let group = self.node.group(job.group)?;
        Ok(group.as_ref().and_then(|group| group.project()).is_some_and(|it| it == preferred.project || it == SHELF))
    }

    fn is_in_project(&self, job: JobId, project: &str) -> Result<bool, NodeError> {
        Ok(self.node.group(job.group)?.is_some_and(|group| group.project() == Some(project)))
    }

    /// A sweep passes on the files of its best trial.
    async fn with_best_trial(&self, input: JobId) -> Result<Option<JobId>, ApiError> {
        let node = self.node.clone();
        blocking(move || {
            let submitted = node.group(input.group)?.and_then(|group| group.submitted);
            let sweep = submitted.and_then(|it| Definition::of(&it.spec)).filter(|_| input.member == Member::Only);
            let Some(sweep) = sweep else { return Ok::<_, NodeError>(Some(input)) };
            Ok(best_trial(&node.sweeps().stored(), input.group, &sweep)?.map(|(trial, _)| trial))
        })
        .await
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
