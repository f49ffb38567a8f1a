//! The permanent members at the start of a pass. Each reports its room, its clock and its problems. Its rules are in the
//! log, because they also count while it is away.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::storage::NodeStorage;
use futures::future::join_all;
use proto::version::from_text;
use proto::{Collection, NodeId};
use rules::cluster::view::{NodeView, Presence};
use rules::keeping::{COPIES, Disk, Disks};
use serde::{Deserialize, Serialize};

use super::FileKeeper;
use crate::context::unix_ms;
use crate::error::{NodeError, blocking};
use crate::files_disk;
use crate::peer_requests::PeerCall;
use crate::recent_ends::millis;
use crate::spawn::lock;

/// The collection with the [`NodeRules`] that differ from the defaults, by the id of the node.
const RULES: Collection<NodeRules> = Collection::json("storage/rules");
const STATUS_MAX: Duration = Duration::from_secs(10);
/// Maximum time for which a request waits for the clocks of the other members.
const AGREED_MAX: Duration = Duration::from_secs(2);
/// Time for which other nodes come first after repairs have failed here.
const FAILING_FOR: Duration = Duration::from_secs(600);

/// What is known about a member without asking it. A change of it calls for a pass.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct RosterEntry {
    pub(crate) node: NodeId,
    pub(crate) name: String,
    pub(crate) is_connected: bool,
    is_drained: bool,
    is_full: bool,
    /// Whether this node sees two machines with its identity.
    is_cloned: bool,
    incarnation: u64,
}

#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct NodeRules {
    copies: Option<usize>,
    retention_ms: Option<u64>,
}

/// The answer to [`PeerCall::disk_status`].
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct DiskStatus {
    unix_ms: u64,
    room: u64,
    is_failing: bool,
    pub(super) is_disk_missing: bool,
    pub(super) is_stuck_above_limit: bool,
    pub(super) is_check_overdue: bool,
    pub(super) journal_damage: Option<String>,
    /// The ids of the nodes that it sees twice.
    pub(super) cloned: Vec<String>,
    pub(super) storage: NodeStorage,
}

/// All lists have the same order.
#[derive(Clone)]
pub(crate) struct Members {
    pub(crate) roster: Vec<RosterEntry>,
    pub(super) statuses: Vec<DiskStatus>,
    pub(crate) disks: Disks,
    /// `None` on a temporary node.
    pub(crate) me: Option<usize>,
}

impl Members {
    /// The index of this node. A temporary one is added to `disks`, so that its clean-up can follow the same rules. Its
    /// copies never count, so each is spare as soon as one permanent node has the item.
    pub(crate) fn own_index(&mut self, node: NodeId) -> usize {
        *self.me.get_or_insert_with(|| {
            self.disks.copies = 1;
            self.disks.all.push(Disk {
                node,
                away_ms: None,
                is_drained: true,
                is_failing: false,
                room: 0,
                retention_ms: None,
                clock_ahead_ms: None,
            });
            self.disks.all.len() - 1
        })
    }
}

impl FileKeeper {
    /// Sorted by name.
    pub(super) async fn roster(&self) -> Result<Vec<RosterEntry>, NodeError> {
        let (view, cloned) = (self.context.event_loop.view().await?, self.context.cloned_nodes());
        let entry = |(&node, seen): (&NodeId, &NodeView)| {
            let is_me = node == view.me;
            let is_temporary = if is_me { self.context.is_temporary } else { seen.is_temporary() };
            let name = seen.record.joined.as_ref().map(|it| &it.1).or(seen.advert.as_ref().map(|it| &it.name));
            (!is_temporary && !view.outsiders.contains(&node)).then(|| RosterEntry {
                node,
                name: name.cloned().unwrap_or_else(|| node.short()),
                is_connected: is_me || (seen.connected && seen.advert.is_some() && seen.presence() == Presence::Up),
                is_drained: seen.record.is_drained(),
                is_full: seen.capacity.is_disk_full(),
                is_cloned: cloned.contains(&node),
                incarnation: seen.version().0,
            })
        };
        let mut all: Vec<RosterEntry> = view.nodes.iter().filter_map(entry).collect();
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }

