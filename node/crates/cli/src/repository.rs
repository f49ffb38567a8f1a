//! Recognizes the clones of a git repository. `proto::destination` says what the node does with that.
//! `node/sdk/foundations/_repository.py` has the same rules for laptops and scripts.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use proto::destination::{address_mark, commit_mark};

/// Maximum number of addresses, and of first commits.
const MARKS_MAX: usize = 4;

/// A git repository. All its worktrees are the same one.
pub(crate) struct Repository {
    top: PathBuf,
    /// The directory that all worktrees share.
    git: PathBuf,
    is_further_worktree: bool,
}

impl Repository {
    /// `dir` has no links.
    pub(crate) fn around(dir: &Path) -> Option<Self> {
        let top = dir.ancestors().find(|above| above.join(".git").exists())?;
        // In a further worktree and in a submodule, `.git` is a file that names the directory.
        let own = top.join(read(&top.join(".git")).trim().strip_prefix("gitdir: ").unwrap_or(".git"));
        let common = read(&own.join("commondir"));
        let git = own.join(common.trim()).canonicalize().unwrap_or(own);
        Some(Self { top: top.to_owned(), git, is_further_worktree: !common.is_empty() })
    }

    /// The name of its top directory. A further worktree has that of the first.
    pub(crate) fn name(&self) -> Option<&str> {
        let name = self.place().file_name()?.to_str()?;
        Some(name.strip_suffix(".git").unwrap_or(name))
    }

    /// Its place, the addresses of its remotes, and its first commits.
    pub(crate) fn marks(&self) -> Vec<String> {
        let mut marks = Vec::from_iter(self.place().to_str().map(address_mark));
        marks.extend(self.remotes().iter().take(MARKS_MAX).map(|address| address_mark(address)));
        marks.extend(self.first_commits().split_whitespace().take(MARKS_MAX).map(commit_mark));
        marks
    }

    fn place(&self) -> &Path {
        if !self.is_further_worktree {
            return &self.top;
        }
        let is_hidden = self.git.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."));
        self.git.parent().filter(|_| is_hidden).unwrap_or(&self.git)
    }

    fn remotes(&self) -> Vec<String> {
        let mut addresses = Vec::new();
        let mut is_remote = false;
        for line in read(&self.git.join("config")).lines().map(str::trim) {
            if line.starts_with('[') {
                is_remote = line.starts_with("[remote ");
            } else if let Some((key, value)) = line.split_once('=')
                && is_remote
                && key.trim() == "url"
            {
                addresses.push(value.trim().trim_matches('"').to_owned());
            }
        }
        addresses
    }

    /// One in each line. Git reads the whole history to find them, so they are remembered for each clone.
    fn first_commits(&self) -> String {
        let oldest = read(&self.git.join("shallow"));
        if !oldest.is_empty() {
            return oldest;
        }
        let Some(path) = self.memory() else { return self.ask_git() };
        let remembered = read(&path);
        if !remembered.is_empty() {
            return remembered;
        }
        let commits = self.ask_git();
        // Without the file, git is asked again.
        let _ = remember(&path, &commits);
        commits
    }

    /// The file in the user's cache. A new clone at the same path gets another one.
    fn memory(&self) -> Option<PathBuf> {
        let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let caches = set("XDG_CACHE_HOME").or_else(|| Some(set("HOME")?.join(".cache")))?;
        let settings = self.git.join("config").metadata().ok()?;
        let (seconds, nanoseconds) = (settings.mtime(), settings.mtime_nsec());
        let name = format!("{}-{}-{seconds}{nanoseconds:09}", settings.dev(), settings.ino());
        Some(caches.join("fnode/first-commits").join(name))
    }

    /// Empty if git is missing, or if the repository has no commit yet.
    fn ask_git(&self) -> String {
        let mut git = Command::new("git");
        git.args(["rev-list", "--max-parents=0", "HEAD", "--"]).current_dir(&self.top).stdin(Stdio::null());
        git.output().map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
    }
}

fn remember(path: &Path, commits: &str) -> std::io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    fs::create_dir_all(directory)?;
    let file = tempfile::NamedTempFile::new_in(directory)?;
    fs::write(file.path(), commits)?;
    file.persist(path).map(drop).map_err(|error| error.error)
}

/// Empty if there is no such file.
fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}
