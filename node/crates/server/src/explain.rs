//! Explains in words why a job waits, what would help, and which nodes cannot be reached. These functions do no I/O.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proto::history::record::GroupRecord;
use proto::image::{ARCHITECTURE_LABEL, ENGINE_LABEL, GPUS_LABEL};
use proto::model::capacity::{Requirement, UnmetRequirement};
use proto::people::Holder;
use proto::{ByteSize, JobId, NodeId};
use rules::cluster::problem::{Cause, Problem};
use rules::cluster::view::Presence;
use rules::scheduling::explain::{AwayNode, Explanation, NodeObstacle, QuotaWait};

use super::describe::{Names, booked_for, queue_job};
use api::explain::{AbsentNode, JobExplanation, UnmetRequirements};
use api::job::JobStatus;
use daemon::ViewSnapshot;

pub(crate) const NEEDS_NODES: &str = "it needs";
pub(crate) const WAITS_FOR_POOL: &str = "it waits for pool";
pub(crate) const SEE_QUEUE: &str = "see who is ahead of it: fnode queue";
pub(crate) const WAITS_FOR_NODE: &str = "it waits for node";
const CANNOT_START: &str = "it cannot start";
const NO_LINK_REMEDY: &str = "run fnode doctor on both nodes; one of them must be able to dial the other";
const NEEDS_UPGRADE: &str = "needs an upgrade of fnode";
const FOR_PACKAGES: &str = "for the job's packages";
const AND_DRIVER: &str = "and a driver for CUDA";
const OTHER_PACKAGES: &str = "submit it with packages for your GPUs and drivers, such as another build of torch, or \
                              update a driver; fnode node show names the compute capability and CUDA of each GPU";

/// Whether at least one node could run the job if that node were idle.
fn fits_somewhere(explanation: &Explanation) -> bool {
    explanation.nodes.iter().any(|(_, lacks)| lacks.iter().all(UnmetRequirement::is_passing))
}

/// Explains why a job waits. `group` contains its requirements and dependencies.
pub fn explanation(id: JobId, explanation: &Explanation, group: &GroupRecord, names: &Names) -> JobExplanation {
    let spec = group.submitted.as_ref().map(|submitted| &*submitted.spec);
    let requirement = spec.map(|spec| spec.requirement.clone()).unwrap_or_default();
    let nodes: Vec<UnmetRequirements> = explanation
        .nodes
        .iter()
        .map(|(node, lacks)| UnmetRequirements {
            node: names.of(*node),
            is_passing: lacks.iter().all(UnmetRequirement::is_passing),
            lacks: lacks_texts(explanation, *node, lacks, &requirement, names),
        })
        .collect();
    let needed = spec.map_or(1, |spec| spec.node_count().min as usize);
    let pool = spec.and_then(|spec| rules::pool::pool_for(&names.pools, spec));
    let (summary, help) = of_pool(explanation, needed, pool, &requirement, names)
        .or_else(|| of_several(explanation, needed, &nodes, names))
        .or_else(|| of_problem(node_in_the_way(explanation, &requirement, names)?, names))
        .unwrap_or_else(|| sentences(explanation, &nodes, names));
    let quota = explanation.quota.as_ref().filter(|_| explanation.state == proto::JobState::Queued);
    let files_on = explanation.unreachable_files.iter().flatten();
    let files_on =
        files_on.map(|away| AbsentNode { node: names.of(away.node), away_since_unix_ms: away.since_unix_ms });
    JobExplanation {
        job: id.to_string(),
        state: explanation.state.into(),
        summary,
        help: if help == SEE_QUEUE { help_for_room(explanation) } else { help },
        coordinator: explanation.coordinator.map(|node| names.of(node)),
        coordinator_up: explanation.coordinator_up,
        worker: explanation.worker.map(|node| names.of(node)),
        waits_for: explanation.waits_for.iter().map(JobId::to_string).collect(),
        fits_somewhere: pool.is_some() || (fits_somewhere(explanation) && (needed == 1 || explanation.alike >= needed)),
        nodes,
        files_on: files_on.collect(),
        quota: quota.map(quota_text).unwrap_or_default(),
        turn: None,
        start: None,
    }
}

