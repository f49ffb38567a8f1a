//! The saves of a job on several nodes. A higher rank lists and stores the files that it has written, and rank 0 joins
//! them with its own. After its end, the part of a rank is among its outputs. [`proto::checkpoint::parts`] decides.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use blobs::PackError;
use futures::future::join_all;
use job_files::JobDirectory;
use proto::blob::{FileKind, os_path, path_text};
use proto::checkpoint::carried::{CarriedFiles, with_rank};
use proto::checkpoint::files::{COMPLETE_MARKER, FREED, STORED_MARKER, inside, merged, placed, prefixed, read_note};
use proto::checkpoint::moves::ancestors;
use proto::checkpoint::parts::{FreedFile, JoinedListing, PartJoiner, PartListing, SEPARATE};
use proto::core_io::Run;
use proto::round::round_number;
use proto::{ContentId, Manifest, ManifestFile};

use super::listing::{RESTORED, list, recall, unix_ns, version, walk};
use super::store::collect;
use super::{earlier, has_parts, keep_present, open};
use crate::bundle;
use crate::bundle::store_manifest;
use crate::jobs::Jobs;
use crate::jobs::attempt::layout::{checkpoint_dir, note_in_log, shared_dir, work_dir};
use crate::jobs::attempt::ranks::{ANSWER_BYTES_MAX, ask};
use crate::jobs::attempt::{ranks, writers};
use crate::peer_messages::payloads::RankQuestion;
use crate::spawn;
use crate::spawn::lock;

/// Interval at which a higher rank looks for a new checkpoint.
const FREE_EVERY: Duration = Duration::from_secs(1);
/// Where the outputs of a higher rank have its part.
const PART: &str = ".fnode-part";
const PART_FILES: &str = ".fnode-part/files";
const PART_LISTING: &str = ".fnode-part/listing";

/// What rank 0 knows about the directories of all ranks.
#[derive(Default)]
pub(crate) struct RankParts {
    joiner: PartJoiner,
    pub(super) joined: JoinedListing,
    /// Whether the log has said that ranks write parts, that a file is hidden, and that one is lost.
    has_said: [bool; 3],
    /// The other outputs of each rank at the last checkpoint.
    beside: BTreeMap<usize, Manifest>,
    /// The outputs of the ranks from 1 on, after the round has ended. `None` for a rank whose outputs are missing.
    pub(crate) outputs: Vec<Option<Manifest>>,
}

/// Runs `work` from a blocking thread. `None` also if the node shuts down.
fn wait_for<T: Send + 'static>(work: impl Future<Output = Option<T>> + Send + 'static) -> Option<T> {
    let (sender, receiver) = std::sync::mpsc::channel();
    spawn::task(async move { drop(sender.send(work.await)) });
    receiver.recv().ok().flatten()
}

/// The files that a higher rank has written. Blocks.
pub(crate) fn list_own(jobs: &Jobs, run: &Run) -> Option<PartListing> {
    let Ok((dir, _)) = open(&jobs.context.home, run) else { return Some(PartListing::default()) };
    let ((mut own, _), restored) = (list(jobs, run, &dir), recall(jobs, run, RESTORED));
    own.removed = restored.keys().filter(|path| !own.files.contains_key(*path)).cloned().collect();
    own.files.retain(|path, file| restored.get(path) != Some(file));
    own.writing.retain(|path, _| own.files.contains_key(path));
    Some(own)
}

fn collect_own(jobs: &Jobs, run: &Run, listing: &PartListing, has_ended: bool) -> Result<Manifest, PackError> {
    let opened = open(&jobs.context.home, run).ok().filter(|_| !listing.files.is_empty());
    let Some((dir, is_aside)) = opened else { return Ok(Manifest::default()) };
    collect(jobs, run, &dir, Some(&listing.files), has_ended && is_aside, false)
}

/// Makes a part durable, until a later checkpoint replaces it.
fn note_part(jobs: &Jobs, run: &Run, part: &Manifest) -> Result<ContentId, PackError> {
    let manifest = store_manifest(&jobs.context.blobs, part)?.manifest;
    jobs.context.blobs.note_checkpoint(run.attempt.job, manifest);
    Ok(manifest)
}

