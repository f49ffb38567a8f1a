//! The levers of an administrator: the policy of the queue, bookings, and changes of other people's work.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::node::NodeRef;
use crate::text::moment::WallClock;

/// `GET /queue-policy`. Times are in seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QueuePolicy {
    /// The timeout that a job gets if it is submitted without one. 0: none.
    pub default_timeout_s: u64,
    /// The longest timeout that a job can be submitted with. 0: no limit.
    pub max_timeout_s: u64,
    /// The time after which past usage counts half in the fair share. 0: only running jobs count.
    pub half_life_s: u64,
}

/// `PATCH /queue-policy`. Fields that are absent do not change. Times are in seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct QueuePolicyChange {
    /// The timeout of a job that is submitted without one. 0: the maximum, if there is one.
    pub default_timeout_s: Option<u64>,
    /// The longest timeout that a job can be submitted with. 0: no limit.
    pub max_timeout_s: Option<u64>,
    /// The time after which past usage counts half in the fair share. 0: only running jobs count.
    pub half_life_s: Option<u64>,
}

/// `POST /bookings`. It needs exactly one of `user`, `project` and `maintenance`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BookingRequest {
    pub name: String,
    /// Names, ids or id prefixes of the nodes.
    pub nodes: Vec<String>,
    /// Whether to book all permanent nodes, instead of `nodes`.
    pub all_nodes: bool,
    /// The user whose jobs may use the nodes.
    pub user: Option<String>,
    /// The project whose jobs may use the nodes.
    pub project: Option<String>,
    /// Whether no job may use the nodes.
    pub maintenance: bool,
    /// The start, in milliseconds since 1970. The default is now.
    pub from_unix_ms: Option<u64>,
    /// The end, in milliseconds since 1970.
    pub until_unix_ms: u64,
    /// Whether to book although running jobs of others reach into the period. They go on.
    pub force: bool,
    /// The time zone of the times in messages, such as `Europe/Berlin`. The default is UTC.
    pub timezone: Option<String>,
}

/// Nodes that are booked during a period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BookingDetails {
    pub name: String,
    pub nodes: Vec<NodeRef>,
    /// The user whose jobs may use the nodes, if it is for a user.
    pub user: Option<String>,
    /// The project whose jobs may use the nodes, if it is for a project.
    pub project: Option<String>,
    /// Whether no job may use the nodes.
    pub maintenance: bool,
    pub from_unix_ms: u64,
    pub until_unix_ms: u64,
    /// Whether the period has begun.
    pub is_active: bool,
    /// The running jobs of others that may still be on the nodes during the period.
    pub in_the_way: Vec<JobInTheWay>,
}

/// A running job on a booked node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobInTheWay {
    /// Its id. Empty if the caller cannot read its project.
    pub job: String,
    /// Empty if the caller cannot read its project.
    pub user: String,
    pub node: NodeRef,
    /// The latest time of its end, in milliseconds since 1970. `null` if it has no timeout.
    pub until_unix_ms: Option<u64>,
}

/// The bookings that have not ended, the earliest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BookingList {
    pub bookings: Vec<BookingDetails>,
}

/// Options of `POST /jobs/{id}/requeue`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RequeueQuery {
    /// Whether the job then waits until it is released.
    pub hold: bool,
}

/// Options of `POST /users/{name}/stop`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct StopUserQuery {
    /// Only the jobs of this project. Empty: all.
    pub project: String,
    /// Whether to list the jobs, and stop none.
    pub dry_run: bool,
}

/// What `POST /users/{name}/stop` has stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoppedWork {
    /// Ids of the jobs, arrays and rounds of sweeps.
    pub jobs: Vec<String>,
    /// Number of their jobs that were running.
    pub running: u64,
    /// Number of their jobs that were waiting.
    pub waiting: u64,
    /// Names of the user's services with replicas. They go on.
    pub services: Vec<String>,
    /// For each job that the caller may not stop, the reason. These jobs go on.
    #[serde(default)]
    pub refusals: Vec<String>,
    /// The result in one sentence, for people.
    pub done: String,
}

/// `PATCH /sweeps/{id}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SweepChange {
    /// Maximum number of trials that run at the same time. Running trials go on. 0: no limit.
    pub max_concurrent: u32,
}

impl BookingDetails {
    /// For whom it is: `user ada`, `project paper` or `maintenance`.
    #[must_use]
    pub fn holder(&self) -> String {
        match (&self.user, &self.project) {
            (Some(user), _) => format!("user {user}"),
            (_, Some(project)) => format!("project {project}"),
            _ => "maintenance".to_owned(),
        }
    }
}

impl JobInTheWay {
    /// A description for people, with the times of `clock`.
    #[must_use]
    pub fn text(&self, clock: &WallClock) -> String {
        let job = if self.job.is_empty() { "a job".to_owned() } else { format!("job {} of {}", self.job, self.user) };
        match self.until_unix_ms {
            Some(until) => format!("{job} may run on {} until {}", self.node.name, clock.show(until)),
            None => format!("{job} runs on {} without a timeout", self.node.name),
        }
    }
}
