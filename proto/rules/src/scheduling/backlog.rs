//! The waiting jobs of a coordinator, grouped by their requirements.
//!
//! Jobs of one user and project with equal requirements form a *class*. They fit on the same nodes and have the same
//! priority. 100,000 single jobs of one user form one class, so placing and announcing them costs as much as for one
//! job. Owned by [`crate::scheduling::coordinator`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::model::capacity::Requirement;
use proto::model::id::{GroupId, NodeId};
use proto::model::job::GroupSpec;
use proto::model::time::Timestamp;

/// The common properties of waiting jobs. Classes with a higher priority come first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Class {
    pub(crate) priority: Reverse<i32>,
    pub(crate) user: String,
    pub(crate) project: String,
    pub(crate) requirement: Requirement,
    /// Whether an administrator has put these jobs first.
    pub(crate) is_first: bool,
}

/// The waiting groups of a class.
#[derive(Debug, Default)]
pub(crate) struct ClassQueue {
    /// Number of waiting jobs in each group, the oldest group first.
    pub(crate) groups: BTreeMap<GroupId, u64>,
    /// The arrays among them that have begun.
    begun: BTreeSet<GroupId>,
    /// When one of its jobs was last offered, in milliseconds since 1970.
    pub(crate) served_unix_ms: u64,
    pub(crate) jobs: u64,
    /// Nodes that recently refused a job of this class. They get no offers before the given time.
    busy: BTreeMap<NodeId, Timestamp>,
    /// Nodes that asked for jobs of this class but could not use any. The class is not announced to them before the
    /// given time.
    useless: BTreeMap<NodeId, Timestamp>,
    /// Whether this class was announced to the other nodes.
    is_announced: bool,
}

/// All groups with jobs that could start now if a node had room.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    classes: BTreeMap<Arc<Class>, ClassQueue>,
    class_of: BTreeMap<GroupId, Arc<Class>>,
    /// Number of classes that were not announced yet.
    unannounced: usize,
}

impl Class {
    fn of(spec: &GroupSpec, is_first: bool) -> Self {
        Self {
            is_first,
            priority: Reverse(spec.priority),
            user: spec.user.clone(),
            project: spec.project.clone(),
            requirement: spec.requirement.clone(),
        }
    }

    /// Whether these are equal jobs of the same user, with a higher priority.
    pub(crate) fn is_more_urgent_than(&self, other: &Self) -> bool {
        self.priority < other.priority
            && !other.is_first
            && (&self.user, &self.requirement) == (&other.user, &other.requirement)
    }

    fn is_of(&self, spec: &GroupSpec) -> bool {
        self.priority.0 == spec.priority
            && self.user == spec.user
            && self.project == spec.project
            && self.requirement == spec.requirement
    }
}

impl ClassQueue {
    /// The groups in the order of [`crate::scheduling::order::OwnRank`].
    pub(crate) fn in_order(&self) -> impl Iterator<Item = GroupId> {
        self.groups.keys().filter(|group| !self.begun.contains(group)).chain(&self.begun).copied()
    }

    pub(crate) fn is_busy(&self, node: NodeId, now: Timestamp) -> bool {
        self.busy.get(&node).is_some_and(|&until| now < until)
    }

    pub(crate) fn is_useless(&self, node: NodeId, now: Timestamp) -> bool {
        self.useless.get(&node).is_some_and(|&until| now < until)
    }

    /// Whether the last announcement to `node` may have lacked this class.
    pub(crate) fn may_be_unknown_to(&self, node: NodeId, now: Timestamp) -> bool {
        !self.is_announced || self.is_useless(node, now)
    }
}

impl Backlog {
    /// Sets the number of jobs of `group` that wait. 0 removes the group.
    pub(crate) fn set(&mut self, group: GroupId, spec: &GroupSpec, is_first: bool, waiting: u64) {
        let known = self.class_of.get(&group).cloned();
        if waiting == 0 || known.as_ref().is_some_and(|class| !class.is_of(spec) || class.is_first != is_first) {
            self.remove(group);
        }
        if waiting == 0 {
            return;
        }
        let class = self.class_of.get(&group).cloned().unwrap_or_else(|| {
            let class = Class::of(spec, is_first);
            let known = self.classes.get_key_value(&class).map(|(known, _)| known.clone());
            let class = known.unwrap_or_else(|| Arc::new(class));
            self.class_of.insert(group, class.clone());
            class
        });
        let unannounced = &mut self.unannounced;
        let queue = self.classes.entry(class).or_insert_with(|| {
            *unannounced += 1;
            ClassQueue::default()
        });
        let before = queue.groups.insert(group, waiting).unwrap_or(0);
        queue.jobs = queue.jobs + waiting - before;
    }

    fn queue_of(&mut self, group: GroupId) -> Option<&mut ClassQueue> {
        self.classes.get_mut(self.class_of.get(&group)?)
    }

    /// Remembers that a job of the array `group` has started, if others wait.
    pub(crate) fn note_begun(&mut self, group: GroupId) {
        self.queue_of(group).into_iter().for_each(|queue| queue.begun.extend([group]));
    }

    pub(crate) fn note_served(&mut self, group: GroupId, now_unix_ms: u64) {
        self.queue_of(group).into_iter().for_each(|queue| queue.served_unix_ms = now_unix_ms);
    }

