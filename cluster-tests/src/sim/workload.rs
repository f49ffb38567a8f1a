//! Simulates the users. They submit different kinds of jobs, stop some of them, and write notes.

use proto::history::event::{Event, Mark};
use proto::model::job;
use proto::model::job::{BundleRef, Dependency, IndexRanges, OnLost, Trigger};
use proto::{ByteSize, ContentId, GroupId, GroupSpec, JobId, Member, Requirement};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rules::effects::core_io::{Input, RequestId};

use super::invariants::Violation;
use super::meter::churn_spec;
use super::world::{SimEvent, World};

/// The information that a client has about its submission.
#[derive(Debug)]
pub(crate) struct Submission {
    pub(crate) spec: GroupSpec,
    /// The machines that store it, according to the response. `None` if there was no response, so the result is
    /// unknown.
    pub(crate) held_by: Option<Vec<usize>>,
    /// The time of the response.
    pub(crate) accepted_us: Option<u64>,
    pub(crate) after: Vec<JobId>,
}

/// The behaviour of a group's commands. It is encoded in the command, and the simulated runner reads it from there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Behaviour {
    pub(crate) length_ms: u64,
    /// Percentage of attempts that exit with 1. With [`POISON`], each attempt crashes its host.
    pub(crate) fails_percent: u32,
}

/// Marks a job that crashes every host that runs it.
const POISON: u32 = 1_000;

impl Behaviour {
    fn any(rng: &mut StdRng) -> Self {
        let length_ms = match rng.random_range(0..20) {
            0..8 => rng.random_range(1..30),
            8..16 => rng.random_range(30..1_500),
            16..19 => rng.random_range(1_000..8_000),
            _ => rng.random_range(20_000..60_000),
        };
        let fails_percent = *[0, 0, 0, 5, 50, 100].choose(rng).expect("not empty");
        Self { length_ms, fails_percent }
    }

    pub(crate) fn is_poison(self) -> bool {
        self.fails_percent == POISON
    }

    pub(crate) fn command(self) -> Vec<String> {
        vec!["behave".to_owned(), self.length_ms.to_string(), self.fails_percent.to_string()]
    }

    /// The total duration of all attempts of a group in microseconds, if they run one after another. A job that crashes
    /// its host is repeated until it has been lost too often.
    pub(crate) fn work_us(spec: &GroupSpec) -> u64 {
        // A replica runs until it is stopped.
        if spec.parent.is_some() {
            return 0;
        }
        let behaviour = Self::of(spec);
        let deaths = if behaviour.is_poison() { rules::scheduling::verdict::LOST_MAX as u64 } else { 0 };
        // A trial works for this time between two milestones.
        let parts = if proto::sweep::is_sweep(spec) { 4 } else { 1 };
        behaviour.length_ms * 1_500 * parts * spec.len() * (u64::from(spec.retries) + 1 + deaths)
    }

    pub(crate) fn of(spec: &GroupSpec) -> Self {
        let number = |at: usize| spec.command[at].parse().expect("the command was created by `command`");
        Self { length_ms: number(1), fails_percent: u32::try_from(number(2)).expect("a percentage") }
    }
}

impl World {
    /// Schedules all submissions of phase one.
    pub(crate) fn plan_workload(&mut self) {
        if let Some(large) = self.plan.large {
            self.plan_large(large);
        }
        self.plan_writers();
        if self.plan.services {
            self.plan_services();
        }
        if self.plan.schedules {
            self.plan_schedules();
        }
        if self.plan.contention {
            self.plan_edits();
        }
        if self.plan.changes {
            self.plan_changes();
        }
        for _ in 0..self.plan.groups {
            let until_us = if self.plan.churn { self.plan.phase_one_us } else { self.plan.phase_one_us * 3 / 4 };
            let at = self.rng.random_range(self.plan.quiet_us..until_us);
            self.schedule(at, SimEvent::Submit);
            if self.plan.sweeps || (!self.plan.churn && self.rng.random_range(0..4) == 0) {
                let at = self.rng.random_range(0..self.plan.phase_one_us);
                self.schedule(at, SimEvent::UserWrites);
            }
        }
    }

