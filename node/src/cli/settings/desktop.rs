//! The settings of a node on a desktop, whose owner comes first.

use std::time::Duration;

use api::node::SettingInfo;
use daemon::WhenIdle;
use proto::owner::Policy;

use super::{ConfigFile, OneOrMore, Setting, SettingSources, plain, shown};
use crate::cli::args::StartArgs;
use crate::cli::error::CliError;
use crate::cli::output::time::exact;
use crate::cli::values;

const MOVE_AFTER: Duration = Duration::from_secs(600);
const OWNERS_MAX: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct DesktopSettings {
    when_idle: Setting<Option<Duration>>,
    move_after: Setting<Duration>,
    owner: Setting<Vec<String>>,
}

impl DesktopSettings {
    pub(super) fn read(source: &SettingSources<'_>, args: &StartArgs, file: &mut ConfigFile) -> Result<Self, CliError> {
        let names = ("--when-idle", "FNODE_WHEN_IDLE");
        let when_idle = source.cap("when_idle", args.when_idle, names, values::duration, file.when_idle.take())?;
        let names = ("--move-after", "FNODE_MOVE_AFTER");
        let in_file = file.move_after.take().map(|value| values::duration(&plain(&value)));
        let move_after =
            source.pick("move_after", args.move_after.map(Ok), names, values::duration, in_file, || MOVE_AFTER)?;
        let in_file = file.owner.take().map(|names: OneOrMore| owners(&names.texts().join(",")));
        let own = || vec![server::name_of(rustix::process::getuid().as_raw())];
        let flag = args.owner.as_deref().map(owners);
        let owner = source.pick("owner", flag, ("--owner", "FNODE_OWNER"), owners, in_file, own)?;
        Ok(Self { when_idle, move_after, owner })
    }

    pub(super) fn into_config(self) -> Option<WhenIdle> {
        let policy = Policy { idle_after: self.when_idle.value?, move_after: self.move_after.value };
        Some(WhenIdle { policy, owners: self.owner.value })
    }

    pub(super) fn shown(&self) -> [SettingInfo; 3] {
        [
            shown("when_idle", self.when_idle.value.map_or_else(|| "off".to_owned(), exact), &self.when_idle.origin),
            shown("move_after", exact(self.move_after.value), &self.move_after.origin),
            shown("owner", self.owner.value.join(","), &self.owner.origin),
        ]
    }
}

fn owners(text: &str) -> Result<Vec<String>, String> {
    let names: Vec<String> = text.split(',').map(|name| name.trim().to_owned()).collect();
    let is_name = |name: &String| (1..=64).contains(&name.len()) && !name.contains(char::is_control);
    if names.len() <= OWNERS_MAX && names.iter().all(is_name) {
        return Ok(names);
    }
    Err(format!("write 1 to {OWNERS_MAX} names of users, separated by commas"))
}
