//! Runs the attempts of this node: prepares them, hands them to the runner, and collects their files when they end. The
//! core decides what to run and what an end means; this file only does the work.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use proto::core_io::{Adopted, Run};
use proto::ending::{SIGTERM, StopCause};
use proto::event::AttemptFinished;
use proto::job::{Ending, LostReason, StartFailure, Usage};
use proto::record::Checkpoint;
use proto::verdict::is_node_specific;
use proto::{AttemptId, Input, Member};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tracing::Instrument as _;

use crate::context::unix_ms;
use crate::jobs::attempt::{activity, layout, trials};
use crate::jobs::collect::{Collected, finished};
use crate::jobs::prepare;
use crate::jobs::prepare::Prepared;
use crate::jobs::prepare::directories::{AttemptDir, SpareDirs};
use crate::jobs::rounds::ending::RoundEnd;
use crate::jobs::running::watch;
use crate::jobs::storing::Storing;
use crate::jobs::tracks::usage::Meter;
use crate::jobs::{Jobs, collect};
use crate::spawn;
use crate::task_report::TaskReport;
use exec::client::RunnerHandle;
use exec::protocol::{AttemptStatus, Ended, Event, JobOrder, ProcessId, REUSE_VARIABLE, ShutdownWhen, Started};

mod changes;
mod ranks;
mod remains;
mod successors;

/// The jobs of an array get their watch task only after this time, because many of them end earlier. The event loop
/// wakes up at least twice per second, so the task starts before its first check is due.
const WATCH_AFTER: Duration = Duration::from_millis(250);

/// All attempts that the core started on this node and whose end it does not know yet.
pub(crate) struct LocalAttempts {
    jobs: Arc<Jobs>,
    runner: RunnerHandle,
    table: BTreeMap<AttemptId, Live>,
    /// Successors that are prepared only when the core releases them. They are not in `table`.
    deferred: BTreeMap<AttemptId, Arc<Run>>,
    orders: Vec<JobOrder>,
    /// Attempts that have ended, until their end is durable in the log.
    ended: Vec<(AttemptId, Remains)>,
    /// Attempts that wait for [`WATCH_AFTER`], with the time of their start, oldest first.
    unwatched: VecDeque<(Instant, AttemptId)>,
    spare_dirs: SpareDirs,
    /// The attempts of rank 0 whose processes have ended, and that wait for the other ranks.
    round_ends: BTreeMap<AttemptId, tokio::sync::oneshot::Sender<RoundEnd>>,
    /// Whether the node shuts down with its jobs. Then no further attempt starts.
    is_interrupted: bool,
    done: mpsc::UnboundedSender<AttemptUpdate>,
}

/// An attempt that is being prepared, runs, or whose files are being collected.
struct Live {
    run: Arc<Run>,
    stage: AttemptStage,
    /// The attempt's directory, if a later job may be able to reuse it.
    dir: Option<AttemptDir>,
    /// The task that watches the log and the checkpoints while the process runs.
    watch: Option<AbortHandle>,
    /// The attempt after which the runner will start this one. `None` when it has started or was released.
    after: Option<AttemptId>,
    storing: Arc<Storing>,
}

/// The state of the directory of an attempt that has ended.
enum Remains {
    /// The directory has already been removed.
    Nothing,
    /// The job has at most added a few small files.
    Untouched(AttemptDir),
    /// The directory contains files and must be removed.
    Files,
}

impl Drop for Live {
    fn drop(&mut self) {
        self.end_watch();
    }
}

impl Live {
    fn end_watch(&mut self) {
        if let Some(watch) = self.watch.take() {
            watch.abort();
        }
    }
}

enum AttemptStage {
    Preparing(AbortHandle),
    /// A rank waits until the others are prepared too.
    Prepared(Box<JobOrder>),
    /// The runner has received the order.
    Ordered,
    Collecting,
}

/// Results of tasks that ran beside the event loop.
pub(crate) enum AttemptUpdate {
    /// The preparation has succeeded or failed.
    Prepared(AttemptId, Result<Box<Prepared>, StartFailure>),
    /// A checkpoint has been stored.
    Saved(AttemptId, Checkpoint),
    /// The files of an ended attempt have been stored.
    Collected(Collected),
}

