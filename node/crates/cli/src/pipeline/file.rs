//! Reads the file of a pipeline. Errors name the file and the line. `options.rs` reads the keys that are options of
//! `fnode submit`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use api::pipeline::{PipelineDefinition, PipelineRequest, StepRequest};
use proto::pipeline::paths::steps_before;
use proto::pipeline::{Condition, Step, StepError};
use proto::text::shell::Inserter;

use super::repeat::{self, Instance};
use super::{options, paths};
use crate::args::SubmitArgs;
use crate::options::file::{Mistake, command, entries, text, texts};
use crate::values::{self, Pair};
use client::error::ClientError;
use client::submit::typed_paths;
use yaml::{Map, Plain, Rules, Value, YamlEntry};

/// Maximum size of a text after its parameters were inserted.
const TEXT_MAX: usize = 64 << 10;
/// Maximum size of all inserted values together.
const INSERTED_MAX: usize = 4 << 20;
const RULES: Rules = Rules { plain, ..Rules::TYPED };
/// Keys of a step that are not options of its job.
pub(super) const GRAPH_KEYS: [&str; 5] = ["needs", "inputs", "when", "if", "sweep"];

/// What the command line adds to the file.
#[derive(Default)]
pub(crate) struct Choices<'a> {
    pub(crate) params: &'a [Pair],
    /// Values from an earlier try. The file need not have these parameters any more.
    pub(crate) earlier_params: Vec<Pair>,
    pub(crate) name: Option<&'a str>,
    pub(crate) project: Option<&'a str>,
    pub(crate) dir: Option<&'a Path>,
    /// `dir` is only where the user stands, and not a named directory.
    pub(crate) is_here: bool,
    /// Only these steps run, with those before them. Empty: all.
    pub(crate) steps: &'a [String],
}

pub(super) struct PipelineFile {
    /// The jobs do not have their files yet.
    pub(super) request: PipelineRequest,
    /// The arguments of each step of the request.
    pub(super) jobs: Vec<SubmitArgs>,
    pub(super) graph: Vec<Step>,
    /// The line of the key `files` of each step, or else of the step.
    pub(super) lines_of_files: Vec<usize>,
}

impl PipelineFile {
    pub(super) fn read(path: &Path, choices: &Choices<'_>) -> Result<Self, ClientError> {
        let content = yaml::read_map_with(path, RULES).map_err(|error| ClientError::Wrong(error.0))?;
        Self::of(path, content, choices).map_err(|Mistake { line, text }| {
            let line = line.map(|line| format!(":{line}")).unwrap_or_default();
            ClientError::Wrong(format!("{}{line}: {}", path.display(), text.replace('\n', " ")))
        })
    }

    /// The directory that gets the declared paths.
    pub(super) fn checkout(&self) -> Option<PathBuf> {
        Some(self.jobs.iter().find(|args| args.options.has("writes"))?.dir().to_owned())
    }