fn quota_text(quota: &QuotaWait) -> String {
    match quota {
        QuotaWait::TooSmall(reached) | QuotaWait::InUse(reached, None) => reached.to_string(),
        QuotaWait::InUse(reached, Some((group, spec))) => {
            let elastic = queue_job(JobId::only(*group), spec).text();
            format!("{reached}; {elastic} counts with all {} nodes that it may take", spec.node_count().max)
        }
        QuotaWait::Kept { holder, first: (group, spec), .. } => {
            let holder = match holder {
                Holder::User(name) => format!("user {name}"),
                Holder::Project(name) => format!("project {name}"),
            };
            format!("the rest of the quota of {holder} is kept for {}", queue_job(JobId::only(*group), spec).text())
        }
    }
}

/// The reason and the remedy for a job that waits for a quota.
fn of_quota(job: JobId, quota: &QuotaWait) -> (String, String) {
    let help = match quota {
        QuotaWait::TooSmall(reached) => {
            let help =
                format!("lower its request with fnode job edit {}, or ask an admin for a higher quota", job.group);
            return (format!("{CANNOT_START}, because {reached}"), help);
        }
        QuotaWait::InUse(reached, _) => match &reached.holder {
            Holder::User(name) => format!("it starts when other jobs have ended; see fnode user show {name}"),
            Holder::Project(name) => format!("it starts when other jobs have ended; see fnode project quota {name}"),
        },
        QuotaWait::Kept { timeout_s: Some(seconds), .. } => {
            format!("it may pass that job if it ends in time: {}", timeout_command(job, *seconds))
        }
        QuotaWait::Kept { .. } => SEE_QUEUE.to_owned(),
    };
    (format!("it waits because {}", quota_text(quota)), help)
}

/// The remedy for a job that waits for room. If bookings keep it out, perhaps nobody is ahead of it.
fn help_for_room(explanation: &Explanation) -> String {
    let is_only_booked = |(node, lacks): &(NodeId, Vec<UnmetRequirement>)| {
        lacks.len() == 1 && matches!(explanation.obstacles.get(node), Some(NodeObstacle::Booked(..)))
    };
    let mut able = explanation.nodes.iter().filter(|(_, lacks)| lacks.iter().all(UnmetRequirement::is_passing));
    let obstacles = Vec::from_iter(able.clone().map(|(node, _)| explanation.obstacles.get(node)));
    match explanation.timeout_before_booking_s {
        _ if explanation.quota.is_some() => SEE_QUEUE.to_owned(),
        Some(seconds) => {
            format!("it can start now if it ends before the booking: {}", timeout_command(explanation.job, seconds))
        }
        None if able.clone().any(is_only_booked) && able.all(|it| it.1.is_empty() || is_only_booked(it)) => {
            "it starts after the booking; see fnode booking list".to_owned()
        }
        None if !obstacles.is_empty()
            && obstacles.iter().all(|it| matches!(it, Some(NodeObstacle::Endless { .. }))) =>
        {
            "ask its user to stop it, or to start it on another node; see fnode queue".to_owned()
        }
        None if obstacles.iter().any(|it| matches!(it, Some(NodeObstacle::Reserved { gpus: 1.., .. }))) => format!(
            "it may use reserved GPUs if it is preemptible, or ends in time; say how long it runs at most with \
             fnode job edit {} --timeout TIME, or {SEE_QUEUE}",
            explanation.job.group
        ),
        None => SEE_QUEUE.to_owned(),
    }
}

fn timeout_command(job: JobId, seconds: u64) -> String {
    let timeout = if seconds.is_multiple_of(60) { format!("{}m", seconds / 60) } else { format!("{seconds}s") };
    format!("fnode job edit {} --timeout {timeout}", job.group)
}

/// Describes a GPU of `node` that the job would get if its packages ran on it.
fn unfit_gpu(node: NodeId, required: &Requirement, names: &Names) -> Option<String> {
    let gpu = names.gpu_models.get(&node)?.iter().find(|gpu| required.refuses_for_packages(gpu))?;
    Some(format!("its {} has compute capability {} {AND_DRIVER} {}", gpu.name, gpu.capability()?, gpu.cuda))
}

