//! Simulates the daemon around the core of a node: executes the effects of the core, and reports results as inputs.

use proto::cluster::message::{BUNDLES_MAX, Message};
use proto::history::entry::{Position, SignedEntry, VerifiedEntry};
use proto::history::event::Event;
use proto::model::codec;
use proto::model::job::{BundleRef, Ending, StartFailure};
use proto::{ContentId, JobState, NodeId};
use rand::RngExt as _;
use rules::effects::core_io::{Effect, Input, News, Reply};
use rules::storage::output_replication::JobArtifacts;

use super::invariants::i14_protocol;
use super::invariants::{Violation, i18_temporary, i29_changes, limits};
use super::runner::Phase;
use super::trace::brief_message;
use super::world::{SimEvent, SimMessage, World};

/// Maximum number of entries in one response. It is small, so that responses are often split.
const ENTRIES_MAX: usize = 24;
/// Pause before a commit is tried again that failed because the disk was full, in microseconds.
const COMMIT_RETRY_US: u64 = 2_000_000;

impl World {
    pub(crate) fn run_effect(&mut self, host: usize, effect: Effect) -> Result<(), Violation> {
        let life = self.hosts[host].life;
        match effect {
            Effect::Send { to, message } => {
                if !self.plan.churn {
                    limits::check_message(host, &message)?;
                }
                if let Message::Offer(offer) = &message {
                    i14_protocol::check(host, &self.hosts[host], &offer.spec)?;
                }
                self.send(host, to, message);
            }
            Effect::Listen { node, .. } => {
                if self.index.get(&node).is_some_and(|&peer| self.network.is_open(host, peer)) {
                    self.after(0, SimEvent::Feed { host, life, input: Box::new(Input::HostHeard(node)) });
                }
            }
            Effect::Store { ticket, entries } => {
                self.note_stored(host, &entries)?;
                if self.hosts[host].disk.write(ticket, entries) {
                    self.begin_sync(host);
                }
            }
            Effect::SendEntries { to, ranges } => {
                let (entries, more) = self.hosts[host].disk.read(&ranges, ENTRIES_MAX);
                let entries = entries.iter().map(|entry| entry.signed().clone()).collect();
                self.coverage.count(if more { "entries asked for in parts" } else { "entries asked for" });
                self.send(host, to, Message::Entries { entries, more });
            }
            Effect::Run(run) => self.on_run(host, *run)?,
            Effect::Halt(attempt) | Effect::Requeue(attempt) => self.halt(host, attempt),
            Effect::Preempt { attempt, for_job } => self.preempt(host, attempt, for_job)?,
            Effect::StartRank(attempt) => self.start_rank(host, attempt),
            Effect::EndRound { attempt, is_cancelled, others } => self.end_round(host, attempt, is_cancelled, others),
            Effect::SetTimeout { .. } => self.coverage.count("timeout changed"),
            Effect::Fetch { position, bundle, from } => self.fetch(host, position, bundle, self.index[&from]),
            Effect::Keep { artifacts, providers, skip_if_replicated } => {
                self.coverage.count("second copy ordered");
                let length_us = self.copy_us(artifacts.iter().flat_map(bundles_of));
                self.after(length_us, SimEvent::Copied { host, life, artifacts, providers, skip_if_replicated });
            }
            Effect::Take { from, files } => self.take(host, from, files),
            Effect::Exit { has_handed_over, .. } => self.on_exit(host, has_handed_over),
            Effect::Snapshot(order) => self.begin_snapshot_order(host, order),
            Effect::LookUp(job) => {
                let input = Box::new(self.hosts[host].look_up(job));
                let after = self.rng.random_range(50..2_000);
                self.after(after, SimEvent::Feed { host, life, input });
            }
            Effect::LoadSweep { group, definition } => self.load_sweep(host, group, &definition),
            Effect::Screen { group, attempts } => self.screen(host, group, &attempts),
            Effect::Reply { request, answer } => self.on_reply(host, request, answer)?,
            Effect::WakeAt(at) => {
                let wake_us = self.hosts[host].clock.global_us(at).max(self.now_us + 1);
                let wake_us = if self.plan.week { wake_us.next_multiple_of(super::week::TIMER_US) } else { wake_us };
                self.hosts[host].daemon.as_mut().expect("the core has just executed a step").wake_us = wake_us;
                self.schedule(wake_us, SimEvent::Wake { host, life });
            }
            Effect::News(news) => self.on_news(host, news)?,
        }
        Ok(())
    }

