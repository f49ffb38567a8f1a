//! Lets the cluster store the image of a job.

use api::image::{AddImageRequest, AddImageResponse};

use crate::Client;
use crate::error::ClientError;
use crate::report;
use crate::report::bar;

/// Lets the node store the image of a job. For a large one, that takes longer than a submission may take.
pub(crate) async fn make_ready(
    client: &mut Client,
    name: &str,
    project: &str,
    is_quiet: bool,
) -> Result<(), ClientError> {
    let request =
        AddImageRequest { name: name.to_owned(), project: project.to_owned(), for_job: true, ..Default::default() };
    match add(client, request, is_quiet).await?.image {
        _ if is_quiet => {}
        None => report::note(&format!(
            "the cluster does not store {name}; the node of the job uses its own copy, or pulls it"
        )),
        Some(image) if image.project != project => {
            report::note(&format!("the job gets the image {} of project {}", image.name, image.project));
        }
        Some(_) => {}
    }
    Ok(())
}

pub async fn add(
    client: &mut Client,
    mut request: AddImageRequest,
    is_quiet: bool,
) -> Result<AddImageResponse, ClientError> {
    let mut progress = None;
    loop {
        let response: AddImageResponse = client.post("/images", &request).await?;
        if response.done {
            progress.iter().for_each(indicatif::ProgressBar::finish_and_clear);
            return Ok(response);
        }
        let bar = progress.get_or_insert_with(|| bar("storing the image", is_quiet));
        bar.set_position(response.bytes_done);
        // Only the second copy is missing, so the image need not be read again.
        if let Some(image) = response.image {
            bar.set_length(image.bytes);
            (request.name, request.archive) = (format!("{}@{}", image.name, image.id), String::new());
            request.project = image.project;
        }
    }
}