/// A sentence for each requirement that `node` does not meet, and for what takes the room that looks free.
fn lacks_texts(
    explanation: &Explanation,
    node: NodeId,
    lacks: &[UnmetRequirement],
    required: &Requirement,
    names: &Names,
) -> Vec<String> {
    let obstacle = explanation.obstacles.get(&node).filter(|_| lacks.iter().all(UnmetRequirement::is_passing));
    let text = |unmet: &UnmetRequirement| match (unmet, explanation.obstacles.get(&node)) {
        (UnmetRequirement::NotAccepting, _) if let Some(present) = names.present_at(node) => {
            Some(present.not_accepting_reason())
        }
        (UnmetRequirement::NotAccepting, Some(NodeObstacle::Booked(..))) => None,
        (UnmetRequirement::NotAccepting, Some(NodeObstacle::Reserved { .. })) if lacks.len() == 1 => None,
        (UnmetRequirement::NotAlive, Some(NodeObstacle::NoLink)) => None,
        (UnmetRequirement::GpuBusy { free: 1.. }, _) if explanation.reserved_on.contains(&node) => {
            Some(with_notes(unmet_text(unmet, required).replacen("free", "reserved for it", 1), names.gpu_notes(node)))
        }
        (UnmetRequirement::Gpu { .. }, _) if let Some(unfit) = unfit_gpu(node, required, names) => {
            Some(with_notes(format!("{}; {unfit}", unmet_text(unmet, required)), names.gpu_notes(node)))
        }
        (UnmetRequirement::Gpu { .. } | UnmetRequirement::GpuBusy { .. }, _) => {
            Some(with_notes(unmet_text(unmet, required), names.gpu_notes(node)))
        }
        _ if let Some(problem) = names.problem(node).filter(|problem| explains(problem, unmet)) => {
            Some(problem.text_and_remedy().0)
        }
        _ => Some(unmet_text(unmet, required)),
    };
    let obstacle = obstacle.map(|obstacle| match obstacle {
        NodeObstacle::Reserved { job, spec, gpus } => {
            let room = match gpus {
                0 => "its room is".to_owned(),
                1 => "1 GPU is".to_owned(),
                gpus => format!("{gpus} GPUs are"),
            };
            format!("{room} reserved for {}", queue_job(*job, spec).text())
        }
        NodeObstacle::Booked(_, booking) => {
            let [from, until] = [booking.from_unix_ms, booking.until_unix_ms].map(clock_time);
            format!("is booked for {} from {from} until {until}", booked_for(booking))
        }
        NodeObstacle::Endless { job, spec } => format!("{} stays until it is stopped", queue_job(*job, spec).text()),
        NodeObstacle::KeptForGpus => "the rest is kept for its free GPUs".to_owned(),
        NodeObstacle::NoLink => {
            let coordinator = explanation.coordinator.map(|node| names.name(node)).unwrap_or_default();
            format!("has no direct link to the job's coordinator {coordinator}")
        }
    });
    lacks.iter().filter(|unmet| !is_implied(unmet, lacks)).filter_map(text).chain(obstacle).collect()
}

/// Whether the problem of a node is the reason why it does not meet a requirement.
fn explains(problem: &Problem, unmet: &UnmetRequirement) -> bool {
    match unmet {
        UnmetRequirement::NotAlive => problem.is_of_connection(),
        UnmetRequirement::Files => matches!(problem.cause, Cause::NoFiles(_)),
        UnmetRequirement::Disk => problem.kind() == "disk",
        _ => false,
    }
}

/// The reason and the remedy for a job that waits for `node`. `None` if nothing is wrong with that node.
pub(crate) fn of_problem(node: NodeId, names: &Names) -> Option<(String, String)> {
    let (text, remedy) = names.problem(node)?.text_and_remedy();
    Some((format!("{WAITS_FOR_NODE} {}: {text}", names.name(node)), remedy))
}

/// The node whose problem holds up a job that has not started: its coordinator, the holder of its files, or the node
/// that would run it.
fn node_in_the_way(explanation: &Explanation, requirement: &Requirement, names: &Names) -> Option<NodeId> {
    let has_problem = |node: &NodeId| names.problem(*node).is_some();
    let is_cut_off = |node: &NodeId| names.problem(*node).is_some_and(Problem::is_of_connection);
    match explanation.state {
        proto::JobState::Queued if !explanation.worker.as_ref().is_some_and(is_cut_off) => {}
        proto::JobState::Queued | proto::JobState::Preparing => return explanation.worker.filter(is_cut_off),
        _ => return None,
    }
    if !explanation.waits_for.is_empty() || explanation.quota.is_some() {
        return None;
    }
    if let Some(coordinator) = explanation.coordinator.filter(is_cut_off) {
        return Some(coordinator);
    }
    if let Some(away) = &explanation.unreachable_files {
        let fetchers = explanation.nodes.iter().filter(|(_, lacks)| lacks.contains(&UnmetRequirement::Files));
        return away.iter().map(|away| away.node).chain(fetchers.map(|(node, _)| *node)).find(has_problem);
    }
    let able = explanation.nodes.iter().filter(|(_, lacks)| lacks.iter().all(UnmetRequirement::is_passing));
    match able.map(|(node, _)| *node).next() {
        Some(closest) => Some(closest).filter(has_problem),
        // A node that has been away since this daemon started has sent no advert, so it is not among the nodes.
        None => names.with_problems().find(|&node| {
            requirement.nodes.contains(&names.name(node)) && explanation.nodes.iter().all(|(known, _)| *known != node)
        }),
    }
}

