//! Finds in the checkpoints of a job what a lost attempt could not report: its log, and its last save as an output.

use proto::checkpoint::carried::CarriedFiles;
use proto::checkpoint::files::{found_at, log_path, merged, output_path, placed, saved_files};
use proto::history::event::LogRef;
use proto::history::record::JobRecord;
use proto::model::codec;
use proto::model::job::BundleRef;
use proto::{AttemptId, GroupSpec, JobState, Manifest};
use rules::checkpoint::known;

use crate::bundle;
use crate::error::NodeError;
use crate::jobs::Jobs;

impl Jobs {
    /// The outputs of a job that has ended, with its last checkpoint among them. The worker of the last attempt puts
    /// it there, unless the job has ended while no attempt ran, or with the loss of its node.
    ///
    /// # Errors
    /// The disk is full.
    pub async fn results(&self, spec: &GroupSpec, record: &JobRecord) -> Result<Option<BundleRef>, NodeError> {
        let record = &*record.without_dropped();
        let outputs = record.counted().and_then(|(_, attempt)| attempt.finished.as_ref()?.intact_outputs());
        if !matches!(record.state(), JobState::Failed | JobState::Stopped) || !spec.keep_outputs {
            return Ok(outputs);
        }
        let earlier = record
            .valid_rounds()
            .rev()
            .find_map(|(&key, attempt)| Some((key, attempt.finished.as_ref()?.intact_outputs()?)));
        let saver = record.checkpoints.keys().next_back().map(|&(key, _)| record.saver(key));
        let is_outdated = outputs.is_none() && earlier.is_none_or(|(key, _)| Some(key) < saver);
        let outputs = outputs.or(earlier.map(|(_, outputs)| outputs));
        for checkpoint in known(spec, record) {
            let Ok(saved) = self.replication.fetch_manifest(checkpoint.bundle.manifest).await else { continue };
            let made = match outputs {
                Some(outputs) => self.replication.fetch_manifest(outputs.manifest).await.ok(),
                None => Some(Manifest::default()),
            };
            let (beside, saved) = (CarriedFiles::of(&saved).outputs, saved_files(&saved));
            let Some(made) = made.filter(|made| found_at(spec, made, &saved).is_none()) else { break };
            let made = if is_outdated { merged(&made, &beside) } else { made };
            let all = placed(&made, &output_path(spec, &made), &saved);
            return Ok(Some(BundleRef::of(self.context.blobs.put_bytes(&codec::encode(&all))?, &all)));
        }
        Ok(outputs)
    }

    /// The log of an attempt up to its last checkpoint. It is on this node afterwards.
    pub(in crate::jobs) async fn log_in_checkpoint(&self, attempt: AttemptId, record: &JobRecord) -> Option<LogRef> {
        for checkpoint in record.checkpoints.values().rev() {
            if let Ok(files) = self.replication.fetch_manifest(checkpoint.bundle.manifest).await
                && let Some((content, size)) = bundle::file(&files, &log_path(attempt))
                && self.replication.fetch_blob(content, size).await.is_ok()
            {
                return Some(LogRef { content, size, times: None });
            }
        }
        None
    }
}
