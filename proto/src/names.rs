//! Which work a name means, if several jobs, sweeps or other kinds of work have it. The server's `lookup` finds the
//! candidates.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::entry::Position;
use crate::id::{JobId, NodeId};
use crate::job::{Dependency, Trigger};
use crate::pipeline::{Condition, Step};
use crate::time::{HLC_AHEAD_MAX, Hlc};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WorkKind {
    #[default]
    Job,
    Sweep,
    Pipeline,
    Schedule,
    Service,
    Workspace,
}

impl WorkKind {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        ["job", "sweep", "pipeline", "schedule", "service", "workspace"][self as usize]
    }

    /// Whether the cluster has at most one with each name. That name serves as its id.
    #[must_use]
    pub fn has_unique_name(self) -> bool {
        matches!(self, Self::Schedule | Self::Service | Self::Workspace)
    }
}

/// Anything that a user can name and stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedWork {
    pub kind: WorkKind,
    /// For a workspace, the id of its newest job.
    pub id: JobId,
    pub user: String,
    pub project: String,
    /// The entry of the log with which it began, if that is known.
    pub submitted: Option<(Position, Hlc)>,
}

/// The time of this node, and by how many milliseconds other nodes are ahead of it.
#[derive(Clone, Debug, Default)]
pub struct Clocks {
    pub now_unix_ms: u64,
    pub ahead_ms: BTreeMap<NodeId, i64>,
}

impl NamedWork {
    /// The node that accepted it.
    #[must_use]
    pub fn author(&self) -> Option<NodeId> {
        self.submitted.map(|(position, _)| position.log.author)
    }

    /// When it began, by the clock of this node. `None` if all its times are in the future. The hybrid clock stays
    /// ahead after a wall clock was set back, so the time in the id is the second choice.
    fn began(&self, clocks: &Clocks) -> Option<Hlc> {
        // The hybrid clock makes up for smaller differences.
        let is_large = |ms: u64| u128::from(ms) > HLC_AHEAD_MAX.as_millis();
        let ahead = self.author().and_then(|node| clocks.ahead_ms.get(&node).copied());
        // A wrong clock also moves the hybrid clocks of the other nodes.
        let is_one_wrong = clocks.ahead_ms.values().any(|ms| is_large(ms.unsigned_abs()));
        let ahead = ahead.filter(|_| is_one_wrong).unwrap_or(0);
        let of_id = Hlc { unix_ms: self.id.group.unix_ms(), counter: 0 };
        let times = self.submitted.filter(|_| !is_one_wrong).map(|(_, hlc)| hlc).into_iter().chain([of_id]);
        let mut times = times.map(|it| Hlc { unix_ms: it.unix_ms.saturating_add_signed(ahead.saturating_neg()), ..it });
        times.find(|time| !is_large(time.unix_ms.saturating_sub(clocks.now_unix_ms)))
    }
}

/// The work that `user` means in `project`. Their own comes first, then that of the project, then what ends by itself,
/// and then the newest. The log orders the work of one node, so clocks only compare the last work of different nodes.
#[must_use]
pub fn choose<'a>(named: &'a [NamedWork], user: &str, project: &str, clocks: &Clocks) -> Option<&'a NamedWork> {
    let nearness = |work: &NamedWork| (work.user == user, work.project == project, !work.kind.has_unique_name());
    let best = named.iter().map(nearness).max()?;
    let mut nearest: Vec<&NamedWork> = named.iter().filter(|work| nearness(work) == best).collect();
    nearest.sort_by_key(|work| (work.submitted, work.began(clocks), work.id));
    let last_of_node: BTreeMap<_, _> = nearest.into_iter().map(|work| (work.author(), work)).collect();

    last_of_node.into_values().max_by_key(|work| (work.began(clocks), work.id))
}