/// The reason and the remedy for a job that waits only for a machine of a pool.
fn of_pool(
    explanation: &Explanation,
    needed: usize,
    pool: Option<&(rules::pool::Pool, rules::pool::PoolState)>,
    requirement: &Requirement,
    names: &Names,
) -> Option<(String, String)> {
    let Explanation { state, coordinator_up, waits_for, quota, unreachable_files, nodes, .. } = explanation;
    let has_other_reason = !coordinator_up || !waits_for.is_empty() || quota.is_some() || unreachable_files.is_some();
    let free = nodes.iter().filter(|(_, lacks)| lacks.is_empty()).count();
    if *state != proto::JobState::Queued || has_other_reason || free >= needed {
        return None;
    }
    let (name, status) = match pool {
        Some((pool, state)) => (pool.name.as_str(), names.pool_status(pool, state)),
        None => {
            let name = requirement.pool()?;
            let lacks_pool = UnmetRequirement::Label(proto::model::temporary_labels::POOL_LABEL.to_owned());
            match names.pool(name) {
                Ok((pool, _)) => (name, pool.refusal(requirement, u32::try_from(needed).ok()?)?),
                // Nodes that were started by hand can also form a pool.
                Err(_) if nodes.iter().any(|(_, lacks)| !lacks.contains(&lacks_pool)) => return None,
                Err(_) => {
                    let help = "add the pool again, or submit the job without --pool".to_owned();
                    return Some((format!("{WAITS_FOR_POOL} {name}, which is gone"), help));
                }
            }
        }
    };
    Some((format!("{WAITS_FOR_POOL} {name}, which {status}"), format!("see fnode pool show {name}")))
}

/// The reason and the remedy for a job that waits only because it needs several nodes.
fn of_several(
    explanation: &Explanation,
    needed: usize,
    nodes: &[UnmetRequirements],
    names: &Names,
) -> Option<(String, String)> {
    let Explanation { state, coordinator_up, waits_for, quota, unreachable_files, alike, .. } = explanation;
    let has_other_reason = !coordinator_up || !waits_for.is_empty() || quota.is_some() || unreachable_files.is_some();
    if needed == 1 || *state != proto::JobState::Queued || has_other_reason || *alike == 0 {
        return None;
    }
    let (able, start) = (nodes.iter().filter(|node| node.is_passing).count(), format!("{NEEDS_NODES} {needed} nodes"));
    Some(match nodes.iter().find(|node| !node.lacks.is_empty() && node.is_passing == (able >= needed)) {
        next if able < needed => {
            let help =
                next.and_then(upgrade_help).unwrap_or_else(|| "add nodes, or submit it again with fewer".to_owned());
            let next = next.map(|next| format!("; {} {}", next.node.name, next.lacks.join(", "))).unwrap_or_default();
            (format!("{start}, but only {able} can run it{next}"), help)
        }
        _ if *alike < needed => (
            format!("{start} of one site with equal GPUs, but only {alike} are alike"),
            "submit it with --gpu-model any, or give nodes that reach each other the same label site".to_owned(),
        ),
        next => {
            let free = explanation.free_alike().min(needed);
            let verb = if free == 1 { "is" } else { "are" };
            let fitting = explanation.nodes.iter().filter(|(_, lacks)| lacks.is_empty());
            let passing = explanation.nodes.iter().filter(|(_, lacks)| lacks.iter().all(UnmetRequirement::is_passing));
            let candidates: Vec<_> = if free < needed { passing.collect() } else { fitting.collect() };
            let healthy = candidates.iter().filter(|(node, _)| names.problem(*node).is_none()).count();
            let troubled = candidates.iter().find_map(|(node, _)| Some((*node, names.problem(*node)?)));
            let has_no_link = explanation.obstacles.values().any(|it| *it == NodeObstacle::NoLink);
            let (cause, help) = match (troubled.filter(|_| healthy < needed), next.filter(|_| free < needed)) {
                (Some((node, problem)), _) => {
                    let (text, remedy) = problem.text_and_remedy();
                    (format!("{}: {text}", names.name(node)), remedy)
                }
                (None, Some(next)) => {
                    let help = if has_no_link { NO_LINK_REMEDY } else { SEE_QUEUE };
                    (format!("{}: {}", next.node.name, next.lacks.join(", ")), help.to_owned())
                }
                (None, None) => ("it waits for its turn".to_owned(), SEE_QUEUE.to_owned()),
            };
            (format!("{start} at the same time, and {free} of them {verb} free; {cause}"), help)
        }
    })
}

