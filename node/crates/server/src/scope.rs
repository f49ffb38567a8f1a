//! The project in which the names of a request are meant. The rule for names is in `proto::scope`.

use api::error::{ErrorBody, ErrorCode};
use proto::scope::ScopeError;

use crate::auth::rights;
use crate::error::ApiError;

/// The caller's own project: that of its job or its token, or else the one that its client has found. Empty if it has
/// none. The names in a submission are meant in the project of that submission instead.
#[must_use]
pub fn own_project() -> String {
    rights::current().map(|rights| rights.names.project.clone()).unwrap_or_default()
}

impl From<ScopeError> for ApiError {
    fn from(error: ScopeError) -> Self {
        let code =
            if matches!(error, ScopeError::NoProject { .. }) { ErrorCode::BadInput } else { ErrorCode::NotFound };
        Self(ErrorBody::new(code, error.to_string(), error.hint()))
    }
}
