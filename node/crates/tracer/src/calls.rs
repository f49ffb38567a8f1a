//! The system calls at which a job stops, and what each does with its paths. `filter.rs` uses the same table.

use libc::c_long;

/// `AUDIT_ARCH_…` of this program.
#[cfg(target_arch = "aarch64")]
pub(crate) const ARCHITECTURE: u32 = 0xc000_00b7;
#[cfg(not(target_arch = "aarch64"))]
pub(crate) const ARCHITECTURE: u32 = 0xc000_003e;
/// The calls from this number on are newer than the table, and may use paths.
pub(crate) const FIRST_UNKNOWN: c_long = 463;
/// `libc` lacks these for some targets. All architectures have the same numbers.
const SYS_FCHMODAT2: c_long = 452;

/// What a call does with a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileAccess {
    /// It learns whether the path exists, and its type.
    Exists,
    /// It also learns its size and its times.
    Examine,
    Read,
    Execute,
    List,
    /// It changes a file without reading it.
    Modify,
    Append,
    Update,
    Overwrite,
    /// It fails if the path exists.
    Create,
    MakeDirectory,
    Remove,
    MoveAway,
    /// A renamed directory takes its place, which must be empty.
    ReplaceDirectory,
}

/// When a call follows a link at the end of its path.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Follow {
    Always,
    Never,
    /// Unless the argument at this position has `AT_SYMLINK_NOFOLLOW`.
    UnlessFlag(usize),
}

/// The positions of the descriptor of a directory, and of a path that is relative to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PathArgument {
    pub(crate) directory: Option<usize>,
    pub(crate) path: usize,
}

/// Numbers are the positions of arguments.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Call {
    Path(PathArgument, FileAccess, Follow),
    /// With the position of the flags.
    Open(PathArgument, usize),
    /// `openat2`, whose third argument points to the flags.
    OpenHow,
    List,
    Rename(PathArgument, PathArgument, Option<usize>),
    HardLink(PathArgument, PathArgument),
    /// With the position of the address, which its length follows.
    Connect(usize),
    /// `sendmsg` and `sendmmsg`, whose second argument points to the address.
    Send,
    Bind,
    Listen,
    Accept,
    /// The filter stops `clone` only if it asks for an untraced child. The flags of `clone3` are in memory.
    Clone3,
    Seccomp,
    /// After it, the trace may lack something. The text continues the word "it".
    Unobserved(&'static str),
    /// A process has only one tracer.
    Ptrace,
}

const fn plain(path: usize) -> PathArgument {
    PathArgument { directory: None, path }
}

pub(crate) const fn at(directory: usize) -> PathArgument {
    PathArgument { directory: Some(directory), path: directory + 1 }
}

const MOUNTS: Call = Call::Unobserved("has changed its view of the file system");

