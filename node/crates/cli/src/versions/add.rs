//! `fnode dataset add`. Files that the node has are not read or sent again, so an interrupted command continues where
//! it stopped.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use hyper::Method;
use proto::version::{AssetKind, Pattern};

use super::download::Staging;
use super::{advance, bucket, calling_job, download, hub, route, show};
use crate::args::AddArgs;
use crate::output::{Printer, fields};
use api::blob::BundleResponse;
use api::error::ErrorCode;
use api::node::NodeInfo;
use api::version::hub::{HubAddress, SCHEME};
use api::version::{
    AddVersionRequest, AddVersionResponse, CopyResponse, ImportRequest, ImportResponse, full_name, is_mlflow_reference,
};
use blobs::{PackError, PackProgress, survey_data};
use client::Client;
use client::error::ClientError;
use client::find_job::find_job;
use client::named_user;
use client::project;
use client::report::bar;
use client::submit::bundle;

pub(super) async fn add(
    client: &mut Client,
    kind: AssetKind,
    args: AddArgs,
    output: Printer,
) -> Result<(), ClientError> {
    let AddArgs { name, source, from_job, pattern, aliases, project, share, notes } = args;
    let is_unnamed = name.starts_with(SCHEME);
    if is_unnamed == (source.is_some() || from_job.is_some()) {
        return Err(ClientError::usage(
            "give a name and a source",
            "write NAME SOURCE, NAME --from-job JOB, or hf://OWNER/NAME",
        ));
    }
    let source = if is_unnamed { Some(name.clone()) } else { source };
    let (source, pattern, is_quiet) = (source.unwrap_or_default(), pattern.unwrap_or_default(), output.is_json());
    let of_name = route(kind, &name);
    let in_name = name.split_once('/').filter(|_| !is_unnamed).map(|(project, _)| project);
    let is_project_given = project.is_some() || in_name.is_some();
    let project = project::for_data(project.as_deref().or(in_name), Path::new(&source))?;
    let mut request = AddVersionRequest {
        job: calling_job(),
        user: named_user(),
        project,
        description: notes.description,
        tags: notes.tags.into_iter().collect(),
        aliases: aliases.into_iter().collect(),
        metadata: notes.metadata.into_iter().flatten().collect(),
        ..AddVersionRequest::default()
    };
    let mut downloaded = None;
    if let Some(job) = from_job {
        request.job = find_job(client, &job).await?;
        let typed = Vec::from_iter(Some(source).filter(|path| !path.is_empty()));
        request.path = crate::jobs::typed_paths::resolve(client, &request.job, &typed).await?.paths.concat();
    } else if source.starts_with(SCHEME) {
        let address = HubAddress::parse(&source).map_err(ClientError::Wrong)?;
        let address = if pattern.is_empty() { address } else { HubAddress { pattern, ..address } };
        let to = hub::Destination { name: (!is_unnamed).then_some(name), request, is_shared: share, is_project_given };
        let added = hub::add(client, kind, &address, to).await?;
        return print(kind, &added, output);
    } else if is_mlflow_reference(&source) {
        request.source = source;
    } else if source.contains("://") {
        // Check that the daemon runs before a large file is downloaded.
        let _: NodeInfo = client.get("/node").await?;
        let staging = downloaded.insert(Staging::open(&source)?);
        let is_bucket = proto::model::place::Place::is_bucket_url(&source);
        let path = if is_bucket {
            let place = proto::model::place::Place::parse(&source).map_err(ClientError::Wrong)?;
            bucket::download(&place, &pattern, client.home().join("storage.env"), staging, is_quiet).await?
        } else {
            download::download(&source, staging, is_quiet).await?
        };
        request.bundle = store(client, &of_name, &path, &pattern, is_quiet).await?;
        // The URL of a bucket has no secrets, and `CONTAINER@ACCOUNT` names no user.
        request.source = if is_bucket { source } else { download::without_secrets(&source) };
        request.is_file = path.is_file();
    } else {
        request.bundle = store(client, &of_name, Path::new(&source), &pattern, is_quiet).await?;
        request.is_file = Path::new(&source).is_file();
    }
    let added = register(client, &of_name, &request).await?;
    downloaded.into_iter().for_each(Staging::remove);
    print(kind, &second_copy(client, kind, added, is_quiet).await?, output)
}

