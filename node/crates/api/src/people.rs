//! Types for users, members of projects, tokens, quotas and the audit.

use std::collections::BTreeMap;

use proto::people;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a member or a token may do in a project.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum AccessLevel {
    /// See everything in the project, and call its services
    #[default]
    Read,
    /// Also create objects, and change one's own
    Write,
    /// Also change the objects of others, and the members
    Admin,
}

twins!(AccessLevel, people::Level: Read Write Admin);

/// The limits of a user or a project. `null`: no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct QuotaInfo {
    /// CPUs of running jobs, in thousandths.
    pub cpu_milli: Option<u64>,
    /// GPUs of running jobs.
    pub gpus: Option<u64>,
    /// Jobs that wait.
    pub queued: Option<u64>,
    /// Size of all versions of datasets and models.
    pub stored_bytes: Option<u64>,
}

/// A change of some limits of a quota. An absent limit stays as it is, and `null` removes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct QuotaChange {
    /// CPUs of running jobs, in thousandths.
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub cpu_milli: Option<Option<u64>>,
    /// GPUs of running jobs.
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub gpus: Option<Option<u64>>,
    /// Jobs that wait.
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub queued: Option<Option<u64>>,
    /// Size of all versions of datasets and models.
    #[serde(deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub stored_bytes: Option<Option<u64>>,
}

fn given<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Option<u64>>, D::Error> {
    Option::deserialize(from).map(Some)
}

impl QuotaChange {
    #[must_use]
    pub fn applied_to(self, quota: people::Quota) -> people::Quota {
        people::Quota {
            cpu_milli: self.cpu_milli.unwrap_or(quota.cpu_milli),
            gpus: self.gpus.unwrap_or(quota.gpus),
            queued: self.queued.unwrap_or(quota.queued),
            stored_bytes: self.stored_bytes.unwrap_or(quota.stored_bytes),
        }
    }
}

impl From<people::Quota> for QuotaInfo {
    fn from(people::Quota { cpu_milli, gpus, queued, stored_bytes }: people::Quota) -> Self {
        Self { cpu_milli, gpus, queued, stored_bytes }
    }
}

impl From<QuotaInfo> for people::Quota {
    fn from(QuotaInfo { cpu_milli, gpus, queued, stored_bytes }: QuotaInfo) -> Self {
        Self { cpu_milli, gpus, queued, stored_bytes }
    }
}

/// What a user or a project uses now, in the units of the quota.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UsageInfo {
    pub cpu_milli: u64,
    /// Rounded up.
    pub gpus: u64,
    /// GPUs in thousandths. A share counts as its part of a GPU.
    #[serde(default)]
    pub gpu_milli: u64,
    pub queued: u64,
    pub stored_bytes: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UserInfo {
    pub name: String,
    /// Free text, such as the full name.
    pub description: String,
    pub is_admin: bool,
    /// All requests of a disabled user are refused.
    pub is_disabled: bool,
    /// False for a user who has jobs, data or memberships, but was never added.
    pub is_added: bool,
    /// A user with weight 2 gets twice the share of a user with weight 1.
    pub weight: u32,
    pub quota: QuotaInfo,
    pub usage: UsageInfo,
    /// Memberships in the closed projects that the caller can see.
    pub projects: BTreeMap<String, AccessLevel>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UserList {
    pub users: Vec<UserInfo>,
}

/// `PATCH /users/{name}`. Fields that are `null` stay as they are.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct UserChange {
    pub description: Option<String>,
    pub is_admin: Option<bool>,
    pub is_disabled: Option<bool>,
    /// From 1 to 1000.
    pub weight: Option<u32>,
    /// Replaces all four limits.
    pub quota: Option<QuotaInfo>,
    /// Changes some of the limits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limits: Option<QuotaChange>,
}

/// `POST /users`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AddUserRequest {
    pub name: String,
    pub settings: UserChange,
}

/// `GET /whoami`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Identity {
    pub user: UserInfo,
    /// How the node knows the caller, for example `account`, `page`, `job ID` or `token ID`.
    pub via: String,
    /// Whether this request has admin permissions. Jobs and tokens for one project never have them.
    pub is_admin: bool,
    /// Whether the caller may configure and stop the answering node.
    pub is_node_owner: bool,
    /// The only project that the caller can use. `null`: no such restriction.
    pub project: Option<String>,
    /// The highest level that the caller can have in a project.
    pub scope: AccessLevel,
    /// Name of the answering node.
    pub node: String,
}

/// `GET /projects/{name}/members`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ProjectMembers {
    pub project: String,
    /// Everybody may read and write in a project that is not closed.
    pub is_closed: bool,
    pub members: BTreeMap<String, AccessLevel>,
    /// The level of the caller.
    pub level: AccessLevel,
    pub quota: QuotaInfo,
    pub usage: UsageInfo,
}

