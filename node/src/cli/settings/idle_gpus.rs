//! The settings about jobs that do not use their GPUs.

use std::time::Duration;

use api::node::SettingInfo;
use proto::gpus::idle::IdleGpuRules;

use super::{ConfigFile, Setting, SettingSources, plain, shown};
use crate::cli::error::CliError;
use crate::cli::output::time::exact;
use crate::cli::values;

const WARN_AFTER: Duration = Duration::from_secs(30 * 60);

#[derive(Clone, Debug)]
pub(super) struct IdleGpuSettings {
    warn: Setting<Option<Duration>>,
    stop: Setting<Option<Duration>>,
}

impl IdleGpuSettings {
    pub(super) fn read(source: &SettingSources<'_>, file: &mut ConfigFile) -> Result<Self, CliError> {
        let in_file = file.gpu_idle_warn.take().map(|value| duration_or_off(&plain(&value)));
        let names = ("", "FNODE_GPU_IDLE_WARN");
        let warn = source.pick("gpu_idle_warn", None, names, duration_or_off, in_file, || Some(WARN_AFTER))?;
        let in_file = file.gpu_idle_stop.take().map(|value| duration_or_off(&plain(&value)));
        let stop =
            source.pick("gpu_idle_stop", None, ("", "FNODE_GPU_IDLE_STOP"), duration_or_off, in_file, || None)?;
        Ok(Self { warn, stop })
    }

    pub(super) fn into_config(self) -> IdleGpuRules {
        IdleGpuRules { warn_after: self.warn.value, stop_after: self.stop.value }
    }

    pub(super) fn shown(&self) -> [SettingInfo; 2] {
        [("gpu_idle_warn", &self.warn), ("gpu_idle_stop", &self.stop)]
            .map(|(name, it)| shown(name, it.value.map_or_else(|| "off".to_owned(), exact), &it.origin))
    }
}

/// It needs a unit, because `30` may mean minutes.
fn duration_or_off(text: &str) -> Result<Option<Duration>, String> {
    if text.trim() == "off" { Ok(None) } else { values::age(text).map(Some).map_err(|why| format!("{why}, or off")) }
}