/// Why a queued job waits, in a few words for lists.
pub(crate) fn short_reason(explanation: &JobExplanation) -> String {
    let JobExplanation { coordinator, coordinator_up, waits_for, files_on, nodes, .. } = explanation;
    if explanation.summary.starts_with(WAITS_FOR_NODE) {
        return explanation.summary.clone();
    }
    if !coordinator_up {
        let name = coordinator.as_ref().map_or("nobody", |node| &node.name);
        return format!("its coordinator {name} cannot be reached");
    }
    match waits_for.as_slice() {
        [] => {}
        [job] => return format!("waits for job {job}"),
        several => return format!("waits for {} jobs", several.len()),
    }
    if explanation.summary.starts_with(CANNOT_START) {
        return explanation.summary.clone();
    }
    if !explanation.quota.is_empty() {
        return format!("waits: {}", explanation.quota);
    }
    if let Some(away) = files_on.first() {
        return format!("its files are on {}, which cannot be reached", away.node.name);
    }
    if explanation.summary.starts_with(NEEDS_NODES) || explanation.summary.starts_with(WAITS_FOR_POOL) {
        return explanation.summary.clone();
    }
    let Some(nearest) = nodes.iter().find(|node| node.is_passing).or(nodes.first()) else {
        return "there is no node".to_owned();
    };
    let lacks = nearest.lacks.join(", ");
    match (nearest.lacks.is_empty(), nearest.is_passing) {
        (true, _) => format!("fits on {}, and waits for its turn", nearest.node.name),
        (false, true) => format!("waits for {}: {lacks}", nearest.node.name),
        (false, false) => format!("fits on no node: {} {lacks}", nearest.node.name),
    }
}

/// Since when a node cannot be reached, and why. `None` if it can be reached.
pub(crate) fn away(node: NodeId, name: &str, view: &ViewSnapshot) -> Option<String> {
    let seen = view.nodes.get(&node).filter(|_| node != view.me);
    let is_up = node == view.me || seen.is_some_and(|seen| seen.presence() == Presence::Up);
    if is_up {
        return None;
    }
    let since = seen.and_then(|seen| seen.away_since_unix_ms).map(|since| format!(" since {}", clock_time(since)));
    let cause = view.problems.get(&node).map(|problem| format!(": {}", problem.text_and_remedy().0));
    Some(format!("{name} cannot be reached{}{}", since.unwrap_or_default(), cause.unwrap_or_default()))
}

/// Sentences for a job whose files are not on any reachable node: the reason, and what would help.
fn missing_files(away: &[AwayNode], names: &Names) -> (String, String) {
    if away.is_empty() {
        let help = "the job continues when a node with the files returns; if that node is alive, check its firewall; \
                    if its disk is lost, submit the job again";
        return ("no reachable node has the files of the job".to_owned(), help.to_owned());
    }
    let node = |away: &AwayNode| match away.since_unix_ms {
        Some(since) => format!("{} (away since {})", names.name(away.node), clock_time(since)),
        None => names.name(away.node),
    };
    let nodes: Vec<String> = away.iter().take(4).map(node).collect();
    let summary = format!("the files of the job are only on {}", nodes.join(" and "));
    (summary, "the job continues when one of these nodes returns; start it, or check its network".to_owned())
}

/// Time of day in UTC. If the time is not today, the date comes first.
pub(crate) fn clock_time(unix_ms: u64) -> String {
    let text = |at| humantime::format_rfc3339_seconds(at).to_string();
    let then = UNIX_EPOCH + Duration::from_millis(unix_ms.min(api::TIME_MAX_MS));
    let (then, now) = (text(then), text(SystemTime::now()));
    let (day, time) = (then.get(..10).unwrap_or_default(), then.get(11..16).unwrap_or_default());
    if now.starts_with(day) { format!("{time} UTC") } else { format!("{day} {time} UTC") }
}

