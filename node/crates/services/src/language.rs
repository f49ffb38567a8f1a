//! What the replica of an adapter needs beside its model.

use api::replica::{ADAPTER_CONFIG, PRETRAINED_WEIGHTS};
use api::version::{AssetKind, InputRequest};
use daemon::NodeHandle;
use proto::version::inputs;
use proto::{GroupSpec, JobId};

use crate::package::PACKAGE_MANIFEST;
use server::auth::rights;
use server::error::ApiError;
use server::versions::{ResolvedInput, add_inputs, lasting_reference, resolve_input};

/// A single adapter gets the models of its training, among which is its base.
pub(crate) async fn complete(
    node: &NodeHandle,
    models: &[ResolvedInput],
    spec: &mut GroupSpec,
) -> Result<(), ApiError> {
    let Some(first) = models.first() else { return Ok(()) };
    let files = node.replication().fetch_manifest(first.input.manifest).await?;
    let names: Vec<&str> = files.files.iter().filter_map(|file| file.path.rsplit('/').next()).collect();
    if models.len() > 1 || !is_adapter(&names) {
        return Ok(());
    }
    let maker = first.version.job.parse::<JobId>().ok().and_then(|job| node.group(job.group).ok()??.submitted);
    let maker = maker.filter(|it| rights::visible().allows(&it.spec.project));
    for input in maker.map(|it| inputs(&it.spec)).unwrap_or_default() {
        if input.kind != proto::version::AssetKind::Model || inputs(spec).iter().any(|own| own.path == input.path) {
            continue;
        }
        let reference = lasting_reference(&input);
        let request = InputRequest { kind: AssetKind::Model, reference, pattern: input.pattern, path: input.path };
        // If the base is gone or hidden, the replica says so.
        if let Ok(base) = resolve_input(node, &spec.project, &request).await
            && base.input.manifest == input.manifest
        {
            add_inputs(node, spec, &[base]).await?;
        }
    }
    Ok(())
}

/// Whether the files with these names are served as an adapter.
fn is_adapter(names: &[&str]) -> bool {
    names.contains(&ADAPTER_CONFIG)
        && !names.iter().any(|name| ["MLmodel", PACKAGE_MANIFEST].contains(name) || PRETRAINED_WEIGHTS.contains(name))
}
