//! Finds the blobs that the log still refers to. Garbage collection and the eviction of cached results keep these.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use blobs::BlobStore;
use proto::named_files::NamedFiles;
use proto::record::{GroupRecord, JobRecord, Marks};
use proto::{ContentId, GroupId, Manifest};
use store::{GroupFilter, Parts};

use crate::context::unix_ms;
use crate::error::NodeError;
use crate::jobs::Jobs;

/// Number of records that are read from the store at a time.
const BATCH: usize = 500;
/// Maximum number of groups in [`RecentEnds`]. They need about 400 KB.
const RECENT_ENDS_MAX: usize = 10_000;

/// When groups ended, according to the monotonic clock of this machine. The log contains the time of each end, too. But
/// the clock that it comes from may have been behind, and files would seem too old as soon as that clock is corrected.
#[derive(Default)]
pub(crate) struct RecentEnds(Mutex<VecDeque<(GroupId, Instant)>>);

impl RecentEnds {
    /// Records that `group` has just ended.
    pub(crate) fn note(&self, group: GroupId, now: Instant) {
        let mut ends = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if ends.len() >= RECENT_ENDS_MAX {
            ends.pop_front();
        }
        ends.push_back((group, now));
    }

    /// The same times in milliseconds since 1970, calculated from the current time.
    fn unix_ms(&self, now: Instant, now_unix_ms: u64) -> BTreeMap<GroupId, u64> {
        let ends = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let age = |at: Instant| millis(now.saturating_duration_since(at));
        ends.iter().map(|&(group, at)| (group, now_unix_ms.saturating_sub(age(at)))).collect()
    }
}

pub(crate) fn millis(age: Duration) -> u64 {
    u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
}

/// The blobs that must be kept: those of unfinished jobs, of jobs marked to be kept, and of jobs that ended at
/// `oldest_unix_ms` or later, and those of datasets and models.
pub(crate) fn needed(jobs: &Jobs, oldest_unix_ms: u64) -> Result<BTreeSet<ContentId>, NodeError> {
    // Peers fetch snapshots of the log as blobs.
    let mut needed: BTreeSet<ContentId> =
        jobs.replication.snapshots().into_iter().map(|signed| signed.name.id).collect();
    // Files of jobs must be kept until they are in their archive.
    for job in jobs.archives.queued_jobs() {
        if let Some(record) = jobs.job(job)? {
            add_job(&jobs.context.blobs, &record, &mut needed);
        }
    }
    let mut versions = jobs.versions.pinned()?;
    for run in jobs.running() {
        versions.extend(jobs.versions.lineage(run.attempt.job, &run.spec)?.read.iter().map(|link| link.manifest));
    }
    versions.into_iter().for_each(|manifest| add_bundle(&jobs.context.blobs, manifest, &mut needed));
    let now_unix_ms = unix_ms();
    let recent_ends = jobs.recent_ends.unix_ms(Instant::now(), now_unix_ms);
    let mut filter = GroupFilter { hidden: true, parts: Parts::Shown, ..GroupFilter::default() };
    loop {
        let groups = jobs.groups(&filter, BATCH)?;
        for (id, group) in &groups {
            let limits = AgeLimits { oldest_unix_ms, now_unix_ms, learned_unix_ms: recent_ends.get(id).copied() };
            add_group(jobs, *id, group, limits, &mut needed)?;
        }
        match groups.last() {
            Some((last, _)) if groups.len() == BATCH => filter.before = Some(*last),
            _ => return Ok(needed),
        }
    }
}

/// Decides whether the files of a job are too old.
#[derive(Clone, Copy)]
struct AgeLimits {
    oldest_unix_ms: u64,
    now_unix_ms: u64,
    /// When this node learned that the whole group had ended. `None` if that was before the daemon started.
    learned_unix_ms: Option<u64>,
}

