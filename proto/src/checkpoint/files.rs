//! The files of a stored checkpoint, and their place among the outputs of its job.
//!
//! Beside the files of the job, a checkpoint has the job's metrics and logs up to that moment. They are copied and freed
//! together with it, and users never see them as files.

use super::saves::is_log;
use crate::blob::{FileKind, Manifest, ManifestFile};
use crate::id::AttemptId;
use crate::job::GroupSpec;
use crate::version::is_within;

/// The directory with the metrics and the logs.
const HISTORY: &str = ".fnode-history";
/// The copy of the track file.
pub const TRACK: &str = ".fnode-history/track";
/// The times of the last writes, one for each entry of [`without_history`]. Frameworks find their newest save by them.
pub const TIMES: &str = ".fnode-history/times";
/// A job creates this file to say that its save is complete.
pub const COMPLETE_MARKER: &str = ".fnode-complete";
/// The node gives the marker this name when it has stored the save. The file shows that the job uses markers.
pub const STORED_MARKER: &str = ".fnode-stored";
/// The name of the checkpoint directory among the outputs, unless it is a directory of the project.
const OUTPUT_NAME: &str = "checkpoint";

/// The path of an attempt's log in a checkpoint.
#[must_use]
pub fn log_path(attempt: AttemptId) -> String {
    format!("{HISTORY}/{}", attempt.file_name())
}

/// The logs in a checkpoint.
pub fn logs(checkpoint: &Manifest) -> impl Iterator<Item = (AttemptId, &ManifestFile)> {
    let attempt = |file: &ManifestFile| AttemptId::from_file_name(&file.path[HISTORY.len() + 1..]);
    checkpoint.below(HISTORY).iter().filter_map(move |file| Some((attempt(file)?, file)))
}

/// The directory as an attempt finds it.
#[must_use]
pub fn without_history(checkpoint: &Manifest) -> Manifest {
    let files = checkpoint.files.iter().filter(|file| !is_within(&file.path, HISTORY));
    Manifest { files: files.cloned().collect(), removed: Vec::new() }
}

/// The files that the job has saved.
#[must_use]
pub fn saved_files(checkpoint: &Manifest) -> Manifest {
    let mut saved = without_history(checkpoint);
    saved.files.retain(|file| file.path != COMPLETE_MARKER && file.path != STORED_MARKER);
    saved
}

/// Whether the job has saved more than logs and empty directories.
#[must_use]
pub fn has_save(checkpoint: &Manifest) -> bool {
    saved_files(checkpoint).files.iter().any(|file| file.kind != FileKind::EmptyDirectory && !is_log(&file.path))
}

/// The path at which the outputs of a job get its checkpoint.
#[must_use]
pub fn output_path(spec: &GroupSpec, outputs: &Manifest) -> String {
    spec.options.checkpoint.clone().unwrap_or_else(|| free_path(OUTPUT_NAME, outputs))
}

/// `wanted`, or else `wanted-2` and so on, so that it replaces no entry of `outputs`.
#[must_use]
pub fn free_path(wanted: &str, outputs: &Manifest) -> String {
    let is_free = |path: &String| outputs.get(path).is_none() && outputs.below(path).is_empty();
    let numbered = (2_u64..).map(|number| format!("{wanted}-{number}"));
    std::iter::once(wanted.to_owned()).chain(numbered).find(is_free).unwrap_or_default()
}

/// The outputs with `files` as the only content of the directory `path`.
#[must_use]
pub fn placed(outputs: &Manifest, path: &str, files: &Manifest) -> Manifest {
    let moved = |file: &ManifestFile| ManifestFile { path: format!("{path}/{}", file.path), kind: file.kind.clone() };
    let replaced = outputs.below(path).iter().map(|file| file.path.clone()).collect();
    let mut joined = outputs.overlaid(&Manifest { files: files.files.iter().map(moved).collect(), removed: replaced });
    joined.removed = outputs.removed.iter().filter(|path| joined.get(path).is_none()).cloned().collect();
    joined
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{attempt, spec};

    fn manifest(paths: &[&str]) -> Manifest {
        let file = |path: &&str| ManifestFile { path: (*path).to_owned(), kind: FileKind::Link("x".to_owned()) };
        Manifest { files: paths.iter().map(file).collect(), removed: Vec::new() }
    }

    #[test]
    fn users_see_neither_the_history_nor_the_markers() {
        let log = log_path(attempt(7, 1, 2));
        let stored = manifest(&[&log, TRACK, STORED_MARKER, "model"]);
        assert_eq!(without_history(&stored), manifest(&[STORED_MARKER, "model"]));
        assert_eq!(saved_files(&stored), manifest(&["model"]));
        assert!(has_save(&stored) && !has_save(&manifest(&[TRACK, STORED_MARKER, "train.log"])));
        assert_eq!(logs(&stored).map(|(attempt, _)| attempt).collect::<Vec<_>>(), [attempt(7, 1, 2)]);
    }

    #[test]
    fn a_checkpoint_replaces_no_output_except_in_its_own_directory() {
        let (mut spec, saved) = (spec(1), manifest(&["model"]));
        let mut outputs = manifest(&["checkpoint", "checkpoint-2/a", "out/half"]);
        outputs.removed = vec!["gone".to_owned(), "out/model".to_owned()];
        assert_eq!(output_path(&spec, &outputs), "checkpoint-3");
        spec.options.checkpoint = Some("out".to_owned());
        let joined = placed(&outputs, &output_path(&spec, &outputs), &saved);
        assert_eq!(joined.files, manifest(&["checkpoint", "checkpoint-2/a", "out/model"]).files);
        assert_eq!((joined.check(), joined.removed), (Ok(()), vec!["gone".to_owned()]));
    }
}