fn sentences(explanation: &Explanation, nodes: &[UnmetRequirements], names: &Names) -> (String, String) {
    let at = explanation.worker.map(|node| names.name(node)).unwrap_or_else(|| "a node".to_owned());
    let state: JobStatus = explanation.state.into();
    match state {
        JobStatus::Running => return (format!("it runs on {at}"), String::new()),
        JobStatus::Preparing => {
            let summary = format!("{at} fetches its files or builds its environment");
            return (summary, String::new());
        }
        _ => {}
    }
    if !explanation.coordinator_up {
        let who = explanation.coordinator.map_or_else(|| "nobody".to_owned(), |node| names.name(node));
        let help = "if that node does not return, another one takes over; you do not need to do anything";
        return (format!("its coordinator, {who}, cannot be reached from this node"), help.to_owned());
    }
    if !explanation.waits_for.is_empty() {
        let jobs: Vec<String> = explanation.waits_for.iter().take(3).map(JobId::to_string).collect();
        let more = if explanation.waits_for.len() > 3 {
            format!(" and {} more", explanation.waits_for.len() - 3)
        } else {
            String::new()
        };
        return (format!("it waits for {}{more} to end", jobs.join(", ")), String::new());
    }
    if let Some(quota) = &explanation.quota {
        return of_quota(explanation.job, quota);
    }
    if let Some(away) = &explanation.unreachable_files {
        return missing_files(away, names);
    }
    let Some(nearest) = nodes.first() else {
        return ("no node can run it".to_owned(), "start a node: fnode start".to_owned());
    };
    if nearest.lacks.is_empty() {
        return (format!("it fits on {}, and waits for its turn", nearest.node.name), SEE_QUEUE.to_owned());
    }
    if nodes.iter().any(|node| node.is_passing) {
        let passing = nodes.iter().find(|node| node.is_passing).unwrap_or(nearest);
        let lacks = passing.lacks.join(", ");
        return (
            format!("it waits for free resources; the closest match is {}: {lacks}", passing.node.name),
            SEE_QUEUE.to_owned(),
        );
    }
    let has_unfit_gpu = |node: &&UnmetRequirements| matches!(&node.lacks[..], [only] if only.contains(AND_DRIVER));
    let nearest = nodes.iter().find(has_unfit_gpu).unwrap_or(nearest);
    let lacks = nearest.lacks.join(", ");
    let help = if let Some(help) = upgrade_help(nearest) {
        help
    } else if nearest.lacks.iter().any(|lack| lack.contains(FOR_PACKAGES)) {
        OTHER_PACKAGES.to_owned()
    } else {
        "add a node that meets the requirements, or lower them with: fnode job edit".to_owned()
    };
    (format!("no node can run it; the closest match is {}: {lacks}", nearest.node.name), help)
}

/// `None` unless an upgrade is all that the node lacks.
fn upgrade_help(node: &UnmetRequirements) -> Option<String> {
    let is_all = node.lacks.iter().all(|lack| lack.starts_with(NEEDS_UPGRADE));
    is_all.then(|| format!("upgrade fnode on {}; the job then starts by itself", node.node.name))
}

