//! Collections of small JSON values that all nodes store by name, such as saved views and webhooks.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use api::Done;
use api::error::{ErrorBody, ErrorCode};
use axum::Json;
use daemon::NodeHandle;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{ApiError, ApiResult};

const NAME_MAX: usize = 100;
const VALUE_MAX: usize = 16 << 10;

pub(crate) struct Collection<T> {
    /// What one value is called, for example `view`. This is also the name of the collection in the log.
    noun: &'static str,
    count_max: usize,
    value: PhantomData<T>,
}

impl<T: Serialize + DeserializeOwned> Collection<T> {
    pub(crate) const fn new(noun: &'static str, count_max: usize) -> Self {
        Self { noun, count_max, value: PhantomData }
    }

    /// Leaves out values that a newer version has written in another format.
    pub(crate) fn list(&self, node: &NodeHandle) -> Result<BTreeMap<String, T>, ApiError> {
        let documents = node.documents(self.noun)?.into_iter();
        Ok(documents.filter_map(|(name, text)| Some((name, serde_json::from_str(&text).ok()?))).collect())
    }

    pub(crate) fn get(&self, node: &NodeHandle, name: &str) -> Result<T, ApiError> {
        let message = format!("there is no {} {name:?}", self.noun);
        self.list(node)?.remove(name).ok_or_else(|| ErrorBody::not_found(message, "see the list").into())
    }

    pub(crate) async fn put(&self, node: &NodeHandle, name: &str, value: &T) -> ApiResult<Done> {
        let (noun, text) = (self.noun, serde_json::to_string(value).unwrap_or_default());
        if name.trim().is_empty() || name.len() > NAME_MAX || name.contains(char::is_control) {
            let message = format!("the name of a {noun} must be printable and have 1 to {NAME_MAX} bytes");
            return Err(ErrorBody::bad_input(message, "choose another name").into());
        }
        if text.len() > VALUE_MAX {
            return Err(ErrorBody::bad_input(format!("the {noun} is larger than 16 KiB"), "make it smaller").into());
        }
        if node.documents(noun)?.iter().filter(|(other, _)| other != name).count() >= self.count_max {
            let message = format!("the cluster already has {} {noun}s", self.count_max);
            return Err(ErrorBody::new(ErrorCode::Conflict, message, "remove one first").into());
        }
        node.write_document(noun, name, Some(text)).await?;
        Ok(Json(Done { action: "set".to_owned(), done: format!("{noun} {name} is saved"), ..Done::default() }))
    }

    pub(crate) async fn remove(&self, node: &NodeHandle, name: &str) -> ApiResult<Done> {
        self.get(node, name)?;
        node.write_document(self.noun, name, None).await?;
        Ok(Json(Done {
            action: "remove".to_owned(),
            done: format!("{} {name} was removed", self.noun),
            ..Done::default()
        }))
    }
}