    pub(crate) fn submit(&mut self) -> Result<(), Violation> {
        let up: Vec<usize> = (0..self.hosts.len()).filter(|&host| self.hosts[host].daemon.is_some()).collect();
        let Some(&host) = up.choose(&mut self.rng) else { return Ok(()) };
        let now = self.hosts[host].now(self.now_us);
        let group = GroupId::v7(now.unix_ms, self.rng.random());
        if self.plan.changes {
            self.checks.changes.on_submitted(group, &self.hosts[host]);
        }
        let mut spec = if self.plan.churn { churn_spec(self.submissions.len()) } else { self.any_spec(host) };
        if self.plan.sweeps && self.rng.random_bool(0.8) {
            super::sweeps::make_sweep(&mut spec, &mut self.rng);
        }
        if self.plan.contention {
            super::contention::add_options(&mut spec, &mut self.rng);
        }
        self.maybe_allow_outside(&mut spec);
        if self.plan.rounds {
            // With a timeout, a job can fill room that is kept.
            spec.timeout_s = if self.rng.random_bool(0.5) { Behaviour::of(&spec).length_ms / 500 + 1 } else { 0 };
            if self.rng.random_bool(0.5) {
                super::rounds::add_nodes(&mut spec, self.plan.hosts, &mut self.rng);
            }
        }
        if self.plan.only_host_losses && self.rng.random_bool(0.5) {
            wait_with_files(&mut spec, &mut self.rng);
        }
        if let Some(bundle) = spec.bundle {
            // The directory cannot be stored, so the user gets an error.
            if self.hosts[host].disk_full {
                return Ok(());
            }
            self.add_bundle(host, bundle.manifest);
        }
        self.submit_as(host, group, spec)
    }

    pub(crate) fn submit_as(&mut self, host: usize, group: GroupId, spec: GroupSpec) -> Result<(), Violation> {
        let request = self.next_request();
        self.requests.insert(request, group);
        let after = spec.after.iter().map(|dependency| dependency.on).collect();
        self.submissions.insert(group, Submission { spec: spec.clone(), held_by: None, accepted_us: None, after });
        self.trace(|| {
            format!(
                "user submits {group} to {host}: {} jobs, {:?}, {:?}",
                spec.len(),
                spec.command,
                spec.requirement.labels
            )
        });
        self.step(host, Input::Submit { request, group, spec: Box::new(spec), inline: Vec::new() })
    }

    pub(crate) fn next_request(&mut self) -> RequestId {
        self.requests_made += 1;
        RequestId(self.requests_made)
    }

    fn any_spec(&mut self, host: usize) -> GroupSpec {
        let after = self.any_dependencies();
        let calm = self.plan.calm;
        let big = if self.plan.hosts > 16 { 40 } else { 200 };
        let most_ms = if big == 40 { 2_000 } else { 60_000 };
        let rng = &mut self.rng;
        let mut behaviour = Behaviour::any(rng);
        behaviour.length_ms = behaviour.length_ms.min(most_ms);
        let size = match rng.random_range(0..6) {
            0..3 => 0,
            3..5 => rng.random_range(1..20),
            _ => rng.random_range(20..=big),
        };
        // The work of each group is limited, so that phase two can end.
        let size = if size == 0 { 0 } else { size.min(40_000 / behaviour.length_ms.max(1)).max(1) };
        let poison = !calm && rng.random_range(0..60) == 0;
        let size = if poison { 0 } else { size };
        // If a host crashes after a longer run, the job does not count as the cause.
        behaviour.length_ms = if poison { behaviour.length_ms.min(4_000) } else { behaviour.length_ms };
        behaviour.fails_percent = if poison { POISON } else { behaviour.fails_percent };
        let first = rng.random_range(0..3);
        let size = u32::try_from(size).expect("a small array");
        let bundle = (rng.random_range(0..3) == 0).then(|| any_bundle(rng));
        GroupSpec {
            bundle,
            requirement: any_requirement(rng, &self.hosts[host].capacity),
            array: if size == 0 { IndexRanges::default() } else { IndexRanges::from_indices(first..first + size) },
            retries: if rng.random_bool(0.3) { rng.random_range(1..4) } else { 0 },
            on_lost: if !calm && rng.random_range(0..8) == 0 { OnLost::Fail } else { OnLost::Rerun },
            priority: rng.random_range(-1..3),
            after,
            capture: false,
            keep_outputs: false,
            ..GroupSpec::new(
                ["ada", "ben", "eve"].choose(rng).expect("not empty").to_string(),
                ["p", "q"].choose(rng).expect("not empty").to_string(),
                behaviour.command(),
            )
        }
    }

