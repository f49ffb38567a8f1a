//! Simulates users who compete for few machines. They hold, release and edit their jobs.

use proto::cluster::edits::JobEdit;
use proto::history::record::{Record, RecordKey};
use proto::model::job::{IndexRanges, OnLost};
use proto::{AttemptId, ByteSize, GroupId, GroupSpec, JobId, Member, Requirement};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rules::effects::core_io::{Input, Run};

use super::invariants::Violation;
use super::invariants::i15_holds::is_on_hold;
use super::invariants::i16_preemption;
use super::plan::Plan;
use super::workload::Behaviour;
use super::world::{SimEvent, World};

const EDITS_PER_GROUP: usize = 2;

impl Plan {
    /// The plan of `seed` with few hosts and many groups. Every third one has no faults.
    #[must_use]
    pub fn contention(seed: u64) -> Self {
        let plan = Self::sweeps(seed);
        let plan = Self { sweeps: false, contention: true, groups: plan.groups.max(10), ..plan };
        if seed.is_multiple_of(3) { plan.without_faults() } else { plan }
    }
}

/// Gives a group some of the options that matter when jobs have to wait.
pub(crate) fn add_options(spec: &mut GroupSpec, rng: &mut StdRng) {
    if rng.random_bool(0.3) {
        spec.requirement = Requirement { cpu_milli: 200, gpus: 1, ..Requirement::default() };
        spec.requirement.share_gpus(rng.random_bool(0.8).then(|| ByteSize(rng.random_range(4..16) << 30)));
    }
    if rng.random_bool(0.3) {
        // These jobs fill the hosts for so long that others have to displace them.
        let behaviour = Behaviour { length_ms: 30_000, fails_percent: 70 };
        (spec.command, spec.array) = (behaviour.command(), IndexRanges::from_indices(0..4));
        (spec.retries, spec.on_lost) = (1, OnLost::Rerun);
        spec.requirement.flags.is_preemptible = true;
    }
    if spec.len() % 4 == 3 || spec.retries == 2 {
        spec.edit_options(|options| options.cache = Some(true));
    }
    if spec.len() > 1 && rng.random_bool(0.5) {
        spec.edit_options(|options| options.array_limit = Some(rng.random_range(1..4)));
    }
}

impl World {
    pub(crate) fn plan_edits(&mut self) {
        for _ in 0..self.plan.groups * EDITS_PER_GROUP {
            let at = self.rng.random_range(0..self.plan.phase_one_us);
            self.schedule(at, SimEvent::UserEdits);
        }
    }

    /// A user edits an unfinished group that a host knows, or one of its jobs.
    pub(crate) fn user_edits(&mut self) -> Result<(), Violation> {
        let up = self.hosts.iter().enumerate().filter_map(|(at, host)| Some((at, host.daemon.as_ref()?.core.view())));
        let Some((host, view)) = up.choose(&mut self.rng) else { return Ok(()) };
        let groups = view.groups.keys().filter_map(|&group| Some((group, view.spec(group)?)));
        let Some((group, spec)) = groups.choose(&mut self.rng) else { return Ok(()) };
        let member = spec.members().choose(&mut self.rng).filter(|_| self.rng.random_bool(0.4)).unwrap_or(Member::Only);
        let (member, edit) = match self.rng.random_range(0..8) {
            0..3 => (member, JobEdit::Hold(true)),
            3..5 => (member, JobEdit::Hold(false)),
            5 => (member, JobEdit::Timeout(3_600)),
            6 => (Member::Only, JobEdit::Priority(self.rng.random_range(-3..6))),
            _ => (Member::Only, JobEdit::ArrayLimit(self.rng.random_range(0..4))),
        };
        self.write_edit(host, JobId { group, member }, edit)
    }

    fn write_edit(&mut self, host: usize, job: JobId, edit: JobEdit) -> Result<(), Violation> {
        self.trace(|| format!("user edits {job} at {host}: {edit:?}"));
        self.checks.holds.on_edit(job.group, edit);
        edit.events(job).into_iter().try_for_each(|event| {
            let request = self.next_request();
            self.step(host, Input::Write { request, event })
        })
    }

    /// In phase two, releases everything that one host knows to be on hold.
    pub(crate) fn release_held(&mut self) -> Result<(), Violation> {
        let first = self.hosts.iter().position(|host| host.daemon.is_some());
        let Some(host) = first.filter(|_| self.plan.contention) else { return Ok(()) };
        let jobs = self.hosts[host].disk.records.iter().filter_map(|(key, record)| match (key, record) {
            (RecordKey::Group(group), _) => Some(JobId::only(*group)),
            (RecordKey::Job(job), Record::Job(record)) if record.outcome.is_none() => Some(*job),
            _ => None,
        });
        let held = jobs.filter(|&job| is_on_hold(&self.hosts[host], job));
        for group in held.map(|job| job.group).collect::<std::collections::BTreeSet<GroupId>>() {
            self.coverage.count("job on hold until the end");
            self.write_edit(host, JobId::only(group), JobEdit::Hold(false))?;
        }
        Ok(())
    }

    pub(crate) fn preempt(&mut self, host: usize, attempt: AttemptId, for_job: JobId) -> Result<(), Violation> {
        self.coverage.count("job gave way");
        let with_spec = |job: JobId| (job, &self.submissions[&job.group].spec);
        i16_preemption::check(host, with_spec(attempt.job), with_spec(for_job))?;
        self.halt(host, attempt);
        Ok(())
    }

    /// No job finds a result, and some wait for an equal one. All must still end, with their holds and limits.
    pub(crate) fn screen(&mut self, host: usize, group: GroupId, attempts: &[AttemptId]) {
        self.coverage.count("job looked for a result");
        let must_run = attempts.iter().filter(|_| self.rng.random_bool(0.7)).map(|it| it.job.member).collect();
        let (life, after) = (self.hosts[host].life, self.rng.random_range(50..200_000));
        self.after(after, SimEvent::Feed { host, life, input: Box::new(Input::Screened { group, must_run }) });
    }

    /// The core has decided to start an attempt now.
    pub(crate) fn on_run(&mut self, host: usize, run: Run) -> Result<(), Violation> {
        self.checks.holds.on_run(host, &self.hosts, &run)?;
        self.start_process(host, run)
    }
}
