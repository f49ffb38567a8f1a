//! Handlers for the settings of the whole queue: the default and the maximum timeout, and the memory of the fair share.

use std::sync::Arc;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use api::levers::{QueuePolicy, QueuePolicyChange};
use api::options::values::seconds_text;
use api::submit::TIMEOUT_MAX_S;
use axum::Json;
use axum::http::Method;
use daemon::NodeHandle;
use proto::people::{Key, QueueSettings};

use super::{Edit, set};
use crate::auth::rights::{Rights, note_lever};
use crate::error::{ApiResult, ValidJson};
use crate::route::{Right, Route};

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(Method::GET, "/queue-policy", Right::Reader, "Get the default and the maximum timeout, and the half-life of the fair share", show).gives::<QueuePolicy>(),
        Route::new(Method::PATCH, "/queue-policy", Right::Admin, "Change the default or the maximum timeout, or the half-life of the fair share", change).takes::<QueuePolicyChange>().gives::<Done>(),
    ]
}

fn shown(settings: &QueueSettings) -> QueuePolicy {
    QueuePolicy {
        default_timeout_s: settings.implied_timeout_s().unwrap_or(0),
        max_timeout_s: settings.max_timeout_s.unwrap_or(0),
        half_life_s: settings.half_life().as_secs(),
    }
}

async fn show(rights: Arc<Rights>) -> ApiResult<QueuePolicy> {
    Ok(Json(shown(&rights.policy.queue)))
}

async fn change(
    node: NodeHandle,
    rights: Arc<Rights>,
    ValidJson(change): ValidJson<QueuePolicyChange>,
) -> ApiResult<Done> {
    match [change.default_timeout_s, change.max_timeout_s, change.half_life_s].into_iter().flatten().max() {
        None => {
            let hint = "set default_timeout_s, max_timeout_s or half_life_s";
            return Err(ErrorBody::bad_input("the request changes nothing", hint).into());
        }
        Some(seconds) if seconds > TIMEOUT_MAX_S => {
            return Err(ErrorBody::bad_input(format!("{seconds} s are too long"), "give at most 365d").into());
        }
        Some(_) => {}
    }
    let edit = Edit::as_admin(&node, &rights).await?;
    let mut settings = edit.rights.policy.queue;
    settings.default_timeout_s = change.default_timeout_s.or(settings.default_timeout_s).filter(|&seconds| seconds > 0);
    settings.max_timeout_s = change.max_timeout_s.or(settings.max_timeout_s).filter(|&seconds| seconds > 0);
    settings.half_life_s = change.half_life_s.or(settings.half_life_s);
    if let Some((default_s, max_s)) =
        settings.default_timeout_s.zip(settings.max_timeout_s).filter(|(default_s, max_s)| default_s > max_s)
    {
        let [default, max] = [default_s, max_s].map(|seconds| seconds_text(&seconds));
        let message = format!("the default timeout of {default} would be longer than the maximum of {max}");
        return Err(
            ErrorBody::new(ErrorCode::Conflict, message, "give both --default-timeout and --max-timeout").into()
        );
    }
    let QueuePolicy { default_timeout_s, max_timeout_s, half_life_s } = shown(&settings);
    let [default, max, half_life] =
        [default_timeout_s, max_timeout_s, half_life_s].map(|seconds| seconds_text(&seconds));
    let text =
        format!("new jobs have the default timeout {default} and the maximum {max}; the half-life is {half_life}");
    let done = edit.finish(vec![set(Key::QueueSettings, &settings)], "set", text).await?;
    note_lever(&done.done);
    Ok(done)
}
