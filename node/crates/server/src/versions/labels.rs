//! References in the stored requests of schedules, services and workspaces. A name can move to another project, and a
//! partition can give a number to other files. So a reference is stored with the key of its series and the hash of its
//! version, and shown with the name and the label that these have now.

use api::error::ErrorCode;
use api::service::RevisionRequest;
use api::submit::SubmitRequest;
use daemon::NodeHandle;
use proto::version::series::lasting_name;
use proto::version::{AssetKind, Reference, Selector};

use super::names::{self, NamedAsset, Purpose};
use crate::error::ApiError;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LabelForm {
    /// For a request as its user has written it.
    Stored,
    /// For a stored request that is used again. Up to 0.6.0, a bare name meant the same in all projects.
    Loaded,
    /// For a stored request that its user sees.
    Shown,
}

impl LabelForm {
    /// The names are meant in `project`. Blocks.
    pub(crate) fn apply(self, node: &NodeHandle, project: &str, job: &mut SubmitRequest) -> Result<(), ApiError> {
        job.inputs.iter_mut().try_for_each(|input| self.rewrite(node, input.kind.into(), project, &mut input.reference))
    }

    /// Blocks.
    pub fn apply_to_revision(
        self,
        node: &NodeHandle,
        project: &str,
        request: &mut RevisionRequest,
    ) -> Result<(), ApiError> {
        request.models.iter_mut().try_for_each(|model| self.rewrite(node, AssetKind::Model, project, model))?;
        request.job.iter_mut().try_for_each(|job| self.apply(node, project, job))
    }

    /// Blocks.
    pub fn rewrite(self, node: &NodeHandle, kind: AssetKind, project: &str, text: &mut String) -> Result<(), ApiError> {
        // The addresses of the Hub and of MLflow have other forms.
        let Ok(reference) = Reference::parse(kind, text) else { return Ok(()) };
        let rewritten = match self {
            Self::Stored => stored(node, kind, project, &reference)?,
            Self::Loaded | Self::Shown => self.of_stored(node, kind, project, &reference)?,
        };
        match rewritten {
            Some((name, _)) if reference.is_name => *text = name,
            Some((name, label)) => *text = format!("{name}@{}", label.unwrap_or(reference.selector.to_string())),
            None => {}
        }
        Ok(())
    }

    fn of_stored(
        self,
        node: &NodeHandle,
        kind: AssetKind,
        project: &str,
        Reference { name, selector, .. }: &Reference,
    ) -> Result<Option<(String, Option<String>)>, ApiError> {
        let Some(key) = name.strip_prefix('/').or((!name.contains('/')).then_some(name)) else { return Ok(None) };
        let Some((series, history)) = names::with_key(node, kind, key)? else { return Ok(None) };
        if self == Self::Loaded {
            return Ok(Some((lasting_name(key), None)));
        }
        // Aliases are meant to move.
        let version = history.resolve(selector).ok().filter(|_| matches!(selector, Selector::Label(_)));
        Ok(Some((names::shortest(node, kind, &series, project)?, version.map(|version| version.label.clone()))))
    }
}

/// The lasting name, and the lasting label if the reference has a label.
fn stored(
    node: &NodeHandle,
    kind: AssetKind,
    project: &str,
    Reference { name, selector, .. }: &Reference,
) -> Result<Option<(String, Option<String>)>, ApiError> {
    match names::find(node, kind, project, name, Purpose::Read) {
        Ok(NamedAsset::Series(found)) => Ok(Some((lasting_name(&found.0.key), found.1.lasting_label(selector)))),
        Ok(NamedAsset::Registered(full)) => Ok(Some((full.to_string(), None))),
        // The submission decides about these.
        Err(ApiError(error)) if matches!(error.code, ErrorCode::NotFound | ErrorCode::Forbidden) => Ok(None),
        Err(error) => Err(error),
    }
}
