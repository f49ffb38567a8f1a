//! How many jobs of a group the quotas allow now. One node coordinates all groups under quotas, so it knows all their
//! offers. Later jobs must not delay the first waiting job under each quota, so they cannot starve it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Coordinator;
use super::claimants::Claimant;
use super::quota_backfill::QuotaGap;
use crate::backlog::Class;
use crate::core_io::Now;
use crate::id::GroupId;
use crate::injected_bug::{InjectedBug, is_injected};
use crate::job::GroupSpec;
use crate::people::{Ledger, QuotaReached, cost};
use crate::reserved::KeptQuota;
use crate::scheduling::seniority::{Seniority, waiting_since};
use crate::time::Timestamp;
use crate::view::View;

/// Maximum number of groups in each list of the notes for other nodes, and of those that are searched for a short job.
const GROUPS_MAX: usize = 256;

/// The first waiting job under a quota.
#[derive(Clone, Debug)]
pub(super) struct QuotaHead {
    pub(super) group: GroupId,
    pub(super) class: Arc<Class>,
    since: Timestamp,
    /// Until a job of it starts, it stays first while smaller jobs wait, whatever the shares become.
    keeps_turn: bool,
    /// Whether it is only the first among those that can start while the real first job waits for its nodes.
    pub(super) is_stand_in: bool,
    pub(super) has_room: bool,
    /// Whether later jobs have got its quota while it waits for the nodes that it claims.
    pub(super) has_lent: bool,
    pub(super) gap: Option<QuotaGap>,
}

impl QuotaHead {
    fn is_of(&self, group: GroupId, class: Option<&Arc<Class>>, spec: &GroupSpec) -> bool {
        Some(&self.class) == class && (spec.options.nodes.is_none() || self.group == group)
    }
}

/// Whether a job can start without delaying the `heads` before it, which have long waited for their nodes.
/// Later jobs would otherwise take all the quota that these leave, for as long as their nodes are busy.
fn may_stand_in(now: Now, spec: &GroupSpec, heads: &[QuotaHead], view: &View) -> bool {
    let leaves_room = |(head, first): (&QuotaHead, &GroupSpec)| {
        let fits_beside = || {
            let mut alone = Ledger::default();
            alone.change(first, 1, 0);
            view.policy.room(&alone, &spec.user, &spec.project, &spec.whole_requirement()).is_ok()
        };
        let gap = head.gap.as_ref().filter(|gap| gap.is_before_claim && may_pass(spec, first));
        !head.is_stand_in
            && head.since + view.overdue_after <= now.at
            && gap.is_some_and(|gap| spec.ends_before(now.unix_ms, gap.until_unix_ms) || fits_beside())
    };
    let before = heads.iter().filter_map(|head| Some((head, view.spec(head.group)?)));
    let mut before = before.filter(|(_, first)| view.policy.shared_quota(first, spec).is_some()).peekable();
    before.peek().is_some() && before.all(leaves_room)
}

/// Equal jobs wait for the same room, so they only take turns.
fn may_pass(spec: &GroupSpec, first: &GroupSpec) -> bool {
    spec.requirement != first.requirement || spec.node_count() != first.node_count()
}

impl Coordinator {
    /// What all users and projects use. The log says it for the groups of other coordinators. For its own groups, this
    /// node also knows the jobs that have not started yet.
    pub(super) fn ledger(&self, view: &View) -> Ledger {
        let mut ledger = view.ledger.clone();
        for group in &self.active {
            let Some((spec, live)) = view.spec(*group).zip(view.groups.get(group)) else { continue };
            let assigned = i64::try_from(self.groups[group].jobs.assignments().len()).unwrap_or(i64::MAX);
            ledger.change(spec, assigned - i64::from(live.record.tally.running), 0);
        }
        ledger
    }

    /// Like [`Self::ledger`], but empty if no quota needs it.
    pub(super) fn ledger_for_quotas(&self, view: &View) -> Ledger {
        if view.policy.limits_running() { self.ledger(view) } else { Ledger::default() }
    }

