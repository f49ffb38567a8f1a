//! Which jobs a temporary node takes. The layouts of [`Capacity`] and [`Requirement`] are fixed, so both say it in labels.

use std::time::Duration;

use crate::model::capacity::{Capacity, Requirement, UnmetRequirement};

const PREFIX: &str = "fnode.temporary/";
/// Of a node: it is temporary. As an unmet requirement: the job does not allow such nodes.
pub const OUTSIDE_LABEL: &str = "fnode.temporary/node";
/// The name of the pool that has started a node, or on which a job must run.
pub const POOL_LABEL: &str = "fnode.temporary/pool";
/// Of a job: the seconds that it needs, or nothing if it can be interrupted. Of a node: the seconds that it has left.
pub const TIME_LABEL: &str = "fnode.temporary/time";
const ALLOCATION_LABEL: &str = "fnode.temporary/allocation";

/// Whether `key` is a label of this file. Users do not see these.
#[must_use]
pub fn is_temporary_key(key: &str) -> bool {
    key.starts_with(PREFIX)
}

impl Requirement {
    /// Whether the job may run on temporary nodes.
    #[must_use]
    pub fn allows_outside(&self) -> bool {
        self.labels.contains_key(TIME_LABEL)
    }

    /// The time that a temporary node must have left. `None` if the job can be interrupted.
    #[must_use]
    pub fn outside_time(&self) -> Option<Duration> {
        self.labels.get(TIME_LABEL)?.parse().ok().map(Duration::from_secs)
    }

    /// The only pool whose nodes may run the job.
    #[must_use]
    pub fn pool(&self) -> Option<&str> {
        self.labels.get(POOL_LABEL).map(String::as_str)
    }

    /// Lets the job run on temporary nodes that have `time` left. `None`: on all of them.
    pub fn allow_outside(&mut self, time: Option<Duration>) {
        self.labels.insert(TIME_LABEL.to_owned(), time.map(|time| time.as_secs().to_string()).unwrap_or_default());
    }

    pub fn require_pool(&mut self, name: &str) {
        self.labels.insert(POOL_LABEL.to_owned(), name.to_owned());
    }
}

impl Capacity {
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        self.labels.contains_key(OUTSIDE_LABEL)
    }

    /// The pool that has started the node.
    #[must_use]
    pub fn pool(&self) -> Option<&str> {
        self.labels.get(POOL_LABEL).map(String::as_str)
    }

    /// The id by which its pool knows the node.
    #[must_use]
    pub fn allocation(&self) -> Option<&str> {
        self.labels.get(ALLOCATION_LABEL).map(String::as_str)
    }

    /// The time until a temporary node interrupts its jobs. `None` if it has no end.
    #[must_use]
    pub fn time_left(&self) -> Option<Duration> {
        self.labels.get(TIME_LABEL)?.parse().ok().map(Duration::from_secs)
    }

    pub fn make_temporary(&mut self, pool: Option<&str>, allocation: Option<&str>) {
        let labels = [(OUTSIDE_LABEL, Some("")), (POOL_LABEL, pool), (ALLOCATION_LABEL, allocation)];
        self.labels.extend(labels.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned()))));
    }

    pub fn set_time_left(&mut self, left: Duration) {
        self.labels.insert(TIME_LABEL.to_owned(), left.as_secs().to_string());
    }

    /// Why this node, if it is temporary, does not take the job. A process that is only tracked already runs there.
    pub(crate) fn lacks_as_temporary(&self, requirement: &Requirement) -> Option<UnmetRequirement> {
        if !self.is_temporary() || requirement.cpu_milli == 0 {
            return None;
        }
        if !requirement.allows_outside() {
            return Some(UnmetRequirement::Label(OUTSIDE_LABEL.to_owned()));
        }
        let (needed, left) = requirement.outside_time().zip(self.time_left())?;
        (needed > left).then(|| UnmetRequirement::Label(TIME_LABEL.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::capacity::Reservation;

    #[test]
    fn a_temporary_node_takes_only_jobs_that_allow_it_and_end_in_time() {
        let lab = Capacity { cpu_milli: 1_000, ..Capacity::default() };
        let mut rented = lab.clone();
        rented.make_temporary(Some("hpc"), None);
        rented.set_time_left(Duration::from_secs(600));
        for (time_s, pool, in_lab, on_rented) in [
            (None, None, true, false),
            (Some(None), None, true, true),
            (Some(Some(600)), None, true, true),
            (Some(Some(601)), None, true, false),
            (Some(None), Some("hpc"), false, true),
            (Some(None), Some("aws"), false, false),
        ] {
            let mut job = Requirement::default();
            time_s.into_iter().for_each(|time_s| job.allow_outside(time_s.map(Duration::from_secs)));
            pool.into_iter().for_each(|pool| job.require_pool(pool));
            let fits = [&lab, &rented].map(|node| node.fits(&job, &Reservation::default()));
            assert_eq!(fits, [in_lab, on_rented], "{job:?}");
        }
    }
}
