//! The settings about stored files: their copies, and the limits of this node.

use std::time::Duration;

use api::node::SettingInfo;
use daemon::{KeeperConfig, Retention};
use proto::ByteSize;
use proto::keeping::{COPIES, REPAIR_AFTER};

use super::{ConfigFile, Setting, SettingSources, plain, shown};
use crate::cli::args::StartArgs;
use crate::cli::error::CliError;
use crate::cli::output::time::exact;
use crate::cli::values;

const COPIES_MAX: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct StorageSettings {
    copies: Setting<usize>,
    repair_after: Setting<Duration>,
    retention: Setting<Option<Duration>>,
    blobs_max: Setting<Option<ByteSize>>,
    cache_max: Setting<Option<ByteSize>>,
}

impl StorageSettings {
    pub(super) fn read(source: &SettingSources<'_>, args: &StartArgs, file: &mut ConfigFile) -> Result<Self, CliError> {
        let size = |key, flag: &Option<String>, names, in_file| {
            source.cap_with(key, flag.as_deref().map(values::size), names, values::size, in_file)
        };
        let in_file = file.copies.take().map(|value| copies(&plain(&value)));
        let copies = source.pick("copies", None, ("", "FNODE_COPIES"), copies, in_file, || COPIES)?;
        let in_file = file.repair_after.take().map(|value| values::age(&plain(&value)));
        let repair_after =
            source.pick("repair_after", None, ("", "FNODE_REPAIR_AFTER"), values::age, in_file, || REPAIR_AFTER)?;
        let (flag, names) = (args.retention.as_deref().map(values::retention), ("--retention", "FNODE_RETENTION"));
        Ok(Self {
            copies,
            repair_after,
            retention: source.cap_with("retention", flag, names, values::retention, file.retention.take())?,
            blobs_max: size("blobs_max", &args.blobs_max, ("--blobs-max", "FNODE_BLOBS_MAX"), file.blobs_max.take())?,
            cache_max: size("cache_max", &args.cache_max, ("--cache-max", "FNODE_CACHE_MAX"), file.cache_max.take())?,
        })
    }

    pub(super) fn keeper(&self) -> KeeperConfig {
        KeeperConfig { copies: self.copies.value, repair_after: self.repair_after.value }
    }

    pub(super) fn retention(&self) -> Retention {
        Retention { older_than: self.retention.value, bytes_max: self.blobs_max.value, cache_max: self.cache_max.value }
    }

    pub(super) fn shown(&self) -> [SettingInfo; 5] {
        let never = || "no limit".to_owned();
        let size = |name, it: &Setting<Option<ByteSize>>| {
            shown(name, it.value.map_or_else(never, |max| max.to_string()), &it.origin)
        };
        [
            shown("copies", self.copies.value.to_string(), &self.copies.origin),
            shown("repair_after", exact(self.repair_after.value), &self.repair_after.origin),
            shown("retention", self.retention.value.map_or_else(never, exact), &self.retention.origin),
            size("blobs_max", &self.blobs_max),
            size("cache_max", &self.cache_max),
        ]
    }
}

fn copies(text: &str) -> Result<usize, String> {
    let count = text.trim().parse().ok().filter(|count| (COPIES..=COPIES_MAX).contains(count));
    count.ok_or_else(|| format!("write a number from {COPIES} to {COPIES_MAX}"))
}
