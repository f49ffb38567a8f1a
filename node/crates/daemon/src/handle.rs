//! The interface of a running node for the HTTP server. It has the operations that most handlers need, and an accessor
//! for each feature. It contains no logic of a feature, and no feature uses it.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use proto::history::event::{Event, Mark};
use proto::history::record::{GroupRecord, JobRecord, NodeRecord};
use proto::people::Policy;
use proto::{ClusterId, ContentId, DocumentKey, DocumentQuery, Documents, GroupId, GroupSpec, JobId, Member, NodeId};
use rules::temporary::Departure;
use tokio::sync::broadcast;

use crate::archive::Archives;
use crate::backup::Backups;
use crate::cache::Cache;
use crate::changes::{ChangeWatch, Transition};
use crate::cleanup::Cleanup;
use crate::cluster::exclusion::Membership;
use crate::context::{Context, NodeNews};
use crate::counters::Counters;
use crate::error::NodeError;
use crate::event_loop::{LoopCommand, ViewSnapshot};
use crate::jobs::Jobs;
use crate::jobs::requests::Accepted;
use crate::journals::Journals;
use crate::keeper::FileKeeper;
use crate::replication::Replication;
use crate::sweeps::Sweeps;
use crate::versions::Versions;
use blobs::BlobStore;
use local::home::Home;
use store::{GroupFilter, ProjectSummary};

/// The policy (`people.rs`), and the number of changes that it includes.
type CachedPolicy = Arc<Mutex<Option<(u64, Arc<Policy>)>>>;

/// A handle to a running node. All clones control the same node.
#[derive(Clone)]
pub struct NodeHandle {
    pub(crate) context: Arc<Context>,
    pub(crate) archives: Arc<Archives>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) cache: Arc<Cache>,
    pub(crate) cleanup: Arc<Cleanup>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) journals: Arc<Journals>,
    pub(crate) keeper: Arc<FileKeeper>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) policy: CachedPolicy,
    pub(crate) replication: Arc<Replication>,
    pub(crate) runner: exec::client::RunnerHandle,
    pub(crate) sweeps: Arc<Sweeps>,
}

impl Documents for NodeHandle {
    type Error = NodeError;

    fn texts(&self, query: DocumentQuery<'_>) -> Result<Vec<(String, String)>, NodeError> {
        Ok(self.context.store.texts(query)?)
    }
}

impl NodeHandle {
    #[must_use]
    pub fn archives(&self) -> &Arc<Archives> {
        &self.archives
    }

    #[must_use]
    pub fn private_hashes(&self) -> &Arc<crate::private_files::PrivateHashes> {
        &self.jobs.private_hashes
    }

    #[must_use]
    pub fn backups(&self) -> &Arc<Backups> {
        &self.backups
    }

    #[must_use]
    pub fn cache(&self) -> &Arc<Cache> {
        &self.cache
    }

    #[must_use]
    pub fn cleanup(&self) -> &Arc<Cleanup> {
        &self.cleanup
    }

    #[must_use]
    pub fn jobs(&self) -> &Arc<Jobs> {
        &self.jobs
    }

    #[must_use]
    pub fn journals(&self) -> &Arc<Journals> {
        &self.journals
    }

    #[must_use]
    pub fn keeper(&self) -> &Arc<FileKeeper> {
        &self.keeper
    }

    #[must_use]
    pub fn membership(&self) -> &Arc<Membership> {
        &self.membership
    }

    #[must_use]
    pub fn private(&self) -> &crate::private::PrivateValues {
        &self.jobs.private
    }

    #[must_use]
    pub fn replication(&self) -> &Arc<Replication> {
        &self.replication
    }

    #[must_use]
    pub fn sweeps(&self) -> &Arc<Sweeps> {
        &self.sweeps
    }

    #[must_use]
    pub fn versions(&self) -> &Arc<Versions> {
        &self.jobs.versions
    }

    #[must_use]
    pub fn workspaces(&self) -> &Arc<crate::workspaces::Workspaces> {
        &self.jobs.workspaces
    }

    #[must_use]
    pub fn me(&self) -> NodeId {
        self.context.me
    }

