//! Observes a running workspace: saves it, asks its agent what it does, and stops it when it is idle or was replaced.
//! The agent (`foundations._workspace`) gets one line of JSON on its socket, and answers with one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::core_io::Run;
use proto::event::Event;
use proto::track::Scalar;
use proto::version::{is_within, to_text};
use proto::workspace::{Activity, Fence, IdleClock, Idleness, Session, StoredWorkspace, WORKSPACES, is_name};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::broadcast::Receiver;
use tokio::time::{Instant, timeout};

use super::Hosted;
use crate::changes::Change;
use crate::context::unix_ms;
use crate::error::{NodeError, blocking};
use crate::jobs::Jobs;
use crate::jobs::results::references::millis;
use crate::jobs::running::tunnel;

const LOOK_EVERY: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
const AGENT_TIMEOUT: Duration = Duration::from_secs(10);
const REPORT_MAX: u64 = 16 << 10;
const TOOLS_MAX: usize = 32;
/// Minimum pause between two saves, as a multiple of the time that the last one took, and its limit.
const PAUSE_TIMES: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// What the agent shows and does.
#[derive(Debug, Serialize)]
struct Order<'a> {
    tools: &'a BTreeMap<String, String>,
    stops_in_ms: Option<u64>,
    saved_ago_ms: Option<u64>,
    problem: &'a str,
    exit: bool,
}

#[derive(Deserialize)]
struct AgentReport {
    tools: Vec<String>,
    inputs: u64,
    is_busy: bool,
    cpu_ms: u64,
}

/// Runs until it is dropped. Returns at once for other jobs.
pub(crate) async fn keep(jobs: Arc<Jobs>, run: Arc<Run>) {
    if let Some(hosted) = Hosted::of(&jobs, &run) {
        tokio::join!(hosted.save_regularly(), hosted.observe());
    }
}

impl Hosted {
    async fn save_regularly(&self) {
        let mut changes = self.jobs.context.changes.all.subscribe();
        let (mut saved, mut least, mut served) = (Instant::now(), Duration::ZERO, 0);
        loop {
            let mut pause = LOOK_EVERY.1;
            if let Ok(Some((stored, session))) = self.read() {
                let every = Duration::from_secs(stored.workspace.save_every_s.max(1).into()).max(least);
                if saved.elapsed() >= every || stored.requests.saves > session.served.max(served) {
                    let (_files, began) = (self.lock_files().await, Instant::now());
                    served = stored.requests.saves;
                    if let Err(error) = self.save(Some(served)).await {
                        tracing::warn!(workspace = stored.name, %error, "cannot save a workspace");
                    }
                    (saved, least) = (Instant::now(), (began.elapsed() * PAUSE_TIMES).min(PAUSE_MAX));
                }
                pause = every.saturating_sub(saved.elapsed());
            }
            let _ = timeout(pause, self.next_change(&mut changes)).await;
        }
    }

    async fn observe(&self) {
        let mut changes = self.jobs.context.changes.all.subscribe();
        let (began, mut clock) = (Instant::now(), IdleClock::default());
        loop {
            let pause = self.look(began, &mut clock).await.unwrap_or(LOOK_EVERY.1);
            let _ = timeout(pause.clamp(LOOK_EVERY.0, LOOK_EVERY.1), self.next_change(&mut changes)).await;
        }
    }

