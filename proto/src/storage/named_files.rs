//! The files that the records of groups and jobs name. Garbage collection keeps them, and a backup saves them.

use std::collections::BTreeSet;

use crate::blob::ContentId;
use crate::record::{GroupRecord, JobRecord};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct NamedFiles {
    pub manifests: BTreeSet<ContentId>,
    /// Logs, with their sizes in bytes.
    pub logs: BTreeSet<(ContentId, u64)>,
}

impl NamedFiles {
    pub fn add_group(&mut self, record: &GroupRecord) {
        let Some(spec) = record.submitted.as_ref().map(|submitted| &submitted.spec) else { return };
        self.manifests.extend(spec.bundle.map(|bundle| bundle.manifest));
        let resumed = spec.options.resume.iter().flat_map(|resume| &resume.checkpoints);
        self.manifests.extend(resumed.filter(|_| record.tally.completed == 0).map(|it| it.bundle.manifest));
        if !record.is_finished() {
            self.manifests.extend(crate::version::inputs(spec).iter().map(|input| input.manifest));
        }
    }

    pub fn add_job(&mut self, record: &JobRecord) {
        self.manifests.extend(crate::checkpoint::kept(record).map(|checkpoint| checkpoint.bundle.manifest));
        // Rank 0 has taken the outputs of these attempts into its own.
        let joined = record
            .rounds()
            .filter(|(_, first)| first.finished.as_ref().is_some_and(|it| it.log.is_some() || it.outputs.is_some()));
        let joined: BTreeSet<_> =
            joined.flat_map(|(&first, _)| record.other_ranks(first)).map(|(key, _)| key).collect();
        for (key, attempt) in &record.attempts {
            let finished = attempt.finished.as_deref();
            let is_joined = joined.contains(key) && attempt.lost.is_none();
            let outputs = finished.and_then(|it| it.outputs).filter(|_| !is_joined);
            let bundles = [attempt.tracked.as_ref().and_then(|it| it.files), outputs];
            self.manifests.extend(bundles.into_iter().flatten().map(|bundle| bundle.manifest));
            self.logs.extend(finished.and_then(|it| it.log.as_ref()).map(|log| (log.content, log.size)));
        }
    }
}
