//! Users, members of projects, tokens and quotas. They are documents of one collection, and [`Policy`] is their parsed
//! form. `rights.rs` decides what somebody may do, and `quota.rs` how much. See `docs/design/people.md`.
//!
//! The node that gets a request decides. No event is ever refused when the log is applied, because rights and deeds
//! reach the nodes in different orders.

mod booking;
pub mod hours;
mod past_usage;
mod queue_settings;
mod quota;
mod rights;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::history::collection::Collection;
use crate::model::blob::ContentId;

pub use booking::REPLICA_LEAD;
pub use booking::{BOOKING_LEAD, BookedFor, Booking};
pub use past_usage::PastUsage;
pub use queue_settings::QueueSettings;
pub use quota::cost;
pub use quota::{Holder, Ledger, Quota, QuotaReached, QuotaUsage, Resource};
pub use rights::{AccessError, Actor, Level};

/// The collection of all these documents.
pub const PEOPLE: Collection<String> = Collection::plain("people");
/// Every token begins with this text, so that programs which search for leaked secrets can find it.
pub const TOKEN_PREFIX: &str = "fnt_";
pub const WEIGHT_MAX: u32 = 1_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct User {
    pub description: String,
    pub is_admin: bool,
    pub is_disabled: bool,
    pub weight: u32,
    pub quota: Quota,
}

