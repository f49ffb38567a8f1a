//! A job as an MLflow run. [`Records`] is what the log has about it, and [`MlflowRun`] is what clients see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::job::{JobLine, JobStatus};
use daemon::jobs::clients::client_runs::{RUN_DOCUMENTS, is_client_run};
use daemon::{NodeError, NodeHandle};
use proto::history::event::{Event, Mark};
use proto::history::record::{GroupRecord, JobRecord};
use proto::model::track::{Scalar, Summary};
use proto::{Collection, GroupSpec, JobId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::fields::{number_json, pairs_json};
use crate::filter::{Clause, Field, FieldValue, Schema};
use crate::search::Searchable;
use server::describe::cached_run::{DatasetInput, EXPERIMENT_TAG, MlflowRun, NAME_TAG};
use server::describe::{self, Names};
use server::mlflow::documents::Pairs;
use server::mlflow::documents::run_id;
use server::mlflow::documents::written;
use server::mlflow::error::{Result, invalid};
use server::mlflow::experiments::id_of_project;

const NOTE_TAG: &str = "mlflow.note.content";
const PARENT_TAG: &str = "mlflow.parentRunId";
/// Datasets by their hash. Many runs use the same one.
pub(crate) const DATASETS: Collection<Value> = Collection::json("mlflow-dataset");
const DETAILS: Collection<Details> = Collection::json(RUN_DOCUMENTS);
/// Maximum size of a run's tags in bytes, including the keys of removed ones.
const TAGS_MAX: usize = 128 << 10;

/// The document with the data of a run that a job has no place for.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Details {
    /// The attempt of a job with a process that has created its first run.
    pub(crate) attempt: String,
    /// The user according to the client. It gives no rights.
    pub(crate) user_id: String,
    /// The last status from a client, and whether it is independent of the result of the job. That is so if the job had
    /// ended by then, or if it has gone on to another run.
    pub(crate) status: Option<(String, bool)>,
    pub(crate) end_unix_ms: Option<u64>,
    /// Empty if the artifacts are in the cluster.
    pub(crate) artifact_uri: String,
    /// Tags that MLflow sets itself. They would fill the lists of jobs.
    pub(crate) tags: Pairs,
    pub(crate) datasets: Vec<DatasetInput>,
    pub(crate) model_inputs: BTreeSet<String>,
    /// Ids of models with their steps.
    pub(crate) model_outputs: Vec<(String, i64)>,
    /// The job is no run. It only has the files of a model that was logged outside of a run.
    pub(crate) is_model_only: bool,
}

pub(crate) struct Records {
    pub(crate) id: JobId,
    pub(crate) spec: Arc<GroupSpec>,
    pub(crate) group: GroupRecord,
    pub(crate) job: JobRecord,
    pub(crate) line: JobLine,
    pub(crate) details: Details,
}

impl Details {
    /// Sets or removes a tag. Returns a mark if it is not stored here.
    pub(crate) fn set_tag(&mut self, key: String, value: Option<String>) -> Option<Mark> {
        let is_internal = key.starts_with("mlflow.") && !matches!(&*key, NAME_TAG | PARENT_TAG);
        let is_internal = is_internal || proto::cluster::edits::is_reserved_tag(&key);
        match value {
            value if key == NOTE_TAG => return Some(Mark::Noted(value.unwrap_or_default())),
            Some(value) if is_internal => self.tags.insert(key, value),
            None if self.tags.contains_key(&key) => self.tags.remove(&key),
            Some(value) => return Some(Mark::Tagged { key, value }),
            None => return Some(Mark::Untagged { key }),
        };
        None
    }

    pub(crate) fn written(&self, job: JobId) -> Result<Event> {
        // A run must still be able to end when its details are full, so they are checked with the longest ending.
        let ended = Self { status: Some(("SCHEDULED".to_owned(), false)), end_unix_ms: Some(u64::MAX), ..self.clone() };
        written(&DETAILS, &job.to_string(), &ended)?;
        written(&DETAILS, &job.to_string(), self)
    }
}

/// Fails if these keys and values are too large for one run.
pub(crate) fn check_tags<'a>(tags: impl Iterator<Item = (&'a String, Option<&'a String>)>) -> Result<()> {
    // Each tag is stored with the time and the author of its last change.
    let sizes: BTreeMap<_, _> = tags.map(|(key, value)| (key, key.len() + value.map_or(0, String::len) + 64)).collect();
    match sizes.values().sum::<usize>() {
        ..=TAGS_MAX => Ok(()),
        _ => Err(invalid(format!("the tags of a run have at most {TAGS_MAX} bytes; log large values as an artifact"))),
    }
}

