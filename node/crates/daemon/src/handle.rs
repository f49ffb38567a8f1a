//! The interface of a running node for the rest of the program. Handles can be cloned; all clones control the same
//! node. Every call returns within a bounded time, also while the node shuts down.
//!
//! This file contains what all features share. Each feature adds its own methods to [`NodeHandle`] in its folder.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proto::core_io::RequestError;
use proto::entry::Position;
use proto::event::Event;
use proto::explain::Explanation;
use proto::log::VersionVector;
use proto::record::{GroupRecord, JobRecord, NodeRecord, Record, RecordKey};
use proto::ticket::Ticket;
use proto::view::NodeView;
use proto::{ClusterId, ContentId, DocumentKey, GroupId, GroupSpec, JobId, Member, NodeId};
use serde::Serialize;
use tokio::sync::{broadcast, mpsc, oneshot};

use crate::archive::Archives;
use crate::cache::Cache;
use crate::cluster::exclusion::Membership;
pub use crate::error::NodeError;
use crate::home::Home;
use crate::jobs::{Jobs, client_runs};
use crate::replication::Replication;
use crate::services::Services;
use blobs::BlobStore;
use store::{GroupFilter, ProjectSummary};

/// Maximum time to wait for a response of the event loop. It is longer than all timeouts in the core.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(20);

/// A handle to a running node. Each feature has a handle type of its own, which owns the state of the feature. Its
/// fields are private, so other features can only call its methods.
#[derive(Clone)]
pub struct NodeHandle {
    pub(crate) commands: mpsc::Sender<Command>,
    pub(crate) services: Arc<Services>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) replication: Arc<Replication>,
    pub(crate) archives: Arc<Archives>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) cache: Arc<Cache>,
}

/// A request to the event loop.
pub(crate) enum Command {
    Submit {
        group: GroupId,
        spec: Box<GroupSpec>,
        inline: Vec<Vec<u8>>,
        answer: oneshot::Sender<Result<Vec<NodeId>, RequestError>>,
    },
    Write {
        event: Event,
        answer: oneshot::Sender<Result<(), RequestError>>,
    },
    /// Appends `first` and then `last`. The answer is that for `last`.
    WriteAll {
        first: Vec<Event>,
        last: Event,
        answer: oneshot::Sender<Result<(), RequestError>>,
    },
    View(oneshot::Sender<ViewSnapshot>),
    Explain {
        job: JobId,
        answer: oneshot::Sender<Option<Explanation>>,
    },
    Unfinished(oneshot::Sender<crate::jobs::unfinished::Unfinished>),
    Pause(bool, oneshot::Sender<()>),
    /// Reads the capacity of this machine again now.
    RefreshCapacity(oneshot::Sender<()>),
    Invite {
        ttl: Duration,
        revoke: bool,
        answer: oneshot::Sender<Ticket>,
    },
    RemoveMember {
        node: NodeId,
        keep_jobs: bool,
        answer: oneshot::Sender<Result<(), RequestError>>,
    },
    Shutdown {
        jobs: bool,
        answer: oneshot::Sender<()>,
    },
}

/// A submission that was accepted.
#[derive(Clone, Debug)]
pub struct Accepted {
    pub group: GroupId,
    /// Nodes that have the group on disk. This node comes first.
    pub held_by: Vec<NodeId>,
}

/// The state of the cluster, as this node sees it now.
#[derive(Clone, Debug)]
pub struct ViewSnapshot {
    /// This node.
    pub me: NodeId,
    /// All nodes, including this one.
    pub nodes: BTreeMap<NodeId, NodeView>,
    /// Number of unfinished groups.
    pub groups_unfinished: usize,
    /// Sequence number of the last entry of its own log that is on its disk, or 0 if there is none. Compare it with
    /// `NodeView::acked_seq`.
    pub own_seq: u64,
    /// Jobs that are being prepared, with their nodes. Only [`NodeHandle::add_preparing`] adds those of other nodes.
    pub preparing: BTreeMap<JobId, NodeId>,
    /// Entries that this node wrote and that are on its disk. It has one log for each start.
    pub own: VersionVector,
    /// Entries that this node wrote and that are also on the disk of another node.
    pub held: VersionVector,
    /// Whether no other node is up.
    pub is_alone: bool,
    /// Nodes that the log contains but that are not members. They joined with a secret that had already been replaced.
    pub outsiders: BTreeSet<NodeId>,
}

