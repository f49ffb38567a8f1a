//! Shows in one line of the terminal what a job fetches, while a command waits for that job, and why it waits.

use std::io::{IsTerminal as _, stderr};
use std::sync::Mutex;
use std::time::Duration;

use api::job::{JobDetails, JobStatus};
use indicatif::{ProgressBar, ProgressStyle};
use local::lock;

use crate::output::say;
use client::report::clean;
use client::{Client, segment};

const LOOK_EVERY: Duration = Duration::from_secs(1);
const EXPLAIN_EVERY: Duration = Duration::from_secs(2);
/// A running job fetches again only if it moves to another node.
const LOOK_AT_RUNNING_EVERY: Duration = Duration::from_secs(10);

/// A terminal has one such line.
static LINE: Mutex<Option<ProgressBar>> = Mutex::new(None);

/// The line disappears when this value is dropped.
pub(crate) struct FetchLine;

impl Drop for FetchLine {
    fn drop(&mut self) {
        Self::clear();
    }
}

impl FetchLine {
    /// Keeps the line up to date until `work` ends.
    pub(crate) async fn during<T>(&self, client: Client, id: &str, work: impl Future<Output = T>) -> T {
        tokio::select! {
            result = work => result,
            never = self.watch(client, id), if stderr().is_terminal() => match never {},
        }
    }

    async fn watch(&self, mut client: Client, id: &str) -> std::convert::Infallible {
        let mut is_running = false;
        loop {
            tokio::time::sleep(if is_running { LOOK_AT_RUNNING_EVERY } else { LOOK_EVERY }).await;
            if let Ok(job) = client.get::<JobDetails>(&format!("/jobs/{}", segment(id))).await {
                is_running = job.line.state == JobStatus::Running;
                self.show(&job);
            }
        }
    }

    pub(crate) fn show(&self, job: &JobDetails) {
        let Some(fetch) = &job.line.fetching else { return Self::clear() };
        let style = ProgressStyle::with_template("fnode: {wide_msg}").expect("a valid template");
        let text = clean(&format!("the job {fetch}"), &[]);
        lock(&LINE).get_or_insert_with(|| ProgressBar::no_length().with_style(style)).set_message(text);
    }

    /// Call this before other output.
    pub(crate) fn clear() {
        lock(&LINE).take();
    }
}

/// Says why the job waits or stalls, once for each reason.
pub(crate) async fn explain_waits(mut client: Client, id: &str) -> std::convert::Infallible {
    let (mut said, mut pause) = (String::new(), EXPLAIN_EVERY);
    loop {
        tokio::time::sleep(pause).await;
        let Ok(JobDetails { line, .. }) = client.get(&format!("/jobs/{id}")).await else { continue };
        pause = EXPLAIN_EVERY * if line.state == JobStatus::Queued { 1 } else { 5 };
        // A terminal has a line for transfers, and the log has the warnings.
        let is_shown = (line.fetching.is_some() && stderr().is_terminal()) || line.reason == line.warning;
        let kind = line.reason.replace(|c: char| c.is_ascii_digit(), "");
        if std::mem::replace(&mut said, kind) != said && !is_shown && !line.reason.is_empty() {
            say(&format!("fnode: {}: {}", line.state.as_str(), clean(&line.reason, &[])));
        }
    }
}