impl Records {
    /// `None` for unknown and deleted jobs, and for an array as a whole.
    pub(crate) fn read(node: &NodeHandle, id: JobId) -> Result<Option<Self>, NodeError> {
        let (group, job) = (node.group(id.group)?.unwrap_or_default(), node.job(id)?.unwrap_or_default());
        let spec = group.submitted.as_ref().map(|submitted| submitted.spec.clone());
        let spec = spec.filter(|spec| spec.contains(id.member) && !group.marks.deleted && !job.marks.deleted);
        let Some((spec, line)) = spec.zip(describe::bare_line(id, &group, Some(&job), 0, &Names::default())) else {
            return Ok(None);
        };
        let details = DETAILS.get(node, id)?.unwrap_or_default();
        Ok(Some(Self { id, spec, group, job, line, details }))
    }

    /// The key of its experiment.
    pub(crate) fn experiment(&self) -> &str {
        self.line.tags.get(EXPERIMENT_TAG).unwrap_or(&self.spec.project)
    }

    pub(crate) fn artifact_uri(&self) -> String {
        match self.details.artifact_uri.as_str() {
            "" => format!("mlflow-artifacts:/{}/{}/artifacts", id_of_project(self.experiment()), run_id(self.id)),
            uri => uri.to_owned(),
        }
    }

    /// A job with a process has the status from its client, unless the job has failed since.
    fn status(&self) -> &str {
        let of_job = match self.line.state {
            JobStatus::Queued | JobStatus::Preparing => return "SCHEDULED",
            JobStatus::Running => "RUNNING",
            JobStatus::Completed => "FINISHED",
            JobStatus::Failed => "FAILED",
            JobStatus::Stopped | JobStatus::Skipped => "KILLED",
        };
        match self.details.status.as_ref().map(|(status, is_fixed)| (status.as_str(), *is_fixed, of_job)) {
            Some(("SCHEDULED", _, "RUNNING")) => "SCHEDULED",
            _ if is_client_run(&self.job) => of_job,
            Some((status, true, _) | (status, _, "RUNNING") | (status @ ("FAILED" | "KILLED"), _, "FINISHED")) => {
                status
            }
            _ => of_job,
        }
    }

    fn end_unix_ms(&self) -> Option<u64> {
        self.details.end_unix_ms.or(self.line.ended_unix_ms)
    }

    pub(crate) fn tags(&self) -> Pairs {
        let mut tags = self.details.tags.clone();
        tags.extend(self.line.tags.clone());
        let note = self.job.marks.note.as_ref().or(self.group.marks.note.as_ref()).map(|(_, note)| note);
        let commit = self.spec.checkout.as_ref().map(|checkout| &checkout.commit);
        for (key, value) in [(NAME_TAG, Some(&self.line.name)), (NOTE_TAG, note), ("mlflow.source.git.commit", commit)]
        {
            if let Some(value) = value.filter(|value| !value.is_empty()) {
                tags.entry(key.to_owned()).or_insert_with(|| value.clone());
            }
        }
        tags
    }

    pub(crate) fn to_run(&self, node: &NodeHandle) -> Result<MlflowRun, NodeError> {
        let (nothing, details) = (Summary::default(), &self.details);
        let summary = describe::summary(&self.job).unwrap_or(&nothing);
        let metrics = summary.metrics.iter().filter_map(|(key, metric)| match metric.last {
            Scalar::Number(number) => Some((key, number.get(), metric)),
            Scalar::Bool(flag) => Some((key, f64::from(u8::from(flag)), metric)),
            Scalar::Text(_) => None,
        });
        let mut run = MlflowRun {
            id: run_id(self.id),
            name: self.line.name.clone(),
            user: if details.user_id.is_empty() { &self.spec.user } else { &details.user_id }.clone(),
            status: self.status().to_owned(),
            artifact_uri: self.artifact_uri(),
            start_unix_ms: self.line.started_unix_ms.unwrap_or(self.line.submitted_unix_ms),
            end_unix_ms: self.end_unix_ms(),
            metrics: metrics.clone().map(|(key, value, _)| (key.clone(), value)).collect(),
            params: params(&self.spec, summary),
            tags: self.tags(),
            datasets: details.datasets.clone(),
            experiment: id_of_project(self.experiment()),
            is_deleted: self.line.archived,
            json: String::new(),
        };
        let metrics: Value = metrics.map(|(key, value, it)| metric_json(key, value, it.step, it.at_unix_ms)).collect();
        let data = json!({"metrics": metrics, "params": pairs_json(&run.params), "tags": pairs_json(&run.tags)});
        run.json = format!("\"info\":{},\"data\":{data}", info_json(&run));
        // Clients spend most of the time of a search with parsing, so empty parts are left out.
        if !details.datasets.is_empty() || !details.model_inputs.is_empty() {
            run.json += &format!(",\"inputs\":{}", inputs_json(node, details)?);
        }
        if !details.model_outputs.is_empty() {
            let models: Value =
                details.model_outputs.iter().map(|(id, step)| json!({"model_id": id, "step": step})).collect();
            run.json += &format!(",\"outputs\":{}", json!({"model_outputs": models}));
        }
        Ok(run)
    }
}

