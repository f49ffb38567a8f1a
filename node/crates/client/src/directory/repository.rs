//! Recognizes the clones of a git repository. `proto::destination` says what the node does with that.
//! `node/sdk/foundations/_repository.py` has the same rules for laptops and scripts.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use proto::destination::{address_mark, commit_mark};

/// Maximum number of addresses, and of first commits.
const MARKS_MAX: usize = 4;
/// Maximum time to wait for the first commits.
const GIT_MAX: Duration = Duration::from_secs(2);
const GIT_MAX_FOR_DECISION: Duration = Duration::from_mins(10);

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

    /// Its place, the addresses of its remotes, and its first commits. If nobody has chosen the project, these marks decide
    /// whether the work may go there. So git then gets all the time that it needs, and a submodule also has the marks of
    /// the repository around it.
    pub(crate) fn marks(&self, is_chosen: bool) -> Vec<String> {
        let mut marks = Vec::from_iter(self.place().to_str().map(address_mark));
        marks.extend(self.remotes().iter().take(MARKS_MAX).map(|address| address_mark(address)));
        let commits = self.first_commits(if is_chosen { GIT_MAX } else { GIT_MAX_FOR_DECISION });
        marks.extend(commits.split_whitespace().take(MARKS_MAX).map(commit_mark));
        let outer = self.top.parent().and_then(Self::around);
        if let Some(outer) = outer.filter(|outer| !is_chosen && self.git.starts_with(outer.git.join("modules"))) {
            marks.extend(outer.marks(is_chosen));
        }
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
    fn first_commits(&self, limit: Duration) -> String {
        let oldest = read(&self.git.join("shallow"));
        if !oldest.is_empty() {
            return oldest;
        }
        let Some(path) = self.memory() else { return self.ask_git(limit) };
        let remembered = read(&path);
        if !remembered.is_empty() {
            return remembered;
        }
        let commits = self.ask_git(limit);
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
    fn ask_git(&self, limit: Duration) -> String {
        let mut git = Command::new("git");
        git.args(["rev-list", "--max-parents=0", "HEAD", "--"]).current_dir(&self.top);
        exec::inventory::command::run(&mut git, limit).ok().and_then(|done| done.success()).unwrap_or_default()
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