/// The most frequent calls come first.
#[rustfmt::skip]
const CALLS: &[(c_long, Call)] = {
    use FileAccess::{Create, Examine, Execute, Exists, MakeDirectory, Modify, Remove};
    use Call::{HardLink, Open, Path, Rename};
    use Follow::{Always, Never, UnlessFlag};
    &[
        (libc::SYS_newfstatat, Path(at(0), Examine, UnlessFlag(3))),
        (libc::SYS_openat, Open(at(0), 2)),
        (libc::SYS_statx, Path(at(0), Examine, UnlessFlag(2))),
        (libc::SYS_getdents64, Call::List),
        (libc::SYS_faccessat, Path(at(0), Exists, Always)),
        (libc::SYS_faccessat2, Path(at(0), Exists, UnlessFlag(3))),
        (libc::SYS_readlinkat, Path(at(0), Exists, Never)),
        (libc::SYS_openat2, Call::OpenHow),
        (libc::SYS_execve, Path(plain(0), Execute, Always)),
        (libc::SYS_execveat, Path(at(0), Execute, UnlessFlag(4))),
        (libc::SYS_chdir, Path(plain(0), Exists, Always)),
        (libc::SYS_statfs, Path(plain(0), Exists, Always)),
        (libc::SYS_getxattr, Path(plain(0), Exists, Always)),
        (libc::SYS_lgetxattr, Path(plain(0), Exists, Never)),
        (libc::SYS_listxattr, Path(plain(0), Exists, Always)),
        (libc::SYS_llistxattr, Path(plain(0), Exists, Never)),
        (libc::SYS_inotify_add_watch, Path(plain(1), Exists, Always)),
        (libc::SYS_name_to_handle_at, Path(at(0), Exists, Always)),
        (libc::SYS_truncate, Path(plain(0), Modify, Always)),
        (libc::SYS_fchmodat, Path(at(0), Modify, Always)),
        (SYS_FCHMODAT2, Path(at(0), Modify, UnlessFlag(3))),
        (libc::SYS_fchownat, Path(at(0), Modify, UnlessFlag(4))),
        (libc::SYS_utimensat, Path(at(0), Modify, UnlessFlag(3))),
        (libc::SYS_setxattr, Path(plain(0), Modify, Always)),
        (libc::SYS_lsetxattr, Path(plain(0), Modify, Never)),
        (libc::SYS_removexattr, Path(plain(0), Modify, Always)),
        (libc::SYS_lremovexattr, Path(plain(0), Modify, Never)),
        (libc::SYS_mkdirat, Path(at(0), MakeDirectory, Never)),
        (libc::SYS_mknodat, Path(at(0), Create, Never)),
        (libc::SYS_symlinkat, Path(at(1), Create, Never)),
        (libc::SYS_unlinkat, Path(at(0), Remove, Never)),
        (libc::SYS_linkat, HardLink(at(0), at(2))),
        (libc::SYS_renameat2, Rename(at(0), at(2), Some(4))),
        (SYS_RENAMEAT, Rename(at(0), at(2), None)),
        (libc::SYS_connect, Call::Connect(1)),
        (libc::SYS_sendto, Call::Connect(4)),
        (libc::SYS_sendmsg, Call::Send),
        (libc::SYS_sendmmsg, Call::Send),
        (libc::SYS_accept, Call::Accept),
        (libc::SYS_accept4, Call::Accept),
        (libc::SYS_bind, Call::Bind),
        (libc::SYS_listen, Call::Listen),
        (libc::SYS_clone3, Call::Clone3),
        (libc::SYS_seccomp, Call::Seccomp),
        (libc::SYS_ptrace, Call::Ptrace),
        (libc::SYS_open_by_handle_at, Call::Unobserved("has opened a file by its handle")),
        (libc::SYS_chroot, MOUNTS),
        (libc::SYS_pivot_root, MOUNTS),
        (libc::SYS_mount, MOUNTS),
        (libc::SYS_umount2, MOUNTS),
        (libc::SYS_move_mount, MOUNTS),
        (libc::SYS_open_tree, MOUNTS),
        (libc::SYS_fsmount, MOUNTS),
        (libc::SYS_setns, MOUNTS),
    ]
};

#[cfg(target_arch = "aarch64")]
const SYS_RENAMEAT: c_long = 38;
#[cfg(not(target_arch = "aarch64"))]
const SYS_RENAMEAT: c_long = libc::SYS_renameat;