    /// Removes `group` from the backlog.
    pub(crate) fn remove(&mut self, group: GroupId) {
        let Some(class) = self.class_of.remove(&group) else { return };
        let Some(queue) = self.classes.get_mut(&class) else { return };
        queue.jobs -= queue.groups.remove(&group).unwrap_or(0);
        queue.begun.remove(&group);
        if queue.groups.is_empty() {
            self.unannounced -= usize::from(!queue.is_announced);
            self.classes.remove(&class);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.classes.is_empty()
    }

    /// Whether there are classes that were not announced yet.
    pub(crate) fn has_news(&self) -> bool {
        self.unannounced > 0
    }

    /// The equal jobs of the same user that wait with a higher priority.
    pub(crate) fn more_urgent_than<'a>(&'a self, class: &'a Class) -> impl Iterator<Item = &'a ClassQueue> {
        let urgent = self.classes.iter().take_while(|(other, _)| other.priority < class.priority);
        urgent.filter(|(other, _)| other.is_more_urgent_than(class)).map(|(_, queue)| queue)
    }

    /// Marks all classes as announced.
    pub(crate) fn note_announced(&mut self) {
        if std::mem::take(&mut self.unannounced) > 0 {
            self.classes.values_mut().for_each(|queue| queue.is_announced = true);
        }
    }

    /// Remembers that `node` refused a job of this class.
    pub(crate) fn note_busy(&mut self, group: GroupId, node: NodeId, until: Timestamp) {
        if let Some(queue) = self.queue_of(group) {
            queue.busy.insert(node, until);
        }
    }

    /// Remembers that `node` asked for jobs of this class but could not use any.
    pub(crate) fn note_useless(&mut self, group: GroupId, node: NodeId, until: Timestamp) {
        if let Some(queue) = self.queue_of(group) {
            queue.useless.insert(node, until);
        }
    }

    pub(crate) fn classes(&self) -> impl Iterator<Item = (&Arc<Class>, &ClassQueue)> + Clone {
        self.classes.iter()
    }

    pub(crate) fn queue(&self, class: &Class) -> Option<&ClassQueue> {
        self.classes.get(class)
    }

    /// The class of `group`. `None` if no job of the group waits.
    pub(crate) fn class_of(&self, group: GroupId) -> Option<&Arc<Class>> {
        self.class_of.get(&group)
    }

    /// Checks that the totals match the groups.
    pub(crate) fn check_invariants(&self) {
        let mut groups = 0;
        for (class, queue) in &self.classes {
            assert_eq!(
                queue.jobs,
                queue.groups.values().sum::<u64>(),
                "the number of jobs of a class must match its groups"
            );
            assert!(queue.groups.values().all(|&waiting| waiting > 0), "groups without waiting jobs must be removed");
            assert!(
                queue.groups.keys().all(|group| self.class_of.get(group) == Some(class)),
                "each group must refer to its class"
            );
            assert!(queue.begun.iter().all(|it| queue.groups.contains_key(it)), "a group that has begun must wait");
            groups += queue.groups.len();
        }
        assert_eq!(groups, self.class_of.len(), "each waiting group must have one class");
        let unannounced = self.classes.values().filter(|queue| !queue.is_announced).count();
        assert_eq!(unannounced, self.unannounced, "the number of unannounced classes must be correct");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{TWO, group, spec};

    #[test]
    fn equal_jobs_share_a_class_until_the_last_is_placed() {
        let mut backlog = Backlog::default();
        for (number, cpu_milli, waiting) in [(1, 1_000, 3), (2, 1_000, 1), (3, 2_000, 1)] {
            backlog.set(group(number), &spec(cpu_milli), false, waiting);
            backlog.check_invariants();
        }
        let sizes = |backlog: &Backlog| backlog.classes().map(|(_, queue)| queue.jobs).collect::<Vec<_>>();
        assert_eq!(sizes(&backlog), [4, 1]);
        assert!(backlog.has_news());
        backlog.note_announced();
        backlog.set(group(4), &spec(1_000), false, 1);
        assert!(!backlog.has_news(), "this class was already announced");
        backlog.note_busy(group(1), TWO, Timestamp(9));
        let class = backlog.class_of(group(2)).expect("it waits").clone();
        let queue = backlog.queue(&class).expect("it waits");
        assert!(queue.is_busy(TWO, Timestamp(8)) && !queue.is_busy(TWO, Timestamp(9)));
        for number in [1, 2, 3, 4] {
            backlog.set(group(number), &spec(1_000), false, 0);
            backlog.check_invariants();
        }
        assert!(backlog.is_empty());
    }

    #[test]
    fn a_group_whose_specification_changed_changes_its_class() {
        let mut backlog = Backlog::default();
        backlog.set(group(1), &spec(1_000), false, 2);
        backlog.set(group(1), &spec(2_000), false, 2);
        backlog.check_invariants();
        assert_eq!(backlog.classes().count(), 1);
    }

    #[test]
    fn a_class_keeps_its_busy_nodes_while_the_same_jobs_wait() {
        let mut backlog = Backlog::default();
        let one = spec(1_000);
        backlog.set(group(1), &one, false, 2);
        backlog.note_busy(group(1), TWO, Timestamp(9));
        backlog.note_useless(group(1), TWO, Timestamp(5));
        backlog.set(group(1), &one, false, 1);
        let class = backlog.class_of(group(1)).expect("it waits").clone();
        let queue = backlog.queue(&class).expect("it waits");
        assert!(queue.is_busy(TWO, Timestamp(8)) && queue.is_useless(TWO, Timestamp(4)));
        assert!(!queue.is_useless(TWO, Timestamp(5)));
        for other in [
            GroupSpec { priority: 1, ..one.clone() },
            GroupSpec { user: "bob".to_owned(), ..one.clone() },
            GroupSpec { project: "speech".to_owned(), ..one },
            spec(2_000),
        ] {
            backlog.set(group(1), &other, false, 1);
            backlog.check_invariants();
            let next = backlog.class_of(group(1)).expect("it waits");
            assert!(*next != class && !backlog.queue(next).expect("it waits").is_busy(TWO, Timestamp(8)));
        }
    }
}