    /// The number of further jobs of `group` for which the quotas have room.
    pub(crate) fn quota_room(&self, group: GroupId, view: &View) -> Result<u64, QuotaReached> {
        match view.spec(group).filter(|spec| view.policy.limits(spec)) {
            Some(spec) => view.policy.room(&self.ledger(view), &spec.user, &spec.project, &spec.whole_requirement()),
            None => Ok(u64::MAX),
        }
    }

    /// The number of further jobs of `group`, or of their ranks, that this node may offer now.
    pub(super) fn allowed(&self, now: Now, ledger: &Ledger, group: GroupId, view: &View) -> u64 {
        let Some(spec) = view.spec(group).filter(|spec| view.policy.limits(spec)) else { return u64::MAX };
        if view.quota_coordinator(group).is_some_and(|node| node != view.me) {
            return 0;
        }
        let mut before = self.heads_before(group, spec, view);
        before.retain(|(_, _, gap)| gap.is_none_or(|gap| !spec.ends_before(now.unix_ms, gap.until_unix_ms)));
        room_beside(ledger, spec, &before, view)
    }

    /// The first jobs that `group` must not delay, and the gaps before them that it may use.
    fn heads_before<'a>(&'a self, group: GroupId, spec: &GroupSpec, view: &'a View) -> Vec<HeadBefore<'a>> {
        let own = self.backlog.class_of(group).or(self.spanning.class_of(group));
        let before = self.quota_heads.iter().take_while(|head| !head.is_of(group, own, spec));
        let before = before.filter(|head| head.keeps_turn).filter_map(|head| {
            let first = view.spec(head.group).filter(|first| view.policy.shared_quota(first, spec).is_some())?;
            let is_outranked = head.is_stand_in && first.user == spec.user && first.priority < spec.priority;
            (!is_outranked).then(|| (head.group, first, head.gap.as_ref().filter(|_| may_pass(spec, first))))
        });
        before.collect()
    }

    /// The first of the `groups` of one class of which the quotas allow a job. A later one may have a shorter timeout.
    pub(super) fn first_allowed(
        &self,
        now: Now,
        ledger: &Ledger,
        mut groups: impl Iterator<Item = GroupId>,
        view: &View,
    ) -> Option<GroupId> {
        let is_allowed = |group: &GroupId| self.allowed(now, ledger, *group, view) > 0;
        let first = groups.next()?;
        if is_allowed(&first) {
            return Some(first);
        }
        let before = self.heads_before(first, view.spec(first)?, view);
        let ends = before.iter().filter_map(|(_, _, gap)| Some((*gap)?.until_unix_ms));
        let until_unix_ms = ends.filter(|&until| now.unix_ms < until).min()?;
        let is_short = |group: &GroupId| view.spec(*group).is_some_and(|it| it.ends_before(now.unix_ms, until_unix_ms));
        groups.take(GROUPS_MAX).find(is_short).filter(is_allowed)
    }

    /// `count` jobs of `group` were offered, so its class has had its turn.
    pub(super) fn end_quota_turn(&mut self, now: Now, group: GroupId, count: usize, view: &View) {
        let Some(spec) = view.spec(group).filter(|spec| view.policy.limits(spec)) else { return };
        self.quota_turns.insert(spec.user.clone(), now.at);
        for head in &mut self.quota_heads {
            head.keeps_turn &= head.group != group;
            let Some(gap) = &mut head.gap else { continue };
            head.has_lent |= gap.is_before_claim;
            if !spec.ends_before(now.unix_ms, gap.until_unix_ms) {
                gap.staying.change(spec, i64::try_from(count).unwrap_or(i64::MAX), 0);
            }
        }
    }

