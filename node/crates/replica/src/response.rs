//! Responses and errors. Every error of a replica has the body `{"error": text}`, which all its protocols share.

use std::io;

use api::replica::RETRY_HEADER;
use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use serde::Serialize;

pub(crate) type UploadRequest = hyper::Request<crate::upload::Upload>;
pub(crate) type ReplicaResponse = hyper::Response<UnsyncBoxBody<Bytes, io::Error>>;

pub(crate) const JSON: &str = "application/json";

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HttpError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

impl HttpError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    /// The request was not executed, because the replica has too much work.
    pub(crate) fn full(message: impl Into<String>) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, message)
    }

    /// The request was not executed, because the replica cannot serve now.
    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    pub(crate) fn into_response(self) -> ReplicaResponse {
        let mut response = json(self.status, &serde_json::json!({ "error": api::text::brief(&self.message) }));
        if matches!(self.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
            response.headers_mut().insert(RETRY_HEADER, HeaderValue::from(1));
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(1));
        }
        response
    }
}

pub(crate) fn whole(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> ReplicaResponse {
    let mut response = ReplicaResponse::new(Full::new(body.into()).map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> ReplicaResponse {
    whole(status, JSON, serde_json::to_vec(value).unwrap_or_default())
}

pub(crate) fn ok(value: &impl Serialize) -> ReplicaResponse {
    json(StatusCode::OK, value)
}

/// The value of a header. Empty if it is absent or not text.
pub(crate) fn header<'a>(headers: &'a hyper::HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
