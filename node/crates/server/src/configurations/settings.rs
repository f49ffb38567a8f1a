//! Reads from the records of an experiment what it has got: its command, its parameters, its data and its options.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::job::{columns, value_of};
use api::submit::{CHOICES, Choices};
use daemon::NodeError;
use proto::experiment::configuration::{RunSample, RunSettings};
use proto::experiment::used::UsedFiles;
use proto::version::series::bare_name;
use proto::{ContentId, GroupSpec, JobId, Member};
use serde_json::Value;

use crate::auth::rights;
use crate::experiments::{Experiment, ExperimentReader};
use crate::trial_spec::spec_of_trial;

/// Where the long lists of one job of an experiment are.
pub(super) struct JobSources {
    /// The job itself, or the one whose result it has reused.
    pub(super) computed_by: JobId,
    /// Of that job, if the caller can read it.
    pub(super) spec: Arc<GroupSpec>,
    pub(super) used: Option<UsedFiles>,
    pub(super) runtime_info: Option<ContentId>,
    /// The packages that a script has recorded itself.
    pub(super) packages: Vec<String>,
}

/// A setting that the jobs of one experiment disagree about has all their values.
pub(super) fn add_value(settings: &mut RunSettings, name: String, value: &str) {
    let known = settings.entry(name).or_insert_with(|| value.to_owned());
    if known != value && known.split(", ").all(|other| other != value) {
        *known = format!("{known}, {value}");
    }
}

/// Blocks.
pub(super) fn read(
    reader: &ExperimentReader<'_>,
    experiment: &Experiment,
) -> Result<(RunSample, Vec<JobSources>), NodeError> {
    let ExperimentReader { node, records, .. } = reader;
    let Experiment { line, params_json, steps, earlier_jobs, .. } = experiment;
    let mut params = line.command_params.clone();
    params.extend(line.tracking.all_params(params_json));
    let (mut sample, mut sources) = (RunSample::default(), Vec::new());
    params.iter().for_each(|(name, value)| add_param(&mut sample.settings, format!("param:{name}"), value));
    let resumed = earlier_jobs.iter().filter(|_| !experiment.is_pipeline());
    let own = BTreeSet::from_iter(steps.iter().map(|(_, job)| job).chain(earlier_jobs).map(|job| job.group));
    let mut specs = Vec::new();
    for &id in resumed.chain(steps.iter().map(|(_, job)| job)) {
        specs.extend(records.group(id.group)?.and_then(|group| Some((id, group.submitted.as_ref()?.spec.clone()))));
    }
    // A job that continues from a checkpoint has the command for both. One that only resumes a run of W&B adds its own.
    let replaced = BTreeSet::from_iter(specs.iter().filter_map(|(_, spec)| Some(spec.options.resume.as_ref()?.job)));
    for (id, spec) in specs {
        if !replaced.contains(&id) {
            let of_trial = proto::sweep::is_sweep(&spec).then(|| spec_of_trial(node, id, &spec)).transpose()?;
            let command =
                api::job::session::command_of_run(&spec).unwrap_or(&of_trial.as_ref().unwrap_or(&spec).command);
            sample.words.extend(other_words(command, &params));
            add_options(&mut sample.settings, &spec);
        }
        for link in node.versions().lineage(id, &spec)?.read {
            let name = format!("{}:{}", link.kind, bare_name(&link.name));
            add_value(&mut sample.settings, name, &format!("{} {:.6}", link.label, link.manifest.to_string()));
        }
        for (job, input) in proto::pipeline::job_inputs(&spec).into_iter().filter(|it| !own.contains(&it.0.group)) {
            add_value(&mut sample.settings, format!("input:{}", input.path), &format!("{job} {}", input.pattern));
        }
        if let Some(resume) = spec.options.resume.as_ref().filter(|resume| !own.contains(&resume.job.group)) {
            add_value(&mut sample.settings, "resumes".to_owned(), &resume.job.to_string());
        }
        if let (Member::Index(index), false) = (id.member, proto::sweep::is_sweep(&spec) || spec.repeats_trial()) {
            sample.member = Some(index);
        }
        sources.push(sources_of(reader, id, spec)?);
    }
    Ok((sample, sources))
}

