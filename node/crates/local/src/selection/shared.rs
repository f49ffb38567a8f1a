//! The two reasons why a file that git's patterns match can be open to its project: `shared` in `fnode.toml` names it, or
//! git tracks it anyway. Submissions use them, and scripts that were started by hand.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use proto::model::blob::path_text;

/// Maximum time to wait for git.
const GIT_MAX: Duration = Duration::from_secs(2);

/// The patterns of `shared`, and the path of `dir` below the directory of `fnode.toml`, such as `""` or `"src/"`. `dir`
/// must be canonical.
///
/// # Errors
/// Those of [`crate::project_file::read`].
pub fn patterns(dir: &Path) -> Result<(Vec<String>, String), String> {
    let patterns = crate::project_file::read(dir)?.shared;
    let top = dir.ancestors().find(|above| above.join("fnode.toml").is_file()).unwrap_or(dir);
    let start = dir.strip_prefix(top).map(path_text).unwrap_or_default();
    Ok((patterns, if start.is_empty() { start } else { start + "/" }))
}

/// The files below `dir` that were added with `git add --force`, or before their pattern. If git fails, there are none,
/// so these files stay private.
#[must_use]
pub fn tracked_despite_patterns(dir: &Path) -> BTreeSet<String> {
    if !dir.ancestors().any(|above| above.join(".git").exists()) {
        return BTreeSet::new();
    }
    let mut git = Command::new("git");
    git.args(["-c", "core.fsmonitor=false", "ls-files", "-z", "--cached", "--ignored", "--exclude-standard"]);
    let finished = exec::inventory::command::run(git.current_dir(dir), GIT_MAX);
    let names = finished.ok().and_then(|finished| finished.success()).unwrap_or_default();
    // The last name is cut off if the output was too long.
    let whole = names.split_inclusive('\0').filter_map(|name| name.strip_suffix('\0'));
    whole.map(|name| path_text(Path::new(name))).collect()
}
