//! Lets the HTTP server follow the records of jobs: which have changed, for its search index, and which groups have
//! started or ended, for webhooks. The event loop reports here and never waits for the server.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use api::page::JobAlert;
use proto::history::erasure::RUN_DOCUMENTS;
use proto::history::record::{GroupRecord, JobRecord, Record, RecordKey, Tally};
use proto::{Collection, DocumentKey, GroupId, JobId};
use rules::cluster::view::View;
use rules::service::ReplicaOrigin;
use tokio::sync::{broadcast, watch};

use crate::recent_ends::RecentEnds;
use crate::spawn::lock;

/// The batches of journals, in one collection for each depth of each journal.
pub(crate) const BATCHES: Collection<String> = Collection::plain("journal");

/// Maximum number of changed jobs that are remembered. With more, the reader must read all records again.
const CHANGED_MAX: usize = 100_000;
/// Number of changes by which a reader may fall behind.
const CHANGES_MAX: usize = 1_024;
/// Number of transitions by which a reader may fall behind.
const TRANSITIONS_MAX: usize = 1_024;
/// Number of transitions that are remembered. Several commits can show the same one before the core learns of it.
const RECENT_MAX: usize = 64;

/// A step in the life of a group. Only the coordinator of the group reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transition {
    Started(GroupId),
    Ended(GroupId),
}

/// A change that a feature may want to follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A document was written or deleted.
    Document(DocumentKey),
    /// The job of a replica of this service was submitted, started, stopped or has ended.
    Replica(String, GroupId),
    /// A node is up or down.
    Members,
    /// Any record may have changed.
    Anything,
}

/// Who follows the changes of jobs. Each gets all of them.
#[derive(Clone, Copy, Debug)]
pub enum JobFollower {
    Search,
    Writers,
    PrivateFiles,
}

/// Receives the changes since its creation.
pub struct ChangeWatch(broadcast::Receiver<Change>);

impl ChangeWatch {
    /// A reader that has fallen behind gets [`Change::Anything`].
    pub async fn recv(&mut self) -> Change {
        match self.0.recv().await {
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
            change => change.unwrap_or(Change::Anything),
        }
    }

    /// Waits until a document that `is_watched` may have changed.
    pub async fn until(&mut self, is_watched: impl Fn(&DocumentKey) -> bool) {
        loop {
            match self.recv().await {
                Change::Document(key) if is_watched(&key) => return,
                Change::Anything => return,
                _ => {}
            }
        }
    }
}

#[derive(smart_default::SmartDefault)]
pub(crate) struct Changes {
    /// Grows with each change of a record.
    pub(crate) count: AtomicU64,
    pub(crate) recent_ends: RecentEnds,
    /// Sending fails if nobody listens, which is fine.
    #[default(broadcast::Sender::new(CHANGES_MAX))]
    pub(crate) all: broadcast::Sender<Change>,
    /// For each [`JobFollower`]. `None` if it does not read the changes, or if some were missed.
    jobs: Mutex<[Option<BTreeSet<JobId>>; 3]>,
    /// Grows whenever a job of an array may have been archived, restored or deleted.
    pub(crate) hidings: AtomicU64,
    #[default(broadcast::Sender::new(TRANSITIONS_MAX))]
    transitions: broadcast::Sender<Transition>,
    #[default(broadcast::Sender::new(TRANSITIONS_MAX))]
    pub(crate) alerts: broadcast::Sender<(JobId, JobAlert)>,
    recent: Mutex<VecDeque<Transition>>,
    /// Wakes the trials that wait for their next plan.
    pub(crate) trials: watch::Sender<()>,
    /// Wakes the requests that wait for batches of a journal.
    pub(crate) journals: watch::Sender<()>,
    /// Counts the changes of the documents about people.
    pub(crate) people: watch::Sender<u64>,
    /// The names of those that have changed. `None` if all must be read again.
    people_names: Mutex<Option<BTreeSet<String>>>,
}

