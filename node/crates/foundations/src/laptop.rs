//! `fnode sdk-request plan DIR`: all of a submission that needs neither a daemon nor the files of the bundle. A node
//! runs it for a laptop, in a directory with copies of a few files.
//!
//! It runs with the rights of the node. So it must open no path that the arguments name: `DIR` replaces their directory,
//! and the laptop has replaced the name of a file with parameters by its text.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::Path;

use clap::Parser as _;
use proto::model::blob::FileKind;
use proto::{ContentId, Manifest, ManifestFile};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{AtlasError, Console, PARAMS_FILE, Submission, add_root_to_python_path};
use api::submit::{Choices, Packages, SubmitRequest};
use cli::args::{Cli, Command, RunArgs, SubmitArgs, separate_command};
use cli::error::explain_usage;
use cli::exit::Exit;
use cli::output::say;
use cli::submit::request;
use client::directory::top::SentDirectory;
use client::error::ClientError;
use client::submit::environment;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PlanInput {
    /// The arguments of `fnode submit`. They are not used if there is a `submission`.
    arguments: Vec<String>,
    submission: Option<Submission>,
    /// Whether the jobs get their own parameters later, as the trials of a sweep do.
    is_template: bool,
    /// Whether a node of the cluster can run containers.
    has_engine: bool,
    /// Whether the arguments are those of `fnode run`.
    is_run: bool,
    /// If present, the result is only the `arguments` of a run, with a `--`. These of them are directories.
    directories: Option<BTreeSet<String>>,
    umask: Option<u32>,
    /// The folder of the repository in which the user stands.
    start: String,
    has_separate_streams: bool,
    /// The programs of the active environment, if that has packages.
    environment_programs: Option<BTreeSet<String>>,
    /// The files of the bundle that may list packages. `None` until the laptop has read its directory.
    package_files: Option<BTreeSet<String>>,
}

/// The `request` without its bundle, and what the laptop needs to know to complete it. Or only the `help`.
pub(crate) fn plan(input: PlanInput, directory: &Path) -> Result<Value, AtlasError> {
    if let Some(directories) = &input.directories {
        let mut words = Vec::from_iter(input.arguments.iter().map(OsString::from));
        separate_command(&mut words, &|word| directories.contains(word));
        return Ok(json!({"arguments": Vec::from_iter(words.iter().map(|word| word.to_string_lossy()))}));
    }
    let mut is_session = false;
    let is_of_foundations = input.submission.is_some();
    let (mut args, is_json, is_local) = if let Some(submission) = input.submission {
        let (args, is_local) = submission.plan(directory, input.is_template, input.has_engine, Console::json())?;
        (args, false, is_local)
    } else {
        let words = ["fnode", if input.is_run { "run" } else { "submit" }]
            .into_iter()
            .chain(input.arguments.iter().map(String::as_str));
        let words: Vec<OsString> = words.map(OsString::from).collect();
        match Cli::try_parse_from(&words) {
            Ok(Cli { common, command: Command::Run(args) }) => {
                is_session = args.interactive;
                (job_of_run(*args)?, common.json, false)
            }
            Ok(Cli { common, command: Command::Submit(args) }) => (*args, common.json, false),
            Ok(_) => return Err(ClientError::Wrong("the arguments are not a valid submission".to_owned()).into()),
            Err(error) => {
                let (text, exit) = explain_usage(&error, &words);
                let line = text.trim_end().trim_start_matches("fnode: ").to_owned();
                return if matches!(exit, Exit::Done) {
                    Ok(json!({"help": text}))
                } else {
                    Err(ClientError::Wrong(line).into())
                };
            }
        }
    };
    let given = args.dir.replace(directory.to_owned());
    if input.start.split('/').any(|name| name == "..") || input.start.starts_with('/') {
        return Err(ClientError::Wrong(format!("{} is no folder of the directory", input.start)).into());
    }
    args.found = Some(SentDirectory { top: directory.to_owned(), start: input.start });
    // Also without a bundle, `directory` has the name of the default project.
    let no_bundle = args.files().is_none();
    args.options = args.options.without("no-bundle");
    args.is_run = input.is_run;
    let has_files = input.package_files.is_some();
    let mut request = checked_request(&args, input.package_files)?;
    if let Some(programs) = input.environment_programs.as_ref().filter(|_| has_files) {
        check_packages(&request, programs)?;
    }
    request.set_umask(input.umask.unwrap_or(api::submit::USUAL_UMASK));
    if is_of_foundations {
        add_root_to_python_path(&mut request);
    }
    if is_session {
        cli::run::streams::make_session(&mut request, is_json)?;
    }
    if input.is_run {
        Choices::edit(&mut request.env, |it| {
            it.has_separate_streams = input.has_separate_streams && !is_json && !is_session;
            // No node has the home of a laptop.
            it.home = Some((0, None));
        });
    }
    // The laptop sends this file empty, so a text is what the submission has written.
    let params_file = std::fs::read_to_string(directory.join(PARAMS_FILE)).unwrap_or_default();
    Ok(json!({
        "request": request, "dir": given, "work": format!("{}/work", exec::place::ROOT),
        "no_bundle": no_bundle, "params_file": params_file,
        "git": args.options.has("git"), "quiet": args.quiet, "is_session": is_session,
        "is_local": is_local, "json": is_json, "follow": args.follow, "wait": args.wait, "propagate": args.propagate,
    }))
}

