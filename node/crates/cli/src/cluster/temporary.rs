//! `fnode leave`, and how the command line describes a temporary node.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use api::ShutdownRequest;
use api::node::TemporaryInfo;
use local::home::Home;

use crate::args::temporary::{LeaveArgs, TemporaryArgs};
use crate::exit::Exit;
use crate::output::Printer;
use crate::output::time::{length, now_unix_ms};
use crate::settings::{Setting, SettingOrigin};
use client::Client;
use client::error::ClientError;

/// The start of the name of a data directory that was made for a temporary node.
pub const PREFIX: &str = "fnode-temporary-";

pub(crate) async fn leave(home: &Setting<PathBuf>, args: &LeaveArgs, output: Printer) -> Result<Exit, ClientError> {
    let dir = match (&home.origin, running().as_slice()) {
        (SettingOrigin::Default, [only]) => only.clone(),
        (SettingOrigin::Default, several @ [_, _, ..]) => {
            let dirs: Vec<String> = several.iter().map(|dir| dir.display().to_string()).collect();
            let remedy = format!("name one with --home: {}", dirs.join(", "));
            return Err(ClientError::usage("several temporary nodes run on this machine", remedy));
        }
        _ => home.value.clone(),
    };
    let leave_within_s = Some(args.within.map_or(0, |within| within.as_secs().max(1)));
    super::shutdown(Client::new(&dir), &ShutdownRequest { stop_jobs: true, leave_within_s }, output).await
}

/// The directories of this user's temporary nodes that were started without `--home`.
fn running() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(std::env::temp_dir()).into_iter().flatten().flatten();
    let own = entries.filter(|entry| entry.metadata().is_ok_and(|it| it.uid() == rustix::process::geteuid().as_raw()));
    let made = own.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX)).map(|entry| entry.path());
    made.filter(|dir| Home::new(dir).cache_socket().exists()).collect()
}

/// The state of a temporary node that accepts jobs.
pub(super) fn state(info: &TemporaryInfo) -> String {
    let left = info.until_unix_ms.map(|until| format!(", {} left", length(until.saturating_sub(now_unix_ms()))));
    let kind = info.pool.as_ref().map_or_else(|| "temporary".to_owned(), |pool| format!("pool {pool}"));
    kind + &left.unwrap_or_default()
}

impl TemporaryArgs {
    /// The same options for a later start.
    pub fn words(&self) -> impl Iterator<Item = String> {
        let words = [
            self.is_on.then(|| "--temporary".to_owned()),
            self.until.map(|until| format!("--until=@{}", until.div_ceil(1_000))),
            self.idle_exit.map(|time| format!("--idle-exit={}s", time.as_secs().max(1))),
            self.pool.as_ref().map(|pool| format!("--pool={pool}")),
            self.allocation.as_ref().map(|id| format!("--allocation={id}")),
            self.remove_home.then(|| "--remove-home".to_owned()),
        ];
        words.into_iter().flatten().chain(self.pass_env.iter().map(|name| format!("--pass-env={name}")))
    }
}
