//! Requests and responses about services.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::submit::SubmitRequest;

/// `POST /services`. The response is a [`ServiceDetails`] with the token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct StartServiceRequest {
    /// Empty: `model-` and four digits.
    pub name: String,
    /// Empty: the project of the job or model.
    pub project: String,
    pub revision: RevisionRequest,
    pub settings: ServiceSettingsRequest,
}

/// What the replicas run. In an update, everything that is absent is taken from the newest revision that serves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RevisionRequest {
    /// A finished job. Replicas get its files, its outputs and its Python environment.
    pub from_job: String,
    /// References of models, such as `digits@champion` or `models:/digits/3`. Several models share one replica.
    pub models: Vec<String>,
    /// Resources, variables and secrets of each replica. It may contain a bundle with a package. With a command, the
    /// command is the server, and must listen on `$PORT`.
    pub job: Option<SubmitRequest>,
    /// Replicas use the Python of their node, even if the job or the model has requirements.
    pub no_env: bool,
    /// For a command: the path that returns 200 when it is ready. Empty: it is ready when it accepts connections.
    pub health_path: Option<String>,
    /// With `job.image`: the port on which the server listens in its container. Without it, it must listen on `$PORT`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// For a command: what it offers at `/v1`. Some of `chat`, `completions` and `embeddings`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub openai: Option<Vec<String>>,
    /// For a command: the name that it expects in the field `model`. Empty: it gets what the client has sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub openai_model: Option<String>,
    /// For a command: the variable or secret with the API key that it expects. Empty: it gets none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub openai_key: Option<String>,
    /// Number of Python processes in each replica.
    pub workers: Option<u32>,
    /// Maximum number of rows in a batch. 1 turns batching off.
    pub batch_rows: Option<u32>,
    /// Maximum time that a request waits for others to fill its batch.
    pub batch_wait_ms: Option<u32>,
    /// Maximum number of requests in each replica, including those that wait. Further ones get 429.
    pub max_requests: Option<u32>,
    /// Maximum time until the response starts. After it, the request gets 504.
    pub timeout_s: Option<u32>,
    /// Maximum time from the start of a replica's process until it is ready.
    pub start_timeout_s: Option<u32>,
    /// In an update: the revision from which everything absent is taken. Unless it has all traffic and no shadow, the
    /// update is refused. So a late update cannot undo a newer one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub based_on: Option<RevisionId>,
}

/// Names a revision, with the fields of [`RevisionInfo`]. A new service with the same name uses the numbers again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RevisionId {
    pub number: u32,
    pub created_unix_ms: u64,
}

/// `PATCH /services/{name}`: changes that need no new revision. Fields that are absent do not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ServiceSettingsRequest {
    pub min_replicas: Option<u32>,
    pub max_replicas: Option<u32>,
    /// Number of requests in each replica above which more replicas start.
    pub target_requests: Option<u32>,
    /// Time with less load after which replicas stop.
    pub idle_s: Option<u32>,
    /// Maximum time that running requests get to finish before their replica stops. The default is one hour.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_timeout_s: Option<u32>,
    /// Whether other machines may send requests, with a token. Setting it to true creates a new token.
    pub public: Option<bool>,
    /// Whether the service is updated when an alias in its models moves.
    pub follow: Option<bool>,
    /// Whether a new revision is rejected when it has more errors than the one before.
    pub auto_rollback: Option<bool>,
    /// Percent of the traffic for each revision, by its number. The sum must be 100.
    pub traffic: Option<Vec<TrafficShare>>,
    /// A stopped service has no replicas, and keeps its revisions. `DELETE /services/{name}` removes it.
    pub stopped: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TrafficShare {
    pub revision: u32,
    pub percent: u8,
}

/// `POST /services/{name}/revisions`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct UpdateServiceRequest {
    pub revision: RevisionRequest,
    /// Options of `fnode submit` that change, such as `--gpus=2`, `--timeout=none` or `--warm=false`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub options: Vec<String>,
    /// Whether the given models replace only those with the same names. Otherwise they replace all.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keep_other_models: bool,
    /// Percent of the traffic for the new revision. The default is 100.
    pub canary_percent: Option<u8>,
    /// Whether the new revision gets only copies of requests, whose responses are dropped.
    pub shadow: bool,
}

/// `POST /services/{name}/rollback`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RollbackRequest {
    /// The revision that gets all traffic. The default is the one that had it before the last update.
    pub revision: Option<u32>,
}

/// `GET /services`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ServiceQuery {
    /// Only services of this project. Empty: all.
    pub project: String,
    /// Only those of this user. Empty: all.
    pub user: String,
}