    fn on_reply(
        &mut self,
        host: usize,
        request: rules::effects::core_io::RequestId,
        answer: Reply,
    ) -> Result<(), Violation> {
        self.trace.mix(&[request.0]);
        self.services.on_reply(request);
        self.schedules.iter_mut().for_each(|schedules| schedules.on_reply(request));
        if answer == Reply::Written {
            self.checks.changes.on_written(request, host, &self.hosts[host])?;
        }
        let Reply::Accepted { held_by } = answer else { return Ok(()) };
        let group = self.requests[&request];
        self.checks.changes.on_accepted(group, host, &self.hosts[host])?;
        let holders: Vec<usize> = held_by.iter().map(|node| self.index[node]).collect();
        self.trace(|| format!("{host} -> accepts {group}, which is stored on {holders:?}"));
        self.coverage.count(if holders.len() > 1 { "accepted, held by two" } else { "accepted, held by one" });
        i18_temporary::on_accepted(group, &holders, &self.hosts)?;
        let submission = self.submissions.get_mut(&group).expect("only submissions are accepted");
        submission.held_by = Some(holders.clone());
        submission.accepted_us = Some(self.now_us);
        let manifest = submission.spec.bundle.map(|bundle| bundle.manifest);
        if manifest.is_some() {
            self.maybe_disconnect_holders(&holders);
        }
        self.checks.accepted.on_accepted(group, holders, manifest, &self.hosts)
    }

    fn on_news(&mut self, host: usize, news: News) -> Result<(), Violation> {
        if self.trace.is_printed() && !matches!(news, News::Decided(..)) {
            self.trace(|| format!("{host} -> {news:?}"));
        }
        match news {
            News::Leaving(_) => {}
            News::NodeUp(_) => self.on_members_changed(host),
            News::NodeDown(node) if self.plan.overload => {
                return Err(Violation::new("I20", format!("host {host} takes {} for dead", node.short())));
            }
            News::NodeDown(_) => {
                self.coverage.count("node down");
                self.on_members_changed(host);
            }
            News::TookOver(_) => self.coverage.count("take-over"),
            News::Quarantined(node) => {
                self.coverage.count("fork quarantined");
                if self.index.contains_key(&node) {
                    return Err(Violation::new("I7", format!("host {host} quarantined a correct member")));
                }
            }
            News::Snapshot { signers, .. } => {
                self.coverage.count(if signers > 1 { "snapshot made by two" } else { "snapshot made alone" });
            }
            News::Diverged(node) => {
                return Err(Violation::new(
                    "I4",
                    format!("host {host} and {} created different snapshots", node.short()),
                ));
            }
            News::Decided(group, jobs) => {
                self.trace(|| format!("{host} -> decides {group} {jobs:?}"));
                let hangs =
                    self.plan.hanging_disk && self.hosts.iter().any(|it| it.saturation.disk_until_us > self.now_us);
                let calm_for_us = if hangs { 0 } else { self.now_us - self.last_fault_us };
                if let Some(submission) = self.submissions.get(&group) {
                    self.checks.faults.on_decided(group, &jobs, submission, &self.hosts)?;
                }
                i18_temporary::on_decided(host, group, &jobs, &self.hosts)?;
                self.checks.rounds.on_decided(&jobs)?;
                self.checks.sweeps.on_decided(group, &jobs, &self.hosts[host])?;
                return self.checks.outcome.on_decided(host, &self.hosts, group, &jobs, self.now_us, calm_for_us);
            }
            News::EventDropped { kind, bytes } => {
                let what = format!("host {host} wanted to write an event of kind {kind} with {bytes} bytes");
                return Err(Violation::new("limits", what));
            }
            News::BadEntry(_) => self.coverage.count("bad entry refused"),
        }
        Ok(())
    }

