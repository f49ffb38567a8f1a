//! The table of attempts that the event loop keeps. It passes messages between the core, the runner and the task of each
//! attempt (`life.rs`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use proto::ending::{SIGTERM, StopCause};
use proto::history::record::Checkpoint;
use proto::model::job::{Ending, LostReason, Usage};
use proto::{AttemptId, Member};
use rules::Input;
use rules::effects::core_io::Adopted;
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tracing::Instrument as _;

use crate::context::unix_ms;
use crate::jobs::attempt::collected::Collected;
use crate::jobs::attempt::{activity, layout};
use crate::jobs::life::{self, AttemptEnd, AttemptUpdate};
use crate::jobs::rounds::ending::RoundEnd;
use crate::jobs::running::watch;
use crate::jobs::tracks::usage::Meter;
use crate::jobs::{Jobs, LocalAttempt};
use crate::spawn;
use crate::task_report::TaskReport;
use exec::client::RunnerHandle;
use exec::protocol::{AttemptStatus, Ended, Event, JobOrder, ProcessId, REUSE_VARIABLE, ShutdownWhen, Started};

mod changes;
mod ranks;
mod remains;

/// The jobs of an array get their watch task only after this time, because many of them end earlier. The event loop
/// wakes up at least twice per second, so the task starts before its first check is due.
const WATCH_AFTER: Duration = Duration::from_millis(250);

/// All attempts that the core started on this node and whose end it does not know yet.
pub(crate) struct LocalAttempts {
    jobs: Arc<Jobs>,
    runner: RunnerHandle,
    table: BTreeMap<AttemptId, Live>,
    orders: Vec<JobOrder>,
    /// Attempts that have ended, until their end is durable in the log.
    ended: Vec<AttemptId>,
    /// Attempts that wait for [`WATCH_AFTER`], with the time of their start, oldest first.
    unwatched: VecDeque<(Instant, AttemptId)>,
    remains: remains::Remains,
    /// The attempts of rank 0 whose processes have ended, and that wait for the other ranks.
    round_ends: BTreeMap<AttemptId, tokio::sync::oneshot::Sender<RoundEnd>>,
    /// Whether the node shuts down with its jobs. Then no further attempt starts.
    is_interrupted: bool,
    done: mpsc::UnboundedSender<AttemptUpdate>,
}

/// An attempt that is being prepared, runs, or whose files are being collected.
struct Live {
    run: LocalAttempt,
    stage: AttemptStage,
    /// The task that watches the log and the checkpoints while the process runs.
    watch: Option<AbortHandle>,
    end: Option<oneshot::Sender<AttemptEnd>>,
}

impl Drop for Live {
    fn drop(&mut self) {
        self.end_watch();
    }
}

impl Live {
    fn tell(&mut self, end: AttemptEnd) {
        if self.end.take().is_some_and(|task| task.send(end).is_err()) {
            tracing::error!(attempt = %self.run.attempt, "the task of an attempt has ended early; please report this bug");
        }
    }

    fn end_watch(&mut self) {
        if let Some(watch) = self.watch.take() {
            watch.abort();
        }
    }
}

enum AttemptStage {
    Preparing,
    /// A rank waits until the others are prepared too.
    Prepared(Box<JobOrder>),
    /// The runner has received the order.
    Ordered,
    Collecting,
}

/// Reports the end of an attempt. Its last metrics come first: whoever sees the end also sees all results.
fn report_end(collected: Collected, reports: &mut Vec<TaskReport>) {
    let Collected { finished, inline, update, trace, used } = collected;
    reports.extend(used.map(|used| TaskReport::Input(Input::Tracked(used.event(finished.attempt)))));
    reports.extend(trace.map(|trace| TaskReport::Input(Input::Tracked(trace.event()))));
    reports.extend(update.map(TaskReport::Tracked));
    reports.push(TaskReport::Input(Input::Ended { finished, inline }));
}

