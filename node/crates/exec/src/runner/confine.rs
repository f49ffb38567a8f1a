//! Restrictions that apply to every job before its program starts. A job cannot send signals to processes that it did
//! not start. This uses Landlock on Linux 6.12 and later, and otherwise a system call filter that protects only the
//! runner. A job also cannot see the node's data directory, except for the parts that it needs. This uses a mount
//! namespace.
//!
//! Both are prepared once, and entering them takes microseconds per job. The same restrictions apply to the
//! installation of packages (`install.rs`). `docs/concepts/isolation.md` explains what they protect.

use std::ffi::{CStr, CString};
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _, pipe};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use libc::{c_int, c_ulong};
use rustix::fs::{CWD, Mode, OFlags, StatVfsMountFlags, fstatvfs, openat};

use super::closed_devices::close_devices;
use super::home_overlay::HomeMounts;
use super::launch::LaunchStep;
use super::log::note;
use super::ssh_settings::{self, SYSTEM_SETTINGS};
use crate::place::ROOT;
use crate::protocol::{JOBS_DIR, StartOrder};

/// Name of an environment variable. With `FNODE_ISOLATION=0`, jobs can see and signal everything that the node's user
/// can.
const SWITCH: &str = "FNODE_ISOLATION";
/// A file that exists only in the data directory of a node. Without it, there is nothing to hide.
const IDENTITY: &str = "identity";
/// The directories that jobs can see in the data directory, and whether they may write to them. Sockets, the Python
/// package, environments and cached results are read-only, because only the daemon changes them.
const VISIBLE: [(&str, bool); 7] = [
    (JOBS_DIR, true),
    ("cache", true),
    ("run", false),
    ("sdk", false),
    ("environments", false),
    ("blobs", false),
    (SSH, false),
];
/// The data directory is the home of the user of the system service, so `ssh` looks here for keys and known hosts.
const SSH: &str = ".ssh";
/// The default data directory in the home of a user.
pub const FIRST_DIRECTORY: &str = ".fnode";
/// The directory beside it, with the data directories of other machines that share this home.
pub const OTHER_DIRECTORIES: &str = ".fnode-machines";
/// The directory with the Python environments, and the directory in it with the download caches of the installers.
const ENVIRONMENTS: &str = "environments";
const INSTALLER_CACHES: &str = "cache";
/// `LANDLOCK_SCOPE_SIGNAL`, which `libc` does not define yet.
const SCOPE_SIGNAL: u64 = 1 << 1;
/// Without this flag, Linux before 5.16 slows a filtered process down with defences against speculation.
const FILTER_FLAGS: c_ulong = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;

/// `struct landlock_ruleset_attr` in version 6 of the Landlock ABI.
#[repr(C)]
struct Ruleset {
    handled_access_fs: u64,
    handled_access_net: u64,
    scoped: u64,
}

/// The prepared restrictions.
#[derive(Default)]
pub(super) struct Confinement {
    ruleset: Option<OwnedFd>,
    /// Protects the runner if there is no ruleset.
    filter: Option<SyscallFilter>,
    /// Prevents changes of tags. Jobs with a cgroup need it, too: the tag also decides about their rights.
    tag_lock: SyscallFilter,
    view: Option<View>,
    /// The view for jobs of other users. For them, the data directory may be inside a directory that they cannot enter
    /// (`/root`).
    view_of_others: Option<View>,
    /// Whether to prevent jobs from gaining privileges, for example with `sudo`. The kernel requires this from
    /// unprivileged users.
    is_without_privileges: bool,
    /// The directory with those of all attempts, if the views have a place to mount one (`place.rs`).
    jobs: Option<PathBuf>,
}

/// A view of the file system for jobs.
#[derive(Debug)]
struct View {
    /// `None` if the runner is root, because then it needs no user namespace.
    user: Option<OwnedFd>,
    mounts: OwnedFd,
    has_mount_point: bool,
}

/// Whether the isolation of jobs is turned on.
#[must_use]
pub fn wants_isolation() -> bool {
    std::env::var_os(SWITCH).is_none_or(|value| value != "0")
}

