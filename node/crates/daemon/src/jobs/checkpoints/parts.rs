//! The saves of a job on several nodes. A higher rank lists and stores the files that it has written, and rank 0 joins
//! them with its own. After its end, the part of a rank is among its outputs. [`proto::checkpoint::parts`] decides.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use blobs::{Collecting, PackError};
use exec::protocol::LOG_MODE;
use futures::future::join_all;
use job_files::JobDirectory;
use proto::blob::{FileKind, os_path};
use proto::checkpoint::files::{COMPLETE_MARKER, STORED_MARKER, placed};
use proto::checkpoint::parts::{JoinedListing, PartJoiner, PartListing};
use proto::checkpoint::saves::DirectoryListing;
use proto::core_io::Run;
use proto::{ContentId, Manifest, ManifestFile};

use super::store::make_links_relative;
use super::{list, open};
use crate::bundle;
use crate::bundle::store_manifest;
use crate::jobs::Jobs;
use crate::jobs::attempt::layout::{attempt_dir, checkpoint_dir, note_in_log};
use crate::jobs::attempt::ranks;
use crate::jobs::attempt::ranks::{ANSWER_BYTES_MAX, ask};
use crate::peer_messages::payloads::RankQuestion;
use crate::spawn;
use crate::spawn::lock;

/// A file in the attempt's directory with the listing at its start. It survives a restart of the daemon.
const RESTORED_FILE: &str = "restored";
/// Where the outputs of a higher rank have its part.
const PART: &str = ".fnode-part";
const PART_FILES: &str = ".fnode-part/files";
const PART_LISTING: &str = ".fnode-part/listing";

/// What rank 0 knows about the directories of all ranks.
#[derive(Default)]
pub(crate) struct RankParts {
    joiner: PartJoiner,
    pub(super) joined: JoinedListing,
    has_named_hidden: bool,
    /// The outputs of the ranks from 1 on, after the round has ended. `None` for a rank whose outputs are missing.
    pub(crate) outputs: Vec<Option<Manifest>>,
}

pub(super) fn now_unix_ns() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
}

/// Runs `work` from a blocking thread. `None` also if the node shuts down.
fn wait_for<T: Send + 'static>(work: impl Future<Output = Option<T>> + Send + 'static) -> Option<T> {
    let (sender, receiver) = std::sync::mpsc::channel();
    spawn::task(async move { drop(sender.send(work.await)) });
    receiver.recv().ok().flatten()
}

/// Remembers what a rank has at its start. Blocks.
pub(super) fn note_restored(jobs: &Jobs, run: &Run) -> std::io::Result<()> {
    let listing = open(&jobs.context.home, run).map(|(dir, _)| list(&dir)).unwrap_or_default();
    let path = attempt_dir(&jobs.context.home, run.attempt).join(RESTORED_FILE);
    job_files::append_to(&path, LOG_MODE)?.write_all(&serde_json::to_vec(&listing)?)
}

fn restored(jobs: &Jobs, run: &Run) -> DirectoryListing {
    let text = std::fs::read(attempt_dir(&jobs.context.home, run.attempt).join(RESTORED_FILE));
    serde_json::from_slice(&text.unwrap_or_default()).unwrap_or_default()
}

pub(super) fn is_open(dir: &JobDirectory, path: &str) -> bool {
    dir.read(&os_path(path)).is_ok_and(|file| job_files::is_open_for_writing(&file) == Some(true))
}

/// The files that a higher rank has written. Blocks.
pub(crate) fn list_own(jobs: &Jobs, run: &Run) -> Option<PartListing> {
    let Ok((dir, _)) = open(&jobs.context.home, run) else { return Some(PartListing::default()) };
    let (mut files, restored) = (list(&dir), restored(jobs, run));
    files.retain(|path, file| restored.get(path) != Some(file));
    let storing = jobs.storing.of(run.attempt);
    let mut last = lock(&storing.last_part);
    // Only these can be open, and the check of a file is slow.
    let may_be_open = |(path, file): &(&String, _)| last.files.get(*path) != Some(*file) || last.open.contains(*path);
    let open =
        files.iter().filter(may_be_open).map(|(path, _)| path.clone()).filter(|path| is_open(&dir, path)).collect();
    *last = PartListing { files, open, at_unix_ns: now_unix_ns() };
    Some(last.clone())
}