/// The run of a job for the search index. `None` if the job is no run. Blocks.
pub(crate) fn read_run(
    node: &NodeHandle,
    id: JobId,
    latest: Option<&JobRecord>,
) -> Result<Option<MlflowRun>, NodeError> {
    let Some(mut records) = Records::read(node, id)?.filter(|it| !it.details.is_model_only) else { return Ok(None) };
    if let Some(latest) = latest {
        records.job.clone_from(latest);
    }
    records.to_run(node).map(Some)
}

fn inputs_json(node: &NodeHandle, details: &Details) -> Result<Value, NodeError> {
    let mut datasets = Vec::new();
    for input in &details.datasets {
        let dataset: Option<Value> = DATASETS.get(node, &input.id)?;
        datasets.extend(dataset.map(|dataset| json!({"dataset": dataset, "tags": pairs_json(&input.tags)})));
    }
    let models: Value = details.model_inputs.iter().map(|id| json!({"model_id": id})).collect();
    Ok(json!({"dataset_inputs": datasets, "model_inputs": models}))
}

pub(crate) fn metric_json(key: &str, value: f64, step: i64, unix_ms: u64) -> Value {
    json!({"key": key, "value": number_json(value), "step": step, "timestamp": unix_ms.min(i64::MAX as u64)})
}

/// The parameters of the submission, of the parameters file, and those that were logged. Later ones win.
fn params(spec: &GroupSpec, summary: &Summary) -> Pairs {
    let files = [&spec.params_json, &summary.input_params].into_iter().filter(|text| !text.is_empty());
    let given = files.flat_map(|text| serde_json::from_str::<BTreeMap<String, Value>>(text).unwrap_or_default());
    let logged = summary.params.iter().map(|(key, text)| (key.clone(), serde_json::from_str(text).unwrap_or_default()));
    let mut params = Pairs::new();
    given.chain(logged).for_each(|(key, value)| add_param(key, value, &mut params));
    params
}

/// Values are written as Python would log them.
fn add_param(key: String, value: Value, params: &mut Pairs) {
    let text = match value {
        Value::Object(fields) if key.len() < proto::model::track::NAME_MAX => {
            return fields.into_iter().for_each(|(field, value)| add_param(format!("{key}.{field}"), value, params));
        }
        Value::String(text) => text,
        Value::Bool(flag) => if flag { "True" } else { "False" }.to_owned(),
        Value::Null => "None".to_owned(),
        other => other.to_string(),
    };
    params.insert(key, text);
}

pub(crate) fn info_json(run: &MlflowRun) -> Value {
    let mut info = json!({
        "run_id": run.id, "run_uuid": run.id, "run_name": run.name, "experiment_id": run.experiment,
        "user_id": run.user, "status": run.status, "start_time": run.start_unix_ms,
        "artifact_uri": run.artifact_uri, "lifecycle_stage": if run.is_deleted { "deleted" } else { "active" },
    });
    if let Some(end) = run.end_unix_ms {
        info["end_time"] = end.into();
    }
    info
}

/// The runs of a deleted experiment count as deleted, without a change of each job.
pub(crate) fn to_json(run: &MlflowRun, is_experiment_deleted: bool) -> String {
    let text = ["{", &run.json, "}"].concat();
    match is_experiment_deleted {
        true => text.replacen(r#""lifecycle_stage":"active""#, r#""lifecycle_stage":"deleted""#, 1),
        false => text,
    }
}

impl Searchable for MlflowRun {
    const SCHEMA: Schema = Schema {
        texts: &["run_id", "run_name|run name", "user_id", "status", "artifact_uri"],
        numbers: &["start_time|created", "end_time"],
        has_data: true,
    };
    const ORDER: &[&str] = &["start_time DESC", "run_id"];
    const PAGE: (u64, u64) = (1_000, 50_000);

    fn get(&self, field: &Field) -> Option<FieldValue<'_>> {
        match field {
            Field::Text("run_id") => Some(FieldValue::text(&self.id)),
            Field::Text("run_name") => Some(FieldValue::text(&self.name)),
            Field::Text("user_id") => Some(FieldValue::text(&self.user)),
            Field::Text("status") => Some(FieldValue::text(&self.status)),
            Field::Text("artifact_uri") => Some(FieldValue::text(&self.artifact_uri)),
            Field::Number("start_time") => Some(FieldValue::Number(self.start_unix_ms as f64)),
            Field::Number("end_time") => self.end_unix_ms.map(|time| FieldValue::Number(time as f64)),
            Field::Metric(key) => self.metrics.get(key).copied().map(FieldValue::Number),
            Field::Param(key) => self.params.get(key).map(FieldValue::text),
            Field::Tag(key) => self.tags.get(key).map(FieldValue::text),
            _ => None,
        }
    }

    fn matches(&self, Clause { field, test }: &Clause) -> bool {
        let Field::Dataset(key) = field else { return test.accepts(self.get(field)) };
        let mut values = self.datasets.iter().map(|input| match key.as_str() {
            "name" => Some(&input.name),
            "digest" => Some(&input.digest),
            _ => input.tags.get("mlflow.data.context"),
        });
        values.any(|value| test.accepts(value.map(FieldValue::text)))
    }
}
