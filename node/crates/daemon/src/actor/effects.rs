//! Executes the effects of the core. Work that may take long runs in a task, which reports its result to the loop.

use proto::cluster::message::{BUNDLES_MAX, MESSAGE_MAX, Message};
use proto::history::log::EntryRange;
use proto::history::record::{GroupRecord, Record, RecordKey};
use proto::model::job::BundleRef;
use proto::people::hours::lost_end_event;
use proto::sweep::{ROUNDS_MAX, generator_id, round_group};
use proto::{GroupId, JobState, NodeId};
use rules::storage::output_replication::JobArtifacts;
use rules::{Effect, Input};

use super::LoopActor;
use crate::context::Context;
use crate::error::NodeError;
use crate::spawn;
use crate::task_report::TaskReport;

/// Maximum size of the entries that are sent for one request. The peer requests the rest afterwards.
const ENTRIES_MAX_BYTES: usize = 4 << 20;

impl LoopActor {
    pub(super) fn run_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Send { to, message: Message::Hold { position, bundle: Some(bundle) } } => {
                self.ask_to_hold(to, position, bundle)
            }
            Effect::Send { to, message } => self.context.send(to, &message),
            Effect::Listen { node, within } => self.listen(node, within),
            Effect::Store { ticket, entries } => {
                let own = entries.iter().filter(|entry| entry.position().log.author == self.context.me);
                let ends = own
                    .flat_map(|entry| entry.events())
                    .filter_map(|event| lost_end_event(event, crate::context::unix_ms()));
                Vec::from_iter(ends).into_iter().for_each(|event| self.write(event));
                self.state.commits.push(ticket, entries);
                self.commit_waiting();
            }
            Effect::SendEntries { to, ranges } => self.send_entries(to, ranges),
            Effect::Run(run) => {
                self.note_bundle(run.spec.bundle);
                self.attempts.run(*run);
            }
            Effect::Halt(attempt) => {
                let mut reports = Vec::new();
                self.attempts.halt(attempt, &mut reports);
                self.on_reports(reports);
            }
            Effect::Preempt { attempt, .. } => {
                self.attempts.note_preemption(attempt);
                self.run_effect(Effect::Halt(attempt));
            }
            Effect::Requeue(attempt) => {
                self.attempts
                    .note(attempt, "a user has requeued this job; it runs again, and uses no retry".to_owned());
                self.run_effect(Effect::Halt(attempt));
            }
            Effect::StartRank(attempt) => self.attempts.start_rank(attempt),
            Effect::EndRound { attempt, is_cancelled, others } => {
                self.attempts.end_round(attempt, (is_cancelled, others))
            }
            Effect::SetTimeout { attempt, timeout_s } => self.attempts.set_timeout(attempt, timeout_s),
            Effect::Fetch { position, bundle, from } => self.fetch(position, bundle, from),
            Effect::Keep { artifacts, providers, skip_if_replicated } => {
                self.keep(artifacts, providers, skip_if_replicated)
            }
            Effect::Take { from, files } => self.take(from, files),
            Effect::Exit { why, has_handed_over } => self.exit(why, has_handed_over),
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
            Effect::Screen { group, attempts } => self.screen(group, attempts),
            Effect::Reply { request, answer } => self.reply(request, answer),
            Effect::WakeAt(at) => self.state.wake = Some(at),
            Effect::News(news) => self.on_news(&news),
        }
    }

    fn screen(&self, group: GroupId, attempts: Vec<proto::AttemptId>) {
        let (jobs, reports) = (self.jobs.clone(), self.reports.0.clone());
        spawn::task(async move {
            let found = crate::jobs::reuse::screen(&jobs, group, attempts).await;
            let found = found.inspect_err(|error| tracing::warn!(%group, %error, "cannot look for equal jobs yet"));
            let _ = reports.send(TaskReport::Input(Input::Screened { group, must_run: found.unwrap_or_default() }));
        });
    }

    fn send_entries(&self, to: NodeId, ranges: Vec<EntryRange>) {
        let context = self.context.clone();
        spawn::blocking(move || {
            if context.store.damage().read(proto::history::mending::JournalDamage::withholds_entries) {
                return;
            }
            for message in entries_for(&context, &ranges) {
                context.send(to, &message);
            }
        });
    }

    fn keep(&self, artifacts: Vec<JobArtifacts>, providers: Vec<NodeId>, skip_if_replicated: bool) {
        let (replication, reports) = (self.replication.clone(), self.reports.0.clone());
        spawn::task(async move {
            let kept = replication.keep(&artifacts, &providers, skip_if_replicated).await;
            if let Err(error) = &kept {
                tracing::debug!(job = %artifacts[0].job, jobs = artifacts.len(), %error, "the second copy could not be made yet");
            }
            let _ = reports.send(TaskReport::Input(Input::Kept { artifacts, complete: kept.is_ok() }));
        });
    }

    /// For a dependency, a sweep runs until its last round and its generator have ended.
    fn add_state_of_all_rounds(&self, id: GroupId, first: &mut GroupRecord) -> Result<(), NodeError> {
        self.context.add_sweep_state(id, first)?;
        let Some(state) = &mut first.sweep_state else { return Ok(()) };
        let read = |group| self.context.group(group).transpose();
        for part in
            read(generator_id(id)).into_iter().chain((1..ROUNDS_MAX).map_while(|round| read(round_group(id, round))))
        {
            if !part?.is_finished() {
                *state = JobState::Running;
            }
        }
        Ok(())
    }

    fn look_up(&mut self, job: proto::JobId) {
        let group = match self.context.store.record(&RecordKey::Group(job.group)) {
            Ok(Some(Record::Group(mut record))) => {
                self.add_state_of_all_rounds(job.group, &mut record).ok().map(|()| Box::new(record))
            }
            _ => None,
        };
        let record = match self.context.store.record(&RecordKey::Job(job)) {
            Ok(Some(Record::Job(record))) => Some(Box::new(record)),
            _ => None,
        };
        self.state.inputs.push(Input::LookedUp { job, group, record });
    }

    /// Tells the core that this node has the bundle, or will have it soon. Jobs with this bundle are then preferably
    /// placed here.
    pub(super) fn note_bundle(&mut self, bundle: Option<BundleRef>) {
        let Some(prefix) = bundle.and_then(|bundle| bundle.manifest.0.first_chunk().copied()) else { return };
        if self.state.bundles.front() == Some(&prefix) {
            return;
        }
        self.state.bundles.retain(|known| *known != prefix);
        self.state.bundles.push_front(prefix);
        self.state.bundles.truncate(BUNDLES_MAX);
        self.state.inputs.push(Input::Bundles(self.state.bundles.iter().copied().collect()));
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
