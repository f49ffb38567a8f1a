//! Tests of second copies: which nodes keep them, how failed copies are retried, and when ended jobs are reviewed.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use crate::ContentId;
use crate::entry::{LogId, Position};
use crate::event::{AttemptFinished, INLINE_MAX};
use crate::id::AttemptId;
use crate::job::{Ending, GroupSpec, Usage};
use crate::membership::Liveness;
use crate::message::Advert;
use crate::record::{AttemptRecord, Checkpoint, Claim, GroupRecord, Outcome, Submitted};
use crate::size::ByteSize;
use crate::time::Hlc;
use crate::view::{ADOPTION_GRACE, LiveGroup, NodeView};

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

/// The view of `me` when the nodes in `up` are alive.
fn view(me: NodeId, up: &[NodeId]) -> View {
    let mut view = View::new(me);
    for &node in up.iter().filter(|&&node| node != me) {
        view.nodes.insert(node, NodeView { liveness: Some(Liveness::Alive), ..NodeView::default() });
    }
    view
}

fn at(ms: u64) -> Now {
    Now { at: Timestamp(ms), unix_ms: 1_000_000_000_000 + ms }
}

fn job(number: u8) -> JobId {
    JobId::only(GroupId([number; 16]))
}

fn artifacts(job: JobId, worker: NodeId) -> JobArtifacts {
    let log = Some(LogRef { content: ContentId([1; 32]), size: INLINE_MAX as u64 + 1, times: None });
    JobArtifacts { job, worker, log, outputs: None, tracked: None, bundle: None }
}

fn ended_at(worker: NodeId, job: JobId, log_bytes: u64) -> JobRecord {
    let attempt = AttemptId { job, epoch: 1, number: 1 };
    let finished = AttemptFinished {
        attempt,
        ending: Ending::Exited { code: 0 },
        usage: Usage::default(),
        started_unix_ms: 1,
        ended_unix_ms: 2,
        outputs: None,
        log: Some(LogRef { content: ContentId([1; 32]), size: log_bytes, times: None }),
        runtime_info: None,
    };
    let log = LogId { author: worker, incarnation: 1 };
    JobRecord {
        attempts: BTreeMap::from([(
            AttemptKey { epoch: 1, number: 1, worker },
            AttemptRecord { finished: Some(Box::new(finished)), ..AttemptRecord::default() },
        )]),
        outcome: Some(Outcome {
            claim: Claim { epoch: 1, coordinator: worker },
            position: Position { log, seq: 1 },
            hlc: Hlc::default(),
            attempt: Some((attempt, worker)),
            ending: Ending::Exited { code: 0 },
        }),
        ..JobRecord::default()
    }
}

fn tick(replication: &mut OutputReplication, now: Now, view: &View) -> Vec<Effect> {
    let mut out = Out::default();
    replication.on_tick(now, view, &mut out);
    assert!(out.sends.is_empty() && out.events.is_empty());
    out.effects
}

fn kept(artifacts: &JobArtifacts, providers: &[NodeId], skip_if_replicated: bool) -> Effect {
    Effect::Keep { artifacts: Box::new(artifacts.clone()), providers: providers.to_vec(), skip_if_replicated }
}

/// Reports that a copy has ended.
fn finish(
    replication: &mut OutputReplication,
    now: Now,
    artifacts: &JobArtifacts,
    complete: bool,
    view: &View,
) -> Vec<Effect> {
    let mut out = Out::default();
    replication.on_kept(now, artifacts, complete, view, &mut out);
    out.effects
}

/// Adds an unfinished group with a bundle that `author` has accepted.
fn add_group(view: &mut View, group: GroupId, author: NodeId, manifest: ContentId) -> JobArtifacts {
    let bundle = BundleRef { manifest, total_bytes: 300_000, files: 3 };
    let spec = GroupSpec { bundle: Some(bundle), ..GroupSpec::new("ada", "vision", vec!["true".to_owned()]) };
    let position = Position { log: LogId { author, incarnation: 1 }, seq: 1 };
    let submitted = Some(Submitted { position, hlc: Hlc::default(), spec: Arc::new(spec) });
    let record = GroupRecord { submitted, ..GroupRecord::default() };
    let live = LiveGroup { record, ..LiveGroup::default() };
    let artifacts = JobArtifacts::bundle_of(group, &live).expect("it has a directory");
    view.groups.insert(group, live);
    artifacts
}

