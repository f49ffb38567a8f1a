//! Runs `probe.py` as jobs, and reads their findings from their logs.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use api::job::{JobDetails, JobStatus};
use api::node::NodeStatus;
use api::submit::{RerunRequest, SubmitRequest, SubmitResponse};
use api::{Done, Finding, Verdict};
use futures::future::{join_all, try_join_all};
use proto::GroupId;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::follow::{how, wait};
use crate::output::time::now_unix_ms;
use client::Client;
use client::error::ClientError;

/// The beginning of a line with a finding.
const MARK: &str = "finding: ";
/// A node that has no room for this time is left out.
const QUEUED_MAX: Duration = Duration::from_secs(30);
const STOP_MAX: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(250);

pub(super) struct Probes {
    client: Client,
    template: SubmitRequest,
    unfinished: RefCell<BTreeSet<String>>,
}

#[derive(Deserialize)]
pub(super) struct ProbeLine {
    #[serde(flatten)]
    pub(super) finding: Finding,
    /// The card that has computed. Empty if it is not known.
    pub(super) uuid: String,
    pub(super) pci: String,
}

pub(super) struct ProbeResult {
    /// If the job has taken too long, this is its state before it was stopped.
    job: JobDetails,
    pub(super) lines: Vec<ProbeLine>,
}

pub(super) fn finding(subject: &str, verdict: Verdict, text: &str, remedy: &str) -> Finding {
    Finding { subject: subject.to_owned(), verdict, text: text.to_owned(), remedy: remedy.to_owned() }
}

/// The program travels in a variable, so it also reaches images and nodes of other versions.
fn command(check: &str) -> Vec<String> {
    ["python3", "-c", "import os; exec(os.environ['DOCTOR_PROGRAM'])", check].map(str::to_owned).to_vec()
}

impl Probes {
    pub(super) fn new(client: Client, mut template: SubmitRequest) -> Self {
        template.env.insert("DOCTOR_PROGRAM".to_owned(), include_str!("probe.py").to_owned());
        Self { client, template, unfinished: RefCell::default() }
    }

    pub(super) fn request(&self, check: &str, nodes: &[&NodeStatus]) -> SubmitRequest {
        SubmitRequest {
            name: format!("doctor-{check}"),
            command: command(check),
            nodes: nodes.iter().map(|node| node.id.clone()).collect(),
            cpu_milli: nodes.iter().map(|node| node.cpu_milli).fold(self.template.cpu_milli, u32::min),
            interruptible: nodes.iter().any(|node| node.temporary.is_some()),
            ..self.template.clone()
        }
    }

    pub(super) async fn run(&self, request: &SubmitRequest) -> Result<ProbeResult, ClientError> {
        self.finish(&self.submit(request).await?).await
    }

    /// Runs jobs that keep their GPUs until all have reported, so that each gets another one.
    pub(super) async fn run_together(
        &self,
        request: &SubmitRequest,
        count: usize,
    ) -> Result<Vec<ProbeResult>, ClientError> {
        let start = |_| async { self.watch(&self.submit(request).await?, true).await };
        let mut results = try_join_all((0..count).map(start)).await?;
        join_all(results.iter().map(|result| self.stop(&result.job.line.id))).await;
        for result in results.iter_mut().filter(|result| result.job.line.state != JobStatus::Queued) {
            // Only an attempt that has ended names its GPUs.
            let ended: JobDetails = self.client.another().get(&format!("/jobs/{}", result.job.line.id)).await?;
            result.job.attempts = ended.attempts;
        }
        Ok(results)
    }

    /// Continues from the checkpoint of `earlier`.
    pub(super) async fn resume(
        &self,
        earlier: &ProbeResult,
        check: &str,
        node: &NodeStatus,
    ) -> Result<ProbeResult, ClientError> {
        let options = vec![format!("--name=doctor-{check}"), "--node=none".to_owned(), format!("--node={}", node.id)];
        let request = RerunRequest { command: Some(command(check)), options, resume: true, ..RerunRequest::default() };
        let route = format!("/jobs/{}/rerun", earlier.job.line.id);
        let id = self.client.another().post::<SubmitResponse>(&route, &request).await?.id;
        self.unfinished.borrow_mut().insert(id.clone());
        self.finish(&id).await
    }

    pub(super) async fn stop_all(&self) {
        let ids = self.unfinished.borrow().clone();
        join_all(ids.iter().map(|id| self.stop(id))).await;
    }