    fn of(path: &Path, mut content: Map, choices: &Choices<'_>) -> Result<Self, Mistake> {
        content.entries.retain(|entry| !entry.is_extension());
        let keys = ["name", "project", "description", "params", "cache", "defaults", "steps"];
        if let Some(entry) = content.entries.iter().find(|entry| !keys.contains(&entry.key.as_str())) {
            return Err(Mistake::new(entry, &format!("this key is not known; use {}", keys.join(", "))));
        }
        if let Some(steps) = content.get("steps")
            && !entries(steps)?.is_empty()
        {
            proto::pipeline::check_count(entries(steps)?.len()).map_err(|error| locate(steps, error))?;
        }
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let mut definition = PipelineDefinition { file: path.display().to_string(), ..PipelineDefinition::default() };
        read_params(content.get("params"), choices, &mut definition)?;
        let instances = fill(&mut content, &definition.params)?;
        let dir: PathBuf = choices.dir.or(path.parent()).unwrap_or(Path::new(".")).to_owned();
        let (name, project) = names(&content, choices, &path, &dir)?;
        let defaults = content.get("defaults").map(entries).transpose()?.unwrap_or_default();
        let defaults = &content.get("cache").into_iter().chain(defaults).cloned().collect::<Vec<_>>();
        if let Some(entry) = defaults.iter().find(|entry| GRAPH_KEYS.contains(&entry.key.as_str())) {
            return Err(Mistake::new(entry, "this cannot be a default; move it into a step"));
        }
        let steps =
            content.get("steps").ok_or_else(|| Mistake::anywhere("the file has no steps; add the key `steps`"))?;
        let of_project = client::options::of_values([("project", project.as_str())])
            .map_err(|error| Mistake::anywhere(&error.to_string()))?;
        let (mut jobs, mut lines_of_files) = (Vec::new(), Vec::new());
        for (entry, instance) in entries(steps)?.iter().zip(&instances) {
            lines_of_files.push(entries(entry)?.iter().find(|it| it.key == "files").unwrap_or(entry).line);
            let (mut args, sweep) = options::job(entry, defaults, &dir)?;
            args.options = args.options.then(&of_project);
            let mut step = StepRequest { sweep, ..step(entry, &args)? };
            instance.connect(&mut step, &instances);
            definition.steps.push(step);
            jobs.push(args);
        }
        paths::connect(&mut definition, &jobs, &dir).map_err(|error| locate(steps, error))?;
        let graph = definition.graph().map_err(|error| locate(steps, error))?;
        paths::note_needs(&mut definition, &graph, &jobs, &dir);
        let leftovers = repeat::leftovers(&instances, &definition.steps, &dir);
        paths::leave_out(&mut definition, &jobs, &dir, &leftovers);
        if choices.dir.is_none() || choices.is_here {
            start_below(&mut definition.steps, &mut jobs, &dir).map_err(|it| Mistake::anywhere(&it.to_string()))?;
        }
        let request = PipelineRequest { name, project, definition, ..PipelineRequest::default() };
        request.check_names().map_err(|error| Mistake::anywhere(&format!("{}; {}", error.message, error.hint)))?;
        let file = Self { request, jobs, graph, lines_of_files };
        if choices.steps.is_empty() { Ok(file) } else { file.only(choices.steps, &instances) }
    }

    /// Leaves out the steps that the `wanted` ones do not need. The name of a repeated step means all its items.
    fn only(mut self, wanted: &[String], instances: &[Instance]) -> Result<Self, Mistake> {
        let steps = &mut self.request.definition.steps;
        let mut kept = BTreeSet::new();
        for name in wanted {
            let found =
                Vec::from_iter(steps.iter().zip(instances).filter(|(step, it)| step.name == *name || it.of == *name));
            if found.is_empty() {
                let mut known = Vec::from_iter(instances.iter().map(|it| it.of.as_str()));
                known.dedup();
                return Err(Mistake::anywhere(&format!("there is no step {name:?}; name one of {}", known.join(", "))));
            }
            for (step, _) in found {
                kept.extend(steps_before(&self.graph, &step.name).into_iter().map(str::to_owned));
                kept.insert(step.name.clone());
            }
        }
        let is_kept = Vec::from_iter(steps.iter().map(|step| kept.contains(&step.name)));
        steps.retain(|step| kept.contains(&step.name));
        self.graph.retain(|step| kept.contains(&step.name));
        self.jobs = self.jobs.into_iter().zip(&is_kept).filter_map(|(job, keeps)| keeps.then_some(job)).collect();
        self.lines_of_files =
            self.lines_of_files.into_iter().zip(is_kept).filter_map(|(line, keeps)| keeps.then_some(line)).collect();
        Ok(self)
    }
}

/// Gives the steps the repository around `dir`, unless they name a directory of their own.
fn start_below(steps: &mut [StepRequest], jobs: &mut [SubmitArgs], dir: &Path) -> Result<(), ClientError> {
    for (step, args) in steps.iter_mut().zip(jobs).filter(|(_, args)| args.dir() == dir) {
        args.here = args.dir.take();
        let Some(sent) = args.sent_directory()? else { continue };
        typed_paths::start_below(&mut step.job, &sent);
        step.inputs.iter_mut().for_each(|input| *input = typed_paths::job_input(&sent.start, input));
    }
    Ok(())
}

