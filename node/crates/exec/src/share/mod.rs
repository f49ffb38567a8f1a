//! `fnode share`: the main process of each rank whose job mounts the directory of rank 0. It has the rights of the job.
//! `docs/design/shared-directory.md` explains the design.
//!
//! `ranks.rs` has the life of this process, `program.rs` the command of the job, `mount.rs` the use of `sshfs` and
//! `sftp-server`, and `link.rs` the stream between them. `listener.rs` takes the connections of daemon and sessions.

mod link;
mod listener;
mod mount;
mod packets;
mod program;
mod ranks;

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

pub use link::ABSENT;
pub use listener::socket_path;
pub use mount::{check_tools, try_mount};

use crate::session::plain;

pub const COMMAND: &str = "share";
/// The variable with the secret by which this process knows its node and the sessions of its job.
pub const KEY_VARIABLE: &str = "FNODE_SHARE_KEY";
/// The variable with a shared directory that is not stored. The ranks count their saves there.
pub const MARKS_VARIABLE: &str = "FNODE_MARKS_DIR";
/// The variable with the directory of the round on the file system of the lab. This process then only mounts it at the
/// fixed path, and becomes the command.
pub const LAB_VARIABLE: &str = "FNODE_SHARE_SOURCE";
pub const MARKS: &str = "marks";
/// The directories of an attempt that are shared.
pub const DIRECTORIES: [&str; 3] = ["work", "checkpoints", MARKS];
const TRIAL: &str = "try";

/// `args` are the rank, the number of ranks, and the command. Call it before any other thread exists.
#[must_use]
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.collect();
    let number = |at: usize| args.get(at)?.to_str()?.parse::<usize>().ok();
    let run = async {
        match (number(0), number(1), args.get(2..)) {
            (.., Some([program, words @ ..])) if std::env::var_os(LAB_VARIABLE).is_some() => {
                enter().await?;
                Ok(program::not_started(program, &Command::new(program).args(words).env_remove(LAB_VARIABLE).exec()))
            }
            (Some(0), Some(nodes), Some(command @ [_, ..])) => ranks::serve(nodes, command).await,
            (Some(rank), _, Some(command @ [_, ..])) => ranks::mount(rank, command).await,
            _ if args == [TRIAL] => mount::mount_device("/dev".as_ref()).map(|_| Default::default()),
            _ => Err(io::Error::other("this command is internal; use fnode submit --shared-directory")),
        }
    };
    let ended = tokio::runtime::Builder::new_current_thread().enable_all().build().and_then(|runtime| {
        let ended = runtime.block_on(run);
        runtime.shutdown_background();
        ended
    });
    ended.inspect_err(|error| say(&plain(error))).map_or(ExitCode::FAILURE, program::end_like)
}

/// Lets a new process of a job see its shared directory, if it has one. The process must have only one thread.
pub(crate) async fn enter() -> io::Result<()> {
    let Some(lab) = std::env::var_os(LAB_VARIABLE) else { return listener::join_mount().await };
    let (lab, root) = (Path::new(&lab), Path::new(crate::place::ROOT));
    crate::runner::enter_own_mounts().map_err(mount::forbidden)?;
    for name in DIRECTORIES.into_iter().filter(|name| *name == "work" || lab.join(name).exists()) {
        crate::runner::bind_mount(&lab.join(name), &root.join(name)).map_err(|error| {
            io::Error::other(format!(
                "cannot use {}: {}; check the setting shared_directory",
                lab.display(),
                plain(&error)
            ))
        })?;
    }
    std::env::set_current_dir(root.join("work"))
}

/// Writes a line into the log of this rank.
fn say(text: &str) {
    let _ = io::stderr().write_all(format!("fnode: {text}\n").as_bytes());
}
