//! `fnode submit --sbatch`: runs a batch script of Slurm on one node.

mod headers;

use clap::{Args as _, FromArgMatches as _};

use crate::cli::args::SubmitArgs;
use crate::cli::error::{CliError, plain};
use crate::cli::output::say;

/// Prints the translation of the script, if there is one, and adds it to `args`. The command line wins.
pub(crate) fn apply(mut args: SubmitArgs) -> Result<SubmitArgs, CliError> {
    let words = std::mem::take(&mut args.sbatch);
    let Some(script) = words.first() else { return Ok(args) };
    let wrong = |line: String| CliError::Wrong(format!("{script}: {line}"));
    if std::path::Path::new(script).is_absolute() || script.split('/').any(|part| part == "..") {
        return Err(wrong("the job gets only its directory; give a relative path inside it".to_owned()));
    }
    let bytes = std::fs::read(args.dir.join(script))
        .map_err(|error| wrong(format!("{}; name a script in the directory of the job", plain(&error))))?;
    let text = String::from_utf8_lossy(&bytes);
    let first = text.lines().next().and_then(|line| line.strip_prefix("#!")).filter(|_| !text.contains("\r\n"));
    let interpreter = first.filter(|line| !line.trim().is_empty()).ok_or_else(|| {
        wrong("it must begin with #! and have Unix line ends; add #!/bin/bash, or run dos2unix".to_owned())
    })?;
    let headers = headers::read(&text).map_err(wrong)?;
    let options = headers::translate(&headers).map_err(wrong)?;
    let parser = SubmitArgs::augment_args(clap::Command::new("submit").no_binary_name(true));
    let matches = parser.try_get_matches_from(options.iter().map(String::as_str).chain(["--", "true"]));
    let read = matches.and_then(|matches| SubmitArgs::from_arg_matches(&matches)).map_err(|error| {
        let cause = error.to_string();
        wrong(format!("{}; correct the header", cause.lines().next().unwrap_or_default().trim_start_matches("error: ")))
    })?;
    say(&format!("fnode: the headers of {script} mean: {}", options.join(" ")));
    for name in headers::IGNORED.into_iter().filter(|name| headers.contains_key(name)) {
        let hint = if matches!(name, "output" | "error") { "; read the output with fnode logs" } else { "" };
        say(&format!("fnode: warning: #SBATCH --{name} is ignored{hint}"));
    }
    args.resources = args.resources.or(read.resources);
    args.timeout = args.timeout.or(read.timeout);
    args.array = args.array.or(read.array);
    if args.labels.is_empty() {
        args.labels = read.labels;
    }
    if args.name.is_empty() {
        args.name = read.name;
    }
    let name = if args.name.is_empty() { script } else { &args.name };
    let [tasks, cpus] =
        [headers::tasks(&headers), headers.get("cpus-per-task")].map(|value| value.map_or("", String::as_str));
    let start = ["sh", "-c", include_str!("start.sh"), "sbatch", name, tasks, cpus];
    let command = start.into_iter().chain(interpreter.split_whitespace()).chain(words.iter().map(String::as_str));
    args.command = command.map(str::to_owned).collect();
    Ok(args)
}