impl Confinement {
    /// Prepares all restrictions that this system supports, for jobs of the data directory `home`. Must be called while
    /// this process has only one thread.
    pub(super) fn prepare(home: &Path) -> Self {
        if !wants_isolation() {
            return Self::default();
        }
        let visible = VISIBLE.map(|(name, is_writable)| (name.to_owned(), is_writable));
        let make = |for_others| {
            let view = View::of_node(home, for_others, &visible);
            view.inspect_err(|error| note(format_args!("cannot hide the data directory from jobs: {error}")))
                .ok()
                .flatten()
        };
        let view = make(false);
        let view_of_others = if rustix::process::geteuid().is_root() { make(true) } else { None };
        // A node that runs in a job may have its own files there.
        let is_free = home.canonicalize().is_ok_and(|home| !home.starts_with(ROOT));
        let can_mount = is_free && view.as_ref().is_some_and(|view| view.has_mount_point);
        Self { jobs: can_mount.then(|| home.join(JOBS_DIR)), ..Self::with(view, view_of_others) }
    }

    pub(super) fn has_fixed_path(&self) -> bool {
        self.jobs.is_some()
    }

    pub(super) fn has_view(&self, is_other_user: bool) -> bool {
        if is_other_user { self.view_of_others.is_some() } else { self.view.is_some() }
    }

    /// For each view, a line with the paths of its namespaces.
    pub(super) fn views(&self) -> String {
        let path = |it: &OwnedFd| format!("/proc/{}/fd/{}", std::process::id(), it.as_raw_fd());
        let line = |view: &View| view.user.iter().chain([&view.mounts]).map(path).collect::<Vec<_>>().join(" ");
        [&self.view, &self.view_of_others].map(|view| view.as_ref().map(line).unwrap_or_default()).join("\n")
    }

    /// The directory that the process of `order` needs at [`ROOT`].
    pub(super) fn mounted_for(&self, order: &StartOrder) -> Option<PathBuf> {
        self.jobs.as_ref().filter(|_| order.cwd.starts_with(ROOT)).map(|jobs| jobs.join(order.attempt.file_name()))
    }

