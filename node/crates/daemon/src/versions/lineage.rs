//! Records which versions a job has read and made. A read is written twice, so that it is found from both sides. Inputs
//! from the submission are in the specification, and an array is recorded once for all its jobs.

use std::collections::BTreeSet;

use proto::history::event::Event;
use proto::version::{Link, inputs};
use proto::{Collection, GroupSpec, JobId};

use super::Versions;
use crate::error::NodeError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The specification of the job names the version.
    Submitted,
    /// The job has asked for it while it ran.
    Read,
    /// The job has written the files, and added them.
    Made,
    /// It has written them, and somebody else has added them.
    Wrote,
    /// It has added the files of another job.
    Added,
}

#[derive(Debug, Default)]
pub struct Lineage {
    pub read: BTreeSet<Link>,
    pub made: BTreeSet<Link>,
    /// Whether the job itself has added a version. A reused result would not do that again.
    pub has_added: bool,
}

/// The stored names of two relations.
const WROTE: &str = "made/wrote";
const ADDED: &str = "added";

fn of_job(job: JobId) -> Collection<Link> {
    Collection::json("lineage").of(job)
}

fn key(link: &Link) -> String {
    format!("{}/{}/{}", link.kind.plural(), link.name, link.manifest)
}

fn of_version(link: &Link) -> Collection<String> {
    Collection::plain("uses").of(key(link))
}

#[must_use]
pub fn lineage_events(job: JobId, relation: Relation, link: &Link) -> Vec<Event> {
    let used = of_version(link).put(job, &String::new());
    let related = |verb: &str| of_job(job).put(format!("{verb}/{}", key(link)), link);
    match relation {
        Relation::Submitted => vec![used],
        Relation::Read => vec![used, related("read")],
        Relation::Made => vec![related("made")],
        Relation::Wrote => vec![related(WROTE)],
        Relation::Added => vec![related(ADDED)],
    }
}

impl Versions {
    /// # Errors
    /// [`NodeError::Store`].
    pub fn lineage(&self, job: JobId, spec: &GroupSpec) -> Result<Lineage, NodeError> {
        let mut lineage =
            Lineage { read: inputs(spec).iter().map(|input| input.link()).collect(), ..Lineage::default() };
        for (name, link) in of_job(job).all(&self.context.store)? {
            let is_made = name.starts_with("made/");
            if name.starts_with(ADDED) {
                lineage.has_added = true;
            } else if is_made {
                lineage.has_added |= !name.starts_with(WROTE);
                lineage.made.insert(link);
            } else {
                lineage.read.insert(link);
            }
        }
        Ok(lineage)
    }

    /// The jobs that have read a version, the newest first.
    ///
    /// # Errors
    /// [`NodeError::Store`].
    pub fn uses(&self, link: &Link) -> Result<Vec<JobId>, NodeError> {
        Ok(of_version(link).all(&self.context.store)?.iter().rev().filter_map(|(job, _)| job.parse().ok()).collect())
    }
}