fn collect_own(jobs: &Jobs, run: &Run, listing: &PartListing, has_ended: bool) -> Result<Manifest, PackError> {
    let opened = open(&jobs.context.home, run).ok().filter(|_| !listing.files.is_empty());
    let Some((dir, is_aside)) = opened else { return Ok(Manifest::default()) };
    let (path, is_ignored) = (checkpoint_dir(&jobs.context.home, run), |path: &str| !listing.files.contains_key(path));
    let how = Collecting {
        dir: &dir,
        path: &path,
        original: None,
        is_ignored: &is_ignored,
        has_ended: has_ended && is_aside,
    };
    let mut files = jobs.context.blobs.collect(how)?.manifest;
    make_links_relative(&mut files, &path, "");
    jobs.context.blobs.note_checkpoint(run.attempt.job, store_manifest(&jobs.context.blobs, &files)?.manifest);
    Ok(files)
}

/// Stores the part of a higher rank that runs. Returns its manifest, or why it cannot be stored. Blocks.
pub(crate) fn store_own(jobs: &Jobs, run: &Run) -> Result<ContentId, String> {
    let storing = jobs.storing.of(run.attempt);
    let _saving = lock(&storing.saving);
    let files = collect_own(jobs, run, &list_own(jobs, run).unwrap_or_default(), false);
    let stored = files.and_then(|files| store_manifest(&jobs.context.blobs, &files));
    stored.map(|bundle| bundle.manifest).map_err(|error| format!("on {}: {error}", jobs.context.name))
}

/// Returns false if the job uses no marker.
pub(crate) fn rename_marker(jobs: &Jobs, run: &Run) -> bool {
    open(&jobs.context.home, run).is_ok_and(|(dir, _)| dir.rename(COMPLETE_MARKER, STORED_MARKER).is_ok())
}

/// Adds the part of a higher rank that has ended to its outputs. Blocks.
pub(crate) fn add_own(jobs: &Jobs, run: &Run, outputs: &Manifest) -> Result<Manifest, PackError> {
    let listing = list_own(jobs, run).unwrap_or_default();
    if listing.files.is_empty() {
        return Ok(outputs.clone());
    }
    let (files, text) = (collect_own(jobs, run, &listing, true)?, serde_json::to_vec(&listing).unwrap_or_default());
    let kind =
        FileKind::File { content: jobs.context.blobs.put_bytes(&text)?, size: text.len() as u64, executable: false };
    let listed = Manifest { files: vec![ManifestFile { path: PART_LISTING.to_owned(), kind }], removed: Vec::new() };
    Ok(placed(&outputs.overlaid(&listed), PART_FILES, &files))
}

/// The outputs of a rank that has ended while rank 0 runs, with its listing on this node.
async fn early_outputs(jobs: &Jobs, run: &Run, rank: usize) -> Option<Manifest> {
    let Some(outputs) = ranks::finished(jobs, run, rank)?.outputs else { return Some(Manifest::default()) };
    jobs.context.blob_link.fetch_bundle(outputs.manifest, &[run.spec.round()[rank]]).await.ok()
}

fn listing_in(jobs: &Jobs, outputs: &Manifest) -> Option<PartListing> {
    let Some((content, _)) = bundle::file(outputs, PART_LISTING) else { return Some(PartListing::default()) };
    serde_json::from_slice(&jobs.context.blobs.read_small(content, ANSWER_BYTES_MAX).ok()?).ok()
}

