//! The event loop of a node. It passes inputs to the core, which makes all decisions, and executes the effects that the
//! core returns. Work that may take long runs in tasks of its own, which report their results to the loop.
//!
//! The loop must never wait, because other nodes declare this one dead if its heartbeats are late. Therefore only `run`
//! and `close` are asynchronous. All other functions are ordinary ones, so they cannot wait for another task.
//!
//! Inputs are commands (`event_loop.rs`), network events, events of the runner and finished work. The loop ends
//! with `LoopCommand::Shutdown`.

mod commands;
mod commits;
mod effects;
mod holding;
mod network;
mod news;
mod problems;
mod refresh;
mod reports;
mod shutdown;
mod standstill;
mod temporary;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use proto::cluster::keyring::SecretChange;
use proto::model::time::Now;
use proto::{JobState, NodeId, Timestamp};
use rules::effects::core_io::{RequestError, RequestId};
use rules::{Core, Input};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::archive::Archives;
use crate::cache::Cache;
use crate::cluster::admission::Admission;
use crate::cluster::exclusion::Membership;
use crate::cluster::net_orders::NetOrders;
use crate::cluster::peers::Peers;
use crate::context::{Context, unix_ms};
use crate::event_loop::CommandInbox;
use crate::jobs::Jobs;
use crate::jobs::life::AttemptUpdate;
use crate::jobs::lifecycle::LocalAttempts;
use crate::machine::Machine;
use crate::replication::Replication;
use crate::spawn::sleep_until;
use crate::task_report::TaskReport;
use exec::client::RunnerEvents;
use net::NetEvents;
use store::CommitQueue;

/// Maximum number of inputs that are taken in one turn before the core processes them.
const BATCH_MAX: usize = 256;
/// Interval between checks for changes of the capacity that have causes outside of this program.
const REFRESH_EVERY: Duration = Duration::from_secs(10);

/// The event loop and everything that it owns.
pub(crate) struct LoopActor {
    pub(crate) core: Core,
    pub(crate) context: Arc<Context>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) replication: Arc<Replication>,
    pub(crate) archives: Arc<Archives>,
    pub(crate) cache: Arc<Cache>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) attempts: LocalAttempts,
    pub(crate) machine: Machine,
    pub(crate) admission: Admission,
    pub(crate) commands: CommandInbox,
    pub(crate) net: NetEvents,
    pub(crate) runner: RunnerEvents,
    pub(crate) done: mpsc::UnboundedReceiver<AttemptUpdate>,
    pub(crate) reports: (mpsc::UnboundedSender<TaskReport>, mpsc::UnboundedReceiver<TaskReport>),
    pub(crate) net_orders: NetOrders,
    pub(crate) peers: Peers,
    pub(crate) started: Instant,
    pub(crate) state: LoopState,
}

/// State that the loop keeps between turns.
#[derive(Default)]
pub(crate) struct LoopState {
    requests: u64,
    waiting: BTreeMap<RequestId, PendingRequest>,
    wake: Option<Timestamp>,
    inputs: Vec<Input>,
    adopted: bool,
    job_states: BTreeMap<proto::JobId, JobState>,
    /// The request to shut down, if there is one.
    closing: Option<Closing>,
    connected_members: BTreeSet<NodeId>,
    /// Secrets that other members have sent since the last turn.
    secret_changes: Vec<(NodeId, SecretChange)>,
    reported_addrs: Vec<(NodeId, Vec<String>)>,
    snapshots_offered: BTreeSet<proto::ContentId>,
    /// Prefixes of the manifests of bundles that were used on this node, the latest first.
    bundles: VecDeque<[u8; 8]>,
    /// Data paths whose existence was checked last, and whether newer jobs need other paths.
    data_wanted: BTreeSet<String>,
    data_paths_changed: bool,
    commits: CommitQueue,
    problems: problems::ProblemState,
    standstill: standstill::Standstill,
}

impl LoopState {
    pub(crate) fn with_inputs(first: impl IntoIterator<Item = Input>) -> Self {
        Self { inputs: first.into_iter().collect(), ..Self::default() }
    }
}

