//! The files of a stored checkpoint, and their place among the outputs of its job.
//!
//! Beside the files of the job, a checkpoint has the job's metrics and logs up to that moment. They are copied and freed
//! together with it, and users never see them as files.

use std::collections::BTreeSet;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::moves::{ancestors, directory_and_name};
use super::paths::WHOLE;
use super::saves::role;
use crate::directory::times::TIMES_FILE;
use crate::model::blob::{FileKind, Manifest, ManifestFile};
use crate::model::id::AttemptId;
use crate::model::job::GroupSpec;
use crate::version::is_within;

/// The directory with the metrics and the logs.
const HISTORY: &str = ".fnode-history";
/// The copy of the track file.
pub const TRACK: &str = ".fnode-history/track";
/// The times of the last writes, one for each entry of [`without_history`]. Frameworks find their newest save by them.
pub const TIMES: &str = ".fnode-history/times";
/// The same for each of the outputs beside the saves.
pub const OUTPUT_TIMES: &str = ".fnode-history/output-times";
/// The [`note`] with the paths of the saved files that are logs.
pub const LOGS: &str = ".fnode-history/logs";
/// The [`note`] with the files that higher ranks can remove.
pub const FREED: &str = ".fnode-history/freed";
/// The places of [`super::carried::CarriedFiles`].
pub(super) const OUTPUTS: &str = ".fnode-history/outputs";
pub(super) const ARTIFACTS: &str = ".fnode-history/artifacts";
pub(super) const ARTIFACT_NAMES: &str = ".fnode-history/names";
/// The Python package keeps the reports of a trial in this file.
pub(super) const REPORTS: &str = ".foundations_reports";
/// A job creates this file to say that its save is complete.
pub const COMPLETE_MARKER: &str = ".fnode-complete";
/// The node gives the marker this name when it has stored the save. The file shows that the job uses markers.
pub const STORED_MARKER: &str = ".fnode-stored";
/// The name of the checkpoint directory among the outputs, unless it is a directory of the project.
const OUTPUT_NAME: &str = "checkpoint";

/// Whether fnode, and not the job's program, puts this file into a checkpoint directory.
pub(super) fn is_of_node(path: &str) -> bool {
    [COMPLETE_MARKER, STORED_MARKER, REPORTS].contains(&path)
}

/// A value in the history. It is the target of a link that is never unpacked, so a reader needs only the manifest.
pub fn note(path: &str, value: &impl Serialize) -> ManifestFile {
    ManifestFile { path: path.to_owned(), kind: FileKind::Link(serde_json::json!(value).to_string()) }
}

/// The value of a [`note`]. The checkpoints of release 0.2.1 have none.
#[must_use]
pub fn read_note<T: DeserializeOwned + Default>(checkpoint: &Manifest, path: &str) -> T {
    match checkpoint.get(path).map(|it| &it.kind) {
        Some(FileKind::Link(text)) => serde_json::from_str(text).unwrap_or_default(),
        _ => T::default(),
    }
}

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

/// Whether the job has removed the save of the checkpoint `before`, and has written nothing but `logs` since.
#[must_use]
pub fn has_lost_save(before: &Manifest, now: &Manifest, logs: &BTreeSet<String>) -> bool {
    let [before, now] = [before, now].map(|all| {
        let mut data = saved_files(all);
        data.files.retain(|file| file.kind != FileKind::EmptyDirectory && !logs.contains(&file.path));
        data
    });
    let role = |file: &ManifestFile| role(directory_and_name(&file.path).1);
    let (roles, largest) = (BTreeSet::from_iter(now.files.iter().map(role)), before.files.iter().map(size).max());
    now.files.iter().all(|file| before.get(&file.path) == Some(file))
        && before.files.iter().any(|file| Some(size(file)) == largest && !roles.contains(&role(file)))
}

fn size(file: &ManifestFile) -> u64 {
    if let FileKind::File { size, .. } = file.kind { size } else { 0 }
}

