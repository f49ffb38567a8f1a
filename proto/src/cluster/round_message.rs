//! The messages about reserved room, and about jobs on several nodes. They travel in [`Message::Framed`], and all of them are repeated.

use serde::{Deserialize, Serialize};

use crate::cluster::message::{Message, Offer};
use crate::history::event::Frame;
use crate::model::capacity::Requirement;
use crate::model::codec::{decode_body, encode_body};
use crate::model::id::{AttemptId, GroupId, JobId};

const KIND: u16 = 1;
const VERSION: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoundMessage {
    /// A coordinator asks a worker to keep room for a job.
    Keep(Box<RoomClaim>),
    /// The coordinator needs the room no longer.
    Release(JobId),
    /// The reply to [`Self::Keep`]. It is also sent when the room has become free.
    Outlook(JobId, Outlook),
    /// Like [`Message::Pull`], for one job that ends within this many seconds.
    PullWithin(GroupId, u64),
    /// Rank 0 offers another rank its attempt.
    Join(Box<Offer>),
    /// From rank 0 to the rank with this attempt.
    Order(AttemptId, RankOrder),
    /// From the rank with this attempt to rank 0.
    State(AttemptId, RankState),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomClaim {
    pub job: JobId,
    /// Epoch of the coordinator.
    pub epoch: u32,
    /// When its turn began, in milliseconds since 1970. It is the largest number if the job holds none, and the shares
    /// then decide.
    pub since_unix_ms: u64,
    pub user: String,
    /// What the job needs on each node.
    pub requirement: Requirement,
    /// The longest time for which it will hold the room, in seconds.
    pub longest_s: Option<u64>,
    /// The seconds that other jobs may backfill before all its nodes have room. 0 if nobody knows.
    pub starts_in_s: u64,
}

/// When a worker will have room for a claim. Smaller is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Outlook {
    Free,
    /// As soon as preemptible jobs have given way.
    Yielded,
    /// Unused. It keeps the numbers of the later variants.
    Within(u64),
    /// When other jobs have ended. Both numbers are unused.
    After(u32, u32),
    /// Services or workspaces hold the room, or the worker takes no such jobs now.
    Never,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RankOrder {
    Wait,
    Start,
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RankState {
    Preparing,
    Prepared,
    Started,
    /// It has failed or is being stopped.
    Broken,
    /// Its end is in the log, or will be there soon.
    Ended,
    /// The worker has refused the attempt, or has forgotten it.
    Unknown,
}

impl Outlook {
    pub fn is_ready(self) -> bool {
        self <= Self::Yielded
    }
}

impl From<RoundMessage> for Message {
    fn from(message: RoundMessage) -> Self {
        Self::Framed(Frame { kind: KIND, version: VERSION, body: encode_body(&message) })
    }
}

impl RoundMessage {
    /// `None` for another kind or version.
    #[must_use]
    pub fn of(frame: &Frame) -> Option<Self> {
        ((frame.kind, frame.version) == (KIND, VERSION)).then(|| decode_body(&frame.body).ok())?
    }
}