/// Values become arguments and variables, which are texts. Only the `params` of a job are JSON.
fn plain(path: &[&str], text: &str) -> Plain {
    match path {
        ["steps", _, "params", ..] | ["defaults", "params", ..] => Plain::Typed,
        [.., "command", "-"] | ["steps", _, "env", _] | ["defaults", "env", _] => Plain::AsWritten,
        _ if yaml::is_null(text) => Plain::Typed,
        _ => Plain::AsWritten,
    }
}

/// The names of the pipeline and of its project.
fn names(content: &Map, choices: &Choices<'_>, path: &Path, dir: &Path) -> Result<(String, String), Mistake> {
    let pick = |chosen: Option<&str>, key, default: Option<&std::ffi::OsStr>| match (chosen, content.get(key)) {
        (Some(chosen), _) => Ok(chosen.to_owned()),
        (None, Some(entry)) => values::project(&text(entry)?).map_err(|why| Mistake::new(entry, &why)),
        (None, None) => Ok(default.unwrap_or_default().to_string_lossy().into_owned()),
    };
    let given = Some(pick(choices.project, "project", None)?).filter(|given| !given.is_empty());
    let project = client::project::for_work(given.as_deref(), Some(dir));
    let project = project.map_err(|error| Mistake::anywhere(&error.to_string()))?;
    Ok((pick(choices.name, "name", path.file_stem())?, project))
}

fn read_params(
    declared: Option<&YamlEntry>,
    choices: &Choices<'_>,
    into: &mut PipelineDefinition,
) -> Result<(), Mistake> {
    let declared = declared.map(entries).transpose()?.unwrap_or_default();
    if let Some((name, _)) = choices.params.iter().find(|(name, _)| declared.iter().all(|entry| entry.key != *name)) {
        return Err(Mistake::anywhere(&format!("the file has no parameter {name:?}; add it to `params`")));
    }
    for entry in declared {
        let chosen = choices.earlier_params.iter().chain(choices.params).rfind(|(name, _)| *name == entry.key);
        let value = match (chosen, &entry.value) {
            (Some((_, value)), _) => value.clone(),
            (None, Value::Null) => {
                return Err(Mistake::new(entry, &format!("it has no default; add --param {}=VALUE", entry.key)));
            }
            (None, _) => text(entry)?,
        };
        into.chosen.extend(chosen.map(|(name, _)| name.clone()));
        into.params.insert(entry.key.clone(), value);
    }
    Ok(())
}

/// Repeats the steps, and inserts the parameters and the items.
fn fill(content: &mut Map, params: &BTreeMap<String, String>) -> Result<Vec<Instance>, Mistake> {
    let (mut room, mut instances) = (INSERTED_MAX, Vec::new());
    for entry in &mut content.entries {
        match (entry.key.as_str(), &mut entry.value) {
            ("params" | "description", _) => {}
            ("steps", Value::Map(steps)) => {
                for step in &mut steps.entries {
                    let Value::Map(keys) = &mut step.value else { continue };
                    for key in keys.entries.iter_mut().filter(|it| repeat::KEYS.contains(&it.key.as_str())) {
                        insert_params(&mut key.value, key.line, params, &mut room)?;
                    }
                }
                instances = repeat::expand(steps)?;
                for (step, instance) in steps.entries.iter_mut().zip(&instances) {
                    let values = params.clone().into_iter().chain(instance.values.clone()).collect();
                    insert_params(&mut step.value, step.line, &values, &mut room)?;
                }
            }
            (_, value) => insert_params(value, entry.line, params, &mut room)?,
        }
    }
    Ok(instances)
}

fn insert_params(
    value: &mut Value,
    line: usize,
    params: &BTreeMap<String, String>,
    room: &mut usize,
) -> Result<(), Mistake> {
    match value {
        Value::List(items) => items.iter_mut().try_for_each(|item| insert_params(item, line, params, room)),
        Value::Map(map) => map.entries.iter_mut().try_for_each(|entry| {
            if entry.key != "command" || matches!(entry.value, Value::Map(_) | Value::Null) {
                return insert_params(&mut entry.value, entry.line, params, room);
            }
            // The words are separated first, so that a value with spaces or quotes stays one argument.
            let words = command(entry)?;
            let filled = words.iter().zip(Inserter::for_command(&words));
            let filled = filled.map(|(word, inserter)| filled_text(word, inserter, entry.line, params, room));
            entry.value = Value::List(filled.collect::<Result<_, _>>()?);
            Ok(())
        }),
        Value::Text(text) => {
            *value = filled_text(text, Inserter::default(), line, params, room)?;
            Ok(())
        }
        _ => Ok(()),
    }
}

