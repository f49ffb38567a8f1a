//! Gives the models in the registry of MLflow their place among the other models. Such a model goes by its own name,
//! unless another model has that name or it is not valid. It is then called `models:/NAME`.

use api::error::ErrorBody;
use api::version::{AssetInfo, VersionInfo};
use daemon::NodeHandle;
use proto::version::{AssetKind, Reference, Selector, check_name};

use crate::auth::blocking::blocking;
use crate::error::ApiError;
use crate::mlflow::catalog::{self, LABEL_PREFIX, RegisteredModel};

const SCHEME: &str = "models:/";

/// The registered version that a reference names.
pub(super) struct RegisteredVersion {
    /// It has the name under which it is listed.
    pub(super) model: RegisteredModel,
    pub(super) version: VersionInfo,
    /// `models:/NAME/NUMBER`.
    pub(super) address: String,
}

/// The name of the input of a job for a model of MLflow, whose names may have any characters.
pub(super) fn input_name(name: &str) -> String {
    let name: String = name.chars().map(|c| if c.is_alphanumeric() || c == '_' { c } else { '-' }).collect();
    if check_name(&name).is_ok() { name } else { "model".to_owned() }
}

/// Blocks.
fn is_taken(node: &NodeHandle, name: &str) -> Result<bool, ApiError> {
    Ok(!node.versions().history(AssetKind::Model, name)?.versions().is_empty())
}

/// Blocks.
fn listed_name(node: &NodeHandle, name: &str) -> Result<String, ApiError> {
    Ok(if check_name(name).is_ok() && !is_taken(node, name)? { name.to_owned() } else { format!("{SCHEME}{name}") })
}

/// The models that the caller can read. Blocks.
pub(super) fn list(node: &NodeHandle) -> Result<Vec<AssetInfo>, ApiError> {
    let listed = |it: RegisteredModel| Ok(AssetInfo { name: listed_name(node, &it.asset.name)?, ..it.asset });
    catalog::models(node, |_| true, true)?.into_iter().map(listed).collect()
}

/// The model with this name in the registry, whoever can read it.
pub(super) async fn with_name(
    node: &NodeHandle,
    kind: AssetKind,
    name: &str,
) -> Result<Option<RegisteredModel>, ApiError> {
    if kind != AssetKind::Model {
        return Ok(None);
    }
    let (node, name) = (node.clone(), name.to_owned());
    Ok(blocking(move || catalog::models(&node, |other| other == name, false)).await?.pop())
}

/// `None` if the reference does not name a registered model that the caller can read.
pub(super) async fn find(
    node: &NodeHandle,
    kind: AssetKind,
    text: &str,
) -> Result<Option<RegisteredVersion>, ApiError> {
    if kind != AssetKind::Model {
        return Ok(None);
    }
    let (node, text) = (node.clone(), text.to_owned());
    blocking(move || resolve(&node, &text)).await
}

/// Blocks.
fn resolve(node: &NodeHandle, text: &str) -> Result<Option<RegisteredVersion>, ApiError> {
    let address = text.strip_prefix(SCHEME);
    let (name, which) = match (address, Reference::parse(AssetKind::Model, text)) {
        (Some(rest), _) => {
            let (name, which) = rest.rsplit_once(['/', '@']).unwrap_or((rest, "latest"));
            (name.to_owned(), which.to_owned())
        }
        (None, Ok(Reference { name, selector: Selector::Label(label), .. })) => (name, label[1..].to_owned()),
        (None, Ok(Reference { name, selector, .. })) => (name, selector.to_string()),
        (None, Err(_)) => return Ok(None),
    };
    // The lineage of a job has such a label, with the name of its input.
    let labelled = which.strip_prefix(LABEL_PREFIX).filter(|number| number.parse::<u64>().is_ok());
    if address.is_none() && labelled.is_none() && is_taken(node, &name)? {
        return Ok(None);
    }
    let is_meant = |other: &str| other == name || (labelled.is_some() && input_name(other) == name);
    let mut models = catalog::models(node, is_meant, true)?;
    if models.len() > 1 {
        models.retain(|model| model.asset.name == name);
    }
    let Some(mut model) = models.pop() else { return Ok(None) };
    let number = catalog::number(node, &model.asset.name, labelled.unwrap_or(&which));
    let listed = listed_name(node, &model.asset.name)?;
    let Some(version) = model.versions.iter().find(|version| Some(version.number) == number).cloned() else {
        let message = format!("cannot find {text}: the model has no such version or alias");
        return Err(ErrorBody::not_found(message, format!("see fnode model show {listed:?}")).into());
    };
    let address = format!("{SCHEME}{}/{}", std::mem::replace(&mut model.asset.name, listed), version.number);
    Ok(Some(RegisteredVersion { model, version, address }))
}