struct Closing {
    reason: rules::cluster::problem::StopReason,
    /// Whether the runner has received the order to stop all jobs.
    has_stopped_jobs: bool,
    stop_jobs: bool,
    /// The loop ends at this time at the latest.
    deadline: Instant,
    replies: Vec<oneshot::Sender<()>>,
}

/// The sender for the response to a request that the core has not answered yet.
enum PendingRequest {
    Submit(oneshot::Sender<Result<Vec<NodeId>, RequestError>>),
    Write(oneshot::Sender<Result<(), RequestError>>),
}

impl LoopActor {
    /// Runs until the node shuts down.
    pub(crate) async fn run(mut self) {
        let mut refresh = tokio::time::interval(REFRESH_EVERY);
        refresh.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut look = tokio::time::interval(problems::LOOK_EVERY);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        self.state.inputs.push(Input::Tick);
        self.listen_to_machine();
        crate::replication::snapshots::offer(&self.context, &mut self.state.snapshots_offered);
        self.find_peers();
        loop {
            self.turn();
            self.machine.set_reserved_gpus(&self.core.used().gpus);
            if std::mem::take(&mut self.state.data_paths_changed) {
                self.refresh_capacity();
            }
            if self.may_close() {
                break;
            }
            let wake = self.state.wake.map(|at| self.started + Duration::from_millis(at.0));
            let wake = wake.into_iter().chain(self.state.closing.as_ref().map(|closing| closing.deadline)).min();
            tokio::select! {
                command = self.commands.recv() => match command {
                    Some(command) => self.on_command(command),
                    None => break,
                },
                Some(event) = self.net.recv() => self.on_net(event),
                Some(event) = self.runner.recv() => self.on_runner(event),
                Some(done) = self.done.recv() => self.on_done(done),
                Some(report) = self.reports.1.recv() => self.on_report(report),
                () = sleep_until(wake) => self.state.inputs.push(Input::Tick),
                _ = look.tick() => self.look_for_problems(),
                _ = refresh.tick() => {
                    self.refresh();
                    let event = self.admission.refresh(self.core.view());
                    event.into_iter().for_each(|event| self.write(event));
                    self.stop_jobs_of_expelled();
                    self.learn_addrs();
                }
            }
            self.drain();
            self.note_addrs();
            self.forget_retired();
            self.peers.save_changes();
            self.keep_connected();
            for (from, change) in std::mem::take(&mut self.state.secret_changes) {
                self.admission.on_change(self.core.view(), from, change);
                self.stop_jobs_of_expelled();
            }
            self.admission.save_when_safe(&self.core);
        }
        let jobs = self.jobs.clone();
        self.close().await;
        jobs.remove_unused_short_paths();
    }

    /// Takes further events that have already arrived. Many inputs then share one commit, one message and one order to
    /// the runner.
    fn drain(&mut self) {
        for _ in 0..BATCH_MAX {
            if let Some(Some(event)) = self.runner.recv().now_or_never() {
                self.on_runner(event);
            } else if let Ok(report) = self.reports.1.try_recv() {
                self.on_report(report);
            } else if let Some(event) = self.net.try_recv() {
                self.on_net(event);
            } else if let Ok(done) = self.done.try_recv() {
                self.on_done(done);
            } else {
                return;
            }
        }
    }

    fn now(&self) -> Now {
        let at = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        Now { at: Timestamp(at), unix_ms: unix_ms() }
    }

    /// Passes the collected inputs to the core and executes the effects, until no inputs are left.
    fn turn(&mut self) {
        if self.state.standstill.is_active && self.state.closing.is_none() {
            return self.hold_inputs();
        }
        while !self.state.inputs.is_empty() {
            for input in std::mem::take(&mut self.state.inputs) {
                let effects = self.core.step(self.now(), input);
                for effect in effects {
                    self.run_effect(effect);
                }
            }
            self.attempts.flush();
        }
        // A finished preparation gives an order, but no input.
        self.attempts.flush();
        self.attempts.watch_due();
        self.attempts.forget_recorded(|attempt| !self.core.is_recording(attempt));
        self.replication.set_copies_pending(self.core.copies_pending());
        self.replication.on_entries_written(&self.core.take_new_durable());
    }
}
