//! Versions and the code that has made them, as text.

use api::version::{LineageJob, VersionLink, full_name};
use proto::version::AssetKind;

/// A name as a user in this directory writes it.
pub(crate) fn name_here(project: &str, name: &str) -> String {
    if client::project::here().is_ok_and(|here| here == project) { name.to_owned() } else { full_name(project, name) }
}

pub(crate) fn links_text(links: &[VersionLink]) -> String {
    let text = |link: &VersionLink| {
        format!("{} {}@{}", AssetKind::from(link.kind), name_here(&link.project, &link.name), link.label)
    };
    links.iter().map(text).collect::<Vec<_>>().join("\n")
}

pub(crate) fn code_text(job: &LineageJob) -> String {
    let changes =
        if job.is_dirty { format!(", with uncommitted changes (fnode job diff {})", job.id) } else { String::new() };
    format!("{}{changes}", job.commit)
}
