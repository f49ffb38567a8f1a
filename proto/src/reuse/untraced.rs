//! Jobs whose reads are not observed. All their files count, and they are reused only if their user has declared that
//! nothing else does.

use super::trace::TraceSummary;
use crate::history::record::JobRecord;
use crate::model::blob::FileKind;
use crate::model::fields::UNTRACEABLE;
use crate::model::job::OnLost;
use crate::{GroupSpec, Manifest};

/// Directories that have programs or devices, and no data.
const OF_SYSTEM: [&str; 6] = ["/dev/", "/proc/", "/sys/", "/bin/", "/usr/bin/", "/usr/local/bin/"];

/// Why a job is never traced. Like all reasons here, it continues the word "it".
#[must_use]
pub fn obstacle_to_tracing(spec: &GroupSpec, is_turned_off: bool) -> Option<&'static str> {
    let reasons = [
        (is_turned_off, "has --no-trace"),
        (spec.image.is_some(), "runs in a container"),
        (spec.options.nodes.is_some_and(|nodes| nodes.max > 1), "runs on several nodes"),
        // A job that turns out to need ptrace or privileges must run a second time.
        (spec.on_lost == OnLost::Fail, "has --on-lost fail"),
    ];
    reasons.into_iter().find_map(|(applies, why)| applies.then_some(why))
}

/// Why the trace of a job that has run is missing or incomplete, if its record says that.
#[must_use]
pub fn doubt(record: &JobRecord) -> Option<String> {
    record.fields.get(&UNTRACEABLE).ok().flatten().or_else(|| TraceSummary::of(record)?.doubt)
}

/// An input outside of its directory that a job names.
#[must_use]
pub fn named_outside(spec: &GroupSpec, files: &Manifest) -> Option<String> {
    let arguments =
        spec.command.iter().skip(1).filter(|word| spec.image.is_none() && !word.contains(char::is_whitespace));
    let argument = arguments.filter_map(|word| word.rsplit('=').next()).find(|word| is_outside(word));
    let data = spec.requirement.data.first().map(|path| format!("--data {path}"));
    data.or_else(|| leaving_link(files).map(|link| format!("the target of the link {link}")))
        .or_else(|| argument.map(str::to_owned))
}

/// Whether a word looks like the path of data on a node.
fn is_outside(word: &str) -> bool {
    let in_home =
        word.split_once('/').filter(|(first, _)| first.starts_with('~') || ["$HOME", "${HOME}"].contains(first));
    let rest = word.strip_prefix('/').or(in_home.map(|it| it.1));
    rest.is_some_and(|rest| {
        rest.starts_with(|c: char| c.is_alphanumeric() || c == '.') && rest.contains(char::is_alphabetic)
    }) && !OF_SYSTEM.iter().any(|start| word.starts_with(start))
}

/// The path of a link whose target may be outside of `files`.
#[must_use]
pub fn leaving_link(files: &Manifest) -> Option<&str> {
    let leaves = |path: &str, target: &str| {
        let parts = || target.split('/').filter(|part| !["", "."].contains(part));
        let up = parts().take_while(|part| *part == "..").count();
        // After a name, which may be a link, `..` can lead anywhere.
        target.starts_with('/') || up > path.matches('/').count() || parts().skip(up).any(|part| part == "..")
    };
    let link = files.files.iter().find(|it| matches!(&it.kind, FileKind::Link(target) if leaves(&it.path, target)));
    link.map(|it| it.path.as_str())
}
