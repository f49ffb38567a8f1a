//! The end of an attempt whose processes have all exited. The runner finds out whether a shutdown of the machine was the
//! cause, and stores what a later daemon must know.

use std::io::{self, Read as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use proto::AttemptId;
use proto::ending::{EndFact, SIGTERM, SUCCESS, StopCause, shutdown_wait};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::AttemptTable;
use crate::end_facts;
use crate::process::read_row;
use crate::protocol::Event;
use crate::runner::attempt::{Attempt, Phase};
use crate::runner::log::{note, unix_ms};

/// For a shorter job, the questions would take a large part of its time.
const EXAMINED_AFTER: Duration = Duration::from_millis(50);
const ANSWER_MAX: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

pub(super) struct Exits {
    /// The directory with those of the attempts.
    jobs: PathBuf,
    may_have_systemd: bool,
}

impl Exits {
    pub(super) fn new(jobs: PathBuf) -> Self {
        Self { jobs, may_have_systemd: true }
    }

    fn store(&self, id: AttemptId, facts: &[EndFact]) {
        let dir = self.jobs.join(id.file_name());
        if let Err(error) = facts.iter().try_for_each(|fact| end_facts::append(&dir, fact)) {
            note(format_args!("{id}: cannot store how it has ended: {error}"));
        }
    }

    /// systemd stops containers and login sessions in any order, perhaps long before the runner. `None` if it is unknown.
    fn is_system_stopping(&mut self) -> Option<bool> {
        match self.may_have_systemd.then(system_state)?.as_deref().map(str::trim) {
            Ok("stopping") => return Some(true),
            Ok("running" | "degraded" | "starting") => return Some(false),
            Ok(other) => self.may_have_systemd = other != "offline",
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.may_have_systemd = false,
            Err(error) => note(format_args!("cannot ask systemd whether the machine shuts down: {error}")),
        }
        None
    }
}

fn system_state() -> io::Result<String> {
    let (mut answer, output) = io::pipe()?;
    let mut child = Command::new("systemctl").arg("is-system-running").stdout(output).stderr(Stdio::null()).spawn()?;
    let mut text = [0; 32];
    let wait = || poll(&mut [PollFd::new(&answer, PollFlags::IN)], Some(&ANSWER_MAX));
    let len = match rustix::io::retry_on_intr(wait) {
        Ok(0) => Err(io::ErrorKind::TimedOut.into()),
        Ok(_) => answer.read(&mut text),
        Err(error) => Err(error.into()),
    };
    child.kill().and_then(|()| child.wait())?;
    Ok(String::from_utf8_lossy(&text[..len?]).into_owned())
}

/// Call it before the wait for the main process. Its handler may be younger than the last measurement.
pub(super) fn look_at_zombie(attempt: &mut Attempt, now: Instant) {
    if now.saturating_duration_since(attempt.counted_from) >= EXAMINED_AFTER {
        attempt.handles_sigterm |= read_row(attempt.pid()).is_ok_and(|row| row.handles_sigterm);
    }
}

impl AttemptTable {
    pub(super) fn on_all_exited(&mut self, id: AttemptId, now: Instant) {
        let attempt = self.live.get_mut(&id).expect("only live attempts have processes");
        // An external process is not run again, and the process that waits for it always has a handler.
        let is_external = !attempt.is_supervisor && attempt.order.as_ref().is_some_and(|it| it.rights.may_signal);
        let exit = attempt.exit_of_main(|| attempt.oom_count);
        let ran = now.saturating_duration_since(attempt.counted_from);
        let mut wait = shutdown_wait(&exit, attempt.handles_sigterm, ran).filter(|_| !is_external);
        if wait.is_some() && attempt.request.is_none() {
            match self.exits.is_system_stopping() {
                Some(true) => attempt.note_request(StopCause::Shutdown, SIGTERM),
                Some(false) => wait = shutdown_wait(&exit, false, ran),
                None if self.shutting_down => attempt.note_request(StopCause::Shutdown, SIGTERM),
                None => {}
            }
        }
        let Some(wait) = wait.filter(|_| attempt.request.is_none()) else { return self.finish(id, now) };
        attempt.phase = Phase::Exited { unix_ms: unix_ms() };
        self.draining.remove(&id);
        if exit == SUCCESS {
            self.is_urgent = true;
            self.events.push(Event::ExitedInDoubt(id));
        }
        self.set_timer(id, Some(now + wait));
    }

    /// The runner has got SIGTERM. The attempts that have just exited had got it, too.
    pub(in crate::runner) fn on_sigterm(&mut self, now: Instant) {
        for attempt in self.live.values_mut().filter(|attempt| matches!(attempt.phase, Phase::Exited { .. })) {
            attempt.note_request(StopCause::Shutdown, SIGTERM);
        }
        self.shut_down(now);
    }

    pub(super) fn finish(&mut self, id: AttemptId, now: Instant) {
        let mut attempt = self.live.remove(&id).expect("only live attempts can finish");
        if let Some(timer) = attempt.timer {
            self.timers.remove(&(timer, id));
        }
        self.draining.remove(&id);
        self.reuse.busy.remove(&id);
        let ended = attempt.ended(|| self.oom_count.now(now));
        if let Some(request) = attempt.request {
            let exit = attempt.exit_of_main(|| self.oom_count.now(now));
            self.exits
                .store(id, &[EndFact::Requested(request), EndFact::Exited(exit), end_facts::of_end(&ended, false)]);
        }
        if let (Some(group), Some(cgroups)) = (attempt.cgroup.take(), &mut self.cgroups) {
            cgroups.give_back(group);
        }
        self.report(ended);
    }

    /// Makes the files of all attempts durable, before their endings are saved for the next runner. After an error, the
    /// endings hold only for this boot.
    pub(in crate::runner) fn sync_unconfirmed(&self) -> io::Result<()> {
        if self.ended.is_empty() || !self.exits.jobs.try_exists()? {
            return Ok(());
        }
        job_files::sync_tree(&self.exits.jobs).inspect_err(|_| {
            self.unconfirmed().for_each(|ended| self.exits.store(ended.attempt, &[end_facts::of_end(ended, false)]));
        })
    }
}