impl AgeLimits {
    /// Whether the files of a job must be kept.
    fn want(self, job: &JobRecord) -> bool {
        let Some(outcome) = &job.outcome else { return true };
        let by_workers = job.attempts.values().filter_map(|attempt| Some(attempt.finished.as_ref()?.ended_unix_ms));
        let times = by_workers.chain([outcome.hlc.unix_ms]).chain(self.learned_unix_ms);
        let is_recent = likely_end(times, self.now_unix_ms) >= self.oldest_unix_ms;
        !job.marks.deleted && (is_kept(&job.marks) || is_recent)
    }
}

/// Estimates when a job ended, from several clocks of which some may be wrong. Times in the future are ignored, because
/// their clocks were ahead. Of the others, the latest is used, because a clock that was behind gives a time that is too
/// early. If all clocks were ahead, the job counts as just ended, so its files are not removed too early.
fn likely_end(times: impl Iterator<Item = u64>, now_unix_ms: u64) -> u64 {
    times.filter(|&time| time <= now_unix_ms).max().unwrap_or(now_unix_ms)
}

fn add_group(
    jobs: &Jobs,
    id: GroupId,
    group: &GroupRecord,
    limits: AgeLimits,
    needed: &mut BTreeSet<ContentId>,
) -> Result<(), NodeError> {
    let Some(submitted) = &group.submitted else { return Ok(()) };
    if group.is_finished() && group.marks.deleted {
        return Ok(());
    }
    for input in proto::version::inputs(&submitted.spec).iter().filter(|_| !group.is_finished()) {
        add_bundle(&jobs.context.blobs, input.manifest, needed);
    }
    for outputs in crate::jobs::prepare::steps::needed_outputs(jobs, group)? {
        add_bundle(&jobs.context.blobs, outputs, needed);
    }
    let is_kept = is_kept(&group.marks);
    let mut is_wanted = is_kept || !group.is_finished();
    let mut after = None;
    loop {
        let records = jobs.jobs_of(id, after, BATCH)?;
        for (_, job) in records.iter().filter(|(_, job)| is_kept || limits.want(job)) {
            is_wanted = true;
            add_job(&jobs.context.blobs, job, needed);
        }
        match records.last() {
            Some((last, _)) if records.len() == BATCH => after = Some(*last),
            _ => break,
        }
    }
    if is_wanted {
        if let Some(bundle) = submitted.spec.bundle {
            add_bundle(&jobs.context.blobs, bundle.manifest, needed);
        }
        let resumed = submitted.spec.options.resume.iter().flat_map(|resume| &resume.checkpoints);
        for checkpoint in resumed.filter(|_| group.tally.completed == 0) {
            add_bundle(&jobs.context.blobs, checkpoint.bundle.manifest, needed);
        }
        needed.extend(submitted.spec.environment.iter().map(|environment| environment.content));
    }
    Ok(())
}

fn is_kept(marks: &Marks) -> bool {
    marks.kept.is_some_and(|(_, kept)| kept)
}

fn add_job(blobs: &BlobStore, job: &JobRecord, needed: &mut BTreeSet<ContentId>) {
    let mut named = NamedFiles::default();
    named.add_job(job);
    named.manifests.into_iter().for_each(|manifest| add_bundle(blobs, manifest, needed));
    needed.extend(named.logs.into_iter().map(|(content, _)| content));
}

/// Adds a manifest and its files. If the manifest is not on this node, its files need not be kept here.
fn add_bundle(blobs: &BlobStore, manifest: ContentId, needed: &mut BTreeSet<ContentId>) {
    if !needed.insert(manifest) {
        return;
    }
    let read = blobs.read_small(manifest, proto::codec::BODY_MAX as u64 + 64).ok();
    let files = read.and_then(|bytes| proto::codec::decode::<Manifest>(&bytes).ok());
    needed.extend(files.iter().flat_map(Manifest::contents).map(|(content, _)| content));
}

#[cfg(test)]
mod tests {
    use proto::entry::{LogId, Position};
    use proto::job::Ending;
    use proto::record::{Claim, Outcome, Stamp};
    use proto::{Hlc, NodeId};

