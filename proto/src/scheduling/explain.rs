//! Explains why a job waits, and what would help. The result is data; the command line turns it into text.

use std::collections::BTreeMap;

use crate::capacity::{Reservation, UnmetRequirement};
use crate::coordinator::Coordinator;
use crate::id::{AttemptId, GroupId, JobId, NodeId};
use crate::job::{GroupSpec, JobState};
use crate::people::QuotaReached;
use crate::verdict::visible_state;
use crate::view::{NodeView, View};

/// The state of an unfinished job, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    pub state: JobState,
    /// The node that coordinates the job. `None` if the submission has not arrived here.
    pub coordinator: Option<NodeId>,
    /// Whether this node can reach the coordinator.
    pub coordinator_up: bool,
    /// The node that has accepted or runs the job. Before the job runs, only its coordinator knows this.
    pub worker: Option<NodeId>,
    /// The accepted or running attempt.
    pub attempt: Option<AttemptId>,
    /// Jobs that must end first. Only the coordinator knows them.
    pub waits_for: Vec<JobId>,
    /// All nodes with the requirements that they do not meet now, the most suitable first. An empty list means that the
    /// job fits there.
    pub nodes: Vec<(NodeId, Vec<UnmetRequirement>)>,
    /// Unreachable nodes that have the job's files, if no reachable node has them. Only the coordinator knows them.
    pub unreachable_files: Option<Vec<AwayNode>>,
    /// The quota that lets no further job of the group start.
    pub quota: Option<QuotaReached>,
    /// The largest number of nodes with equal GPUs that could run a rank of the job if they were idle.
    pub alike: usize,
}

/// For each group, the nodes that could not prepare one of its jobs, and what they lacked.
pub type UnfitNodes = BTreeMap<GroupId, BTreeMap<NodeId, UnmetRequirement>>;

impl Explanation {
    /// Adds what the coordinator has reported to another node.
    pub fn add_unfit(&mut self, unfit: &BTreeMap<NodeId, UnmetRequirement>) {
        for (node, lacks) in &mut self.nodes {
            lacks.extend(unfit.get(node).filter(|why| !lacks.contains(why)).cloned());
        }
        sort_by_fit(&mut self.nodes);
        if unfit.values().any(|why| *why == UnmetRequirement::Files) {
            self.unreachable_files.get_or_insert_default();
        }
    }
}

fn sort_by_fit(nodes: &mut [(NodeId, Vec<UnmetRequirement>)]) {
    nodes.sort_by_key(|(node, lacks)| (lacks.iter().max().cloned(), lacks.len(), *node));
}

/// An unreachable node that has the files of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AwayNode {
    pub node: NodeId,
    /// When it became unreachable, in milliseconds since 1970. `None` if that was before this daemon was started.
    pub since_unix_ms: Option<u64>,
}

/// Unreachable nodes that have the files of `spec`: the accepting node `author`, and nodes whose last advert lists the
/// bundle.
fn unreachable_files(author: NodeId, spec: &GroupSpec, view: &View) -> Vec<AwayNode> {
    let manifest = spec.bundle.map(|bundle| bundle.manifest);
    let says_so = |seen: &NodeView| {
        seen.advert.as_ref().zip(manifest).is_some_and(|(advert, manifest)| advert.has_bundle(manifest))
    };
    let away = view.nodes.iter().filter(|&(&node, seen)| !view.is_up(node) && (node == author || says_so(seen)));
    away.map(|(&node, seen)| AwayNode { node, since_unix_ms: seen.away_since_unix_ms }).collect()
}

