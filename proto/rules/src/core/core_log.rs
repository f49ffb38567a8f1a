//! The parts of the core that handle the log: received entries, entries that were written to disk, changed records, and
//! new events.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use proto::history::entry::{SignedEntry, VerifiedEntry};
use proto::history::event::{Event, FramedEvent};
use proto::history::log::StoreTicket;
use proto::history::log::{EntryRange, Offered};
use proto::history::newest;
use proto::history::record::{JobRecord, Record, RecordKey};
use proto::history::snapshot::{Installed, SnapshotInput};
use proto::injected_bug::{InjectedBug, is_injected};
use proto::model::id::{GroupId, JobId, NodeId};
use proto::model::time::Hlc;
use proto::model::time::Now;
use proto::people::PEOPLE;

use super::{Core, Storing};
use crate::effects::core_io::{Effect, News, Reply, RequestId};
use crate::effects::outbox::{Dropped, Out, PendingRequest};
use crate::storage::output_replication::{JobArtifacts, is_fresh, is_recent};

/// While a node catches up, the next part of the log arrives within this time.
const NEXT_PART_WITHIN: Duration = Duration::from_secs(3);

/// Whether coordinators write this document about people themselves. It changes no quota and no booking.
fn is_of_core(name: &str) -> bool {
    name.starts_with("usage/")
}

impl Core {
    /// Whether this node still fetches what the others have written in its absence.
    pub(super) fn is_catching_up(&mut self, now: Now) -> bool {
        if self.more_from.is_some() || self.snapshotting.is_fetching() {
            self.behind_until = now.at + NEXT_PART_WITHIN;
        }
        now.at < self.behind_until
    }

    /// Whether parts of the log are on their way that other nodes have written in this node's absence.
    #[must_use]
    pub fn awaits_entries(&self) -> bool {
        self.more_from.is_some() || self.snapshotting.is_fetching() || self.ticked_at < self.behind_until
    }

    pub(super) fn on_signed(
        &mut self,
        now: Now,
        from: NodeId,
        entries: Vec<SignedEntry>,
        fresh: bool,
        more: bool,
        out: &mut Out,
    ) {
        let mut verified = Vec::with_capacity(entries.len());
        for entry in entries {
            match entry.verify() {
                Ok(entry) => verified.push(entry),
                Err(_) => out.effects.push(Effect::News(News::BadEntry(from))),
            }
        }
        self.on_entries(now, from, verified, fresh, more, out);
    }

    pub(super) fn on_entries(
        &mut self,
        now: Now,
        from: NodeId,
        entries: Vec<VerifiedEntry>,
        fresh: bool,
        more: bool,
        out: &mut Out,
    ) {
        let mut taken = Vec::new();
        let mut gaps = BTreeMap::new();
        for entry in entries {
            let log = entry.position().log;
            if fresh && self.view.removed.contains(&log.author) {
                continue;
            }
            match self.log.offer(&entry) {
                Offered::Taken => taken.push(entry),
                Offered::Known => {}
                Offered::Gap(range) => {
                    gaps.entry(log).or_insert(EntryRange { last: entry.position().seq, ..range });
                }
                Offered::Forked => out.effects.push(Effect::News(News::Quarantined(log.author))),
            }
        }
        taken.iter().flat_map(VerifiedEntry::events).for_each(|event| self.worker.on_unstored(now, event));
        if !taken.is_empty() {
            self.store(now, taken, (Some(from), fresh), Vec::new(), out);
        }
        if !gaps.is_empty() {
            self.replication.want(now, from, gaps.into_values().collect(), out);
        }
        if more {
            self.behind_until = now.at + NEXT_PART_WITHIN;
            self.more_from = Some((from, StoreTicket(self.tickets)));
            self.ask_for_more(out);
        }
    }

    /// Requests more entries once the received ones are on disk. If it asked earlier, the same entries would be sent
    /// again.
    fn ask_for_more(&mut self, out: &mut Out) {
        let stored = |ticket| self.storing.front().is_none_or(|storing| storing.ticket > ticket);
        if let Some((from, _)) = self.more_from.take_if(|(_, ticket)| stored(*ticket)) {
            self.replication.on_more(from, out);
        }
    }