fn job_of_run(args: RunArgs) -> Result<SubmitArgs, ClientError> {
    let mut job = args.job;
    if args.tty {
        let remedy = "pass input with -i alone, or use ssh JOB.fnode after fnode ssh-config";
        return Err(ClientError::usage("-t needs a node on this machine", remedy));
    } else if args.interactive {
        job.no_cache = true;
        job.options = client::options::of_values([("on-lost", "fail")])?.then(&job.options);
    }
    Ok(job)
}

fn checked_request(args: &SubmitArgs, package_files: Option<BTreeSet<String>>) -> Result<SubmitRequest, ClientError> {
    if args.options.has("active-env") {
        let what = "--active-env needs a node on this machine, because its packages must fit Linux";
        return Err(ClientError::usage(what, "list the packages in a requirements.txt"));
    }
    if args
        .options
        .value("params")
        .is_some_and(|text| !text.trim_start().starts_with(['{', '[']) && !text.starts_with("---\n"))
    {
        return Err(ClientError::usage("--params is not a JSON object", "use a file with one, or JSON text"));
    }
    let mut request = request(args)?;
    let Some(paths) = package_files else { return Ok(request) };
    let kind = FileKind::File { content: ContentId([0; 32]), size: 0, executable: false };
    let files = paths.into_iter().map(|path| ManifestFile { path, kind: kind.clone() }).collect();
    let manifest = Manifest { files, removed: Vec::new() };
    manifest.check().map_err(|error| ClientError::Wrong(error.to_string()))?;
    let (environment, note) = environment(&manifest, args.dir(), &request)?;
    note.inspect(|note| say(&format!("fnode: {note}")));
    request.set_files(String::new(), environment, None);
    Ok(request)
}

/// The packages of another system may not exist for Linux, so no node builds the environment of a laptop again.
fn check_packages(job: &SubmitRequest, programs: &BTreeSet<String>) -> Result<(), ClientError> {
    let has_chosen = job.environment.is_some() || job.image.is_some() || job.packages() != Packages::Automatic;
    let mut words = job.command.iter().flat_map(|argument| argument.split([' ', '/', ';']));
    let may_use_it = words.any(|word| {
        word.starts_with("python") || word.ends_with(".py") || word.ends_with(".sh") || programs.contains(word)
    });
    if has_chosen || !may_use_it {
        return Ok(());
    }
    Err(ClientError::usage(
        "the job cannot get the active environment of a laptop",
        "list its packages in a requirements.txt, or add --no-env for the Python of the node",
    ))
}
