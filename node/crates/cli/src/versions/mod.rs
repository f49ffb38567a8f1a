//! `fnode dataset` and `fnode model`. `add.rs` and `get.rs` move files, and `show.rs` has the texts.

mod add;
mod bucket;
mod download;
mod get;
mod hub;
pub mod pinning;
pub(crate) mod show;

use hyper::Method;
use indicatif::ProgressBar;
use proto::version::{AssetKind, Reference};

use super::args::{Notes, VersionCommand};
use super::exit::Exit;
use super::output::{Printer, print_done};
use api::Done;
use api::version::{AssetDetails, AssetInfo, Assets, ChangeAssetRequest, TransferProgress, VersionFiles, VersionInfo};
use client::error::ClientError;
use client::{Client, query, segment};

pub(crate) async fn run(
    mut client: Client,
    kind: AssetKind,
    command: VersionCommand,
    output: Printer,
) -> Result<Exit, ClientError> {
    match command {
        VersionCommand::Add(args) => add::add(&mut client, kind, *args, output).await?,
        VersionCommand::Get(args) => get::get(&mut client, kind, &args, output).await?,
        VersionCommand::List { of, search } => {
            let assets = list(&mut client, kind, &of, search.unwrap_or_default()).await?;
            output.print(&assets, |assets| show::list_text(kind, &assets.assets))?;
        }
        VersionCommand::Show { reference, files, pattern } => {
            let details: AssetDetails = client.get(&route(kind, &reference)).await?;
            if files || pattern.is_some() {
                let exact = exact(&reference, &details.asset.full_name(), &details.version);
                let files = list_files(&mut client, &route(kind, &exact), pattern.unwrap_or_default()).await?;
                output.print(&files, show::files_text)?;
            } else {
                let makers = details.versions.iter().take(show::SHOWN).map(|version| version.job.as_str());
                let metrics = crate::output::metric_columns::MetricColumns::read(&mut client, makers, output).await?;
                output.print(&details, |details| show::details_text(details, &metrics))?;
            }
        }
        VersionCommand::Alias { reference, aliases, remove } => {
            let mut request = ChangeAssetRequest::default();
            *(if remove { &mut request.remove_aliases } else { &mut request.set_aliases }) =
                aliases.iter().cloned().collect();
            let asset: AssetInfo = client.json(Method::PATCH, &route(kind, &reference), Some(&request)).await?;
            output.print(&asset, |asset| show::aliases_text(asset, &aliases))?;
        }
        VersionCommand::Edit { reference, notes: Notes { description, tags, metadata } } => {
            let tags = (!tags.is_empty()).then(|| tags.into_iter().filter(|tag| !tag.is_empty()).collect());
            let metadata = metadata.into_iter().flatten().collect();
            let request = ChangeAssetRequest { description, tags, metadata, ..ChangeAssetRequest::default() };
            if request == ChangeAssetRequest::default() {
                return Err(ClientError::usage("nothing would change", "give --description, --tag or --metadata"));
            }
            let asset: AssetInfo = client.json(Method::PATCH, &route(kind, &reference), Some(&request)).await?;
            output.print(&asset, |asset| format!("changed {}", asset.name))?;
        }
        VersionCommand::Move { name, project } => {
            let request = ChangeAssetRequest { project: Some(project), ..ChangeAssetRequest::default() };
            let asset: AssetInfo = client.json(Method::PATCH, &route(kind, &name), Some(&request)).await?;
            output.print(&asset, |asset| format!("the {kind} is now {}", asset.full_name()))?;
        }
        VersionCommand::Remove { reference, all, keep } => {
            if !all && keep.is_none() && Reference::parse(kind, &reference).is_ok_and(|parsed| parsed.is_name) {
                let remedy = format!("write {reference}@VERSION, or use --keep N or --all");
                return Err(ClientError::usage(format!("{reference} names all its versions"), remedy));
            }
            let keep = query(&[("keep", keep.map(|keep| keep.to_string()).unwrap_or_default())]);
            let done: Done = client.delete(&(route(kind, &reference) + &keep)).await?;
            return print_done(&done, output);
        }
    }
    Ok(Exit::Done)
}

fn route(kind: AssetKind, reference: &str) -> String {
    format!("/{}/{}", kind.plural(), segment(reference))
}

/// A reference whose meaning cannot change between two requests. `name` is a full name.
fn exact(reference: &str, name: &str, version: &VersionInfo) -> String {
    match &version.label {
        label if label.starts_with("mlflow-") => format!("{name}@{label}"),
        _ if api::version::is_mlflow_reference(reference) => reference.to_owned(),
        _ => format!("{name}@{}", version.hash),
    }
}

/// The id of the job in which this command runs. Empty if none.
fn calling_job() -> String {
    std::env::var("FNODE_JOB_ID").unwrap_or_default()
}

/// Shows the progress, and returns whether the work is done.
fn advance(bar: &ProgressBar, progress: TransferProgress) -> bool {
    if progress.is_ready {
        bar.finish_and_clear();
    } else {
        bar.set_length(progress.bytes_total);
        bar.set_position(progress.bytes_done);
    }
    progress.is_ready
}

async fn list(
    client: &mut Client,
    kind: AssetKind,
    of: &super::args::ListFilter,
    search: String,
) -> Result<Assets, ClientError> {
    let mut all = Assets::default();
    loop {
        let after = all.assets.last().map(|last| format!("{}/{}", last.project, last.name)).unwrap_or_default();
        let query =
            of.query(client, &[("search", search.clone()), ("after", after), ("limit", "1000".to_owned())]).await?;
        let page: Assets = client.get(&format!("/{}{query}", kind.plural())).await?;
        let is_empty = page.assets.is_empty();
        all.total = page.total;
        all.assets.extend(page.assets);
        if is_empty || all.assets.len() >= all.total as usize {
            return Ok(all);
        }
    }
}

async fn list_files(client: &mut Client, route: &str, pattern: String) -> Result<VersionFiles, ClientError> {
    let mut all = VersionFiles::default();
    loop {
        let after = all.files.last().map(|last| last.path.clone()).unwrap_or_default();
        let pairs = [("pattern", pattern.clone()), ("after", after), ("limit", "10000".to_owned())];
        let page: VersionFiles = client.get(&format!("{route}/files{}", query(&pairs))).await?;
        let is_empty = page.files.is_empty();
        all.total = page.total;
        all.files.extend(page.files);
        if is_empty || all.files.len() >= all.total as usize {
            return Ok(all);
        }
    }
}