/// `PUT /projects/{name}/members/{user}`. The first member closes the project.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberRequest {
    pub level: AccessLevel,
}

/// `GET /usage`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct UsageQuery {
    /// What has its own rows, separated by commas: `user`, `project`, `week`. Empty: all three.
    pub by: String,
    /// Number of weeks up to the current one, at most 520. 0: 4.
    pub weeks: u32,
    /// Only jobs of this user.
    pub user: String,
    /// Only jobs of this project.
    pub project: String,
}

/// The hours that jobs have reserved. Projects that the caller cannot read are left out.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UsageReport {
    /// The first Monday, such as `2026-11-16`. Weeks begin at 00:00 UTC.
    pub since: String,
    /// The newest week first, then the most GPU hours.
    pub rows: Vec<UsageRow>,
    pub total: UsageRow,
}

/// `week`, `user` and `project` are empty unless the report is divided by them.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UsageRow {
    /// Its Monday.
    pub week: String,
    pub user: String,
    pub project: String,
    pub gpu_hours: f64,
    /// The part of the time in which the GPUs were computing, 0 to 1. `null`: not measured.
    pub gpu_used: Option<f64>,
    pub cpu_hours: f64,
    /// The used part of the reserved CPU time. It is above 1 if jobs used more CPUs than they asked for.
    pub cpu_used: Option<f64>,
    /// The hours that reused jobs would have needed.
    #[serde(default)]
    pub gpu_hours_saved: f64,
    #[serde(default)]
    pub cpu_hours_saved: f64,
}

/// `POST /tokens`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TokenRequest {
    /// What the token is for.
    pub name: String,
    /// The user as whom the token acts. Empty: the caller. Only admins may name another one.
    pub user: String,
    /// The only project that the token can use. Empty: all projects of its user.
    pub project: String,
    /// `null`: `write` for a token with a project, else all permissions of its user.
    pub scope: Option<AccessLevel>,
    /// Lifetime in seconds. `null`: 90 days.
    pub ttl_s: Option<u64>,
    /// Whether the token may set and use the secrets of its user. `null`: yes, unless it only reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets: Option<bool>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TokenInfo {
    pub id: String,
    pub name: String,
    pub user: String,
    /// `null`: all projects of its user.
    pub project: Option<String>,
    pub scope: AccessLevel,
    pub created_by: String,
    pub created_unix_ms: u64,
    pub expires_unix_ms: u64,
    /// Whether it may set and use the secrets of its user.
    #[serde(default)]
    pub secrets: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct NewToken {
    /// The value for `FNODE_TOKEN` or `Authorization: Bearer`. It cannot be shown again.
    pub token: String,
    pub info: TokenInfo,
}

/// `GET /tokens`: the caller's own, those of the projects that the caller administers, or all for an admin.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TokenList {
    pub tokens: Vec<TokenInfo>,
}

/// A request that changed something or was refused. Equal requests within a short time share an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct AuditEntry {
    /// Time of the first request.
    pub unix_ms: u64,
    /// Empty if the caller is unknown.
    pub user: String,
    /// As in `GET /whoami`.
    pub via: String,
    /// Name of the node that got the request.
    pub node: String,
    /// `socket`, `loopback`, or the IP address of another machine.
    pub from: String,
    /// The method and the route, such as `POST /jobs/{id}/stop`.
    pub action: String,
    /// What was done to what, in words. Empty in entries of releases before 0.7.0.
    pub what: String,
    /// The object, and for a change of permissions the new value.
    pub target: String,
    pub project: String,
    /// HTTP status of the response. 0 if the client left before it.
    pub status: u16,
    /// Why the request was refused. Empty for all other requests.
    pub refusal: String,
    /// Number of requests.
    pub count: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AuditQuery {
    pub user: String,
    pub project: String,
    /// Only entries whose action or target contains this text.
    pub action: String,
    /// Only requests to the node with this name.
    pub node: String,
    /// Only refusals.
    pub refused: bool,
    /// Only entries of the last seconds. 0: all.
    pub within_s: u64,
    /// Only entries before this time, for the next page. 0: all.
    pub before_unix_ms: u64,
    /// Default 100, at most 10,000.
    pub limit: u32,
}

/// Admins see all entries. Others see their own, and those of the projects that they administer.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct AuditPage {
    /// The newest first.
    pub entries: Vec<AuditEntry>,
    /// False until the first user, member, token or quota is set. Owners of nodes and jobs are not recorded until then.
    pub is_on: bool,
}
