//! The comparison of jobs as wholes. The node makes it, and the command line and the web UI show it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::job::command_params::other_words;
use crate::job::relevance::{self, ParamKind};
use crate::job::{JobDetails, columns};
use crate::record::RecordInfo;
use crate::version::{AssetKind, VersionLink};

/// Maximum number of jobs in a comparison.
pub const COMPARED_MAX: usize = 20;
/// Columns that are different for every job and therefore not compared.
const OWN: [&str; 4] = ["job", "submitted_unix_ms", "started_unix_ms", "ended_unix_ms"];
/// Columns that are only empty if they were not recorded.
const RECORDED: [&str; 6] = ["hostname", "os", "cpu", "cpu_threads", "memory_bytes", "python"];
/// If more parameters than this are missing in one of two jobs, its user has not left them out.
const PARTIAL_PARAMS_MAX: usize = 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CompareQuery {
    /// The ids of 1 to 20 jobs or pipelines, separated by commas.
    pub jobs: String,
    /// Whether to include what is the same in all jobs. Equal files are only included if some files differ.
    pub all: bool,
}

/// The properties in which jobs differ.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct JobComparison {
    /// Ids of the jobs, in the order of the request.
    pub jobs: Vec<String>,
    /// Their names, which may be empty.
    #[serde(default)]
    pub names: Vec<String>,
    /// Sorted by kind, and then by importance.
    pub rows: Vec<CompareRow>,
    /// The jobs whose packages were not recorded, although those of others were. Their packages are not compared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub without_packages: Vec<String>,
    /// For each job, its versions of the submitted files that differ and are no earlier results. Empty if the files of
    /// one job cannot be listed.
    #[serde(default)]
    pub files: Vec<Vec<ComparedFile>>,
}

/// A submitted file. `GET /jobs/{job}/bundle/{path}` has its content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ComparedFile {
    /// The path. If the steps of a pipeline have different versions, the step follows in parentheses.
    pub name: String,
    pub job: String,
    pub path: String,
    /// Content id. Empty for a link.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub content: String,
    /// Target of a link.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub target: String,
    pub size_bytes: u64,
    pub executable: bool,
}

/// A property with its values in all jobs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct CompareRow {
    /// For example `file train.py`, `key model.depth in net.yaml`, `dataset images`, `env SEED`, `option --gpus`, `package torch` or `params.lr`.
    pub name: String,
    pub kind: CompareKind,
    /// `null` if the job does not have this property.
    pub values: Vec<Value>,
    pub differs: bool,
    /// For a file or a nested parameter: whether other rows have the values of its keys that differ.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_keys: bool,
    /// For an earlier result: whether all jobs got it, and none of them writes there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_input: bool,
    /// For a submitted file or its keys: whether none of the jobs has read it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unused: bool,
}

/// What a job got comes before what it did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CompareKind {
    /// The command, the commit, and submitted files that no job wrote.
    Code,
    /// A key of a submitted file in YAML, JSON or TOML, unless it is a parameter.
    Setting,
    /// Datasets, models and the outputs of other jobs.
    Data,
    Variable,
    Option,
    Package,
    Parameter,
    Metric,
    Tag,
    /// The user, the machine, the state and the like.
    Run,
    /// A submitted file that a job wrote.
    EarlierResult,
}

/// The properties of a job by name.
pub type JobProperties = BTreeMap<String, Value>;

impl CompareKind {
    /// The kind of a property. The step of a pipeline may follow its name, as in `command (train)`.
    #[must_use]
    pub fn of(name: &str) -> Self {
        match name.split_inclusive([' ', '.']).next().unwrap_or_default() {
            "file " | "command" | "command " | "git_commit" | "git_commit " => Self::Code,
            "key " => Self::Setting,
            "dataset " | "model " | "input" | "input " => Self::Data,
            "env " => Self::Variable,
            "option " => Self::Option,
            "package " | "python" | "python " => Self::Package,
            "params." => Self::Parameter,
            "tags." => Self::Tag,
            _ if columns::FIXED.contains(&name) || name.starts_with(proto::model::track::SYSTEM_PREFIX) => Self::Run,
            _ => Self::Metric,
        }
    }
}