    fn any_dependencies(&mut self) -> Vec<Dependency> {
        let known: Vec<GroupId> =
            self.submissions.iter().filter(|(_, submission)| submission.held_by.is_some()).map(|(&id, _)| id).collect();
        if known.is_empty() || self.rng.random_range(0..5) > 0 {
            return Vec::new();
        }
        let count = self.rng.random_range(1..3);
        let mut dependencies = Vec::new();
        for _ in 0..count {
            let group = *known.choose(&mut self.rng).expect("not empty");
            let members: Vec<Member> = self.submissions[&group].spec.members().collect();
            let whole = self.rng.random_bool(0.5);
            let member = if whole { Member::Only } else { *members.choose(&mut self.rng).expect("a group has a job") };
            let triggers = [
                Trigger::AllSucceeded,
                Trigger::AllFailed,
                Trigger::AllDone,
                Trigger::OneSucceeded,
                Trigger::OneFailed,
                Trigger::OneDone,
            ];
            let trigger = *triggers.choose(&mut self.rng).expect("not empty");
            dependencies.push(Dependency { on: JobId { group, member }, trigger });
        }
        dependencies
    }

    /// A user stops a job or writes a note.
    pub(crate) fn user_writes(&mut self) -> Result<(), Violation> {
        let up: Vec<usize> = (0..self.hosts.len()).filter(|&host| self.hosts[host].daemon.is_some()).collect();
        up.choose(&mut self.rng).map_or(Ok(()), |&host| self.user_writes_at(host))
    }

    pub(crate) fn user_writes_at(&mut self, host: usize) -> Result<(), Violation> {
        let known: Vec<GroupId> = self.submissions.keys().copied().collect();
        let Some(&group) = known.choose(&mut self.rng) else { return Ok(()) };
        if self.plan.sweeps && self.rng.random_bool(0.5) {
            return self.toggle_pause(host, group);
        }
        let members: Vec<Member> = self.submissions[&group].spec.members().collect();
        let member = *members.choose(&mut self.rng).expect("a group has a job");
        let whole = self.rng.random_bool(0.6);
        let job = JobId { group, member: if whole { Member::Only } else { member } };
        let event = match self.rng.random_range(0..7) {
            0..4 => Event::StopRequested { job },
            6 => Event::Marked { job, mark: Mark::Deleted },
            4 => Event::Marked { job, mark: Mark::Noted(format!("note {}", self.now_us)) },
            _ => Event::Marked { job, mark: Mark::Tagged { key: "k".to_owned(), value: self.now_us.to_string() } },
        };
        self.trace(|| format!("user writes at {host}: {event:?}"));
        let request = self.next_request();
        self.step(host, Input::Write { request, event })
    }
}

/// Makes a group wait until the end of the run for a node that is large enough. Its files must be kept during the whole
/// time.
fn wait_with_files(spec: &mut GroupSpec, rng: &mut StdRng) {
    spec.requirement.memory = ByteSize(4 << 40);
    spec.bundle.get_or_insert_with(|| any_bundle(rng));
}

fn any_bundle(rng: &mut StdRng) -> BundleRef {
    let manifest = ContentId::of(&rng.random::<[u8; 8]>());
    BundleRef { manifest, total_bytes: rng.random_range(1..10_000_000), files: 3 }
}

fn any_requirement(rng: &mut StdRng, here: &proto::Capacity) -> Requirement {
    let mut requirement = Requirement { cpu_milli: 1_000, ..Requirement::default() };
    match rng.random_range(0..10) {
        0 => requirement.cpu_milli = 500,
        1 => requirement.cpu_milli = 2_000,
        2 => requirement.cpu_milli = here.cpu_milli,
        3 => requirement.memory = ByteSize(2 << 30),
        4 => {
            requirement.gpus = u32::try_from(here.gpus.len()).expect("few GPUs").min(rng.random_range(1..3));
            requirement.gpu_memory = ByteSize(8 << 30);
            if let Some(last) = here.gpus.get(3) {
                requirement.labels.insert(proto::model::gpus::MODEL_LABEL.to_owned(), last.name.clone());
            }
        }
        5 => {
            requirement.labels = here.labels.clone();
            requirement.labels.retain(|key, _| proto::model::protocol::number_in(key).is_none());
            requirement.data = here.data.clone();
        }
        _ => {}
    }
    requirement
}

/// The random duration and the random ending of an attempt.
pub(crate) fn length_us(spec: &GroupSpec, rng: &mut StdRng) -> u64 {
    let length_us = Behaviour::of(spec).length_ms * 1_000;
    rng.random_range(length_us / 2..=length_us * 3 / 2)
}

pub(crate) fn ending(spec: &GroupSpec, rng: &mut StdRng) -> job::Ending {
    let fails = rng.random_range(0..100) < Behaviour::of(spec).fails_percent;
    job::Ending::Exited { code: u8::from(fails) }
}