    /// The waiting classes that fit into their quotas, but could delay the first job under one of them.
    pub(crate) fn kept_quotas(&self, now: Now, view: &View) -> Vec<KeptQuota> {
        if self.quota_heads.is_empty() {
            return Vec::new();
        }
        let ledger = self.ledger(view);
        // The youngest group of a class waits longest.
        let of_classes = self.backlog.classes().filter_map(|(_, queue)| queue.groups.keys().next_back());
        let groups = of_classes.chain(self.spanning.classes().flat_map(|(_, queue)| queue.groups.keys()));
        let kept = groups.take(GROUPS_MAX).filter_map(|&waiting| {
            let spec = view.spec(waiting).filter(|spec| view.policy.limits(spec))?;
            let fits = |before: &[HeadBefore]| room_beside(&ledger, spec, before, view) >= spec.node_count().min.into();
            let before = self.heads_before(waiting, spec, view);
            let count = (0..=before.len()).find(|&count| !fits(&before[..count]))?;
            let (first, ..) = *before[..count].last()?;
            let ends = before.iter().map(|(_, _, gap)| gap.map_or(0, |gap| gap.until_unix_ms));
            Some(KeptQuota { waiting, first, until_unix_ms: ends.min().filter(|&it| now.unix_ms < it).unwrap_or(0) })
        });
        kept.collect()
    }

    /// The running groups that count in a quota with more nodes than they have.
    pub(crate) fn elastic_groups(&self, view: &View) -> Vec<GroupId> {
        let is_elastic = |group: &GroupId| {
            let Some((spec, live)) = view.spec(*group).zip(view.groups.get(group)) else { return false };
            let most = spec.node_count().max as usize;
            spec.options.nodes.is_some()
                && view.policy.limits(spec)
                && live
                    .jobs
                    .values()
                    .any(|job| (1..most).contains(&job.attempts.values().filter(|it| it.is_running()).count()))
        };
        self.active.iter().copied().filter(is_elastic).take(GROUPS_MAX).collect()
    }

    pub(super) fn head_of(&self, claimant: &Claimant) -> Option<&QuotaHead> {
        let group = claimant.job.group;
        let class = claimant.class.as_ref().or(self.spanning.class_of(group));
        self.quota_heads.iter().find(|head| head.is_of(group, class, claimant.spec))
    }

    /// Whether this job has long kept others from a quota that has room. Its claim tells which of them cannot delay it.
    pub(super) fn idles_quota(&self, now: Now, claimant: &Claimant, view: &View) -> bool {
        let kept = view.nodes.get(&view.me).map(|own| own.notes.kept_quotas.as_slice()).unwrap_or_default();
        self.head_of(claimant).is_some_and(|head| {
            head.since + view.reserve_after <= now.at && kept.iter().any(|kept| kept.first == head.group)
        })
    }

    /// Finds the first waiting job under each quota.
    pub(super) fn order_under_quotas(&mut self, now: Now, view: &View) {
        if (self.quota_heads.is_empty() && !view.policy.limits_running()) || is_injected(InjectedBug::NoQuotaTurn) {
            return;
        }
        let ledger = self.ledger(view);
        let mut heads = Vec::new();
        let mut served = BTreeSet::new();
        let order = self.waiting_under_quotas(now, &ledger, view);
        for (at, &(group, spec, class)) in order.iter().enumerate() {
            let quotas = view.policy.quotas_of(&spec.user, &spec.project).into_iter();
            let quotas = Vec::from_iter(quotas.map(|(holder, _)| (holder, spec.requirement.gpus > 0)));
            // A job that an urgent one has passed comes next.
            let is_stand_in = quotas.iter().all(|it| served.contains(it)) && !self.holds_turn(group, &order, view);
            if (is_stand_in && !may_stand_in(now, spec, &heads, view))
                || view.policy.check_size(spec).is_err()
                || !self.has_fit_node(now, group, view)
            {
                continue;
            }
            served.extend(quotas);
            let has_room = view.policy.room(&ledger, &spec.user, &spec.project, &spec.whole_requirement()).is_ok();
            let before = self.quota_heads.iter().find(|head| head.group == group && head.keeps_turn);
            let mut head = QuotaHead {
                group,
                class: class.clone(),
                since: before.map_or(now.at, |head| head.since),
                keeps_turn: true,
                is_stand_in,
                has_room,
                has_lent: !has_room && before.is_some_and(|head| head.has_lent),
                gap: None,
            };
            let could_pass =
                |other: &GroupSpec| may_pass(other, spec) && view.policy.shared_quota(spec, other).is_some();
            let known = before.and_then(|head| head.gap.as_ref());
            if known.is_some() || order[at + 1..].iter().any(|(_, other, _)| could_pass(other)) {
                head.gap = self.gap_before(now, &head, known, &ledger, view);
            }
            head.has_lent &= head.gap.as_ref().is_some_and(|gap| gap.is_before_claim);
            heads.push(head);
        }
        let visible = |head: &QuotaHead| {
            (head.group, head.has_room, head.gap.as_ref().map(|gap| (gap.until_unix_ms > 0, gap.staying != ledger)))
        };
        if !heads.iter().map(visible).eq(self.quota_heads.iter().map(visible)) {
            self.needs_placement = true;
            self.backlog.announce_again();
            self.gatherings.look_now();
        }
        self.quota_heads = heads;
    }

