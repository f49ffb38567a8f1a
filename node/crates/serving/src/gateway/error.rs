//! The responses that the gateway makes itself. Errors have the form of the Open Inference Protocol.

use axum::body::Body;
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GatewayError {
    UnknownPath,
    UnknownService,
    UnknownRevision,
    UnknownOpenAiPath,
    UnknownModel,
    AmbiguousModel,
    NoModel,
    InvalidKey,
    KeyWithoutTls,
    LargeBody,
    NoToken,
    ForeignSite,
    ClosedProject,
    BrokenBody,
    SlowBody,
    Full,
    TooManyWaiting,
    TooManyUploads,
    Stopped,
    DiskFull,
    NoReplica,
    WaitedTooLong,
    Lost,
    Timeout,
}

const DISK_FULL: &str = "the disk of this node is full, so it cannot check tokens or find new services and replicas; \
                         call another node, or free some space";

impl GatewayError {
    fn describe(self) -> (StatusCode, &'static str) {
        use StatusCode as S;
        match self {
            Self::UnknownPath => (S::NOT_FOUND, "this path does not exist; services are at /services/NAME/"),
            Self::UnknownService => (S::NOT_FOUND, "there is no such service; see fnode service list"),
            Self::UnknownRevision => {
                (S::NOT_FOUND, "the revision in the header fnode-revision has no traffic; see fnode service show")
            }
            Self::UnknownOpenAiPath => (
                S::NOT_FOUND,
                "this request names no service; give a name from GET /v1/models as the field model, \
                 or use the address /services/NAME/v1",
            ),
            Self::UnknownModel => {
                (S::NOT_FOUND, "this model does not exist, or you may not use it; /v1/models lists your models")
            }
            Self::AmbiguousModel => {
                (S::BAD_REQUEST, "several services have this model; give the name of one from /v1/models")
            }
            Self::NoModel => {
                (S::BAD_REQUEST, "the body must be a JSON object whose field model is a name from /v1/models")
            }
            Self::InvalidKey => (
                S::UNAUTHORIZED,
                "the API key is missing, unknown, expired or revoked; get one with: fnode token create",
            ),
            Self::KeyWithoutTls => (
                S::FORBIDDEN,
                "a personal token from another machine needs TLS; \
                 set gateway_tls = true on this node and use https://, or use the token of a public service",
            ),
            Self::LargeBody => {
                (S::PAYLOAD_TOO_LARGE, "the body has more than 32 MiB; send it to /services/NAME/v1/ instead")
            }
            Self::NoToken => (
                S::UNAUTHORIZED,
                "only the users of this node may call without a token; \
                 make the service public, and send its token as Authorization: Bearer TOKEN",
            ),
            Self::ForeignSite => (
                S::FORBIDDEN,
                "the Host or Origin header does not belong to this node; \
                 use 127.0.0.1, or make the service public and send its token",
            ),
            Self::ClosedProject => {
                (S::FORBIDDEN, "the service belongs to a closed project; ask an admin of the project to add you")
            }
            Self::BrokenBody => (S::BAD_REQUEST, "the body of the request is incomplete; send it again"),
            Self::SlowBody => (S::REQUEST_TIMEOUT, "the body of the request did not arrive in time; send it again"),
            Self::Full => (S::TOO_MANY_REQUESTS, "all replicas are full; try again later, or add replicas"),
            Self::TooManyWaiting => (S::TOO_MANY_REQUESTS, "too many requests wait for a replica; try again later"),
            Self::TooManyUploads => (S::TOO_MANY_REQUESTS, "too many uploads are unfinished; try again later"),
            Self::Stopped => (S::SERVICE_UNAVAILABLE, "the service is stopped; use: fnode service start NAME"),
            Self::DiskFull => (S::SERVICE_UNAVAILABLE, DISK_FULL),
            Self::NoReplica => (S::SERVICE_UNAVAILABLE, "the service has no ready replica; see fnode service show"),
            Self::WaitedTooLong => (
                S::SERVICE_UNAVAILABLE,
                "the service has no ready replica yet; see fnode service show, or raise its --request-timeout",
            ),
            Self::Lost => (
                S::BAD_GATEWAY,
                "the replica was lost, and may have executed the request; send it again if that is safe",
            ),
            Self::Timeout => (
                S::GATEWAY_TIMEOUT,
                "the replica did not respond in time; see fnode service logs, or raise --request-timeout",
            ),
        }
    }

    pub(super) fn response(self) -> Response<Body> {
        let (status, message) = self.describe();
        let mut response = json_response(&json!({ "error": message }));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        match self {
            Self::Full | Self::TooManyWaiting | Self::TooManyUploads => {
                headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
            }
            Self::NoReplica | Self::WaitedTooLong => drop(headers.insert(RETRY_AFTER, HeaderValue::from_static("5"))),
            Self::NoToken | Self::InvalidKey => {
                headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
                headers.insert(CONNECTION, HeaderValue::from_static("close"));
            }
            _ => {}
        }
        response
    }
}

pub(super) fn json_response(value: &Value) -> Response<Body> {
    let mut response = Response::new(Body::from(value.to_string()));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