fn files_in(outputs: &Manifest) -> Vec<ManifestFile> {
    let moved = |file: &ManifestFile| ManifestFile {
        path: file.path[PART_FILES.len() + 1..].to_owned(),
        kind: file.kind.clone(),
    };
    outputs.below(PART_FILES).iter().map(moved).collect()
}

impl RankParts {
    /// The directories of all ranks as one. `None` if a rank does not answer. Blocks.
    pub(super) fn list(&mut self, jobs: &Arc<Jobs>, run: &Run, dir: &JobDirectory) -> Option<DirectoryListing> {
        if run.spec.round().len() < 2 {
            return Some(list(dir));
        }
        let (shared, asking, asked_unix_ns) = (jobs.clone(), run.clone(), now_unix_ns());
        let parts = wait_for(async move {
            let of_rank = async |rank| match ask::<PartListing>(&shared, &asking, rank, RankQuestion::ListPart).await {
                Some(part) => Some((rank, asked_unix_ns, part)),
                None => listing_in(&shared, &early_outputs(&shared, &asking, rank).await?)
                    .map(|it| (rank, it.at_unix_ns, it)),
            };
            join_all((1..asking.spec.round().len()).map(of_rank)).await.into_iter().collect::<Option<Vec<_>>>()
        })?;
        let files = self.join(jobs, run, list(dir), &parts);
        confirm(jobs, run, self.joined.behind.clone());
        Some(files)
    }

    fn join(
        &mut self,
        jobs: &Jobs,
        run: &Run,
        own: DirectoryListing,
        parts: &[(usize, i64, PartListing)],
    ) -> DirectoryListing {
        self.joined = self.joiner.join(own, &restored(jobs, run), parts);
        if let Some((path, rank)) = &self.joined.hidden
            && !std::mem::replace(&mut self.has_named_hidden, true)
        {
            let what = format!("checkpoints have {path} from a lower rank, not from rank {rank}");
            note_in_log(jobs, run, &format!("{what}; if the files of the ranks differ, give them different names"));
        }
        self.joined.files.clone()
    }

    /// Like [`Self::list`], after the round has ended. `None` if a rank is missing that has written parts. Blocks.
    pub(super) fn list_at_end(&mut self, jobs: &Jobs, run: &Run, own: DirectoryListing) -> Option<DirectoryListing> {
        let mut parts = Vec::new();
        for (rank, outputs) in (1..).zip(&self.outputs) {
            match outputs.as_ref().and_then(|outputs| listing_in(jobs, outputs)) {
                Some(part) => parts.push((rank, part.at_unix_ns, part)),
                None if self.joined.ranks.values().any(|&known| known == rank) => return None,
                None => {}
            }
        }
        Some(self.join(jobs, run, own, &parts))
    }

    fn writers(&self) -> std::collections::BTreeSet<usize> {
        self.joined.ranks.values().copied().collect()
    }

    /// Lets the ranks store the files that the last listing has from them. Blocks.
    pub(super) fn store(&self, jobs: &Arc<Jobs>, run: &Run) -> Result<BTreeMap<usize, Option<ContentId>>, String> {
        let (jobs, run, writers) = (jobs.clone(), run.clone(), self.writers());
        if writers.is_empty() {
            return Ok(BTreeMap::new());
        }
        let stored = wait_for(async move {
            let of_rank = async |rank| {
                let stored = ask::<Result<ContentId, String>>(&jobs, &run, rank, RankQuestion::StorePart).await;
                stored.transpose().map(|manifest| (rank, manifest))
            };
            Some(join_all(writers.into_iter().map(of_rank)).await.into_iter().collect())
        });
        stored.unwrap_or_else(|| Err("the node shuts down".to_owned()))
    }

