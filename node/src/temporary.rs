//! `fnode start --temporary`: the defaults and the data directory of a node that will disappear.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use cli::args::StartArgs;
use cli::args::temporary::TemporaryArgs;
use cli::cluster::temporary::PREFIX;
use cli::exit::Exit;
use cli::output::{Printer, say};
use cli::settings::{Setting, SettingOrigin, Variables};
use client::error::{ClientError, plain};
use daemon::Home;
use daemon::temporary::TemporaryConfig;

use crate::settings::{Settings, host_name};

/// Several such nodes may share a machine and a home directory. So each gets a fresh directory and free ports.
pub(crate) fn start(
    mut home: Setting<PathBuf>,
    mut args: StartArgs,
    variables: Variables<'_>,
    output: Printer,
) -> Result<Exit, ClientError> {
    let is_fresh = home.origin == SettingOrigin::Default;
    if args.join.is_none() && (is_fresh || !Home::new(&home.value).cluster().exists()) {
        return Err(ClientError::usage(
            "a temporary node needs a cluster",
            "add --join FILE with a ticket from fnode invite",
        ));
    }
    if is_fresh {
        let dir = std::env::temp_dir().join(format!("{PREFIX}{:08x}", rand::random::<u32>()));
        let made = std::fs::DirBuilder::new().mode(0o700).create(&dir);
        made.map_err(|error| {
            ClientError::Start(format!("cannot create {}: {}; set TMPDIR", dir.display(), plain(&error)))
        })?;
        home = Setting { value: dir, origin: SettingOrigin::Flag("--temporary") };
        args.temporary.remove_home = true;
    }
    let (dir, host) = (home.value.clone(), host_name());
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
pub(super) fn ending(home: &Home, has_handed_over: bool) -> Result<Exit, ClientError> {
    if has_handed_over {
        return Ok(Exit::Done);
    }
    Err(ClientError::Start(format!(
        "this node has left before it could hand everything over, and its jobs run again; to send the rest, run: \
             fnode start --temporary --home {}",
        home.dir().display()
    )))
}

pub(crate) fn config(args: &TemporaryArgs) -> Option<TemporaryConfig> {
    let (pool, allocation) = (args.pool.clone(), args.allocation.clone());
    args.is_on.then_some(TemporaryConfig { until_unix_ms: args.until, idle_exit: args.idle_exit, pool, allocation })
}