fn filled_text(
    text: &str,
    inserter: Inserter,
    line: usize,
    params: &BTreeMap<String, String>,
    room: &mut usize,
) -> Result<Value, Mistake> {
    let refuse = |text: String| Mistake { line: Some(line), text };
    let filled = with_params(text, inserter, params).map_err(refuse)?;
    let inserted = if text.contains("${") { filled.len() } else { 0 };
    *room = room.checked_sub(inserted).ok_or_else(|| refuse("the texts are too long; shorten them".into()))?;
    Ok(Value::Text(filled))
}

/// Replaces each `${name}`. Names in capitals stay, because they are variables of a shell. `$${` stands for `${`.
fn with_params(text: &str, mut inserter: Inserter, params: &BTreeMap<String, String>) -> Result<String, String> {
    let (mut done, mut rest) = (String::new(), text);
    while let Some((before, (name, after))) = rest.split_once("${").and_then(|(a, b)| Some((a, b.split_once('}')?))) {
        match (before.strip_suffix('$'), params.get(name)) {
            (None, Some(value)) => {
                done.extend([before, &inserter.value(text.len() - rest.len() + before.len(), value)])
            }
            (None, None) if name.starts_with(char::is_lowercase) => {
                return Err(format!(
                    "${{{name}}} is not a parameter; add it to `params`, or write $${{{name}}} for a shell"
                ));
            }
            (escaped, _) => done.extend([escaped.unwrap_or(before), "${", name, "}"]),
        }
        if done.len() > TEXT_MAX {
            return Err("the text is longer than 64 KiB; put large values into files".to_owned());
        }
        rest = after;
    }
    Ok(inserter.finish(&(done + rest)))
}

fn step(entry: &YamlEntry, args: &SubmitArgs) -> Result<StepRequest, Mistake> {
    let refuse = |error: ClientError| Mistake::new(entry, &error.to_string());
    let job = crate::submit::request(args).map_err(refuse)?;
    let mut step = StepRequest { name: entry.key.clone(), job, ..StepRequest::default() };
    for entry in entries(entry)? {
        match entry.key.as_str() {
            "needs" => step.needs = texts(entry)?,
            "inputs" => step.inputs = texts(entry)?,
            "if" => step.condition = condition(entry)?,
            "when" => {
                let known = "write all_succeeded, all_failed, all_done, one_succeeded, one_failed or one_done";
                step.when = serde_json::from_value(text(entry)?.into()).map_err(|_| Mistake::new(entry, known))?;
            }
            _ => {}
        }
    }
    Ok(step)
}

/// An error shows the value, because it may come from a parameter.
fn condition(entry: &YamlEntry) -> Result<String, Mistake> {
    let text = text(entry)?;
    let text = yaml::truth(text.trim()).map_or(text, |truth| truth.to_string());
    let shown: String = text.chars().take(100).collect();
    Condition::parse(&text).map_err(|why| Mistake::new(entry, &format!("the value is {shown:?}; {why}")))?;
    Ok(text)
}

