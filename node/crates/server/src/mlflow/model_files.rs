//! Finds the files of `models:/…` and `runs:/…`, so that jobs and services can use the models of MLflow.

use api::error::ErrorBody;
use daemon::NodeHandle;
use daemon::jobs::results::reported::with_current;
use proto::history::record::JobRecord;
use proto::{ContentId, JobId};

use super::documents::{Documents, job_id};
use super::error::{Error, Result, invalid, not_found};
use super::registry::{self, Model};
use super::{logged_models, versions};
use crate::auth::blocking::blocking;
use crate::error::ApiError;

/// The directory of logged models among the artifacts of a job.
pub const MODELS_DIR: &str = "mlflow-models";

pub(crate) struct ModelFiles {
    pub(crate) name: String,
    /// `mlflow-3` for version 3 of a registered model, else `mlflow`.
    pub(crate) label: String,
    pub(crate) job: JobId,
    /// The path, the hash and the size of each file.
    pub(crate) files: Vec<(String, ContentId, u64)>,
}

/// The id of the run that has an artifact, and the path within its artifacts.
pub fn resolve(node: &impl Documents, path: &str) -> Result<(String, String)> {
    match parts(path)?.as_slice() {
        [_, "models", model, "artifacts", rest @ ..] => {
            let run = logged_models::stored(node, model)?.files_run;
            Ok((run, [&[MODELS_DIR, model], rest].concat().join("/")))
        }
        [_, run, "artifacts", rest @ ..] => Ok(((*run).to_owned(), rest.join("/"))),
        _ => Err(invalid(format!("{path:?} is not below the artifact URI of a run or a model"))),
    }
}

pub fn parts(path: &str) -> Result<Vec<&str>> {
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    if parts.contains(&"..") { Err(invalid("Invalid path")) } else { Ok(parts) }
}

/// The name, the number if it is registered, the run, and the path in its artifacts. `find` says which registered model
/// a name means.
pub(super) fn locate(
    node: &impl Documents,
    reference: &str,
    find: impl FnOnce(&str) -> Result<Model>,
) -> Result<(String, Option<u64>, String, String)> {
    if let Some(rest) = reference.strip_prefix("runs:/") {
        let (run, path) = rest.trim_matches('/').split_once('/').unwrap_or((rest.trim_matches('/'), ""));
        return Ok((path.rsplit('/').next().unwrap_or(path).to_owned(), None, run.to_owned(), path.to_owned()));
    }
    let model = reference.trim_start_matches("models:/");
    let (name, number, location) = match model.rsplit_once(['/', '@']) {
        Some((name, which)) => {
            let model = find(name)?;
            let name = model.name.clone();
            let (number, location) = versions::location(node, model, which)?;
            (name, Some(number), location)
        }
        None => logged_models::stored(node, model).map(|logged| (logged.name, None, logged.artifact_uri))?,
    };
    let path = location.strip_prefix("mlflow-artifacts:");
    let (run, path) = resolve(node, path.ok_or_else(|| not_found(format!("its files are outside, at {location}")))?)?;
    Ok((name, number, run, path))
}

/// The name of a registered model is meant in the project `own`.
pub(crate) async fn model_files(node: &NodeHandle, own: &str, reference: &str) -> Result<ModelFiles, ApiError> {
    let missing = |why: &str| {
        let hint = "write models:/NAME/NUMBER, models:/NAME@ALIAS or runs:/RUN/PATH";
        ApiError(ErrorBody::not_found(format!("cannot find {reference}: {why}"), hint))
    };
    let (handle, own, text) = (node.clone(), own.to_owned(), reference.to_owned());
    let located =
        blocking(move || Ok::<_, ApiError>(locate(&handle, &text, |name| registry::find(&handle, &own, name)))).await?;
    let (name, number, run, path) = located.map_err(|Error(_, why)| missing(&why))?;
    let id = job_id(&run).ok_or_else(|| missing("there is no such run"))?;
    let known = node.job(id)?.unwrap_or_default();
    let mut job = with_current(node.jobs(), id, known.clone(), true).await.unwrap_or(known);
    loop {
        let all = node.jobs().artifacts(&job).await?;
        if let Some(files) = files_at(node, &all, &path) {
            let label = number.map_or_else(|| "mlflow".to_owned(), super::catalog::label);
            return Ok(ModelFiles { name, label, job: id, files });
        }
        job = earlier_attempts(job).ok_or_else(|| missing("the run has no such directory"))?;
    }
}

/// The job without the attempt that counts. An earlier attempt may have logged the model.
pub(super) fn earlier_attempts(mut job: JobRecord) -> Option<JobRecord> {
    let (key, _) = job.counted()?;
    job.attempts.remove(&key);
    Some(JobRecord { outcome: None, ..job })
}

/// The files of the model at `path` among the artifacts of an attempt.
pub(super) fn files_at(
    node: &impl Documents,
    all: &[(String, ContentId, u64)],
    path: &str,
) -> Option<Vec<(String, ContentId, u64)>> {
    // Since MLflow 3, `runs:/RUN/NAME` can also mean the model that the run has logged under this name.
    let logged =
        all.iter().filter_map(|(file, ..)| file.strip_prefix(MODELS_DIR)?.strip_suffix("/MLmodel")?.strip_prefix('/'));
    let named = logged.filter(|model| logged_models::stored(node, model).is_ok_and(|model| model.name == path));
    let below = |directory: String| {
        let start = if directory.is_empty() { directory } else { format!("{directory}/") };
        let inside =
            |(file, id, size): &(String, ContentId, u64)| Some((file.strip_prefix(&start)?.to_owned(), *id, *size));
        Some(all.iter().filter_map(inside).collect::<Vec<_>>()).filter(|files| !files.is_empty())
    };
    let directories: Vec<String> =
        [path.to_owned()].into_iter().chain(named.map(|model| format!("{MODELS_DIR}/{model}"))).collect();
    directories.into_iter().find_map(below)
}