impl Default for User {
    fn default() -> Self {
        Self { description: String::new(), is_admin: false, is_disabled: false, weight: 1, quota: Quota::default() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub name: String,
    pub user: String,
    pub project: Option<String>,
    pub scope: Level,
    pub created_by: String,
    pub created_unix_ms: u64,
    pub expires_unix_ms: u64,
    /// Whether it may set and use the secrets of its user.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secrets: bool,
    /// The hash of the token with which it was created. It ends with that one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
}

/// The name of a document. Things that people change independently have separate documents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Key<'a> {
    /// The user who started the cluster with this id. A node can bring the log of another cluster with it.
    Founder(&'a str),
    User(&'a str),
    /// Exists while the project is closed. A project must not open by itself when its last member is removed.
    Closed(&'a str),
    Member {
        project: &'a str,
        user: &'a str,
    },
    /// The quota of a project.
    Quota(&'a str),
    /// By the hash of the token.
    Token(&'a str),
    Booking(&'a str),
    QueueSettings,
    /// What the groups of the node with this id have used.
    Usage(&'a str),
}

impl<'a> Key<'a> {
    #[must_use]
    pub fn name(self) -> String {
        match self {
            Self::Founder(cluster) => format!("founder/{cluster}"),
            Self::User(user) => format!("user/{user}"),
            Self::Closed(project) => format!("closed/{project}"),
            Self::Member { project, user } => format!("member/{project}/{user}"),
            Self::Quota(project) => format!("quota/{project}"),
            Self::Token(hash) => format!("token/{hash}"),
            Self::Booking(name) => format!("booking/{name}"),
            Self::QueueSettings => "settings/queue".to_owned(),
            Self::Usage(node) => format!("usage/{node}"),
        }
    }

    fn parse(name: &'a str) -> Option<Self> {
        let (kind, rest) = name.split_once('/')?;
        match kind {
            "founder" => Some(Self::Founder(rest)),
            "user" => Some(Self::User(rest)),
            "closed" => Some(Self::Closed(rest)),
            "member" => rest.split_once('/').map(|(project, user)| Self::Member { project, user }),
            "quota" => Some(Self::Quota(rest)),
            "token" => Some(Self::Token(rest)),
            "booking" => Some(Self::Booking(rest)),
            "settings" if rest == "queue" => Some(Self::QueueSettings),
            "usage" => Some(Self::Usage(rest)),
            _ => None,
        }
    }
}

/// Everything that is set about people.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// An admin until a document about this user says otherwise.
    pub founder: Option<String>,
    pub users: BTreeMap<String, User>,
    pub closed: BTreeSet<String>,
    /// By project and user. Members count only while their project is closed.
    pub members: BTreeMap<String, BTreeMap<String, Level>>,
    /// By project.
    pub quotas: BTreeMap<String, Quota>,
    /// By hash.
    pub tokens: BTreeMap<String, Token>,
    /// By name.
    pub bookings: BTreeMap<String, Booking>,
    pub queue: QueueSettings,
    /// By the id of the node, and their sum.
    pub usage_by_node: BTreeMap<String, PastUsage>,
    pub usage: PastUsage,
    /// By the id of the cluster. The core does not know which of them is its own.
    pub founders: BTreeMap<String, String>,
}

impl Policy {
    /// Parses all documents of [`PEOPLE`] for the cluster with this id.
    #[must_use]
    pub fn read(cluster: &str, documents: &[(String, String)]) -> Self {
        let mut policy = Self::default();
        for (name, text) in documents {
            if Key::parse(name) == Some(Key::Founder(cluster)) {
                policy.founder = serde_json::from_str(text).ok();
            }
            policy.apply(name, Some(text));
        }
        policy
    }

    /// Follows a document that was written or deleted. One that cannot be parsed grants nothing.
    pub fn apply(&mut self, name: &str, text: Option<&str>) {
        match Key::parse(name) {
            Some(Key::User(user)) => set(&mut self.users, user, text),
            Some(Key::Closed(project)) if text.is_some() => drop(self.closed.insert(project.to_owned())),
            Some(Key::Closed(project)) => drop(self.closed.remove(project)),
            Some(Key::Member { project, user }) => {
                set(self.members.entry(project.to_owned()).or_default(), user, text);
                if self.members[project].is_empty() {
                    self.members.remove(project);
                }
            }
            Some(Key::Quota(project)) => set(&mut self.quotas, project, text),
            Some(Key::Token(hash)) => set(&mut self.tokens, hash, text),
            Some(Key::Booking(name)) => set(&mut self.bookings, name, text),
            Some(Key::QueueSettings) => {
                self.queue = text.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
            }
            Some(Key::Usage(node)) => {
                set(&mut self.usage_by_node, node, text);
                self.usage = PastUsage::sum(self.usage_by_node.values(), self.queue.half_life());
            }
            Some(Key::Founder(cluster)) => set(&mut self.founders, cluster, text),
            None => {}
        }
    }

    /// Whether anything was set. Until then, the owner of every node may do everything.
    #[must_use]
    pub fn is_set_up(&self) -> bool {
        !(self.users.is_empty() && self.closed.is_empty() && self.quotas.is_empty() && self.tokens.is_empty())
    }

    /// The settings of a user, who need not have been added.
    #[must_use]
    pub fn user(&self, name: &str) -> User {
        self.users.get(name).cloned().unwrap_or_else(|| User { is_admin: self.is_admin(name), ..User::default() })
    }

    #[must_use]
    pub fn is_admin(&self, name: &str) -> bool {
        self.users.get(name).map_or(self.founder.as_deref() == Some(name), |user| user.is_admin && !user.is_disabled)
    }

    pub fn admins(&self) -> impl Iterator<Item = &str> {
        let founder = self.founder.iter().filter(|name| !self.users.contains_key(*name));
        founder.chain(self.users.keys()).map(String::as_str).filter(|name| self.is_admin(name))
    }

    /// The token with this hash, unless it has expired or was revoked.
    #[must_use]
    pub fn token(&self, hash: &str, now_unix_ms: u64) -> Option<&Token> {
        let (_, first) = self.token_and_parents(hash).last()?;
        self.tokens.get(hash).filter(|token| now_unix_ms < token.expires_unix_ms && first.parent.is_none())
    }

    /// The tokens that end with the chosen ones, because they were created with them, also through further tokens.
    pub fn tokens_made_with(
        &self,
        is_chosen: impl Fn(&str, &Token) -> bool,
    ) -> impl Iterator<Item = (&String, &Token)> {
        self.tokens.iter().filter(move |(hash, token)| {
            !is_chosen(hash, token) && self.token_and_parents(hash).any(|(hash, token)| is_chosen(hash, token))
        })
    }

    /// It stops before a token that has been revoked.
    fn token_and_parents(&self, hash: &str) -> impl Iterator<Item = (&String, &Token)> {
        let parent = |(_, token): &(&String, &Token)| self.tokens.get_key_value(token.parent.as_ref()?);
        std::iter::successors(self.tokens.get_key_value(hash), parent).take(self.tokens.len())
    }
}

/// All that is stored of a token. Tokens are long and random, so a fast hash is enough.
#[must_use]
pub fn token_hash(token: &str) -> String {
    ContentId::of(token.as_bytes()).to_string()
}

fn set<T: DeserializeOwned>(map: &mut BTreeMap<String, T>, name: &str, text: Option<&str>) {
    match text.and_then(|text| serde_json::from_str(text).ok()) {
        Some(value) => map.insert(name.to_owned(), value),
        None => map.remove(name),
    };
}
