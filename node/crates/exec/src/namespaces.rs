//! What jobs lose with user namespaces and without them, and the remedies.

use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::{fs, io, ptr};

use crate::runner::{can_hide_files, wants_isolation};

/// The promises that need a mount namespace.
pub const LOSS: &str = "jobs can read the keys and secrets of the node, and change shared inputs; their path changes with \
                        each attempt, so caches by path miss; ranks cannot mount one directory; jobs share one VS Code server";
const RESTART: &str = "when no job runs, stop the node with fnode shutdown --jobs, and start it again";
/// The id that files and groups seem to have if a user namespace lacks theirs.
pub(crate) const NOBODY: u32 = 65_534;

/// The remedy if the runner of this process gives its jobs no namespace. Starts a process.
#[must_use]
pub fn remedy_for_node() -> String {
    if !wants_isolation() || can_hide_files() {
        return format!("the runner is old or has FNODE_ISOLATION=0; {RESTART} without that variable");
    }
    remedy(std::process::id())
}

/// How to allow user namespaces to the program of a process. A command for a shell is on a second line.
#[must_use]
pub fn remedy(process: u32) -> String {
    let is =
        |name: &str, value: &str| fs::read_to_string(format!("/proc/sys/{name}")).is_ok_and(|it| it.trim() == value);
    let set = |setting: &str| format!("echo {setting} >>/etc/sysctl.d/99-fnode.conf && sysctl {setting}");
    let command = if is("kernel/apparmor_restrict_unprivileged_userns", "1") {
        install_profile(
            &fs::read_link(format!("/proc/{process}/exe")).or_else(|_| std::env::current_exe()).unwrap_or_default(),
        )
    } else if is("user/max_user_namespaces", "0") {
        set("user.max_user_namespaces=15000")
    } else if is("kernel/unprivileged_userns_clone", "0") {
        set("kernel.unprivileged_userns_clone=1")
    } else {
        return "allow user namespaces in the container or the unit of the node (seccomp, RestrictNamespaces)"
            .to_owned();
    };
    format!("run this command on its machine; {RESTART}\nsudo sh -c \"{command}\"")
}

/// The advice for a job that has failed because of its isolation. `has` says whether its log has one of some words.
pub fn remedy_for_job(has: &dyn Fn(&[&str]) -> bool) -> Option<&'static str> {
    if has(&["/job doesn't exist in container", "/jobs doesn't exist in container"]) {
        Some(
            "Apptainer cannot add the job's directory to an image that it writes; first run: unset APPTAINER_MOUNT SINGULARITY_MOUNT",
        )
    } else if rustix::process::geteuid().is_root() || !wants_isolation() {
        None
    } else if has(&["snap-confine", "is not a snap cgroup"]) {
        Some(
            "snaps need privileges that jobs of this node cannot gain; install the program with apt, pip or conda, or call its file below /snap/NAME/current",
        )
    } else if has(&["no new privileges", "owned by uid", "fusermount", "newuidmap", "starter-suid"]) {
        Some(
            "jobs of this node cannot gain privileges, as sudo, fusermount3 and other setuid programs do; that needs a node of root, or one with FNODE_ISOLATION=0",
        )
    } else if has(&["invalid argument"])
        && has(&["chgrp", "chown", "ownership", "preserving permissions", "setfacl", "set_acl"])
    {
        Some(
            "jobs of this node cannot give files another group or an ACL; copy with rsync -rlt or cp -r, into a directory with chmod g+s if the group matters",
        )
    } else {
        None
    }
}

/// Each installation gets a profile of its own. `?` matches a byte that the shell or the profile would interpret.
fn install_profile(program: &Path) -> String {
    let bytes = program.as_os_str().as_bytes();
    let plain =
        |&byte: &u8| if byte.is_ascii_alphanumeric() || b"/._-".contains(&byte) { char::from(byte) } else { '?' };
    let path: String = bytes.strip_suffix(b" (deleted)").unwrap_or(bytes).iter().map(plain).collect();
    let name = format!("fnode-{}", &blake3::hash(path.as_bytes()).to_hex()[..8]);
    let profile = format!("abi <abi/4.0>, profile {name} {path} flags=(unconfined) {{ userns, }}");
    format!("echo '{profile}' | tee /etc/apparmor.d/{name} | apparmor_parser --replace")
}

/// Whether this process is root, and its jobs of other users cannot have user namespaces. Starts a process.
#[must_use]
#[expect(unsafe_code, reason = "namespaces must not be tried in this process")]
pub fn are_only_for_root() -> bool {
    let enter = || {
        // SAFETY: the path ends with zero, and the other pointers may be null with these flags.
        let has_worked = unsafe {
            // Ubuntu allows the first call, and refuses the second.
            libc::unshare(libc::CLONE_NEWUSER | libc::CLONE_NEWNS) == 0
                && libc::mount(ptr::null(), c"/".as_ptr(), ptr::null(), libc::MS_REC | libc::MS_SLAVE, ptr::null()) == 0
        };
        if has_worked { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::EACCES)) }
    };
    let mut trial = Command::new("/bin/true");
    // SAFETY: the child makes only system calls.
    unsafe { trial.uid(NOBODY).gid(NOBODY).pre_exec(enter) };
    rustix::process::geteuid().is_root()
        && trial.status().is_err_and(|error| error.raw_os_error() == Some(libc::EACCES))
}