impl LocalAttempts {
    /// Tasks send their results to `done`, and the event loop passes them to [`Self::on_done`]. The number of results
    /// is bounded by the number of attempts.
    pub(crate) fn new(jobs: Arc<Jobs>, runner: RunnerHandle, done: mpsc::UnboundedSender<AttemptUpdate>) -> Self {
        Self {
            jobs,
            runner,
            table: BTreeMap::new(),
            orders: Vec::new(),
            ended: Default::default(),
            unwatched: VecDeque::new(),
            remains: remains::Remains::default(),
            round_ends: BTreeMap::new(),
            is_interrupted: false,
            done,
        }
    }

    pub(crate) fn runner(&self) -> &RunnerHandle {
        &self.runner
    }

    /// Called when the node has connected to a runner, which runs as `runner`.
    pub(crate) fn set_runner_process(&self, runner: ProcessId) {
        self.jobs.processes.set_runner(runner);
        crate::jobs::prepare::place::publish(&self.jobs);
    }

    /// Starts an attempt, as the core has ordered.
    pub(crate) fn run(&mut self, run: rules::effects::core_io::Run) {
        if !self.is_interrupted {
            self.begin(self.jobs.begin_attempt(run), AttemptStage::Preparing);
        }
    }

    fn begin(&mut self, run: LocalAttempt, stage: AttemptStage) {
        let (sender, end) = oneshot::channel();
        let is_adopted = !stage.is_preparing();
        self.jobs.tracks.begin(&self.jobs.context.home, run.attempt);
        self.table.insert(run.attempt, Live { run: run.clone(), stage, watch: None, end: Some(sender) });
        let span = activity::span(run.attempt);
        let jobs = self.jobs.clone();
        let updates = self.done.clone();
        let life = async move {
            tokio::select! {
                biased;
                () = updates.closed() => {}
                _ = life::live(&jobs, &run, is_adopted, end, &updates) => {}
            }
        };
        spawn::blocking_task(Box::pin(life.instrument(span)));
    }

    /// Stops an attempt, as the core has ordered.
    pub(crate) fn halt(&mut self, attempt: AttemptId, reports: &mut Vec<TaskReport>) {
        match self.table.get(&attempt).map(|live| (&live.stage, live.run.clone())) {
            Some((AttemptStage::Preparing | AttemptStage::Prepared(_), _)) => self.end_unstarted(attempt, reports),
            Some((AttemptStage::Ordered, run)) => {
                // The order to start may be from the same turn. It must reach the runner before the order to stop.
                self.flush();
                if api::submit::Choices::of(&run.spec.env).is_run {
                    spawn::task(crate::jobs::running::interrupt::stop(self.jobs.clone(), self.runner.clone(), run));
                } else {
                    self.jobs.stop_processes(&self.runner, &run, StopCause::Daemon);
                }
            }
            Some((AttemptStage::Collecting, _)) | None => {}
        }
    }

    /// Orders the runner to stop all attempts and to exit. It reports them as lost. Attempts without a process get no
    /// end, because their coordinator takes them back when this node has left. Returns false, and does nothing, if
    /// there are no attempts or if the runner cannot be reached.
    pub(crate) fn interrupt_all(&mut self) -> bool {
        self.flush();
        // The first poll queues the order. If the socket is full, the rest is sent while events are received.
        if self.is_empty() || matches!(self.runner.shutdown(ShutdownWhen::Now).now_or_never(), Some(Err(_))) {
            return false;
        }
        self.is_interrupted = true;
        let mut unstarted = Vec::new();
        for (&attempt, live) in &self.table {
            self.jobs.note_end_request(attempt, StopCause::Shutdown, Some(SIGTERM));
            unstarted.extend(live.stage.is_preparing().then_some(attempt));
        }
        unstarted.into_iter().for_each(|attempt| self.discard(attempt));
        true
    }