fn set_liveness(view: &mut View, node: NodeId, liveness: Liveness) {
    view.nodes.get_mut(&node).expect("it is known").liveness = Some(liveness);
}

/// The started copies, without reviews of ended jobs.
fn copies(effects: Vec<Effect>) -> Vec<(JobArtifacts, Vec<NodeId>)> {
    let copy = |effect| match effect {
        Effect::Keep { artifacts, providers, skip_if_replicated } => {
            assert!(skip_if_replicated, "another node may have the files");
            Some((*artifacts, providers))
        }
        _ => None,
    };
    effects.into_iter().filter_map(copy).collect()
}

/// Simulates the loss of some nodes. Returns the nodes that start a copy at once, and those that start one after a
/// second.
fn copied_after_loss(group: GroupId, author: NodeId, lost: &[NodeId]) -> (Vec<NodeId>, Vec<NodeId>) {
    let nodes: Vec<NodeId> = (1..5).map(node).collect();
    let (mut at_once, mut soon) = (Vec::new(), Vec::new());
    for &me in nodes.iter().filter(|node| !lost.contains(node)) {
        let mut view = view(me, &nodes);
        add_group(&mut view, group, author, ContentId([7; 32]));
        let mut replication = OutputReplication::default();
        assert_eq!(tick(&mut replication, at(0), &view), []);
        lost.iter().for_each(|&node| set_liveness(&mut view, node, Liveness::Down));
        let ordered = copies(tick(&mut replication, at(25), &view));
        assert!(ordered.iter().all(|(_, providers)| !providers.contains(&lost[0])), "lost nodes are not asked");
        at_once.extend(ordered.first().map(|_| me));
        soon.extend(copies(tick(&mut replication, at(1_025), &view)).first().map(|_| me));
    }
    (at_once, soon)
}

#[test]
fn a_bundle_is_copied_as_soon_as_one_of_its_nodes_is_lost() {
    let group = GroupId([9; 16]);
    let mut ranks: Vec<NodeId> = (1..5).map(node).collect();
    ranks.sort_by_key(|&node| std::cmp::Reverse(rank(group, node)));
    let [first, second, third, author] = ranks[..] else { panic!("four nodes") };
    assert_eq!(copied_after_loss(group, author, &[first]), (vec![second], vec![]), "the author has the other copy");
    assert_eq!(
        copied_after_loss(group, author, &[author]),
        (vec![first], vec![second]),
        "two nodes replace the author"
    );
    assert_eq!(copied_after_loss(group, first, &[first, second]), (vec![third], vec![author]));
}

#[test]
fn files_are_fresh_only_for_a_node_that_saw_them_appear() {
    let mut ended = ended_at(node(2), job(1), 1);
    ended.outcome.as_mut().expect("it has ended").hlc.unix_ms = at(60_000).unix_ms;
    let mut running = JobRecord::default();
    let bundle = BundleRef { manifest: ContentId([7; 32]), total_bytes: 300_000, files: 3 };
    let saved = Checkpoint { bundle, saved_unix_ms: at(60_000).unix_ms };
    running.checkpoints.insert((AttemptKey { epoch: 1, number: 1, worker: node(2) }, 1), saved);
    for record in [ended, running] {
        assert!(is_fresh(at(60_100), Timestamp(0), &record));
        assert!(is_fresh(at(59_000), Timestamp(0), &record), "the other clock is ahead");
        assert!(!is_fresh(at(60_100), Timestamp(60_050), &record), "this node has joined since");
        assert!(!is_fresh(at(90_000), Timestamp(0), &record), "this node was cut off");
    }
}