pub(crate) fn explain(
    job: JobId,
    view: &View,
    coordinator: &Coordinator,
    own_used: &Reservation,
) -> Option<Explanation> {
    let live = view.groups.get(&job.group)?;
    let claim = live.record.claim;
    let assignment = coordinator.assignment(job);
    let known = view.spec(job.group).zip(live.jobs.get(&job.member));
    let state = match known.map_or_else(|| live.state(job.member), |(spec, record)| visible_state(spec, job, record)) {
        JobState::Queued if assignment.is_some() => JobState::Preparing,
        state => state,
    };
    let running = live.jobs.get(&job.member).and_then(|record| record.running().next_back());
    let unfit = coordinator.unfit(job.group);
    let requirement = live.record.submitted.as_ref().map(|submitted| &submitted.spec.requirement);
    let project = view.spec(job.group).filter(|spec| spec.requirement.nodes.len() != 1).map(|spec| &spec.project);
    let aside = Vec::from_iter(view.failures.set_aside().filter(|it| Some(&it.project) == project).map(|it| it.node));
    let mut nodes: Vec<(NodeId, Vec<UnmetRequirement>)> = view
        .nodes
        .iter()
        .filter(|(_, seen)| seen.advert.is_some())
        .map(|(&node, seen)| {
            let used = if node == view.me { own_used.clone() } else { seen.used() };
            let mut lacks = requirement.map(|requirement| view.lacks(node, requirement, &used)).unwrap_or_default();
            let is_kept_out = view.spec(job.group).is_some_and(|it| !view.admits(node, &it.user, &it.requirement));
            if (is_kept_out || aside.contains(&node)) && !lacks.contains(&UnmetRequirement::NotAccepting) {
                lacks.push(UnmetRequirement::NotAccepting);
            }
            let feature = view.spec(job.group).and_then(|spec| view.missing_feature(node, spec));
            lacks.extend(
                feature.map(|label| UnmetRequirement::Label(label.to_owned())).filter(|it| !lacks.contains(it)),
            );
            lacks.extend(unfit.get(&node).filter(|why| !lacks.contains(why)).cloned());
            (node, lacks)
        })
        .collect();
    let submitted =
        live.record.submitted.as_ref().filter(|_| unfit.values().any(|why| *why == UnmetRequirement::Files));
    let unreachable_files =
        submitted.map(|submitted| unreachable_files(submitted.position.log.author, &submitted.spec, view));
    sort_by_fit(&mut nodes);
    let mut kinds: BTreeMap<_, usize> = BTreeMap::new();
    for (node, _) in nodes.iter().filter(|(_, lacks)| lacks.iter().all(UnmetRequirement::is_passing)) {
        *kinds.entry(requirement.map(|it| view.nodes[node].capacity.kind(it))).or_default() += 1;
    }
    Some(Explanation {
        alike: kinds.into_values().max().unwrap_or(0),
        state,
        coordinator: claim.map(|claim| claim.coordinator),
        coordinator_up: claim.is_some_and(|claim| view.is_up(claim.coordinator)),
        worker: running.map(|key| key.worker).or(assignment.map(|(_, worker)| worker)),
        attempt: running.map(|key| key.id(job)).or(assignment.map(|(attempt, _)| attempt)),
        waits_for: coordinator.waits_for(job.group),
        nodes,
        unreachable_files,
        quota: coordinator.quota_room(job.group, view).err(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::Liveness;
    use crate::message::{Accepting, OfferReply};
    use crate::test_support::{
        ME, THREE, TWO, advert, at, capacity, did, group, job, learned, record, reply, running, spec,
    };
    use crate::test_support::{submitted, view};

    #[test]
    fn a_waiting_job_lists_unmet_requirements_of_all_nodes() {
        let mut view = view(&[TWO, THREE]);
        view.on_advert(TWO, advert(2, &capacity(500), Accepting::Yes));
        submitted(&mut view, group(7), spec(1_000), 1, THREE);
        let used = Reservation { cpu_milli: 3_500, ..Reservation::default() };
        let explained = |view: &View| explain(job(7), view, &Coordinator::default(), &used).expect("it has not ended");
        let busy = (ME, vec![UnmetRequirement::CpuBusy { free: 500 }]);
        let waits = Explanation {
            state: JobState::Queued,
            coordinator: Some(THREE),
            coordinator_up: true,
            worker: None,
            attempt: None,
            waits_for: Vec::new(),
            nodes: vec![(THREE, Vec::new()), busy, (TWO, vec![UnmetRequirement::Cpu { total: 500 }])],
            unreachable_files: None,
            quota: None,
            alike: 2,
        };
        assert_eq!(explained(&view), waits);
        assert_eq!(explain(job(8), &view, &Coordinator::default(), &used), None);
        learned(&mut view, job(7), &record([(1, 1, TWO, running())]));
        let attempt = Some(crate::test_support::attempt(7, 1, 1));
        assert_eq!(explained(&view), Explanation { state: JobState::Running, worker: Some(TWO), attempt, ..waits });
        view.nodes.get_mut(&THREE).expect("a peer").liveness = Some(Liveness::Down);
        assert!(!explained(&view).coordinator_up);
        let ended =
            crate::test_support::ended(crate::test_support::attempt(7, 1, 1), crate::Ending::Exited { code: 0 });
        learned(&mut view, job(7), &record([(1, 1, TWO, ended)]));
        assert_eq!(explained(&view).state, JobState::Running, "it is not queued again while its outcome is written");
    }

    #[test]
    fn a_job_with_unreachable_files_lists_the_nodes_that_have_them() {
        let mut view = view(&[TWO, THREE]);
        let bundle = crate::job::BundleRef { manifest: crate::ContentId([4; 32]), total_bytes: 5, files: 6 };
        submitted(&mut view, group(7), GroupSpec { bundle: Some(bundle), ..spec(1_000) }, 1, ME);
        for (node, bundles) in [(TWO, Vec::new()), (THREE, vec![[4; 8]])] {
            let seen = view.nodes.get_mut(&node).expect("a peer");
            (seen.liveness, seen.away_since_unix_ms) = (Some(Liveness::Down), Some(55));
            seen.advert.as_mut().expect("heard").bundles = bundles;
        }
        let mut coordinator = Coordinator::default();
        did(|out| coordinator.on_group(at(0), group(7), true, &view, out));
        did(|out| coordinator.work(at(0), false, Reservation::default, &view, out));
        let explained = |coordinator: &Coordinator| {
            explain(job(7), &view, coordinator, &Reservation::default()).expect("it has not ended")
        };
        let prepares = explained(&coordinator);
        assert_eq!(
            (prepares.state, prepares.worker, prepares.unreachable_files),
            (JobState::Preparing, Some(ME), None)
        );
        let back = OfferReply { lacks: vec![UnmetRequirement::Files], ..reply(7, 1, &[], &[1]) };
        did(|out| coordinator.on_offer_reply(at(1), ME, &back, &view, out));
        let waits = explained(&coordinator);
        assert_eq!((waits.state, &waits.nodes[0]), (JobState::Queued, &(TWO, vec![UnmetRequirement::NotAlive])));
        assert!(waits.nodes.contains(&(ME, vec![UnmetRequirement::Files])));
        assert_eq!(waits.unreachable_files, Some(vec![AwayNode { node: THREE, since_unix_ms: Some(55) }]));
    }
}
