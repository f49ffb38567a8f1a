//! Stores with each checkpoint what the job has written beside its saves, so that a lost node does not take it away.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use blobs::{Collecting, PackError};
use job_files::JobDirectory;
use proto::Manifest;
use proto::checkpoint::carried::{Artifacts, keep_fitting};
use proto::checkpoint::files::inside;
use proto::checkpoint::logs::FileContent;
use proto::checkpoint::parts::PartListing;
use proto::checkpoint::saves::FileVersion;
use proto::model::blob::{FileKind, os_path};
use proto::model::track::Tracked;

use super::listing::{examine, has_git_credentials, version, walk};
use super::store::make_links_relative;
use super::submitted;
use crate::bundle::read_manifest;
use crate::jobs::LocalAttempt;
use crate::jobs::attempt::layout::{attempt_dir, is_params_file, note_in_log, work_dir};
use local::home::ARTIFACTS_DIR;

/// Programs write their best model right after a save. The checkpoint waits this long until such a file is closed.
const CLOSING_MAX: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// It does not wait for a file that has not changed for this time, in nanoseconds.
const IDLE_NS: i64 = 3_000_000_000;

/// The outputs of one running attempt.
#[derive(Default)]
pub(super) struct OtherOutputs {
    listing: PartListing,
    stored: Option<Manifest>,
    /// The files for which a checkpoint has waited in vain.
    stay_open: BTreeSet<String>,
    has_warned: bool,
}

impl OtherOutputs {
    /// Stores the outputs that fit beside a save of `saved_bytes`, or none without that size. Also lists what the job
    /// has removed of its submitted and its `restored` files. Blocks.
    pub(super) fn store(&mut self, run: &LocalAttempt, restored: &Manifest, saved_bytes: Option<u64>) -> Manifest {
        let path = work_dir(&run.context.home, run);
        let (Ok(dir), submitted) = (JobDirectory::open(&path), submitted(run)) else { return restored.clone() };
        let (before, mut outputs) = (self.stored.take().unwrap_or_else(|| restored.clone()), Manifest::default());
        if let Some(saved_bytes) = saved_bytes.filter(|_| run.spec.keep_outputs) {
            self.list(run, &dir, (&submitted, restored), saved_bytes);
            outputs = self.collect(run, &dir, &before).unwrap_or_else(|error| {
                self.warn(run, &format!("the newest other outputs ({error})"));
                before
            });
        }
        outputs.files.retain(|file| submitted.get(&file.path) != Some(file));
        make_links_relative(&mut outputs, &path, "");
        // Submitted files must come back if the checkpoint lacks what the job may have made of them.
        let is_whole = run.spec.keep_outputs && !self.has_warned;
        let removable = submitted.files.iter().filter(|file| is_whole || run.spec.options.is_saved(&file.path));
        let known = removable.chain(&restored.files).map(|file| &file.path).chain(&restored.removed);
        let gone = known.filter(|path| outputs.get(path).is_none() && dir.metadata(&os_path(path)).is_err());
        outputs.removed = Vec::from_iter(gone.cloned().collect::<BTreeSet<_>>());
        self.stored.insert(outputs).clone()
    }

    fn warn(&mut self, run: &LocalAttempt, what: &str) {
        if !std::mem::replace(&mut self.has_warned, true) {
            let remedy = "name what must survive a lost node with --checkpoint";
            note_in_log(run, &format!("checkpoints do not have {what}; {remedy}"));
        }
    }

    /// Text and events are of use as far as they are written.
    fn must_be_whole(&self, path: &str) -> bool {
        self.listing.writing.get(path).is_some_and(|it| it.content == FileContent::Other)
            || self.listing.files.get(path).is_some_and(|it| it.size == 0)
    }

    fn list(
        &mut self,
        run: &LocalAttempt,
        dir: &JobDirectory,
        (submitted, restored): (&Manifest, &Manifest),
        saved_bytes: u64,
    ) {
        let started_unix_ms = run.state.started.get().map_or(0, |it| it.started_unix_ms);
        let is_submitted = |path: &str, file: &FileVersion| {
            let has_size = submitted
                .get(path)
                .is_some_and(|it| matches!(it.kind, FileKind::File { size, .. } if size == file.size));
            has_size
                && file.changed_unix_ns / 1_000_000 <= started_unix_ms.cast_signed()
                && restored.get(path).is_none()
        };
        let began = Instant::now();
        loop {
            let (mut files, _) = walk(dir, |path| !run.spec.options.is_saved(path) && !is_params_file(&run.spec, path));
            files.retain(|path, file| !is_submitted(path, file) && !has_git_credentials(dir, path));
            if let Some(name) = keep_fitting(&mut files, saved_bytes).first() {
                self.warn(run, &format!("{name}, because the other outputs are too large or too many"));
            }
            self.listing = examine(dir, files, &self.listing);
            let PartListing { files, open, at_unix_ns, .. } = &self.listing;
            let is_written = |path: &&String| {
                self.must_be_whole(path) && at_unix_ns.saturating_sub(files[*path].changed_unix_ns) < IDLE_NS
            };
            let written = Vec::from_iter(open.difference(&self.stay_open).filter(is_written).cloned());
            if written.is_empty() || began.elapsed() > CLOSING_MAX {
                return self.stay_open.extend(written);
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// A file that is being written stays as it was `before`.
    fn collect(&self, run: &LocalAttempt, dir: &JobDirectory, before: &Manifest) -> Result<Manifest, PackError> {
        let files = &self.listing.files;
        let is_half = |path: &str| {
            let now = dir.metadata(&os_path(path)).ok().map(|meta| version(&meta));
            self.must_be_whole(path) && (self.listing.open.contains(path) || files.get(path) != now.as_ref())
        };
        let is_ignored = |path: &str| match files.contains_key(path) {
            true => is_half(path),
            false => run.spec.options.leads_to_saves(path) || dir.below(&os_path(path)).is_err(),
        };
        // The hashes are remembered under this path, apart from those of the submitted files.
        let path = attempt_dir(&run.context.home, run.attempt).join("outputs");
        let how = Collecting { dir, path: &path, original: None, is_ignored: &is_ignored, has_ended: false };
        let (mut now, mut before) = (run.context.blobs.collect(how)?.manifest, before.clone());
        // An empty directory must not make one that is left out look as if it were there.
        now.files
            .retain(|file| if file.kind == FileKind::EmptyDirectory { !self.has_warned } else { !is_half(&file.path) });
        before.files.retain(|file| files.contains_key(&file.path));
        Ok(before.overlaid(&now))
    }
}

/// The artifacts of an attempt. Their manifest must be on this node. Blocks.
pub(super) fn artifacts(run: &LocalAttempt, tracked: &Tracked) -> Artifacts {
    let files = tracked.files.and_then(|files| read_manifest(&run.context.blobs, files.manifest).ok());
    Artifacts { files: inside(&files.unwrap_or_default(), ARTIFACTS_DIR), names: tracked.summary.artifacts.clone() }
}