/// The calls that newer architectures have left out.
#[cfg(target_arch = "x86_64")]
#[rustfmt::skip]
const OLD_CALLS: &[(c_long, Call)] = {
    use FileAccess::{Create, Examine, Exists, MakeDirectory, Modify, Overwrite, Remove};
    use Call::Path;
    use Follow::{Always, Never};
    &[
        (libc::SYS_access, Path(plain(0), Exists, Always)),
        (libc::SYS_readlink, Path(plain(0), Exists, Never)),
        (libc::SYS_stat, Path(plain(0), Examine, Always)),
        (libc::SYS_lstat, Path(plain(0), Examine, Never)),
        (libc::SYS_open, Call::Open(plain(0), 1)),
        (libc::SYS_creat, Path(plain(0), Overwrite, Always)),
        (libc::SYS_getdents, Call::List),
        (libc::SYS_chmod, Path(plain(0), Modify, Always)),
        (libc::SYS_chown, Path(plain(0), Modify, Always)),
        (libc::SYS_lchown, Path(plain(0), Modify, Never)),
        (libc::SYS_utime, Path(plain(0), Modify, Always)),
        (libc::SYS_utimes, Path(plain(0), Modify, Always)),
        (libc::SYS_futimesat, Path(at(0), Modify, Always)),
        (libc::SYS_mkdir, Path(plain(0), MakeDirectory, Never)),
        (libc::SYS_mknod, Path(plain(0), Create, Never)),
        (libc::SYS_symlink, Path(plain(1), Create, Never)),
        (libc::SYS_unlink, Path(plain(0), Remove, Never)),
        (libc::SYS_rmdir, Path(plain(0), Remove, Never)),
        (libc::SYS_link, Call::HardLink(plain(0), plain(1))),
        (libc::SYS_rename, Call::Rename(plain(0), plain(1), None)),
    ]
};
#[cfg(not(target_arch = "x86_64"))]
const OLD_CALLS: &[(c_long, Call)] = &[];

/// `None` for a call at which only another filter of the job has stopped.
pub(crate) fn of(architecture: u32, number: c_long) -> Option<Call> {
    if architecture != ARCHITECTURE {
        return Some(Call::Unobserved("has run a program for another processor"));
    }
    match CALLS.iter().chain(OLD_CALLS).find(|(known, _)| *known == number) {
        Some(&(_, call)) => Some(call),
        None if number == libc::SYS_clone => Some(Call::Ptrace),
        None => (number >= FIRST_UNKNOWN).then_some(Call::Unobserved("has used a system call that is too new")),
    }
}

/// What an `open` with these flags does, and whether it follows a link.
pub(crate) fn of_open(flags: i32) -> (FileAccess, bool) {
    let has = |flag| flags & flag == flag;
    let access = match flags & libc::O_ACCMODE {
        _ if has(libc::O_PATH) => FileAccess::Examine,
        _ if has(libc::O_DIRECTORY) => FileAccess::Exists,
        _ if has(libc::O_CREAT | libc::O_EXCL) => FileAccess::Create,
        _ if has(libc::O_CREAT | libc::O_TRUNC) => FileAccess::Overwrite,
        libc::O_RDONLY if !has(libc::O_CREAT) && !has(libc::O_TRUNC) => FileAccess::Read,
        libc::O_WRONLY if has(libc::O_APPEND) => FileAccess::Append,
        libc::O_WRONLY => FileAccess::Modify,
        _ => FileAccess::Update,
    };
    (access, access != FileAccess::Create && !has(libc::O_NOFOLLOW))
}

pub(crate) fn numbers() -> impl Iterator<Item = c_long> {
    CALLS.iter().chain(OLD_CALLS).map(|(number, _)| *number)
}

#[cfg(test)]
mod tests {
    use libc::{O_APPEND, O_CREAT, O_EXCL, O_RDONLY, O_RDWR, O_TRUNC, O_WRONLY};

    use super::*;

    #[test]
    fn only_an_open_that_works_without_the_file_overwrites_it() {
        for (flags, expected) in [
            (O_RDONLY, FileAccess::Read),
            (O_RDWR | O_CREAT | O_TRUNC, FileAccess::Overwrite),
            (O_WRONLY | O_TRUNC, FileAccess::Modify),
            (O_RDONLY | O_CREAT, FileAccess::Update),
            (O_WRONLY | O_CREAT | O_APPEND, FileAccess::Append),
            (O_WRONLY | O_CREAT | O_EXCL | O_TRUNC, FileAccess::Create),
            (O_RDWR | libc::O_TMPFILE, FileAccess::Exists),
        ] {
            assert_eq!(of_open(flags).0, expected, "{flags:o}");
        }
    }
}