impl Changes {
    /// Notes changed records. `view` is the state from before the change.
    pub(crate) fn note(&self, changed: &[(RecordKey, Record)], view: &View) {
        self.count.fetch_add(changed.len() as u64, Ordering::Relaxed);
        for (key, record) in changed {
            if let Some(change) = change_of(key, record) {
                let _ = self.all.send(change);
            }
            if is_deleted_origin(record) {
                lock(&self.jobs)[JobFollower::Search as usize] = None;
            }
            match (key, record) {
                (RecordKey::Job(job), Record::Job(JobRecord { marks, .. })) => {
                    self.hidings.fetch_add((marks.deleted || marks.archived.is_some()).into(), Ordering::Relaxed);
                    self.note_job(*job);
                }
                (RecordKey::Trial(_), _) => self.trials.send_replace(()),
                (RecordKey::Document(key), _) if BATCHES.owner(key).is_some() => {
                    self.journals.send_replace(());
                }
                (RecordKey::Document(key), _) if proto::people::PEOPLE.covers(key) => {
                    lock(&self.people_names)
                        .take_if(|names| names.insert(key.name.clone()) && names.len() > CHANGES_MAX);
                    self.people.send_modify(|count| *count += 1);
                }
                (RecordKey::Document(key), _) if key.collection == RUN_DOCUMENTS => {
                    key.name.parse().into_iter().for_each(|job| self.note_job(job));
                }
                (RecordKey::Group(group), Record::Group(record)) => {
                    self.note_job(JobId::only(*group));
                    self.note_transition(*group, record, view);
                }
                _ => {}
            }
        }
    }

    pub(crate) fn note_job(&self, job: JobId) {
        for changed in lock(&self.jobs).iter_mut() {
            changed.take_if(|jobs| jobs.insert(job) && jobs.len() > CHANGED_MAX);
        }
    }

    /// Notes that any record may have changed, as after the installation of a snapshot.
    pub(crate) fn note_all(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.hidings.fetch_add(1, Ordering::Relaxed);
        *lock(&self.jobs) = [None, None, None];
        *lock(&self.people_names) = None;
        self.people.send_modify(|count| *count += 1);
        let _ = self.all.send(Change::Anything);
    }

    pub(crate) fn watch(&self) -> ChangeWatch {
        ChangeWatch(self.all.subscribe())
    }

    pub(crate) fn take_jobs(&self, follower: JobFollower) -> Option<BTreeSet<JobId>> {
        lock(&self.jobs)[follower as usize].replace(BTreeSet::new())
    }

    /// Lets the follower read all records again.
    pub(crate) fn forget_jobs(&self, follower: JobFollower) {
        lock(&self.jobs)[follower as usize] = None;
    }

    pub(crate) fn take_people(&self) -> Option<BTreeSet<String>> {
        lock(&self.people_names).replace(BTreeSet::new())
    }

    pub(crate) fn transitions(&self) -> broadcast::Receiver<Transition> {
        self.transitions.subscribe()
    }

    fn note_transition(&self, group: GroupId, record: &GroupRecord, view: &View) {
        let is_coordinator = record.claim.is_some_and(|claim| claim.coordinator == view.me);
        let Some(before) = view.groups.get(&group).filter(|before| is_coordinator && !before.record.is_finished())
        else {
            return;
        };
        let transition = if record.is_finished() {
            Transition::Ended(group)
        } else if before.record.tally == Tally::default() && record.tally.running > 0 {
            Transition::Started(group)
        } else {
            return;
        };
        let mut recent = lock(&self.recent);
        if !recent.contains(&transition) {
            recent.push_front(transition);
            recent.truncate(RECENT_MAX);
            // Sending fails if nobody listens.
            let _ = self.transitions.send(transition);
        }
    }
}

/// Whether other jobs may have shown the values of this record until now.
fn is_deleted_origin(record: &Record) -> bool {
    match record {
        Record::Group(group) => group.marks.deleted && group.submitted.iter().any(|it| it.spec.options.cache.is_some()),
        Record::Job(job) => job.marks.deleted && proto::reuse::JobKey::of(job).is_some(),
        _ => false,
    }
}

fn change_of(key: &RecordKey, record: &Record) -> Option<Change> {
    match (key, record) {
        (RecordKey::Document(key), _) => Some(Change::Document(key.clone())),
        (RecordKey::Group(group), Record::Group(record)) => {
            ReplicaOrigin::of(&record.submitted.as_ref()?.spec).map(|origin| Change::Replica(origin.name, *group))
        }
        (RecordKey::Node(_), _) => Some(Change::Members),
        _ => None,
    }
}

/// Whether `record` belongs to a group that is new or whose marks may have changed. `view` is the state from before.
pub(crate) fn is_new_or_marked(view: &View, key: &RecordKey, record: &Record) -> bool {
    let (RecordKey::Group(group), Record::Group(record)) = (key, record) else { return false };
    view.groups.get(group).is_none_or(|before| before.record.marks != record.marks)
}
