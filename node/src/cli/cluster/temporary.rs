//! `fnode start --temporary` and `fnode leave`: the defaults and the data directory of a node that will disappear.

use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use api::ShutdownRequest;
use api::node::TemporaryInfo;
use daemon::Home;
use daemon::temporary::TemporaryConfig;
use proto::temporary::Departure;

use crate::cli::args::StartArgs;
use crate::cli::args::temporary::{LeaveArgs, TemporaryArgs};
use crate::cli::client::Client;
use crate::cli::error::{CliError, plain};
use crate::cli::exit::Exit;
use crate::cli::output::time::{length, now_unix_ms};
use crate::cli::output::{Printer, say};
use crate::cli::settings::{Setting, SettingOrigin, Settings, Variables};

/// The start of the name of a data directory that was made for a temporary node.
const PREFIX: &str = "fnode-temporary-";

/// Several such nodes may share a machine and a home directory. So each gets a fresh directory and free ports.
pub(crate) fn start(
    mut home: Setting<PathBuf>,
    mut args: StartArgs,
    variables: Variables<'_>,
    output: Printer,
) -> Result<Exit, CliError> {
    let is_fresh = home.origin == SettingOrigin::Default;
    if args.join.is_none() && (is_fresh || !Home::new(&home.value).cluster().exists()) {
        return Err(CliError::usage(
            "a temporary node needs a cluster",
            "add --join FILE with a ticket from fnode invite",
        ));
    }
    if is_fresh {
        let dir = std::env::temp_dir().join(format!("{PREFIX}{:08x}", rand::random::<u32>()));
        let made = std::fs::DirBuilder::new().mode(0o700).create(&dir);
        made.map_err(|error| {
            CliError::Start(format!("cannot create {}: {}; set TMPDIR", dir.display(), plain(&error)))
        })?;
        home = Setting { value: dir, origin: SettingOrigin::Flag("--temporary") };
        args.temporary.remove_home = true;
    }
    let (dir, host) = (home.value.clone(), crate::cli::settings::host_name());
    let defaults = |name: &str| {
        variables(name).or_else(|| match name {
            "FNODE_LISTEN" | "FNODE_API" | "FNODE_GATEWAY" => Some("0".to_owned()),
            "FNODE_MDNS" => Some("no".to_owned()),
            "FNODE_NAME" if is_fresh => Some(format!("{host:.54}-{:04x}", rand::random::<u16>())),
            _ => None,
        })
    };
    let result = Settings::for_start(home, &args, &defaults).and_then(|settings| {
        // A daemon in the background gets only the options.
        args.name.get_or_insert_with(|| settings.config.name.clone());
        super::start::start(settings, &args, output)
    });
    let has_left = result.is_ok() && !args.detach;
    if args.temporary.remove_home && (has_left || (result.is_err() && !Home::new(&dir).identity().exists())) {
        remove_home(&dir);
    }
    result
}

/// The runner may still write while it exits.
fn remove_home(dir: &Path) {
    for _ in 0..20 {
        let _ = job_files::remove_tree(dir);
        std::thread::sleep(std::time::Duration::from_millis(50));
        if !dir.exists() {
            return;
        }
    }
    say(&format!("fnode: warning: cannot remove {}", dir.display()));
}

/// The result of a node that has left.
pub(super) fn ending(home: &Home, why: Departure, has_handed_over: bool) -> Result<Exit, CliError> {
    match (why, has_handed_over) {
        (Departure::OlderMember, _) => Err(CliError::Start(format!("this node has left, because {why}"))),
        (_, true) => Ok(Exit::Done),
        (_, false) => Err(CliError::Start(format!(
            "this node has left before it could hand everything over, and its jobs run again; to send the rest, run: \
             fnode start --temporary --home {}",
            home.dir().display()
        ))),
    }
}

pub(crate) async fn leave(home: &Setting<PathBuf>, args: &LeaveArgs, output: Printer) -> Result<Exit, CliError> {
    let dir = match (&home.origin, running().as_slice()) {
        (SettingOrigin::Default, [only]) => only.clone(),
        (SettingOrigin::Default, several @ [_, _, ..]) => {
            let dirs: Vec<String> = several.iter().map(|dir| dir.display().to_string()).collect();
            let remedy = format!("name one with --home: {}", dirs.join(", "));
            return Err(CliError::usage("several temporary nodes run on this machine", remedy));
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
    pub(super) fn to_config(&self) -> Option<TemporaryConfig> {
        let (pool, allocation) = (self.pool.clone(), self.allocation.clone());
        self.is_on.then_some(TemporaryConfig { until_unix_ms: self.until, idle_exit: self.idle_exit, pool, allocation })
    }

    /// The same options for a later start.
    pub(super) fn words(&self) -> impl Iterator<Item = String> {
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
