//! Turns the `writes` and the `files` of the steps into inputs. The rules are in `proto::pipeline::paths`.

use std::collections::BTreeSet;
use std::path::Path;

use api::pipeline::{PipelineDefinition, StepRequest};
use api::submit::{Choices, SubmitRequest};
use proto::pipeline::paths::{Declarations, check_writers, steps_before};
use proto::pipeline::{Step, StepError};
use proto::version::Pattern;

use crate::args::SubmitArgs;

/// No step in `dir` gets what an earlier run has left at a declared path.
pub(super) fn connect(definition: &mut PipelineDefinition, jobs: &[SubmitArgs], dir: &Path) -> Result<(), StepError> {
    let (given, mut all) = (definition.steps.clone(), Vec::new());
    for (step, args) in given.iter().zip(jobs) {
        let SubmitRequest { writes, files, command, .. } = &step.job;
        if args.dir() != dir && !writes.is_empty() {
            return Err(StepError::new(
                &step.name,
                "writes",
                "a step with its own dir shares no paths; use chdir instead",
            ));
        }
        all.push(Declarations { step: &step.name, writes, files, command });
    }
    check_writers(&all)?;
    // The first round finds the order of the steps, which the second one needs.
    for _ in 0..2 {
        let graph = definition.graph()?;
        for (at, step) in definition.steps.iter_mut().enumerate().filter(|(at, _)| jobs[*at].dir() == dir) {
            // A further need would change what another `when` means.
            let mut before = steps_before(&graph, &step.name);
            before.retain(|name| step.when == Default::default() || step.needs.iter().any(|need| need == name));
            let found = all[at].inputs(&all, &before).into_iter().map(|it| format!(".={}:{}", it.step, it.pattern));
            step.inputs = given[at].inputs.iter().cloned().chain(BTreeSet::from_iter(found)).collect();
        }
    }
    for (step, _) in
        definition.steps.iter_mut().zip(jobs).filter(|(_, args)| args.dir() == dir && args.files().is_some())
    {
        let wanted: Vec<_> = step.job.files.iter().filter(|text| !text.starts_with('!')).collect();
        let is_open = wanted.is_empty() || wanted.iter().any(|text| text.contains(['*', '?', '[']));
        let patterns: Vec<_> = wanted.iter().filter_map(|text| Pattern::parse(text).ok()).collect();
        let others = all.iter().filter(|it| it.step != step.name).flat_map(|it| it.writes);
        step.job.files.extend(exclusions(others.filter(|path| is_open || patterns.iter().any(|it| it.reaches(path)))));
    }
    Ok(())
}

/// Tells the workers which steps share a directory, and whose `files` may name what an earlier step writes.
pub(super) fn note_needs(definition: &mut PipelineDefinition, graph: &[Step], jobs: &[SubmitArgs], dir: &Path) {
    let undeclared = definition.steps.iter().filter(|step| step.job.writes.is_empty());
    let undeclared: BTreeSet<String> = undeclared.map(|step| step.name.clone()).collect();
    for (step, args) in definition.steps.iter_mut().zip(jobs) {
        let own = args.dir().strip_prefix(dir).unwrap_or(args.dir()).display().to_string();
        let is_listed = step.job.files.iter().any(|text| !text.starts_with('!'));
        let awaits_files = is_listed && steps_before(graph, &step.name).iter().any(|name| undeclared.contains(*name));
        Choices::edit(&mut step.job.env, |choices| {
            choices.step_directory = (args.dir() != dir).then_some(own);
            choices.awaits_files = awaits_files;
        });
    }
}

/// No step in `dir` gets the results of items that an earlier run had, and this one has not.
pub(super) fn leave_out(definition: &mut PipelineDefinition, jobs: &[SubmitArgs], dir: &Path, leftovers: &[String]) {
    let fetched = Vec::from_iter(leftovers.iter().filter(|path| is_fetched(&dir.join(path))));
    for (step, _) in
        definition.steps.iter_mut().zip(jobs).filter(|(_, args)| args.dir() == dir && args.files().is_some())
    {
        step.job.files.extend(fetched.iter().map(|path| local::selection::excluding(path)));
    }
}

/// Whether a fetch has brought this file, or one in this directory. Others are the user's own.
fn is_fetched(path: &Path) -> bool {
    match path.read_dir().ok().filter(|_| !path.is_symlink()) {
        Some(mut entries) => entries.any(|entry| entry.is_ok_and(|entry| is_fetched(&entry.path()))),
        None => client::fetch::record::fetched_from(path).is_some(),
    }
}

/// Patterns with these endings mean code or settings, which no step writes.
const OF_SOURCES: [&str; 10] = ["py", "ipynb", "sh", "R", "jl", "c", "h", "yaml", "yml", "toml"];

/// A warning if a pattern for any directory does not get the files of a step. It cannot make a step wait for all others.
pub(super) fn unsearched(steps: &[StepRequest], graph: &[Step]) -> Option<String> {
    let is_floating = |text: &&String| {
        let is_code = text.rsplit_once('.').is_some_and(|(_, ending)| OF_SOURCES.contains(&ending));
        !is_code
            && !text.starts_with('!')
            && (text.starts_with("**/") || (text.contains(['*', '?']) && !text.contains('/')))
    };
    steps.iter().find_map(|StepRequest { name, job, inputs, .. }| {
        let pattern = job.files.iter().find(is_floating)?;
        let written = steps.iter().filter(|it| it.name != *name).flat_map(|it| it.job.writes.iter().map(|path| (&it.name, path)));
        let mut unread = written.filter(|(step, path)| Path::new(path).extension().is_none() && !inputs.iter().any(|it| it.starts_with(&format!(".={step}:/{path}"))));
        let (step, path) = unread.find(|(step, _)| !steps_before(graph, step).contains(name.as_str()))?;
        Some(format!("{pattern} gives step {name} nothing in {path}, which {step} writes; add {path} to its files, or begin the pattern with its directory"))
    })
}

fn exclusions<'a>(writes: impl Iterator<Item = &'a String>) -> BTreeSet<String> {
    writes.map(|path| format!("!/{path}")).collect()
}