    /// The first group of each class under a quota, in the order of their turn.
    fn waiting_under_quotas<'a>(&'a self, now: Now, ledger: &Ledger, view: &'a View) -> Vec<WaitingClass<'a>> {
        let first = self.backlog.classes().chain(self.spanning.classes()).filter_map(|(class, queue)| {
            let group = queue.in_turn(now, view).next()?;
            Some((group, view.spec(group).filter(|spec| view.policy.limits(spec))?, class))
        });
        let mut order = Vec::from_iter(first);
        // A quota frees room when a job ends, and its user then often has the same share as those who had no turn yet.
        order.sort_by_cached_key(|&(group, spec, _)| {
            let turn = view.turn_of(now.unix_ms, ledger, group, spec);
            (turn.is_first, turn.share, self.quota_turns.get(&spec.user).copied(), turn)
        });
        let seniority = |group: GroupId, spec: &GroupSpec| {
            Seniority::new(
                now,
                &spec.user,
                waiting_since(now.unix_ms, group, view.last_start_unix_ms(group), view),
                view,
            )
        };
        let holds_turn = Vec::from_iter(order.iter().map(|it| it.0).filter(|&it| self.holds_turn(it, &order, view)));
        for at in 1..order.len() {
            let (group, spec, class) = order[at];
            let has_turn = holds_turn.contains(&group);
            let own = seniority(group, spec);
            if !(has_turn || (own.is_overdue && is_large(spec, &order, view))) {
                continue;
            }
            let is_own_urgent =
                |(_, other, _): &WaitingClass| other.user == spec.user && other.priority > spec.priority;
            let stays_before = |waiting @ &(other_group, other, other_class): &WaitingClass| {
                let is_small = size(other) <= size(spec) / 2 && other.whole_requirement().gpus <= 1;
                let theirs = seniority(other_group, other);
                let theirs = if is_small { theirs.of_small_job(view) } else { theirs };
                let is_earlier = holds_turn.contains(&other_group) || !(has_turn || own.passes(theirs));
                (other_class.is_first && !class.is_first) || (is_earlier && !is_own_urgent(waiting))
            };
            let to = order[..at].iter().rposition(stays_before).map_or(0, |before| before + 1);
            order[to..=at].rotate_right(1);
            // Its user's urgent jobs move with it. If it stayed behind them, another job would get a turn, too.
            order[to..=at].sort_by_key(|it| !is_own_urgent(it));
        }
        order
    }

    /// Whether `group` was the first under its quota, and smaller jobs wait there. Among equal jobs, the shares decide.
    fn holds_turn(&self, group: GroupId, waiting: &[WaitingClass], view: &View) -> bool {
        self.quota_heads.iter().any(|head| head.group == group && head.keeps_turn && !head.is_stand_in)
            && view.spec(group).is_some_and(|spec| is_large(spec, waiting, view))
    }
}