fn locate(steps: &YamlEntry, StepError { step, key, text }: StepError) -> Mistake {
    let child = |entry, key: &str| entries(entry).ok()?.iter().find(|child| child.key == key);
    let step = child(steps, &step);
    Mistake::new(step.and_then(|step| child(step, key)).or(step).unwrap_or(steps), &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, params: &[(&str, &str)]) -> Result<PipelineRequest, String> {
        let Ok(Value::Map(content)) = yaml::parse_with(text, &"f", RULES) else { panic!("{text}") };
        let params: Vec<Pair> = params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let choices = Choices { params: &params, project: Some("p"), ..Choices::default() };
        let file = PipelineFile::of(Path::new("f.yaml"), content, &choices);
        file.map(|file| file.request).map_err(|mistake| format!("{}: {}", mistake.line.unwrap_or(0), mistake.text))
    }

    #[test]
    fn steps_have_the_options_of_submit_with_defaults_and_parameters() {
        let text = "
params: {rate: 0.5, title: x, cards: 1}
defaults: {retries: 2, env: {A: 1, B: 2}, warm: true}
steps:
  a:
    command: run ${title} --rate=${rate} ${HOME} $${i}
    resources: {gpus: '${cards}', memory: 2GiB}
    env: {B: 3}
    warm: false
    priority: -5
    datasets: [images@v2]
    on_lost: fail
    params: {rate: '${rate}', layers: [1, 2]}
";
        let request = read(text, &[("title", "two 'words'")]).unwrap();
        let job = &request.definition.steps[0].job;
        assert_eq!(job.command, ["run", "two 'words'", "--rate=0.5", "${HOME}", "${i}"]);
        assert_eq!((job.gpus, job.memory_bytes, job.retries, job.priority), (1, 2 << 30, 2, -5));
        assert_eq!([&job.env["A"], &job.env["B"]], ["1", "3"]);
        assert_eq!(job.inputs[0].reference, "images@v2");
        let params: serde_json::Value = serde_json::from_str(&job.params).unwrap();
        assert_eq!(params, serde_json::json!({"rate": 0.5, "layers": [1, 2]}));
        assert_eq!((request.name.as_str(), request.definition.chosen.len()), ("f", 1));
    }

    #[test]
    fn values_stay_as_they_were_written() {
        let text = "
x-shared: &shared {params: {shuffle: no, rate: .5}}
params: {tag: 1.10, publish: yes}
steps:
  a:
    <<: *shared
    command: [echo, '${tag}', 0x10, 1_000, no, ~]
    env: {V: 2.10}
    python: 3.10
    warm: Yes
    if: ${publish}
";
        let step = read(text, &[("publish", "False")]).unwrap().definition.steps.remove(0);
        assert_eq!(step.job.command, ["echo", "1.10", "0x10", "1_000", "no", "~"]);
        assert_eq!([&step.job.env["V"], &step.job.python, &step.condition], ["2.10", "3.10", "false"]);
        let params: serde_json::Value = serde_json::from_str(&step.job.params).unwrap();
        assert_eq!(params, serde_json::json!({"shuffle": false, "rate": 0.5}));
    }

    #[test]
    fn mistakes_name_their_line() {
        let in_step = |line: &str| format!("steps:\n  a:\n    command: x\n    {line}");
        for (text, expected) in [
            ("name: x".to_owned(), "0: the file has no steps"),
            ("step: {}".to_owned(), "1: step: this key is not known"),
            ("params:\n  n:\nsteps: {}".to_owned(), "2: n: it has no default; add --param n=VALUE"),
            ("steps:\n  a: {cpus: 1}".to_owned(), "2: a: the step has no command"),
            ("steps:\n  a: {command: x | y}".to_owned(), "2: command: no shell reads this text"),
            ("steps: [a]".to_owned(), "1: steps: write keys with values"),
            ("defaults: {needs: a}".to_owned(), "1: needs: this cannot be a default"),
            (in_step("gpu: 1"), "4: gpu: this key is not known; did you mean gpus?"),
            (in_step("follow: true"), "4: follow: this key is not known"),
            (in_step("memory: 16"), "4: memory: the unit is missing"),
            (in_step("cpus: [1, 2]"), "4: cpus: write a single value"),
            (in_step("warm: 1"), "4: warm: write true or false"),
            (in_step("dir: nowhere"), "4: dir: there is no directory"),
            (in_step("env: {A: '${b}'}"), "4: ${b} is not a parameter"),
            (in_step("needs: b"), "4: needs: there is no step \"b\""),
            (in_step("needs: a"), "4: needs: the steps wait for each other"),
            (in_step("when: always"), "4: when: write all_succeeded"),
            (in_step("if: perhaps"), "4: if: the value is \"perhaps\"; write true, false"),
        ] {
            let error = read(&text, &[]).unwrap_err();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
        assert!(read("steps: {}", &[("n", "1")]).unwrap_err().contains("no parameter \"n\""));
    }
}
