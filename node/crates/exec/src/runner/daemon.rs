//! Decides when the runner restarts its daemon, waits for it, or exits. This code is pure: it receives the time and
//! events as arguments.

use std::time::{Duration, Instant};

/// First pause before the runner restarts the daemon.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
/// Longest pause before a restart. Every start of a daemon creates a new log that all nodes keep forever. A daemon that
/// crashes repeatedly must therefore start rarely.
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// A daemon that was connected for this time counts as healthy. If it crashes later, the pauses start again with
/// [`BACKOFF_MIN`].
const HEALTHY_AFTER: Duration = Duration::from_secs(300);
/// Time that an idle runner waits for a daemon that it must not restart itself. It is long enough for a person or
/// systemd to restart the daemon.
pub(super) const LINGER: Duration = Duration::from_secs(10);

/// State of the runner's daemon.
#[derive(Debug)]
pub(super) struct Daemon {
    /// Whether the runner may restart the daemon.
    respawn: bool,
    state: DaemonState,
    backoff: Duration,
    /// The process number of the daemon, if this runner started it and it is alive.
    child: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DaemonState {
    /// No daemon has connected yet.
    Awaited {
        since: Instant,
    },
    Connected {
        since: Instant,
    },
    /// The connection ended without a `Goodbye` message.
    Lost {
        since: Instant,
        next_try: Instant,
    },
    /// The daemon exited on purpose.
    SaidGoodbye,
}

/// The next action of the runner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextAction {
    /// Wait until this time or the next event.
    Wait(Option<Instant>),
    /// Start the daemon now.
    Respawn,
    /// Exit.
    Exit,
}

impl Daemon {
    /// The state after a daemon has started this runner and will connect soon. `respawn` says whether the runner may
    /// restart it.
    pub(super) fn awaited(now: Instant, respawn: bool) -> Self {
        Self { respawn, state: DaemonState::Awaited { since: now }, backoff: BACKOFF_MIN, child: None }
    }

    pub(super) fn on_connected(&mut self, now: Instant) {
        self.state = DaemonState::Connected { since: now };
    }

    /// The daemon announced that it exits on purpose.
    pub(super) fn on_goodbye(&mut self) {
        self.state = DaemonState::SaidGoodbye;
    }

    /// The connection to the daemon ended.
    pub(super) fn on_disconnected(&mut self, now: Instant) {
        if let DaemonState::Connected { since } = self.state {
            if now.duration_since(since) >= HEALTHY_AFTER {
                self.backoff = BACKOFF_MIN;
            }
            self.state = DaemonState::Lost { since: now, next_try: now + self.backoff };
        }
    }

    /// The runner has started the daemon as process `child`. `None` if the start failed.
    pub(super) fn on_respawned(&mut self, now: Instant, child: Option<u32>) {
        self.child = child;
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        if let DaemonState::Lost { since, .. } = self.state {
            self.state = DaemonState::Lost { since, next_try: now + self.backoff };
        }
    }

    /// Handles the end of a child process. Returns whether it was the daemon.
    pub(super) fn on_child_ended(&mut self, now: Instant, pid: u32) -> bool {
        if self.child != Some(pid) {
            return false;
        }
        self.child = None;
        if let DaemonState::Lost { since, .. } = self.state {
            self.state = DaemonState::Lost { since, next_try: now + self.backoff };
        }
        true
    }

    /// Stops all further restarts, because the program of the daemon no longer exists.
    pub(super) fn give_up(&mut self) {
        self.respawn = false;
    }