/// The path at which `outputs` have the `saved` files, or newer ones.
#[must_use]
pub fn found_at(spec: &GroupSpec, outputs: &Manifest, saved: &Manifest) -> Option<String> {
    let has_them = |path: &String| {
        let there = inside(outputs, path);
        // Logs may have grown.
        let is_there =
            |file: &ManifestFile| there.get(&file.path).is_some_and(|it| it == file || size(it) > size(file));
        let largest = saved.files.iter().max_by_key(|file| size(file));
        largest.is_some_and(is_there) || (spec.options.checkpoint.is_some() && path != WHOLE && !there.files.is_empty())
    };
    match &spec.options.checkpoint {
        Some(path) => Some(path.clone()),
        None => numbered(OUTPUT_NAME).take_while(|path| !is_free(path, outputs)).last(),
    }
    .filter(has_them)
}

/// The directory among the outputs for a save that may be incomplete, if complete ones are at `path`.
#[must_use]
pub fn incomplete_path(path: &str) -> String {
    format!("{}-incomplete", if path == WHOLE { OUTPUT_NAME } else { path })
}

/// The outputs of an attempt without its saves. `saved` is the last checkpoint, if its job has ended.
#[must_use]
pub fn without_saves(spec: &GroupSpec, outputs: &Manifest, saved: &Manifest) -> Manifest {
    let found = found_at(spec, outputs, saved);
    let incomplete = incomplete_path(&found.clone().unwrap_or_else(|| output_path(spec, outputs)));
    let is_save = |path: &str| {
        spec.options.is_saved(path) || ancestors(path).any(|it| found.as_deref() == Some(it) || it == incomplete)
    };
    let files = outputs.files.iter().filter(|file| !is_save(&file.path) && file.path != TIMES_FILE);
    Manifest { files: files.cloned().collect(), removed: Vec::new() }
}

/// The path at which the outputs of a job get its checkpoint.
#[must_use]
pub fn output_path(spec: &GroupSpec, outputs: &Manifest) -> String {
    spec.options.checkpoint.clone().unwrap_or_else(|| free_path(OUTPUT_NAME, outputs))
}

/// `wanted`, or else `wanted-2` and so on, so that it replaces no entry of `outputs`.
#[must_use]
pub fn free_path(wanted: &str, outputs: &Manifest) -> String {
    numbered(wanted).find(|path| is_free(path, outputs)).unwrap_or_default()
}

fn numbered(name: &str) -> impl Iterator<Item = String> {
    std::iter::once(name.to_owned()).chain((2_u64..).map(move |number| format!("{name}-{number}")))
}

fn is_free(path: &str, outputs: &Manifest) -> bool {
    outputs.get(path).is_none() && outputs.below(path).is_empty()
}

fn renamed(all: &Manifest, rename: impl Fn(&str) -> Option<String>) -> Manifest {
    let file = |file: &ManifestFile| Some(ManifestFile { path: rename(&file.path)?, kind: file.kind.clone() });
    let removed = all.removed.iter().filter_map(|path| rename(path)).collect();
    Manifest { files: all.files.iter().filter_map(file).collect(), removed }
}

/// The entries moved into `directory`.
#[must_use]
pub fn prefixed(all: &Manifest, directory: &str) -> Manifest {
    if directory == WHOLE { all.clone() } else { renamed(all, |path| Some(format!("{directory}/{path}"))) }
}

/// The reverse of [`prefixed`].
#[must_use]
pub fn inside(all: &Manifest, directory: &str) -> Manifest {
    let rest = |path: &str| Some(path.strip_prefix(directory)?.strip_prefix('/')?.to_owned());
    if directory == WHOLE { all.clone() } else { renamed(all, rest) }
}

/// Like [`Manifest::overlaid`], but it keeps the removals of both, and an empty directory replaces no files.
#[must_use]
pub fn merged(earlier: &Manifest, later: &Manifest) -> Manifest {
    let mut over = later.clone();
    over.files.retain(|file| file.kind != FileKind::EmptyDirectory || earlier.below(&file.path).is_empty());
    let all = earlier.overlaid(&over);
    let removed: BTreeSet<_> =
        earlier.removed.iter().chain(&later.removed).filter(|it| all.get(it).is_none()).collect();
    Manifest { removed: removed.into_iter().cloned().collect(), ..all }
}