    /// Prepares the restrictions for installing packages into `environments/KEY`. The installer can read the other
    /// environments, but cannot change them.
    pub(super) fn of_installation(home: &Path, key: &str, is_other_user: bool) -> Self {
        if !wants_isolation() {
            return Self::default();
        }
        let mut visible = vec![(ENVIRONMENTS.to_owned(), true), (SSH.to_owned(), false)];
        for entry in fs::read_dir(home.join(ENVIRONMENTS)).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name != key && name != INSTALLER_CACHES {
                visible.push((format!("{ENVIRONMENTS}/{name}"), false));
            }
        }
        // Errors are ignored here. If views are not possible, jobs see the data directory too, and the runner's log
        // contains the reason.
        let view = View::of_node(home, is_other_user, &visible).ok().flatten();
        if is_other_user { Self::with(None, view) } else { Self::with(view, None) }
    }

    fn with(view: Option<View>, view_of_others: Option<View>) -> Self {
        let ruleset = signal_scope().ok();
        let filter = if ruleset.is_none() { Some(SyscallFilter::sparing(std::process::id())) } else { None };
        let is_without_privileges = !rustix::process::geteuid().is_root() && view.is_none();
        Self {
            ruleset,
            filter,
            tag_lock: SyscallFilter::locking_tags().ignoring_unmapped_groups(view.as_ref()),
            view,
            view_of_others,
            is_without_privileges,
            jobs: None,
        }
    }

    /// The restrictions for kernels without Landlock's signal scope. They protect the process `pid`.
    #[cfg(test)]
    pub(super) fn by_filter(pid: u32) -> Self {
        let filter = Some(SyscallFilter::sparing(pid));
        Self { filter, tag_lock: SyscallFilter::locking_tags(), is_without_privileges: true, ..Self::default() }
    }

    /// Whether each job gets a Landlock domain of its own.
    pub(super) fn scopes_signals(&self) -> bool {
        self.ruleset.is_some()
    }

    /// Applies the restrictions to the calling process. It runs between clone and exec, so it may only make system
    /// calls.
    pub(super) fn enter(
        &self,
        is_other_user: bool,
        may_signal: bool,
        keeps_tag: bool,
        mount: Option<[&CStr; 2]>,
        home: Option<&HomeMounts>,
        closed: &[CString],
    ) -> Result<(), (LaunchStep, c_int)> {
        // SAFETY: these are system calls with descriptors that `self` keeps open. They do not write to memory.
        #[expect(unsafe_code, reason = "runs between clone and exec, where only system calls are allowed")]
        unsafe {
            let check = |step, result: i64| if result < 0 { Err((step, *libc::__errno_location())) } else { Ok(()) };
            if let Some(view) = if is_other_user { &self.view_of_others } else { &self.view } {
                if let Some(user) = &view.user {
                    check(LaunchStep::View, libc::setns(user.as_raw_fd(), libc::CLONE_NEWUSER).into())?;
                }
                check(LaunchStep::View, libc::setns(view.mounts.as_raw_fd(), libc::CLONE_NEWNS).into())?;
                close_devices(closed).map_err(|errno| (LaunchStep::View, errno))?;
                if let Some([source, target]) = mount {
                    check(LaunchStep::View, libc::unshare(libc::CLONE_NEWNS).into())?;
                    let (flags, none) = (libc::MS_BIND | libc::MS_REC, std::ptr::null());
                    check(
                        LaunchStep::View,
                        libc::mount(source.as_ptr(), target.as_ptr(), none, flags, none.cast()).into(),
                    )?;
                    // What a job of root mounts there must end with it.
                    libc::mount(none, target.as_ptr(), none, libc::MS_SLAVE, none.cast());
                    home.into_iter().for_each(HomeMounts::mount);
                }
            }
            if may_signal {
                return Ok(());
            }
            if self.is_without_privileges {
                check(LaunchStep::Confinement, libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0).into())?;
            }
            if let Some(ruleset) = &self.ruleset {
                check(
                    LaunchStep::Confinement,
                    libc::syscall(libc::SYS_landlock_restrict_self, ruleset.as_raw_fd(), 0),
                )?;
            }
            let tag_lock = Some(&self.tag_lock).filter(|lock| keeps_tag && !lock.0.is_empty());
            for SyscallFilter(rules) in self.filter.iter().chain(tag_lock) {
                let program = libc::sock_fprog { len: rules.len() as u16, filter: rules.as_ptr().cast_mut() };
                // Errors are ignored. If the kernel has no filters, the job runs without them.
                libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, FILTER_FLAGS, &raw const program);
            }
        }
        Ok(())
    }
}

/// A system call filter (seccomp). Child processes inherit it, and no process can remove it.
#[derive(Default)]
struct SyscallFilter(Vec<libc::sock_filter>);

/// Offsets in `struct seccomp_data`. Each argument consists of two halves, the lower half first.
const NUMBER: u32 = 0;
const ARCHITECTURE: u32 = 4;
const ARGUMENTS: [u32; 4] = [16, 24, 32, 40];
const HALF: u32 = 4;

/// `AUDIT_ARCH_…` for 64-bit programs, and the numbers of `setrlimit` and `prlimit64` for 32-bit programs.
#[cfg(target_arch = "aarch64")]
const NATIVE: (u32, [u32; 2]) = (0xc000_00b7, [75, 369]);
#[cfg(not(target_arch = "aarch64"))]
const NATIVE: (u32, [u32; 2]) = (0xc000_003e, [75, 340]);
/// This bit is set in the system call numbers of programs with 32-bit pointers on x86-64.
const SHORT_POINTERS: u32 = 0x4000_0000;

fn rule(code: u32, jt: u8, jf: u8, k: u32) -> libc::sock_filter {
    libc::sock_filter { code: code as u16, jt, jf, k }
}

fn load(offset: u32) -> libc::sock_filter {
    rule(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, offset)
}

fn verdict(verdict: u32) -> libc::sock_filter {
    rule(libc::BPF_RET | libc::BPF_K, 0, 0, verdict)
}