/// Stores the part of a higher rank that runs. Returns its manifest, or why it cannot be stored. Blocks.
pub(crate) fn store_own(jobs: &Jobs, run: &Run) -> Result<ContentId, String> {
    let storing = jobs.storing.of(run.attempt);
    let (mut saving, restored) = (lock(&storing.saving), earlier::restored(jobs, run).outputs);
    let stored = collect_own(jobs, run, &list_own(jobs, run).unwrap_or_default(), false).and_then(|files| {
        let mut outputs = saving.beside.store(jobs, run, &restored, Some(files.total_bytes()));
        outputs.files.retain(|file| restored.get(&file.path) != Some(file));
        keep_present(jobs, &mut outputs);
        note_part(jobs, run, &merged(&files, &CarriedFiles { outputs, ..CarriedFiles::default() }.entries()))
    });
    stored.map_err(|error| format!("on {}: {error}", jobs.context.name))
}

/// Removes the files of a higher rank that each new checkpoint of its round has replaced, until the task is aborted.
pub(super) async fn keep_freeing(jobs: Arc<Jobs>, run: Arc<Run>) {
    let (round, mut done) = ((run.attempt.epoch, round_number(run.attempt.number)), None);
    loop {
        tokio::time::sleep(FREE_EVERY).await;
        let newest = jobs.context.job(run.attempt.job).ok().flatten().and_then(|mut it| it.checkpoints.pop_last());
        let newest = newest.filter(|((key, _), _)| (key.epoch, key.number) == round).map(|(_, it)| it.bundle.manifest);
        if let Some(manifest) = newest.filter(|_| newest != done)
            && let Ok(checkpoint) = jobs.context.blob_link.fetch_manifest(manifest, &run.spec.round()[..1]).await
        {
            let (jobs, run) = (jobs.clone(), run.clone());
            let _ = spawn::blocking(move || free(&jobs, &run, read_note(&checkpoint, FREED))).await;
            done = newest;
        }
    }
}

fn free(jobs: &Jobs, run: &Run, freed: Vec<FreedFile>) {
    let Ok((dir, _)) = open(&jobs.context.home, run) else { return };
    let (rank, restored) = (run.attempt.node_rank(), recall(jobs, run, RESTORED));
    for (path, of) in freed {
        let replaced = of.or(restored.get(&path).map(|&file| (rank, file)));
        if dir.metadata(&os_path(&path)).is_ok_and(|meta| replaced == Some((rank, version(&meta)))) {
            // This ends at the first directory that is not empty.
            let _ = ancestors(&path).chain([&*path]).rev().try_for_each(|it| dir.remove(&os_path(it)));
        }
    }
}

/// Returns false if the job uses no marker.
pub(crate) fn rename_marker(jobs: &Jobs, run: &Run) -> bool {
    open(&jobs.context.home, run).is_ok_and(|(dir, _)| dir.rename(COMPLETE_MARKER, STORED_MARKER).is_ok())
}

