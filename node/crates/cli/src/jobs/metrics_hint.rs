//! Tells the user of a Python program that has logged no metric how to get some.

use std::io::IsTerminal as _;
use std::path::Path;

use api::job::relevance::direction;
use api::job::{JobDetails, JobStatus};
use proto::ContentId;

use crate::output::say;
use client::Client;
use client::directory::user_cache::cache_file;
use client::submit::active_environment::last_lines;

const HOW: &str = "printed numbers do not count, so call foundations.log_metric(\"loss\", value), or write a \
    metrics.json, a CSV log or TensorBoard events";
/// Number of lines at the end of a log in which a printed metric is searched.
const LINES_SEARCHED: u32 = 20;

fn lacks_metrics(job: &JobDetails) -> bool {
    job.line.state == JobStatus::Completed
        && job.line.array.is_none()
        && job.line.tracking.metrics.is_empty()
        && job.line.command.iter().any(|word| word.ends_with(".py"))
}

/// What `fnode job show` has in the place of the metrics.
pub(super) fn for_details(job: &JobDetails) -> Option<String> {
    lacks_metrics(job).then(|| format!("none; {HOW}"))
}

/// Whether a line has the name of a metric and a fraction, such as `epoch 3: loss 0.25`.
fn has_printed_metric(log: &str) -> bool {
    let is_fraction = |word: &str| word.contains('.') && word.parse::<f64>().is_ok();
    let has_fraction = |line: &str| line.split(|c: char| !c.is_ascii_digit() && c != '.').any(is_fraction);
    log.lines().any(|line| direction(line) != 0 && has_fraction(line))
}

/// Says it once for each project. Without a terminal, it is only said if the job has printed a metric.
pub(crate) async fn say_once(client: &mut Client, job: &JobDetails) {
    let project = ContentId::of(job.line.project.as_bytes());
    let marker = || cache_file(Path::new("/")).with_file_name(format!("metrics-hint-{project}"));
    if !lacks_metrics(job) || marker().exists() {
        return;
    }
    if std::io::stderr().is_terminal()
        || last_lines(client, &job.line.id, LINES_SEARCHED).await.is_some_and(|log| has_printed_metric(&log))
    {
        say(&format!("fnode: the job has logged no metric; {HOW}"));
        // A home that cannot be written gets the hint again.
        let _ = std::fs::write(marker(), "");
    }
}
