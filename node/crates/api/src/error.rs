//! The body of error responses: a code for programs, and a message with a hint for people.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Body of every error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErrorResponse {
    pub error: ErrorBody,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErrorBody {
    /// Reason for programs.
    pub code: ErrorCode,
    /// What failed and why, in one line.
    pub message: String,
    /// What to do next. Empty if the message already says it.
    #[serde(default)]
    pub hint: String,
}

/// Reasons that programs can act on. Only `timeout`, `unreachable`, `shutting_down` and `busy` are worth retrying
/// without a change to the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// The request is invalid.
    BadInput,
    /// The token is missing or wrong.
    Unauthorized,
    /// The request comes from another user of the machine, or its `Host` or `Origin` header does not belong to this
    /// node.
    Forbidden,
    /// The requested object does not exist.
    NotFound,
    /// The path exists, but does not support this method.
    MethodNotAllowed,
    /// Several ids or names match.
    Ambiguous,
    /// The object is in a state that does not allow the operation.
    Conflict,
    /// The request body is larger than the route allows.
    TooLarge,
    /// Too many requests at the same time.
    Busy,
    /// No reachable node has the requested data.
    Unreachable,
    /// The node is shutting down.
    ShuttingDown,
    /// The disk is full.
    DiskFull,
    /// No answer in time. The operation may or may not have been done.
    Timeout,
    /// A bug, or a failure of this machine.
    Internal,
    /// A reason that this version of the software does not know.
    #[serde(other)]
    Unknown,
}

impl ErrorCode {
    /// The HTTP status code of this reason.
    #[must_use]
    pub fn status(self) -> u16 {
        match self {
            Self::BadInput => 400,
            Self::Unauthorized => 401,
            Self::Forbidden => 403,
            Self::NotFound => 404,
            Self::MethodNotAllowed => 405,
            Self::Ambiguous | Self::Conflict => 409,
            Self::TooLarge => 413,
            Self::Busy => 429,
            Self::Internal | Self::Unknown => 500,
            Self::ShuttingDown | Self::Unreachable => 503,
            Self::Timeout => 504,
            Self::DiskFull => 507,
        }
    }
}

impl ErrorBody {
    #[must_use]
    pub fn new(code: ErrorCode, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: hint.into() }
    }

    /// An error for an invalid request.
    #[must_use]
    pub fn bad_input(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(ErrorCode::BadInput, message, hint)
    }

    /// An error for an object that does not exist.
    #[must_use]
    pub fn not_found(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(ErrorCode::NotFound, message, hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_code_of_a_newer_version_is_read_as_unknown() {
        let body: ErrorBody = serde_json::from_str(r#"{"code":"quota","message":"m"}"#).unwrap();
        assert_eq!(body, ErrorBody::new(ErrorCode::Unknown, "m", ""));
    }
}
