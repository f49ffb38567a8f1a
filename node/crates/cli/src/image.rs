//! `fnode image …`, and the wait for the image of a submission.

use std::path::Path;

use crate::project;
use api::image::{AddImageRequest, AddImageResponse, ImageInfo, Images};
use comfy_table::Cell;
use proto::{ByteSize, ContentId};

use super::args::ImageCommand;
use super::client::{Client, segment};
use super::error::{CliError, plain};
use super::exit::Exit;
use super::output::{Printer, fields, print_done, say, table};
use crate::output::time::{ago, counted, now_unix_ms};
use crate::submit::bundle;

pub(super) async fn image(mut client: Client, command: ImageCommand, output: Printer) -> Result<Exit, CliError> {
    match command {
        ImageCommand::List => output.finish(&client.get("/images").await?, list),
        ImageCommand::Add { name, file, project } => {
            let archive = match file {
                Some(path) => send(&mut client, &path, output.is_json()).await?,
                None => String::new(),
            };
            let project = project::for_work(project.as_deref(), None)?;
            let request = AddImageRequest { name, archive, project, for_job: false };
            output.finish(&add(&mut client, request, output.is_json()).await?, added)
        }
        ImageCommand::Remove { name, old } => {
            let path = format!("/images/{}?old={old}", segment(&name));
            print_done(&client.delete(&path).await?, output)
        }
    }
}

/// Lets the node store the image of a job. For a large one, that takes longer than a submission may take.
pub(crate) async fn make_ready(client: &mut Client, name: &str, project: &str, is_quiet: bool) -> Result<(), CliError> {
    let request =
        AddImageRequest { name: name.to_owned(), project: project.to_owned(), for_job: true, ..Default::default() };
    match add(client, request, is_quiet).await?.image {
        _ if is_quiet => {}
        None => say(&format!(
            "fnode: the cluster does not store {name}; the node of the job uses its own copy, or pulls it"
        )),
        Some(image) if image.project != project => {
            say(&format!("fnode: the job gets the image {} of project {}", image.name, image.project));
        }
        Some(_) => {}
    }
    Ok(())
}

async fn add(client: &mut Client, mut request: AddImageRequest, is_quiet: bool) -> Result<AddImageResponse, CliError> {
    let mut bar = None;
    loop {
        let response: AddImageResponse = client.post("/images", &request).await?;
        if response.done {
            bar.iter().for_each(indicatif::ProgressBar::finish_and_clear);
            return Ok(response);
        }
        let bar = bar.get_or_insert_with(|| bundle::bar("storing the image", is_quiet));
        bar.set_position(response.bytes_done);
        // Only the second copy is missing, so the image need not be read again.
        if let Some(image) = response.image {
            bar.set_length(image.bytes);
            (request.name, request.archive) = (format!("{}@{}", image.name, image.id), String::new());
            request.project = image.project;
        }
    }
}

/// Sends a file as a blob, and returns its id.
async fn send(client: &mut Client, path: &Path, is_quiet: bool) -> Result<String, CliError> {
    let hash = || {
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(std::fs::File::open(path)?)?;
        Ok((ContentId(*hasher.finalize().as_bytes()).to_string(), hasher.count()))
    };
    let unreadable = |error: std::io::Error| {
        CliError::usage(format!("cannot read {}: {}", path.display(), plain(&error)), "give a file from docker save")
    };
    let (id, size) = hash().map_err(unreadable)?;
    let bar = bundle::bar("sending", is_quiet);
    bar.set_length(size);
    bundle::put(client, &id, path, size, &bar).await?;
    bar.finish_and_clear();
    Ok(id)
}

fn added(response: &AddImageResponse) -> String {
    let image = response.image.clone().unwrap_or_default();
    fields(&[
        ("image", format!("{}@{}", image.name, image.id)),
        ("project", image.project.clone()),
        ("size", format!("{} in {}", ByteSize(image.bytes), counted(image.layers, "layer"))),
        ("copied to", response.copied_to.clone()),
    ])
}

fn list(all: &Images) -> String {
    let row = |image: &ImageInfo| {
        let cells = [
            if image.is_current { image.name.clone() } else { format!("{} (old)", image.name) },
            image.project.clone(),
            image.id.clone(),
            image.architecture.clone(),
            ByteSize(image.bytes).to_string(),
            image.user.clone(),
            ago(image.added_unix_ms, now_unix_ms()),
        ];
        cells.map(Cell::new).into()
    };
    let images = match all.images.as_slice() {
        [] => "there are no images; add one with: fnode image add IMAGE".to_owned(),
        images => table(&["image", "project", "id", "architecture", "size", "user", "added"], images.iter().map(row)),
    };
    let nodes = if all.nodes_with_engine.is_empty() { "none".to_owned() } else { all.nodes_with_engine.join(", ") };
    let engines = fields(&[("engine of this node", all.engine.clone()), ("nodes with an engine", nodes)]);
    format!("{}\n\n{engines}", images.trim_end())
}
