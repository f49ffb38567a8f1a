//! Finds the model files that a job has written itself. A replica prefers them to the models of earlier runs, which the
//! job was only submitted with.

use std::collections::BTreeSet;

use api::error::ErrorBody;
use daemon::NodeHandle;
use proto::results::{FileList, FileRole, content};
use proto::{ContentId, GroupSpec, JobId, Manifest, ManifestFile};

use crate::package::{PACKAGE_MANIFEST, file_in, is_servable};
use server::error::ApiError;
use server::lookup::files::StoredFiles;
use server::lookup::job_records;
use server::versions::ResolvedInput;

/// Maximum number of paths in the configuration of a replica. Those nearest to the top are kept.
const PATHS_MAX: usize = 32;

/// A job that saves again into the same directory may change only the shards of a model, and not their index.
fn is_model(path: &str) -> bool {
    is_servable(path) || path.ends_with(".safetensors")
}

/// The models among the results of a job. A copy of a submitted model, such as a backup, counts only if there is no other.
/// So does one that has its submitted bytes, which the job may have only put back.
fn models(list: &FileList) -> Vec<ManifestFile> {
    let (repeated, new): (Vec<_>, Vec<_>) = list
        .originals()
        .filter(|(path, ..)| is_model(path))
        .partition(|(path, id, _)| list.submitted().get(path).and_then(content) == Some(*id));
    let originals: BTreeSet<&str> = if new.is_empty() { repeated } else { new }.into_iter().map(|it| it.0).collect();
    // The other files of a new model may be equal to those of an earlier one, as its index is.
    let directory = |path: &str| path.rsplit_once('/').map(|(directory, _)| directory.to_owned());
    let directories: BTreeSet<_> =
        originals.iter().filter(|path| path.ends_with(".safetensors")).map(|path| directory(path)).collect();
    let counts =
        |path: &str| originals.is_empty() || originals.contains(path) || directories.contains(&directory(path));
    list.own().files.into_iter().filter(|file| is_model(&file.path) && counts(&file.path)).collect()
}

/// The files that a service of a job gets, and the paths of its own models. Artifacts count if it wrote no other model.
///
/// # Errors
/// The only models are submitted ones, and the service has neither a command nor a version that `names_model`.
pub(crate) fn of_job(id: JobId, list: &FileList, names_model: bool) -> Result<(Manifest, Vec<String>), ErrorBody> {
    let directory = list.directory();
    if file_in(&directory, PACKAGE_MANIFEST).is_some() {
        return Ok((directory, Vec::new()));
    }
    let own = models(list);
    let needs_artifacts = !own.is_empty() && own.iter().all(|file| list.role(&file.path) == FileRole::Artifact);
    let files = if needs_artifacts { list.all() } else { directory };
    let written = own_models(&files, |file| own.contains(file));
    if written.is_empty()
        && !names_model
        && let Some(file) = files.files.iter().find(|file| is_model(&file.path))
    {
        return Err(ErrorBody::bad_input(
            format!("job {id} has written no model, and was only submitted with {}", file.path),
            "name the job that has written it, or serve its directory or a version of the model",
        ));
    }
    Ok((files, written))
}

/// The paths of the models that the jobs of these versions wrote, in versions with several models.
pub(crate) async fn of_versions(node: &NodeHandle, models: &[ResolvedInput]) -> Result<Vec<String>, ApiError> {
    let mut written = Vec::new();
    for model in models {
        written.extend(of_version(node, model).await?);
    }
    Ok(written)
}

async fn of_version(node: &NodeHandle, model: &ResolvedInput) -> Result<Vec<String>, ApiError> {
    let Ok(id) = model.version.job.parse::<JobId>() else { return Ok(Vec::new()) };
    let files = node.replication().fetch_manifest(model.input.manifest).await?;
    if files.files.iter().filter(|file| is_model(&file.path)).count() < 2 {
        return Ok(Vec::new());
    }
    let read = async {
        let (group, record) = job_records(node, id).await?;
        Ok::<_, ApiError>(StoredFiles::of(node, id, &group, record).await?.list_in_cluster(node, true).await?)
    };
    // A version outlives its job, and may have other readers.
    let list =
        read.await.inspect_err(|error| tracing::debug!(job = %id, ?error, "cannot list the files of a model's job"));
    let own: BTreeSet<ContentId> = models(&list.unwrap_or_default()).iter().filter_map(content).collect();
    let written = own_models(&files, |file| content(file).is_some_and(|it| own.contains(&it)));
    Ok(written.into_iter().map(|path| format!("{}/{path}", model.input.path)).collect())
}

fn own_models(files: &Manifest, is_own: impl Fn(&ManifestFile) -> bool) -> Vec<String> {
    let own = files.files.iter().filter(|file| is_model(&file.path) && is_own(file));
    let mut paths: Vec<String> = own.map(|file| file.path.clone()).collect();
    paths.sort_by_key(|path| path.matches('/').count());
    paths.truncate(PATHS_MAX);
    paths
}

/// The paths of an earlier revision with the same job.
pub(crate) fn kept(before: &GroupSpec) -> Vec<String> {
    let proto::JobRole::Replica { config: Some(text), .. } = &before.role else { return Vec::new() };
    proto::version::from_text::<api::replica::ReplicaConfig>(text).unwrap_or_default().written
}
