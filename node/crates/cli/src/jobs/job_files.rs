//! `fnode job files`: lists the directory of a job, while it runs or after its end. `fnode job get` uses the same list.

use std::collections::BTreeMap;

use api::blob::OutputKind;
use api::directory::{DirectoryEntry, DirectoryPage, FileRole};
use api::error::{ErrorBody, ErrorCode};
use comfy_table::{Cell, CellAlignment};
use proto::ByteSize;
use serde::Serialize;

use crate::args::FilesArgs;
use crate::exit::Exit;
use crate::output::time::{ago, now_unix_ms};
use crate::output::{Printer, say, table};
use client::error::ClientError;
use client::find_job::find_job;
use client::report::counted;
use client::{Client, query, segment};

/// Number of times that a command begins again because the attempt of the job has ended meanwhile.
pub(crate) const RESTARTS_MAX: usize = 3;

/// The output of the command.
#[derive(Serialize)]
pub(crate) struct JobFiles {
    pub(crate) job: String,
    /// The running attempt. `None` for stored files.
    pub(crate) attempt: Option<String>,
    pub(crate) total_bytes: u64,
    pub(crate) files: Vec<DirectoryEntry>,
}

pub(crate) async fn files(mut client: Client, args: &FilesArgs, output: Printer) -> Result<Exit, ClientError> {
    let id = find_job(&mut client, &args.job).await?;
    let paths = super::typed_paths::resolve(&mut client, &id, &args.paths).await?.paths;
    let listed = list(&mut client, &id, &paths, args.changed).await?;
    let now = now_unix_ms();
    output.print(&listed, |listed| match listed.files.as_slice() {
        [] => String::new(),
        files => table(&["size", "written", "path"], files.iter().map(|entry| row(entry, now))),
    })?;
    if !output.is_json() {
        let state = if listed.attempt.is_some() { "; the job still runs" } else { "" };
        say(&format!("{}, {}{state}", counted(listed.files.len(), "file"), ByteSize(listed.total_bytes)));
    }
    Ok(Exit::Done)
}

fn row(DirectoryEntry { file, is_changed, role, modified_unix_ms }: &DirectoryEntry, now_unix_ms: u64) -> Vec<Cell> {
    let (size, path) = match file.kind {
        OutputKind::File => (ByteSize(file.size_bytes).to_string(), file.path.clone()),
        OutputKind::Link => ("-".to_owned(), format!("{} -> {}", file.path, file.target)),
        OutputKind::EmptyDirectory => ("-".to_owned(), format!("{}/", file.path)),
    };
    let written = match modified_unix_ms {
        _ if !is_changed => "submitted".to_owned(),
        _ if *role == Some(FileRole::Artifact) => "artifact".to_owned(),
        Some(unix_ms) => format!("{} ago", ago(*unix_ms, now_unix_ms)),
        None => "by the job".to_owned(),
    };
    vec![Cell::new(size).set_alignment(CellAlignment::Right), Cell::new(written), Cell::new(path)]
}

/// The files at or below `paths`, or all files. They belong to one attempt, or all of them are stored.
pub(crate) async fn list(
    client: &mut Client,
    job: &str,
    paths: &[String],
    is_changed_only: bool,
) -> Result<JobFiles, ClientError> {
    for _ in 0..RESTARTS_MAX {
        let mut pages = Vec::new();
        for path in paths.iter().map(String::as_str).chain(paths.is_empty().then_some("")) {
            let mut next = Some(String::new());
            while let Some(after) = next {
                let changed = if is_changed_only { "1" } else { "" }.to_owned();
                let query = query(&[("path", path.to_owned()), ("changed", changed), ("after", after)]);
                let page: DirectoryPage = client.get(&format!("/jobs/{}/directory{query}", segment(job))).await?;
                next = page.next.clone();
                pages.push(page);
            }
        }
        if let Some(first) = pages.first().filter(|first| pages.iter().all(|page| page.attempt == first.attempt)) {
            let (job, attempt) = (first.job.clone(), first.attempt.clone());
            let entries = pages.into_iter().flat_map(|page| page.files);
            let files: BTreeMap<_, _> = entries.map(|entry| (entry.file.path.clone(), entry)).collect();
            let total_bytes = files.values().map(|entry| entry.file.size_bytes).fold(0, u64::saturating_add);
            return Ok(JobFiles { job, attempt, total_bytes, files: files.into_values().collect() });
        }
    }
    Err(restarts_too_often(job))
}

pub(crate) fn restarts_too_often(job: &str) -> ClientError {
    let message = format!("job {job} starts again faster than its files can be read");
    ClientError::Refused(ErrorBody::new(ErrorCode::Conflict, message, "repeat the command after its end"))
}
