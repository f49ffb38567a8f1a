//! Owner first: a thread that looks for the owner of this machine, and lets the runner pause and continue foreign jobs.
//! `rules::scheduling::owner` decides. The thread does not use the event loop for a pause, so a busy node pauses as fast as an idle
//! one.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use exec::client::RunnerHandle;
use exec::presence::{Activity, Owners, Presence};
use proto::cluster::owner_facts::{ACTIVE_FACT, ACTIVITY_FACT, POLICY_FACT};
use proto::ending::StopCause;
use proto::{AttemptId, GroupSpec, Timestamp};
use rules::effects::core_io::Run;
use rules::scheduling::owner::{Desktop, Policy, pauses};
use tokio::sync::mpsc::UnboundedSender;

use crate::jobs::attempt::layout;
use crate::jobs::{Jobs, LocalAttempt, accounts};
use crate::recent_ends::millis;
use crate::task_report::TaskReport;

const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Interval at which room for paused jobs is searched. Adverts show an earlier move by then.
const MOVE_EVERY: Duration = Duration::from_secs(2);
/// The runner continues paused jobs after the idle time of the policy, within these bounds, if it hears nothing.
const LEASE_MIN: Duration = Duration::from_secs(5);
const LEASE_MAX: Duration = Duration::from_secs(60);
/// The time of this file in the data directory is that of the last activity. The next daemon reads it.
const SEEN_FILE: &str = "owner-seen";
const SAVE_EVERY: Duration = Duration::from_secs(2);

/// The settings of a node on a desktop.
#[derive(Clone, Debug)]
pub struct WhenIdle {
    pub policy: Policy,
    /// Users whose terminals and GPU programs count, and whose jobs are never paused.
    pub owners: Vec<String>,
}

struct Watcher {
    jobs: Arc<Jobs>,
    runner: RunnerHandle,
    reports: UnboundedSender<TaskReport>,
    runtime: tokio::runtime::Handle,
    policy: Policy,
    owners: String,
    has_account: bool,
    presence: Presence,
    desktop: Desktop,
    started: Instant,
    /// How the owner showed up.
    activity: &'static str,
    /// The last order to the runner. `None` at first, when the runner may still have the order of an earlier daemon.
    ordered: Option<(Vec<AttemptId>, Instant)>,
    saved_at: Option<Instant>,
    moved_at: Instant,
}

/// Starts the thread. It ends with the event loop.
pub(crate) fn watch(config: WhenIdle, jobs: Arc<Jobs>, runner: RunnerHandle, reports: UnboundedSender<TaskReport>) {
    let runtime = tokio::runtime::Handle::current();
    std::thread::spawn(move || {
        let uids: BTreeSet<u32> =
            config.owners.iter().filter_map(|name| Some(accounts::look_up(name)?.account.uid)).collect();
        let known = jobs.clone();
        let mut watcher = Watcher {
            has_account: !uids.is_empty(),
            presence: Presence::open(Owners { uids, is_job: Arc::new(move |pid| known.processes.is_of_any_job(pid)) }),
            desktop: Desktop::new(config.policy),
            policy: config.policy,
            owners: config.owners.join(","),
            started: Instant::now(),
            activity: "was active before the node started",
            ordered: None,
            saved_at: None,
            moved_at: Instant::now(),
            jobs,
            runner,
            reports,
            runtime,
        };
        let seen = watcher.seen_file().metadata().and_then(|meta| meta.modified());
        if let Some(ago) = seen.ok().and_then(|at| at.elapsed().ok()) {
            watcher.desktop.on_activity(Timestamp(0), ago);
        }
        while !watcher.reports.is_closed() {
            watcher.turn();
            std::thread::sleep(LOOK_EVERY);
        }
    });
}

