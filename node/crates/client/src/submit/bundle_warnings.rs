//! Warns about what a submitted directory has that its user probably does not mean to send: large directories
//! that git ignores, and links to places that other nodes may lack.

use std::collections::BTreeMap;
use std::path::Path;

use api::submit::SubmitRequest;
use proto::model::blob::FileKind;
use proto::{ByteSize, Manifest};

/// Ignored directories from this size on are named.
const LARGE_BYTES: u64 = 100 << 20;
/// Maximum number of paths in one warning.
const NAMED_MAX: usize = 5;

fn listed(paths: &[String]) -> String {
    let named: Vec<String> = paths.iter().take(NAMED_MAX).map(|path| path.escape_debug().to_string()).collect();
    let more = if paths.len() > NAMED_MAX { format!(" and {} more", paths.len() - NAMED_MAX) } else { String::new() };
    format!("{}{more}", named.join(", "))
}

/// Warns about large directories of the bundle that git ignores. `dir` is its directory.
pub(super) fn large_and_ignored(dir: &Path, manifest: &Manifest) -> Option<String> {
    if manifest.total_bytes() < LARGE_BYTES {
        return None;
    }
    let sized = manifest.files.iter().filter_map(|file| match file.kind {
        FileKind::File { size, .. } if !proto::directory::is_in_repository(&file.path) => {
            Some((file.path.as_str(), size))
        }
        _ => None,
    });
    let has_rules = sized.clone().any(|(path, _)| path.ends_with(".gitignore"))
        || dir.ancestors().any(|above| above.join(".git").exists());
    if !has_rules {
        return None;
    }
    let seen = blobs::seen_by_git(dir);
    // Results belong to the directory, because the next job may read them.
    let results = crate::fetch::record::fetched_among(dir, manifest, |path| !seen.contains(path));
    let mut sizes = BTreeMap::<&str, u64>::new();
    for (path, size) in sized {
        let mut on_the_way = path.match_indices('/').map(|(at, _)| &path[..at]).chain([path]);
        let Some(ignored) = on_the_way.find(|part| !seen.contains(*part)) else { continue };
        // Git may ignore all files of a directory instead of the directory, as with `data/*`.
        let directory = if ignored == path { path.rsplit_once('/').map_or(path, |(above, _)| above) } else { ignored };
        *sizes.entry(directory).or_default() += if results.contains_key(path) { 0 } else { size };
    }
    let large = sizes.into_iter().filter(|(_, size)| *size >= LARGE_BYTES);
    let large: Vec<String> = large.map(|(path, size)| format!("{path} ({})", ByteSize(size))).collect();
    let remedy = "leave out what it does not need with .fnodeignore";
    (!large.is_empty()).then(|| format!("git ignores {}, but the job gets a copy; {remedy}", listed(&large)))
}

/// Warns about links that lead out of the bundle, unless the job requires their targets with `--data`.
pub(super) fn outside_links(manifest: &Manifest, job: &SubmitRequest) -> Option<String> {
    let mut paths = Vec::new();
    let mut first_target = None;
    for file in &manifest.files {
        let FileKind::Link(target) = &file.kind else { continue };
        let is_required =
            job.data.iter().any(|data| Path::new(target).starts_with(data) || Path::new(data).starts_with(target));
        // W&B links its own log into the directory of each run.
        if target.starts_with('/') && !is_required && !file.path.ends_with("/logs/debug-core.log") {
            paths.push(file.path.clone());
            first_target.get_or_insert(target);
        }
    }
    let target = first_target?.escape_debug();
    Some(format!(
        "the target of {} is not copied; to run only on nodes that have it, add --data {target}",
        listed(&paths)
    ))
}
