//! Types for the web page: login, saved views, webhooks, and tools such as TensorBoard.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a person may do in the web UI.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Read everything except settings and secrets
    #[default]
    Read,
    /// Also submit jobs and change one's own jobs
    Submit,
    /// Everything that the owner of the node may do
    #[value(skip)]
    Owner,
}

/// `POST /page/links`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LinkRequest {
    /// Name of the person. Empty: the calling user.
    pub user: String,
    /// The permissions of an invited person, who uses the TLS port. `null`: the link is for the caller.
    pub invite: Option<Role>,
    /// Whether to create a token for programs instead of a link for a browser.
    pub token: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PageLink {
    /// A link that works once. With `token`, the address of the node.
    pub url: String,
    /// The value for `Authorization: Bearer`, if it was requested.
    pub token: Option<String>,
    pub expires_unix_ms: u64,
    /// SHA-256 fingerprint of the certificate of the TLS port.
    pub fingerprint: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginRequest {
    /// The text after `#code=` in a link.
    #[serde(default)]
    pub code: String,
    /// A token from `fnode token create`, instead of a code.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token: String,
}

/// The response also sets a cookie, which is enough for reading.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LoginResponse {
    /// The value of the header `fnode-session-key`, which everything except reading needs. Browsers send cookies to all
    /// ports of a host, so other programs there can see the cookie.
    pub key: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct SessionInfo {
    pub user: String,
    pub role: Role,
    /// Whether the session has the permissions of a cluster admin.
    #[serde(default)]
    pub is_admin: bool,
    /// Name of the answering node.
    pub node: String,
    /// Name of the cluster.
    pub cluster: String,
    /// Address at which other machines reach the web UI of this node. Absent if it is not open to the lab.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lab_url: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct EndSessionsQuery {
    /// The person whose sessions end.
    pub user: String,
    /// Whether the sessions of everybody end. Either this or `user` is required.
    pub all: bool,
}

/// A table of jobs with its filter, order and columns, which all nodes store under a name.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedView {
    /// The address of the view in the web UI, after `#`. It starts with `/`.
    pub route: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SavedViews {
    pub views: std::collections::BTreeMap<String, SavedView>,
}

/// A URL that receives a POST request when a job starts or ends. An array counts as one job.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Webhook {
    pub url: String,
    pub format: WebhookFormat,
    /// At least one event.
    pub events: Vec<WebhookEvent>,
    /// Only jobs of this project. Empty: all.
    pub project: String,
    /// Only jobs of this user. Empty: all.
    pub user: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum WebhookFormat {
    #[default]
    Json,
    Slack,
    Teams,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum WebhookEvent {
    Started,
    Completed,
    Failed,
    Stopped,
    /// A risk of the stored files
    Storage,
    /// A message from a running job, as from wandb.alert. Webhooks for failed jobs get it too
    Alert,
}

/// A message from a job for the webhooks.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct JobAlert {
    pub title: String,
    pub text: String,
    /// For example `INFO`, `WARN` or `ERROR`.
    pub level: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Webhooks {
    pub webhooks: std::collections::BTreeMap<String, Webhook>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TensorBoardRequest {
    /// Ids of 1 to 100 jobs.
    pub jobs: Vec<String>,
}

/// How to reach the web server that a job runs.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ToolLink {
    /// A secret host name below `localhost`, to be used with the port of the API. `null` if the job does not accept
    /// connections yet.
    pub host: Option<String>,
    /// Replaces `host` for a browser on the TLS port: a link into the tool that works once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}
