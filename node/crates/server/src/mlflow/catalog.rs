//! The registered models in the types of the routes about models, which list them beside the other models.

use api::error::{ErrorBody, ErrorCode};
use api::version::{AssetInfo, AssetKind, VersionInfo};
use daemon::NodeHandle;

use super::error::Error;
use super::registry::{Model, PROMPT_TAG};
use super::versions::{self, Versions};
use crate::error::ApiError;

/// The label of a registered version is this and its number.
pub(crate) const LABEL_PREFIX: &str = "mlflow-";

/// A registered model that has versions.
pub(crate) struct RegisteredModel {
    /// Its name is that in the registry.
    pub(crate) asset: AssetInfo,
    /// The newest first.
    pub(crate) versions: Vec<VersionInfo>,
}

pub(super) fn label(number: u64) -> String {
    format!("{LABEL_PREFIX}{number}")
}

fn internal(Error(_, why): Error) -> ApiError {
    ErrorBody::new(ErrorCode::Internal, format!("cannot read the registry of MLflow: {why}"), "").into()
}

/// Those of `all` that have versions, without prompts. With `only_readable`, those that the caller can read. Blocks.
pub(crate) fn models(
    node: &NodeHandle,
    mut all: Vec<Model>,
    only_readable: bool,
) -> Result<Vec<RegisteredModel>, ApiError> {
    all.retain(|model| model.tags.get(PROMPT_TAG).is_none_or(|value| value != "true"));
    if only_readable {
        all = versions::readable(node, all).map_err(internal)?;
    }
    all.into_iter().filter_map(|model| describe(node, model).map_err(internal).transpose()).collect()
}

fn describe(node: &NodeHandle, model: Model) -> Result<Option<RegisteredModel>, Error> {
    let (versions, project) = Versions::read(node, model.clone())?.infos(node)?;
    let Some(latest) = versions.first().cloned() else { return Ok(None) };
    let aliases = versions.iter().flat_map(|it| it.aliases.iter().map(|alias| (alias.clone(), it.label.clone())));
    let project = project.filter(|_| model.project.is_empty()).unwrap_or_else(|| model.full_name().project);
    let asset = AssetInfo {
        kind: AssetKind::Model,
        name: model.name,
        project,
        owner: model.user,
        description: model.description,
        tags: model.tags.iter().map(|(key, value)| format!("{key}={value}")).collect(),
        versions: versions.len() as u32,
        latest,
        aliases: aliases.collect(),
        registry: "mlflow".to_owned(),
        conflict: String::new(),
    };
    Ok(Some(RegisteredModel { asset, versions }))
}

/// The number of the version that a number, a stage or an alias names. Blocks.
pub(crate) fn number(node: &NodeHandle, model: Model, which: &str) -> Option<u64> {
    versions::location(node, model, which).ok().map(|(number, _)| number)
}