/// A sentence for an unmet requirement. `required` are the requirements of the job.
pub(crate) fn unmet_text(unmet: &UnmetRequirement, required: &Requirement) -> String {
    match unmet {
        UnmetRequirement::CpuBusy { free } if required.flags.takes_all_cpus => {
            format!("{} CPUs free, all required", cpus(*free))
        }
        UnmetRequirement::MemoryBusy { free } if required.flags.takes_all_memory => {
            format!("{free} memory free, all required")
        }
        UnmetRequirement::CpuBusy { free } => {
            format!("{} CPUs free, {} required", cpus(*free), cpus(required.cpu_milli))
        }
        UnmetRequirement::MemoryBusy { free } => format!("{free} memory free, {} required", required.memory),
        UnmetRequirement::GpuBusy { free } => {
            let unit = if *free == 1 { "GPU" } else { "GPUs" };
            format!("{free} {unit} free, {}{} required", required.gpus, gpu_wishes(required))
        }
        UnmetRequirement::NotAccepting => "takes no jobs now (draining, paused or starting)".to_owned(),
        UnmetRequirement::NotAlive => "cannot be reached".to_owned(),
        UnmetRequirement::Cpu { total } => format!("has {} CPUs, {} required", cpus(*total), cpus(required.cpu_milli)),
        UnmetRequirement::Memory { total } => format!("has {total} memory, {} required", required.memory),
        UnmetRequirement::Gpu { total } => {
            let text = format!("has {total} GPUs{}, {} required", gpu_wishes(required), required.gpus);
            let may_have_others = *total > 0 && required.gpu_model().is_none();
            if may_have_others { format!("{text} (only whole cards of one model count)") } else { text }
        }
        UnmetRequirement::Python => format!("has no Python {}", required.python),
        UnmetRequirement::Label(key) | UnmetRequirement::Data(key) if key == ENGINE_LABEL => {
            let engine = required.labels.get(key).filter(|value| !value.is_empty());
            format!("has no container engine that works ({})", engine.map_or("Podman or Docker", String::as_str))
        }
        UnmetRequirement::Label(key) if proto::model::protocol::number_in(key).is_some() => {
            format!("{NEEDS_UPGRADE} for work from upgraded nodes")
        }
        UnmetRequirement::Label(key) if key == proto::model::labels::SHARING_LABEL => {
            "cannot share a directory without sshfs, sftp-server, /dev/fuse and namespaces (see fnode doctor there)"
                .to_owned()
        }
        UnmetRequirement::Label(key) if key == proto::model::labels::CONDA_LABEL => {
            "has neither micromamba nor conda for the environment file (install one, and restart the node)".to_owned()
        }
        UnmetRequirement::Label(key) if key == proto::model::temporary_labels::OUTSIDE_LABEL => {
            "is temporary, and the job has neither --outside nor --interruptible".to_owned()
        }
        UnmetRequirement::Label(key) if key == proto::model::temporary_labels::TIME_LABEL => {
            "leaves before the timeout of the job, which is not --interruptible".to_owned()
        }
        UnmetRequirement::Label(key) if key == proto::model::temporary_labels::POOL_LABEL => {
            format!("is not in pool {}", required.pool().unwrap_or_default())
        }
        UnmetRequirement::Label(key) if key == GPUS_LABEL => "cannot give GPUs to containers".to_owned(),
        UnmetRequirement::Label(key) if key == ARCHITECTURE_LABEL => {
            format!("cannot run images for {}", required.labels.get(key).map_or("", String::as_str))
        }
        UnmetRequirement::Label(key) => match required.labels.get(key).filter(|value| !value.is_empty()) {
            Some(value) => format!("lacks label {key}={value}"),
            None => format!("lacks label {key}"),
        },
        UnmetRequirement::Data(path) => format!("has no {path}"),
        UnmetRequirement::Node => "is not in the list of allowed nodes".to_owned(),
        UnmetRequirement::Refused => "refused the job before".to_owned(),
        UnmetRequirement::Files => "cannot reach a node that has the job's files".to_owned(),
        UnmetRequirement::Disk => "has too little free disk".to_owned(),
        UnmetRequirement::Secret(name) => format!("cannot reach a node that has the private value {name:?}"),
    }
}

/// Whether `unmet` only follows from the lack of a container engine, or of a GPU.
fn is_implied(unmet: &UnmetRequirement, all: &[UnmetRequirement]) -> bool {
    if matches!(unmet, UnmetRequirement::Data(what) if what.starts_with(proto::model::gpus::FITTING_GPU)) {
        return all.iter().any(|other| matches!(other, UnmetRequirement::Gpu { .. }));
    }
    let is_about_engine = match unmet {
        UnmetRequirement::Label(key) => key == ARCHITECTURE_LABEL || key == GPUS_LABEL,
        UnmetRequirement::Data(path) => path == ENGINE_LABEL,
        _ => false,
    };
    is_about_engine && all.contains(&UnmetRequirement::Label(ENGINE_LABEL.to_owned()))
}

/// What each GPU must be, as in ` (nvidia a100) with 40 GiB`.
fn gpu_wishes(required: &Requirement) -> String {
    let kind = Vec::from_iter(required.gpu_vendor().into_iter().chain(required.gpu_model())).join(" ");
    let kind = if kind.is_empty() { kind } else { format!(" ({kind})") };
    let memory = required.gpu_memory.max(required.gpu_share().unwrap_or_default());
    let sized = if memory == ByteSize(0) { kind } else { format!("{kind} with {memory}") };
    match required.gpu_needs() {
        Some(needs) => format!("{sized} {FOR_PACKAGES} ({})", needs.summary()),
        None => sized,
    }
}

/// Adds the first reasons why a node does not give out some of its GPUs.
fn with_notes(text: String, notes: &[String]) -> String {
    const NOTES_MAX: usize = 2;
    let more = (notes.len() > NOTES_MAX).then(|| format!("fnode node show has {} more", notes.len() - NOTES_MAX));
    [text].into_iter().chain(notes.iter().take(NOTES_MAX).cloned()).chain(more).collect::<Vec<_>>().join("; ")
}