#[test]
fn a_node_without_daemon_counts_as_lost() {
    let (me, author, other) = (node(1), node(2), node(3));
    let mut view = view(me, &[me, author, other]);
    let group = (0..).map(|number| GroupId([number; 16])).find(|&group| rank(group, other) > rank(group, me));
    let artifacts = add_group(&mut view, group.expect("half of all"), author, ContentId([7; 32]));
    let mut replication = OutputReplication::default();
    assert_eq!(tick(&mut replication, at(0), &view), []);
    view.nodes.get_mut(&other).expect("known").refused_at = Some(Timestamp(20));
    assert!(at(25).at < Timestamp(20) + ADOPTION_GRACE);
    assert_eq!(copies(tick(&mut replication, at(25), &view)), [(artifacts, vec![author])]);
}

#[test]
fn groups_with_the_same_bundle_need_one_copy() {
    let (me, author, other) = (node(1), node(2), node(3));
    let mut view = view(me, &[me, author, other]);
    let shared = ContentId([7; 32]);
    let all: Vec<JobArtifacts> =
        (0..200).map(|number| add_group(&mut view, GroupId([number; 16]), author, shared)).collect();
    let mut replication = OutputReplication::default();
    let _ = tick(&mut replication, at(0), &view);
    set_liveness(&mut view, other, Liveness::Down);
    assert_eq!(copies(tick(&mut replication, at(25), &view)), [(all[0].clone(), vec![author])]);
    assert_eq!(replication.pending(), 1);

    // The group ends before its bundle was copied, but another group still needs the bundle.
    assert_eq!(finish(&mut replication, at(50), &all[0], false, &view), []);
    view.groups.remove(&all[0].job.group);
    assert_eq!(copies(tick(&mut replication, at(1_050), &view)), []);
    let mut now = 1_050;
    while replication.pending() == 0 {
        now += 500;
        assert!(now < 10_000, "it is found again");
        let ordered = copies(tick(&mut replication, at(now), &view));
        assert!(ordered.is_empty() || ordered == [(all[1].clone(), vec![author])]);
    }
}

#[test]
fn every_bundle_is_copied_although_the_queue_is_limited() {
    const GROUPS: u32 = 2 * WANTED_MAX as u32 + 7;
    let (me, author, other) = (node(1), node(2), node(3));
    let mut view = view(me, &[me, author, other]);
    for number in 0..GROUPS {
        let mut id = [0; 32];
        id[..4].copy_from_slice(&number.to_be_bytes());
        let mut group = [0; 16];
        group[..4].copy_from_slice(&number.to_be_bytes());
        add_group(&mut view, GroupId(group), author, ContentId(id));
    }
    let mut replication = OutputReplication::default();
    let _ = tick(&mut replication, at(0), &view);
    set_liveness(&mut view, other, Liveness::Down);
    let (mut now, mut copied) = (0, BTreeSet::new());
    let mut under_way = Vec::new();
    while copied.len() < GROUPS as usize {
        now += 25;
        assert!(now < 60_000, "{} were copied", copied.len());
        under_way.extend(copies(tick(&mut replication, at(now), &view)));
        assert!(replication.pending() <= WANTED_MAX && under_way.len() <= UNDER_WAY_MAX);
        // A thousand copies end between two ticks. Some of them always fail.
        for _ in 0..1_000 {
            let Some((artifacts, _)) = under_way.pop() else { break };
            let manifest = artifacts.bundle.expect("a directory").manifest;
            let is_lost = manifest.0[3] == 77;
            copied.insert(manifest);
            under_way.extend(copies(finish(&mut replication, at(now), &artifacts, !is_lost, &view)));
        }
    }
}

#[test]
fn bundles_are_copied_before_outputs() {
    let (me, worker) = (node(1), node(2));
    let mut view = view(me, &[me, worker]);
    let mut replication = OutputReplication::default();
    let ended: Vec<JobArtifacts> = (10..20).map(|number| artifacts(job(number), worker)).collect();
    let needed = add_group(&mut view, GroupId([99; 16]), worker, ContentId([255; 32]));
    replication.on_reviewed(at(0), ended, &view);
    replication.on_reviewed(at(0), vec![needed.clone()], &view);
    let ordered = copies(tick(&mut replication, at(0), &view));
    assert_eq!((ordered.len(), &ordered[0].0), (UNDER_WAY_MAX, &needed));
}

