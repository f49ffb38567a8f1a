//! Requests and responses about container images. `proto::image` has the rules.

use proto::image::Reference;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::ErrorBody;

/// # Errors
/// The text cannot name an image.
pub fn parse_name(text: &str) -> Result<Reference, ErrorBody> {
    let hint = "write [REGISTRY/]NAME[:TAG], such as python:3.12";
    Reference::parse(text).map_err(|error| ErrorBody::bad_input(error.to_string(), hint))
}

/// `POST /images`: stores an image in the cluster. Repeat the request until the response has the image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AddImageRequest {
    /// Name and tag, such as `python:3.12`. The engine of this node pulls an image that it does not have.
    pub name: String,
    /// Content id of a blob on this node that was written by `docker save`. Empty: the image comes from the engine.
    pub archive: String,
    /// The project to which the name belongs. Empty: the caller's. `default/NAME` names the shelf of the whole lab.
    pub project: String,
    /// Whether to do only what a submission would do: an image that the cluster has already may be used.
    pub for_job: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AddImageResponse {
    /// Whether the work has ended. If not, repeat the request.
    pub done: bool,
    /// Number of bytes that have been stored or copied so far.
    pub bytes_done: u64,
    /// With `for_job`, it is absent at the end if the node of the job must pull the image.
    pub image: Option<ImageInfo>,
    /// Name of the node that has a second copy. Empty: none yet.
    pub copied_to: String,
}

/// `GET /images`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Images {
    /// Sorted by name, the newest version first.
    pub images: Vec<ImageInfo>,
    /// Names of the nodes that have a container engine.
    pub nodes_with_engine: Vec<String>,
    /// The engine of the responding node, or why it has none, for people.
    pub engine: String,
}

/// One version of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageInfo {
    pub name: String,
    /// Other projects write `PROJECT/NAME`. All projects find those of `default` by their names.
    #[serde(default)]
    pub project: String,
    /// Hash of the content. `NAME@ID` names this version.
    pub id: String,
    /// Whether the name alone means this version in its project.
    pub is_current: bool,
    /// Such as `amd64`.
    pub architecture: String,
    pub layers: u32,
    pub bytes: u64,
    pub user: String,
    pub added_unix_ms: u64,
}

/// `DELETE /images/{name}`. The name is percent-encoded. `NAME` removes all versions, `NAME@ID` one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RemoveImageQuery {
    /// Whether to keep the current version.
    pub old: bool,
}
