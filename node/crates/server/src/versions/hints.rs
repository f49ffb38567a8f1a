//! Says what a user may have meant by a reference that leads nowhere.

use api::error::ErrorCode;
use daemon::NodeHandle;
use proto::version::{AssetKind, Reference};

use super::names::{self, Purpose};
use crate::auth::blocking::blocking;
use crate::error::ApiError;

/// Adds to the hint of an error about the reference `text`.
pub(super) async fn with_hint(
    node: &NodeHandle,
    kind: AssetKind,
    own: &str,
    text: &str,
    mut error: ApiError,
) -> ApiError {
    let is_unknown = error.0.code == ErrorCode::NotFound && error.0.message.starts_with("there is no");
    let hint = if is_unknown { for_unknown(node, kind, own, text).await } else { for_invalid(kind, text) };
    if let Some(hint) = hint {
        error.0.hint = if error.0.hint.is_empty() { hint } else { format!("{}; {hint}", error.0.hint) };
    }
    error
}

async fn for_unknown(node: &NodeHandle, kind: AssetKind, own: &str, text: &str) -> Option<String> {
    let other = AssetKind::ALL.into_iter().find(|other| *other != kind)?;
    let name = Reference::parse(kind, text).ok()?.name;
    let (node, own, wanted) = (node.clone(), own.to_owned(), name.clone());
    match blocking(move || names::find(&node, other, &own, &wanted, Purpose::Read)).await {
        Ok(_) => Some(format!("{name} is a {other}")),
        Err(_) => name.contains('/').then(|| for_path(kind)),
    }
}

fn for_invalid(kind: AssetKind, text: &str) -> Option<String> {
    let with_at = text.replacen(':', "@", 1);
    match (Reference::parse(kind, text), Reference::parse(kind, &with_at)) {
        (Ok(_), _) => None,
        (Err(_), Ok(_)) => Some(format!("write {with_at}")),
        (Err(_), Err(_)) => text.contains('/').then(|| for_path(kind)),
    }
}

fn for_path(kind: AssetKind) -> String {
    format!("add files first with: fnode {kind} add NAME PATH")
}
