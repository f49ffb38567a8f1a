//! The account of a job as shells and `sshd` see it.
//!
//! `sshd` lets in only a name that the machine lists with the job's user id, a home and a shell. It also wants to give
//! each terminal to the group `tty`, which a user namespace does not have. Where the machine does not fit, `sshd` gets
//! lists of users and groups of its own, in a mount namespace. It gains no rights by that.

use std::ffi::{CStr, CString};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::process::{getegid, geteuid};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};

use super::{plain, terminal};
use crate::runner::{bind_mount, enter_own_mounts};

/// The account under which an `sshd` of root reads from the network.
const SSHD_USER: &str = "sshd";
const NOBODY: u32 = 65_534;
/// Runs the shell `$0` so that it, and the login shells below it, put the job's `PATH` first again after their profiles.
/// bash reads `BASH_ENV` before a script and `PROMPT_COMMAND` before a prompt, and `sh` reads `ENV`.
const KEEP_PATH: &str = r#"export FNODE_PATH="$PATH" FNODE_PROFILE="$TMPDIR/.fnode-profile"
if [ -s "$FNODE_PROFILE" ] || { [ -w "$TMPDIR" ] && echo 'if [ -z "${fnode_done-}" ] && { [ -z "${BASH-}" ] || shopt -q login_shell; }
then fnode_done=1 PATH="$FNODE_PATH:$PATH"; fi' >"$FNODE_PROFILE"; }; then
export BASH_ENV="${BASH_ENV:-$FNODE_PROFILE}" ENV="${ENV:-$FNODE_PROFILE}"
export PROMPT_COMMAND="[ ! -r \"\$FNODE_PROFILE\" ] || . \"\$FNODE_PROFILE\"${PROMPT_COMMAND:+; $PROMPT_COMMAND}"
fi; exec "$0" "$@""#;

/// An entry of the user database.
struct UserEntry {
    name: String,
    ids: (u32, u32),
    home: PathBuf,
    shell: String,
}

impl UserEntry {
    /// Without a name, the entry of this process.
    fn find(name: Option<&str>) -> Option<Self> {
        let name = name.map(CString::new).transpose().ok()?;
        // SAFETY: the entry and its texts stay valid until the next call, and this process has only one thread.
        #[expect(unsafe_code, reason = "only libc asks all the databases that a machine may have")]
        unsafe {
            let entry = name.map_or_else(|| libc::getpwuid(geteuid().as_raw()), |name| libc::getpwnam(name.as_ptr()));
            let text = |text| CStr::from_ptr(text).to_string_lossy().into_owned();
            entry.as_ref().map(|entry| Self {
                name: text(entry.pw_name),
                ids: (entry.pw_uid, entry.pw_gid),
                home: text(entry.pw_dir).into(),
                shell: text(entry.pw_shell),
            })
        }
    }

    fn has_shell(&self) -> bool {
        Path::new(&self.shell).is_file() && !self.shell.ends_with("nologin") && !self.shell.ends_with("false")
    }
}

/// The shell of this account. Accounts of services have none.
pub(super) fn shell() -> String {
    let own = UserEntry::find(None).filter(UserEntry::has_shell).map(|entry| entry.shell);
    own.unwrap_or_else(|| if Path::new("/bin/bash").is_file() { "/bin/bash" } else { "/bin/sh" }.to_owned())
}

/// Makes a shell keep the job's Python, although `/etc/profile` replaces `PATH`. Other commands stay as they are.
pub(super) fn keeping_path(mut command: Vec<String>) -> Vec<String> {
    let is_shell =
        |program: &&String| ["bash", "sh", "dash", "zsh"].iter().any(|name| Path::new(program).ends_with(name));
    let Some(shell) = command.first().filter(is_shell).cloned() else { return command };
    let options = command[1..].iter().take_while(|word| word.starts_with('-')).count();
    let has = |letter: char| command[1..=options].iter().any(|word| !word.starts_with("--") && word.contains(letter));
    let is_login = has('l') || command[1..=options].iter().any(|word| word == "--login");
    if is_login
        && has('c')
        && !has('o')
        && let Some(script) = command.get_mut(options + 1)
    {
        script.insert_str(0, "PATH=\"$FNODE_PATH:$PATH\"; ");
    }
    [vec![shell, "-c".to_owned(), KEEP_PATH.to_owned()], command].concat()
}

/// Lets `name` log in as the user of this process. `directory` is private, and takes the lists.
pub(super) fn allow(name: &str, directory: &Path) -> io::Result<()> {
    let (is_root, ids) = (geteuid().is_root(), (geteuid().as_raw(), getegid().as_raw()));
    let is_listed = UserEntry::find(Some(name)).is_some_and(|it| it.ids == ids && it.has_shell() && it.home.is_dir());
    let lacks_sshd_user = is_root && UserEntry::find(Some(SSHD_USER)).is_none();
    let is_locked = is_locked(name);
    let has_wrong_terminals = !is_root && !terminals_fit();
    if is_listed && !lacks_sshd_user && !is_locked && !has_wrong_terminals {
        return Ok(());
    }
    let home = std::env::var("HOME").unwrap_or_else(|_| "/".to_owned());
    let mut users = without("/etc/passwd", name) + &format!("{name}:x:{}:{}::{home}:{}\n", ids.0, ids.1, shell());
    if lacks_sshd_user {
        users += &format!("{SSHD_USER}:x:{NOBODY}:{NOBODY}::/:/bin/false\n");
    }
    let lists = [
        Some(("passwd", users)),
        has_wrong_terminals.then(|| ("group", without("/etc/group", "tty"))),
        is_locked.then(|| ("shadow", format!("{name}:*:::::::\n"))),
    ];
    match replace_lists(lists.into_iter().flatten(), directory) {
        // Commands and files work without terminals.
        Err(_) if is_listed && !is_root => Ok(()),
        Err(error) => Err(io::Error::other(match UserEntry::find(None).filter(|own| own.name != name) {
            Some(own) if own.has_shell() => format!("the job runs as {0}; log in with: ssh {0}@JOB.fnode", own.name),
            _ => {
                format!("sshd refuses the job's account, and it cannot get another ({}); use fnode exec", plain(&error))
            }
        })),
        Ok(()) => Ok(()),
    }
}

/// `sshd` refuses an account whose password is locked, also with a key.
fn is_locked(name: &str) -> bool {
    let Ok(name) = CString::new(name) else { return false };
    // SAFETY: as in `UserEntry::find`. The password is a text that ends with a zero byte, so it has a first byte.
    #[expect(unsafe_code, reason = "only libc asks all the databases that a machine may have")]
    unsafe {
        let password = libc::getspnam(name.as_ptr()).as_ref().and_then(|entry| entry.sp_pwdp.cast::<u8>().as_ref());
        password == Some(&b'!')
    }
}

fn lines(path: &str) -> impl Iterator<Item = String> {
    let text = String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    text.lines().map(str::to_owned).collect::<Vec<_>>().into_iter()
}

fn without(path: &str, name: &str) -> String {
    lines(path).filter(|line| line.split(':').next() != Some(name)).map(|line| line + "\n").collect()
}

/// Whether new terminals have the group that `sshd` wants.
fn terminals_fit() -> bool {
    let wanted = lines("/etc/group").find_map(|line| line.strip_prefix("tty:")?.split(':').nth(1)?.parse::<u32>().ok());
    let found = terminal::open().and_then(|(_ours, theirs)| theirs.metadata()).ok().map(|meta| meta.gid());
    wanted.is_none() || found.is_none() || wanted == found
}

fn replace_lists(lists: impl Iterator<Item = (&'static str, String)>, directory: &Path) -> io::Result<()> {
    enter_own_mounts()?;
    for (name, text) in lists {
        let (copy, original) = (directory.join(name), Path::new("/etc").join(name));
        fs::write(&copy, text)?;
        bind_mount(&copy, &original)?;
    }
    if !geteuid().is_root() {
        // The user namespace has given this process capabilities. With them, its children could not read its variables.
        let none = CapabilitySet::empty();
        set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })?;
    }
    Ok(())
}
