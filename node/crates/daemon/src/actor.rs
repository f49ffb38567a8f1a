//! The event loop of a node. It passes inputs to the core, which makes all decisions, and executes the effects that the
//! core returns. Work that may take long runs in tasks of its own, which report their results to the loop.
//!
//! The loop must never wait, because other nodes declare this one dead if its heartbeats are late. Therefore only `run`
//! and `close` are asynchronous. All other functions are ordinary ones, so they cannot wait for another task.
//!
//! Inputs are commands (`event_loop.rs`), network events, events of the runner and finished work. The loop ends
//! with `LoopCommand::Shutdown`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use proto::core_io::{News, Now, Reply, RequestError, RequestId, StoreTicket};
use proto::entry::VerifiedEntry;
use proto::event::{Event, Mark};
use proto::job::BundleRef;
use proto::keyring::SecretChange;
use proto::log::{EntryRange, VersionVector};
use proto::message::{Accepting, BUNDLES_MAX, MESSAGE_MAX, Message};
use proto::output_replication::JobArtifacts;
use proto::record::{NodeRecord, Record, RecordKey};
use proto::snapshot::SnapshotInput;
use proto::ticket::Ticket;
use proto::verdict::visible_state;
use proto::{Core, Effect, Input, JobState, NodeId, Timestamp, codec};
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::time::Instant;

use crate::archive::Archives;
use crate::cache::Cache;
use crate::changes::is_new_or_marked;
use crate::cluster::admission::Admission;
use crate::cluster::exclusion::{Exclusion, Membership};
use crate::cluster::net_orders::NetOrders;
use crate::cluster::peers::Peers;
use crate::context::{CLUSTER_LOG_TARGET, Context, NodeNews, unix_ms};
use crate::event_loop::{CommandInbox, LoopCommand, ViewSnapshot};
use crate::jobs::Jobs;
use crate::jobs::prepare::directories::take_unneeded_dirs;
use crate::jobs::running::attempts::{AttemptUpdate, LocalAttempts};
use crate::machine::Machine;
use crate::peer_messages::encode_control_message;
use crate::replication::Replication;
use crate::spawn;
use crate::task_report::{TaskReport, TrackUpdate};
use crate::unfinished::Unfinished;
use exec::client::{RunnerEvent, RunnerEvents};
use exec::protocol::ShutdownWhen;
use metrics::TagChange;
use net::{NetEvent, NetEvents};
use store::{CommitQueue, Committed, StoreError};

/// Maximum number of inputs that are taken in one turn before the core processes them.
const BATCH_MAX: usize = 256;
/// Maximum size of the entries that are sent for one request. The peer requests the rest afterwards.
const ENTRIES_MAX_BYTES: usize = 4 << 20;
/// Time until a failed commit is tried again. A common reason for failures is a full disk.
const COMMIT_RETRY: Duration = Duration::from_secs(2);
/// Interval between checks for changes of the capacity that have causes outside of this program.
const REFRESH_EVERY: Duration = Duration::from_secs(10);
/// Maximum time to inform the runner that this node shuts down.
const GOODBYE_MAX: Duration = Duration::from_secs(5);
/// Maximum time to wait until the ends of interrupted jobs are in the log, after their grace period.
const INTERRUPT_MAX: Duration = Duration::from_secs(3);
/// Maximum number of streams that are served to peers at the same time. Further streams are closed at once.
pub(crate) const SERVED_MAX: usize = 256;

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
}

struct Closing {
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
        self.state.inputs.push(Input::Tick);
        self.probe_gpus();
        crate::replication::snapshots::offer(&self.context, &mut self.state.snapshots_offered);
        self.find_peers();
        loop {
            self.turn();
            if std::mem::take(&mut self.state.data_paths_changed) {
                self.refresh_capacity();
            }
            if self.may_close() {
                break;
            }
            let wake = self.state.wake.map(|at| self.started + Duration::from_millis(at.0));
            let wake = wake.into_iter().chain(self.attempts.check_package_for_successors().map(Instant::from_std));
            let wake = wake.chain(self.state.closing.as_ref().map(|closing| closing.deadline)).min();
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
        while !self.state.inputs.is_empty() {
            for input in std::mem::take(&mut self.state.inputs) {
                let effects = self.core.step(self.now(), input);
                for effect in effects {
                    self.run_effect(effect);
                }
            }
            self.attempts.flush();
        }
        self.attempts.watch_due();
        self.attempts.forget_recorded(|attempt| !self.core.is_recording(attempt));
        self.replication.set_copies_pending(self.core.copies_pending());
        self.replication.on_entries_written(&self.core.take_new_durable());
    }

