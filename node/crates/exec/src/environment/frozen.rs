//! The list of everything that an active environment has. A client writes it, and a node installs exactly that. It is a
//! requirements file, or for conda an environment file.

/// Its name in the bundle of a job with `--active-env`, and in the requests of all others.
pub const FROZEN_FILE: &str = ".fnode.requirements.txt";
/// The start of a line that names something which no installer can provide.
pub const OBSTACLE_MARK: &str = "# Not on any index: ";
/// The line with which the list of a conda environment begins.
pub const CONDA_MARK: &str = "channels:";
/// conda recognizes its files by their ending.
pub(super) const CONDA_FILE: &str = ".fnode.environment.yml";
/// Maximum number of obstacles that a message names.
const NAMED_MAX: usize = 5;

#[must_use]
pub fn is_conda_list(list: &str) -> bool {
    list.lines().any(|line| line == CONDA_MARK)
}

/// Why no node can build the environment again.
#[must_use]
pub fn obstacles(list: &str) -> Option<String> {
    let all = Vec::from_iter(list.lines().filter_map(|line| line.strip_prefix(OBSTACLE_MARK)));
    match all.split_at_checked(NAMED_MAX) {
        Some((first, more @ [_, ..])) => Some(format!("{} and {} more", first.join(", "), more.len())),
        _ => Some(all.join(", ")).filter(|text| !text.is_empty()),
    }
}
