//! Decides whether a job runs in the image that `worker.image` in `job.config.yaml` names.

use api::image::{Images, parse_name};
use client::Client;
use client::error::ClientError;

use crate::console::Console;

/// Registries of the workers of Atlas. They no longer exist, and these images contained only Python and Foundations.
const FORMER_REGISTRIES: [&str; 2] = ["us.gcr.io/atlas-ce/", "us.gcr.io/dessa-atlas/"];

/// Whether a node of the cluster can run containers.
pub(crate) async fn has_engine(client: &mut Client) -> Result<bool, ClientError> {
    Ok(!client.get::<Images>("/images").await?.nodes_with_engine.is_empty())
}

/// The options of `fnode submit` for the image. Without an engine, only a lenient job runs, so that old projects still do.
pub(crate) fn options(
    image: &str,
    has_engine: bool,
    is_lenient: bool,
    console: Console,
) -> Result<Vec<String>, ClientError> {
    let why = if FORMER_REGISTRIES.iter().any(|registry| image.starts_with(registry)) {
        "it is a worker of Atlas, which fnode replaces"
    } else if has_engine {
        parse_name(image).map_err(ClientError::Refused)?;
        console.info(&format!("The job runs in a container of the image {image}."));
        // The entry point of a worker is Python, which the command contains already.
        return Ok(vec![format!("--image={image}"), "--no-entrypoint".to_owned()]);
    } else if is_lenient {
        "no node has Podman or Docker"
    } else {
        let what = format!("worker's image {image} needs Podman or Docker, which no node has");
        return Err(ClientError::usage(what, "install one on a node, or remove the image from job.config.yaml"));
    };
    console.warning(&format!("worker's image {image} is not used: {why}; the job runs as a process of its node"));
    Ok(Vec::new())
}