    fn run_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Send { to, message } => {
                self.context.send(to, &message);
            }
            Effect::Store { ticket, entries } => {
                self.state.commits.push(ticket, entries);
                self.commit_waiting();
            }
            Effect::SendEntries { to, ranges } => self.send_entries(to, ranges),
            Effect::Run(run) => {
                let mut reports = Vec::new();
                self.note_bundle(run.spec.bundle);
                self.attempts.run(run.into(), &mut reports);
                self.on_reports(reports);
            }
            Effect::RunAfter { run, after } => self.attempts.run_after(run.into(), after),
            Effect::Release(attempt) => {
                let mut reports = Vec::new();
                self.attempts.release(attempt, &mut reports);
                self.on_reports(reports);
            }
            Effect::Withdraw(attempt) => {
                let mut reports = Vec::new();
                self.attempts.withdraw(attempt, &mut reports);
                self.on_reports(reports);
            }
            Effect::Halt(attempt) => {
                let mut reports = Vec::new();
                self.attempts.halt(attempt, &mut reports);
                self.on_reports(reports);
            }
            Effect::Fetch { position, bundle, from } => self.fetch(position, bundle, from),
            Effect::Keep { artifacts, providers, skip_if_replicated } => {
                self.keep(artifacts, providers, skip_if_replicated)
            }
            Effect::Review { oldest_unix_ms } => self.review(oldest_unix_ms),
            Effect::Snapshot(order) => {
                crate::replication::snapshots::run(self.context.clone(), self.reports.0.clone(), order)
            }
            Effect::LookUp(job) => self.look_up(job),
            Effect::LoadSweep { group, definition } => {
                let (store, reports) = (self.context.store.clone(), self.reports.0.clone());
                spawn::blocking(move || {
                    let loaded = crate::sweeps::load(store, group, &definition);
                    loaded.into_iter().for_each(|input| drop(reports.send(TaskReport::Input(input))));
                });
            }
            Effect::Reply { request, answer } => self.reply(request, answer),
            Effect::WakeAt(at) => self.state.wake = Some(at),
            Effect::News(news) => self.on_news(&news),
        }
    }

    /// Hands batches of entries to the store, as many as it accepts now.
    fn commit_waiting(&mut self) {
        while let Some((ticket, entries)) = self.state.commits.next_batch() {
            self.commit(ticket, entries);
        }
    }

    fn commit(&mut self, ticket: StoreTicket, entries: Vec<VerifiedEntry>) {
        let queued = self.context.store.commit_with(entries, self.report_commit(ticket));
        // This never has to wait, because `CommitQueue` hands out fewer batches than the store's queue can hold.
        // `unconstrained` prevents that tokio interrupts it to let other tasks run.
        let error = match tokio::task::unconstrained(queued).now_or_never() {
            Some(Ok(())) => return,
            Some(Err(error)) => error,
            None => StoreError::Closed,
        };
        let _ = self.reports.0.send(TaskReport::Stored { ticket, result: Err(error) });
    }

    /// A function that reports to the loop how a commit ended.
    fn report_commit(
        &self,
        ticket: StoreTicket,
    ) -> impl FnOnce(Result<Committed, StoreError>) + Send + 'static + use<> {
        let reports = self.reports.0.clone();
        move |result| {
            let _ = reports.send(TaskReport::Stored { ticket, result });
        }
    }

    fn on_stored(&mut self, ticket: StoreTicket, result: Result<Committed, StoreError>) {
        match result {
            Ok(committed) => {
                self.state.commits.on_success(ticket);
                self.note_changes(&committed.changed);
                // Changed records are reported as soon as they change. The ticket stays before the first batch that
                // failed.
                let ticket = self.state.commits.durable().unwrap_or(StoreTicket(0));
                self.state.inputs.push(Input::Stored { ticket, changed: committed.changed });
            }
            Err(error) => {
                if self.state.commits.on_failure(ticket) {
                    self.notice(format!("cannot write the log: {error}"));
                    tracing::error!(%error, "cannot write the log; it is tried again in two seconds");
                }
            }
        }
        if self.state.commits.wants_retry() {
            let reports = self.reports.0.clone();
            spawn::task(async move {
                tokio::time::sleep(COMMIT_RETRY).await;
                let _ = reports.send(TaskReport::RetryCommits);
            });
        }
        self.commit_waiting();
    }

    fn send_entries(&self, to: NodeId, ranges: Vec<EntryRange>) {
        let context = self.context.clone();
        spawn::blocking(move || {
            for message in entries_for(&context, &ranges) {
                context.send(to, &message);
            }
        });
    }

    /// Copies the bundle of a submission to this disk in a task, and reports [`Input::Fetched`].
    fn fetch(&self, position: proto::entry::Position, bundle: BundleRef, from: NodeId) {
        let (context, reports) = (self.context.clone(), self.reports.0.clone());
        spawn::task(async move {
            let fetched = context.blob_link.fetch_bundle(bundle.manifest, &[from]).await;
            let complete = match fetched {
                Ok(files) => {
                    let (blobs, ids) = (context.blobs.clone(), crate::bundle::contents(bundle.manifest, &files));
                    let sync = move || {
                        if !blobs.is_whole(bundle.manifest) {
                            blobs.sync(&ids)?;
                            blobs.mark_bundle_complete(bundle.manifest);
                        }
                        Ok::<_, blobs::BlobError>(())
                    };
                    matches!(spawn::blocking(sync).await, Ok(Ok(())))
                }
                Err(_) => false,
            };
            let _ = reports.send(TaskReport::Input(Input::Fetched { position, bundle, complete }));
        });
    }

    fn keep(&self, artifacts: Box<JobArtifacts>, providers: Vec<NodeId>, skip_if_replicated: bool) {
        let (replication, reports) = (self.replication.clone(), self.reports.0.clone());
        spawn::task(async move {
            let kept = crate::replication::copies::keep(&replication, &artifacts, &providers, skip_if_replicated).await;
            if let Err(error) = &kept {
                tracing::debug!(job = %artifacts.job, %error, "the second copy could not be made yet");
            }
            let _ = reports.send(TaskReport::Input(Input::Kept { artifacts, complete: kept.is_ok() }));
        });
    }

    fn review(&self, oldest_unix_ms: u64) {
        let (store, reports) = (self.context.store.clone(), self.reports.0.clone());
        spawn::blocking(move || match crate::replication::copies::review(&store, oldest_unix_ms) {
            Ok(artifacts) => drop(reports.send(TaskReport::Input(Input::Reviewed(artifacts)))),
            // The store has logged the error. The next review follows soon.
            Err(error) => tracing::debug!(%error, "cannot check which finished jobs need a second copy"),
        });
    }

    fn look_up(&mut self, job: proto::JobId) {
        let group = match self.context.store.record(&RecordKey::Group(job.group)) {
            Ok(Some(Record::Group(record))) => Some(Box::new(record)),
            _ => None,
        };
        let record = match self.context.store.record(&RecordKey::Job(job)) {
            Ok(Some(Record::Job(record))) => Some(Box::new(record)),
            _ => None,
        };
        self.state.inputs.push(Input::LookedUp { job, group, record });
    }

    fn reply(&mut self, request: RequestId, answer: Reply) {
        match (self.state.waiting.remove(&request), answer) {
            (Some(PendingRequest::Submit(asker)), Reply::Accepted { held_by }) => drop(asker.send(Ok(held_by))),
            (Some(PendingRequest::Submit(asker)), Reply::Refused(refusal)) => drop(asker.send(Err(refusal))),
            (Some(PendingRequest::Write(asker)), Reply::Written) => drop(asker.send(Ok(()))),
            (Some(PendingRequest::Write(asker)), Reply::Refused(refusal)) => drop(asker.send(Err(refusal))),
            _ => {}
        }
    }

    /// Writes the metrics, parameters and tags that a job reported into the log.
    fn write_update(&mut self, TrackUpdate { attempt, tracked, tags }: TrackUpdate) {
        let mark = |tag: TagChange| match tag.value {
            Some(value) => Mark::Tagged { key: tag.key, value },
            None => Mark::Untagged { key: tag.key },
        };
        let marks = tags.into_iter().map(|tag| Event::Marked { job: attempt.job, mark: mark(tag) });
        let tracked = tracked.map(|tracked| Event::AttemptTracked { attempt, tracked: Box::new(tracked) });
        self.state.inputs.extend(marks.chain(tracked).map(Input::Tracked));
    }

    fn stop_jobs_of_expelled(&mut self) {
        self.admission.stops(self.core.view()).into_iter().for_each(|event| self.write(event));
    }

    /// Appends an event without waiting for the result.
    fn write(&mut self, event: Event) {
        self.state.requests += 1;
        let request = RequestId(self.state.requests);
        self.state.inputs.push(Input::Write { request, event });
    }

    fn on_command(&mut self, command: LoopCommand) {
        match command {
            LoopCommand::Submit { group, spec, inline, reply } => {
                self.note_bundle(spec.bundle);
                let request = self.expect(PendingRequest::Submit(reply));
                self.state.inputs.push(Input::Submit { request, group, spec, inline });
            }
            LoopCommand::Write { event, reply } => {
                let request = self.expect(PendingRequest::Write(reply));
                self.state.inputs.push(Input::Write { request, event });
            }
            LoopCommand::WriteAll { first, last, reply } => {
                first.into_iter().for_each(|event| self.write(event));
                self.on_command(LoopCommand::Write { event: last, reply });
            }
            LoopCommand::RemoveMember { node, keep_jobs, reply } => {
                let event = self.admission.remove(self.core.view(), node, keep_jobs);
                self.peers.forget(node);
                let request = self.expect(PendingRequest::Write(reply));
                self.state.inputs.push(Input::Write { request, event: Event::MemberRemoved { node } });
                self.write(event);
                self.stop_jobs_of_expelled();
            }
            LoopCommand::View(reply) => drop(reply.send(self.snapshot())),
            LoopCommand::Explain { job, reply } => drop(reply.send(self.core.explain(job))),
            LoopCommand::Unfinished(reply) => drop(reply.send(Unfinished::of(self.core.view()))),
            LoopCommand::Ledger(reply) => drop(reply.send(self.core.view().ledger.clone())),
            LoopCommand::RefreshCapacity(reply) => {
                self.refresh_capacity();
                let _ = reply.send(());
            }
            LoopCommand::Pause(paused, reply) => {
                let accepting = if paused { Accepting::Paused } else { Accepting::Yes };
                self.state.inputs.push(Input::Accepting(accepting));
                let _ = reply.send(());
            }
            LoopCommand::Invite { ttl, revoke, reply } => {
                if revoke {
                    let event = self.admission.change_secret(self.core.view());
                    self.write(event);
                }
                let _ = reply.send(self.ticket(ttl));
            }
            LoopCommand::Shutdown { jobs, reply } => self.begin_shutdown(jobs, reply),
        }
    }

    fn expect(&mut self, waiting: PendingRequest) -> RequestId {
        self.state.requests += 1;
        let request = RequestId(self.state.requests);
        // The core replies to every request, also if the caller is gone. Then the entry is removed here.
        self.state.waiting.insert(request, waiting);
        request
    }

    fn snapshot(&self) -> ViewSnapshot {
        let view = self.core.view();
        ViewSnapshot {
            me: view.me,
            nodes: view.nodes.clone(),
            groups_unfinished: view.groups.len(),
            own_seq: self.core.durable().0.get(&self.core.own_log()).copied().unwrap_or(0),
            preparing: self.attempts.preparing().map(|job| (job, view.me)).collect(),
            own: VersionVector(self.core.durable().of(view.me).map(|head| (head.log, head.seq)).collect()),
            held: view.held.clone(),
            is_alone: view.peers().next().is_none(),
            outsiders: self.admission.outsiders(view),
        }
    }

    fn ticket(&self, ttl: Duration) -> Ticket {
        let expires = unix_ms().saturating_add(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        Ticket {
            cluster: self.context.cluster.0,
            cluster_name: self.context.cluster.1.clone(),
            secret: self.admission.secret().clone(),
            addrs: self.context.dialable_addrs().iter().map(ToString::to_string).collect(),
            expires_unix_ms: expires,
        }
    }

    /// With `stop_jobs`, the loop continues until the ends of the jobs are in the log. Other nodes cannot tell whether
    /// the jobs of a node that has left still run, so they would show them as running and wait for them.
    fn begin_shutdown(&mut self, stop_jobs: bool, reply: oneshot::Sender<()>) {
        if let Some(closing) = &mut self.state.closing {
            return closing.replies.push(reply);
        }
        let has_stopped_jobs = stop_jobs && self.attempts.interrupt_all();
        let mut deadline = Instant::now();
        if has_stopped_jobs {
            self.state.inputs.push(Input::Accepting(Accepting::Paused));
            deadline += self.attempts.longest_grace() + INTERRUPT_MAX;
        }
        self.state.closing = Some(Closing { has_stopped_jobs, stop_jobs, deadline, replies: vec![reply] });
    }

    fn may_close(&self) -> bool {
        let Some(closing) = &self.state.closing else { return false };
        let view = self.core.view();
        let is_replicated =
            view.peers().next().is_none() || self.core.durable().of(view.me).all(|head| view.held.covers(head));
        let is_late = closing.deadline <= Instant::now() && !(closing.has_stopped_jobs && self.attempts.is_storing());
        is_late || (self.attempts.is_empty() && is_replicated)
    }

    /// Ends the work of the node after the last turn. Only here may the loop wait.
    async fn close(&mut self) {
        if let Some(Closing { has_stopped_jobs: false, stop_jobs, .. }) = self.state.closing {
            let runner = self.attempts.runner();
            let last =
                async { if stop_jobs { runner.shutdown(ShutdownWhen::Now).await } else { runner.goodbye().await } };
            if !matches!(tokio::time::timeout(GOODBYE_MAX, last).await, Ok(Ok(()))) {
                tracing::warn!("the runner was not informed that this node shuts down");
            }
        }
        self.state.inputs.push(Input::Leave);
        self.turn();
        self.peers.save();
        self.admission.save();
        while let Some((ticket, entries)) = self.state.commits.take_waiting() {
            if self.context.store.commit_with(entries, self.report_commit(ticket)).await.is_err() {
                tracing::error!("the store was closed before all log entries were written");
            }
        }
        self.context.store.close().await;
        self.context.net.shutdown().await;
        // If this fails, the next start replaces the socket.
        let _ = std::fs::remove_file(self.context.home.cache_socket());
        for reply in self.state.closing.take().into_iter().flat_map(|closing| closing.replies) {
            let _ = reply.send(());
        }
    }

    fn on_net(&mut self, event: NetEvent) {
        match event {
            NetEvent::Connected(node, hello) => {
                tracing::info!(peer = %node.short(), version = %hello.version, "connected to a peer");
                if self.peers.met(node, &hello.listen_addrs) {
                    self.send_to_all(&Message::Addrs(vec![(node, hello.listen_addrs.clone())]));
                }
                let book = Message::Addrs(self.peers.address_book());
                self.context.send(node, &book);
                self.context.send(node, &self.admission.greeting(self.core.view(), node));
                self.membership.on_admitted();
                self.state.inputs.push(Input::Connected(node));
            }
            NetEvent::Disconnected(node) => {
                tracing::info!(peer = %node.short(), "disconnected");
                self.state.inputs.push(Input::Disconnected(node));
            }
            NetEvent::Refused(node) => self.state.inputs.push(Input::Refused(node)),
            NetEvent::Removed(node) => {
                // Anybody can claim this, but only members know whether it is true.
                if self.core.view().nodes.contains_key(&node) {
                    self.membership.exclude(Exclusion::Removed);
                }
            }
            NetEvent::TicketNeeded(node) => {
                if self.core.view().nodes.contains_key(&node) {
                    self.admission.on_ticket_needed(self.core.view());
                }
            }
            NetEvent::Frame { from, bytes } => self.on_frame(from, &bytes),
            other => tracing::debug!(event = ?other, "network"),
        }
    }

    fn on_frame(&mut self, from: NodeId, bytes: &[u8]) {
        match codec::decode::<Message>(bytes) {
            // The disk is too slow or full. The missing entries are requested again later.
            Ok(Message::Entries { .. }) if self.state.commits.is_full() => {
                tracing::debug!(peer = %from.short(), "entries were dropped because too many wait to be written to the disk");
            }
            // Many signatures are verified in another thread, because the loop must send heartbeats in time.
            Ok(Message::Entries { entries, more }) if entries.len() > 16 => {
                let reports = self.reports.0.clone();
                spawn::blocking(move || {
                    let entries = entries.into_iter().filter_map(|entry| entry.verify().ok()).collect();
                    let _ = reports.send(TaskReport::Input(Input::Entries { from, entries, fresh: false, more }));
                });
            }
            Ok(Message::SecretChanged(change)) => self.state.secret_changes.push((from, *change)),
            Ok(Message::Secret(secret)) => {
                let change = self.admission.change_to(secret);
                self.state.secret_changes.push((from, change));
            }
            Ok(Message::Addrs(book)) => self.state.reported_addrs.extend(book),
            Ok(message) => self.state.inputs.push(Input::Received { from, message }),
            Err(error) => tracing::warn!(peer = %from.short(), %error, "received an invalid message"),
        }
    }

    fn on_runner(&mut self, event: RunnerEvent) {
        let mut reports = Vec::new();
        if let RunnerEvent::Connected { runner, .. } = &event {
            self.attempts.set_runner_process(runner.runner);
        }
        match event {
            RunnerEvent::Connected { attempts, .. } if !self.state.adopted => {
                self.state.adopted = true;
                let adopted = self.attempts.adopt(attempts, &mut reports);
                let held: Vec<String> = adopted.iter().map(|adopted| adopted.attempt.file_name()).collect();
                if let Some(unneeded) = take_unneeded_dirs(&self.context.home.jobs(), &held) {
                    spawn::blocking(move || job_files::remove_tree(unneeded));
                }
                self.state.inputs.push(Input::Adopted { attempts: adopted });
            }
            RunnerEvent::Connected { attempts, .. } | RunnerEvent::Listed(attempts) => {
                self.attempts.on_runner_changed(&attempts, &mut reports)
            }
            RunnerEvent::Progress(progress) => self.attempts.on_progress(progress, &mut reports),
            RunnerEvent::Gone if self.state.closing.is_some() => {}
            RunnerEvent::Gone => tracing::warn!("lost the connection to the runner; reconnecting"),
        }
        self.on_reports(reports);
    }

    fn on_done(&mut self, done: AttemptUpdate) {
        let mut reports = Vec::new();
        self.attempts.on_done(done, &mut reports);
        self.on_reports(reports);
    }

    fn on_reports(&mut self, reports: Vec<TaskReport>) {
        reports.into_iter().for_each(|report| self.on_report(report));
    }

    fn on_report(&mut self, report: TaskReport) {
        match report {
            TaskReport::Input(mut input) => {
                // A snapshot does not report which documents it has changed.
                if let Input::Snapshot(SnapshotInput::Installed(installed)) = &mut input {
                    installed.changed.extend(self.context.people_records());
                }
                self.before_input(&input);
                self.state.inputs.push(input);
            }
            TaskReport::Tracked(update) => self.write_update(*update),
            TaskReport::Stored { ticket, result } => self.on_stored(ticket, result),
            TaskReport::RetryCommits => {
                self.state.commits.retry();
                self.commit_waiting();
            }
        }
    }

    /// Informs other parts of the node about what the core is about to learn.
    fn before_input(&mut self, input: &Input) {
        match input {
            Input::Fetched { bundle, complete: true, .. } => self.note_bundle(Some(*bundle)),
            Input::Snapshot(snapshot) => {
                if let SnapshotInput::Installed(installed) = snapshot {
                    self.note_changes(&installed.changed);
                    crate::cache::follow_snapshot(&self.cache);
                    self.context.changes.note_all();
                }
                crate::replication::snapshots::offer(&self.context, &mut self.state.snapshots_offered);
            }
            _ => {}
        }
    }

    /// Informs the cache, the archive, the jobs and event streams about changed records.
    fn note_changes(&mut self, changed: &[(RecordKey, Record)]) {
        crate::cache::follow(&self.cache, changed);
        self.archives.follow(changed);
        self.jobs.follow(changed);
        self.state.inputs.extend(crate::jobs::clients::drafts::published_files(changed).map(Input::Reviewed));
        self.context.changes.note(changed, self.core.view());
        for (key, record) in changed {
            match (key, record) {
                (RecordKey::Node(node), Record::Node(record)) if record.removed => {
                    self.admission.shut_out(*node);
                    self.peers.forget(*node);
                }
                (RecordKey::Node(node), Record::Node(NodeRecord { joined: Some((_, name, _)), .. })) => {
                    self.check_namesakes(*node, name);
                }
                (RecordKey::Group(group), Record::Group(record)) => {
                    if record.is_finished() && self.core.view().groups.contains_key(group) {
                        self.jobs.on_group_ended(*group);
                    }
                    let data = record.submitted.iter().flat_map(|submitted| &submitted.spec.requirement.data);
                    self.state.data_paths_changed |=
                        data.into_iter().any(|path| !self.state.data_wanted.contains(path));
                }
                (RecordKey::Job(job), Record::Job(record)) if self.context.news.receiver_count() > 0 => {
                    let group = self.core.view().groups.get(&job.group);
                    let submitted = group.and_then(|group| group.record.submitted.as_ref());
                    let state = submitted.map_or_else(
                        || crate::jobs::clients::client_runs::state(record),
                        |submitted| visible_state(&submitted.spec, *job, record),
                    );
                    if self.state.job_states.insert(*job, state) != Some(state) {
                        let _ = self.context.news.send(NodeNews::Job { job: job.to_string(), state });
                    }
                    if state.is_final() {
                        self.state.job_states.remove(job);
                    }
                }
                _ => {}
            }
        }
        if self.context.news.receiver_count() == 0 {
            self.state.job_states.clear();
        } else if changed.iter().any(|(key, record)| is_new_or_marked(self.core.view(), key, record)) {
            let _ = self.context.news.send(NodeNews::GroupsChanged);
        }
    }

    fn on_news(&self, news: &News) {
        if matches!(news, News::NodeUp(_) | News::NodeDown(_)) {
            let _ = self.context.changes.all.send(crate::changes::Change::Members);
        }
        let reported = match news {
            News::NodeUp(node) => {
                tracing::info!(target: CLUSTER_LOG_TARGET, peer = %node.short(), name = self.name_of(*node), "is up");
                NodeNews::NodeUp { node: node.to_string() }
            }
            News::NodeDown(node) => {
                tracing::info!(target: CLUSTER_LOG_TARGET, peer = %node.short(), name = self.name_of(*node), "is down");
                NodeNews::NodeDown { node: node.to_string() }
            }
            News::TookOver(group) => {
                tracing::info!(target: CLUSTER_LOG_TARGET, %group, "this node now coordinates the group");
                NodeNews::TookOver { group: group.to_string() }
            }
            News::Quarantined(node) => NodeNews::Notice {
                text: format!(
                    "node {} writes two different logs with one key, perhaps because its disk was cloned; its log entries are ignored; start one of the two nodes with a new data directory",
                    node.short()
                ),
            },
            News::BadEntry(node) => {
                NodeNews::Notice { text: format!("node {} sent a log entry with an invalid signature", node.short()) }
            }
            News::Snapshot { entries, signers } => {
                tracing::info!(entries, signers, "this node now uses a new snapshot of the log");
                return;
            }
            News::EventDropped { kind, bytes } => NodeNews::Notice {
                text: format!(
                    "an event of {bytes} bytes (kind {kind}) is too large for the cluster's log and was not written; please report this bug"
                ),
            },
            News::Diverged(node) => NodeNews::Notice {
                text: format!(
                    "node {} has the same log entries as this node, but a different state; no snapshot is made with it; rebuild the index of both nodes (stop the node, remove store/sled in its data directory, start it again) and report this bug",
                    node.short()
                ),
            },
            News::Decided(..) => return,
        };
        if let NodeNews::Notice { text } = &reported {
            tracing::warn!("{text}");
        }
        let _: Result<usize, broadcast::error::SendError<NodeNews>> = self.context.news.send(reported);
    }

    fn name_of(&self, node: NodeId) -> &str {
        let seen = self.core.view().nodes.get(&node);
        seen.and_then(|seen| seen.record.joined.as_ref()).map_or("", |(_, name, _)| name)
    }

    /// Warns if another node has the same name, because users can then distinguish the two only by their IDs.
    fn check_namesakes(&self, node: NodeId, name: &str) {
        let me = (node != self.context.me && self.context.name == name).then_some(self.context.me);
        let mut others = self.core.view().nodes.keys().copied();
        let namesake = me.or_else(|| others.find(|&other| other != node && self.name_of(other) == name));
        if let Some(other) = namesake {
            self.notice(format!(
                "nodes {} and {} have the same name, {name}; start one of them with another --name",
                node.short(),
                other.short()
            ));
        }
    }

    fn notice(&self, text: String) {
        self.context.notice(text);
    }

    /// Checks for changes that have causes outside of this program.
    fn refresh(&mut self) {
        self.refresh_capacity();
        self.attempts.remove_unused_dirs();
        let jobs = self.jobs.clone();
        spawn::blocking(move || jobs.remove_unused_short_paths());
    }

    fn refresh_capacity(&mut self) {
        let (machine, reports) = (self.machine.clone(), self.reports.0.clone());
        let data_wanted = self.core.view().data_wanted();
        self.state.data_wanted.clone_from(&data_wanted);
        spawn::blocking(move || {
            if let Some(capacity) = machine.refresh(data_wanted) {
                let _ = reports.send(TaskReport::Input(Input::Capacity(Box::new(capacity))));
            }
        });
    }

    /// GPU drivers can take seconds to respond. The node accepts jobs before that.
    fn probe_gpus(&self) {
        let (machine, reports) = (self.machine.clone(), self.reports.0.clone());
        spawn::blocking(move || {
            machine.probe_gpus(|capacity| {
                let _ = reports.send(TaskReport::Input(Input::Capacity(Box::new(capacity))));
            });
        });
    }

    /// Passes the known addresses of members to the network and connects to them.
    fn find_peers(&mut self) {
        for (&node, addrs) in self.peers.known() {
            self.net_orders.learn_addrs(node, addrs.iter().cloned().collect());
        }
        self.keep_connected();
    }

    /// Keeps connections to all members. Does nothing if the members have not changed.
    fn keep_connected(&mut self) {
        let me = self.context.me;
        let known = self.core.view().nodes.keys().chain(self.peers.known().keys()).copied();
        let wanted: BTreeSet<NodeId> = known.filter(|&node| node != me).collect();
        if self.state.connected_members != wanted {
            self.state.connected_members.clone_from(&wanted);
            self.net_orders.keep_connected(wanted);
        }
    }

    /// Tells the core that this node has the bundle, or will have it soon. Jobs with this bundle are then preferably
    /// placed here.
    fn note_bundle(&mut self, bundle: Option<BundleRef>) {
        let Some(prefix) = bundle.and_then(|bundle| bundle.manifest.0.first_chunk().copied()) else { return };
        if self.state.bundles.front() == Some(&prefix) {
            return;
        }
        self.state.bundles.retain(|known| *known != prefix);
        self.state.bundles.push_front(prefix);
        self.state.bundles.truncate(BUNDLES_MAX);
        self.state.inputs.push(Input::Bundles(self.state.bundles.iter().copied().collect()));
    }

    fn send_to_all(&self, message: &Message) {
        let Some(bytes) = encode_control_message(message) else { return };
        let connected = self.core.view().nodes.iter().filter(|(_, seen)| seen.connected);
        for (&node, _) in connected.filter(|&(&node, _)| node != self.context.me) {
            let _ = self.context.net.send(node, bytes.clone());
        }
    }

    /// Stores addresses of members that other nodes reported. Addresses that a member reported itself take precedence.
    fn note_addrs(&mut self) {
        for (node, addrs) in std::mem::take(&mut self.state.reported_addrs) {
            let known = self.peers.known().contains_key(&node);
            if node == self.context.me || known || self.admission.is_removed(node) {
                continue;
            }
            self.peers.met(node, &addrs);
            let addrs = addrs.iter().filter_map(|addr| addr.parse().ok()).collect();
            self.net_orders.learn_addrs(node, addrs);
        }
    }

    /// Learns the addresses that members advertise, so that this node can connect to members that it has never met.
    fn learn_addrs(&mut self) {
        let news: Vec<(NodeId, Vec<String>)> = self
            .core
            .view()
            .nodes
            .iter()
            .filter(|&(&node, seen)| node != self.context.me && !seen.connected)
            .filter_map(|(&node, seen)| Some((node, seen.advert.as_ref()?.addrs.clone())))
            .collect();
        for (node, addrs) in news {
            let addrs = addrs.iter().filter_map(|addr| addr.parse().ok()).collect();
            self.net_orders.learn_addrs(node, addrs);
        }
    }
}

/// Messages with the stored entries of `ranges`, up to a size limit. The last message says whether there are more
/// entries.
fn entries_for(context: &Context, ranges: &[EntryRange]) -> Vec<Message> {
    let mut messages = Vec::new();
    let mut left = ENTRIES_MAX_BYTES;
    let mut more = false;
    for range in ranges {
        let mut range = *range;
        while range.first <= range.last {
            if left == 0 {
                more = true;
                break;
            }
            let Ok(entries) = context.store.read(range, MESSAGE_MAX / 2) else { break };
            let Some(last) = entries.last().cloned().and_then(|entry| entry.trust().ok()) else { break };
            let size: usize = entries.iter().map(|entry| entry.bytes.len() + 80).sum();
            left = left.saturating_sub(size);
            range.first = last.position().seq + 1;
            messages.push(Message::Entries { entries, more: false });
        }
    }
    if let Some(Message::Entries { more: last, .. }) = messages.last_mut() {
        *last = more;
    }
    messages
}

async fn sleep_until(wake: Option<Instant>) {
    match wake {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
