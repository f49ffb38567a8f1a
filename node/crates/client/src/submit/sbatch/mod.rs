//! Translates the headers of a batch script of Slurm into options. `docs/design/batch-scripts.md` explains the design.

pub mod headers;
pub mod options;
mod resources;
pub mod translation;
pub mod values;

use std::collections::BTreeSet;
use std::path::Path;

use api::options::Options;
use api::submit::SubmitRequest;
use proto::model::sharing::BATCH_COMMAND;
pub(super) use proto::model::sharing::is_batch;

use crate::Client;
use crate::report;
use crate::submit::stored;

/// Headers are read once. So this warns if earlier work gets other resources, or the files of `dir` with other headers.
pub(super) async fn name_kept(client: &mut Client, dir: Option<&Path>, job: &SubmitRequest, given: &Options) {
    let Some(script) = job.command.get(BATCH_COMMAND.len()).filter(|_| is_batch(&job.command)) else { return };
    let script = &crate::directory::top::joined(job.chdir.as_deref().unwrap_or_default(), script);
    if given.has("cpus memory gpus nodes array signal") {
        report::note("warning: the script keeps its earlier SLURM_* variables; for new ones, give it with --sbatch");
    }
    let files = stored::manifest(client, &job.bundle).await.unwrap_or_default();
    let Some(old) = stored::text(client, &files, script).await else {
        return report::note(&format!(
            "warning: this node lacks the earlier {script}, so it cannot be compared; if you have changed its \
             #SBATCH lines, give it anew with --sbatch"
        ));
    };
    let new = dir.map_or_else(|| old.clone(), |dir| crate::submit::desk::read(&dir.join(script)));
    if let Some(warning) = unread_arguments(&new, &job.command[BATCH_COMMAND.len() + 1..]) {
        report::note(&format!("warning: {warning}"));
    }
    let [old, new] = [old, new].map(|text| headers::read(&text, &mut Vec::new()).unwrap_or_default());
    let changed = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
    let changed: BTreeSet<String> = changed.map(|name| format!("--{name}")).collect();
    if !changed.is_empty() {
        report::note(&format!(
            "warning: the job keeps its earlier options, although {script} has changed #SBATCH {}; to apply \
             its headers, give it anew with --sbatch",
            Vec::from_iter(changed).join(", ")
        ));
    }
}

/// The words after `#!`.
pub fn interpreter(script: &str) -> Result<Vec<&str>, String> {
    let first = script.lines().next().and_then(|line| line.strip_prefix("#!")).unwrap_or_default();
    let words = Some(first.split_whitespace().collect::<Vec<_>>()).filter(|words| !words.is_empty());
    words.ok_or_else(|| "the first line names no interpreter; begin the script with #!/bin/bash".to_owned())
}

/// Tables list the arguments of a job as its parameters, so a shell script must not drop them.
pub fn unread_arguments(script: &str, arguments: &[String]) -> Option<String> {
    let is_shell = interpreter(script).is_ok_and(|words| words.iter().any(|word| word.ends_with("sh")));
    let uses = ["$@", "$*", "$1", "$2", "${@", "${*", "${1", "${2", "getopts", "$argv"];
    let first = arguments.first().filter(|_| is_shell && !uses.iter().any(|it| script.contains(it)))?;
    Some(format!("the script never reads its arguments, so {first} has no effect; pass them on with \"$@\""))
}