/// The dependencies of a job that comes after a pipeline. A dependency takes a skipped step for a failed one. So the
/// steps that a successful pipeline may skip only have to end, and the others decide.
#[must_use]
pub fn after_pipeline(steps: &[Step], trigger: Trigger) -> Vec<Dependency> {
    let deciding = match trigger {
        Trigger::AllSucceeded | Trigger::OneSucceeded => Some(Trigger::AllSucceeded),
        Trigger::AllFailed | Trigger::OneFailed => Some(Trigger::OneFailed),
        Trigger::AllDone | Trigger::OneDone => None,
    };
    let (mut optional, mut all) = (Vec::new(), Vec::new());
    for (step, on) in steps.iter().filter_map(|step| Some((step, JobId::only(step.job?)))) {
        let is_optional = Condition::parse(&step.condition).is_ok_and(|it| it.step().is_some())
            || matches!(step.when, Trigger::AllFailed | Trigger::OneFailed)
            || (step.when != Trigger::AllDone && step.needs.iter().any(|need| optional.contains(&need)));
        optional.extend(is_optional.then_some(&step.name));
        let own = deciding.filter(|_| !is_optional);
        let end = (own != Some(Trigger::AllSucceeded)).then_some(Trigger::AllDone);
        all.extend(own.into_iter().chain(end).map(|trigger| Dependency { on, trigger }));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::LogId;
    use crate::id::GroupId;

    const NOW: u64 = 1_000_000_000;
    const DAY: i64 = 86_400_000;

    /// The `seq`th job, one second after the one before it, on a node whose clock is `ahead`.
    fn job(seq: u64, node: u8, ahead: i64) -> NamedWork {
        let unix_ms = (NOW - 60_000 + seq * 1_000).saturating_add_signed(ahead);
        let position = Position { log: LogId { author: NodeId([node; 32]), incarnation: 1 }, seq };
        NamedWork {
            kind: WorkKind::Job,
            id: JobId::only(GroupId::v7(unix_ms, [node; 10])),
            user: "ada".to_owned(),
            project: "p".to_owned(),
            submitted: Some((position, Hlc { unix_ms, counter: 0 })),
        }
    }

    fn chosen(named: &[NamedWork], ahead: &[i64]) -> Option<NamedWork> {
        let ahead_ms = (0..).map(|node| NodeId([node; 32])).zip(ahead.iter().copied()).collect();
        choose(named, "ada", "p", &Clocks { now_unix_ms: NOW, ahead_ms }).cloned()
    }

    #[test]
    fn nearer_work_comes_before_newer_work() {
        let of =
            |seq, user: &str, project: &str| NamedWork { user: user.into(), project: project.into(), ..job(seq, 0, 0) };
        let service = NamedWork { kind: WorkKind::Service, ..job(3, 0, 0) };
        let all = [job(2, 0, 0), job(1, 0, 0), service, of(4, "ada", "q"), of(5, "bob", "p"), of(6, "bob", "q")];
        for first in 0..=all.len() {
            assert_eq!(chosen(&all[first..], &[]).as_ref(), all.get(first));
        }
    }

    #[test]
    fn the_later_job_is_chosen_whatever_the_clocks_show() {
        for first in [-DAY, 0, DAY] {
            for second in [-DAY, 0, DAY] {
                assert_eq!(chosen(&[job(1, 0, first), job(2, 0, second)], &[]), Some(job(2, 0, second)));
                assert_eq!(chosen(&[job(1, 0, first), job(2, 1, second)], &[first, second]), Some(job(2, 1, second)));
            }
        }
    }

    #[test]
    fn a_clock_that_was_set_back_hides_no_job() {
        assert_eq!(chosen(&[job(1, 0, DAY), job(2, 1, 0)], &[]), Some(job(2, 1, 0)));
        let after_it = NamedWork { id: job(3, 0, 0).id, ..job(3, 0, DAY) };
        assert_eq!(chosen(&[job(2, 1, 0), after_it.clone()], &[]), Some(after_it));
    }

    #[test]
    fn a_hybrid_clock_that_a_wrong_one_has_moved_does_not_count() {
        let dragged = NamedWork { id: job(1, 0, 0).id, ..job(1, 0, 5_000) };
        assert_eq!(chosen(&[dragged, job(2, 1, DAY)], &[0, DAY]), Some(job(2, 1, DAY)));
    }
}