    /// The name of the node, for users.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.context.name
    }

    /// The ID and the name of the cluster.
    #[must_use]
    pub fn cluster(&self) -> (ClusterId, &str) {
        (self.context.cluster.0, &self.context.cluster.1)
    }

    /// The data directory.
    #[must_use]
    pub fn home(&self) -> &Home {
        &self.context.home
    }

    /// The blob store.
    #[must_use]
    pub fn blobs(&self) -> &BlobStore {
        &self.context.blobs
    }

    /// Size of the log on this node's disk in bytes, without its index.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn log_bytes(&self) -> Result<u64, NodeError> {
        Ok(self.context.store.log_bytes()?)
    }

    /// Events from now on. A receiver that is too slow misses the oldest ones.
    #[must_use]
    pub fn news(&self) -> broadcast::Receiver<NodeNews> {
        self.context.news.subscribe()
    }

    /// Appends an event that any node may write, for example a stop request, a tag or a drain.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn write(&self, event: Event) -> Result<(), NodeError> {
        self.write_all(vec![event]).await
    }

    /// Appends several events in their order. All but the first usually share one log entry.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn write_all(&self, events: Vec<Event>) -> Result<(), NodeError> {
        self.check_room(&events)?;
        let changes: Vec<Event> = events.iter().filter(|event| event.changed_record().is_some()).cloned().collect();
        // A change must see what it replaces. If that takes too long, the check below is all that can be done.
        if !changes.is_empty()
            && let Err(error) = self.replication.await_missed_entries().await
        {
            tracing::debug!(%error, "a change is written before this node has caught up");
        }
        self.context.event_loop.write_all(events).await?;
        self.check_effect(&changes).await
    }

    /// Fails if one of the written `changes` has lost against a change that another node has made at the same time.
    async fn check_effect(&self, changes: &[Event]) -> Result<(), NodeError> {
        for change in changes {
            if let Some(key) = change.changed_record()
                && let Some(record) = self.context.store.record(&key)?
                && let Some(winner) = change.lost_to(self.context.me, &record)
            {
                let (name, _) = self.context.event_loop.name_of(winner).await?;
                return Err(NodeError::Overtaken(name));
            }
        }
        Ok(())
    }

    /// Refuses a write that would wait for room on a full disk. Stops and deletions of jobs may wait, because they must
    /// take effect as soon as there is room. Also refuses a document that all nodes would ignore.
    fn check_room(&self, events: &[Event]) -> Result<(), NodeError> {
        if let Some(DocumentKey { collection, name }) = events.iter().find_map(Event::oversized_document) {
            return Err(NodeError::Invalid(format!(
                "{collection}/{name} needs more than 64 KiB; put large values into files"
            )));
        }
        let may_wait = |event: &Event| {
            proto::cluster::stops::is_stop(event) || matches!(event, Event::Marked { mark: Mark::Deleted, .. })
        };
        if !events.iter().all(may_wait) {
            self.context.store.check_room()?;
        }
        Ok(())
    }

    /// The error for data that no connected node has. It names the nodes that may have it.
    pub async fn unreachable(&self, what: String) -> NodeError {
        self.context.event_loop.unreachable(what).await
    }

    /// Whether the disk has room for an entry of the log.
    #[must_use]
    pub fn can_record(&self) -> bool {
        self.context.store.check_room().is_ok()
    }

    /// Whether a full disk keeps this node from learning what other nodes write, such as the revocation of a token.
    pub async fn misses_changes(&self) -> bool {
        !self.can_record() && !self.view().await.is_ok_and(|view| view.nodes.len() <= 1)
    }

    /// The state of the cluster, as this node sees it now.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn view(&self) -> Result<ViewSnapshot, NodeError> {
        self.context.event_loop.view().await
    }

    /// Stops the daemon. Its jobs continue to run, unless `jobs` is set.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn shutdown(&self, jobs: bool) -> Result<(), NodeError> {
        self.context.event_loop.ask(|reply| LoopCommand::Shutdown { jobs, reply }).await
    }

    /// Whether the disk of this node will vanish.
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        self.context.is_temporary
    }

    /// Lets this temporary node begin to hand over. It then shuts down by itself.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn leave(&self, why: Departure, within: Option<std::time::Duration>) -> Result<(), NodeError> {
        self.context.event_loop.ask(|reply| LoopCommand::Leave(why, within, reply)).await
    }

    /// Why this temporary node has left, and whether it has handed over everything.
    #[must_use]
    pub fn departure(&self) -> Option<(Departure, bool)> {
        self.context.departure.get().copied()
    }

    /// # Errors
    /// [`NodeError::Store`]. The same holds for the methods below.
    pub fn group(&self, group: GroupId) -> Result<Option<GroupRecord>, NodeError> {
        self.jobs.group(group)
    }

    /// The record of a job. `None` if there are no events about it yet.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn job(&self, job: JobId) -> Result<Option<JobRecord>, NodeError> {
        self.jobs.job(job)
    }

    /// The deleted jobs of an array.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn deleted_members(&self, group: GroupId) -> Result<Vec<Member>, NodeError> {
        Ok(self.context.store.deleted_members(group)?)
    }

    /// The place of a group in lists, which have the newest first.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn list_place(&self, group: GroupId) -> Result<proto::history::newest::ListPlace, NodeError> {
        Ok(self.context.store.list_place(group)?)
    }

    /// Up to `limit` groups that match `filter`, newest first.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn groups(&self, filter: &GroupFilter, limit: usize) -> Result<Vec<(GroupId, GroupRecord)>, NodeError> {
        self.jobs.groups(filter, limit)
    }

    /// All groups that match `filter`, newest first. Blocks.
    pub fn all_groups(&self, filter: GroupFilter) -> impl Iterator<Item = Result<(GroupId, GroupRecord), NodeError>> {
        crate::records::in_batches(filter.before, move |before, max| {
            self.groups(&GroupFilter { before, ..filter.clone() }, max)
        })
    }

    /// All projects.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn projects(&self) -> Result<Vec<ProjectSummary>, NodeError> {
        Ok(self.context.store.projects()?)
    }

    /// All nodes that the log contains.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn nodes(&self) -> Result<Vec<(NodeId, NodeRecord)>, NodeError> {
        Ok(self.context.store.nodes()?)
    }

    /// Up to `limit` groups whose ids begin with `prefix`.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn groups_with_prefix(&self, prefix: &str, limit: usize) -> Result<Vec<GroupId>, NodeError> {
        Ok(self.context.store.group_ids_with_prefix(prefix, limit)?)
    }

    /// A small blob that is stored in a log entry. `None` if no entry on this node contains it.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn inline(&self, content: ContentId) -> Result<Option<Vec<u8>>, NodeError> {
        Ok(self.context.store.inline(content)?)
    }

    /// See [`Jobs::submit`].
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn submit(&self, group: Option<GroupId>, spec: GroupSpec) -> Result<Accepted, NodeError> {
        self.context.store.check_room()?;
        self.jobs.submit(group, spec).await
    }

    /// The next number of the counter `name`. `at_least` is the first one that is unused according to the log.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn next_number(&self, name: &str, at_least: u64) -> Result<u64, NodeError> {
        self.counters.next_number(&self.context, name, at_least).await
    }

    /// The jobs and groups whose records have changed since the follower's last call. `None` if all may have changed.
    #[must_use]
    pub fn take_changed_jobs(&self, follower: crate::changes::JobFollower) -> Option<BTreeSet<JobId>> {
        self.context.changes.take_jobs(follower)
    }

    /// A number that grows whenever a job of an array may have been archived, restored or deleted.
    #[must_use]
    pub fn hidings(&self) -> u64 {
        self.context.changes.hidings.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// The changes of documents, replicas and members from now on.
    #[must_use]
    pub fn changes(&self) -> ChangeWatch {
        self.context.changes.watch()
    }

    /// Carries the alerts that this node receives to its webhooks.
    #[must_use]
    pub fn alerts(&self) -> &broadcast::Sender<(JobId, api::page::JobAlert)> {
        &self.context.changes.alerts
    }

    /// The transitions from now on.
    #[must_use]
    pub fn transitions(&self) -> broadcast::Receiver<Transition> {
        self.context.changes.transitions()
    }
}