impl Watcher {
    fn turn(&mut self) {
        let (now, runs) = (Timestamp(millis(self.started.elapsed())), self.jobs.running());
        let running: Vec<(AttemptId, &GroupSpec)> = runs.iter().map(|run| (run.attempt, &run.spec)).collect();
        let was_present = self.desktop.is_present(now);
        let is_urgent = !was_present && running.iter().any(|(_, spec)| pauses(&self.owners, spec));
        let activity = self.presence.look(is_urgent).filter(|activity| self.desktop.on_activity(now, activity.ago));
        let paused = self.desktop.paused(now, &self.owners, &running);
        if self.ordered.is_some() || !running.is_empty() {
            self.order(paused);
        }
        let leaving = self.desktop.leaving(now, &self.owners, &running);
        self.stop(&runs, &leaving);
        if let Some(Activity { what, ago }) = activity {
            // All nodes get each change of a fact, so the first reason stays.
            self.activity = if was_present { self.activity } else { what };
            self.save(ago);
        }
        self.publish(self.desktop.is_present(now));
        if self.desktop.wants_to_move(now) && self.moved_at.elapsed() >= MOVE_EVERY {
            self.moved_at = Instant::now();
            self.move_jobs(now, &runs, &running);
        }
    }

    /// Sends changes to the runner, and renews the lease.
    fn order(&mut self, paused: Vec<AttemptId>) {
        let lease = self.policy.idle_after.clamp(LEASE_MIN, LEASE_MAX);
        let is_valid =
            |(last, at): &(Vec<_>, Instant)| *last == paused && (last.is_empty() || at.elapsed() < lease / 5);
        // After an error, the next turn tries it again.
        if !self.ordered.as_ref().is_some_and(is_valid) && self.runner.pause(&paused, lease).is_ok() {
            self.ordered = Some((paused, Instant::now()));
        }
    }

    fn seen_file(&self) -> PathBuf {
        self.jobs.context.home.dir().join(SEEN_FILE)
    }

    fn save(&mut self, ago: Duration) {
        if self.saved_at.is_none_or(|at| at.elapsed() >= SAVE_EVERY) {
            self.saved_at = Some(Instant::now());
            // Without the file, the next daemon waits for new activity.
            let _ = File::create(self.seen_file()).and_then(|file| file.set_modified(SystemTime::now() - ago));
        }
    }

    fn publish(&mut self, is_present: bool) {
        let mut policy = format!(
            "foreign jobs run when {} has been idle for {} s; the node watches {}",
            self.owners,
            self.policy.idle_after.as_secs(),
            self.presence.sources()
        );
        if self.presence.is_input_hidden() {
            policy.push_str("; it may not read the keyboard and mouse");
        }
        if !self.has_account {
            policy.push_str("; the owner has no account on this machine");
        }
        self.jobs.machine.set_facts([
            (POLICY_FACT, Some(policy)),
            (ACTIVE_FACT, is_present.then(|| self.owners.clone())),
            (ACTIVITY_FACT, is_present.then(|| self.activity.to_owned())),
        ]);
    }

    /// An attempt that is stopped without a request of a user leaves its job queued, and is not counted as a retry.
    fn move_jobs(&mut self, now: Timestamp, runs: &[LocalAttempt], running: &[(AttemptId, &GroupSpec)]) {
        let Ok(mut view) = self.runtime.block_on(self.jobs.context.event_loop.view()) else { return };
        view.nodes.remove(&view.me);
        let moves = self.desktop.moves(now, running, &view.nodes);
        self.stop(runs, &moves);
    }

    fn stop(&self, runs: &[LocalAttempt], moves: &[AttemptId]) {
        for run in runs.iter().filter(|run| moves.contains(&run.attempt)) {
            if run.spec.capture {
                let text =
                    format!("the owner of {} needs it, so the job moves to another node", self.jobs.context.name);
                layout::note_in_log(run, &text);
            }
            self.jobs.stop_processes(&self.runner, run, StopCause::Owner);
        }
    }
}

impl Jobs {
    /// Whether the owner is present and the job is foreign, so that its processes stand still.
    pub(crate) fn yields_to_owner(&self, run: &Run) -> bool {
        self.machine.capacity().facts.get(ACTIVE_FACT).is_some_and(|owners| pauses(owners, &run.spec))
    }
}