    /// Fetches the `stored` parts, and adds them to the files of rank 0. Blocks.
    pub(super) fn fetch(
        &self,
        jobs: &Arc<Jobs>,
        run: &Run,
        mut files: Manifest,
        stored: BTreeMap<usize, Option<ContentId>>,
    ) -> Result<Manifest, String> {
        for (rank, manifest) in stored {
            let (jobs, run) = (jobs.clone(), run.clone());
            let part = wait_for(async move {
                let Some(manifest) = manifest else {
                    return Some(Ok(files_in(&early_outputs(&jobs, &run, rank).await?)));
                };
                jobs.context.blobs.note_checkpoint(run.attempt.job, manifest);
                let fetched = jobs.context.blob_link.fetch_bundle(manifest, &[run.spec.round()[rank]]).await;
                Some(fetched.map(|part| part.files).map_err(|error| format!("the part of rank {rank}: {error}")))
            });
            files = self.overlaid(&files, rank, part.ok_or_else(|| format!("rank {rank} does not answer"))??);
        }
        Ok(files)
    }

    fn overlaid(&self, files: &Manifest, rank: usize, mut part: Vec<ManifestFile>) -> Manifest {
        part.retain(|file| self.joined.ranks.get(&file.path) == Some(&rank));
        files.overlaid(&Manifest { files: part, removed: Vec::new() })
    }

    /// Adds the parts that the other ranks have left to the files of rank 0.
    pub(super) fn add_at_end(&self, files: Manifest) -> Manifest {
        let left = (1..).zip(&self.outputs).filter_map(|(rank, outputs)| Some((rank, outputs.as_ref()?)));
        left.fold(files, |files, (rank, outputs)| self.overlaid(&files, rank, files_in(outputs)))
    }

    /// Adds the other outputs of these ranks. A file that differs from that of a lower rank goes into `rank-N`.
    pub(crate) fn add_outputs(&self, mut all: Manifest) -> Manifest {
        for (rank, outputs) in (1..).zip(&self.outputs) {
            let theirs = outputs.iter().flat_map(|outputs| &outputs.files);
            let is_new = |file: &&ManifestFile| {
                let is_covered = file.kind == FileKind::EmptyDirectory && !all.below(&file.path).is_empty();
                !proto::version::is_within(&file.path, PART) && all.get(&file.path) != Some(*file) && !is_covered
            };
            let is_taken = |tree: &Manifest, path: &str| {
                let is_file = |path: &str| tree.get(path).is_some_and(|it| it.kind != FileKind::EmptyDirectory);
                let mut above = path.match_indices('/').map(|(at, _)| &path[..at]);
                is_file(path) || !tree.below(path).is_empty() || above.any(is_file)
            };
            let place = |file: &ManifestFile| {
                let (mut path, mut directory) = (file.path.clone(), format!("rank-{rank}"));
                // The job may itself write to such a directory.
                while is_taken(&all, &path) || (path != file.path && outputs.iter().any(|own| is_taken(own, &path))) {
                    path = format!("{directory}/{}", file.path);
                    directory.push('_');
                }
                ManifestFile { path, kind: file.kind.clone() }
            };
            let mut joined =
                all.overlaid(&Manifest { files: theirs.filter(is_new).map(place).collect(), removed: Vec::new() });
            joined.removed = all.removed.iter().filter(|path| joined.get(path).is_none()).cloned().collect();
            all = joined;
        }
        all
    }
}

/// Ends the wait of these ranks for their save to be stored.
pub(super) fn confirm(jobs: &Arc<Jobs>, run: &Run, mut ranks: Vec<usize>) {
    if ranks.first() == Some(&0) {
        ranks.remove(0);
        rename_marker(jobs, run);
    }
    if ranks.is_empty() {
        return;
    }
    let (jobs, run) = (jobs.clone(), run.clone());
    wait_for(async move {
        let asked = ranks.into_iter().map(|rank| ask::<bool>(&jobs, &run, rank, RankQuestion::PartStored));
        Some(join_all(asked).await)
    });
}
