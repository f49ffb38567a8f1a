//! Sorts experiments into configurations. `settings.rs` reads what each has got, `surroundings.rs` adds variables,
//! packages and used files, and `proto::experiment::configuration` decides.

mod settings;
mod surroundings;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use api::job::JobStatus;
use api::track::MetricInfo;
use daemon::{NodeError, NodeHandle};
use proto::JobId;
use proto::experiment::configuration::{RunSample, configurations, differing, remove_repetition};
use proto::experiment::marks::{MetricGoals, goal};

use crate::auth::blocking::blocking;
use crate::describe::Names;
use crate::error::ApiError;
use crate::experiments::{Experiment, ExperimentReader};
use settings::JobSources;

/// Limits for the threads that read the records.
const THREADS_MAX: usize = 4;
const RUNS_PER_THREAD: usize = 256;

pub(crate) struct Configurations {
    /// The names of the settings that differ.
    pub(crate) settings: Vec<String>,
    /// In the order of their first runs.
    pub(crate) groups: Vec<ConfigurationRuns>,
    pub(crate) over: Vec<String>,
    /// The number of experiments that are in no group, by the reason.
    pub(crate) left_out: BTreeMap<String, u64>,
}

pub(crate) struct ConfigurationRuns {
    pub(crate) values: Vec<Option<String>>,
    pub(crate) runs: Vec<CountedRun>,
}

/// What a table needs of an [`Experiment`], beside its settings.
pub(crate) struct CountedRun {
    pub(crate) id: JobId,
    pub(crate) is_pipeline: bool,
    pub(crate) metrics: Vec<(String, MetricInfo)>,
    goals: MetricGoals,
    pub(crate) earlier_jobs: Vec<JobId>,
    pub(crate) curves: BTreeMap<String, (JobId, String)>,
}

impl CountedRun {
    fn of(experiment: Experiment) -> Self {
        let is_pipeline = experiment.is_pipeline();
        let Experiment { id, line, earlier_jobs, curves, .. } = experiment;
        let mut metrics = Vec::from_iter(line.tracking.metrics);
        metrics.shrink_to_fit();
        Self { id, is_pipeline, metrics, goals: line.goals, earlier_jobs, curves }
    }

    pub(crate) fn metric(&self, name: &str) -> Option<&MetricInfo> {
        let at = self.metrics.binary_search_by(|(other, _)| other.as_str().cmp(name)).ok()?;
        Some(&self.metrics[at].1)
    }

    /// 1 if more of the metric is better, -1 if less is, and 0 if nobody has declared that.
    pub(crate) fn goal(&self, name: &str) -> i8 {
        goal(&self.goals, name, self.metric(name).and_then(|metric| metric.summary).unwrap_or_default())
    }
}

/// An experiment that counts unless it is reused, or the reason why it is left out.
type ReadRun = Result<(CountedRun, RunSample, Vec<JobSources>), &'static str>;

#[derive(Default)]
struct CountedRuns {
    experiments: Vec<CountedRun>,
    samples: Vec<RunSample>,
    sources: Vec<Vec<JobSources>>,
    left_out: BTreeMap<String, u64>,
}