    async fn submit(&self, request: &SubmitRequest) -> Result<String, ClientError> {
        let id = GroupId::v7(now_unix_ms(), rand::random()).to_string();
        self.unfinished.borrow_mut().insert(id.clone());
        let request = SubmitRequest { id: id.clone(), ..request.clone() };
        client::submit::post(&mut self.client.another(), "/jobs", &request, &id).await?;
        Ok(id)
    }

    async fn finish(&self, id: &str) -> Result<ProbeResult, ClientError> {
        let result = self.watch(id, false).await?;
        self.stop(id).await;
        Ok(result)
    }

    async fn stop(&self, id: &str) {
        let mut client = self.client.another();
        if self.unfinished.borrow().contains(id) {
            // It may have ended just now, or its node may be gone.
            let _ = client.post::<Done>(&format!("/jobs/{id}/stop"), &()).await;
            let _ = wait(&mut client, id, Some(Instant::now() + STOP_MAX)).await;
            self.unfinished.borrow_mut().remove(id);
        }
    }

    /// Waits until the job has ended or its time is over. A job that `stays` is done with its first finding.
    async fn watch(&self, id: &str, stays: bool) -> Result<ProbeResult, ClientError> {
        let (mut client, began) = (self.client.another(), Instant::now());
        let limit =
            Some(self.template.timeout_s).filter(|&seconds| seconds > 0).map_or(Duration::MAX, Duration::from_secs);
        loop {
            let job: JobDetails = client.get(&format!("/jobs/{id}")).await?;
            let (state, mut lines) = (job.line.state, Vec::new());
            if state.is_final() {
                self.unfinished.borrow_mut().remove(id);
            }
            let limit = if state == JobStatus::Queued { limit.min(QUEUED_MAX) } else { limit };
            let is_over = state.is_final() || began.elapsed() > limit;
            let ranks = job.attempts.last().filter(|_| is_over || stays).map_or(0, |attempt| attempt.ranks.len() + 1);
            for rank in 0..ranks {
                let log = client.get_bytes(&format!("/jobs/{id}/log?rank={rank}")).await.unwrap_or_default();
                let read = |line: &str| serde_json::from_str::<ProbeLine>(line.split_once(MARK)?.1).ok();
                lines.extend(String::from_utf8_lossy(&log).lines().filter_map(read));
            }
            if is_over || !lines.is_empty() {
                return Ok(ProbeResult { job, lines });
            }
            sleep(LOOK_EVERY).await;
        }
    }
}

impl ProbeResult {
    pub(super) fn has_passed(&self, subject: &str) -> bool {
        let is_good = |line: &ProbeLine| line.finding.subject == subject && line.finding.verdict == Verdict::Good;
        self.job.line.state == JobStatus::Completed && self.lines.iter().any(is_good)
    }

    /// The id of the GPU that the node has reserved.
    pub(super) fn assigned(&self) -> Option<&String> {
        Some(&self.job.attempts.last()?.runtime_info.as_ref()?.gpus.first()?.uuid)
    }

    /// At least one finding. `subject` is that of a failure which the program has not reported itself.
    pub(super) fn findings(&self, place: &str, subject: &str) -> Vec<Finding> {
        let (job, mut all) = (&self.job.line, Vec::from_iter(self.lines.iter().map(|line| line.finding.clone())));
        let (is_explained, logs) =
            (all.iter().any(|it| it.verdict == Verdict::Bad), format!("see fnode logs {}", job.id));
        all.extend(match job.state {
            _ if is_explained => None,
            JobStatus::Completed => {
                all.is_empty().then(|| finding(subject, Verdict::Bad, "the job has reported nothing", &logs))
            }
            JobStatus::Queued => {
                let text = format!("not checked, because the job stayed queued: {}", job.reason);
                Some(finding(subject, Verdict::Warning, &text, "try again when there is room"))
            }
            JobStatus::Preparing | JobStatus::Running => {
                let text = format!("the job was still {} at the end of its time", job.state.as_str());
                Some(finding(subject, Verdict::Bad, &text, &format!("{logs}, or raise --timeout")))
            }
            _ => Some(finding(subject, Verdict::Bad, &format!("the job {}", how(&self.job)), &logs)),
        });
        all.dedup();
        all.into_iter().map(|found| Finding { subject: format!("{place}: {}", found.subject), ..found }).collect()
    }
}