/// Reports the end of an attempt. Its last metrics come first: whoever sees the end also sees all results.
fn report_end(collected: Collected, reports: &mut Vec<TaskReport>) {
    let Collected { finished, inline, update } = collected;
    reports.extend(update.map(TaskReport::Tracked));
    reports.push(TaskReport::Input(Input::Ended { finished, inline }));
}

impl Jobs {
    /// Starts to read the metrics and parameters of an attempt. Bare attempts cannot write any.
    fn track(&self, run: &Run) {
        if !layout::is_bare(&run.spec) {
            self.tracks.begin(&self.context.home, run.attempt);
        }
    }
}

impl LocalAttempts {
    /// Tasks send their results to `done`, and the event loop passes them to [`Self::on_done`]. The number of results
    /// is bounded by the number of attempts.
    pub(crate) fn new(jobs: Arc<Jobs>, runner: RunnerHandle, done: mpsc::UnboundedSender<AttemptUpdate>) -> Self {
        Self {
            jobs,
            runner,
            table: BTreeMap::new(),
            deferred: BTreeMap::new(),
            orders: Vec::new(),
            ended: Default::default(),
            unwatched: VecDeque::new(),
            spare_dirs: SpareDirs::default(),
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
    pub(crate) fn run(&mut self, run: Arc<Run>, reports: &mut Vec<TaskReport>) {
        if self.is_interrupted {
            return;
        }
        let (attempt, storing) = (run.attempt, self.jobs.storing.of(run.attempt));
        let (stage, dir) = match self.prepare_now(&run) {
            Some(Ok(prepared)) => {
                trials::warn_if_from_zero(&self.jobs, &run);
                self.orders.push(prepared.order);
                (AttemptStage::Ordered, prepared.dir)
            }
            Some(Err(failure)) => {
                if is_node_specific(&failure) {
                    reports.push(TaskReport::Input(Input::Unprepared { attempt, why: Box::new(failure) }));
                } else {
                    report_end(never_started(attempt, Ending::NotStarted(failure)).into(), reports);
                }
                return;
            }
            None => (AttemptStage::Preparing(self.prepare_in_task(run.clone())), None),
        };
        self.jobs.track(&run);
        self.table.insert(attempt, Live { run, stage, dir, watch: None, after: None, storing });
    }

    /// Prepares an attempt without waiting for anything. `None` if the preparation may take long.
    fn prepare_now(&mut self, run: &Run) -> Option<Result<Prepared, StartFailure>> {
        if let Err(failure) = prepare::check_disk(&self.jobs) {
            return Some(Err(failure));
        }
        if prepare::may_continue(run) || !self.jobs.accounts.is_known(&run.spec.user) {
            return None;
        }
        let jobs = &self.jobs;
        let spare = self.spare_dirs.take(&jobs.context.home, run);
        if let Some(prepared) = spare.and_then(|dir| prepare::prepare_in(jobs, run, dir)) {
            return Some(Ok(prepared));
        }
        layout::is_simple(&run.spec).then(|| prepare::prepare_simple(jobs, run))
    }

    /// Prepares an attempt in a separate task.
    fn prepare_in_task(&self, run: Arc<Run>) -> AbortHandle {
        let (jobs, done) = (self.jobs.clone(), self.done.clone());
        let span = activity::span(run.attempt);
        let work = async move {
            let from_memory =
                if prepare::needs_only_files(&run) { prepare::from_memory(&jobs, &run).await } else { None };
            let prepared = match from_memory {
                Some(prepared) => prepared,
                None => prepare::prepare(&jobs, &run).await.map(Prepared::from),
            };
            let prepared = prepared.inspect(|_| trials::warn_if_from_zero(&jobs, &run));
            let _ = done.send(AttemptUpdate::Prepared(run.attempt, prepared.map(Box::new)));
        };
        spawn::task(work.instrument(span)).abort_handle()
    }

    /// Stops an attempt, as the core has ordered.
    pub(crate) fn halt(&mut self, attempt: AttemptId, reports: &mut Vec<TaskReport>) {
        if self.deferred.remove(&attempt).is_some() {
            self.discard(attempt);
            return report_end(never_started(attempt, Ending::Stopped).into(), reports);
        }
        match self.table.get(&attempt).map(|live| (&live.stage, live.run.clone())) {
            Some((AttemptStage::Preparing(task), _)) => {
                task.abort();
                self.end_unstarted(attempt, reports);
            }
            Some((AttemptStage::Prepared(_), _)) => self.end_unstarted(attempt, reports),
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
            if let AttemptStage::Preparing(task) = &live.stage {
                task.abort();
            }
            unstarted.extend(live.stage.is_preparing().then_some(attempt));
        }
        unstarted.into_iter().for_each(|attempt| self.discard(attempt));
        true
    }

    /// The longest grace period of all attempts.
    pub(crate) fn longest_grace(&self) -> Duration {
        self.table.values().map(|live| live.run.spec.options.grace()).max().unwrap_or_default()
    }

    /// Whether files of an ended attempt are being stored, and do not wait for room.
    pub(crate) fn is_storing(&self) -> bool {
        let is_stuck = |live: &Live| !spawn::lock(&live.storing.notices).outputs.is_empty();
        self.table.values().any(|live| matches!(live.stage, AttemptStage::Collecting) && !is_stuck(live))
    }

    /// Whether all attempts have ended, and their ends are durable in the log.
    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty() && self.ended.is_empty()
    }

    /// Removes an attempt that did not start, with all its files.
    fn discard(&mut self, attempt: AttemptId) {
        self.table.remove(&attempt);
        self.jobs.tracks.end(attempt);
        let dir = layout::attempt_dir(&self.jobs.context.home, attempt);
        // The same attempt may be offered again before the removal is done, so its path must be free at once.
        let aside = dir.with_file_name(format!("discarded-{:016x}", rand::random::<u64>()));
        let dir = match std::fs::rename(&dir, &aside) {
            Ok(()) => aside,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return,
            Err(_) => dir,
        };
        spawn::blocking(move || job_files::remove_tree(dir));
    }

    /// Processes the result of a task.
    pub(crate) fn on_done(&mut self, done: AttemptUpdate, reports: &mut Vec<TaskReport>) {
        match done {
            AttemptUpdate::Prepared(attempt, prepared) => {
                let Some(live) = self.table.get_mut(&attempt).filter(|live| live.stage.is_preparing()) else { return };
                match prepared {
                    Ok(prepared) if !live.run.spec.round().is_empty() => {
                        live.stage = AttemptStage::Prepared(Box::new(prepared.order));
                        reports.push(TaskReport::Input(Input::RankPrepared(attempt)));
                    }
                    Ok(prepared) => {
                        live.stage = AttemptStage::Ordered;
                        live.dir = prepared.dir;
                        self.orders.push(prepared.order);
                    }
                    Err(failure) if is_node_specific(&failure) => {
                        self.discard(attempt);
                        reports.push(TaskReport::Input(Input::Unprepared { attempt, why: Box::new(failure) }));
                    }
                    Err(failure) => {
                        // The log shows the progress of the preparation. It is stored like that of any attempt.
                        let ended = Ended {
                            attempt,
                            ending: Ending::NotStarted(failure),
                            usage: Usage::default(),
                            started_unix_ms: 0,
                            ended_unix_ms: unix_ms(),
                        };
                        self.on_ended(ended, reports);
                    }
                }
            }
            AttemptUpdate::Saved(attempt, Checkpoint { bundle, saved_unix_ms }) => {
                if self.table.contains_key(&attempt) {
                    reports.push(TaskReport::Input(Input::Checkpoint { attempt, bundle, saved_unix_ms }));
                }
            }
            AttemptUpdate::Collected(collected) => {
                let attempt = collected.finished.attempt;
                self.table.remove(&attempt);
                self.ended.push((attempt, Remains::Files));
                report_end(collected, reports);
            }
        }
    }

    /// Processes events of the runner.
    pub(crate) fn on_progress(&mut self, progress: Vec<Event>, reports: &mut Vec<TaskReport>) {
        for report in progress {
            match report {
                Event::Started(started) => {
                    self.end_wait(started.attempt);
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
        let _ = live.storing.started.set(*started);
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
        if live.watch.is_none() && matches!(live.stage, AttemptStage::Ordered) && !layout::is_bare(&live.run.spec) {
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
            self.ended.push((ended.attempt, Remains::Nothing));
            return;
        };
        if matches!(live.stage, AttemptStage::Collecting) {
            return;
        }
        if layout::is_bare(&live.run.spec) {
            let runtime_info = self.jobs.runtime_infos.plain(&self.jobs, &live.run, None);
            self.table.remove(&ended.attempt);
            self.ended.push((ended.attempt, Remains::Nothing));
            let mut collected = Collected::from(finished(ended));
            collected.runtime_info(runtime_info);
            report_end(collected, reports);
            return;
        }
        live.end_watch();
        let dir = live.dir.take().filter(|_| ended.ending == Ending::Exited { code: 0 });
        if let Some(mut dir) = dir
            && let Some(new) = dir.only_new_files()
            && let Some(collected) = collect::collect_at_once(&self.jobs, &live.run, &ended, new)
        {
            self.table.remove(&ended.attempt);
            self.ended.push((ended.attempt, Remains::Untouched(dir)));
            report_end(collected, reports);
            return;
        }
        live.stage = AttemptStage::Collecting;
        let (jobs, run, done) = (self.jobs.clone(), live.run.clone(), self.done.clone());
        let round_end = self.report_exit(&run, &ended, reports);
        // The attempts of a job have the same checkpoint directory, and the last one of them uses it.
        if !self.table.keys().any(|other| other.job == ended.attempt.job && *other > ended.attempt) {
            crate::jobs::checkpoints::put_aside(&jobs.context.home, &run);
        }
        spawn::task(async move {
            let on_saved = |checkpoint| done.send(AttemptUpdate::Saved(run.attempt, checkpoint)).ok();
            let collecting = collect::collect(&jobs, &run, ended, round_end, on_saved);
            if let Some(collected) = collecting.instrument(activity::span(run.attempt)).await {
                let _ = done.send(AttemptUpdate::Collected(collected));
            }
        });
    }

    /// Continues with the attempts that the runner holds when the daemon starts, and with those that have left files.
    pub(crate) fn adopt(&mut self, attempts: Vec<AttemptStatus>, reports: &mut Vec<TaskReport>) -> Vec<Adopted> {
        let mut adopted = Vec::new();
        self.jobs.workspaces.note_held(attempts.iter().map(AttemptStatus::attempt).collect());
        let leftovers = crate::jobs::running::leftovers::find(&self.jobs, &attempts);
        for status in attempts.into_iter().chain(leftovers) {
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
                self.ended.push((attempt, Remains::Files));
                continue;
            }
            let Some(run) = layout::recall(&self.jobs, attempt) else {
                // Without its specification, the attempt is useless. The coordinator starts another one.
                tracing::warn!(%attempt, "the runner holds an unknown attempt; its files are removed");
                self.ended.push((attempt, Remains::Files));
                continue;
            };
            adopted.push(Adopted {
                attempt,
                spec: Box::new(run.spec.clone()),
                reservation: run.reservation.clone(),
                started_unix_ms,
            });
            self.jobs.track(&run);
            let (run, stage, storing) = (Arc::new(run), AttemptStage::Ordered, self.jobs.storing.of(attempt));
            let dir = layout::attempt_dir(&self.jobs.context.home, attempt);
            *spawn::lock(&storing.end_facts) = exec::end_facts::read_adopted(&dir);
            self.table.insert(attempt, Live { run, stage, dir: None, watch: None, after: None, storing });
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
            let ended = Ended {
                attempt,
                ending: Ending::Lost(LostReason::RunnerDown),
                usage: Usage::default(),
                started_unix_ms: 0,
                ended_unix_ms: unix_ms(),
            };
            self.on_ended(ended, reports);
        }
    }

    /// The jobs whose files are being fetched or whose environment is being built.
    pub(crate) fn preparing(&self) -> impl Iterator<Item = proto::JobId> {
        self.table.iter().filter(|(_, live)| live.stage.is_preparing()).map(|(attempt, _)| attempt.job)
    }

    /// Sends the orders of this turn to the runner.
    pub(crate) fn flush(&mut self) {
        if !self.orders.is_empty() {
            let _ = self.runner.start(std::mem::take(&mut self.orders));
        }
    }
}

fn never_started(attempt: AttemptId, ending: Ending) -> AttemptFinished {
    finished(Ended { attempt, ending, usage: Usage::default(), started_unix_ms: 0, ended_unix_ms: unix_ms() })
}
