//! The settings `containers` and `container_mounts`.

use std::path::PathBuf;

use exec::container::EngineKind::{self, Docker, Podman};

use super::{Setting, SettingSources};
use crate::cli::error::CliError;

/// Podman comes first, because it needs no daemon that runs as root.
const CHOICES: [(&str, &[EngineKind]); 4] =
    [("auto", &[Podman, Docker]), ("podman", &[Podman]), ("docker", &[Docker]), ("off", &[])];

impl SettingSources<'_> {
    /// The engines to try.
    pub(super) fn containers(&self, in_file: Option<String>) -> Result<Setting<Vec<EngineKind>>, CliError> {
        let parse = |text: &str| {
            let found = CHOICES.iter().find(|(name, _)| *name == text).map(|(_, engines)| engines.to_vec());
            found.ok_or_else(|| "write auto, podman, docker or off".to_owned())
        };
        let in_file = in_file.map(|text| parse(&text));
        self.pick("containers", None, ("", "FNODE_CONTAINERS"), parse, in_file, || CHOICES[0].1.to_vec())
    }

    pub(super) fn container_mounts(&self, in_file: Option<Vec<String>>) -> Result<Setting<Vec<PathBuf>>, CliError> {
        let check = |path: &str| {
            let is_valid = path.starts_with('/') && path != "/" && !path.contains([',', '"']);
            is_valid.then(|| PathBuf::from(path)).ok_or_else(|| "write absolute paths, such as /data".to_owned())
        };
        let parse = |text: &str| text.split(',').filter(|path| !path.is_empty()).map(check).collect();
        let in_file = in_file.map(|paths| paths.iter().map(|path| check(path)).collect());
        self.pick("container_mounts", None, ("", "FNODE_CONTAINER_MOUNTS"), parse, in_file, Vec::new)
    }
}

pub(super) fn name(engines: &[EngineKind]) -> String {
    CHOICES.iter().find(|(_, known)| *known == engines).map_or("", |(name, _)| name).to_owned()
}

pub(super) fn list(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(",")
}
