//! Decides which directory a job gets, and where in it the job starts. Every entrance asks [`SentDirectory::choose`].

use std::path::{Path, PathBuf};

use proto::version::is_within;

use crate::error::ClientError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SentDirectory {
    pub top: PathBuf,
    /// The folder below `top` in which the user stands, such as `scripts`. The paths that the user types begin there.
    /// Empty if they begin at `top`.
    pub start: String,
}

impl SentDirectory {
    /// A `named` directory counts as given. Otherwise it is the top of the repository around `here`.
    pub fn choose(named: Option<&Path>, here: &Path) -> Result<Self, ClientError> {
        if let Some(named) = named {
            return Ok(Self::given(named));
        }
        // The preparation reports a directory that is missing.
        let Ok(real) = here.canonicalize() else { return Ok(Self::given(here)) };
        let Some(top) = top_around(&real).filter(|top| *top != real) else { return Ok(Self::given(here)) };
        let below = real.strip_prefix(top).unwrap_or(&real);
        if blobs::is_left_out(top, below)? {
            return Ok(Self::given(here));
        }
        match below.to_str().filter(|start| !start.contains(char::is_control)) {
            Some(start) => Ok(Self { top: top.to_owned(), start: start.to_owned() }),
            None => Err(ClientError::usage(
                format!("a job cannot start in {}, because that name is no plain text", below.display()),
                "rename the folder, or name the directory to send",
            )),
        }
    }

    /// What `dir` means for earlier work that has started in `chdir`. If the work has come from the top of a repository,
    /// and the user still stands where it was submitted, `dir` stands for that top.
    pub fn of_earlier(dir: &Path, chdir: Option<&str>) -> Result<Self, ClientError> {
        let Some(chdir) = chdir else { return Ok(Self::given(dir)) };
        let chosen = Self::choose(None, dir)?;
        Ok(if is_within(chdir, &chosen.start) { chosen } else { Self::given(dir) })
    }

    /// The same for a job that the node has described.
    pub fn of_job(dir: &Path, job: &api::job::JobDetails) -> Result<Self, ClientError> {
        Self::of_earlier(dir, job.options.iter().find_map(|word| word.strip_prefix("--chdir=")))
    }

    fn given(dir: &Path) -> Self {
        Self { top: dir.to_owned(), start: String::new() }
    }

    /// The path from the top for a `typed` one. From `scripts`, `../data/` becomes `data/`, and `..` becomes `.`.
    #[must_use]
    pub fn path(&self, typed: &str) -> String {
        joined(&self.start, typed)
    }
}

/// Follows the relative path `typed` from the folder `start`. An absolute path stays as it is.
pub(crate) fn joined(start: &str, typed: &str) -> String {
    if start.is_empty() || typed.starts_with(['/', '~']) {
        return typed.to_owned();
    }
    let mut names: Vec<&str> = start.split('/').collect();
    for name in typed.split('/').filter(|name| !matches!(*name, "" | ".")) {
        if name == ".." && names.last().is_some_and(|last| *last != "..") {
            names.pop();
        } else {
            names.push(name);
        }
    }
    match (names.join("/"), typed.ends_with('/')) {
        (path, _) if path.is_empty() => ".".to_owned(),
        (path, true) => path + "/",
        (path, false) => path,
    }
}

/// The folder of `here` in `dir`. `None` if it is `dir` itself, or outside.
#[must_use]
pub fn folder_below(dir: &Path, here: &Path) -> Option<String> {
    let (dir, here) = (dir.canonicalize().ok()?, here.canonicalize().ok()?);
    here.strip_prefix(dir).ok()?.to_str().filter(|below| !below.is_empty()).map(str::to_owned)
}

/// `None` outside of a repository. A home that keeps its settings in git is no project, and the copy that a job has of a
/// repository is one, although it lacks `.git`. A worktree, a submodule and a folder with its own `fnode.toml` are
/// projects of their own.
fn top_around(here: &Path) -> Option<&Path> {
    let (home, of_job) = (real_path("HOME"), real_path("FNODE_JOB_DIR"));
    let is_repository = |dir: &&Path| dir.join(".git").exists() || Some(*dir) == of_job.as_deref();
    let repository = here.ancestors().find(is_repository)?;
    if home.is_some_and(|home| home.starts_with(repository)) {
        return None;
    }
    here.ancestors().find(|dir| *dir == repository || dir.join("fnode.toml").is_file())
}

fn real_path(variable: &str) -> Option<PathBuf> {
    Path::new(&std::env::var_os(variable)?).canonicalize().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typed_path_begins_where_the_user_stands() {
        for (typed, path) in [
            ("out", "a/b/out"),
            ("./out/", "a/b/out/"),
            (".", "a/b"),
            ("../data", "a/data"),
            ("../..", "."),
            ("../../../data", "../data"),
            ("/mnt/data", "/mnt/data"),
        ] {
            assert_eq!(joined("a/b", typed), path);
        }
    }
}
