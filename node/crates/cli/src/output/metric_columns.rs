//! Adds the main metrics of experiments to the tables of pipelines, schedules and versions.

use api::error::ErrorCode;
use api::job::experiment::REQUESTED_MAX;
use api::job::{JobLine, JobPage, relevance};
use client::Client;
use client::error::ClientError;
use comfy_table::Cell;

use super::Printer;
use super::tracking::shown;

/// Number of metrics in a table that is not about them.
const METRICS_BESIDE: usize = 2;

/// The main metrics of some experiments, as further columns of a table.
#[derive(Default)]
pub(crate) struct MetricColumns {
    pub(crate) titles: Vec<String>,
    experiments: Vec<JobLine>,
}

impl MetricColumns {
    /// JSON has no such columns.
    pub(crate) async fn read<'a>(
        client: &mut Client,
        ids: impl Iterator<Item = &'a str>,
        output: Printer,
    ) -> Result<Self, ClientError> {
        let ids = Vec::from_iter(ids.filter(|id| id.parse::<proto::JobId>().is_ok()).take(REQUESTED_MAX)).join(",");
        if ids.is_empty() || output.is_json() {
            return Ok(Self::default());
        }
        let experiments = match client.get::<JobPage>(&format!("/experiments?ids={ids}&whole=true")).await {
            Err(error) if error.has_code(ErrorCode::NotFound) => Vec::new(),
            page => page?.jobs,
        };
        let titles = relevance::main_metrics(&experiments).into_iter().take(METRICS_BESIDE).map(str::to_owned);
        Ok(Self { titles: titles.collect(), experiments })
    }

    /// A step stands for its pipeline, because another step usually evaluates what it has made.
    pub(crate) fn experiment(&self, id: &str) -> Option<&JobLine> {
        let has_step =
            |line: &JobLine| line.experiment.iter().any(|it| it.is_pipeline && it.jobs.iter().any(|it| it == id));
        self.experiments.iter().find(|line| line.id == id || has_step(line))
    }

    /// `titles` with those of the metrics at the position `at`.
    pub(crate) fn among_titles<'a>(&'a self, titles: &[&'a str], at: usize) -> Vec<&'a str> {
        [&titles[..at], &Vec::from_iter(self.titles.iter().map(String::as_str)), &titles[at..]].concat()
    }

    /// The same for the row of the experiment `id`.
    pub(crate) fn among_cells(&self, mut cells: Vec<Cell>, at: usize, id: &str) -> Vec<Cell> {
        let value = |name: &String| Some(shown(&self.experiment(id)?.tracking.metrics.get(name)?.value()));
        cells.splice(at..at, self.titles.iter().map(|name| Cell::new(value(name).unwrap_or_default())));
        cells
    }
}