/// Services, sorted by name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Services {
    pub services: Vec<ServiceInfo>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServiceStatus {
    /// No replica is ready yet.
    #[default]
    Starting,
    Serving,
    /// It serves, but a revision does not get its share yet, or old replicas are left.
    Updating,
    /// It has no replica, and the next request starts one.
    Idle,
    /// No replica is ready, and the last one has failed. New ones are started after pauses.
    Failing,
    Stopped,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ServiceInfo {
    pub name: String,
    /// Says that both sides of a partition have taken its name. Empty: they have not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub conflict: String,
    pub project: String,
    pub user: String,
    pub state: ServiceStatus,
    /// What the service waits for, or what went wrong, for people. Empty if nothing.
    pub reason: String,
    /// Its address on the responding node, such as `http://127.0.0.1:4683/services/digits`.
    pub url: String,
    /// What it offers in OpenAI's protocol: some of `chat`, `completions` and `embeddings`.
    #[serde(default)]
    pub openai: Vec<String>,
    /// The `base_url` for that protocol on the responding node. The `model` is the name of the service.
    #[serde(default)]
    pub openai_url: String,
    /// The address at which other machines call a public service on the responding node. Empty if they cannot.
    #[serde(default)]
    pub public_url: String,
    /// What the revision with the most traffic runs, such as `digits@v3`.
    pub source: String,
    pub ready_replicas: u32,
    pub min_replicas: u32,
    pub max_replicas: u32,
    pub public: bool,
    pub created_unix_ms: u64,
}

/// `GET /services/{name}`, and the response to every change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ServiceDetails {
    pub service: ServiceInfo,
    pub target_requests: u32,
    pub idle_s: u32,
    pub follow: bool,
    pub auto_rollback: bool,
    /// The newest first.
    pub revisions: Vec<RevisionInfo>,
    /// Current replicas, and the last ones that have ended. The newest first.
    pub replicas: Vec<ReplicaInfo>,
    /// The functions that a ready replica offers. Empty for commands.
    pub entrypoints: Vec<EntrypointInfo>,
    /// The inference engine of a ready replica, such as `llama.cpp`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub engine: String,
    /// Only in the response to the request that created it. The cluster stores only its hash.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub token: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RevisionInfo {
    pub number: u32,
    /// The options of `fnode submit` that were given for its replicas.
    #[serde(default)]
    pub options: Vec<String>,
    /// What it runs, for people: `digits@v3`, `job 0199…` or a command.
    pub source: String,
    /// The container image of its replicas, as `NAME@ID`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Id of the job that made its files. Empty if none.
    pub job: String,
    /// References of its models, with their labels.
    pub models: Vec<String>,
    /// The same as they were given, such as `digits@champion`.
    #[serde(default)]
    pub references: Vec<String>,
    pub user: String,
    pub created_unix_ms: u64,
    /// Percent of the traffic that it should get.
    pub percent: u8,
    /// Percent of the traffic that it gets now.
    pub current_percent: u8,
    pub is_shadow: bool,
    /// Why the controller has rejected it. Empty if it has not.
    pub rejected: String,
    /// Traffic of the last minute.
    pub traffic: TrafficInfo,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TrafficInfo {
    pub requests_per_s: f64,
    /// Responses with a status of 500 or more.
    pub errors_per_s: f64,
    pub median_ms: Option<f64>,
    pub p99_ms: Option<f64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaState {
    /// It waits for a node.
    #[default]
    Queued,
    Starting,
    Ready,
    Draining,
    Stopped,
    Failed,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaInfo {
    /// Id of its job, which has its log.
    pub job: String,
    pub revision: u32,
    pub state: ReplicaState,
    /// What it waits for, or why it failed. Empty if nothing.
    pub reason: String,
    /// Name of its node. Empty if it has none.
    pub node: String,
    pub started_unix_ms: Option<u64>,
    /// Number of requests in it now.
    pub requests: u32,
    /// Traffic of the last minute.
    pub traffic: TrafficInfo,
}

/// A function that clients can call with `POST /services/{name}/{entrypoint}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EntrypointInfo {
    pub name: String,
    /// The first paragraph of its docstring.
    pub description: String,
    pub parameters: Vec<ParameterInfo>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ParameterInfo {
    pub name: String,
    /// Its type annotation as text. Empty if it has none.
    pub annotation: String,
    pub required: bool,
    /// Its default, or an example. `null` if there is none.
    #[schema(value_type = Option<Object>)]
    pub example: Value,
}

/// `POST /services/{name}/calls`: one request to the service, for the web UI.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct CallRequest {
    /// Path below the service, such as `/predict`.
    pub path: String,
    /// JSON text that is sent with `POST`. Empty: the request is a `GET`.
    pub body: String,
    /// The default is chosen by the shares.
    pub revision: Option<u32>,
    /// Whether the response is the service's own body, as it arrives. Its status is in the header `fnode-status`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stream: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct CallResponse {
    pub status: u16,
    /// The first MiB of the response, as text.
    pub body: String,
    pub revision: Option<u32>,
    pub duration_ms: f64,
}

/// `GET /services/{name}/history`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct HistoryQuery {
    /// Length of the period that ends now. The default is one hour, and the maximum is 30 days.
    pub seconds: Option<u32>,
}

/// Traffic and production metrics over time. Each series has at most 500 points.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ServiceHistory {
    /// Start of each interval. All series of `revisions` have one value for each.
    pub unix_ms: Vec<u64>,
    pub revisions: Vec<RevisionHistory>,
    /// Values of `track_production_metrics` by name, and the mean of numeric predictions as `prediction`.
    pub production_metrics: BTreeMap<String, Vec<ProductionPoint>>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RevisionHistory {
    pub revision: u32,
    pub traffic: Vec<TrafficInfo>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ProductionPoint {
    /// The column that the program gave, usually a date. Empty for `prediction`.
    pub column: String,
    /// The time that the column names. If it names none, the time when the value was recorded.
    pub unix_ms: u64,
    pub value: f64,
}
