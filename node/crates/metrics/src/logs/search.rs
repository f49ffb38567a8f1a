//! Finds the files in the directories of a job that may be logs, by their names.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use proto::version::Pattern;

use super::{LogPlaces, json};

/// Directories that contain many files and no logs.
const SKIPPED: [&str; 5] = [".git", "__pycache__", "site-packages", "node_modules", "conda-meta"];
/// A directory with this file is not searched.
const EXCLUDING_FILE: &str = ".fnode-no-metrics";
/// Keras lets its user choose the name of the file.
const TABLE_ENDINGS: [&str; 4] = ["csv", "tsv", "log", "txt"];
/// Directories with longer paths are not searched.
const PATH_LEN_MAX: usize = 1_024;

/// The order is that in which files are read. `hparams.yaml` has more exact types than the same values in events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LogFormat {
    Hyperparameters,
    Events,
    /// It may also have JSON lines.
    Table,
    Json,
    /// The record of a run of W&B. It is not read, because the Python package copies its values.
    WandbRun,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LogVersion {
    changed_unix_ns: i64,
    pub(super) len: u64,
}

#[derive(Clone, Debug)]
pub(super) struct LogFile {
    pub(super) format: LogFormat,
    /// The number of the searched directory, and the path in it.
    pub(super) root: usize,
    pub(super) path: PathBuf,
    /// The path for users.
    pub(super) shown: String,
    pub(super) version: LogVersion,
    /// Whether `--metrics` names it.
    pub(super) is_named: bool,
}

impl LogVersion {
    fn of(meta: &Metadata) -> Self {
        let changed_unix_ns = meta.mtime().saturating_mul(1_000_000_000).saturating_add(meta.mtime_nsec());
        Self { changed_unix_ns, len: meta.len() }
    }

    pub(super) fn changed_unix_ms(self) -> u64 {
        u64::try_from(self.changed_unix_ns / 1_000_000).unwrap_or(0)
    }
}

impl LogFile {
    pub(super) fn directory(&self) -> &str {
        self.shown.rsplit_once('/').map_or("", |(directory, _)| directory)
    }

    pub(super) fn name(&self) -> &str {
        self.shown.rsplit_once('/').map_or(self.shown.as_str(), |(_, name)| name)
    }

    /// The file in its present version. `None` if it is gone.
    pub(super) fn look_again(&self, roots: &[(&str, PathBuf)]) -> Option<Self> {
        let meta = roots.get(self.root)?.1.join(&self.path).symlink_metadata().ok()?;
        Some(Self { version: LogVersion::of(&meta), ..self.clone() })
    }
}

/// The files in the changed directories of `places`, with the older ones of a format first. A job may replace a directory with a link during
/// the search, so the files must be opened with care. Tables and JSON from before `since_unix_ms` are left out.
pub(super) fn find(places: &LogPlaces<'_>, named: &[Pattern], since_unix_ms: u64) -> Vec<LogFile> {
    let mut files = Vec::new();
    for (root, (title, top)) in places.roots.iter().enumerate().filter(|(_, (_, top))| !top.is_symlink()) {
        let mut pending = vec![PathBuf::new()];
        while let Some(below) = pending.pop() {
            let before = (files.len(), pending.len());
            for entry in fs::read_dir(top.join(&below)).into_iter().flatten().flatten() {
                let (Ok(kind), name) = (entry.file_type(), entry.file_name()) else { continue };
                let text = name.to_string_lossy();
                let is_named = named.iter().any(|pattern| pattern.matches(&below.join(&name).to_string_lossy()));
                if text == EXCLUDING_FILE {
                    files.truncate(before.0);
                    pending.truncate(before.1);
                    break;
                } else if kind.is_dir() && !SKIPPED.contains(&&*text) && below.as_os_str().len() < PATH_LEN_MAX {
                    pending.extend(Some(below.join(&name)).filter(|dir| root > 0 || (places.has_changes)(dir)));
                } else if let Some(format) =
                    format_of(&text).or(is_named.then_some(LogFormat::Table)).filter(|_| kind.is_file())
                    && let Ok(meta) = entry.metadata()
                    && (!matches!(format, LogFormat::Table | LogFormat::Json)
                        || LogVersion::of(&meta).changed_unix_ms() >= since_unix_ms)
                {
                    let path = below.join(&name);
                    let shown = Path::new(title).join(&path).to_string_lossy().into_owned();
                    files.push(LogFile { format, root, path, shown, version: LogVersion::of(&meta), is_named });
                }
            }
        }
    }
    files.sort_by_cached_key(|file| {
        // The name of an event file has the time of its creation, the process, and a counter.
        let name = if file.format == LogFormat::Events { file.name() } else { "" };
        let numbers: Vec<u64> = name.split('.').filter_map(|part| part.parse().ok()).collect();
        // Curves get their names before results do.
        (file.format, numbers, file.path.extension().is_some_and(|it| it == "json"), file.version)
    });
    files
}

pub(super) fn format_of(name: &str) -> Option<LogFormat> {
    let ending = name.rsplit_once('.').map_or("", |(_, ending)| ending);
    if name.contains("tfevents") {
        (!["gz", "zip", "tar", "tgz", "profile-empty"].contains(&ending)).then_some(LogFormat::Events)
    } else if ending == "wandb" && name.starts_with("run-") {
        Some(LogFormat::WandbRun)
    } else if name == "hparams.yaml" {
        Some(LogFormat::Hyperparameters)
    } else if json::is_candidate(name, ending) {
        Some(LogFormat::Json)
    } else {
        TABLE_ENDINGS.iter().any(|known| known.eq_ignore_ascii_case(ending)).then_some(LogFormat::Table)
    }
}
