//! What `--checkpoint` names. A checkpoint has the files that the job has written at these paths. For `.`, a file or
//! several paths, the checkpoint directory is that of the job.

use super::files::is_of_node;
use crate::model::blob::{FileKind, Manifest};
use crate::model::job_options::JobOptions;
use crate::version::is_within;

/// The directory of the job.
pub const WHOLE: &str = ".";

/// The endings of files. Any other name is a directory, as in earlier releases, such as `whisper-small.en`.
const FILE_ENDINGS: &str = ".bin .ckpt .csv .db .distcp .gz .h5 .hdf5 .joblib .json .jsonl .keras .log .msgpack .npy \
    .npz .onnx .parquet .pickle .pkl .pt .pth .safetensors .sqlite .tar .txt .yaml .yml .zip";

fn looks_like_file(path: &str) -> bool {
    FILE_ENDINGS.split(' ').any(|ending| path.ends_with(ending))
}

impl JobOptions {
    /// Sets the paths of `--checkpoint`. The `submitted` files show what a path is. Otherwise its name does.
    pub fn set_saved_paths(&mut self, given: &[String], submitted: &Manifest) {
        let mut paths = Vec::new();
        for given in given {
            let path = given.trim_end_matches('/');
            let by_name = looks_like_file(given) && submitted.below(path).is_empty();
            let is_file = submitted.get(path).map_or(by_name, |it| matches!(it.kind, FileKind::File { .. }));
            let path = if is_file || path == WHOLE { path.to_owned() } else { format!("{path}/") };
            if !paths.contains(&path) {
                paths.push(path);
            }
        }
        (self.checkpoint, self.checkpoint_paths) = match &paths[..] {
            [] => (None, None),
            [only] if only.ends_with('/') => (Some(only.trim_end_matches('/').to_owned()), None),
            _ => (Some(WHOLE.to_owned()), Some(paths)),
        };
    }

    /// The paths of `--checkpoint`, and whether each is a directory that the node makes.
    pub fn saved_paths(&self) -> impl Iterator<Item = (&str, bool)> {
        let several = self.checkpoint_paths.iter().flatten().map(|it| (it.trim_end_matches('/'), it.ends_with('/')));
        several.chain(self.checkpoint.as_deref().filter(|_| self.checkpoint_paths.is_none()).map(|it| (it, true)))
    }

    /// The paths as a user gives them.
    #[must_use]
    pub fn given_paths(&self) -> Vec<String> {
        let slash = |path, is_directory| if is_directory && looks_like_file(path) { "/" } else { "" };
        self.saved_paths().map(|(path, is_directory)| format!("{path}{}", slash(path, is_directory))).collect()
    }

    /// Whether this path in the directory of the job belongs to its saves.
    #[must_use]
    pub fn is_saved(&self, path: &str) -> bool {
        self.saved_paths().any(|(saved, _)| saved == WHOLE || is_within(path, saved))
            || (self.checkpoint_paths.is_some() && is_of_node(path))
    }

    /// Also true for the directories above the saves.
    #[must_use]
    pub fn leads_to_saves(&self, path: &str) -> bool {
        self.is_saved(path) || self.saved_paths().any(|(saved, _)| is_within(saved, path))
    }

    /// Like [`Self::is_saved`], but `.` names no path, because it also has the code and the inputs of the job.
    #[must_use]
    pub fn is_at_named_path(&self, path: &str) -> bool {
        self.saved_paths().any(|(saved, _)| saved != WHOLE && is_within(path, saved))
    }

    /// Makes all files of the job a part of its checkpoints. The paths that were named stay so.
    pub fn save_everything(&mut self) {
        let mut paths = vec![WHOLE.to_owned()];
        for (path, is_directory) in self.saved_paths().filter(|(path, _)| *path != WHOLE) {
            paths.push(if is_directory { format!("{path}/") } else { path.to_owned() });
        }
        (self.checkpoint, self.checkpoint_paths) = (Some(WHOLE.to_owned()), Some(paths));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(given: &str) -> JobOptions {
        let mut options = JobOptions::default();
        options.set_saved_paths(&Vec::from_iter(given.split(' ').map(str::to_owned)), &Manifest::default());
        assert_eq!(options.given_paths().join(" "), given);
        options
    }

    #[test]
    fn one_directory_is_stored_as_all_releases_read_it() {
        for given in ["out", "runs/lr0.1", "run.v2", "whisper-small.en", ".saves", "last.ckpt/"] {
            let JobOptions { checkpoint, checkpoint_paths, .. } = options(given);
            assert_eq!((checkpoint.as_deref(), checkpoint_paths), (Some(given.trim_end_matches('/')), None));
        }
    }

    #[test]
    fn only_the_named_paths_are_saves() {
        let named = options("a/last.pt out");
        assert_eq!(Vec::from_iter(named.saved_paths()), [("a/last.pt", false), ("out", true)]);
        assert_eq!(["a/last.pt", "out/x", "a", "outer"].map(|it| named.is_saved(it)), [true, true, false, false]);
        assert!(named.leads_to_saves("a") && options(".").is_saved("outer"));
    }

    #[test]
    fn a_path_stays_named_when_everything_is_saved() {
        let mut all = options("out");
        all.save_everything();
        assert!(all.is_saved("main.py") && all.is_at_named_path("out/state") && !all.is_at_named_path("main.py"));
        assert_eq!(
            ["out", "out/saves/1", "other"].map(|path| options("out/saves").leads_to_saves(path)),
            [true, true, false]
        );
    }
}
