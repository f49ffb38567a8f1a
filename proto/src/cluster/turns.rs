//! The turn of a job that needs more room than was free. It is a tag of its group, so a restart or a take-over changes no
//! turn, and every node shows the same queue.

use crate::history::event::{Event, Mark};
use crate::history::record::GroupRecord;
use crate::model::id::{GroupId, JobId, NodeId};

/// Turns are separated by commas. Each is its time and the ids of its nodes, separated by spaces.
const TURNS_TAG: &str = "fnode=turns";

/// One waiting job of `group` comes before all jobs without a turn. Older turns come first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldTurn {
    pub since_unix_ms: u64,
    pub group: GroupId,
    /// The nodes that empty for it. There are none while it only waits for its quota.
    pub nodes: Vec<NodeId>,
}

/// The event that replaces all turns of `group`.
#[must_use]
pub fn turns_event(group: GroupId, turns: &[HeldTurn]) -> Event {
    let text = |turn: &HeldTurn| {
        let words = std::iter::once(turn.since_unix_ms.to_string()).chain(turn.nodes.iter().map(NodeId::to_string));
        Vec::from_iter(words).join(" ")
    };
    let (key, value) = (TURNS_TAG.to_owned(), Vec::from_iter(turns.iter().map(text)).join(","));
    let mark = if turns.is_empty() { Mark::Untagged { key } } else { Mark::Tagged { key, value } };
    Event::Marked { job: JobId::only(group), mark }
}

/// A job of `group` starts on `node`. That uses up the turn for this node, or else the oldest one.
pub fn use_turn(turns: &mut Vec<HeldTurn>, group: GroupId, node: NodeId) -> Option<HeldTurn> {
    let own = turns.iter().enumerate().filter(|(_, turn)| turn.group == group);
    let (at, _) = own.min_by_key(|(_, turn)| (!turn.nodes.contains(&node), turn.since_unix_ms))?;
    Some(turns.remove(at))
}

impl GroupRecord {
    /// `group` is the id of this record.
    #[must_use]
    pub fn turns(&self, group: GroupId) -> Vec<HeldTurn> {
        let turn = |text: &str| {
            let mut words = text.split(' ');
            let since_unix_ms = words.next()?.parse().ok()?;
            Some(HeldTurn { since_unix_ms, group, nodes: words.filter_map(|node| node.parse().ok()).collect() })
        };
        let text = self.marks.tags.get(TURNS_TAG).and_then(|(_, text)| text.as_deref());
        text.into_iter().flat_map(|text| text.split(',')).filter_map(turn).collect()
    }
}
