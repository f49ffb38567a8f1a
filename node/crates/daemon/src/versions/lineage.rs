//! Records which versions a job has read and made. A read is written twice, so that it is found from both sides. Inputs
//! from the submission are in the specification, and an array is recorded once for all its jobs.

use std::collections::BTreeSet;

use proto::event::Event;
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
    Made,
}

#[derive(Debug, Default)]
pub struct Lineage {
    pub read: BTreeSet<Link>,
    pub made: BTreeSet<Link>,
}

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
    }
}

impl Versions {
    /// # Errors
    /// [`NodeError::Store`].
    pub fn lineage(&self, job: JobId, spec: &GroupSpec) -> Result<Lineage, NodeError> {
        let mut lineage =
            Lineage { read: inputs(spec).iter().map(|input| input.link()).collect(), ..Lineage::default() };
        for (name, link) in of_job(job).all(&self.context.store)? {
            let links = if name.starts_with("made/") { &mut lineage.made } else { &mut lineage.read };
            links.insert(link);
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
