//! Runs OpenSSH's `sshd` inside a job, for one connection on its standard input and output. It opens no port.
//!
//! `sshd` starts its commands in the home and with few variables, so they would see all GPUs. It therefore starts each
//! one through [`log_in`], which takes both from the process of [`serve`]. That way, no secret is written to a file.

use std::convert::Infallible;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tokio::signal::unix::{SignalKind, signal};

use super::{COMMAND, editors, exit_code, login, plain};

/// The arguments after `fnode session` for [`serve`] and for [`log_in`].
pub(super) const SERVER: &str = "sshd";
pub(super) const LOGIN: &str = "login";
/// Most users do not have these directories on their `PATH`.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/sbin:/sbin:/usr/bin";
/// Where distributions keep `sftp-server`, seen from the parent of the directory with `sshd`.
const SFTP_DIRECTORIES: [&str; 5] = ["lib/openssh", "libexec/openssh", "lib/ssh", "libexec/ssh", "libexec"];
/// The node has already checked the caller. The files of the job have other owners and modes than `sshd` expects.
const SETTINGS: &str = "\
    StrictModes no\nAuthenticationMethods publickey\nLogLevel ERROR\nPrintMotd no\nAcceptEnv LANG LC_*\n";

pub(super) fn serve(user: &str, public_key: &str) -> io::Result<u8> {
    let sshd = find("sshd")?;
    // `sshd` gets these signals too. This process stays to remove its files.
    let _handled = (signal(SignalKind::hangup())?, signal(SignalKind::interrupt())?);
    let directory = tempfile::Builder::new().prefix(".sshd-").tempdir()?;
    fs::set_permissions(&directory, std::os::unix::fs::PermissionsExt::from_mode(0o700))?;
    let [host_key, keys, settings] = ["host_key", "authorized_keys", "sshd_config"].map(|it| directory.path().join(it));
    login::allow(user, directory.path())?;
    let mut keygen = Command::new(find("ssh-keygen")?);
    keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&host_key).stdin(Stdio::null()).stdout(Stdio::null());
    if !keygen.status()?.success() {
        return Err(io::Error::other("ssh-keygen has failed in the job; see the reason above"));
    }
    fs::write(&keys, format!("{public_key}\n"))?;
    fs::write(&settings, settings_for(&host_key, &keys))?;
    let server = |mode: &str| {
        let mut server = Command::new(&sshd);
        server.args([mode, "-e", "-f"]).arg(&settings);
        server
    };
    if rustix::process::geteuid().is_root() {
        // On most systems, only a running SSH service makes this empty directory.
        let complaint = String::from_utf8_lossy(&server("-t").output()?.stderr).into_owned();
        let missing = complaint.lines().find_map(|line| line.strip_prefix("Missing privilege separation directory:"));
        missing.map(|path| fs::create_dir(path.trim())).transpose()?;
    }
    Ok(exit_code(server("-i").status()?))
}

pub(crate) fn find(name: &str) -> io::Result<PathBuf> {
    let path = format!("{}:{SYSTEM_PATH}", std::env::var("PATH").unwrap_or_default());
    let found = std::env::split_paths(&path).map(|it| it.join(name)).find(|it| it.is_absolute() && it.is_file());
    found.ok_or_else(|| {
        io::Error::other(format!("the job has no {name}; install openssh-server on its node or in its image"))
    })
}

pub(crate) fn find_sftp_server() -> Option<PathBuf> {
    let sshd = find("sshd").unwrap_or_default();
    let prefixes = sshd.ancestors().nth(2).into_iter().chain([Path::new("/usr")]);
    let mut servers = prefixes.flat_map(|prefix| SFTP_DIRECTORIES.map(|it| prefix.join(it).join("sftp-server")));
    servers.find(|server| server.is_file()).or_else(|| find("sftp-server").ok())
}

fn settings_for(host_key: &Path, keys: &Path) -> String {
    let (own, keys) = (std::process::id(), keys.display().to_string().replace('%', "%%"));
    let mut text = format!("{SETTINGS}HostKey \"{}\"\nAuthorizedKeysFile \"{keys}\"\n", host_key.display());
    text += &format!("ForceCommand exec /proc/{own}/exe {COMMAND} {LOGIN} {own}\n");
    if let Some(server) = find_sftp_server() {
        text += &format!("Subsystem sftp {}\n", server.display());
    }
    text
}

/// Becomes the shell or the command that the client has asked for. `server` is the number of the process of [`serve`].
pub(super) fn log_in(server: &str) -> io::Error {
    let become_shell = || -> io::Result<Infallible> {
        let (shell, process) = (login::shell(), Path::new("/proc").join(server));
        let mut command = Command::new(&shell);
        command.args(&login::keeping_path(vec![shell.clone()])[1..]);
        for variable in fs::read(process.join("environ"))?.split(|&byte| byte == 0) {
            let mut parts = variable.splitn(2, |&byte| byte == b'=').map(OsStr::from_bytes);
            if let Some((name, value)) = parts.next().zip(parts.next()).filter(|(name, _)| *name != "TERM") {
                command.env(name, value);
            }
        }
        if let Some(wanted) = std::env::var_os("SSH_ORIGINAL_COMMAND") {
            command.arg("-c").arg(wanted).env_remove("SSH_ORIGINAL_COMMAND");
        }
        std::env::set_current_dir(process.join("cwd"))?;
        separate_editors(&command);
        Err(command.env("SHELL", shell).exec())
    };
    let Err(error) = become_shell();
    error
}

/// `command` has the variables of the job.
fn separate_editors(command: &Command) {
    let variable = |name: &str| command.get_envs().find(|(key, _)| *key == name).and_then(|(_, value)| value);
    let [Some(home), Some(temporary), Some(job)] = ["HOME", "TMPDIR", "FNODE_JOB_ID"].map(variable) else { return };
    // Users may give several jobs the same `TMPDIR`.
    let own = Path::new(temporary).join(format!(".editors-{}", job.to_string_lossy().replace('/', "_")));
    let has_terminal = std::env::var_os("SSH_TTY").is_some();
    // An editor sends its script to a shell without a terminal.
    let wanted = std::env::var("SSH_ORIGINAL_COMMAND").unwrap_or_default();
    let may_be_editor = !has_terminal && matches!(wanted.rsplit(' ').next(), Some("" | "sh" | "bash"));
    if let Some(error) = editors::separate(Path::new(home), &own, has_terminal).err().filter(|_| may_be_editor) {
        eprintln!(
            "fnode: warning: VS Code may get the server of another job ({}); set remote.SSH.serverInstallPath to {}",
            plain(&error),
            temporary.display()
        );
    }
}