    /// Returns the next action at the time `now`. `busy` says whether attempts run.
    pub(super) fn next(&self, now: Instant, busy: bool) -> NextAction {
        let linger = |since: Instant| match since + LINGER {
            _ if busy => NextAction::Wait(None),
            end if now >= end => NextAction::Exit,
            end => NextAction::Wait(Some(end)),
        };
        match self.state {
            DaemonState::Connected { .. } => NextAction::Wait(None),
            DaemonState::SaidGoodbye if busy => NextAction::Wait(None),
            DaemonState::SaidGoodbye => NextAction::Exit,
            DaemonState::Awaited { since } => linger(since),
            DaemonState::Lost { since, .. } if !self.respawn => linger(since),
            DaemonState::Lost { .. } if self.child.is_some() => NextAction::Wait(None),
            DaemonState::Lost { next_try, .. } if now >= next_try => NextAction::Respawn,
            DaemonState::Lost { next_try, .. } => NextAction::Wait(Some(next_try)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_daemon_is_started_again_with_growing_pauses() {
        let now = Instant::now();
        let mut daemon = Daemon::awaited(now, true);
        daemon.on_connected(now);
        assert_eq!(daemon.next(now, false), NextAction::Wait(None));
        daemon.on_disconnected(now);
        let mut at = now + BACKOFF_MIN;
        assert_eq!(daemon.next(now, false), NextAction::Wait(Some(at)));
        for pause in [400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 51_200, 102_400, 204_800, 300_000, 300_000] {
            assert_eq!(daemon.next(at, false), NextAction::Respawn);
            daemon.on_respawned(at, Some(7));
            assert_eq!(daemon.next(at, false), NextAction::Wait(None), "it may still connect");
            assert!(!daemon.on_child_ended(at, 8) && daemon.on_child_ended(at, 7));
            at += Duration::from_millis(pause);
            assert_eq!(daemon.next(now, false), NextAction::Wait(Some(at)));
        }
        daemon.on_connected(at);
        at += HEALTHY_AFTER - Duration::from_millis(1);
        daemon.on_disconnected(at);
        assert_eq!(
            daemon.next(at, false),
            NextAction::Wait(Some(at + BACKOFF_MAX)),
            "a short connection does not reset the pause"
        );
        daemon.on_connected(at);
        at += HEALTHY_AFTER;
        daemon.on_disconnected(at);
        assert_eq!(
            daemon.next(at, false),
            NextAction::Wait(Some(at + BACKOFF_MIN)),
            "the pause is reset after a long connection"
        );
    }

    #[test]
    fn a_daemon_that_crashes_after_it_connected_is_started_a_few_times_an_hour() {
        let began = Instant::now();
        let mut daemon = Daemon::awaited(began, true);
        let (mut now, mut starts) = (began, 0);
        while now < began + Duration::from_secs(4 * 3_600) {
            daemon.on_connected(now);
            now += Duration::from_millis(300);
            daemon.on_disconnected(now);
            let NextAction::Wait(Some(next)) = daemon.next(now, false) else { panic!("it waits") };
            now = next;
            assert_eq!(daemon.next(now, false), NextAction::Respawn);
            daemon.on_respawned(now, Some(7));
            assert!(daemon.on_child_ended(now, 7));
            starts += 1;
        }
        assert!((40..80).contains(&starts), "{starts} starts in 4 hours");
    }

    #[test]
    fn after_a_goodbye_the_runner_exits_when_its_last_job_ends() {
        let now = Instant::now();
        let mut daemon = Daemon::awaited(now, true);
        daemon.on_connected(now);
        daemon.on_goodbye();
        daemon.on_disconnected(now);
        assert_eq!(daemon.next(now, true), NextAction::Wait(None));
        assert_eq!(daemon.next(now, false), NextAction::Exit);
        daemon.on_connected(now);
        assert_eq!(daemon.next(now, false), NextAction::Wait(None), "a new daemon may connect meanwhile");
    }

    #[test]
    fn a_runner_that_cannot_restart_its_daemon_waits_and_exits() {
        let now = Instant::now();
        let mut daemon = Daemon::awaited(now, false);
        assert_eq!(daemon.next(now, false), NextAction::Wait(Some(now + LINGER)));
        assert_eq!(daemon.next(now + LINGER, false), NextAction::Exit, "no daemon connected");
        daemon.on_connected(now);
        daemon.on_disconnected(now);
        assert_eq!(daemon.next(now + LINGER, true), NextAction::Wait(None));
        assert_eq!(daemon.next(now + LINGER, false), NextAction::Exit);
    }
}