/// Groups the completed ones of these experiments, which come newest first. Those without any of the `metrics` are no
/// results. An empty list means any.
pub(crate) async fn of(
    node: &NodeHandle,
    ids: Vec<JobId>,
    metrics: Vec<String>,
    over: &[String],
) -> Result<Configurations, ApiError> {
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    let reads = ids.rchunks(ids.len().div_ceil(threads).max(RUNS_PER_THREAD)).map(|ids| {
        let (node, ids, metrics) = (node.clone(), ids.to_vec(), metrics.clone());
        blocking(move || read_runs(&node, &ids, &metrics))
    });
    let runs = futures::future::try_join_all(reads).await?;
    let CountedRuns { experiments, mut samples, sources, mut left_out } = counted(runs.into_iter().flatten());
    surroundings::add_variables(node, &mut samples, &sources, over).await?;
    surroundings::add_packages(node, &mut samples, &sources, over)?;
    let mut averaged = remove_repetition(&mut samples, over);
    averaged.extend(surroundings::add_files(node, &mut samples, &sources, over).await?);
    let groups = configurations(&mut samples, over);
    let repeated = samples.len() - groups.iter().map(Vec::len).sum::<usize>();
    left_out.extend((repeated > 0).then(|| ("with the seed of a newer run".to_owned(), repeated as u64)));
    let tables = Vec::from_iter(groups.iter().map(|group| &samples[group[0]].settings));
    let mut settings = Vec::from_iter(differing(&tables, false).into_iter().cloned());
    // A path with the seed, such as `out/large-*`, usually repeats the other settings.
    let plain_words =
        |group: &Vec<usize>| Vec::from_iter(samples[group[0]].words.iter().filter(|it| !it.contains('*')));
    let others = tables.iter().map(|table| Vec::from_iter(table.iter().filter(|(name, _)| *name != "command")));
    if BTreeSet::from_iter(groups.iter().map(plain_words)).len() == 1
        && BTreeSet::from_iter(others).len() == groups.len()
    {
        settings.retain(|name| name != "command");
    }
    settings.sort_by_key(|name| !name.starts_with("param:"));
    let mut experiments = Vec::from_iter(experiments.into_iter().map(Some));
    let group = |group: &Vec<usize>| ConfigurationRuns {
        values: settings.iter().map(|name| samples[group[0]].settings.get(name).cloned()).collect(),
        runs: group.iter().filter_map(|&at| experiments[at].take()).collect(),
    };
    let groups = groups.iter().map(group).collect();
    drop_later((samples, sources));
    Ok(Configurations { settings, groups, over: averaged, left_out })
}

/// The oldest first. Blocks.
fn read_runs(node: &NodeHandle, ids: &[JobId], metrics: &[String]) -> Result<Vec<ReadRun>, NodeError> {
    let (names, mut runs) = (Names::default(), Vec::with_capacity(ids.len()));
    let reader = ExperimentReader::new(node, &names);
    for &id in ids.iter().rev() {
        let Some(experiment) = reader.read(id)? else { continue };
        let logged = &experiment.line.tracking.metrics;
        if logged.is_empty() || !(metrics.is_empty() || metrics.iter().any(|name| logged.contains_key(name))) {
            continue;
        }
        runs.push(if !experiment.line.retracted.is_empty() {
            Err("retracted")
        } else if experiment.line.state != JobStatus::Completed {
            Err("not completed")
        } else {
            let (sample, sources) = settings::read(&reader, &experiment)?;
            Ok((CountedRun::of(experiment), sample, sources))
        });
    }
    Ok(runs)
}

fn counted(runs: impl Iterator<Item = ReadRun>) -> CountedRuns {
    let (mut counted, mut computed) = (CountedRuns::default(), HashSet::new());
    for run in runs {
        let reason = match run {
            Ok((experiment, sample, sources)) => {
                if computed.insert(Vec::from_iter(sources.iter().map(|source| source.computed_by))) {
                    counted.experiments.push(experiment);
                    counted.samples.push(sample);
                    counted.sources.push(sources);
                    continue;
                }
                "reused"
            }
            Err(reason) => reason,
        };
        *counted.left_out.entry(reason.to_owned()).or_default() += 1;
    }
    counted
}

/// Freeing many experiments takes a part of the time to read them, and no answer needs to wait for that.
pub(crate) fn drop_later(large: impl Send + 'static) {
    drop(daemon::spawn::blocking(move || drop(large)));
}

impl Configurations {
    /// The name of the configuration of each experiment, such as `lr 0.1, model large`.
    pub(crate) fn labels(&self) -> BTreeMap<JobId, String> {
        let mut labels = BTreeMap::new();
        for ConfigurationRuns { values, runs } in &self.groups {
            let part = |(name, value): (&String, &Option<String>)| {
                format!("{} {}", name.strip_prefix("param:").unwrap_or(name), value.as_deref().unwrap_or("not set"))
            };
            let label = Vec::from_iter(self.settings.iter().zip(values).map(part)).join(", ");
            labels.extend(runs.iter().map(|run| (run.id, if label.is_empty() { "all" } else { &label }.to_owned())));
        }
        labels
    }
}