/// The first group of a class, and its specification.
type WaitingClass<'a> = (GroupId, &'a GroupSpec, &'a Arc<Class>);

fn size(spec: &GroupSpec) -> u32 {
    cost(&spec.requirement).saturating_mul(spec.node_count().min)
}

/// Whether a `waiting` job could take the quota of `spec` in smaller pieces.
fn is_large(spec: &GroupSpec, waiting: &[WaitingClass], view: &View) -> bool {
    waiting.iter().any(|(_, other, _)| size(other) < size(spec) && view.policy.shared_quota(spec, other).is_some())
}

/// The group and the specification of a first job, and the gap before it.
type HeadBefore<'a> = (GroupId, &'a GroupSpec, Option<&'a QuotaGap>);

/// The number of jobs of `spec` that fit now, and also beside the jobs `before` when these start.
fn room_beside(ledger: &Ledger, spec: &GroupSpec, before: &[HeadBefore], view: &View) -> u64 {
    let room = |ledger: &Ledger| view.policy.room(ledger, &spec.user, &spec.project, &spec.requirement).unwrap_or(0);
    let beside_all = |ledger: &Ledger| {
        let mut ledger = ledger.clone();
        before.iter().for_each(|(_, first, _)| ledger.change(first, 1, 0));
        room(&ledger)
    };
    let now = room(ledger);
    if now == 0 || before.is_empty() {
        return now;
    }
    let then = before.iter().map(|(_, _, gap)| gap.map_or(0, |gap| beside_all(&gap.staying))).min();
    now.min(beside_all(ledger).max(then.unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capacity::Reservation;
    use crate::feature::Feature;
    use crate::id::NodeId;
    use crate::test_support::{ME, TWO, array, at, did, edit_group, group, spec, submitted, view};

    /// The project may use four CPUs. Group 1 is a job of bob that needs all of them, and group 2 an array of ada.
    /// A job of eve with one CPU runs at another coordinator.
    fn lab(priority: i32) -> (Coordinator, View) {
        let mut coordinator = Coordinator::default();
        let mut view = view(&[TWO]);
        view.policy.apply("quota/vision", Some(r#"{"cpu_milli":4000}"#));
        view.ledger.change(&GroupSpec { user: "eve".to_owned(), ..spec(1_000) }, 1, 0);
        let user = if priority == 0 { "ada" } else { "bob" }.to_owned();
        let specs = [GroupSpec { user: "bob".to_owned(), ..spec(4_000) }, GroupSpec { user, priority, ..array(9) }];
        for (number, spec) in (1..).zip(specs) {
            submitted(&mut view, group(number), spec, 1, ME);
            did(|out| coordinator.on_group(at(0), group(number), true, &view, out));
        }
        (coordinator, view)
    }

    fn placed(coordinator: &mut Coordinator, view: &View) -> [usize; 2] {
        coordinator.urgent = true;
        did(|out| coordinator.work(at(0), false, Reservation::default, view, out));
        [1, 2].map(|number| coordinator.groups[&group(number)].jobs.assignments().len())
    }

    #[test]
    fn a_large_job_blocks_later_ones_under_its_quota_and_keeps_its_turn() {
        let (mut coordinator, mut view) = lab(0);
        assert_eq!(placed(&mut coordinator, &view), [0, 0]);
        view.ledger.change(&GroupSpec { user: "bob".to_owned(), project: "other".to_owned(), ..spec(1_000) }, 9, 0);
        assert_eq!(placed(&mut coordinator, &view), [0, 0], "although ada now has the lower share");
        view.ledger.change(&GroupSpec { user: "eve".to_owned(), ..spec(1_000) }, -1, 0);
        assert_eq!(placed(&mut coordinator, &view), [1, 0]);
    }

    #[test]
    fn it_keeps_its_turn_when_an_equal_or_an_urgent_job_arrives() {
        let equal = GroupSpec { user: "ada".to_owned(), ..spec(4_000) };
        let urgent = GroupSpec { user: "bob".to_owned(), priority: 1, ..spec(1_000) };
        for (later, of_bob, runs) in [(equal, 9, 0), (urgent, 0, 1)] {
            let (mut coordinator, mut view) = lab(0);
            assert_eq!(placed(&mut coordinator, &view), [0, 0]);
            let elsewhere = GroupSpec { user: "bob".to_owned(), project: "other".to_owned(), ..spec(1_000) };
            view.ledger.change(&elsewhere, of_bob, 0);
            submitted(&mut view, group(3), later, 1, ME);
            did(|out| coordinator.on_group(at(0), group(3), true, &view, out));
            for _ in 0..3 {
                assert_eq!(placed(&mut coordinator, &view), [0, 0], "the array of ada has the lower share");
            }
            assert_eq!(coordinator.groups[&group(3)].jobs.assignments().len(), runs);
        }
    }

    #[test]
    fn an_urgent_job_of_its_user_gives_no_other_large_job_a_turn_before_it() {
        let (mut coordinator, mut view) = lab(0);
        assert_eq!(placed(&mut coordinator, &view), [0, 0]);
        view.ledger.change(&GroupSpec { user: "bob".to_owned(), project: "other".to_owned(), ..spec(1_000) }, 9, 0);
        let urgent = GroupSpec { user: "bob".to_owned(), priority: 1, ..spec(4_000) };
        for (number, later) in [(3, urgent), (4, GroupSpec { user: "cy".to_owned(), ..spec(4_000) })] {
            submitted(&mut view, group(number), later, 1, ME);
            did(|out| coordinator.on_group(at(0), group(number), true, &view, out));
        }
        for _ in 0..2 {
            placed(&mut coordinator, &view);
            assert_eq!(Vec::from_iter(coordinator.quota_heads.iter().map(|head| head.group)), [group(3), group(1)]);
        }
    }

    #[test]
    fn among_equal_shares_the_user_who_was_served_last_comes_last() {
        let mut coordinator = Coordinator::default();
        let mut view = view(&[TWO]);
        view.policy.apply("quota/vision", Some(r#"{"cpu_milli":1000}"#));
        for (number, user) in [(1, "ada"), (2, "bob")] {
            submitted(&mut view, group(number), GroupSpec { user: user.to_owned(), ..array(9) }, 1, ME);
            did(|out| coordinator.on_group(at(0), group(number), true, &view, out));
        }
        coordinator.end_quota_turn(at(0), group(1), 1, &view);
        assert_eq!(placed(&mut coordinator, &view), [0, 1]);
    }

    #[test]
    fn it_blocks_nothing_if_it_is_less_urgent_or_fits_on_no_node() {
        let (mut coordinator, view) = lab(1);
        assert_eq!(placed(&mut coordinator, &view), [0, 3]);
        let (mut coordinator, mut view) = lab(0);
        view.nodes.values_mut().for_each(|seen| seen.capacity.cpu_milli = 3_000);
        assert_eq!(placed(&mut coordinator, &view), [0, 3]);
    }

    #[test]
    fn only_one_node_places_jobs_under_quotas_and_it_takes_over_their_groups() {
        for able in [ME, TWO] {
            let (mut coordinator, mut view) = lab(1);
            view.nodes.get_mut(&able).unwrap().capacity.labels.extend(Feature::labels());
            assert_eq!(placed(&mut coordinator, &view), [0, if able == ME { 3 } else { 0 }]);
            assert_eq!([1, 2].map(|number| view.next_coordinator(group(number))), [Some(able); 2]);
            edit_group(&mut view, group(1), |record| record.stop = Some(crate::test_support::stamp_at(1).hlc));
            assert_eq!(view.quota_coordinator(group(1)), None::<NodeId>, "every node can end a stopped group");
        }
    }
}