fn sources_of(reader: &ExperimentReader<'_>, id: JobId, mut spec: Arc<GroupSpec>) -> Result<JobSources, NodeError> {
    let (node, mut record) = (reader.node, reader.records.job(id)?.unwrap_or_default());
    let computed_by = proto::reuse::origin(&record).map_or(id, |(origin, _)| origin);
    if computed_by != id
        && let Some(group) = node.group(computed_by.group)?.filter(|group| rights::visible().allows_group(group))
        && let Some((submitted, theirs)) = group.submitted.zip(node.job(computed_by)?)
    {
        (spec, record) = (submitted.spec, Arc::new(theirs));
    }
    let recorded = crate::describe::summary(&record).filter(|_| spec.external_process.is_some());
    let recorded = recorded.and_then(|summary| serde_json::from_str::<Value>(&summary.record).ok());
    Ok(JobSources {
        computed_by,
        used: UsedFiles::of(&record),
        runtime_info: record.counted().and_then(|(_, attempt)| attempt.finished.as_ref()?.runtime_info),
        packages: recorded.and_then(|it| serde_json::from_value(it["packages"].clone()).ok()).unwrap_or_default(),
        spec,
    })
}

/// Each field of a nested object is a setting of its own.
fn add_param(settings: &mut RunSettings, name: String, value: &Value) {
    match value {
        Value::Object(fields) if !fields.is_empty() && columns::special(value).is_none() => {
            fields.iter().for_each(|(field, value)| add_param(settings, format!("{name}.{field}"), value));
        }
        value => add_value(settings, name, &text(value)),
    }
}

/// `1` and `1.0` have the same text.
fn text(value: &Value) -> String {
    match value {
        Value::Number(number) if number.is_f64() => number.as_f64().unwrap_or_default().to_string(),
        Value::Null => "null".to_owned(),
        value => columns::text(value),
    }
}

fn add_options(settings: &mut RunSettings, spec: &GroupSpec) {
    let options = [
        ("image", proto::image::of(spec).map(|image| image.reference())),
        ("chdir", spec.options.chdir.clone()),
        ("gpus", Some(spec.requirement.gpus.to_string())),
        ("processes", spec.options.processes.map(|count| count.to_string())),
        ("nodes", spec.options.nodes.map(|count| api::submit::NodeCountInfo::from(count).to_string())),
        ("standard input", Choices::of(&spec.env).standard_input.map(|content| format!("{content:.8}"))),
    ];
    for (name, value) in options.into_iter().filter_map(|(name, value)| Some((name, value?))) {
        add_value(settings, format!("option:{name}"), &value);
    }
    for (name, value) in rights::private::hide_function(spec.env.clone(), &spec.user) {
        // The rerun of a trial has variables such as `FNODE_TRIAL`, which say where it comes from.
        if name != CHOICES && !name.starts_with("FNODE_TRIAL") && !["FNODE_GOAL", "FNODE_OBJECTIVE"].contains(&&*name) {
            add_value(settings, format!("env:{name}"), &value);
        }
    }
}

/// The words of a command, without the options for which a parameter has the same name and value.
fn other_words(command: &[String], params: &BTreeMap<String, Value>) -> Vec<String> {
    let is_param = |name: &str, written: &str| {
        let param = params.get(&name.trim_start_matches(['-', '+']).replace('-', "_"));
        param.map(text).is_some_and(|it| it == written || it == text(&value_of(written)))
    };
    let (mut others, mut words) = (Vec::new(), command.iter().flat_map(|word| word.split_whitespace()).peekable());
    while let Some(word) = words.next() {
        let is_covered = match word.split_once('=') {
            Some((name, value)) => is_param(name, value),
            None if word.starts_with("--") => {
                words.next_if(|next| is_param(word, next)).is_some() || is_param(word, "true")
            }
            None => false,
        };
        others.extend((!is_covered).then(|| word.strip_prefix("./").unwrap_or(word).to_owned()));
    }
    others
}
