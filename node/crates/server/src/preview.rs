//! What a change would do. A request with [`api::http::PREVIEW_HEADER`] runs the same handler as the change itself. That
//! names each [`effect`] while it decides, and calls [`end`] before it writes anything. So the two cannot differ.

use api::Preview;
use api::error::{ErrorBody, ErrorCode};
use axum::Json;
use axum::response::{IntoResponse as _, Response};

use crate::auth::rights::{self, Rights};
use crate::error::ApiError;

/// Number of the names in one sentence.
const NAMES_MAX: usize = 8;

/// Notes one consequence of this request, as a sentence for people.
pub fn effect(text: String) {
    if let Some(rights) = rights::current() {
        rights.noted().effects.push(text);
    }
}

/// The effects so far, each after a semicolon.
#[must_use]
pub(crate) fn effects_text() -> String {
    rights::current()
        .iter()
        .flat_map(|rights| rights.noted().effects.clone())
        .map(|effect| format!("; {effect}"))
        .collect()
}

#[must_use]
pub fn is_asked() -> bool {
    rights::current().is_some_and(|rights| rights.noted().is_preview)
}

/// Ends a request that wants only the preview. Its error never reaches the caller.
pub fn end() -> Result<(), ApiError> {
    let Some(rights) = rights::current().filter(|_| is_asked()) else { return Ok(()) };
    rights.noted().has_previewed = true;
    Err(ErrorBody::new(ErrorCode::Conflict, "this is only a preview", "send the request without its header").into())
}

/// The effects, if the handler has come to [`end`]. Otherwise its `refusal`.
pub(crate) fn response(rights: &Rights, refusal: Response) -> Response {
    let noted = rights.noted();
    if noted.has_previewed {
        Json(Preview { effects: noted.effects.iter().chain(&noted.names).cloned().collect() }).into_response()
    } else {
        refusal
    }
}

/// Such as `2 jobs`.
#[must_use]
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Notes an effect on several things, such as `2 jobs are stopped: a, b`. Nothing if there are none.
pub fn effect_on(names: &[String], noun: &str, [of_one, of_several]: [&str; 2]) {
    let (verb, more) = (if names.len() == 1 { of_one } else { of_several }, names.len().saturating_sub(NAMES_MAX));
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    if !names.is_empty() {
        effect(format!(
            "{} {verb}: {}{more}",
            counted(names.len(), noun),
            names[..names.len().min(NAMES_MAX)].join(", ")
        ));
    }
}
