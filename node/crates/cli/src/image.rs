//! `fnode image …`.

use std::path::Path;

use api::image::{AddImageRequest, AddImageResponse, ImageInfo, Images};
use client::project;
use comfy_table::Cell;
use proto::{ByteSize, ContentId};

use super::args::ImageCommand;
use super::exit::Exit;
use super::output::{Printer, fields, print_done, table};
use crate::output::time::{ago, now_unix_ms};
use client::error::{ClientError, plain};
use client::report::counted;
use client::submit::bundle;
use client::submit::image::add;
use client::{Client, segment};

pub(super) async fn image(mut client: Client, command: ImageCommand, output: Printer) -> Result<Exit, ClientError> {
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

/// Sends a file as a blob, and returns its id.
async fn send(client: &mut Client, path: &Path, is_quiet: bool) -> Result<String, ClientError> {
    let hash = || {
        let mut hasher = blake3::Hasher::new();
        hasher.update_reader(std::fs::File::open(path)?)?;
        Ok((ContentId(*hasher.finalize().as_bytes()).to_string(), hasher.count()))
    };
    let unreadable = |error: std::io::Error| {
        ClientError::usage(format!("cannot read {}: {}", path.display(), plain(&error)), "give a file from docker save")
    };
    let (id, size) = hash().map_err(unreadable)?;
    let bar = client::report::bar("sending", is_quiet);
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