#[test]
fn small_logs_need_no_copy() {
    let large = INLINE_MAX as u64 + 1;
    assert_eq!(JobArtifacts::of(job(9), &ended_at(node(1), job(9), large)), Some(artifacts(job(9), node(1))));
    assert_eq!(JobArtifacts::of(job(9), &ended_at(node(1), job(9), INLINE_MAX as u64)), None);
    assert_eq!(JobArtifacts::of(job(9), &JobRecord { outcome: None, ..ended_at(node(1), job(9), large) }), None);
}

#[test]
fn lost_copies_are_replaced_so_that_two_nodes_have_the_files() {
    let nodes: Vec<NodeId> = (1..6).map(node).collect();
    let keepers = |artifacts: &JobArtifacts, up: &[NodeId]| -> Vec<NodeId> {
        up.iter().copied().filter(|&me| should_keep_copy(artifacts, &view(me, up))).collect()
    };
    for &worker in &nodes {
        let artifacts = artifacts(job(9), worker);
        let first = keepers(&artifacts, &nodes);
        assert_eq!(first.len(), 1, "one node in addition to the worker");
        assert_ne!(first[0], worker);
        let without = |gone: NodeId| nodes.iter().copied().filter(|&node| node != gone).collect::<Vec<_>>();
        let second = keepers(&artifacts, &without(first[0]));
        assert_eq!(second.len(), 1, "a lost node is replaced");
        let both = keepers(&artifacts, &without(worker));
        assert!(
            both.len() == 2 && both.contains(&first[0]) && both.contains(&second[0]),
            "a lost worker is replaced as well"
        );
    }
    let alone = artifacts(job(9), node(1));
    assert_eq!(keepers(&alone, &[node(1)]), [], "a single node has nobody to copy it");
}

#[test]
fn a_failed_copy_is_retried_with_increasing_delays() {
    let (me, worker) = (node(1), node(2));
    let view = view(me, &[me, worker]);
    let mut replication = OutputReplication::default();
    let artifacts = artifacts(job(9), worker);
    replication.want(at(0), artifacts.clone(), true, &view);
    assert_eq!(tick(&mut replication, at(0), &view), [kept(&artifacts, &[worker], false)]);
    assert_eq!(tick(&mut replication, at(900), &view), [], "the copy is in progress");
    let mut now = 1_000;
    for wait in [1_000, 2_000, 4_000] {
        finish(&mut replication, at(now), &artifacts, false, &view);
        let orders =
            |effects: Vec<Effect>| effects.into_iter().filter(|one| matches!(one, Effect::Keep { .. })).count();
        assert_eq!(orders(tick(&mut replication, at(now + wait - 1), &view)), 0);
        assert_eq!(orders(tick(&mut replication, at(now + wait), &view)), 1, "after {wait} ms");
        now += wait;
    }
    finish(&mut replication, at(now), &artifacts, true, &view);
    assert!(replication.wanted.is_empty());
}

#[test]
fn unnecessary_copies_are_removed_from_the_queue() {
    let (worker, nodes) = (node(9), [node(1), node(2), node(9)]);
    let artifacts = artifacts(job(7), worker);
    let me = *nodes.iter().find(|&&me| should_keep_copy(&artifacts, &view(me, &nodes))).expect("one keeps it");
    let other = if me == node(1) { node(2) } else { node(1) };
    let mut replication = OutputReplication::default();
    // While `me` is not reachable, the other node should make the copy. When it is back, this is not necessary any
    // more.
    replication.want(at(0), artifacts, true, &view(other, &[other, worker]));
    assert_eq!(replication.wanted.len(), 1);
    let _ = tick(&mut replication, at(1), &view(other, &nodes));
    assert!(replication.wanted.is_empty());
}