/// Adds the part of a higher rank that has ended to what it has changed of its outputs. Blocks.
pub(crate) fn add_own(jobs: &Jobs, run: &Run, mut outputs: Manifest) -> Result<Manifest, PackError> {
    let restored = earlier::restored(jobs, run).outputs;
    outputs.removed = restored.files.iter().map(|it| it.path.clone()).filter(|it| outputs.get(it).is_none()).collect();
    outputs.files.retain(|file| restored.get(&file.path) != Some(file));
    let listing = list_own(jobs, run).unwrap_or_default();
    if listing.files.is_empty() && listing.removed.is_empty() {
        return Ok(outputs);
    }
    let (files, text) = (collect_own(jobs, run, &listing, true)?, serde_json::to_vec(&listing).unwrap_or_default());
    let kind =
        FileKind::File { content: jobs.context.blobs.put_bytes(&text)?, size: text.len() as u64, executable: false };
    let listed = Manifest { files: vec![ManifestFile { path: PART_LISTING.to_owned(), kind }], removed: Vec::new() };
    note_part(jobs, run, &files)?;
    Ok(placed(&merged(&outputs, &listed), PART_FILES, &files))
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

fn without_part(outputs: &Manifest) -> Manifest {
    placed(outputs, PART, &Manifest::default())
}

/// Notes the files that the ranks have open, if they share the directory. `None` if that is unknown. Blocks.
fn add_writers(jobs: &Arc<Jobs>, run: &Run, listing: &mut PartListing) -> Option<()> {
    let shared = shared_dir(&jobs.context.home, run).filter(|_| !listing.files.is_empty());
    let Some(shared) = shared else { return Some(()) };
    let (asking, saves) = ((jobs.clone(), run.clone()), checkpoint_dir(&jobs.context.home, run));
    let others = wait_for(async move { writers::of_others(&asking.0, &asking.1).await });
    let others = others.or_else(|| listing.files.contains_key(COMPLETE_MARKER).then(BTreeMap::new))?;
    for (path, is_appended) in others.into_iter().chain(writers::of_rank(jobs, run)) {
        if let Ok(path) = shared.join(os_path(&path)).strip_prefix(&saves).map(path_text)
            && let Some(writing) = listing.writing.get_mut(&path)
        {
            writing.is_appended |= is_appended;
            listing.open.insert(path);
        }
    }
    Some(())
}

impl RankParts {
    /// The directories of all ranks as one. `None` if a rank does not answer. Blocks.
    pub(super) fn list(
        &mut self,
        jobs: &Arc<Jobs>,
        run: &Run,
        dir: &JobDirectory,
        logs: &BTreeSet<String>,
    ) -> Option<&JoinedListing> {
        if !has_parts(jobs, run) {
            self.join(jobs, run, dir, &[], logs);
            return add_writers(jobs, run, &mut self.joined.all).map(|()| &self.joined);
        }
        let (shared, asking, asked_unix_ns) = (jobs.clone(), run.clone(), unix_ns(SystemTime::now()));
        let parts = wait_for(async move {
            let of_rank = async |rank| match ask::<PartListing>(&shared, &asking, rank, RankQuestion::ListPart).await {
                Some(part) => Some((rank, asked_unix_ns, part)),
                None => listing_in(&shared, &early_outputs(&shared, &asking, rank).await?)
                    .map(|it| (rank, it.at_unix_ns, it)),
            };
            join_all((1..asking.spec.round().len()).map(of_rank)).await.into_iter().collect::<Option<Vec<_>>>()
        })?;
        let joined = self.join(jobs, run, dir, &parts, logs);
        confirm(jobs, run, joined.behind.clone());
        Some(joined)
    }

    fn join(
        &mut self,
        jobs: &Jobs,
        run: &Run,
        dir: &JobDirectory,
        parts: &[(usize, i64, PartListing)],
        logs: &BTreeSet<String>,
    ) -> &JoinedListing {
        let own = list(jobs, run, dir);
        self.joiner.find_moved_out(&own.1, || {
            JobDirectory::open(&work_dir(&jobs.context.home, run)).map(|dir| walk(&dir, |_| true).1).unwrap_or_default()
        });
        self.joined = match has_parts(jobs, run) {
            true => self.joiner.join(own, &recall(jobs, run, RESTORED), parts, logs),
            false => JoinedListing { all: own.0, ..JoinedListing::default() },
        };
        let JoinedListing { ranks, hidden, lost, .. } = &self.joined;
        let notes = [
            ranks.first_key_value().map(|_| format!("several ranks save; {SEPARATE}")),
            hidden.iter().find(|(_, path)| !logs.contains(path)).map(|(rank, path)| {
                let what = format!("checkpoints have {path} from a lower rank, not from rank {rank}");
                format!("{what}; if the files of the ranks differ, give them different names")
            }),
            lost.as_ref()
                .map(|path| format!("warning: {path} was overwritten by the next save of its rank; {SEPARATE}")),
        ];
        for (note, has_said) in notes.iter().zip(&mut self.has_said) {
            note.iter().filter(|_| !std::mem::replace(has_said, true)).for_each(|note| note_in_log(jobs, run, note));
        }
        &self.joined
    }

    /// Like [`Self::list`], after the round has ended. `None` if a rank is missing that has written parts. Blocks.
    pub(super) fn list_at_end(
        &mut self,
        jobs: &Jobs,
        run: &Run,
        dir: &JobDirectory,
        logs: &BTreeSet<String>,
    ) -> Option<&JoinedListing> {
        let mut parts = Vec::new();
        for (rank, outputs) in (1..).zip(&self.outputs) {
            match outputs.as_ref().and_then(|outputs| listing_in(jobs, outputs)) {
                Some(part) => parts.push((rank, part.at_unix_ns, part)),
                None if self.joined.ranks.values().any(|&known| known == rank) => return None,
                None => {}
            }
        }
        Some(self.join(jobs, run, dir, &parts, logs))
    }

    /// Lets the ranks store their files. Blocks.
    pub(super) fn store(jobs: &Arc<Jobs>, run: &Run) -> Result<BTreeMap<usize, Option<ContentId>>, String> {
        let (jobs, run) = (jobs.clone(), run.clone());
        if !has_parts(&jobs, &run) {
            return Ok(BTreeMap::new());
        }
        let stored = wait_for(async move {
            let of_rank = async |rank| {
                let stored = ask::<Result<ContentId, String>>(&jobs, &run, rank, RankQuestion::StorePart).await;
                stored.transpose().map(|manifest| (rank, manifest))
            };
            Some(join_all((1..run.spec.round().len()).map(of_rank)).await.into_iter().collect())
        });
        stored.unwrap_or_else(|| Err("the node shuts down".to_owned()))
    }

    /// Fetches the `stored` parts, and adds them to the files of rank 0. Blocks.
    pub(super) fn fetch(
        &mut self,
        jobs: &Arc<Jobs>,
        run: &Run,
        files: Manifest,
        stored: BTreeMap<usize, Option<ContentId>>,
    ) -> Result<Manifest, String> {
        let mut parts = BTreeMap::new();
        for (rank, manifest) in stored {
            let (jobs, run) = (jobs.clone(), run.clone());
            let part = wait_for(async move {
                let Some(manifest) = manifest else {
                    let outputs = early_outputs(&jobs, &run, rank).await?;
                    return Some(Ok((without_part(&outputs), inside(&outputs, PART_FILES))));
                };
                jobs.context.blobs.note_checkpoint(run.attempt.job, manifest);
                let fetched = jobs.context.blob_link.fetch_bundle(manifest, &[run.spec.round()[rank]]).await;
                let fetched = fetched.map(|part| (CarriedFiles::of(&part).outputs, part));
                Some(fetched.map_err(|error| format!("the part of rank {rank}: {error}")))
            });
            let (beside, part) = part.ok_or_else(|| format!("rank {rank} does not answer"))??;
            self.beside.insert(rank, beside);
            parts.insert(rank, part);
        }
        Ok(self.gather(jobs, &files, &parts))
    }

    fn gather(&mut self, jobs: &Jobs, files: &Manifest, parts: &BTreeMap<usize, Manifest>) -> Manifest {
        let mut theirs = self.joiner.gather(&self.joined, parts);
        keep_present(jobs, &mut theirs);
        files.overlaid(&theirs)
    }

    /// The ranks that have ended, with their outputs.
    fn ended(&self) -> impl Iterator<Item = (usize, &Manifest)> {
        (1..).zip(&self.outputs).filter_map(|(rank, outputs)| Some((rank, outputs.as_ref()?)))
    }

    /// Adds the parts that the other ranks have left to the files of rank 0.
    pub(super) fn add_at_end(&mut self, jobs: &Jobs, files: &Manifest) -> Manifest {
        let parts = self.ended().map(|(rank, outputs)| (rank, inside(outputs, PART_FILES))).collect();
        self.gather(jobs, files, &parts)
    }

    /// Adds the other outputs of the ranks to those of rank 0: those at their end, or else at the last checkpoint.
    pub(crate) fn add_beside(&self, jobs: &Jobs, own: Manifest, restored: &Manifest) -> Manifest {
        let mut ranks = self.beside.clone();
        ranks.values_mut().for_each(|theirs| keep_present(jobs, theirs));
        ranks.extend(self.ended().map(|(rank, outputs)| (rank, without_part(outputs))));
        ranks.iter().fold(own, |all, (&rank, theirs)| with_rank(&all, rank, theirs, restored))
    }

    /// Adds the saved files of higher ranks that have no place in the checkpoint, which is at `path`. Those that a file of a
    /// lower rank hides are added only if the job `is_over`, because its ranks would write them again.
    pub(super) fn add_displaced(
        &self,
        jobs: &Jobs,
        run: &Run,
        mut all: Manifest,
        path: &str,
        is_over: bool,
    ) -> Manifest {
        let (saved, JoinedListing { orphans, hidden, .. }) = (inside(&all, path), &self.joined);
        for (rank, outputs) in self.ended() {
            let mut part = inside(outputs, PART_FILES);
            part.files.retain(|file| {
                let key = (rank, file.path.clone());
                orphans.contains(&key) || (is_over && hidden.contains(&key) && saved.get(&file.path) != Some(file))
            });
            if let Some(ManifestFile { path: first, .. }) = part.files.first() {
                let what = format!("files of rank {rank} that have no place in the checkpoint, such as {first}");
                note_in_log(jobs, run, &format!("rank-{rank}/ has the {what}; {SEPARATE}"));
                all = with_rank(
                    &all,
                    rank,
                    &prefixed(&prefixed(&part, path), &format!("rank-{rank}")),
                    &Manifest::default(),
                );
            }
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
