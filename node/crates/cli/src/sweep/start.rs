//! `fnode sweep start`: combines the file with the options, and submits the sweep or shows its first trials.

use std::path::Path;

use comfy_table::Cell;
use serde_json::Value;

use super::file::{SweepFile, unknown_macro};
use super::trials::{parameter_cells, parameter_names};
use super::watch;
use crate::args::{SubmitArgs, SweepStartArgs};
use crate::exit::Exit;
use crate::output::{Printer, fields, say, table_as_titled};
use crate::submit::{self, Submitted};
use api::sweep::{PreviewRequest, SweepPreview, SweepRequest};
use api::sweep_definition;
use client::Client;
use client::error::ClientError;
use client::report::counted;
use client::submit::prepare::WorkKind;

/// Number of trials that `--dry-run` shows.
const SAMPLES: u32 = 10;

pub(super) async fn start(mut client: Client, args: &SweepStartArgs, output: Printer) -> Result<Exit, ClientError> {
    let mut file = SweepFile::read(&args.file)?;
    file.replace("max_trials", args.max_trials.map(u64::from));
    file.replace("max_concurrent", args.max_concurrent.map(u64::from));
    file.replace("seed", args.seed);
    let (command, options) = (args.command.clone(), file.options.clone().then(&args.options));
    let mut submission = SubmitArgs { dir: args.dir.clone(), command, options, ..SubmitArgs::default() };
    submit::cache::add_default(&mut submission)?;
    let (definition, preview) = checked(&file, &mut submission, if args.dry_run { SAMPLES } else { 1 })?;
    let mut job = submit::request(&submission)?;
    if args.dry_run && !job.cache {
        return output.finish(&preview, preview_text);
    }
    let top = submission.top()?;
    submit::cache::leave_out_definition(&mut job, top.as_deref(), &args.file);
    let sent =
        client::submit::prepare_job(&mut client, &mut job, top.as_deref(), WorkKind::Sweep, output.is_json()).await?;
    if args.dry_run {
        let request = api::forecast::ForecastRequest { job: Some(job), sweep: Some(definition), pipeline: None };
        return submit::forecast::finish(client, &request, (&preview, preview_text(&preview)), output).await;
    }
    let request = SweepRequest { job, definition };
    let response = client::submit::post(&mut client, "/sweeps", &request, &request.job.id).await?;
    let submitted = submit::submitted(response, &request.job, sent.as_ref());
    if !submitted.answer.warning.is_empty() {
        say(&format!("fnode: warning: {}", submitted.answer.warning));
    }
    let text = started_text(&submitted, !args.then.watch && !args.then.wait);
    watch::announce(client, &submitted.answer.id, (&submitted, &text), args.then, output).await
}

/// Gives `args` the command of the trials. Returns the definition of the sweep, and its first trials.
pub(crate) fn checked(
    file: &SweepFile,
    args: &mut SubmitArgs,
    samples: u32,
) -> Result<(Value, SweepPreview), ClientError> {
    let dir = args.dir();
    let command = file.command(&args.command, &|name| std::env::var(name).ok())?;
    let command = connect_wandb(command, dir);
    let definition = Value::Object(file.definition.clone());
    let checked = PreviewRequest { definition, command, samples: Some(samples) };
    let preview = sweep_definition::preview(&checked).map_err(|error| file.locate(&error))?;
    preview.warnings.iter().for_each(|warning| say(&format!("fnode: warning: {warning}")));
    if args.options.value("no-bundle").is_none() {
        file.check_program(dir)?;
    }
    if let Some(name) = preview.samples.first().and_then(|sample| unknown_macro(&sample.command)) {
        say(&format!(
            "fnode: warning: ${{{name}}} is not a parameter of the sweep, so it stays in the command as it is"
        ));
    }
    args.command = checked.command;
    Ok((checked.definition, preview))
}

/// Runs a Python script that mentions Weights & Biases through the module that connects its calls to the trial.
fn connect_wandb(mut command: Vec<String>, directory: &Path) -> Vec<String> {
    let uses_wandb = |script: &str| {
        std::fs::read(directory.join(script))
            .is_ok_and(|text| String::from_utf8_lossy(&text).to_lowercase().contains("wandb"))
    };
    if matches!(command.as_slice(), [python, script, ..] if python.starts_with("python") && uses_wandb(script)) {
        command.splice(1..1, ["-m", "foundations.wandb_trial"].map(str::to_owned));
    }
    command
}

fn started_text(submitted: &Submitted, with_next: bool) -> String {
    let id = &submitted.answer.id;
    let name = &submitted.short_name;
    let next =
        if with_next { format!("fnode sweep show --watch {name}    fnode sweep stop {name}") } else { String::new() };
    fields(&[
        ("sweep", format!("{id} ({})", counted(submitted.answer.jobs, "trial"))),
        ("bundle", submitted.bundle_text()),
        ("held by", submitted.holders_text()),
        ("next", next),
    ])
}

fn preview_text(preview: &SweepPreview) -> String {
    let names = parameter_names(preview.samples.iter().map(|sample| &sample.params));
    let rows = preview.samples.iter().map(|sample| {
        std::iter::once(Cell::new(sample.number)).chain(parameter_cells(&names, &sample.params)).collect()
    });
    let titles = [vec!["TRIAL".to_owned()], names.clone()].concat();
    let command = preview.samples.first().map(|sample| sample.command.join(" ")).unwrap_or_default();
    let summary = fields(&[
        ("trials", format!("{}; nothing was submitted", preview.trials)),
        ("first", crate::output::screen::paragraph(command)),
    ]);
    format!("{summary}\n{}", table_as_titled(&titles, rows))
}