impl JobComparison {
    /// `earlier_results` are the paths of the submitted files that jobs wrote.
    #[must_use]
    pub fn new(jobs: Vec<String>, all: &[JobProperties], earlier_results: &BTreeSet<String>) -> Self {
        let names: BTreeSet<&String> = all.iter().flat_map(JobProperties::keys).collect();
        let have_packages: Vec<bool> = all.iter().map(has_packages).collect();
        let row = |name: &String| {
            let values: Vec<Value> = all.iter().map(|job| job.get(name).cloned().unwrap_or_default()).collect();
            let is_known = |at: &usize| {
                all[*at].contains_key(name)
                    || if name.starts_with("package ") { have_packages[*at] } else { !RECORDED.contains(&&**name) }
            };
            let known: Vec<&Value> = (0..all.len()).filter(is_known).map(|at| &values[at]).collect();
            let differs = known.windows(2).any(|pair| pair[0] != pair[1]);
            let is_result = name.strip_prefix("file ").is_some_and(|path| earlier_results.contains(path));
            let kind = if is_result { CompareKind::EarlierResult } else { CompareKind::of(name) };
            let is_nested = |value: &Value| value.is_null() || value.as_object().is_some_and(|it| !it.is_empty());
            let has_keys = kind == CompareKind::Parameter && differs && values.iter().all(is_nested);
            CompareRow { name: name.clone(), kind, values, differs, has_keys, is_input: false, is_unused: false }
        };
        let mut rows: Vec<CompareRow> = names.into_iter().map(row).collect();
        let place = |name: &str| columns::FIXED.iter().position(|fixed| *fixed == name).unwrap_or(usize::MAX);
        rows.sort_by_cached_key(|row| (row.kind, place(&row.name), row.importance()));
        let lacking = jobs.iter().zip(&have_packages).filter(|(_, has)| !**has && have_packages.contains(&true));
        let without_packages = lacking.map(|(job, _)| job.clone()).collect();
        Self { jobs, rows, without_packages, ..Self::default() }
    }

    /// The rows that say what was changed, the most telling first. Rows that only repeat others are left out.
    #[must_use]
    pub fn changes(self) -> Vec<CompareRow> {
        let has_files = !self.files.is_empty();
        let mut rows = self.rows;
        let checkpoint = rows.iter().find(|row| row.is_continued()).cloned();
        rows.retain(|row| row.differs && !row.has_keys && (row.is_choice() || row.is_input));
        let has_params = rows.iter().any(|row| row.kind == CompareKind::Parameter);
        rows.retain(|row| match row.name.split(' ').next() {
            Some("command") => !has_params || row.differs_beside_params(),
            Some("git_commit") => !has_files,
            Some("file") => has_files,
            _ => true,
        });
        // A job can depend on a file without reading it, for example on its size.
        if checkpoint.is_some() || rows.iter().any(|row| !row.is_unused) {
            rows.retain(|row| !row.is_unused);
        }
        // A job that has crashed lacks the parameters that it would have logged. They must not hide an edit.
        let is_partial = |row: &CompareRow| row.kind == CompareKind::Parameter && row.values.contains(&Value::Null);
        let has_many_partial = rows.iter().filter(|row| is_partial(row)).count() > PARTIAL_PARAMS_MAX;
        rows.sort_by_key(|row| {
            let comes_last = has_many_partial && is_partial(row);
            (comes_last, row.kind != CompareKind::Parameter, row.kind != CompareKind::Setting, row.kind)
        });
        rows.splice(..0, checkpoint);
        rows
    }
}

impl CompareRow {
    /// Lower comes first among the rows of a kind.
    fn importance(&self) -> (bool, Option<ParamKind>, Option<relevance::MetricKind>) {
        let (statistic, name) = self.name.split_once('.').unwrap_or_default();
        match self.kind {
            CompareKind::Parameter => {
                (!self.differs || self.values.contains(&Value::Null), Some(relevance::param_kind(name)), None)
            }
            CompareKind::Metric => (statistic != "metrics", None, Some(relevance::metric_kind(name))),
            _ => (false, None, None),
        }
    }

    /// Whether commands differ in more than their parameters, for example in the script.
    fn differs_beside_params(&self) -> bool {
        let words = self.values.iter().map(|command| other_words(command.as_str().unwrap_or_default()));
        words.collect::<BTreeSet<_>>().len() > 1
    }

    /// Whether it is an earlier result, such as a checkpoint, that was read where one of the jobs writes.
    fn is_continued(&self) -> bool {
        self.kind == CompareKind::EarlierResult
            && !(self.is_input || self.is_unused)
            && self.values.last().is_some_and(|it| !it.is_null())
    }

    /// Whether a user has chosen it, and it may explain a result.
    #[must_use]
    pub fn is_choice(&self) -> bool {
        match self.kind {
            CompareKind::Parameter => self.importance().1 != Some(ParamKind::Place),
            CompareKind::Metric | CompareKind::Tag | CompareKind::Run | CompareKind::EarlierResult => false,
            _ => true,
        }
    }
}

/// Everything that is compared of a job, except for its files.
#[must_use]
pub fn properties(job: &JobDetails) -> JobProperties {
    let attempt = job.attempts.iter().find(|attempt| attempt.counts).or(job.attempts.last());
    let recorded = RecordInfo {
        checkout: job.checkout.clone(),
        runtime_info: attempt.and_then(|attempt| attempt.runtime_info.clone()),
        cpu_ms: attempt.map_or(0, |attempt| attempt.cpu_ms),
        memory_max_bytes: attempt.map_or(0, |attempt| attempt.memory_max_bytes),
        params_json: job.params_json.clone(),
        bundle: job.bundle.as_ref().map(|bundle| bundle.manifest.clone()).unwrap_or_default(),
        note: job.note.clone(),
        ..RecordInfo::default()
    };
    let mut row = columns::row(&job.line, &recorded);
    row.extend(job.line.tracking.metrics.iter().filter(|(_, metric)| metric.count > 1).flat_map(columns::statistics));
    let mut values: JobProperties = row.into_iter().filter(|(name, _)| !OWN.contains(&name.as_str())).collect();
    add_nested_params(&mut values);
    let logged = job.line.tracking.record.as_ref().and_then(|record| record.get("packages")).and_then(Value::as_array);
    let logged = logged.into_iter().flatten().filter_map(Value::as_str);
    let built = recorded.runtime_info.iter().flat_map(|with| &with.packages).map(String::as_str);
    values.extend(logged.chain(built).filter_map(|package| {
        let (name, version) = package.split_once("==")?;
        Some((format!("package {name}"), Value::from(version)))
    }));
    add_request(job, &mut values);
    values
}

