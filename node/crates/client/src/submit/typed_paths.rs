//! Keeps the meaning of the paths that a user has typed. In options, they begin where the user stands, and a request has
//! them from the top of the directory.

use std::path::Path;

use api::options::Options;
use api::options::entrances::RERUN;
use api::submit::{Choices, Packages, SubmitRequest};
use proto::model::blob::FileKind;
use proto::pipeline::StepInput;
use proto::{Manifest, ManifestFile};

use crate::directory::top::{SentDirectory, joined};
use crate::error::ClientError;
use crate::options::of_values;

/// Each required path is a question to all nodes. A folder of 10,000 links into one dataset needs only one.
const LINK_TARGETS_MAX: usize = 16;

/// Lets a new job start where its user stands.
pub fn start_below(job: &mut SubmitRequest, dir: &SentDirectory) {
    let start = dir.start.as_str();
    if start.is_empty() {
        return;
    }
    job.chdir = Some(joined(start, job.chdir.as_deref().unwrap_or(".")));
    for path in job.checkpoint.iter_mut().chain(&mut job.more_checkpoints) {
        *path = checkpoint(start, path);
    }
    for input in &mut job.inputs {
        input.path = joined(start, &input.place());
    }
    job.writes = job.writes.iter().map(|path| joined(start, path)).collect();
    job.files = job.files.iter().map(|text| pattern(start, text)).collect();
    job.metrics = job.metrics.iter().map(|text| pattern(start, text)).collect();
    job.job_inputs = job.job_inputs.iter().map(|text| job_input(start, text)).collect();
    if let Packages::File(path) = job.packages() {
        job.choose_packages(Packages::File(joined(start, &path)));
    }
    Choices::edit(&mut job.env, |it| it.start = Some(start.to_owned()));
}

/// The same for the `options` that change earlier work.
pub(super) fn of_change(options: Options, start: &str) -> Result<Options, ClientError> {
    if start.is_empty() {
        return Ok(options);
    }
    let mut words = options.words();
    for word in &mut words {
        let Some((flag, text)) = word.split_once('=').filter(|(_, text)| *text != "none") else { continue };
        let text = match &flag[2..] {
            "chdir" | "writes" | "packages" => joined(start, text),
            "checkpoint" => checkpoint(start, text),
            "files" | "metrics" => pattern(start, text),
            "input" => job_input(start, text),
            name @ ("dataset" | "model") => {
                let place: String = of_values([(name, text)])?.request().inputs.iter().map(|it| it.place()).collect();
                let has_path = text.split_once('=').filter(|(path, _)| !path.contains(':'));
                format!("{}={}", joined(start, &place), has_path.map_or(text, |(_, rest)| rest))
            }
            _ => continue,
        };
        *word = format!("{flag}={text}");
    }
    Options::parse(&RERUN, &words).map_err(ClientError::Refused)
}

/// `.` means all that the job writes, wherever that is.
fn checkpoint(start: &str, typed: &str) -> String {
    if joined(start, typed).trim_end_matches('/') == start { ".".to_owned() } else { joined(start, typed) }
}

/// From `scripts`, `*.py` becomes `scripts/**/*.py`, and `!/outputs` becomes `!/scripts/outputs`.
fn pattern(start: &str, typed: &str) -> String {
    let (sign, text) = typed.split_at(typed.starts_with('!').into());
    let literal = start.replace('[', "[[]").replace('*', "[*]").replace('?', "[?]");
    // `params.yaml:train` names one file.
    if !text.trim_end_matches('/').contains(['/', ':']) && !matches!(text, "." | "..") {
        return format!("{sign}{literal}/**/{text}");
    }
    let path = joined(&literal, text.trim_start_matches('/'));
    match sign {
        "!" => format!("!/{path}"),
        _ if path.trim_end_matches('/').contains('/') => path,
        _ => format!("./{path}"),
    }
}

