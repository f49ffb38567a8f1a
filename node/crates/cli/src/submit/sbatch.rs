//! `fnode submit --sbatch`: replaces a batch script of Slurm among the arguments by what its headers ask for.

use std::path::Path;

use api::submit::SubmitRequest;
use proto::model::sharing::BATCH_COMMAND;
use serde::Serialize;

use crate::args::SubmitArgs;
use crate::exit::Exit;
use crate::output::{Printer, say};
use client::Client;
use client::error::{ClientError, plain};
use client::options::{of_values, of_words};
use client::submit::prepare::WorkKind;
use client::submit::sbatch::options::of_variables;
use client::submit::sbatch::table::SlurmCommand;
use client::submit::sbatch::translation::{self, Translation};
use client::submit::sbatch::{headers, interpreter, provided};
use client::text_file;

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
    pub fn refuse_dry_run(&self, args: &SubmitArgs) -> Result<(), ClientError> {
        if !args.dry_run {
            return Ok(());
        }
        Err(ClientError::usage(format!("{} has #SBATCH --test-only", self.script), "remove that header"))
    }

    pub fn summary(&self) -> String {
        let options = if self.options.is_empty() { "no further options".to_owned() } else { self.options_text() };
        format!("the headers of {} mean: {options}", self.script)
    }
}

/// `fnode submit`, with or without a script.
pub(crate) async fn submit(mut client: Client, mut args: SubmitArgs, output: Printer) -> Result<Exit, ClientError> {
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
        client::submit::prepare_job(&mut client, &mut job, args.top()?.as_deref(), WorkKind::Job, output.is_json())
            .await?;
        let preview = (serde_json::json!({ "request": job }), "nothing was submitted".to_owned());
        let request = api::forecast::ForecastRequest { job: Some(job), ..Default::default() };
        return super::forecast::finish(client, &request, preview, output).await;
    }
    super::submit(client, &args, output).await
}

/// Like [`apply`], for a step or a schedule.
pub(crate) fn expand(args: &mut SubmitArgs) -> Result<(), ClientError> {
    let Some(report) = apply(args)? else { return Ok(()) };
    report.warnings.iter().for_each(|warning| say(&format!("fnode: warning: {}: {warning}", report.script)));
    report.refuse_dry_run(args)
}

/// Replaces `--sbatch` in `args` by what the script asks for. `None` if there is no script.
pub fn apply(args: &mut SubmitArgs) -> Result<Option<ScriptReport>, ClientError> {
    let words = std::mem::take(&mut args.sbatch);
    let Some((given, arguments)) = words.split_first() else { return Ok(None) };
    let wrong = |line: String| ClientError::Wrong(format!("{given}: {line}"));
    if let Some(name) = ["no-bundle", "processes", "engine"].into_iter().find(|name| args.options.value(name).is_some())
    {
        return Err(ClientError::usage(
            format!("--sbatch cannot be used with --{name}"),
            "the script is a file of the job, and starts its own tasks",
        ));
    }
    if given.starts_with('-') {
        return Err(ClientError::usage(format!("{given} is no script"), "give all options before --sbatch"));
    }
    client::submit::check_directory(args.dir())?;
    let script = locate(args.dir(), &args.top()?.unwrap_or_default(), given).map_err(wrong)?;
    let text = text_file::read(&args.dir().join(&script), SCRIPT_MAX, "name a script that you can read")?;
    interpreter(&text).map_err(wrong)?;
    let mut warnings = Vec::from_iter(slip(arguments));
    let mut headers = headers::read(&text, &mut warnings).map_err(wrong)?;
    headers.extend(of_variables(SlurmCommand::Sbatch, |name| std::env::var(name).ok()).map_err(wrong)?);
    let usual = of_words(&local::project_file::read(args.dir()).map_err(ClientError::Wrong)?.options)?;
    let (usual, taken_back) = translation::divide_usual(usual, &headers);
    let mut translation =
        Translation::new(headers, &usual.clone().without("label").then(&args.options)).map_err(wrong)?;
    let (after, of_job): (Vec<String>, Vec<String>) =
        translation.options.iter().cloned().partition(|word| !word.contains('='));
    args.propagate |= after.iter().any(|word| word == "--propagate");
    args.dry_run |= after.iter().any(|word| word == "--dry-run");
    // `--export=NONE` keeps the shell's variables away, and not those that the project gives to all its jobs.
    let (of_export, of_job): (Vec<String>, Vec<String>) = of_job.into_iter().partition(|word| word == "--env=none");
    let read = of_words(&of_job).map_err(|error| wrong(format!("{error}; correct the header")))?;
    // The translation begins with the given number of nodes, and may have lowered it to that of the tasks.
    let options = of_values(script.rsplit('/').next().map(|name| ("name", name)))?
        .then(&taken_back)
        .then(&of_words(&of_export)?)
        .then(&usual.without("nodes"))
        .then(&read)
        .then(&args.options.clone().without("nodes"));
    if options.has("signal") && !options.has("checkpoint") {
        let text = "a requeued job needs a save in the directory that --checkpoint names; let the script save there, as \
                    with Lightning's default_root_dir, and give --retries";
        warnings.push(text.to_owned());
    }
    translation.variable("SLURM_JOB_NAME", options.value("name"));
    translation.variable(translation::IMAGE_VARIABLE, options.value("image"));
    let provided = provided(args.dir())?.join(",");
    translation.variable(translation::PROVIDED_VARIABLE, Some(provided).filter(|names| !names.is_empty()));
    let variables: Vec<String> =
        translation.variables.iter().map(|(name, value)| format!("--env={name}={value}")).collect();
    // They come last, because `--env none` removes all earlier ones.
    args.options = options.then(&of_words(&variables)?);
    args.command = [&BATCH_COMMAND.map(str::to_owned)[..], std::slice::from_ref(&script), arguments].concat();
    warnings.extend(translation.warnings);
    Ok(Some(ScriptReport { script, options: translation.options, warnings }))
}

/// The path from `dir` to the script, which must be below `top`. The user may also give it as seen from the working directory.
fn locate(dir: &Path, top: &Path, given: &str) -> Result<String, String> {
    let unreadable = |error| format!("{}; name a script in the directory of the job", plain(&error));
    let root = top.canonicalize().map_err(unreadable)?;
    let start = client::directory::top::folder_below(top, dir).map(|start| start + "/").unwrap_or_default();
    let path = dir.join(given).canonicalize().or_else(|_| Path::new(given).canonicalize()).map_err(unreadable)?;
    match path.strip_prefix(&root).ok().and_then(Path::to_str) {
        _ if !path.is_file() => Err("it is not a file; name a script in the directory of the job".to_owned()),
        Some(inside) => Ok(proto::model::blob::relative_target(&start, inside)),
        None => Err(format!("the job gets only the files in {}; copy the script there", root.display())),
    }
}

/// Warns about an option of fnode that has become an argument of the script.
fn slip(arguments: &[String]) -> Option<String> {
    let word = arguments.iter().find(|word| ["--dry-run", "--follow", "--wait", "--json"].contains(&word.as_str()))?;
    Some(format!("{word} is an argument of the script; options of fnode come before --sbatch"))
}