    fn store(
        &mut self,
        now: Now,
        entries: Vec<VerifiedEntry>,
        source: (Option<NodeId>, bool),
        writes: Vec<RequestId>,
        out: &mut Out,
    ) {
        self.tickets += 1;
        let ticket = StoreTicket(self.tickets);
        out.effects.push(Effect::Store { ticket, entries: entries.clone() });
        self.storing.push_back(Storing { ticket, began: now.at, entries, source, writes });
    }

    pub(super) fn on_stored(
        &mut self,
        now: Now,
        ticket: StoreTicket,
        changed: Vec<(RecordKey, Record)>,
        out: &mut Out,
    ) {
        let mut reported = Vec::new();
        while self.storing.front().is_some_and(|storing| storing.ticket <= ticket) {
            let storing = self.storing.pop_front().expect("just seen");
            self.congestion.on_stored(now.at, storing.began, self.view.nodes.len());
            for entry in storing.entries.iter().filter(|entry| entry.position().log == self.log.own()) {
                self.own_in_flight = false;
                for event in entry.events() {
                    match event {
                        Event::AttemptFinished { finished, .. } => reported.push(finished.attempt),
                        Event::AttemptStarted { attempt, .. } => {
                            self.worker.on_announced(*attempt, entry.position().seq);
                        }
                        _ => {}
                    }
                }
            }
            for request in storing.writes {
                out.effects.push(Effect::Reply { request, answer: Reply::Written });
            }
            self.replication.on_stored(now, &storing.entries, storing.source, &self.view, out);
        }
        self.on_changed(now, changed, out);
        self.worker.on_reported(&reported);
        self.checkpoints.forget(&reported);
        self.ask_for_more(out);
    }

    pub(super) fn on_snapshot(&mut self, now: Now, input: SnapshotInput, out: &mut Out) {
        match input {
            SnapshotInput::Made(made) => self.snapshotting.on_made(now, made, self.log.identity(), out),
            SnapshotInput::Installed(installed) => {
                let Installed { signed, logs, changed, floors, latest } = *installed;
                if !is_injected(InjectedBug::SnapshotHidesTime) {
                    self.log.hear(latest);
                }
                for author in self.log.raise(&logs) {
                    out.effects.push(Effect::News(News::Quarantined(author)));
                }
                self.replication.on_installed(&logs, &self.view, out);
                // `changed` has all documents about people that still exist.
                self.view.policy = proto::people::Policy::default();
                self.on_changed(now, changed, out);
                self.coordinator.reload_sweeps(now);
                if let Some(from) = self.snapshotting.on_installed(now, signed, floors, out) {
                    self.replication.on_more(from, out);
                }
            }
            SnapshotInput::Failed(id) => self.snapshotting.on_failed(now, id, out),
            SnapshotInput::Compacted(floors) => self.snapshotting.on_compacted(floors),
        }
    }

