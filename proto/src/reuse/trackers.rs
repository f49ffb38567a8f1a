//! The folder in which W&B keeps its runs. It is a result of a job, and the earlier runs in it are no input.

use std::collections::BTreeSet;

use super::observation::{Aspect, Observation};
use crate::Manifest;

/// Each run replaces these links.
const LINKS: [&str; 3] = ["latest-run", "debug.log", "debug-internal.log"];

/// The folders to which a job has added a run.
#[derive(Debug, Default)]
pub(super) struct TrackerFolders(BTreeSet<String>);

impl TrackerFolders {
    pub(super) fn new(outputs: &Manifest) -> Self {
        let runs = outputs.files.iter().filter(|file| file.path.ends_with(".wandb"));
        let folders = runs.filter_map(|file| file.path.rsplitn(3, '/').nth(2)).filter(|it| it.ends_with("wandb"));
        Self(folders.map(str::to_owned).collect())
    }

    /// The observation as far as it counts. What a job reads through one of the links still does.
    pub(super) fn trim(&self, mut observation: Observation) -> Option<Observation> {
        if observation.aspect == Aspect::Kind && self.0.contains(&observation.path) {
            observation.aspect = Aspect::Directory;
        }
        let in_folder = observation.path.rsplit_once('/').filter(|(folder, _)| self.0.contains(*folder));
        let is_link = in_folder.is_some_and(|(_, name)| LINKS.contains(&name));
        (!(is_link && matches!(observation.aspect, Aspect::Kind | Aspect::Overwritten))).then_some(observation)
    }
}

/// Whether an output is one of the files in which W&B reports on itself.
pub(super) fn is_log_of_tracker(path: &str) -> bool {
    let Some((_, rest)) = path.rsplit_once("wandb/") else { return false };
    LINKS.contains(&rest) || rest.split_once('/').is_some_and(|(_, in_run)| in_run.starts_with("logs/debug"))
}
