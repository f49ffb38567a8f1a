//! What happens when a batch script asks for a module or an environment that its node lacks.

use client::submit::sbatch::translation::PROVIDED_VARIABLE;
use proto::text::matches_glob;

use crate::{link, own_variables, text};

/// The commands of `module` that load what follows them.
const LOADING: [&str; 6] = ["load", "add", "swap", "switch", "restore", "try-load"];
/// Its other commands. `ml` loads any other word.
const OTHERS: &str = "purge reset unload rm del list avail av spider show whatis help use unuse save is-loaded";

/// `module` and `ml`.
pub(crate) async fn module(words: &[String]) -> Result<u8, String> {
    let names = Vec::from_iter(words.iter().map(String::as_str).filter(|word| !word.starts_with('-')));
    let loaded = match &names[..] {
        ["swap" | "switch", .., new] => std::slice::from_ref(new),
        [verb, rest @ ..] if LOADING.contains(verb) => rest,
        [verb, ..] if OTHERS.split(' ').any(|other| other == *verb) => &[],
        all => all,
    };
    require("module", loaded).await
}

/// `conda activate` and its like, which `bashrc.sh` sends here.
pub(crate) async fn environment(words: &[String]) -> Result<u8, String> {
    require("environment", &Vec::from_iter(words.iter().map(String::as_str))).await
}

/// Ends the job unless the lab has said that it provides the `names`.
async fn require(kind: &str, names: &[&str]) -> Result<u8, String> {
    let own = own_variables();
    let patterns = text(&own, PROVIDED_VARIABLE);
    let Some(missing) = names.iter().find(|name| !is_provided(patterns, name)) else { return Ok(0) };
    let message = format!(
        "node {} has no {kind} {missing}; if the job's own packages replace it, write provided = [\"{missing}\"] into \
         fnode.toml",
        text(&own, "FNODE_NODE")
    );
    link::fail_job(message).await
}

fn is_provided(patterns: &str, name: &str) -> bool {
    patterns
        .split(',')
        .any(|pattern| matches_glob(pattern, name) || matches_glob(pattern, name.trim_start_matches("./")))
}