/// Adds a version. It waits until the node has fetched and checked all files.
pub(super) async fn register(
    client: &mut Client,
    of_name: &str,
    request: &AddVersionRequest,
) -> Result<AddVersionResponse, ClientError> {
    loop {
        match client.post(&format!("{of_name}/versions"), request).await {
            Err(error) if error.has_code(ErrorCode::Timeout) => {}
            response => return response,
        }
    }
}

pub(super) async fn second_copy(
    client: &mut Client,
    kind: AssetKind,
    mut added: AddVersionResponse,
    is_quiet: bool,
) -> Result<AddVersionResponse, ClientError> {
    let name = full_name(&added.project, &added.name);
    let (bar, of_version) = (bar("second copy", is_quiet), route(kind, &format!("{name}@{}", added.version.hash)));
    while added.is_copying {
        let copy: CopyResponse = client.post(&format!("{of_version}/copies"), &()).await?;
        (added.is_copying, added.held_by) = (!advance(&bar, copy.progress), copy.held_by);
    }
    Ok(added)
}

fn print(kind: AssetKind, added: &AddVersionResponse, output: Printer) -> Result<(), ClientError> {
    output.print(added, |added| {
        let name = crate::output::lineage::name_here(&added.project, &added.name);
        let note = if added.is_new { "" } else { " (it already has this content)" };
        let alone = if added.held_by.len() == 1 { " (no other node has confirmed a copy yet)" } else { "" };
        fields(&[
            (kind.to_string().as_str(), format!("{name}@{}{note}", added.version.label)),
            ("size", show::size_text(&added.version)),
            ("made by", added.version.job.clone()),
            ("held by", format!("{}{alone}", added.held_by.join(", "))),
        ])
    })
}

/// Gives the files to the node, and returns the id of their manifest.
pub(super) async fn store(
    client: &mut Client,
    route: &str,
    path: &Path,
    pattern: &str,
    is_quiet: bool,
) -> Result<String, ClientError> {
    if let Some(bundle) = import(client, route, path, pattern, is_quiet).await? {
        return Ok(bundle);
    }
    let (bar, free) = (bar("hashing", is_quiet), bundle::free_bytes(client.home()));
    let parsed = Pattern::parse(pattern).map_err(|error| ClientError::Wrong(error.to_string()))?;
    let progress = |PackProgress { bytes_done, bytes_total, .. }| {
        bar.set_length(bytes_total);
        bar.set_position(bytes_done);
    };
    let surveyed = survey_data(path, &parsed, &client::directory::user_cache::cache_file(path), free, progress)
        .map_err(|error| match error {
            PackError::Empty(_) => ClientError::usage(
                format!("{} has no files to add", path.display()),
                "check --pattern and .fnodeignore",
            ),
            PackError::NotFound(_) => {
                ClientError::usage(format!("{} does not exist", path.display()), "give a file, a directory or a URL")
            }
            error => error.into(),
        })?;
    bar.finish_and_clear();
    let manifest = proto::model::codec::encode(&surveyed.manifest).into();
    let answer: BundleResponse =
        client.exchange(Method::POST, "/bundles", "application/octet-stream", manifest).await?;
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
) -> Result<Option<String>, ClientError> {
    let absolute = std::path::absolute(path).ok().and_then(|path| path.into_os_string().into_string().ok());
    let (Some(path), Ok(meta)) = (absolute, path.metadata()) else { return Ok(None) };
    let request = ImportRequest { path, device: meta.dev(), inode: meta.ino(), pattern: pattern.to_owned() };
    let bar = bar("storing", is_quiet);
    loop {
        match client.post::<ImportResponse>(&format!("{route}/imports"), &request).await {
            Ok(response) if advance(&bar, response.progress) => return Ok(Some(response.bundle)),
            Ok(_) => {}
            Err(ClientError::Refused(body)) if body.code != ErrorCode::DiskFull => return Ok(None),
            Err(error) => return Err(error),
        }
    }
}