/// The outputs with `files` as the only content of the directory `path`. At `.`, the other outputs stay.
#[must_use]
pub fn placed(outputs: &Manifest, path: &str, files: &Manifest) -> Manifest {
    let mut others = outputs.clone();
    others.files.retain(|file| !is_within(&file.path, path));
    merged(&others, &prefixed(files, path))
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
        let is_lost = |now| has_lost_save(&stored, &manifest(&[now]), &["progress".to_owned()].into());
        assert_eq!(["progress", "model", "other"].map(is_lost), [true, false, false]);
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

    /// Files with their sizes, sorted by path.
    fn sized(files: &[(&str, u64)]) -> Manifest {
        let file = |&(path, size): &(&str, u64)| ManifestFile {
            path: path.to_owned(),
            kind: FileKind::File { content: crate::ContentId([1; 32]), size, executable: false },
        };
        Manifest { files: files.iter().map(file).collect(), removed: Vec::new() }
    }

    #[test]
    fn a_save_is_lost_if_its_largest_file_is_gone_and_only_logs_have_changed() {
        let before = sized(&[("config", 1), ("log", 500), ("step-1", 50), ("step-2", 50)]);
        let is_lost = |now: &[(&str, u64)]| has_lost_save(&before, &sized(now), &["log".to_owned()].into());
        assert!(is_lost(&[("config", 1), ("log", 600)]));
        assert!(!is_lost(&[("step-2", 50)]));
        assert!(!is_lost(&[("config", 2)]));
    }

    #[test]
    fn a_save_is_found_among_the_outputs_by_its_largest_file() {
        let saved = sized(&[("config", 1), ("model", 50)]);
        for (option, output, expected) in [
            (None, ("checkpoint/model", 50), Some("checkpoint")),
            (None, ("checkpoint/model", 51), Some("checkpoint")),
            (None, ("checkpoint/model", 49), None),
            (Some("out"), ("out/newer", 1), Some("out")),
            (Some("out"), ("model", 50), None),
            (Some("."), ("model", 50), Some(".")),
            (Some("."), ("newer", 1), None),
        ] {
            let mut spec = spec(1_000);
            spec.options.checkpoint = option.map(str::to_owned);
            assert_eq!(found_at(&spec, &sized(&[output]), &saved).as_deref(), expected, "{output:?}");
        }
    }

    #[test]
    fn complete_and_incomplete_saves_are_taken_out_of_the_outputs() {
        let outputs = sized(&[("checkpoint-incomplete/model", 9), ("checkpoint/model", 50), ("plots/loss", 3)]);
        assert_eq!(without_saves(&spec(1_000), &outputs, &sized(&[("model", 50)])), sized(&[("plots/loss", 3)]));
        assert_eq!([".", "out"].map(incomplete_path), ["checkpoint-incomplete", "out-incomplete"]);
    }

    #[test]
    fn a_note_is_read_from_the_manifest_alone() {
        let checkpoint = Manifest { files: vec![note(LOGS, &7)], removed: Vec::new() };
        assert_eq!([LOGS, FREED].map(|path| read_note::<u32>(&checkpoint, path)), [7, 0]);
    }

    #[test]
    fn merged_outputs_keep_removals_and_the_files_below_an_empty_directory() {
        let earlier = Manifest { removed: vec!["b".to_owned(), "c".to_owned()], ..sized(&[("a/file", 1)]) };
        let mut later = sized(&[("a", 0), ("b", 2)]);
        later.files[0].kind = FileKind::EmptyDirectory;
        assert_eq!(
            merged(&earlier, &later),
            Manifest { removed: vec!["c".to_owned()], ..sized(&[("a/file", 1), ("b", 2)]) }
        );
    }
}
