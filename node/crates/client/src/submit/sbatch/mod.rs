//! Translates the headers of a batch script of Slurm into options. `docs/design/batch-scripts.md` explains the design.

pub mod binding;
pub mod headers;
pub mod options;
mod resources;
pub mod table;
pub mod translation;
pub mod values;

use std::collections::BTreeSet;
use std::path::Path;

use api::options::Options;
use api::submit::SubmitRequest;
use proto::model::sharing::BATCH_COMMAND;
pub(super) use proto::model::sharing::is_batch;

use crate::Client;
use crate::error::ClientError;
use crate::submit::stored;

/// Headers are read once. So this refuses earlier work with other tasks, or with the files of `dir` and other headers.
pub(super) async fn check_kept(
    client: &mut Client,
    dir: Option<&Path>,
    job: &SubmitRequest,
    given: &Options,
) -> Result<(), ClientError> {
    let Some(script) = job.command.get(BATCH_COMMAND.len()).filter(|_| is_batch(&job.command)) else { return Ok(()) };
    let refuse = |what: String| Err(ClientError::usage(what, format!("give the script anew, with --sbatch {script}")));
    if let Some(name) = ["cpus", "gpus", "nodes", "array", "signal"].into_iter().find(|name| given.has(name)) {
        return refuse(format!("with another --{name}, the script would keep its earlier SLURM_* variables"));
    }
    if given.words().iter().any(|word| word == "--env=none") {
        return refuse("--env none would also remove the variables that carry the headers".to_owned());
    }
    let Some(dir) = dir else { return Ok(()) };
    let script = &crate::directory::top::joined(job.chdir.as_deref().unwrap_or_default(), script);
    let files = stored::manifest(client, &job.bundle).await.unwrap_or_default();
    let Some(old) = stored::text(client, &files, script).await else {
        return refuse(format!("this node lacks the earlier {script}, so its headers cannot be compared"));
    };
    let new = crate::text_file::read_if_small(&dir.join(script));
    let [old, new] = [old, new].map(|text| headers::read(&text, &mut Vec::new()).unwrap_or_default());
    if new.get("export").is_some_and(|list| !list.split(',').any(|item| item.eq_ignore_ascii_case("ALL"))) {
        return refuse("the job would get all variables of your shell, which #SBATCH --export leaves out".to_owned());
    }
    let changed = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
    let changed: BTreeSet<String> = changed.map(|name| format!("--{name}")).collect();
    if changed.is_empty() {
        return Ok(());
    }
    refuse(format!(
        "the job would keep its options, but {script} has changed #SBATCH {}",
        Vec::from_iter(changed).join(", ")
    ))
}

/// The modules and the environments that a script in `dir` may ask for although its node lacks them: those that
/// `fnode.toml` lists, that of `environment.yml`, and the active one.
pub fn provided(dir: &Path) -> Result<Vec<String>, ClientError> {
    let mut names = local::project_file::read(dir).map_err(ClientError::Wrong)?.provided;
    for file in ["environment.yml", "environment.yaml"] {
        let text = crate::text_file::read_if_small(&dir.join(file));
        let name = text.lines().find_map(|line| line.strip_prefix("name:")?.split_whitespace().next());
        names.extend(name.map(|name| name.trim_matches(['"', '\'']).to_owned()));
    }
    names.extend(["CONDA_DEFAULT_ENV", "VIRTUAL_ENV"].into_iter().filter_map(|name| std::env::var(name).ok()));
    let active = std::env::var_os("VIRTUAL_ENV").zip(dir.canonicalize().ok());
    names.extend(
        active.and_then(|(active, dir)| Some(Path::new(&active).strip_prefix(dir).ok()?.display().to_string())),
    );
    Ok(names)
}

/// The words after `#!`.
pub fn interpreter(script: &str) -> Result<Vec<&str>, String> {
    let first = script.lines().next().and_then(|line| line.strip_prefix("#!")).unwrap_or_default();
    let words = Some(first.split_whitespace().collect::<Vec<_>>()).filter(|words| !words.is_empty());
    words.ok_or_else(|| "the first line names no interpreter; begin the script with #!/bin/bash".to_owned())
}