    use super::*;

    const DAY: u64 = 86_400_000;
    const NOW: u64 = 20_000 * DAY;

    /// A job that ended at this time, according to the clock of its coordinator.
    fn ended(unix_ms: u64, marks: Marks) -> JobRecord {
        let coordinator = NodeId([1; 32]);
        let outcome = Outcome {
            claim: Claim { epoch: 1, coordinator },
            position: Position { log: LogId { author: coordinator, incarnation: 1 }, seq: 1 },
            hlc: Hlc { unix_ms, ..Hlc::default() },
            attempt: None,
            ending: Ending::Exited { code: 0 },
        };
        JobRecord { outcome: Some(outcome), marks, ..JobRecord::default() }
    }

    #[test]
    fn unfinished_and_kept_jobs_keep_their_files() {
        let log = LogId { author: NodeId([1; 32]), incarnation: 1 };
        let stamp = Stamp { hlc: Hlc::default(), position: Position { log, seq: 1 }, event: 0 };
        let deleted = Marks { deleted: true, ..Marks::default() };
        let kept = Marks { kept: Some((stamp, true)), ..Marks::default() };
        let no_limit = AgeLimits { oldest_unix_ms: 0, now_unix_ms: NOW, learned_unix_ms: None };
        let week = AgeLimits { oldest_unix_ms: NOW - 7 * DAY, ..no_limit };
        let old = ended(NOW - 8 * DAY, Marks::default());
        assert!(no_limit.want(&old) && !week.want(&old));
        assert!(week.want(&JobRecord::default()), "the job has not ended");
        assert!(week.want(&ended(NOW - 6 * DAY, Marks::default())), "only the time of the end counts");
        assert!(week.want(&ended(NOW - 8 * DAY, kept)));
        assert!(!week.want(&ended(NOW - 6 * DAY, deleted)));
    }

    #[test]
    fn files_are_not_removed_early_because_of_a_wrong_clock() {
        let (a_year, an_hour) = (365 * DAY, DAY / 24);
        let end = |times: &[u64]| likely_end(times.iter().copied(), NOW);
        assert_eq!(end(&[NOW - an_hour, 0]), NOW - an_hour, "the coordinator's clock was reset to 1970");
        assert_eq!(end(&[NOW - a_year, NOW - an_hour]), NOW - an_hour, "the worker's clock was a year behind");
        assert_eq!(
            end(&[NOW - 9 * DAY, NOW + a_year]),
            NOW - 9 * DAY,
            "one clock was a year ahead, which must not keep the files longer"
        );
        assert_eq!(end(&[NOW + a_year, NOW + DAY]), NOW, "all clocks were ahead");

        // All clocks were behind when the job ended, but this daemon knows how long ago that was.
        let ends = RecentEnds::default();
        let (group, began) = (GroupId([7; 16]), Instant::now());
        ends.note(group, began);
        let learned = ends.unix_ms(began + Duration::from_secs(3_600), NOW).get(&group).copied();
        assert_eq!(learned, Some(NOW - an_hour));
        let week = AgeLimits { oldest_unix_ms: NOW - 7 * DAY, now_unix_ms: NOW, learned_unix_ms: learned };
        assert!(week.want(&ended(an_hour, Marks::default())));
        assert!(!AgeLimits { learned_unix_ms: None, ..week }.want(&ended(an_hour, Marks::default())));
    }

    #[test]
    fn only_the_last_ends_are_remembered() {
        let (ends, now) = (RecentEnds::default(), Instant::now());
        let group = |number: usize| GroupId((number as u128).to_be_bytes());
        (0..=RECENT_ENDS_MAX).for_each(|number| ends.note(group(number), now));
        let known = ends.unix_ms(now, NOW);
        assert_eq!(known.len(), RECENT_ENDS_MAX);
        assert!(!known.contains_key(&group(0)) && known.contains_key(&group(RECENT_ENDS_MAX)));
    }
}