#[test]
fn a_few_copies_are_made_at_a_time() {
    let (me, worker) = (node(1), node(2));
    let view = view(me, &[me, worker]);
    let mut replication = OutputReplication::default();
    let all: Vec<JobArtifacts> = (1..=10).map(|number| artifacts(job(number), worker)).collect();
    replication.on_reviewed(at(0), all.clone(), &view);
    replication.on_reviewed(at(0), all.clone(), &view);
    let mut out = Out::default();
    replication.begin(at(0), &view, &mut out);
    let first: Vec<Effect> = all[..4].iter().map(|artifacts| kept(artifacts, &[worker], true)).collect();
    assert_eq!(out.effects, first);
    assert_eq!(finish(&mut replication, at(1), &all[2], true, &view), [kept(&all[4], &[worker], true)]);
}

#[test]
fn ended_jobs_are_reviewed_when_the_disk_of_a_node_fills() {
    let mut view = view(node(1), &[node(1), node(2), node(3)]);
    let mut replication = OutputReplication::default();
    let mut reviews = |ms, view: &View| tick(&mut replication, at(ms), view).len();
    assert_eq!([reviews(0, &view), reviews(5_000, &view), reviews(20_000, &view)], [0, 1, 0]);
    let full = view.nodes.get_mut(&node(3)).expect("a member");
    (full.advert, full.capacity.disk_free) = (Some(Advert::default()), ByteSize(1));
    assert_eq!([reviews(21_000, &view), reviews(25_999, &view), reviews(26_000, &view)], [0, 0, 1]);
}

#[test]
fn reviews_are_rarer_in_a_large_cluster() {
    let large = view(node(1), &(1..=100).map(node).collect::<Vec<_>>());
    let mut replication = OutputReplication::default();
    for (ms, reviews) in [(0, 0), (5_000, 1), (10_000, 0), (104_999, 0), (105_000, 1)] {
        assert_eq!(tick(&mut replication, at(ms), &large).len(), reviews, "after {ms} ms");
        replication.on_alarm(at(ms));
    }
}

#[test]
fn ended_jobs_are_reviewed_after_a_start_and_after_membership_changes() {
    let (me, other) = (node(1), node(2));
    let view_of = |up: &[NodeId]| view(me, up);
    let both = view_of(&[me, other]);
    let mut replication = OutputReplication::default();
    assert_eq!(tick(&mut replication, at(0), &both), []);
    let review = |ms: u64| Effect::Review { oldest_unix_ms: 1_000_000_000_000 + ms - 7 * 86_400_000 };
    assert_eq!(tick(&mut replication, at(5_000), &both), [review(5_000)]);
    assert_eq!(tick(&mut replication, at(20_000), &both), []);
    replication.on_alarm(at(20_000));
    replication.on_alarm(at(24_000));
    assert_eq!(tick(&mut replication, at(24_999), &both), []);
    assert_eq!(
        tick(&mut replication, at(25_000), &both),
        [review(25_000)],
        "the time is measured from the first change"
    );
    assert_eq!(
        tick(&mut replication, at(625_000), &both),
        [review(625_000)],
        "reviews are repeated at regular intervals"
    );
    assert_eq!(tick(&mut replication, at(1_225_000), &view_of(&[me])), [], "a single node has nothing to copy");
}

#[test]
fn another_node_makes_the_copy_when_a_disk_is_full() {
    let nodes = [1, 2, 3].map(node);
    let worker = nodes[0];
    let artifacts = artifacts(job(7), worker);
    let keepers = |full: Option<NodeId>| -> Vec<NodeId> {
        let with_disks = |me: NodeId| {
            let mut view = view(me, &nodes);
            for &node in &nodes {
                let free = if full == Some(node) { 0 } else { 1 << 40 };
                let seen = view.nodes.entry(node).or_default();
                seen.advert = Some(Advert::default());
                seen.capacity.disk_free = ByteSize(free);
            }
            view
        };
        nodes.into_iter().filter(|&me| should_keep_copy(&artifacts, &with_disks(me))).collect()
    };
    let usual = keepers(None);
    assert_eq!(usual.len(), 1);
    let other = keepers(Some(usual[0]));
    assert!(other.len() == 1 && other != usual && other[0] != worker);
}

