//! `fnode job origin`: finds the job that wrote a file, and prints what that job was made from.

use std::fs::File;
use std::path::Path;

use api::error::ErrorBody;
use api::job::origin::{FileWriter, OriginChain, OriginJob, OriginSource, OriginSourceKind};

use crate::exit::Exit;
use crate::output::lineage::{code_text, links_text};
use crate::output::time::date;
use crate::output::{Printer, fields, say};
use client::error::ClientError;
use client::report::counted;
use client::{Client, query};

const MAYBE_COPIED: &str = " (it was submitted with this content, and may have only copied or touched it)";

pub(crate) async fn origin(
    mut client: Client,
    file: &Path,
    project: Option<String>,
    output: Printer,
) -> Result<Exit, ClientError> {
    let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let project = project.map_or_else(client::project::here, Ok)?;
    let job = client::fetch::record::fetched_from(file).unwrap_or_default();
    let route =
        format!("/origins/{}{}", hash(file)?, query(&[("name", name), ("job", job), ("project", project.clone())]));
    let mut chain: OriginChain = client.get(&route).await?;
    if chain.is_searching {
        say("fnode: the node reads which files the jobs have written; that is needed only once");
    }
    while chain.is_searching {
        chain = client.get(&route).await?;
    }
    if !chain.other_projects.is_empty() {
        let message = format!("no job of project {project} has written the content of {}", file.display());
        let hint = format!("search with --project {}", chain.other_projects.join(" or --project "));
        return Err(ClientError::Refused(ErrorBody::not_found(message, hint)));
    }
    if chain.writers.is_empty() {
        let hint = match chain.is_incomplete {
            true => "the files of some jobs are on no reachable node; try again when more nodes are up",
            false => "it may have been changed since, or its job still runs or was deleted",
        };
        let message = format!("no job that you can read has written the content of {}", file.display());
        return Err(ClientError::Refused(ErrorBody::not_found(message, hint)));
    }
    output.finish(&chain, text)
}

fn hash(file: &Path) -> Result<String, ClientError> {
    let unreadable =
        |source| ClientError::File { verb: "read", path: file.to_owned(), source, remedy: "check the path" };
    let meta = file.metadata().map_err(unreadable)?;
    if meta.is_dir() {
        return Err(ClientError::usage(format!("{} is a directory", file.display()), "name a file in it"));
    }
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(File::open(file).map_err(unreadable)?).map_err(unreadable)?;
    if hasher.count() == 0 {
        return Err(ClientError::usage(format!("{} is empty", file.display()), "name a file with content"));
    }
    Ok(hasher.finalize().to_hex().to_string())
}

fn text(chain: &OriginChain) -> String {
    let blocks = chain.jobs.iter().enumerate().map(|(at, job)| {
        let writers = if at == 0 { chain.writers.as_slice() } else { &[] };
        let doubt = |writer: &FileWriter| if writer.was_submitted { MAYBE_COPIED } else { "" };
        let others = Vec::from_iter(writers.iter().skip(1).map(|writer| format!("{}{}", writer.job, doubt(writer))));
        let head = [
            (if at == 0 { "written by" } else { "earlier job" }, format!("{} {}", job.job.id, job.job.name)),
            ("as", writers.first().map(|writer| format!("{}{}", writer.path, doubt(writer))).unwrap_or_default()),
        ];
        fields(&[&head[..], &details(job), &[("also by", others.join("\n"))]].concat())
    });
    blocks.collect::<Vec<_>>().join("\n")
}

fn details(OriginJob { job, submitted_unix_ms, sources, more_sources }: &OriginJob) -> [(&'static str, String); 6] {
    let lines = |is_submitted: bool| {
        let chosen = sources.iter().filter(|source| (source.kind == OriginSourceKind::Submitted) == is_submitted);
        chosen.map(source_text).collect::<Vec<_>>()
    };
    let mut submitted = lines(true);
    submitted.extend((*more_sources > 0).then(|| format!("files of {}", counted(*more_sources, "more job"))));
    [
        ("user", format!("{}, in project {}, {}", job.user, job.project, date(*submitted_unix_ms))),
        ("command", proto::text::shell::join(&job.command)),
        ("code", code_text(job)),
        ("data", links_text(&job.read)),
        ("inputs", lines(false).join("\n")),
        ("sent with", submitted.join("\n")),
    ]
}

fn source_text(OriginSource { job, kind, name, more_files }: &OriginSource) -> String {
    let name = if *kind == OriginSourceKind::Checkpoint { "a checkpoint" } else { name };
    let more = if *more_files > 0 { format!(" and {}", counted(*more_files, "more file")) } else { String::new() };
    format!("{name}{more} of job {job}")
}
