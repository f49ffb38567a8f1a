//! Reads records for a request about many jobs. The jobs of an array follow each other, and share their group.

use std::cell::RefCell;
use std::sync::Arc;

use daemon::{NodeError, NodeHandle};
use proto::history::record::{GroupRecord, JobRecord};
use proto::{GroupId, JobId};

/// The last record of one kind, with its id.
type Last<K, V> = RefCell<Option<(K, Option<Arc<V>>)>>;

/// Keeps the last group and the last job, so it must not outlive its request.
pub(crate) struct RecentRecords<'a> {
    node: &'a NodeHandle,
    group: Last<GroupId, GroupRecord>,
    job: Last<JobId, JobRecord>,
}

impl<'a> RecentRecords<'a> {
    pub(crate) fn new(node: &'a NodeHandle) -> Self {
        Self { node, group: Last::default(), job: Last::default() }
    }

    pub(crate) fn group(&self, id: GroupId) -> Result<Option<Arc<GroupRecord>>, NodeError> {
        recall(&self.group, id, |id| self.node.group(id))
    }

    pub(crate) fn job(&self, id: JobId) -> Result<Option<Arc<JobRecord>>, NodeError> {
        recall(&self.job, id, |id| self.node.job(id))
    }
}

fn recall<K: Copy + PartialEq, V>(
    last: &Last<K, V>,
    id: K,
    read: impl FnOnce(K) -> Result<Option<V>, NodeError>,
) -> Result<Option<Arc<V>>, NodeError> {
    if let Some((_, record)) = last.borrow().as_ref().filter(|(known, _)| *known == id) {
        return Ok(record.clone());
    }
    let record = read(id)?.map(Arc::new);
    last.replace(Some((id, record.clone())));
    Ok(record)
}
