//! `fnode submit --sbatch`: runs a batch script of Slurm. The files here translate its headers, and `job` is what runs
//! on the nodes. `docs/design/batch-scripts.md` explains the design.

mod headers;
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
use serde::Serialize;

use super::prepare::WorkKind;
use super::stored;
use crate::args::SubmitArgs;
use crate::client::Client;
use crate::error::{CliError, plain};
use crate::exit::Exit;
use crate::options::{of_values, of_words};
use crate::output::{Printer, say};
use crate::text_file;
use translation::Translation;

/// Slurm's default limit for the size of a script.
const SCRIPT_MAX: u64 = 4 << 20;

/// What the user is told about a script.
#[derive(Serialize)]
pub struct ScriptReport {
    script: String,
    options: Vec<String>,
    pub warnings: Vec<String>,
}

/// The output of `--dry-run`.
#[derive(Serialize)]
struct DryRun {
    #[serde(flatten)]
    report: ScriptReport,
    request: SubmitRequest,
}

impl ScriptReport {
    fn options_text(&self) -> String {
        proto::text::shell::join(&self.options)
    }

    /// For callers that must return a job.
    pub fn refuse_dry_run(&self, args: &SubmitArgs) -> Result<(), CliError> {
        if !args.dry_run {
            return Ok(());
        }
        Err(CliError::usage(format!("{} has #SBATCH --test-only", self.script), "remove that header"))
    }

    pub fn summary(&self) -> String {
        let options = if self.options.is_empty() { "no further options".to_owned() } else { self.options_text() };
        format!("the headers of {} mean: {options}", self.script)
    }
}

/// `fnode submit`, with or without a script.
pub(crate) async fn submit(mut client: Client, mut args: SubmitArgs, output: Printer) -> Result<Exit, CliError> {
    super::cache::add_default(&mut args)?;
    let (report, is_dry_run) = (apply(&mut args)?, std::mem::take(&mut args.dry_run));
    if let Some(report) = report {
        let request = super::request(&args)?;
        if !is_dry_run || request.cache {
            say(&format!("fnode: {}", report.summary()));
        }
        report.warnings.iter().for_each(|warning| say(&format!("fnode: warning: {warning}")));
        if is_dry_run && !request.cache {
            return output.finish(&DryRun { report, request }, |run| run.report.options_text());
        }
    }
    if is_dry_run {
        let mut job = super::request(&args)?;
        super::prepare_job(&mut client, &mut job, args.files(), WorkKind::Job, output.is_json()).await?;
        let preview = (serde_json::json!({ "request": job }), "nothing was submitted".to_owned());
        let request = api::forecast::ForecastRequest { job: Some(job), ..Default::default() };
        return super::forecast::finish(client, &request, preview, output).await;
    }
    super::submit(client, &args, output).await
}

/// Like [`apply`], for a step or a schedule.
pub(crate) fn expand(args: &mut SubmitArgs) -> Result<(), CliError> {
    let Some(report) = apply(args)? else { return Ok(()) };
    report.warnings.iter().for_each(|warning| say(&format!("fnode: warning: {}: {warning}", report.script)));
    report.refuse_dry_run(args)
}

/// Replaces `--sbatch` in `args` by what the script asks for. `None` if there is no script.
pub fn apply(args: &mut SubmitArgs) -> Result<Option<ScriptReport>, CliError> {
    let words = std::mem::take(&mut args.sbatch);
    let Some((given, arguments)) = words.split_first() else { return Ok(None) };
    let wrong = |line: String| CliError::Wrong(format!("{given}: {line}"));
    if let Some(name) = ["no-bundle", "processes", "engine"].into_iter().find(|name| args.options.value(name).is_some())
    {
        return Err(CliError::usage(
            format!("--sbatch cannot be used with --{name}"),
            "the script is a file of the job, and starts its own tasks",
        ));
    }
    super::check_directory(args.dir())?;
    let script = locate(args.dir(), given).map_err(wrong)?;
    let text = text_file::read(&args.dir().join(&script), SCRIPT_MAX, "name a script that you can read")?;
    interpreter(&text).map_err(wrong)?;
    let mut warnings = slips(&text, arguments);
    let headers = headers::read(&text, &mut warnings).map_err(wrong)?;
    let mut translation = Translation::new(headers, &args.options).map_err(wrong)?;
    let (after, of_job): (Vec<String>, Vec<String>) =
        translation.options.iter().cloned().partition(|word| !word.contains('='));
    args.propagate |= after.iter().any(|word| word == "--propagate");
    args.dry_run |= after.iter().any(|word| word == "--dry-run");
    let read = of_words(&of_job).map_err(|error| wrong(format!("{error}; correct the header")))?;
    // The translation begins with the number of nodes on the command line, and may have lowered it to that of the tasks.
    let options = of_values(script.rsplit('/').next().map(|name| ("name", name)))?
        .then(&read)
        .then(&args.options.clone().without("nodes"));
    if options.has("signal") && !options.has("checkpoint") {
        let text = "a requeued job needs a save in the directory that --checkpoint names; let the script save there, as \
                    with Lightning's default_root_dir, and give --retries";
        warnings.push(text.to_owned());
    }
    translation.variable("SLURM_JOB_NAME", options.value("name"));
    translation.variable(translation::IMAGE_VARIABLE, options.value("image"));
    let variables: Vec<String> =
        translation.variables.iter().map(|(name, value)| format!("--env={name}={value}")).collect();
    args.options = of_words(&variables)?.then(&options);
    args.command = [&BATCH_COMMAND.map(str::to_owned)[..], std::slice::from_ref(&script), arguments].concat();
    warnings.extend(translation.warnings);
    Ok(Some(ScriptReport { script, options: translation.options, warnings }))
}