    pub(crate) fn send(&mut self, from: usize, to: NodeId, message: Message) {
        // A forged log entry can add a member without a machine.
        let Some(&to) = self.index.get(&to) else { return };
        self.note_sent(from, to, &message);
        if !self.network.is_open(from, to) {
            return;
        }
        if self.plan.loss_permille > 0 && !self.faults_over && self.rng.random_range(0..1_000) < self.plan.loss_permille
        {
            return;
        }
        let latency_us = self.rng.random_range(self.plan.latency_us.clone());
        let sent_us =
            [from, to].map(|host| self.hosts[host].saturation.link_until_us).into_iter().fold(self.now_us, u64::max);
        let (at, epoch) = self.network.schedule(from, to, sent_us, latency_us);
        let parcel = if self.plan.encode {
            let bytes = codec::encode_bounded(&message).expect("a core only sends messages that others accept");
            self.trace.mix_bytes(&bytes);
            SimMessage::Bytes(bytes)
        } else {
            SimMessage::Message(Box::new(message))
        };
        self.schedule(at, SimEvent::Deliver { from, to, epoch, parcel });
    }

    pub(crate) fn on_deliver(
        &mut self,
        from: usize,
        to: usize,
        epoch: u64,
        parcel: SimMessage,
    ) -> Result<(), Violation> {
        if !self.network.is_open(from, to) || self.network.epoch(from, to) != epoch {
            return Ok(());
        }
        let message = match parcel {
            SimMessage::Message(message) => *message,
            SimMessage::Bytes(bytes) => codec::decode(&bytes).expect("an encoded message can be decoded"),
        };
        let from = self.hosts[from].id;
        let input = match message {
            Message::Fresh(entries) if !self.plan.raw => match self.verify(&entries) {
                Some(entries) => Input::Entries { from, entries, fresh: true, more: false },
                None => Input::Received { from, message: Message::Fresh(entries) },
            },
            Message::Entries { entries, more } if !self.plan.raw => match self.verify(&entries) {
                Some(entries) => Input::Entries { from, entries, fresh: false, more },
                None => Input::Received { from, message: Message::Entries { entries, more } },
            },
            message => Input::Received { from, message },
        };
        self.step(to, input)
    }

    /// Verifies all entries, each only once per run. Returns `None` if one of them is invalid.
    fn verify(&mut self, signed: &[SignedEntry]) -> Option<Vec<VerifiedEntry>> {
        let mut verified = Vec::with_capacity(signed.len());
        for entry in signed {
            let hash = ContentId::of(&entry.bytes);
            let known = self.verified.get(&hash).filter(|known| known.signed().signature == entry.signature);
            let entry = match known {
                Some(known) => known.clone(),
                None => entry.clone().verify().ok()?,
            };
            self.verified.entry(hash).or_insert_with(|| entry.clone());
            verified.push(entry);
        }
        Some(verified)
    }

    fn begin_sync(&mut self, host: usize) {
        let slow = !self.faults_over && self.plan.slow_disk == Some(host);
        let length_us = self.rng.random_range(self.plan.sync_us.clone()) * if slow { 50 } else { 1 };
        let life = self.hosts[host].life;
        self.schedule(
            self.now_us.max(self.hosts[host].saturation.disk_until_us) + length_us,
            SimEvent::Synced { host, life },
        );
    }

    pub(crate) fn on_synced(&mut self, host: usize, life: u64) -> Result<(), Violation> {
        if self.hosts[host].life != life || self.hosts[host].daemon.is_none() {
            return Ok(());
        }
        if self.hosts[host].disk_full {
            self.after(COMMIT_RETRY_US, SimEvent::Synced { host, life });
            return Ok(());
        }
        let (synced, again) = self.hosts[host].disk.end_sync();
        if again {
            self.begin_sync(host);
        }
        if synced.overruled {
            self.coverage.count("outcome overruled");
        }
        self.on_durable(host, &synced.entries)?;
        self.on_records_changed(host, &synced.changed);
        self.step(host, Input::Stored { ticket: synced.ticket, changed: synced.changed })
    }