    /// Updates the view with changed records, first groups and then jobs. Afterwards it informs the parts of the core
    /// that depend on them.
    fn on_changed(&mut self, now: Now, changed: Vec<(RecordKey, Record)>, out: &mut Out) {
        let mut jobs = Vec::new();
        let mut groups = Vec::new();
        let mut finished = Vec::new();
        let mut ids = Vec::new();
        // The end of any job, or a higher quota, can let waiting jobs start.
        let had_quotas = self.view.policy.limits_running();
        for (key, record) in changed {
            match (&key, &record) {
                (RecordKey::Job(job), _) => jobs.push((*job, record)),
                (RecordKey::Group(group), Record::Group(new)) => {
                    groups.push(*group);
                    // Keep a finished group in the view until its jobs are processed, because they look it up.
                    if new.is_finished() { finished.push((key, record)) } else { self.view.on_record(&key, record) }
                }
                (RecordKey::Sweep(group), Record::Sweep(sweep)) => {
                    self.coordinator.on_sweep_record(*group, sweep, &self.view);
                    if sweep.is_paused() {
                        self.worker.return_group(now, *group, out);
                    }
                }
                (RecordKey::Trial(job), Record::Trial(trial)) => {
                    self.coordinator.on_trial_record(*job, trial.clone());
                    ids.push(*job);
                }
                _ => {
                    // The removed member may have coordinated groups or run jobs.
                    self.members_changed |= matches!(&record, Record::Node(node) if node.removed || node.is_retired());
                    // A quota may have been set, or a booking removed.
                    if matches!(&key, RecordKey::Document(key) if PEOPLE.covers(key) && !is_of_core(&key.name)) {
                        self.take_overs.is_unsure = true;
                        self.coordinator.mark_dirty();
                    }
                    self.view.on_record(&key, record);
                    if key == RecordKey::Node(self.view.me) {
                        self.worker.set_labels(self.view.own_labels());
                        self.coordinator.mark_dirty();
                    }
                }
            }
        }
        self.count_failures(now, &jobs, &finished);
        for (job, record) in jobs {
            if let Record::Job(record) = &record {
                self.worker.on_record(now, job, record, &self.view, out);
                self.checkpoints.note_displaced(job, record, &self.view);
                self.checkpoints.on_record(job, record, self.view.me, out);
                self.replicate_artifacts(now, job, record);
                self.coordinator.on_trial_job(job, record);
            }
            self.view.on_record(&RecordKey::Job(job), record);
            ids.push(job);
        }
        for job in ids {
            self.worker.on_job_edited(now, job, &self.view, out);
            self.coordinator.on_job(now, job, &self.view, out);
        }
        for (key, record) in finished {
            self.view.on_record(&key, record);
        }
        self.take_overs.fence_moved(&groups, &self.view, out);
        for &group in &groups {
            self.on_group_changed(now, group, out);
        }
        if !groups.is_empty() && !self.is_catching_up(now) {
            self.take_overs.take_contested(false, &self.view, out);
        }
        if had_quotas || self.coordinator.has_plan(&self.view) || self.coordinator.has_dependents() {
            self.coordinator.mark_dirty();
        }
    }

    /// A group that is submitted and `finished` in one batch is never in the view.
    fn count_failures(&mut self, now: Now, jobs: &[(JobId, Record)], finished: &[(RecordKey, Record)]) {
        let finished: BTreeMap<_, _> = finished.iter().map(|(key, record)| (key, record)).collect();
        for (job, record) in jobs {
            let group = match finished.get(&RecordKey::Group(job.group)) {
                Some(Record::Group(group)) => Some(group),
                _ => self.view.groups.get(&job.group).map(|live| &live.record),
            };
            if let (Record::Job(record), Some(submitted)) = (record, group.and_then(|it| it.submitted.as_ref()))
                && proto::reuse::origin(record).is_none()
            {
                self.view.failures.on_record(now, record, &submitted.spec);
            }
        }
    }

    /// Makes sure that a second node copies the files of a finished job, or the newest checkpoint of a running one.
    /// `record` must not be in the view yet.
    fn replicate_artifacts(&mut self, now: Now, job: JobId, record: &JobRecord) {
        if self.view.has_outcome(job) || !is_recent(now, record) || proto::reuse::origin(record).is_some() {
            return;
        }
        let known = self.view.groups.get(&job.group).and_then(|live| live.jobs.get(&job.member));
        let known = known.and_then(|known| JobArtifacts::checkpoint_of(job, known));
        let checkpoint =
            || JobArtifacts::checkpoint_of(job, record).filter(|artifacts| Some(artifacts) != known.as_ref());
        let artifacts = JobArtifacts::of(job, record).or_else(checkpoint);
        if let Some(artifacts) = artifacts {
            let is_fresh = is_fresh(now, self.started_at.unwrap_or(now.at), record);
            self.output_replication.want(now, artifacts, is_fresh, &self.view);
        }
    }