/// A number of CPUs without trailing zeros, such as `0.5` or `4`.
pub(crate) fn cpus(milli: u32) -> String {
    let text = format!("{}.{:03}", milli / 1_000, milli % 1_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use proto::{GroupId, JobState};

    use super::*;

    #[test]
    fn cpus_are_shown_without_trailing_zeros() {
        assert_eq!([cpus(500), cpus(4_000), cpus(1), cpus(12_250)], ["0.5", "4", "0.001", "12.25"]);
    }

    fn waiting(nodes: Vec<(NodeId, Vec<UnmetRequirement>)>) -> Explanation {
        Explanation {
            job: JobId::only(GroupId([7; 16])),
            alike: 0,
            kinds: Default::default(),
            obstacles: Default::default(),
            reserved_on: Default::default(),
            state: JobState::Queued,
            coordinator: Some(NodeId([1; 32])),
            coordinator_up: true,
            worker: None,
            attempt: None,
            waits_for: Vec::new(),
            nodes,
            unreachable_files: None,
            quota: None,
            timeout_before_booking_s: None,
        }
    }

    fn explained(given: &Explanation) -> JobExplanation {
        explanation(JobId::only(GroupId([7; 16])), given, &GroupRecord::default(), &Names::default())
    }

    fn summary(given: &Explanation) -> String {
        explained(given).summary
    }

    #[test]
    fn lists_name_the_reason_in_a_few_words() {
        let (a, b) = (NodeId([0xaa; 32]), NodeId([0xbb; 32]));
        let reason = |nodes: Vec<_>| short_reason(&explained(&waiting(nodes)));
        let never = (b, vec![UnmetRequirement::Cpu { total: 500 }]);
        assert_eq!(reason(vec![never.clone()]), "fits on no node: bbbbbbbb has 0.5 CPUs, 1 required");
        let busy = (a, vec![UnmetRequirement::CpuBusy { free: 500 }]);
        assert_eq!(reason(vec![never, busy]), "waits for aaaaaaaa: 0.5 CPUs free, 1 required");
        assert_eq!(reason(vec![(a, Vec::new())]), "fits on aaaaaaaa, and waits for its turn");
        assert_eq!(reason(Vec::new()), "there is no node");
        let mut waits = waiting(vec![(a, Vec::new())]);
        waits.waits_for = vec![JobId::only(GroupId([9; 16])); 2];
        assert_eq!(short_reason(&explained(&waits)), "waits for 2 jobs");
        waits.coordinator_up = false;
        assert_eq!(short_reason(&explained(&waits)), "its coordinator 01010101 cannot be reached");
    }

    #[test]
    fn the_explanation_names_the_reason_for_waiting() {
        let (a, b) = (NodeId([0xaa; 32]), NodeId([0xbb; 32]));
        let busy = waiting(vec![
            (a, vec![UnmetRequirement::CpuBusy { free: 500 }]),
            (b, vec![UnmetRequirement::Cpu { total: 500 }]),
        ]);
        assert_eq!(
            summary(&busy),
            "it waits for free resources; the closest match is aaaaaaaa: 0.5 CPUs free, 1 required"
        );
        let mut files = waiting(vec![(a, vec![UnmetRequirement::Files])]);
        files.unreachable_files = Some(vec![AwayNode { node: b, since_unix_ms: Some(1_000) }]);
        let expected = "the files of the job are only on bbbbbbbb (away since 1970-01-01 00:00 UTC)";
        assert_eq!(summary(&files), expected);
        let never = waiting(vec![(b, vec![UnmetRequirement::Cpu { total: 500 }])]);
        assert_eq!(summary(&never), "no node can run it; the closest match is bbbbbbbb: has 0.5 CPUs, 1 required");
        assert!(!fits_somewhere(&never) && fits_somewhere(&busy));
        assert_eq!(summary(&waiting(Vec::new())), "no node can run it");
        let mut waits = waiting(vec![(a, Vec::new())]);
        assert_eq!(summary(&waits), "it fits on aaaaaaaa, and waits for its turn");
        waits.waits_for = vec![JobId::only(GroupId([9; 16]))];
        assert_eq!(summary(&waits), "it waits for 09090909-0909-0909-0909-090909090909 to end");
        waits.coordinator_up = false;
        assert_eq!(summary(&waits), "its coordinator, 01010101, cannot be reached from this node");
    }
}
