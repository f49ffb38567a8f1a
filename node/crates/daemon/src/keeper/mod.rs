//! The keeper: it keeps every item of the inventory on enough permanent nodes, and knows whether that is so.
//! `rules::keeping` has its rules, and `docs/design/replication.md` its design.
//!
//! A *pass* (`pass.rs`) asks the members (`members.rs`) what they have. `survey.rs` counts the answers, `repair.rs`
//! fetches what this node should have, and `report.rs` tells users. `check.rs` hashes the disk, and `damage.rs` mends it.
//! This file decides when a pass is made, and answers other keepers. The keeper removes nothing; `cleanup` does.

mod check;
mod damage;
mod handover;
pub(crate) mod members;
pub(crate) mod pass;
mod repair;
mod report;
mod survey;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::storage::DamagedFile;
use futures::future::join_all;
use proto::NodeId;
use proto::version::to_text;
use rules::keeping::{COPIES, REPAIR_AFTER};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use crate::changes::Change;
use crate::context::Context;
use crate::error::NodeError;
use crate::peer_messages::keeper::{KeeperRequest, KeeperResponse};
use crate::peer_requests::PeerCall;
use crate::private::PrivateValues;
use crate::replication::Replication;
use crate::spawn;
use crate::spawn::lock;
use crate::versions::Versions;
pub use report::Sight;
use survey::Survey;

/// Interval in which the keeper looks whether a pass is due.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Minimum time between two passes, for each member. A pass asks all of them.
const PAUSE_PER_NODE: Duration = Duration::from_millis(200);
/// Time until the next pass if records have changed, if repairs wait, and if nothing happens.
const AFTER_CHANGES: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(30);
const EVERY: Duration = Duration::from_secs(600);
/// A healthy keeper rests this many times as long as its last pass took, but not longer than [`REST_MAX`].
const REST_FACTOR: u32 = 300;
const REST_MAX: Duration = Duration::from_secs(6 * 3_600);

/// The settings of the keeper.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeeperConfig {
    /// The highest number of all members counts.
    pub copies: usize,
    /// Time for which the copies on a silent node are not replaced.
    pub repair_after: Duration,
}

impl Default for KeeperConfig {
    fn default() -> Self {
        Self { copies: COPIES, repair_after: REPAIR_AFTER }
    }
}

pub struct FileKeeper {
    context: Arc<Context>,
    pub(crate) replication: Arc<Replication>,
    versions: Arc<Versions>,
    config: KeeperConfig,
    retention: Option<Duration>,
    state: Mutex<KeeperState>,
    /// Held during a survey.
    surveying: tokio::sync::Mutex<()>,
    survey: watch::Sender<Option<Arc<Survey>>>,
    woken: Notify,
    checker: check::Checker,
    private: Arc<PrivateValues>,
}

#[derive(Default)]
struct KeeperState {
    /// When each silent member was first missed, in milliseconds since 1970.
    away_since: BTreeMap<NodeId, u64>,
    /// When repairs last failed without any progress.
    failed_at: Option<Instant>,
    repaired_bytes: u64,
    /// The repaired bytes of all members at the last look at a handover.
    handed_over_bytes: Option<u64>,
    damaged: Vec<DamagedFile>,
    /// The last clean-up has found no way to get below `blobs_max`.
    is_stuck_above_limit: bool,
}

impl FileKeeper {
    pub(crate) fn new(
        versions: Arc<Versions>,
        private: Arc<PrivateValues>,
        config: KeeperConfig,
        retention: Option<Duration>,
    ) -> Self {
        Self {
            context: versions.context.clone(),
            replication: versions.replication.clone(),
            checker: check::Checker::load(&versions.context.home),
            versions,
            private,
            config,
            retention,
            state: Mutex::default(),
            surveying: Default::default(),
            survey: watch::Sender::new(None),
            woken: Notify::new(),
        }
    }

    /// Starts the tasks of a permanent node. They run until it shuts down.
    pub(crate) fn start(self: &Arc<Self>) {
        if !self.context.is_temporary {
            spawn::task(self.clone().survey_when_due());
            // A terabyte of old results must not hold up the code of a waiting job.
            spawn::task(self.clone().repair_all(true));
            spawn::task(self.clone().repair_all(false));
            spawn::task(self.clone().check_monthly());
            spawn::task(self.clone().mend_when_found());
        }
    }

    #[must_use]
    pub fn config(&self) -> KeeperConfig {
        self.config
    }

    pub(crate) fn set_stuck_above_limit(&self, is_stuck: bool) {
        lock(&self.state).is_stuck_above_limit = is_stuck;
    }

