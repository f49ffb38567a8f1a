//! Gives the models in the registry of MLflow their place among the other models. Such a model goes by its own name,
//! unless another model of its project has that name or it is not valid. It is then called `models:/NAME`.

use api::error::{ErrorBody, ErrorCode};
use api::version::{AssetInfo, VersionInfo};
use daemon::NodeHandle;
use proto::scope::FullName;
use proto::version::series::{self, bare_name};
use proto::version::{AssetKind, Reference, Selector, check_name};

use super::names::{self, NamedAsset, Purpose};
use crate::auth::blocking::blocking;
use crate::error::ApiError;
use crate::mlflow::catalog::{self, LABEL_PREFIX, RegisteredModel};
use crate::mlflow::registry;

const SCHEME: &str = "models:/";

/// The registered version that a reference names.
pub(super) struct RegisteredVersion {
    /// It has the name under which it is listed.
    pub(super) model: RegisteredModel,
    pub(super) version: VersionInfo,
    /// `models:/PROJECT/NAME/NUMBER`.
    pub(super) address: String,
}

/// The name of the input of a job for a model of MLflow, whose names may have any characters.
pub(super) fn input_name(name: &str) -> String {
    let name: String = name.chars().map(|c| if c.is_alphanumeric() || c == '_' { c } else { '-' }).collect();
    if check_name(&name).is_ok() { name } else { "model".to_owned() }
}

/// Blocks.
fn listed_name(node: &NodeHandle, AssetInfo { project, name, .. }: &AssetInfo) -> Result<String, ApiError> {
    let kind = AssetKind::Model;
    let is_free = check_name(name).is_ok()
        && names::in_project(node, kind, &series::named(node, kind, name)?, project)?.is_none();
    Ok(if is_free { name.clone() } else { format!("{SCHEME}{name}") })
}

/// The models that the caller can read. Blocks.
pub(super) fn list(node: &NodeHandle) -> Result<Vec<AssetInfo>, ApiError> {
    let listed = |it: RegisteredModel| Ok(AssetInfo { name: listed_name(node, &it.asset)?, ..it.asset });
    catalog::models(node, registry::all(node)?, true)?.into_iter().map(listed).collect()
}

/// The model that a series with this name would hide, whoever can read it.
pub(super) async fn with_name(
    node: &NodeHandle,
    kind: AssetKind,
    full: &FullName,
) -> Result<Option<RegisteredModel>, ApiError> {
    if kind != AssetKind::Model {
        return Ok(None);
    }
    let (node, full) = (node.clone(), full.clone());
    blocking(move || {
        let model = registry::by_project(&node, "", &full.name)?.remove(&full.project);
        Ok::<_, ApiError>(catalog::models(&node, Vec::from_iter(model), false)?.pop())
    })
    .await
}

/// `None` if the reference does not name a registered model that a caller in the project `own` can read.
pub(super) async fn find(
    node: &NodeHandle,
    kind: AssetKind,
    own: &str,
    text: &str,
) -> Result<Option<RegisteredVersion>, ApiError> {
    if kind != AssetKind::Model {
        return Ok(None);
    }
    let (node, own, text) = (node.clone(), own.to_owned(), text.to_owned());
    blocking(move || resolve(&node, &own, &text)).await
}

/// Blocks.
fn resolve(node: &NodeHandle, own: &str, text: &str) -> Result<Option<RegisteredVersion>, ApiError> {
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
    let name = match (address, labelled) {
        (Some(_), _) => name,
        (None, Some(_)) => name_of_input(node, name.trim_start_matches('/'))?,
        (None, None) => match names::find(node, AssetKind::Model, own, &name, Purpose::Read) {
            Ok(NamedAsset::Registered(full)) => full.to_string(),
            Ok(NamedAsset::Series(_)) => return Ok(None),
            Err(ApiError(error)) if error.code == ErrorCode::NotFound => return Ok(None),
            Err(error) => return Err(error),
        },
    };
    // The search for the files explains a name that leads nowhere.
    let Ok(stored) = registry::find(node, own, &name) else { return Ok(None) };
    let number = catalog::number(node, stored.clone(), labelled.unwrap_or(&which));
    let Some(mut model) = catalog::models(node, vec![stored], true)?.pop() else { return Ok(None) };
    let listed = listed_name(node, &model.asset)?;
    let Some(version) = model.versions.iter().find(|version| Some(version.number) == number).cloned() else {
        let message = format!("cannot find {text}: the model has no such version or alias");
        return Err(ErrorBody::not_found(message, format!("see fnode model show {listed:?}")).into());
    };
    model.asset.name = listed;
    let address = format!("{SCHEME}{name}/{}", version.number);
    Ok(Some(RegisteredVersion { model, version, address }))
}

/// The reverse of [`input_name`], for a name that may have a project. Blocks.
fn name_of_input(node: &NodeHandle, text: &str) -> Result<String, ApiError> {
    let bare = bare_name(text);
    let all: Vec<String> = registry::all(node)?.into_iter().map(|model| model.name).collect();
    let meant = all.iter().find(|name| *name == bare).or_else(|| all.iter().find(|name| input_name(name) == bare));
    Ok(format!("{}{}", &text[..text.len() - bare.len()], meant.map_or(bare, String::as_str)))
}