/// Each field of a nested parameter is a property of its own, such as `params.optimizer.rate`.
fn add_nested_params(values: &mut JobProperties) {
    let mut open = Vec::from_iter(values.clone().into_iter().filter(|(name, _)| name.starts_with("params.")));
    while let Some((name, value)) = open.pop() {
        let Value::Object(fields) = value else { continue };
        for (field, value) in fields {
            let name = format!("{name}.{field}");
            if !value.is_object() {
                values.entry(name.clone()).or_insert_with(|| value.clone());
            }
            open.push((name, value));
        }
    }
}

/// Adds the data, the variables and the options. Every option is compared, also one that is added later.
fn add_request(job: &JobDetails, values: &mut JobProperties) {
    let mut add = |name: String, text: &str| {
        let before = values.get(&name).and_then(Value::as_str);
        let all = before.map_or_else(|| text.to_owned(), |before| format!("{before}, {text}"));
        values.insert(name, all.into());
    };
    for VersionLink { kind, name, project, label, hash } in &job.read {
        let kind = if *kind == AssetKind::Model { "model" } else { "dataset" };
        // Only the labels of our own versions stand for a content.
        let shown = if label.starts_with('v') { label.clone() } else { format!("{label} {hash:.10}") };
        // The same label of another project is another version.
        let is_foreign = !project.is_empty() && *project != job.line.project;
        let shown = if is_foreign { format!("{shown} of {project}") } else { shown };
        add(format!("{kind} {name}"), &shown);
    }
    for word in &job.options {
        match word.split_once('=').unwrap_or((word, "true")) {
            ("--name" | "--project" | "--params", _) => {}
            ("--dataset" | "--model", reference) if !reference.contains([':', '=']) => {}
            ("--input", input) => add("input".to_owned(), input),
            ("--env", variable) => {
                let (name, value) = variable.split_once('=').unwrap_or((variable, ""));
                add(format!("env {name}"), value);
            }
            (flag, value) => add(format!("option {flag}"), value),
        }
    }
    // Options with their default value are not in the list.
    values.entry("option --cpus".to_owned()).or_insert_with(|| "1".into());
}

fn has_packages(values: &JobProperties) -> bool {
    values.keys().any(|name| name.starts_with("package "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn differences(all: &[JobProperties]) -> Vec<(String, CompareKind, Vec<Value>)> {
        let rows = JobComparison::new(Vec::new(), all, &["old.pt".to_owned()].into()).rows.into_iter();
        rows.filter(|row| row.differs).map(|row| (row.name, row.kind, row.values)).collect()
    }

    #[test]
    fn what_jobs_got_comes_first_and_earlier_results_last() {
        let job = |label: &str, options: &[&str]| {
            let link = VersionLink { name: "images".to_owned(), label: label.to_owned(), ..VersionLink::default() };
            let options = options.iter().map(|word| (*word).to_owned()).collect();
            let mut values = properties(&JobDetails { read: vec![link], options, ..JobDetails::default() });
            values.extend(["file old.pt", "file train.py", "params.lr"].map(|name| (name.to_owned(), json!(label))));
            values
        };
        let one = job("v1", &["--dataset=images@v1", "--env=A=b=c", "--env=SAME=1"]);
        let two = job("v2", &["--dataset=images@v2", "--env=SAME=1", "--cpus=4", "--warm"]);
        let labels = || vec![json!("v1"), json!("v2")];
        let expected = [
            ("file train.py", CompareKind::Code, labels()),
            ("dataset images", CompareKind::Data, labels()),
            ("env A", CompareKind::Variable, vec![json!("b=c"), Value::Null]),
            ("option --cpus", CompareKind::Option, vec![json!("1"), json!("4")]),
            ("option --warm", CompareKind::Option, vec![Value::Null, json!("true")]),
            ("params.lr", CompareKind::Parameter, labels()),
            ("file old.pt", CompareKind::EarlierResult, labels()),
        ];
        assert_eq!(differences(&[one, two]), expected.map(|(name, kind, values)| (name.to_owned(), kind, values)));
    }

    #[test]
    fn a_missing_package_differs_only_if_packages_were_recorded() {
        let with = |name: &str| JobProperties::from([(format!("package {name}"), json!("1"))]);
        assert_eq!(differences(&[with("a"), JobProperties::new(), with("a")]).len(), 0);
        assert_eq!(differences(&[with("a"), JobProperties::new(), with("b")]).len(), 2);
    }
}