/// Headers are read once. So this warns if earlier work gets other resources, or the files of `dir` with other headers.
pub(super) async fn name_kept(client: &mut Client, dir: Option<&Path>, job: &SubmitRequest, given: &Options) {
    let Some(script) = job.command.get(BATCH_COMMAND.len()).filter(|_| is_batch(&job.command)) else { return };
    if given.has("cpus memory gpus nodes array signal") {
        say("fnode: warning: the script keeps its earlier SLURM_* variables; for new ones, give it with --sbatch");
    }
    let files = stored::manifest(client, &job.bundle).await.unwrap_or_default();
    let Some(old) = stored::text(client, &files, script).await else {
        return say(&format!(
            "fnode: warning: this node lacks the earlier {script}, so it cannot be compared; if you have changed its \
             #SBATCH lines, give it anew with --sbatch"
        ));
    };
    let new = dir.map_or_else(|| old.clone(), |dir| super::desk::read(&dir.join(script)));
    if let Some(warning) = unread_arguments(&new, &job.command[BATCH_COMMAND.len() + 1..]) {
        say(&format!("fnode: warning: {warning}"));
    }
    let [old, new] = [old, new].map(|text| headers::read(&text, &mut Vec::new()).unwrap_or_default());
    let changed = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
    let changed: BTreeSet<String> = changed.map(|name| format!("--{name}")).collect();
    if !changed.is_empty() {
        say(&format!(
            "fnode: warning: the job keeps its earlier options, although {script} has changed #SBATCH {}; to apply \
             its headers, give it anew with --sbatch",
            Vec::from_iter(changed).join(", ")
        ));
    }
}

/// The path of the script inside `dir`. The user may also give it as seen from the working directory.
fn locate(dir: &Path, given: &str) -> Result<String, String> {
    let unreadable = |error| format!("{}; name a script in the directory of the job", plain(&error));
    let root = dir.canonicalize().map_err(unreadable)?;
    let path = root.join(given).canonicalize().or_else(|_| Path::new(given).canonicalize()).map_err(unreadable)?;
    match path.strip_prefix(&root).ok().and_then(Path::to_str) {
        _ if !path.is_file() => Err("it is not a file; name a script in the directory of the job".to_owned()),
        Some(inside) => Ok(inside.to_owned()),
        None => Err(format!("the job gets only the files in {}; copy the script there", root.display())),
    }
}

/// The words after `#!`.
pub fn interpreter(script: &str) -> Result<Vec<&str>, String> {
    let first = script.lines().next().and_then(|line| line.strip_prefix("#!")).unwrap_or_default();
    let words = Some(first.split_whitespace().collect::<Vec<_>>()).filter(|words| !words.is_empty());
    words.ok_or_else(|| "the first line names no interpreter; begin the script with #!/bin/bash".to_owned())
}

/// Warnings about what works differently here, or was probably meant differently.
fn slips(script: &str, arguments: &[String]) -> Vec<String> {
    let mut warnings = Vec::new();
    let has = |starts: &[&str]| script.lines().any(|line| starts.iter().any(|it| line.trim_start().starts_with(it)));
    if has(&["module load", "module add"]) {
        let text = "nodes may lack your modules; list the packages in requirements.txt or \
                    environment.yml, or use --image";
        warnings.push(text.to_owned());
    }
    warnings.extend(unread_arguments(script, arguments));
    let is_ours = |word: &&String| ["--dry-run", "--follow", "--wait", "--json"].contains(&word.as_str());
    if let Some(word) = arguments.iter().find(is_ours) {
        warnings.push(format!("{word} is an argument of the script; options of fnode come before --sbatch"));
    }
    warnings
}

/// Tables list the arguments of a job as its parameters, so a shell script must not drop them.
fn unread_arguments(script: &str, arguments: &[String]) -> Option<String> {
    let is_shell = interpreter(script).is_ok_and(|words| words.iter().any(|word| word.ends_with("sh")));
    let uses = ["$@", "$*", "$1", "$2", "${@", "${*", "${1", "${2", "getopts", "$argv"];
    let first = arguments.first().filter(|_| is_shell && !uses.iter().any(|it| script.contains(it)))?;
    Some(format!("the script never reads its arguments, so {first} has no effect; pass them on with \"$@\""))
}
