//! `fnode ssh-config`, and `fnode ssh-proxy`, which is the `ProxyCommand` of these settings.
//!
//! The nodes have authenticated each other and the caller before `ssh` says anything. So the key of the user grants
//! nothing by itself, and each connection has a new host key.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use api::error::ErrorCode;
use api::job::session::{SessionKind, SessionRequest};

use super::relay::Relay;
use super::{find_started, run};
use crate::args::SshProxyArgs;
use crate::exit::Exit;
use crate::output::Printer;
use crate::settings::SOCKET_VARIABLE;
use client::Client;
use client::connection::{SharedSocket, When};
use client::error::ClientError;

const DOMAIN: &str = ".fnode";
/// In the home of the user.
const KEY: &str = ".ssh/fnode_ed25519";

pub(crate) fn config(client: &Client, output: Printer) -> Result<Exit, ClientError> {
    let home = std::env::home_dir().ok_or_else(|| ClientError::usage("there is no home for the key", "set HOME"))?;
    let key = home.join(KEY);
    let program = quoted(&std::env::current_exe().unwrap_or_else(|_| "fnode".into()));
    // An editor starts `ssh` without the variables of a shell.
    let command = match client.shared() {
        Some(SharedSocket { when: When::NoDaemon, .. }) => program,
        Some(SharedSocket { path, .. }) => format!("env {SOCKET_VARIABLE}={} {program}", quoted(path)),
        None => format!("{program} --home {}", quoted(client.home())),
    };
    let lines = [
        format!("ProxyCommand {command} ssh-proxy --key {} -- %n %r", quoted(&key)),
        format!("IdentityFile \"{}\"", key.display().to_string().replace('%', "%%")),
        "IdentitiesOnly yes".to_owned(),
        "StrictHostKeyChecking no".to_owned(),
        "UserKnownHostsFile /dev/null".to_owned(),
        "LogLevel ERROR".to_owned(),
    ];
    // The file to which this is appended may not end with a line break.
    let text = format!("\nHost *{DOMAIN}\n    {}\n", lines.join("\n    "));
    output.finish(&serde_json::json!({ "config": text }), |_| text.clone())
}

/// An absolute path as a word of a `ProxyCommand`, which `ssh` expands and passes to a shell.
fn quoted(path: &Path) -> String {
    let text = std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).display().to_string().replace('%', "%%");
    proto::text::shell::quote(&text)
}

pub(crate) async fn proxy(mut client: Client, args: SshProxyArgs) -> Result<Exit, ClientError> {
    let job = args.host.strip_suffix(DOMAIN).unwrap_or(&args.host);
    // `rsync` and `scp` take a name with a slash for a local file.
    let member = job.rsplit_once('_').filter(|(_, index)| index.parse::<u32>().is_ok());
    let id = match (find_started(&mut client, job).await, member) {
        (Err(error), Some((array, index))) if error.has_code(ErrorCode::NotFound) => {
            find_started(&mut client, &format!("{array}/{index}")).await?
        }
        (id, _) => id?,
    };
    let remedy = "check that its directory is yours, and that ssh-keygen is installed";
    let failed = |source| ClientError::File { verb: "make the key", path: args.key.clone(), source, remedy };
    let public_key = public_key(&args.key).map_err(failed)?;
    let request = SessionRequest { kind: SessionKind::Ssh, user: args.user, public_key, ..SessionRequest::default() };
    run(&mut client, &id, &request, Relay::new(false)).await
}

/// Makes the key if it is missing. `ssh` reads it only after the server has answered.
fn public_key(key: &Path) -> io::Result<String> {
    let key = std::path::absolute(key)?;
    let directory = key.parent().unwrap_or(&key);
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    // An editor opens several connections at once. Not every network file system can lock a directory.
    let turn = File::open(directory)?;
    let _ = turn.lock();
    let keygen = |arguments: &[&str]| {
        let done = Command::new("ssh-keygen").args(arguments).arg("-f").arg(&key).stdin(Stdio::null()).output()?;
        let text = |bytes| String::from_utf8_lossy(bytes).trim().replace(['\r', '\n'], " ");
        if done.status.success() { Ok(text(&done.stdout)) } else { Err(io::Error::other(text(&done.stderr))) }
    };
    if !key.exists() {
        keygen(&["-q", "-t", "ed25519", "-N", "", "-C", "fnode"])?;
    }
    let mut public = key.clone().into_os_string();
    public.push(".pub");
    std::fs::read_to_string(PathBuf::from(public)).map(|line| line.trim().to_owned()).or_else(|_| keygen(&["-y"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_survive_ssh_and_the_shell() {
        assert_eq!(quoted(Path::new("/usr/bin/fnode")), "/usr/bin/fnode");
        assert_eq!(quoted(Path::new("/a b/100%/it's")), r"'/a b/100%%/it'\''s'");
    }
}