    pub(crate) async fn members(self: &Arc<Self>) -> Result<Members, NodeError> {
        let roster = self.roster().await?;
        let answers = join_all(roster.iter().map(|entry| self.status_of(entry))).await;
        let (mut all, mut statuses, mut copies, now) = (Vec::new(), Vec::new(), COPIES, unix_ms());
        let away_since = &mut lock(&self.state).away_since;
        for (entry, answer) in roster.iter().zip(answers) {
            let RosterEntry { node, is_drained, .. } = *entry;
            let rules = if node == self.context.me { self.own_rules() } else { self.stored_rules(node)? };
            copies = copies.max(rules.copies.unwrap_or(COPIES));
            let answers = answer.as_ref().is_some_and(|(it, _)| !it.is_disk_missing);
            if answers {
                away_since.remove(&node);
            }
            let away_ms = (!answers).then(|| now.abs_diff(*away_since.entry(node).or_insert(now)).max(1));
            let (status, clock_ahead_ms) = answer.unzip();
            let mut status: DiskStatus = status.unwrap_or_default();
            let (room, is_failing, retention_ms) = (status.room, status.is_failing, rules.retention_ms);
            all.push(Disk { node, away_ms, is_drained, is_failing, room, retention_ms, clock_ahead_ms });
            status.storage = NodeStorage {
                name: entry.name.clone(),
                id: node.to_string(),
                is_away: !answers,
                is_drained,
                ..status.storage
            };
            statuses.push(status);
        }
        let me = roster.iter().position(|entry| entry.node == self.context.me);
        Ok(Members { roster, statuses, disks: Disks::new(all, copies, millis(self.config.repair_after), now), me })
    }

    /// The time that most members have. `None` if they disagree, or do not answer soon. Nothing may be deleted for its
    /// age by the clock of one node.
    pub async fn agreed_unix_ms(self: &Arc<Self>) -> Option<u64> {
        let members = tokio::time::timeout(AGREED_MAX, self.members()).await.ok()?;
        let disks = members.inspect_err(|error| tracing::debug!(%error, "cannot compare the clocks")).ok()?.disks;
        disks.is_time_agreed.then_some(disks.now_unix_ms)
    }

    /// With how far its clock is ahead.
    async fn status_of(self: &Arc<Self>, entry: &RosterEntry) -> Option<(DiskStatus, i64)> {
        if entry.node == self.context.me {
            return Some((self.status().await.ok()?, 0));
        }
        let asked = Some(Instant::now()).filter(|_| entry.is_connected)?;
        let text = PeerCall::disk_status().within(STATUS_MAX).send(&self.context, entry.node).await.ok()?;
        let status: DiskStatus = from_text(&text)?;
        let ahead_ms = status.unix_ms.wrapping_sub(unix_ms()).wrapping_add(millis(asked.elapsed() / 2)).cast_signed();
        Some((status, ahead_ms))
    }

    pub(super) async fn status(self: &Arc<Self>) -> Result<DiskStatus, NodeError> {
        let this = self.clone();
        blocking(move || {
            let Self { context, replication, .. } = &*this;
            let space = || Ok::<_, NodeError>((replication.used_bytes(false)?, context.blobs.free_bytes()?));
            let space = space().ok().filter(|_| !files_disk::is_missing(&context.home));
            let ((used_bytes, free_bytes), max_bytes) =
                (space.unwrap_or_default(), replication.blobs_max.map(|max| max.0));
            let (state, (check, is_check_overdue)) = (lock(&this.state), this.checker.state());
            let (repaired_bytes, mut damaged) = (state.repaired_bytes, state.damaged.clone());
            damaged.retain(|it| {
                it.id.parse().is_ok_and(|id| context.blobs.has(id).is_none() && context.blobs.damaged_path(id).exists())
            });
            Ok(DiskStatus {
                unix_ms: unix_ms(),
                room: rules::keeping::room(free_bytes, used_bytes, max_bytes),
                is_failing: state.failed_at.is_some_and(|at| at.elapsed() < FAILING_FOR),
                is_disk_missing: space.is_none(),
                is_stuck_above_limit: state.is_stuck_above_limit && max_bytes.is_some_and(|max| used_bytes > max),
                is_check_overdue,
                journal_damage: replication.journal_damage(),
                cloned: context.cloned_nodes().iter().map(ToString::to_string).collect(),
                storage: NodeStorage {
                    has_reported: true,
                    used_bytes,
                    free_bytes,
                    max_bytes,
                    repaired_bytes,
                    check,
                    damaged,
                    ..NodeStorage::default()
                },
            })
        })
        .await
    }

    fn own_rules(&self) -> NodeRules {
        NodeRules {
            copies: Some(self.config.copies).filter(|&it| it != COPIES),
            retention_ms: self.retention.map(millis),
        }
    }

    fn stored_rules(&self, node: NodeId) -> Result<NodeRules, NodeError> {
        Ok(RULES.get(&self.context.store, node)?.unwrap_or_default())
    }

    /// Writes the rules of this node to the log if they have changed, and removes replaced secrets. After an error, the
    /// next pass tries it again.
    pub async fn publish(&self) {
        let publish = async {
            let (me, rules) = (self.context.me, self.own_rules());
            self.context.store.check_room()?;
            if !self.context.is_temporary && self.stored_rules(me)? != rules {
                self.context.event_loop.write(RULES.put(me, &rules)).await?;
            }
            self.private.tidy_secrets().await
        };
        if let Err(error) = publish.await {
            tracing::debug!(%error, "cannot publish the rules of this node, or tidy its secrets");
        }
    }
}
