//! Answers the requests about collections that users edit directly, such as saved views and webhooks.

use std::collections::BTreeMap;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use axum::Json;
use daemon::NodeHandle;
use proto::Collection;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{ApiError, ApiResult};

const NAME_MAX: usize = 100;
const VALUE_MAX: usize = 16 << 10;

pub(crate) struct UserCollection<T> {
    /// Its name is also what one value is called, for example `view`.
    stored: Collection<T>,
    count_max: usize,
}

impl<T: Serialize + DeserializeOwned> UserCollection<T> {
    pub(crate) const fn new(noun: &'static str, count_max: usize) -> Self {
        Self { stored: Collection::json(noun), count_max }
    }

    pub(crate) fn list(&self, node: &NodeHandle) -> Result<BTreeMap<String, T>, ApiError> {
        Ok(self.stored.by_id(node)?)
    }

    pub(crate) fn get(&self, node: &NodeHandle, name: &str) -> Result<T, ApiError> {
        let message = format!("there is no {} {name:?}", self.stored.name());
        self.stored.get(node, name)?.ok_or_else(|| ErrorBody::not_found(message, "see the list").into())
    }

    pub(crate) fn check_new(&self, node: &NodeHandle, name: &str) -> Result<(), ApiError> {
        let (message, hint) =
            (format!("{} {name} already exists", self.stored.name()), "choose another name, or remove it first");
        self.stored.get(node, name)?.map_or(Ok(()), |_| Err(ErrorBody::new(ErrorCode::Conflict, message, hint).into()))
    }

    pub(crate) async fn put(&self, node: &NodeHandle, name: &str, value: &T) -> ApiResult<Done> {
        let (noun, text) = (self.stored.name(), serde_json::to_string(value).unwrap_or_default());
        if name.trim().is_empty() || name.len() > NAME_MAX || name.contains(char::is_control) {
            let message = format!("the name of a {noun} must be printable and have 1 to {NAME_MAX} bytes");
            return Err(ErrorBody::bad_input(message, "choose another name").into());
        }
        if text.len() > VALUE_MAX {
            return Err(ErrorBody::bad_input(format!("the {noun} is larger than 16 KiB"), "make it smaller").into());
        }
        check_room(self.stored.names(node)?.iter().filter(|other| *other != name).count(), self.count_max, noun)?;
        node.write(self.stored.put(name, value)).await?;
        Ok(Json(Done { action: "set".to_owned(), done: format!("{noun} {name} is saved"), ..Done::default() }))
    }

    pub(crate) async fn remove(&self, node: &NodeHandle, name: &str) -> ApiResult<Done> {
        self.get(node, name)?;
        node.write(self.stored.delete(name)).await?;
        Ok(Json(Done {
            action: "remove".to_owned(),
            done: format!("{} {name} was removed", self.stored.name()),
            ..Done::default()
        }))
    }
}

/// Fails if a collection with `count` values has no room for another one.
pub fn check_room(count: usize, max: usize, noun: &str) -> Result<(), ApiError> {
    let message = format!("the cluster already has {max} {noun}s");
    if count < max { Ok(()) } else { Err(ErrorBody::new(ErrorCode::Conflict, message, "remove one first").into()) }
}
