//! `fnode dataset add`. Files that the node has are not read or sent again, so an interrupted command continues where
//! it stopped.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use hyper::Method;
use proto::version::{AssetKind, Pattern};

use super::{advance, calling_job, download, route, show};
use crate::cli::args::AddArgs;
use crate::cli::client::Client;
use crate::cli::error::CliError;
use crate::cli::jobs::find_job::find_job;
use crate::cli::named_user;
use crate::cli::output::{Printer, fields};
use crate::cli::submit::bundle;
use crate::cli::submit::bundle::bar;
use api::blob::BundleResponse;
use api::error::ErrorCode;
use api::node::NodeInfo;
use api::version::{
    AddVersionRequest, AddVersionResponse, CopyResponse, ImportRequest, ImportResponse, is_mlflow_reference,
};
use blobs::{PackError, PackProgress, survey_data};

pub(super) async fn add(client: &mut Client, kind: AssetKind, args: AddArgs, output: Printer) -> Result<(), CliError> {
    let AddArgs { name, source, from_job, pattern, aliases, project, notes } = args;
    let (source, pattern, is_quiet) = (source.unwrap_or_default(), pattern.unwrap_or_default(), output.is_json());
    let of_name = route(kind, &name);
    let mut request = AddVersionRequest {
        job: calling_job(),
        user: named_user(),
        project: project.unwrap_or_default(),
        description: notes.description,
        tags: notes.tags.into_iter().collect(),
        aliases: aliases.into_iter().collect(),
        metadata: notes.metadata.into_iter().flatten().collect(),
        ..AddVersionRequest::default()
    };
    let mut downloaded = None;
    if let Some(job) = from_job {
        (request.job, request.path) = (find_job(client, &job).await?, source);
    } else if is_mlflow_reference(&source) {
        request.source = source;
    } else if source.contains("://") {
        // Check that the daemon runs before a large file is downloaded.
        let _: NodeInfo = client.get("/node").await?;
        let file = download::download(&source, is_quiet).await?;
        request.bundle = store(client, &of_name, &file, &pattern, is_quiet).await?;
        (request.source, request.is_file, downloaded) = (download::without_secrets(&source), true, Some(file));
    } else {
        request.bundle = store(client, &of_name, Path::new(&source), &pattern, is_quiet).await?;
        request.is_file = Path::new(&source).is_file();
    }
    let mut added: AddVersionResponse = loop {
        match client.post(&format!("{of_name}/versions"), &request).await {
            Err(error) if error.has_code(ErrorCode::Timeout) && request.bundle.is_empty() => {}
            response => break response?,
        }
    };
    downloaded.as_deref().into_iter().for_each(download::forget);
    let (bar, of_version) = (bar("second copy", is_quiet), route(kind, &format!("{name}@{}", added.version.hash)));
    while added.is_copying {
        let copy: CopyResponse = client.post(&format!("{of_version}/copies"), &()).await?;
        (added.is_copying, added.held_by) = (!advance(&bar, copy.progress), copy.held_by);
    }
    output.print(&added, |added| {
        let note = if added.is_new { "" } else { " (it already has this content)" };
        let alone = if added.held_by.len() == 1 { " (no other node could make a copy)" } else { "" };
        fields(&[
            (kind.to_string().as_str(), format!("{name}@{}{note}", added.version.label)),
            ("size", show::size_text(&added.version)),
            ("held by", format!("{}{alone}", added.held_by.join(", "))),
        ])
    })
}

/// Gives the files to the node, and returns the id of their manifest.
async fn store(
    client: &mut Client,
    route: &str,
    path: &Path,
    pattern: &str,
    is_quiet: bool,
) -> Result<String, CliError> {
    if let Some(bundle) = import(client, route, path, pattern, is_quiet).await? {
        return Ok(bundle);
    }
    let (bar, free) = (bar("hashing", is_quiet), bundle::free_bytes(client.home()));
    let parsed = Pattern::parse(pattern).map_err(|error| CliError::Wrong(error.to_string()))?;
    let progress = |PackProgress { bytes_done, bytes_total, .. }| {
        bar.set_length(bytes_total);
        bar.set_position(bytes_done);
    };
    let surveyed =
        survey_data(path, &parsed, &bundle::cache_file(path), free, progress).map_err(|error| match error {
            PackError::Empty(_) => {
                CliError::usage(format!("{} has no files to add", path.display()), "check --pattern and .fnodeignore")
            }
            PackError::NotFound(_) => {
                CliError::usage(format!("{} does not exist", path.display()), "give a file, a directory or a URL")
            }
            error => error.into(),
        })?;
    bar.finish_and_clear();
    let manifest = surveyed.encoded.clone().into();
    let response = client.send_bytes(Method::POST, "/bundles", "application/octet-stream", manifest).await?;
    let answer: BundleResponse = client.read_json(response).await?;
    bundle::upload(client, &surveyed, &answer, is_quiet).await?;
    Ok(answer.manifest)
}

/// Lets the node read the files itself. `None` if it cannot, or may not. The upload then shows what is wrong with them.
async fn import(
    client: &mut Client,
    route: &str,
    path: &Path,
    pattern: &str,
    is_quiet: bool,
) -> Result<Option<String>, CliError> {
    let absolute = std::path::absolute(path).ok().and_then(|path| path.into_os_string().into_string().ok());
    let (Some(path), Ok(meta)) = (absolute, path.metadata()) else { return Ok(None) };
    let request = ImportRequest { path, device: meta.dev(), inode: meta.ino(), pattern: pattern.to_owned() };
    let bar = bar("storing", is_quiet);
    loop {
        match client.post::<ImportResponse>(&format!("{route}/imports"), &request).await {
            Ok(response) if advance(&bar, response.progress) => return Ok(Some(response.bundle)),
            Ok(_) => {}
            Err(CliError::Refused(body)) if body.code != ErrorCode::DiskFull => return Ok(None),
            Err(error) => return Err(error),
        }
    }
}
