//! What `--files` and `--cache` mean for a submission: a smaller bundle, and a start that can be traced.

use api::error::ErrorBody;
use api::submit::SubmitRequest;
use daemon::{NodeError, NodeHandle};
use local::selection::Selection;
use proto::model::blob::FileKind;
use proto::model::job::WARM_VARIABLE;
use proto::reuse::obstacle;
use proto::{GroupSpec, Manifest};

use crate::auth::blocking::blocking;
use crate::error::ApiError;

const TEXT_BYTES_MAX: u64 = 1 << 20;

/// Replaces the bundle of a request by the part that its `files` and its `writes` leave.
pub(crate) async fn narrow(node: &NodeHandle, request: &mut SubmitRequest) -> Result<(), ApiError> {
    if (request.files.is_empty() && request.writes.is_empty()) || request.bundle.is_empty() {
        return Ok(());
    }
    let (all, node, job) = (super::bundle_of(node, &request.bundle).await?.1, node.clone(), request.clone());
    let select = move || {
        let read = |path: &str| text_of(&node, &all, path);
        let mut selection = Selection::of(all.clone(), &job, &read)?;
        for text in selection.finish(&read)? {
            node.blobs().put_bytes(text.as_bytes()).map_err(NodeError::from)?;
        }
        let Selection { files, is_listed, .. } = selection;
        let mut job = job.clone();
        job.checkout.iter_mut().filter(|_| is_listed).for_each(|checkout| checkout.diff = None);
        job.bundle = node.blobs().put_bytes(&proto::model::codec::encode(&files)).map_err(NodeError::from)?.to_string();
        Ok::<_, ApiError>(job)
    };
    *request = blocking(select).await?;
    Ok(())
}

/// Empty if the file is missing or large.
pub(crate) fn text_of(node: &NodeHandle, files: &Manifest, path: &str) -> String {
    let Some(&FileKind::File { content, .. }) = files.get(path).map(|it| &it.kind) else { return String::new() };
    String::from_utf8_lossy(&node.blobs().read_small(content, TEXT_BYTES_MAX).unwrap_or_default()).into_owned()
}

/// Refuses a job with `--cache` whose inputs cannot be seen, and notes whom this node trusts.
pub(super) fn fit_to_cache(node: &NodeHandle, spec: &mut GroupSpec) -> Result<(), ErrorBody> {
    if spec.options.cache.is_none() {
        return Ok(());
    }
    if let Some(image) = proto::image::of(spec).filter(|it| it.manifest.is_empty() && !it.name.contains("@sha256:")) {
        return Err(ErrorBody::bad_input(
            format!("--cache cannot see which image {} a node will pull", image.name),
            "name its digest, or store it with fnode image add",
        ));
    }
    if spec.env.contains_key(proto::model::place::VARIABLES[0]) {
        return Err(ErrorBody::bad_input(
            "a reused job writes no archive",
            "leave out --archive, or run it without the cache",
        ));
    }
    // No trace would show what a warm process has read before the job.
    spec.env.remove(WARM_VARIABLE);
    spec.edit_options(|options| options.cache_trust = node.cache().trusted_users());
    Ok(())
}

/// What the user of `--cache` must know about a job that is accepted.
pub(super) fn warning(spec: &GroupSpec) -> Option<String> {
    spec.options.cache?;
    Some(format!("--cache has no effect, because {}", obstacle(spec)?))
}
