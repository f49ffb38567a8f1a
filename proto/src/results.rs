//! Which files are a job's own. A directory often has the results of earlier jobs, and the next job is submitted with
//! them. So everything that reads the files of a job uses [`FileList`], which tells them apart.

use crate::directory::is_metadata_file;
use crate::directory::private::PrivateFiles;
use crate::model::blob::{ContentId, FileKind, Manifest, ManifestFile};

/// Unrelated files below this size in bytes are often equal, such as those with `{}` or one number.
const SMALL_BYTES: u64 = 256;

/// How a file got into the list of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileRole {
    /// The job was submitted with it, and has not written it.
    Submitted,
    /// The job has written it in its directory, maybe with the bytes that it had.
    Written,
    /// The job has saved or logged it under this name.
    Artifact,
}

/// The files of a job that has ended. A path means the written file, or else the artifact, or else the submitted file.
#[derive(Clone, Debug, Default)]
pub struct FileList {
    submitted: Manifest,
    written: Manifest,
    artifacts: Manifest,
}

impl FileList {
    /// An artifact has its name as its path. If a written file is in the way, it goes below `artifacts/`.
    /// `is_saved` tells the paths of a checkpoint that the outputs may have although the job has not written them.
    #[must_use]
    pub fn new(
        mut submitted: Manifest,
        outputs: Manifest,
        artifacts: Vec<(String, ContentId, u64)>,
        is_saved: impl Fn(&str) -> bool,
    ) -> Self {
        let mut written = outputs;
        submitted.files.retain(|file| !is_metadata_file(&file.path));
        written.files.retain(|file| !is_metadata_file(&file.path));
        written.files.retain(|file| submitted.get(&file.path) != Some(file) || !is_saved(&file.path));
        let named = sorted(artifacts.into_iter().map(|(path, content, size)| ManifestFile {
            path,
            kind: FileKind::File { content, size, executable: false },
        }));
        let is_written = |file: &&ManifestFile| written.get(&file.path).and_then(content) == content(file);
        let placed = named.files.iter().filter(|file| !is_written(file)).map(|file| {
            let mut path = file.path.clone();
            let mut tries = 0;
            while is_taken(&written, &path) || (tries > 0 && is_taken(&named, &path)) {
                tries += 1;
                let number = if tries == 1 { String::new() } else { format!("-{tries}") };
                path = format!("artifacts{number}/{}", file.path);
            }
            ManifestFile { path, kind: file.kind.clone() }
        });
        let artifacts = sorted(placed);
        Self { submitted, written, artifacts }
    }

    /// The list without these submitted files, and without these outputs.
    #[must_use]
    pub fn without(self, submitted: &PrivateFiles, outputs: &PrivateFiles) -> Self {
        Self { submitted: submitted.hide(self.submitted), written: outputs.hide(self.written), ..self }
    }

    /// The role of a path of this list.
    #[must_use]
    pub fn role(&self, path: &str) -> FileRole {
        if self.written.get(path).is_some() {
            FileRole::Written
        } else if self.artifacts.get(path).is_some() {
            FileRole::Artifact
        } else {
            FileRole::Submitted
        }
    }

    #[must_use]
    pub fn submitted(&self) -> &Manifest {
        &self.submitted
    }

    #[must_use]
    pub fn written(&self) -> &Manifest {
        &self.written
    }

    #[must_use]
    pub fn artifacts(&self) -> &Manifest {
        &self.artifacts
    }

    /// The results of the job: what it has written, and its artifacts.
    #[must_use]
    pub fn own(&self) -> Manifest {
        self.written.overlaid(&self.artifacts)
    }

    /// The directory as the job has left it, which has no artifacts.
    #[must_use]
    pub fn directory(&self) -> Manifest {
        self.submitted.overlaid(&self.written)
    }

    #[must_use]
    pub fn all(&self) -> Manifest {
        self.directory().overlaid(&self.artifacts)
    }

    /// The results that begin with this job. A copy of another submitted file does not.
    pub fn originals(&self) -> impl Iterator<Item = (&str, ContentId, u64)> {
        let mut given = std::collections::BTreeMap::<ContentId, usize>::new();
        self.submitted.contents().for_each(|(id, _)| *given.entry(id).or_default() += 1);
        let is_copy = move |file: &ManifestFile, id| {
            let is_written_again =
                self.written.get(&file.path) == Some(file) && self.submitted.get(&file.path) == Some(file);
            given.get(&id).is_some_and(|&count| count > usize::from(is_written_again))
        };
        self.written.files.iter().chain(&self.artifacts.files).filter_map(move |file| match file.kind {
            FileKind::File { content, size, .. } if !is_copy(file, content) => Some((&*file.path, content, size)),
            _ => None,
        })
    }
}

