//! Checks that an attempt continues only from what its own job has saved, and tries the newest save first.

use std::collections::BTreeMap;

use proto::core_io::Run;
use proto::{AttemptId, ContentId};

use super::Violation;

/// The attempt that has saved each checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints(BTreeMap<ContentId, AttemptId>);

impl Checkpoints {
    pub(crate) fn on_saved(&mut self, manifest: ContentId, attempt: AttemptId) {
        self.0.insert(manifest, attempt);
    }

    /// I10 has the checkpoints of trials, which can come from other trials.
    pub(crate) fn on_run(&self, run: &Run) -> Result<(), Violation> {
        let given =
            run.checkpoint.iter().flat_map(|it| &it.bundles).filter(|_| !proto::sweep::trial::is_trial(&run.spec));
        let savers: Vec<_> = given.map(|(_, checkpoint)| self.0.get(&checkpoint.bundle.manifest)).collect();
        let are_own = savers.iter().all(|saver| saver.is_some_and(|saver| saver.job == run.attempt.job));
        if are_own && savers.iter().rev().is_sorted() {
            return Ok(());
        }
        Err(Violation::new("checkpoints", format!("{} gets the checkpoints of {savers:?}", run.attempt)))
    }
}