impl ViewSnapshot {
    /// Whether the entry at `position`, which this node has, is on two disks. Then it cannot be lost with one node.
    #[must_use]
    pub fn is_held(&self, position: Position) -> bool {
        position.log.author != self.me || self.held.covers(position)
    }

    /// The last position in each log that this node wrote. Pass them to [`Self::is_held`].
    pub fn written(&self) -> impl Iterator<Item = Position> + '_ {
        self.own.of(self.me)
    }
}

/// Something that happened, for users and for event streams.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum NodeNews {
    /// A job's state changed.
    Job { job: String, state: proto::JobState },
    /// The record of a group has changed, for example by its submission or by a tag. One event can stand for many groups.
    GroupsChanged,
    /// A node is up.
    NodeUp { node: String },
    /// A node was declared dead.
    NodeDown { node: String },
    /// This node coordinates a group from now on.
    TookOver { group: String },
    /// Something that users should know.
    Notice {
        /// One line of text.
        text: String,
    },
}

/// The result of looking up an ID or a prefix of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resolved {
    /// One job, or a whole array.
    Job(JobId),
    /// No job has this ID.
    Unknown,
    /// The prefix matches several groups. Contains some of them.
    Ambiguous(Vec<GroupId>),
}

impl NodeHandle {
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.services.me
    }

    /// The name of the node, for users.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.services.name
    }

    /// The ID and the name of the cluster.
    #[must_use]
    pub fn cluster(&self) -> (ClusterId, &str) {
        (self.services.cluster.0, &self.services.cluster.1)
    }

    /// The data directory.
    #[must_use]
    pub fn home(&self) -> &Home {
        &self.services.home
    }

    /// The blob store.
    #[must_use]
    pub fn blobs(&self) -> &BlobStore {
        &self.services.blobs
    }

    /// Size of the log on this node's disk in bytes, without its index.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn log_bytes(&self) -> Result<u64, NodeError> {
        Ok(self.services.store.log_bytes()?)
    }

    /// Events from now on. A receiver that is too slow misses the oldest ones.
    #[must_use]
    pub fn news(&self) -> broadcast::Receiver<NodeNews> {
        self.services.news.subscribe()
    }

    /// Appends an event that any node may write, for example a stop request, a tag or a drain.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn write(&self, event: Event) -> Result<(), NodeError> {
        Ok(self.ask(|answer| Command::Write { event, answer }).await??)
    }

    /// Appends several events in their order. All but the first usually share one log entry.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn write_all(&self, mut events: Vec<Event>) -> Result<(), NodeError> {
        let Some(last) = events.pop() else { return Ok(()) };
        Ok(self.ask(|answer| Command::WriteAll { first: events, last, answer }).await??)
    }

    /// The state of the cluster, as this node sees it now.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn view(&self) -> Result<ViewSnapshot, NodeError> {
        self.ask(Command::View).await
    }

    /// Stops the daemon. Its jobs continue to run, unless `jobs` is set.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn shutdown(&self, jobs: bool) -> Result<(), NodeError> {
        self.ask(|answer| Command::Shutdown { jobs, answer }).await
    }

    /// # Errors
    /// [`NodeError::Store`]. The same holds for the methods below.
    pub fn group(&self, group: GroupId) -> Result<Option<GroupRecord>, NodeError> {
        Ok(match self.services.store.record(&RecordKey::Group(group))? {
            Some(Record::Group(mut record)) => {
                client_runs::present_group(self, group, &mut record)?;
                Some(record)
            }
            _ => None,
        })
    }

    /// The record of a job. `None` if there are no events about it yet.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn job(&self, job: JobId) -> Result<Option<JobRecord>, NodeError> {
        let Some(Record::Job(mut record)) = self.services.store.record(&RecordKey::Job(job))? else { return Ok(None) };
        self.jobs.tracks().add_latest_summaries(self.services.me, job, &mut record);
        client_runs::present(&mut record);
        Ok(Some(record))
    }

    /// Up to `limit` job records of a group, ordered by index, starting after `after`.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn jobs_of(
        &self,
        group: GroupId,
        after: Option<Member>,
        limit: usize,
    ) -> Result<Vec<(Member, JobRecord)>, NodeError> {
        let mut jobs = self.services.store.jobs_of(group, after, limit)?;
        for (member, record) in &mut jobs {
            self.jobs.tracks().add_latest_summaries(self.services.me, JobId { group, member: *member }, record);
            client_runs::present(record);
        }
        Ok(jobs)
    }

    /// Up to `limit` groups that match `filter`, newest first.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn groups(&self, filter: &GroupFilter, limit: usize) -> Result<Vec<(GroupId, GroupRecord)>, NodeError> {
        let mut groups = self.services.store.groups(filter, limit)?;
        groups.iter_mut().try_for_each(|(id, group)| client_runs::present_group(self, *id, group))?;
        if filter.unfinished {
            client_runs::add_open(self, filter, limit, &mut groups)?;
        }
        Ok(groups)
    }

    /// All projects.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn projects(&self) -> Result<Vec<ProjectSummary>, NodeError> {
        Ok(self.services.store.projects()?)
    }

    /// The name and the text of each document in a collection, sorted by name.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn documents(&self, collection: &str) -> Result<Vec<(String, String)>, NodeError> {
        Ok(self.services.store.documents(collection)?)
    }

    /// The text of a document. `None` if it does not exist.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn document(&self, collection: &str, name: &str) -> Result<Option<String>, NodeError> {
        match self.services.store.record(&RecordKey::Document(DocumentKey::new(collection, name)))? {
            Some(Record::Document(record)) => Ok(record.text().map(ToOwned::to_owned)),
            _ => Ok(None),
        }
    }

    /// Writes a document, or deletes it if `body` is `None`. The text may have up to [`proto::DOCUMENT_MAX`] bytes.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn write_document(&self, collection: &str, name: &str, body: Option<String>) -> Result<(), NodeError> {
        let document = Box::new(DocumentKey::new(collection, name));
        self.write(Event::DocumentWritten { document, body }).await
    }

    /// All nodes that the log contains.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn nodes(&self) -> Result<Vec<(NodeId, NodeRecord)>, NodeError> {
        Ok(self.services.store.nodes()?)
    }

    /// Finds the job with the ID `text`. It may be a prefix of an ID, and may end with `/INDEX` for a member of an
    /// array.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn resolve(&self, text: &str) -> Result<Resolved, NodeError> {
        let (prefix, index) = match text.split_once('/') {
            Some((prefix, index)) => (prefix, Some(index)),
            None => (text, None),
        };
        let member = match index.map(str::parse) {
            None => Member::Only,
            Some(Ok(index)) => Member::Index(index),
            Some(Err(_)) => return Ok(Resolved::Unknown),
        };
        // The error message names only a few of them.
        let groups = self.services.store.group_ids_with_prefix(prefix, 5)?;
        Ok(match groups.as_slice() {
            [] => Resolved::Unknown,
            [group] => {
                let known = self.group(*group)?.and_then(|record| record.submitted);
                let sound = known.is_some_and(|submitted| member == Member::Only || submitted.spec.contains(member));
                if sound { Resolved::Job(JobId { group: *group, member }) } else { Resolved::Unknown }
            }
            _ => Resolved::Ambiguous(groups),
        })
    }

    /// A small blob that is stored in a log entry. `None` if no entry on this node contains it.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn inline(&self, content: ContentId) -> Result<Option<Vec<u8>>, NodeError> {
        Ok(self.services.store.inline(content)?)
    }

    /// The connected nodes, from which blobs can be fetched.
    pub(crate) async fn providers(&self) -> Result<Vec<NodeId>, NodeError> {
        let view = self.view().await?;
        let connected = view.nodes.iter().filter(|(_, seen)| seen.connected).map(|(&node, _)| node);
        Ok(connected.filter(|&node| node != view.me).collect())
    }

    /// The name of `node` for users, and whether this node is connected to it.
    pub(crate) async fn name_of(&self, node: NodeId) -> Result<(String, bool), NodeError> {
        let view = self.view().await?;
        let seen = view.nodes.get(&node);
        let advertised = seen.and_then(|seen| seen.advert.as_ref()).map(|advert| advert.name.clone());
        let recorded = || seen.and_then(|seen| Some(seen.record.joined.as_ref()?.1.clone()));
        let name = advertised.filter(|name| !name.is_empty()).or_else(recorded).unwrap_or_else(|| node.short());
        Ok((name, node == view.me || seen.is_some_and(|seen| seen.connected)))
    }

    /// Sends a command to the event loop and waits for the answer.
    pub(crate) async fn ask<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Result<T, NodeError> {
        let (answer, answered) = oneshot::channel();
        self.commands.send(command(answer)).await.map_err(|_| NodeError::Closing)?;
        let answered = tokio::time::timeout(ANSWER_MAX, answered).await.map_err(|_| NodeError::Timeout)?;
        answered.map_err(|_| NodeError::Closing)
    }
}

/// Milliseconds since 1970 according to the clock of this machine.
#[must_use]
pub fn unix_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