    /// Waits for the current survey. No other begins until the guard is dropped.
    pub(crate) async fn pause_surveys(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.surveying.lock().await
    }

    /// Asks the keepers of all nodes for a pass, after copies or secrets have changed.
    pub fn wake_all(self: &Arc<Self>) {
        let this = self.clone();
        spawn::task(async move {
            this.publish().await;
            this.woken.notify_one();
            this.ask_all(PeerCall::wake_keeper, LOOK_EVERY).await
        });
    }

    /// The name and the answer of each other permanent node.
    pub(crate) async fn ask_all<R>(
        &self,
        call: impl Fn() -> PeerCall<R>,
        limit: Duration,
    ) -> Result<Vec<(String, Option<R>)>, NodeError> {
        let mut others = self.roster().await?;
        others.retain(|it| it.node != self.context.me);
        let asked = others.into_iter().map(|it| {
            let answer = call().within(limit).send(&self.context, it.node);
            async move { (it.name, if it.is_connected { answer.await.ok() } else { None }) }
        });
        Ok(join_all(asked).await)
    }

    /// `None` for a request that has failed, or that another feature answers.
    pub(crate) async fn respond(self: &Arc<Self>, request: KeeperRequest) -> Option<KeeperResponse> {
        match request {
            KeeperRequest::Status => return Some(KeeperResponse::Json(to_text(&self.status().await.ok()?))),
            KeeperRequest::Holdings { roots, verify } => {
                return self.replication.answer(roots, verify).await.map(KeeperResponse::Holdings);
            }
            KeeperRequest::Secret(id) => return self.private.files.copy(id).map(KeeperResponse::Bytes),
            KeeperRequest::Damaged { id, offset } => {
                return self.damaged_bytes(id, offset).await.map(KeeperResponse::Bytes);
            }
            KeeperRequest::Frees(_) | KeeperRequest::TakeSecret(_) => return None,
            KeeperRequest::Take(job) => self.replication.take(job).await.ok()?.then_some(())?,
            KeeperRequest::Wake => self.woken.notify_one(),
            KeeperRequest::Check => self.checker.request(),
        }
        Some(KeeperResponse::Done)
    }

    async fn survey_when_due(self: Arc<Self>) {
        let mut retry = LOOK_EVERY;
        // The other nodes are connected by then.
        sleep(LOOK_EVERY).await;
        loop {
            match self.survey_now().await {
                Ok(survey) => {
                    retry = if survey.may_improve { RETRY_MAX.min(retry * 2) } else { LOOK_EVERY / 2 };
                    if self.wait_until_due(retry).await {
                        retry = LOOK_EVERY / 2;
                    }
                }
                Err(NodeError::Closing) => return,
                Err(error) => {
                    tracing::warn!(%error, "cannot count the copies of files");
                    sleep(RETRY_MAX).await;
                }
            }
        }
    }

    /// Returns whether the members have changed. Surveys that users ask for meanwhile count like others.
    async fn wait_until_due(&self, retry: Duration) -> bool {
        let (mut changes, mut woken_at) = (self.context.changes.watch(), None);
        loop {
            let members_changed =
                async { while let Change::Document(_) | Change::Replica(..) = changes.recv().await {} };
            tokio::select! {
                () = sleep(if woken_at.is_some() { PAUSE_PER_NODE } else { LOOK_EVERY }) => {}
                () = members_changed => sleep(PAUSE_PER_NODE).await,
                () = self.woken.notified() => woken_at = Some(Instant::now()),
            }
            changes = self.context.changes.watch();
            let Some(last) = self.last_survey() else { return false };
            let (rested, pause) =
                (last.began.elapsed().saturating_sub(last.took), PAUSE_PER_NODE * last.members.roster.len() as u32);
            woken_at.take_if(|at| *at < last.began);
            if rested < pause {
                continue;
            }
            if self.roster().await.is_ok_and(|now| now != last.members.roster) {
                return true;
            }
            let has_changed = self.context.changes.count.load(Ordering::Relaxed) != last.changes;
            let healthy =
                (last.took * REST_FACTOR).max(if has_changed { AFTER_CHANGES.max(pause * 15) } else { EVERY });
            let rest = match woken_at {
                Some(_) => last.took * 2,
                None if last.may_improve => healthy.min(retry.max(last.took * retry.as_secs().max(10) as u32)),
                None => healthy,
            };
            if rested >= rest.min(REST_MAX) {
                return false;
            }
        }
    }
}