    /// Returns the time until the next look.
    async fn look(&self, began: Instant, clock: &mut IdleClock) -> Result<Duration, NodeError> {
        let read = self.read()?.filter(|(stored, session)| stored.fence(session) != Fence::EndJob);
        let Some((stored, session)) = read else { return self.stop().await };
        let report = timeout(AGENT_TIMEOUT, self.ask_agent(&stored, &session)).await.ok().flatten();
        let (now_ms, idle_s) = (millis(began.elapsed()), stored.workspace.idle_s);
        let this = self.clone();
        let gpu_percent = blocking(move || Ok(this.gpu_percent())).await?;
        let activity = |&AgentReport { inputs, is_busy, cpu_ms, .. }: &AgentReport| Activity {
            inputs,
            is_busy,
            cpu_ms,
            gpu_percent,
        };
        clock.observe(now_ms, report.as_ref().map(activity));
        let idleness = clock.judge(now_ms, idle_s, stored.requests.keep_until_unix_ms.saturating_sub(unix_ms()));
        let is_stopping = idleness == Idleness::Stop && stored.fence(&session) == Fence::Open;
        let is_starting = report.is_none() && session.tools.is_none();
        let edit = self.edit(move |session| {
            if let Some(report) = report {
                session.tools = Some(report.tools.into_iter().filter(|name| is_name(name)).take(TOOLS_MAX).collect());
            }
            match idleness {
                Idleness::Fine => session.stops_unix_ms = None,
                Idleness::Warning { left_ms } => {
                    session.stops_unix_ms = session.stops_unix_ms.or(Some(unix_ms() + left_ms))
                }
                Idleness::Stop if is_stopping => session.reason = idle_reason(idle_s),
                Idleness::Stop => {}
            }
        });
        edit.await?;
        if is_stopping {
            return self.stop().await;
        }
        Ok(match idle_s {
            _ if is_starting => began.elapsed() / 10,
            0 => LOOK_EVERY.1,
            _ => Duration::from_secs(idle_s.into()) / 8,
        })
    }

    async fn stop(&self) -> Result<Duration, NodeError> {
        self.jobs.context.event_loop.write(Event::StopRequested { job: self.attempt.job }).await?;
        // Nothing is left to decide. This task is dropped when the job has ended.
        std::future::pending().await
    }

    async fn ask_agent(&self, stored: &StoredWorkspace, session: &Session) -> Option<AgentReport> {
        // A full disk keeps the session from recording the problem.
        let is_full = self.jobs.context.store.check_room().is_err();
        let order = Order {
            tools: &stored.workspace.tools,
            stops_in_ms: session.stops_unix_ms.map(|stops| stops.saturating_sub(unix_ms())),
            saved_ago_ms: session.saves.last().map(|save| unix_ms().saturating_sub(save.unix_ms)),
            problem: if is_full { "the disk is full, so your changes are not saved" } else { &session.problem },
            exit: stored.fence(session) == Fence::EndAttempt,
        };
        let mut stream = tunnel::connect_to_attempt(&self.jobs, self.attempt).await.ok()?;
        stream.write_all(format!("{}\n", to_text(&order)).as_bytes()).await.ok()?;
        let mut line = Vec::new();
        stream.take(REPORT_MAX).read_to_end(&mut line).await.ok()?;
        serde_json::from_slice(&line).ok()
    }

    /// The last measurement of its GPUs (`usage.rs`). Blocks.
    fn gpu_percent(&self) -> u32 {
        let gpu = self.jobs.tracks.while_running(self.attempt, |reader| {
            match reader.summary().metrics.get("system/gpu_percent").map(|metric| &metric.last) {
                Some(Scalar::Number(percent)) => percent.get() as u32,
                _ => 0,
            }
        });
        gpu.unwrap_or(0)
    }

    /// Waits until a document of this workspace may have changed.
    async fn next_change(&self, changes: &mut Receiver<Change>) {
        let id = self.origin.id.to_string();
        loop {
            match changes.recv().await {
                Ok(Change::Document(key)) if is_within(&key.collection, WORKSPACES) => {
                    if key.name == self.origin.name || key.name == id || key.collection.ends_with(&id) {
                        return;
                    }
                }
                Ok(Change::Anything) | Err(_) => return,
                Ok(_) => {}
            }
        }
    }
}

fn idle_reason(idle_s: u32) -> String {
    let time = if idle_s < 120 { format!("{idle_s} s") } else { format!("{} minutes", idle_s / 60) };
    format!("it was idle for {time}: no input, no busy kernel, and no work on CPUs or GPUs")
}

#[cfg(test)]
mod golden_tests {
    use fixtures::golden::{Sample, check};

    use super::*;

    #[test]
    fn golden_order() {
        let tools = &BTreeMap::from([("board".to_owned(), "tensorboard".to_owned())]);
        let order = Order { tools, stops_in_ms: Some(60_000), saved_ago_ms: None, problem: "no space", exit: false };
        check("node.Order", &[Sample::text("to the agent", &order, &to_text(&order))]);
    }
}