/// Whether two files with equal content of `size` bytes count as one file. Small ones must also have the same name.
#[must_use]
pub fn is_same_file(size: u64, path: &str, other_path: &str) -> bool {
    size >= SMALL_BYTES || (size > 0 && path.rsplit('/').next() == other_path.rsplit('/').next())
}

/// The hash of a regular file.
#[must_use]
pub fn content(file: &ManifestFile) -> Option<ContentId> {
    match file.kind {
        FileKind::File { content, .. } => Some(content),
        FileKind::Link(_) | FileKind::EmptyDirectory => None,
    }
}

fn sorted(files: impl Iterator<Item = ManifestFile>) -> Manifest {
    let mut files: Vec<ManifestFile> = files.collect();
    files.sort_by(|one, other| one.path.cmp(&other.path));
    Manifest { files, removed: Vec::new() }
}

/// Whether a file at `path` would replace a file or a directory.
fn is_taken(files: &Manifest, path: &str) -> bool {
    let is_file = |path: &str| files.get(path).is_some_and(|file| file.kind != FileKind::EmptyDirectory);
    files.get(path).is_some()
        || !files.below(path).is_empty()
        || path.match_indices('/').any(|(at, _)| is_file(&path[..at]))
}

#[cfg(test)]
mod tests {
    use super::FileRole::{Artifact, Submitted, Written};
    use super::*;

    fn id(text: &str) -> ContentId {
        ContentId::of(text.as_bytes())
    }

    fn list(submitted: &[(&str, &str)], written: &[(&str, &str)], artifacts: &[(&str, &str)]) -> FileList {
        let manifest = |files: &[(&str, &str)]| {
            sorted(files.iter().map(|(path, text)| ManifestFile {
                path: (*path).to_owned(),
                kind: FileKind::File { content: id(text), size: 1, executable: false },
            }))
        };
        let artifacts = artifacts.iter().map(|(path, text)| ((*path).to_owned(), id(text), 1)).collect();
        FileList::new(manifest(submitted), manifest(written), artifacts, |path| path.starts_with("out/"))
    }

    fn assert_lists(list: &FileList, expected: &[(&str, &str, FileRole)]) {
        let all = list.all();
        all.check().unwrap();
        let found: Vec<_> = all.files.iter().map(|it| (&*it.path, content(it).unwrap(), list.role(&it.path))).collect();
        assert_eq!(found, Vec::from_iter(expected.iter().map(|&(path, text, role)| (path, id(text), role))));
    }

    #[test]
    fn a_result_of_the_job_hides_a_submitted_file() {
        let old = [("best.pt", "old"), ("log", "old"), ("train.py", "code")];
        let list = list(&old, &[("log", "new")], &[("best.pt", "best"), ("log", "new")]);
        assert_lists(&list, &[("best.pt", "best", Artifact), ("log", "new", Written), ("train.py", "code", Submitted)]);
        assert_eq!(list.own().files.len(), 2);
        assert_eq!(list.directory().get("best.pt").and_then(content), Some(id("old")));
    }

    #[test]
    fn an_output_that_equals_the_submitted_file_is_written_unless_it_is_in_a_checkpoint() {
        let list = list(&[("out/1", "old"), ("a", "same")], &[("out/1", "old"), ("out/2", "new"), ("a", "same")], &[]);
        assert_lists(&list, &[("a", "same", Written), ("out/1", "old", Submitted), ("out/2", "new", Written)]);
        assert_eq!(Vec::from_iter(list.originals().map(|(path, ..)| path)), ["a", "out/2"]);
    }

    #[test]
    fn an_artifact_never_replaces_a_written_file() {
        let written = [("a", "1"), ("b/c", "2"), ("d", "3")];
        let list = list(&[], &written, &[("a", "4"), ("artifacts/a", "5"), ("b", "6"), ("d/e", "7")]);
        let expected = [
            ("a", "1", Written),
            ("artifacts-2/a", "4", Artifact),
            ("artifacts/a", "5", Artifact),
            ("artifacts/b", "6", Artifact),
            ("artifacts/d/e", "7", Artifact),
            ("b/c", "2", Written),
            ("d", "3", Written),
        ];
        assert_lists(&list, &expected);
    }

    #[test]
    fn a_copy_of_a_submitted_file_does_not_begin_with_the_job() {
        let list = list(&[("train.py", "code")], &[("run/train.py", "code"), ("run/model", "new")], &[("plot", "p")]);
        assert_eq!(Vec::from_iter(list.originals().map(|(path, ..)| path)), ["run/model", "plot"]);
    }

    #[test]
    fn small_files_are_only_the_same_under_one_name() {
        assert!(is_same_file(SMALL_BYTES, "a", "b") && is_same_file(2, "run/a", "a"));
        assert!(!is_same_file(2, "a", "b") && !is_same_file(0, "a", "a"));
    }
}