#[test]
fn each_retry_asks_twice_as_many_nodes() {
    let nodes: Vec<NodeId> = (1..=250).map(node).collect();
    let (me, worker) = (nodes[0], nodes[1]);
    let view = view(me, &nodes);
    let group = |number: u32| GroupId(std::array::from_fn(|at| number.to_be_bytes()[at % 4]));
    let mut all = (0..).map(|number| artifacts(JobId::only(group(number)), worker));
    let artifacts = all.find(|artifacts| should_keep_copy(artifacts, &view)).expect("one group in 249");
    let mut replication = OutputReplication::default();
    replication.want(at(0), artifacts.clone(), true, &view);
    for (now, expected) in (0..).step_by(600_000).zip([8, 16, 32, 64, 128, 128]) {
        let asked = tick(&mut replication, at(now), &view).into_iter().find_map(|effect| match effect {
            Effect::Keep { providers, .. } => Some(providers.len()),
            _ => None,
        });
        assert_eq!(asked, Some(expected));
        finish(&mut replication, at(now), &artifacts, false, &view);
    }
}

#[test]
fn nodes_that_list_a_bundle_are_asked_first() {
    let nodes = [1, 2, 3, 4].map(node);
    let mut view = view(nodes[0], &nodes);
    let artifacts = add_group(&mut view, GroupId([9; 16]), nodes[1], ContentId([7; 32]));
    for has_it in [nodes[1], nodes[2], nodes[3]] {
        for &node in &nodes[1..] {
            let bundles = vec![if node == has_it { [7; 8] } else { [6; 8] }];
            view.nodes.get_mut(&node).expect("a peer").advert = Some(Advert { bundles, ..Advert::default() });
        }
        let asked = providers(&artifacts, &view);
        assert_eq!((asked.len(), asked[0]), (3, has_it));
    }
}

#[test]
fn a_newer_checkpoint_is_copied_in_place_of_the_older_one() {
    let (me, worker) = (node(1), node(2));
    let view = view(me, &[me, worker]);
    let checkpoint = |number| {
        let bundle = BundleRef { manifest: ContentId([number; 32]), total_bytes: 1, files: 1 };
        JobArtifacts::outputs_of(job(9), worker, bundle)
    };
    let (older, newer) = (checkpoint(1), checkpoint(2));
    let mut replication = OutputReplication::default();
    replication.want(at(0), older.clone(), true, &view);
    assert_eq!(tick(&mut replication, at(0), &view), [kept(&older, &[worker], false)]);
    replication.want(at(1), older.clone(), true, &view);
    assert_eq!(tick(&mut replication, at(1), &view), [], "this copy is in progress");
    replication.want(at(2), newer.clone(), true, &view);
    assert_eq!(tick(&mut replication, at(2), &view), [kept(&newer, &[worker], false)]);
    assert_eq!(finish(&mut replication, at(3), &older, true, &view), []);
    assert_eq!(replication.pending(), 1, "the newer one is not there yet");
    assert_eq!(finish(&mut replication, at(4), &newer, true, &view), []);
    assert_eq!(replication.pending(), 0);
}

#[test]
fn lost_copies_are_searched_when_a_node_goes_but_not_when_others_come() {
    let nodes: Vec<NodeId> = (1..=5).map(node).collect();
    let mut view = view(nodes[0], &nodes);
    nodes[3..].iter().for_each(|&node| set_liveness(&mut view, node, Liveness::Down));
    let mut replication = OutputReplication::default();
    let _ = tick(&mut replication, at(0), &view);
    set_liveness(&mut view, nodes[3], Liveness::Alive);
    replication.follow_members(at(0), &view);
    assert!(replication.search.is_none());
    // One node is lost while another one comes.
    set_liveness(&mut view, nodes[2], Liveness::Down);
    set_liveness(&mut view, nodes[4], Liveness::Alive);
    replication.follow_members(at(0), &view);
    assert!(replication.search.is_some());
}