/// Compares the loaded value. `then` and `otherwise` are the numbers of rules to skip.
fn equals(value: u32, then: u8, otherwise: u8) -> libc::sock_filter {
    rule(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, then, otherwise, value)
}

fn call(number: libc::c_long, then: u8, otherwise: u8) -> libc::sock_filter {
    equals(number as u32, then, otherwise)
}

impl SyscallFilter {
    /// Creates a filter that prevents changes of the limit on file locks, which contains the tag of the job. Reading
    /// the limit is allowed.
    fn locking_tags() -> Self {
        let (architecture, [setrlimit, prlimit]) = NATIVE;
        Self(vec![
            load(ARCHITECTURE),
            equals(architecture, 0, 5),
            load(NUMBER),
            rule(libc::BPF_ALU | libc::BPF_AND | libc::BPF_K, 0, 0, !SHORT_POINTERS),
            call(libc::SYS_setrlimit, 5, 0),
            call(libc::SYS_prlimit64, 6, 0),
            verdict(libc::SECCOMP_RET_ALLOW),
            load(NUMBER),
            equals(setrlimit, 1, 0),
            equals(prlimit, 2, 9),
            load(ARGUMENTS[0]),
            equals(libc::RLIMIT_LOCKS, 6, 7),
            load(ARGUMENTS[1]),
            equals(libc::RLIMIT_LOCKS, 0, 5),
            // A null pointer means that the call only reads the limit.
            load(ARGUMENTS[2]),
            equals(0, 0, 2),
            load(ARGUMENTS[2] + HALF),
            equals(0, 1, 0),
            verdict(libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
            verdict(libc::SECCOMP_RET_ALLOW),
        ])
    }

    /// In a user namespace, all further groups look like `nogroup`. `rsync -a` takes itself for a member, and fails when
    /// it gives that group to a copy. With these rules, the copy keeps its group, as it does for a user who is no member.
    fn ignoring_unmapped_groups(mut self, view: Option<&View>) -> Self {
        let has_groups =
            rustix::process::getgroups().is_ok_and(|all| all.iter().any(|&it| it != rustix::process::getegid()));
        // Each call has the position of its argument for the user. That for the group follows it.
        let calls = [
            (libc::SYS_fchownat, 2),
            #[cfg(target_arch = "x86_64")]
            (libc::SYS_lchown, 1),
        ];
        for (number, at) in calls.into_iter().filter(|_| has_groups && view.is_some_and(|view| view.user.is_some())) {
            let is_call = [load(ARCHITECTURE), equals(NATIVE.0, 0, 8), load(NUMBER), call(number, 0, 6)];
            let keeps_user =
                [load(ARGUMENTS[at]), equals(u32::MAX, 1, 0), equals(rustix::process::geteuid().as_raw(), 0, 3)];
            let skip =
                [load(ARGUMENTS[at + 1]), equals(crate::namespaces::NOBODY, 0, 1), verdict(libc::SECCOMP_RET_ERRNO)];
            self.0.splice(..0, is_call.into_iter().chain(keeps_user).chain(skip));
        }
        self
    }

    /// Creates a filter that protects the process `pid`, which leads its process group.
    fn sparing(pid: u32) -> Self {
        const ARGUMENT: u32 = ARGUMENTS[0];
        // The architecture is not checked. The system call numbers of 32-bit programs may match by accident, but the
        // call is rejected only if its first argument is also the runner's number.
        Self(vec![
            load(NUMBER),
            call(libc::SYS_kill, 5, 0),
            call(libc::SYS_tkill, 8, 0),
            call(libc::SYS_tgkill, 7, 0),
            call(libc::SYS_rt_sigqueueinfo, 6, 0),
            call(libc::SYS_rt_tgsigqueueinfo, 5, 0),
            call(libc::SYS_pidfd_open, 4, 6),
            load(ARGUMENT),
            equals(u32::MAX, 5, 0),
            equals(pid.wrapping_neg(), 4, 0),
            equals(pid, 3, 2),
            load(ARGUMENT),
            equals(pid, 1, 0),
            verdict(libc::SECCOMP_RET_ALLOW),
            verdict(libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
        ])
    }
}

/// Creates a ruleset that only allows a process to signal itself and its descendants.
pub(super) fn signal_scope() -> io::Result<OwnedFd> {
    let rules = Ruleset { handled_access_fs: 0, handled_access_net: 0, scoped: SCOPE_SIGNAL };
    // SAFETY: the kernel reads `size` bytes, which is the size of `rules`. It returns a new descriptor.
    #[expect(unsafe_code, reason = "neither libc nor rustix has a function for Landlock")]
    unsafe {
        let size = size_of::<Ruleset>();
        let ruleset = libc::syscall(libc::SYS_landlock_create_ruleset, &raw const rules, size, 0);
        match RawFd::try_from(ruleset) {
            Ok(ruleset) if ruleset >= 0 => Ok(OwnedFd::from_raw_fd(ruleset)),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

impl View {
    /// Creates the view of the data directory `home`. `None` if `home` is not a data directory, because then there is
    /// nothing to hide.
    fn of_node(home: &Path, for_others: bool, visible: &[(String, bool)]) -> io::Result<Option<Self>> {
        home.join(IDENTITY).exists().then(|| Self::make(home, for_others, visible)).transpose()
    }

    /// Creates the namespaces in a separate process, which exits after this process has opened them.
    fn make(home: &Path, for_others: bool, visible: &[(String, bool)]) -> io::Result<Self> {
        let (mut result_reader, mut result_writer) = pipe()?;
        let (mut released, release) = pipe()?;
        let is_root = rustix::process::geteuid().is_root();
        // SAFETY: this process has only one thread, so the child may do everything that this process may do.
        #[expect(unsafe_code, reason = "std starts programs, not copies of this process")]
        let pid = unsafe { libc::fork() };
        if pid < 0 {
            return Err(io::Error::last_os_error());
        }
        if pid == 0 {
            drop((result_reader, release));
            let errno = hide(home, is_root, for_others, visible)
                .err()
                .map_or(0, |error| error.raw_os_error().unwrap_or(libc::EIO));
            let _ = result_writer.write_all(&errno.to_ne_bytes());
            // Blocks until the parent closes the other end.
            let _ = released.read(&mut [0]);
            // SAFETY: exits without running the exit handlers of the parent.
            #[expect(unsafe_code, reason = "std::process::exit would run the parent's exit handlers")]
            unsafe {
                libc::_exit(0)
            }
        }
        drop((result_writer, released));
        let mut errno = [0; 4];
        let opened = result_reader.read_exact(&mut errno).and_then(|()| match i32::from_ne_bytes(errno) {
            0 => Self::open(pid, is_root),
            errno => Err(io::Error::from_raw_os_error(errno)),
        });
        drop(release);
        // SAFETY: waits for the child that was created above. With a null pointer, the kernel writes nothing.
        #[expect(unsafe_code, reason = "rustix would do, but the number is libc's already")]
        unsafe {
            libc::waitpid(pid, std::ptr::null_mut(), 0);
        }
        opened
    }

    fn open(pid: i32, is_root: bool) -> io::Result<Self> {
        let open = |name: &str| File::open(format!("/proc/{pid}/ns/{name}")).map(OwnedFd::from);
        let has_mount_point = Path::new(&format!("/proc/{pid}/root{ROOT}")).is_dir();
        Ok(Self { user: if is_root { None } else { Some(open("user")?) }, mounts: open("mnt")?, has_mount_point })
    }
}

/// Whether [`View::make`] would succeed. Tries it in a separate process, so nothing else changes.
pub(super) fn can_make_views() -> bool {
    let mut command = Command::new("/bin/true");
    // SAFETY: the child opens files and allocates memory, which glibc allows after a fork.
    #[expect(unsafe_code, reason = "namespaces must not be tried in this process")]
    let command = unsafe { command.pre_exec(enter_own_mounts) };
    command.stdin(Stdio::null()).status().is_ok_and(|status| status.success())
}

/// Moves this process into a new mount namespace. New mounts of the machine remain visible there, but its own mounts do
/// not affect the machine.
pub(crate) fn enter_own_mounts() -> io::Result<()> {
    enter_namespaces(view_flags(rustix::process::geteuid().is_root()))?;
    mount(None, Path::new("/"), libc::MS_REC | libc::MS_SLAVE)
}

pub(crate) fn bind_mount(source: &Path, target: &Path) -> io::Result<()> {
    mount(Some(source), target, libc::MS_BIND)
}

/// Hides the data directory in a new mount namespace of this process. Then makes the directories in `visible`
/// accessible again, in this order. Each name comes with a flag that says whether it is writable.
fn hide(home: &Path, is_root: bool, for_others: bool, visible: &[(String, bool)]) -> io::Result<()> {
    enter_own_mounts()?;
    // Without it, jobs have their real paths, and the daemon warns.
    let _ = add_mount_point(Path::new(ROOT));
    let open = |name: &str| openat(CWD, home.join(name), OFlags::PATH | OFlags::DIRECTORY, Mode::empty());
    let kept: Vec<_> =
        visible.iter().filter_map(|(name, writable)| Some((name, *writable, open(name).ok()?))).collect();
    // Files on another disk have a second path, where jobs could change them.
    if let Some(files) = home.join("blobs").canonicalize().ok().filter(|_| home.join("blobs").is_symlink()) {
        mount(Some(&files), &files, libc::MS_BIND | libc::MS_REC)?;
        mount(None, &files, libc::MS_BIND | libc::MS_REMOUNT | libc::MS_RDONLY | kept_flags(&files)?)?;
    }
    for shared in default_directories(home).filter(|dir| dir != home && dir.is_dir()) {
        cover(&shared)?;
        fs::create_dir_all(home)?;
    }
    if for_others && let Some(closed) = home.ancestors().skip(1).filter(|dir| !is_open(dir)).last() {
        // These users cannot enter a directory above `home`, so an accessible replacement is created for it.
        cover(closed)?;
        fs::create_dir_all(home)?;
    }
    cover(home)?;
    for (name, is_writable, directory) in kept {
        let place = home.join(name);
        if !place.exists() {
            fs::create_dir(&place)?;
        }
        let source = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
        mount(Some(&source), &place, libc::MS_BIND | libc::MS_REC)?;
        if !is_writable {
            mount(None, &place, libc::MS_BIND | libc::MS_REMOUNT | libc::MS_RDONLY | kept_flags(&place)?)?;
        } else if name == JOBS_DIR {
            // A warm process has its copy of the view before the inputs of its job are mounted.
            mount(None, &place, libc::MS_SHARED)?;
        }
    }
    if !is_root {
        // Most jobs need no ssh, so they run even if this fails.
        let _ = replace_ssh_settings(home);
    }
    // Every daemon creates a new socket. The link always refers to the current one.
    std::os::unix::fs::symlink("run/cache.sock", home.join("cache.sock"))?;
    mount(None, home, libc::MS_BIND | libc::MS_REMOUNT | libc::MS_RDONLY | kept_flags(home)?)
}

/// Creates the directory `path` only in this namespace. Its parent is replaced by a copy, in which all entries are mounted.
fn add_mount_point(path: &Path) -> io::Result<()> {
    let parent = path.ancestors().take(3).find(|dir| dir.is_dir());
    let Some(parent) = parent.filter(|dir| *dir != path) else { return Ok(()) };
    let covered = File::open(parent)?;
    let entries = fs::read_dir(format!("/proc/self/fd/{}", covered.as_raw_fd()))?;
    cover(parent)?;
    for entry in entries.flatten() {
        let (source, copy) = (entry.path(), parent.join(entry.file_name()));
        if let Ok(target) = source.read_link() {
            std::os::unix::fs::symlink(target, copy)?;
        } else {
            if source.is_dir() { fs::create_dir(&copy) } else { fs::write(&copy, "") }?;
            mount(Some(&source), &copy, libc::MS_BIND | libc::MS_REC)?;
        }
    }
    fs::create_dir_all(path)?;
    mount(None, parent, libc::MS_BIND | libc::MS_REMOUNT | libc::MS_RDONLY | kept_flags(parent)?)
}

/// If `home` is a default data directory, the places where all machines with the same home of the user have theirs.
/// Each contains the secret of the cluster.
fn default_directories(home: &Path) -> impl Iterator<Item = PathBuf> {
    let own = home.parent().filter(|dir| dir.ends_with(OTHER_DIRECTORIES));
    let own = own.or(home.ends_with(FIRST_DIRECTORY).then_some(home));
    own.into_iter().flat_map(|own| [FIRST_DIRECTORY, OTHER_DIRECTORIES].map(|name| own.with_file_name(name)))
}

fn replace_ssh_settings(home: &Path) -> io::Result<()> {
    let settings = Path::new(SYSTEM_SETTINGS);
    match ssh_settings::copy(settings, &home.join(".ssh-settings"))? {
        Some(copy) => bind_mount(&copy, settings),
        None => Ok(()),
    }
}

fn view_flags(is_root: bool) -> c_int {
    if is_root { libc::CLONE_NEWNS } else { libc::CLONE_NEWNS | libc::CLONE_NEWUSER }
}

/// Moves this process into new namespaces of the given kinds. Unprivileged users can create them inside a user
/// namespace.
pub(super) fn enter_namespaces(flags: c_int) -> io::Result<()> {
    let (user, group) = (rustix::process::geteuid(), rustix::process::getegid());
    // SAFETY: changes this process alone and touches no memory.
    #[expect(unsafe_code, reason = "rustix marks it unsafe as well")]
    let result = unsafe { libc::unshare(flags) };
    if result != 0 {
        return Err(io::Error::last_os_error());
    }
    if flags & libc::CLONE_NEWUSER != 0 {
        // All users keep their ids. No other users exist in the namespace.
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("{0} {0} 1", user.as_raw()))?;
        fs::write("/proc/self/gid_map", format!("{0} {0} 1", group.as_raw()))?;
    }
    Ok(())
}

/// Whether all users may enter `dir`.
fn is_open(dir: &Path) -> bool {
    fs::metadata(dir).is_ok_and(|found| found.mode() & 0o001 != 0)
}

/// Mounts an empty directory over `home`.
fn cover(home: &Path) -> io::Result<()> {
    let target = CString::new(home.as_os_str().as_bytes())?;
    // SAFETY: all pointers refer to zero-terminated strings that outlive the call.
    #[expect(unsafe_code, reason = "rustix's mount is behind a feature that would only wrap this")]
    let result = unsafe {
        let (kind, options) = (c"tmpfs".as_ptr(), c"mode=0755,size=1m".as_ptr());
        libc::mount(kind, target.as_ptr(), kind, libc::MS_NOSUID | libc::MS_NODEV, options.cast())
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn mount(source: Option<&Path>, target: &Path, flags: c_ulong) -> io::Result<()> {
    let text = |path: &Path| CString::new(path.as_os_str().as_bytes());
    let (source, target) = (source.map(text).transpose()?, text(target)?);
    let source = source.as_ref().map_or(std::ptr::null(), |source| source.as_ptr());
    // SAFETY: as in `cover`. With these flags, the type and the options of the file system may be null.
    #[expect(unsafe_code, reason = "rustix's mount is behind a feature that would only wrap this")]
    let result = unsafe { libc::mount(source, target.as_ptr(), std::ptr::null(), flags, std::ptr::null()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// The restrictions of a mount. A remount must repeat them, because unprivileged users cannot remove them.
fn kept_flags(place: &Path) -> io::Result<c_ulong> {
    let found = fstatvfs(File::open(place)?)?.f_flag;
    let pairs = [
        (StatVfsMountFlags::NOSUID, libc::MS_NOSUID),
        (StatVfsMountFlags::NODEV, libc::MS_NODEV),
        (StatVfsMountFlags::NOEXEC, libc::MS_NOEXEC),
        (StatVfsMountFlags::NOATIME, libc::MS_NOATIME),
        (StatVfsMountFlags::NODIRATIME, libc::MS_NODIRATIME),
        (StatVfsMountFlags::RELATIME, libc::MS_RELATIME),
    ];
    Ok(pairs.iter().filter(|(flag, _)| found.contains(*flag)).fold(0, |flags, (_, flag)| flags | flag))
}