/// Outputs that stay in place have their paths from the top. The node gives the others as their job has seen them.
#[must_use]
pub fn job_input(start: &str, typed: &str) -> String {
    let Some(input) = StepInput::parse(typed).ok().filter(|_| !start.is_empty()) else { return typed.to_owned() };
    let all = if input.has_all_trials() { "/*" } else { "" };
    let (place, chosen) = match (input.is_in_place(), input.pattern.as_str()) {
        (true, "") => (".".to_owned(), String::new()),
        (true, text) => (".".to_owned(), format!(":{}", pattern(start, text))),
        (false, "") => (joined(start, input.directory()), String::new()),
        (false, text) => (joined(start, input.directory()), format!(":{text}")),
    };
    format!("{place}={}{all}{chosen}", input.step)
}

/// Lets an argument such as `--data=$PWD/rows` lead into the job's copy of `dir`. A path that is not sent, or that the
/// job requires with `--data`, stays that of the machine.
pub fn lead_into_copy(job: &mut SubmitRequest, dir: &Path) -> Result<(), ClientError> {
    if !job.command.iter().any(|word| word.starts_with('/') || word.contains("=/")) {
        return Ok(());
    }
    let roots = super::variables::paths_of(dir);
    for word in &mut job.command {
        let (name, value) = word.split_at(word.find("=/").filter(|_| !word.starts_with('/')).map_or(0, |at| at + 1));
        if value.strip_prefix("/dev/fd/").is_some_and(|number| number.parse().is_ok_and(|it: u32| it > 2)) {
            return Err(ClientError::usage(
                format!("the job cannot read {value}, which is a pipe of your shell"),
                "write its content into a file, or put the whole line into bash -c",
            ));
        }
        let Some(root) = roots.iter().find(|root| Path::new(value).starts_with(root)) else { continue };
        let Some(below) = value.strip_prefix(root.as_str()).filter(|_| !name.contains(char::is_whitespace)) else {
            continue;
        };
        let is_required = job.data.iter().any(|data| Path::new(value).starts_with(data));
        let inside = Path::new(below.trim_start_matches('/'));
        if !is_required && !inside.iter().any(|name| name == "..") && !blobs::is_left_out(Path::new(root), inside)? {
            *word = format!("{name}{}/work{below}", exec::place::ROOT);
        }
    }
    Ok(())
}

/// Lets a job run only where the links that leave its directory lead somewhere, if they do so on this machine.
pub(super) fn require_link_targets(files: &Manifest, job: &mut SubmitRequest) {
    let mut folders = Vec::new();
    for ManifestFile { path, kind } in &files.files {
        let FileKind::Link(target) = kind else { continue };
        let to = Path::new(target);
        // W&B links its own log into the directory of each run.
        if to.is_absolute()
            && folders.len() < LINK_TARGETS_MAX
            && !path.ends_with("/logs/debug-core.log")
            && !job.data.iter().any(|data| Path::new(data).starts_with(to))
            && to.metadata().is_ok_and(|meta| meta.is_dir() || (meta.is_file() && !folders.contains(&to.parent())))
        {
            folders.push(to.parent());
            job.data.insert(target.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_and_inputs_select_what_they_select_where_the_user_stands() {
        for (typed, moved) in [
            ("*.py", "run/**/*.py"),
            ("src/", "run/**/src/"),
            ("/train.py", "run/train.py"),
            ("../data/", "./data/"),
            ("../params.yaml:train", "./params.yaml:train"),
            ("params.yaml:train", "run/params.yaml:train"),
            ("!/outputs", "!/run/outputs"),
            ("!*.ckpt", "!run/**/*.ckpt"),
        ] {
            assert_eq!(pattern("run", typed), moved);
        }
        for (typed, moved) in [
            ("prepare", "run/inputs/prepare=prepare"),
            ("../rows=search/*:*.csv", "rows=search/*:*.csv"),
            (".=prepare", ".=prepare"),
            (".=prepare:/rows", ".=prepare:run/rows"),
        ] {
            assert_eq!(job_input("run", typed), moved);
        }
    }
}