    fn on_group_changed(&mut self, now: Now, group: GroupId, out: &mut Out) {
        let own = self.log.own();
        if let Some(live) = self.view.groups.get(&group) {
            if let Some(claim) = live.record.claim {
                self.worker.on_claim_logged(group, claim, &self.view);
            }
            if live.record.stop.is_some() {
                self.worker.on_stop_requested(now, group, &self.view, out);
            }
            if live.record.marks.is_edited() {
                self.worker.on_group_edited(now, group, &self.view, out);
            }
            self.take_overs.on_group(group, live, &self.view, out);
        } else {
            self.take_overs.epochs.remove(&group);
        }
        let live = self.view.groups.get(&group);
        let fresh = live.is_some_and(|live| {
            let is_submitted_here =
                live.record.submitted.as_ref().is_some_and(|submitted| submitted.position.log == own);
            is_submitted_here && live.record.claim.is_some_and(|claim| claim.epoch == 1)
        });
        self.coordinator.on_group(now, group, fresh, &self.view, out);
    }

    /// Writes new events to this node's log. While an entry is being written to disk, later events wait and share the
    /// next entry.
    pub(super) fn write(&mut self, now: Now, may_wait: bool, out: &mut Out, effects: &mut Vec<Effect>) {
        for ((group, epoch), jobs) in std::mem::take(&mut out.outcomes) {
            effects.push(Effect::News(News::Decided(group, jobs.clone())));
            out.events.extend(Event::outcomes(group, epoch, jobs));
        }
        self.hand_over(now, out);
        for event in out.events.drain(..) {
            if let Some(Dropped { kind, bytes }) = self.outbox.push(event) {
                effects.push(Effect::News(News::EventDropped { kind, bytes }));
            }
        }
        self.collect_events_until = None;
        if self.own_in_flight || self.outbox.is_empty() || self.should_collect_events(now, may_wait) {
            return;
        }
        self.own_in_flight = true;
        self.collecting_since = None;
        self.pace.on_written(now.at);
        self.order_submissions(now);
        let (mut events, waiting) = self.outbox.take();
        self.append(now, &mut events, waiting, out);
    }

    /// Makes the waiting submissions the newest ones, if their own times would not. The time in an id comes from the
    /// clock of the client.
    fn order_submissions(&mut self, now: Now) {
        let is_log_ahead = self.log.is_ahead_of(now.unix_ms) && !is_injected(InjectedBug::ClockOrdersJobs);
        for group in self.outbox.submissions() {
            if is_log_ahead || Hlc::at(group.unix_ms()).is_in_future(now.unix_ms) {
                let dropped = self.outbox.push(newest::ordering(group));
                debug_assert_eq!(dropped, None, "a tag without a value is small");
            }
        }
    }

    /// Whether new events should wait for more events. They never wait if somebody waits for one of them, or if the node leaves.
    fn should_collect_events(&mut self, now: Now, may_wait: bool) -> bool {
        let is_urgent = self.outbox.is_urgent() || self.temporary.is_leaving();
        let congested = *self.collecting_since.get_or_insert(now.at) + self.congestion.patience(now.at, self.view.me);
        let until = self.pace.waits_until(now.at, self.worker.backlog(), self.view.nodes.len()).max(Some(congested));
        let until = until.max(may_wait.then_some(now.at + Duration::from_millis(1)));
        self.collect_events_until = until.filter(|&until| now.at < until && !is_urgent);
        self.collect_events_until.is_some()
    }

    fn append(
        &mut self,
        now: Now,
        events: &mut VecDeque<FramedEvent>,
        mut waiting: VecDeque<Option<PendingRequest>>,
        out: &mut Out,
    ) {
        let mut entries = Vec::new();
        let mut writes = Vec::new();
        while let Some(entry) = self.log.append_framed(now.unix_ms, events) {
            for waits in waiting.drain(..entry.events().len()).flatten() {
                match waits {
                    PendingRequest::Submission { request, group, bundle } => {
                        self.replication.on_submitted(now, request, group, entry.position(), bundle);
                    }
                    PendingRequest::Write(request) => writes.push(request),
                }
            }
            entries.push(entry);
        }
        self.store(now, entries, (None, false), writes, out);
    }
}
