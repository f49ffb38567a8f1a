//! Decides which waiting jobs get a turn. A turn lets a job pass users with a lower share, so it gets none while one of
//! them waits for the same nodes.

use proto::model::id::GroupId;

/// A job that has not started and holds no turn.
pub(super) struct UnservedJob<'a> {
    pub(super) group: GroupId,
    pub(super) user: &'a str,
    /// Its position in the plan, if room is kept for it.
    pub(super) kept: Option<usize>,
    pub(super) has_gpus: bool,
    /// Whether the end of one running job is expected to free all that it needs.
    pub(super) fits_one_slot: bool,
    /// False behind an equal job of its user.
    pub(super) may_get_turn: bool,
    /// For each node, whether the job will fit there when the running jobs have ended.
    pub(super) nodes: Vec<bool>,
}

/// In the order of the plan.
#[derive(Default)]
pub(super) struct UnservedJobs<'a>(Vec<UnservedJob<'a>>);

impl<'a> UnservedJobs<'a> {
    /// Whether an earlier job of this kind waits for the node at this position.
    pub(super) fn wait_for(&self, has_gpus: bool, node: usize) -> bool {
        self.0.iter().any(|earlier| earlier.has_gpus == has_gpus && earlier.nodes[node])
    }

    pub(super) fn add(&mut self, mut job: UnservedJob<'a>) {
        let has_own_node = (0..job.nodes.len()).any(|at| job.nodes[at] && !self.wait_for(job.has_gpus, at));
        job.may_get_turn &= has_own_node;
        self.0.push(job);
    }

    /// A later job of `user` takes free room. Returns the jobs that get a turn for that, with their kept gaps. One that
    /// fits into the place of a single job needs none. But the earlier jobs of `user` get one, because this start
    /// raises the share of that user.
    pub(super) fn pass(&mut self, user: &str, has_gpus: bool) -> Vec<(GroupId, Option<usize>)> {
        let passed =
            self.0.iter_mut().filter(|job| job.has_gpus == has_gpus && (job.user == user || !job.fits_one_slot));
        passed.filter_map(|job| std::mem::take(&mut job.may_get_turn).then_some((job.group, job.kept))).collect()
    }
}
