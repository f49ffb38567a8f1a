//! The state of storing the files of each attempt on this node, and what users must know about it. Other nodes ask for
//! these notices, because a node with a full disk cannot write them to the log.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use exec::protocol::Started;
use proto::{AttemptId, JobId, NodeId};

use crate::jobs::Jobs;
use crate::jobs::checkpoints::Saving;
use crate::jobs::tracks::imports::Imports;
use crate::peer_messages::payloads::StorageNotices;
use crate::peer_requests::PeerCall;
use crate::spawn::lock;

/// Maximum time to wait for the notices of another node.
const ANSWER_MAX: Duration = Duration::from_millis(500);
/// Maximum number of jobs in one answer, and maximum length of each text in characters.
const JOBS_MAX: usize = 32;
const TEXT_MAX: usize = 900;

/// The state of one attempt. It exists as long as the event loop has the attempt.
#[derive(Default)]
pub(crate) struct Storing {
    /// Locked while files are stored.
    pub(crate) saving: Mutex<Saving>,
    pub(crate) notices: Mutex<StorageNotices>,
    pub(crate) imports: Mutex<Imports>,
    pub(crate) started: OnceLock<Started>,
    /// When the checkpoint that it has got was saved.
    pub(crate) restored_unix_ms: OnceLock<u64>,
    /// Set when users have been told that it has not continued from there.
    pub(crate) began_again: OnceLock<()>,
    /// The requests of this daemon, and what it has found when it adopted the attempt.
    pub(crate) end_facts: Mutex<Vec<proto::ending::EndFact>>,
    pub(crate) rank: crate::jobs::rounds::RankNotes,
    /// The last listing that this rank has sent to rank 0.
    pub(crate) last_part: Mutex<proto::checkpoint::parts::PartListing>,
    pub(crate) environment: OnceLock<Arc<UsedEnvironment>>,
    /// `None` if its GPUs may idle, or if this daemon has not seen its start.
    pub(crate) gpu_use: Mutex<Option<proto::model::gpus::unused::GpuUseWatch>>,
    /// Notified when its processes have exited with success, while the runner still doubts that.
    pub(crate) exited_in_doubt: tokio::sync::Notify,
    /// What was wrong with its GPUs after its processes had exited.
    pub(crate) gpu_fault: OnceLock<Option<String>>,
    pub(crate) uses: Mutex<Option<UseWatch>>,
}

/// What is needed to tell the submitted files that an attempt has used.
pub(crate) struct UseWatch {
    pub(crate) reads: blobs::ReadWatch,
    /// The files from which its Python environment was built.
    pub(crate) of_environment: Vec<proto::reuse::observation::Observation>,
    pub(crate) has_shared_bytecode: bool,
}

/// The versions with which an attempt runs, and the record with which they were compared.
pub(crate) struct UsedEnvironment {
    pub(crate) versions: proto::cluster::environments::EnvironmentVersions,
    /// Whether the job also sees packages of the node, which are not listed.
    pub(crate) is_partial: bool,
    pub(crate) first: Option<proto::cluster::environments::FirstEnvironment>,
}

#[derive(Default)]
pub(crate) struct AllStoring(Mutex<BTreeMap<AttemptId, Weak<Storing>>>);

impl AllStoring {
    pub(crate) fn of(&self, attempt: AttemptId) -> Arc<Storing> {
        let mut all = lock(&self.0);
        all.get(&attempt).and_then(Weak::upgrade).unwrap_or_else(|| {
            let storing = Arc::default();
            all.retain(|_, other| other.strong_count() > 0);
            all.insert(attempt, Arc::downgrade(&storing));
            storing
        })
    }

    pub(super) fn forget(&self, attempt: AttemptId) {
        lock(&self.0).remove(&attempt);
    }

    fn all(&self) -> Vec<(AttemptId, Arc<Storing>)> {
        lock(&self.0).iter().filter_map(|(&attempt, storing)| Some((attempt, storing.upgrade()?))).collect()
    }

    /// Calls `work` unless files of `job` are being stored, and keeps its attempts from storing any meanwhile. Such
    /// files may be blobs that no record names yet.
    pub(crate) fn while_idle<T>(&self, job: JobId, work: impl FnOnce() -> T) -> Option<T> {
        let of_job: Vec<_> = self.all().into_iter().filter(|(attempt, _)| attempt.job == job).collect();
        let _locks = of_job.iter().map(|(_, storing)| storing.saving.try_lock().ok()).collect::<Option<Vec<_>>>()?;
        Some(work())
    }

    /// The attempts that store files now, or that have ended and are not recorded yet. `runs` tells those with a process.
    pub(crate) fn busy(&self, runs: impl Fn(AttemptId) -> bool) -> Vec<AttemptId> {
        let is_busy = |(attempt, storing): &(AttemptId, Arc<Storing>)| {
            storing.saving.try_lock().is_err() || (storing.started.get().is_some() && !runs(*attempt))
        };
        self.all().into_iter().filter(is_busy).map(|(attempt, _)| attempt).collect()
    }

    /// The jobs on this node whose files cannot be stored.
    pub(crate) fn notices(&self) -> Vec<(JobId, StorageNotices)> {
        let cut = |text: &str| text.chars().filter(|character| !character.is_control()).take(TEXT_MAX).collect();
        let notices = self.all().into_iter().filter_map(|(attempt, storing)| {
            let notices = lock(&storing.notices);
            let shown = StorageNotices { outputs: cut(&notices.outputs), checkpoint: cut(&notices.checkpoint) };
            (shown != StorageNotices::default()).then_some((attempt.job, shown))
        });
        notices.take(JOBS_MAX).collect()
    }
}

impl Jobs {
    /// The jobs on `worker` whose files cannot be stored. Empty if that node does not answer.
    pub async fn storage_notices(&self, worker: NodeId) -> Vec<(JobId, StorageNotices)> {
        if worker == self.context.me {
            return self.storing.notices();
        }
        PeerCall::storage_notices().within(ANSWER_MAX).send(&self.context, worker).await.unwrap_or_default()
    }
}