    /// Handles entries that became durable, possibly at the moment of a crash.
    pub(crate) fn on_durable(&mut self, host: usize, entries: &[VerifiedEntry]) -> Result<(), Violation> {
        let own = self.hosts[host].id;
        for entry in entries {
            self.checks.log.on_durable(host, entry, &self.hosts[host].disk)?;
            for event in entry.events() {
                if let Event::AttemptFinished { finished, .. } = event
                    && entry.position().log.author == own
                    && let Some(process) = self.hosts[host].runner.processes.get(&finished.attempt)
                    && matches!(process.phase, Phase::Ended { .. })
                {
                    self.hosts[host].runner.processes.remove(&finished.attempt);
                }
            }
        }
        if self.plan.churn {
            return Ok(());
        }
        self.checks.merge.on_durable(host, &self.hosts[host].disk)
    }

    fn fetch(&mut self, host: usize, position: Position, bundle: BundleRef, from: usize) {
        let length_us = self.copy_us([&bundle]);
        let life = self.hosts[host].life;
        self.after(length_us, SimEvent::Fetched { host, life, position, bundle, from });
    }

    pub(crate) fn on_fetched(
        &mut self,
        host: usize,
        life: u64,
        position: Position,
        bundle: BundleRef,
        from: usize,
    ) -> Result<(), Violation> {
        if self.hosts[host].life != life || self.hosts[host].daemon.is_none() {
            return Ok(());
        }
        let complete = self.get_bundle(host, bundle.manifest, &[from]).is_ok();
        self.step(host, Input::Fetched { position, bundle, complete })
    }