    /// Ends the attempts without a process as on a full disk, so that their jobs wait for any node.
    pub(crate) fn give_back_unstarted(&mut self, inputs: &mut Vec<Input>) {
        let unstarted = Vec::from_iter(self.table.iter().filter(|(_, live)| live.stage.is_preparing()).map(|it| *it.0));
        for attempt in unstarted {
            self.discard(attempt);
            inputs.push(Input::Unprepared { attempt, why: Box::new(proto::model::job::StartFailure::DiskFull) });
        }
    }

    /// The longest grace period of all attempts.
    pub(crate) fn longest_grace(&self) -> Duration {
        self.table.values().map(|live| live.run.spec.options.grace()).max().unwrap_or_default()
    }

    /// Whether files of an ended attempt are being stored, and do not wait for room.
    pub(crate) fn is_storing(&self) -> bool {
        let is_stuck = |live: &Live| !spawn::lock(&live.run.state.notices).outputs.is_empty();
        self.table.values().any(|live| matches!(live.stage, AttemptStage::Collecting) && !is_stuck(live))
    }

    /// Whether all attempts have ended, and their ends are durable in the log.
    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty() && self.ended.is_empty()
    }

    /// Removes an attempt that did not start, with all its files.
    fn discard(&mut self, attempt: AttemptId) {
        self.jobs.tracks.end(attempt);
        if let Some(mut live) = self.table.remove(&attempt) {
            live.tell(AttemptEnd::Cancelled);
        }
    }

    /// Processes the result of a task.
    pub(crate) fn on_done(&mut self, done: AttemptUpdate, reports: &mut Vec<TaskReport>) {
        match done {
            AttemptUpdate::Prepared(attempt, prepared) => {
                let Some(live) = self.table.get_mut(&attempt).filter(|live| live.stage.is_preparing()) else { return };
                match prepared {
                    Ok(prepared) if !live.run.spec.round().is_empty() => {
                        live.stage = AttemptStage::Prepared(prepared);
                        reports.push(TaskReport::Input(Input::RankPrepared(attempt)));
                    }
                    Ok(prepared) => {
                        live.stage = AttemptStage::Ordered;
                        self.orders.push(*prepared);
                    }
                    Err(failure) if failure.is_unmet_requirement() => {
                        // Its task has removed the directory, so the same attempt can be offered again at once.
                        self.table.remove(&attempt);
                        self.jobs.tracks.end(attempt);
                        reports.push(TaskReport::Input(Input::Unprepared { attempt, why: Box::new(failure) }));
                    }
                    Err(failure) => {
                        // The log shows the progress of the preparation. It is stored like that of any attempt.
                        self.on_ended(never_started(attempt, Ending::NotStarted(failure)), reports);
                    }
                }
            }
            AttemptUpdate::Saved(attempt, Checkpoint { bundle, saved_unix_ms }) => {
                if self.table.contains_key(&attempt) {
                    reports.push(TaskReport::Input(Input::Checkpoint { attempt, bundle, saved_unix_ms }));
                }
            }
            AttemptUpdate::Vacated(attempt) => reports.push(TaskReport::Input(Input::Vacated(attempt))),
            AttemptUpdate::Collected(collected, times) => {
                let attempt = collected.finished.attempt;
                self.table.remove(&attempt);
                self.ended.push(attempt);
                reports.extend(times.and_then(|it| it.event(attempt)).map(|it| TaskReport::Input(Input::Tracked(it))));
                report_end(collected, reports);
                reports.extend(self.is_directory_wanted(attempt).then_some(TaskReport::Input(Input::Hurry)));
            }
        }
    }

    /// Processes events of the runner.
    pub(crate) fn on_progress(&mut self, progress: Vec<Event>, reports: &mut Vec<TaskReport>) {
        for report in progress {
            match report {
                Event::Started(started) => {
                    self.measure(&started, true);
                    match started.attempt.job.member {
                        Member::Only => self.watch(started.attempt, Instant::now()),
                        Member::Index(_) => self.unwatched.push_back((Instant::now(), started.attempt)),
                    }
                    let Started { attempt, started_unix_ms, .. } = started;
                    reports.push(TaskReport::Input(Input::Started { attempt, started_unix_ms }));
                    let restored = self.jobs.storing.of(attempt).restored_unix_ms.get().copied();
                    reports.extend(
                        restored.map(|saved_unix_ms| TaskReport::Input(Input::Restored { attempt, saved_unix_ms })),
                    );
                }
                Event::ExitedInDoubt(attempt) => self.jobs.storing.of(attempt).exited_in_doubt.notify_one(),
                Event::Ended(ended) => self.on_ended(ended, reports),
                // The process ended before the order to stop arrived. The runner reports that end separately.
                Event::Unknown(_) => {}
            }
        }
    }

    /// Starts to measure the resource usage of an attempt whose process runs.
    fn measure(&self, started: &Started, is_new: bool) {
        let Some(live) = self.table.get(&started.attempt) else { return };
        self.jobs.processes.add(started.process, live.run.clone());
        let _ = live.run.state.started.set(*started);
        let external = live.run.spec.external_process.as_ref();
        let process = external
            .map_or(started.process, |external| ProcessId { pid: external.pid, start_time: external.start_time });
        let is_new = is_new && external.is_none() && !live.run.spec.env.contains_key(REUSE_VARIABLE);
        let meter = Meter::new(process, live.run.reservation.cards(), is_new, Instant::now());
        let meter = meter.with_share(live.run.spec.requirement.gpu_share().is_some());
        let home = proto::image::has_image(&live.run.spec).then(|| self.jobs.context.home.dir().to_owned());
        let meter = meter.with_container(home.map(|home| (home, started.attempt)));
        self.jobs.tracks.measure(started.attempt, meter);
    }

    /// Starts to watch the jobs of arrays that have run for some time. Called in each turn of the event loop.
    pub(crate) fn watch_due(&mut self) {
        while let Some((began, attempt)) = self.unwatched.pop_front_if(|(began, _)| began.elapsed() >= WATCH_AFTER) {
            self.watch(attempt, began);
        }
    }

    /// Starts to watch the log and the checkpoints of an attempt, if its process still runs.
    fn watch(&mut self, attempt: AttemptId, began: Instant) {
        let Some(live) = self.table.get_mut(&attempt) else { return };
        if live.watch.is_none() && matches!(live.stage, AttemptStage::Ordered) {
            let (done, attempt) = (self.done.clone(), live.run.attempt);
            let on_saved = move |checkpoint| drop(done.send(AttemptUpdate::Saved(attempt, checkpoint)));
            let task = watch::watch(self.jobs.clone(), live.run.clone(), began, on_saved, self.runner.clone());
            live.watch = Some(spawn::task(task.instrument(activity::span(attempt))).abort_handle());
        }
    }

    fn on_ended(&mut self, ended: Ended, reports: &mut Vec<TaskReport>) {
        self.jobs.processes.remove(ended.attempt);
        let Some(live) = self.table.get_mut(&ended.attempt) else {
            // The runner has reported this end before, and the directory was removed then.
            self.ended.push(ended.attempt);
            return;
        };
        if matches!(live.stage, AttemptStage::Collecting) {
            return;
        }
        live.end_watch();
        live.stage = AttemptStage::Collecting;
        let round_end = ranks::report_exit(&mut self.round_ends, &live.run, &ended, reports);
        live.tell(AttemptEnd::Ended { ended, round_end });
    }

    /// Continues with the attempts that the runner holds when the daemon starts, and with those that have left files.
    pub(crate) fn adopt(&mut self, attempts: Vec<AttemptStatus>, reports: &mut Vec<TaskReport>) -> Vec<Adopted> {
        let mut adopted = Vec::new();
        self.jobs.workspaces.note_held(attempts.iter().map(AttemptStatus::attempt).collect());
        let leftovers = crate::jobs::running::leftovers::find(&self.jobs, &attempts);
        let mut attempts = Vec::from_iter(attempts.into_iter().chain(leftovers));
        // A job whose processes have exited may have passed its GPUs on. They belong to the youngest attempt.
        attempts.sort_by_key(|status| match status {
            AttemptStatus::Waiting(_) => Reverse(u64::MAX),
            AttemptStatus::Running(started) => Reverse(started.started_unix_ms),
            AttemptStatus::Ended(_) => Reverse(0),
        });
        for status in attempts {
            let mut runs = None;
            let (attempt, started_unix_ms, ended) = match status {
                // It waits for the server of a warm start.
                AttemptStatus::Waiting(attempt) => (attempt, 0, None),
                AttemptStatus::Running(started) => {
                    runs = Some(started);
                    (started.attempt, started.started_unix_ms, None)
                }
                // With a start, the core would take it for a running copy, and the downtime for its work.
                AttemptStatus::Ended(ended) => (ended.attempt, 0, Some(ended)),
            };
            if layout::is_recorded(&self.jobs, attempt) {
                // The log already contains the end of the attempt, but the runner was not informed before the restart.
                self.ended.push(attempt);
                continue;
            }
            let Some(mut run) = layout::recall(&self.jobs, attempt) else {
                // Without its specification, the attempt is useless. The coordinator starts another one.
                tracing::warn!(%attempt, "the runner holds an unknown attempt; its files are removed");
                self.ended.push(attempt);
                continue;
            };
            let gpus = &run.reservation.gpus;
            if !gpus.is_empty() && adopted.iter().any(|it: &Adopted| !it.reservation.gpus.is_disjoint(gpus)) {
                run.reservation = Default::default();
            }
            adopted.push(Adopted {
                attempt,
                spec: Box::new(run.spec.clone()),
                reservation: run.reservation.clone(),
                started_unix_ms,
            });
            let run = self.jobs.begin_attempt(run);
            let dir = layout::attempt_dir(&self.jobs.context.home, attempt);
            *spawn::lock(&run.state.end_facts) = exec::end_facts::read(&dir);
            self.begin(run, AttemptStage::Ordered);
            if let Some(started) = runs {
                self.measure(&started, false);
            }
            match ended {
                Some(ended) => self.on_ended(ended, reports),
                None => self.watch(attempt, Instant::now()),
            }
        }
        spawn::task(crate::workspaces::recover(
            self.jobs.workspaces.clone(),
            adopted.iter().map(|it| it.attempt).collect(),
        ));
        self.jobs.remove_other_containers(|attempt| self.table.contains_key(&attempt));
        adopted
    }

    /// Reports attempts as lost if the current runner does not know them. This happens when the runner was replaced.
    pub(crate) fn on_runner_changed(&mut self, attempts: &[AttemptStatus], reports: &mut Vec<TaskReport>) {
        let known: Vec<AttemptId> = attempts.iter().map(AttemptStatus::attempt).collect();
        let gone: Vec<AttemptId> = self
            .table
            .iter()
            .filter(|(attempt, live)| matches!(live.stage, AttemptStage::Ordered) && !known.contains(attempt))
            .map(|(&attempt, _)| attempt)
            .collect();
        for attempt in gone {
            if self.orders.iter().any(|order| order.start.attempt == attempt) {
                continue;
            }
            self.on_ended(never_started(attempt, Ending::Lost(LostReason::RunnerDown)), reports);
        }
    }

    /// The jobs whose files are being fetched or whose environment is being built.
    pub(crate) fn preparing(&self) -> impl Iterator<Item = proto::JobId> {
        self.table.iter().filter(|(_, live)| live.stage.is_preparing()).map(|(attempt, _)| attempt.job)
    }

    /// Sends the orders of this turn to the runner.
    pub(crate) fn flush(&mut self) {
        if !self.orders.is_empty()
            && let Err(error) = self.runner.start(std::mem::take(&mut self.orders))
        {
            tracing::warn!(%error, "cannot pass attempts to the runner");
        }
    }
}

fn never_started(attempt: AttemptId, ending: Ending) -> Ended {
    Ended { attempt, ending, usage: Usage::default(), started_unix_ms: 0, ended_unix_ms: unix_ms() }
}