    /// Returns the time for copying these bundles from another machine.
    fn copy_us<'a>(&mut self, bundles: impl IntoIterator<Item = &'a BundleRef>) -> u64 {
        let bytes: u64 = bundles.into_iter().map(|bundle| bundle.total_bytes).sum();
        self.rng.random_range(1_000..20_000) + bytes / 100
    }

    /// Copies the files of a job, if a node that has them is reachable.
    pub(crate) fn on_copied(
        &mut self,
        host: usize,
        life: u64,
        artifacts: Vec<JobArtifacts>,
        providers: &[NodeId],
        skip_if_replicated: bool,
    ) -> Result<(), Violation> {
        if self.hosts[host].life != life || self.hosts[host].daemon.is_none() {
            return Ok(());
        }
        let manifests: Vec<ContentId> = artifacts.iter().flat_map(bundles_of).map(|bundle| bundle.manifest).collect();
        let providers: Vec<usize> = providers.iter().map(|node| self.index[node]).collect();
        let reach = |at: &&usize| self.network.is_open(host, **at) && self.hosts[**at].daemon.is_some();
        let has_all = |at: &&usize| manifests.iter().all(|manifest| self.hosts[**at].disk.bundles.contains(manifest));
        let is_held = skip_if_replicated && providers.iter().filter(reach).filter(has_all).count() >= 2;
        let complete = is_held || manifests.iter().all(|&manifest| self.get_bundle(host, manifest, &providers).is_ok());
        self.coverage.count(if complete { "second copy made" } else { "second copy that could not be made" });
        self.step(host, Input::Kept { artifacts, complete })
    }

    /// Copies a bundle from a reachable machine that has it.
    pub(crate) fn get_bundle(
        &mut self,
        host: usize,
        manifest: ContentId,
        providers: &[usize],
    ) -> Result<(), StartFailure> {
        let has = |at: usize| self.hosts[at].disk.bundles.contains(&manifest);
        let reach = |at: usize| at == host || (self.network.is_open(host, at) && self.hosts[at].daemon.is_some());
        if has(host) {
            return Ok(());
        }
        if !providers.iter().any(|&at| has(at) && reach(at)) {
            return Err(StartFailure::BundleMissing(manifest));
        }
        if self.hosts[host].disk_full {
            return Err(StartFailure::DiskFull);
        }
        self.add_bundle(host, manifest);
        Ok(())
    }

    /// Stores the files of a job on this disk. The node informs the others about them.
    pub(crate) fn add_bundle(&mut self, host: usize, manifest: ContentId) {
        let disk = &mut self.hosts[host].disk;
        disk.bundles.insert(manifest);
        if disk.used_bundles.len() >= BUNDLES_MAX {
            disk.used_bundles.pop_front();
        }
        disk.used_bundles.push_back(manifest);
        self.report_bundles(host);
    }

    pub(crate) fn report_bundles(&mut self, host: usize) {
        let prefix = |manifest: &ContentId| *manifest.0.first_chunk().expect("a hash has 32 bytes");
        let input = Box::new(Input::Bundles(self.hosts[host].disk.used_bundles.iter().map(prefix).collect()));
        let life = self.hosts[host].life;
        self.after(1_000, SimEvent::Feed { host, life, input });
    }

    /// Records the entries that a core wants to store. Its own entries are new, so they are checked.
    fn note_stored(&mut self, host: usize, entries: &[VerifiedEntry]) -> Result<(), Violation> {
        let own = self.hosts[host].daemon.as_ref().expect("the core has just executed a step").core.own_log();
        for entry in entries.iter().filter(|entry| entry.position().log == own) {
            self.trace.mix_bytes(&entry.hash().0);
            limits::check_entry(host, entry)?;
            i29_changes::check_time(host, entry, self.hosts[host].now(self.now_us).unix_ms)?;
            self.checks.log.on_written(entry);
            self.verified.insert(entry.hash(), entry.clone());
            for event in entry.events() {
                if self.trace.is_printed() && !matches!(event, Event::Outcomes { .. } | Event::GroupSubmitted { .. }) {
                    self.trace(|| format!("{host} -> writes {event:?}"));
                }
                self.count_event(event);
                if let Event::TrialPlanned { job, plan } = event {
                    self.checks.sweeps.on_planned(*job, plan, &self.submissions[&job.group].spec, &self.hosts[host])?;
                }
            }
        }
        Ok(())
    }

    fn count_event(&mut self, event: &Event) {
        let path = match event {
            Event::AttemptLost { reason: proto::model::job::LostReason::NodeDown, .. } => "attempt lost: node down",
            Event::AttemptLost { .. } => "attempt lost: not found",
            Event::AttemptFinished { finished, .. } if matches!(finished.ending, Ending::Lost(_)) => {
                "attempt lost: not found"
            }
            Event::AttemptFinished { finished, .. } if finished.attempt.number > 1 => "attempt after the first",
            Event::TrialPlanned { plan, .. } if plan.inherits.is_some() => "trial copies another one",
            Event::SweepEnded { .. } => "sweep ended early",
            Event::Outcomes { jobs, .. } => {
                for job in jobs {
                    self.coverage.count(match (&job.ending, job.ending.state()) {
                        (Ending::Lost(proto::model::job::LostReason::CrashLimit), _) => "attempt lost: crash limit",
                        (Ending::NotStarted(StartFailure::Dependency(_)), _) => "dependency never",
                        (_, JobState::Completed) => "job completed",
                        (_, JobState::Stopped) => "job stopped",
                        _ => "job failed",
                    });
                }
                return;
            }
            _ => return,
        };
        self.coverage.count(path);
    }

    fn note_sent(&mut self, from: usize, to: usize, message: &Message) {
        if self.trace.is_printed()
            && !matches!(message, Message::Membership(_) | Message::Advert(_) | Message::Digest(_))
        {
            self.trace(|| format!("{from} -> {to}: {}", brief_message(message)));
        }
        let path = match message {
            Message::Offer(offer) => return self.checks.once.on_offer(from, to, offer, &mut self.coverage),
            Message::OfferReply(reply) if !reply.refused.is_empty() => "offer refused",
            Message::Pull { .. } => "request for jobs",
            Message::Cancel(_) => "cancel",
            Message::TakeOverReply { holding, .. } if !holding.is_empty() => "take-over answered with attempts",
            Message::Want(_) => "entries wanted",
            Message::Snapshot(proto::history::snapshot::SnapshotMessage::Signed(_)) => "snapshot instead of entries",
            _ => return,
        };
        self.coverage.count(path);
    }
}

/// Returns all bundles to copy.
fn bundles_of(artifacts: &JobArtifacts) -> impl Iterator<Item = &BundleRef> {
    artifacts.outputs.iter().chain(&artifacts.tracked)
}
