//! Chooses the user of the operating system as which a job runs, if the node runs as root. This is the user with the
//! name of the submitter. If this machine has no such user, the job gets a user ID of its own without any rights.
//! `jobs/prepare/mod.rs` uses this. If the node does not run as root, all jobs run as the node's own user.
//!
//! The name comes from the node where the job was submitted, and is not verified. Members of a cluster trust each
//! other.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{fs, io};

use rustix::fs::Mode;

use crate::spawn::lock;
use exec::protocol::Account;
use local::home::Home;

/// Lowest user ID of people. Lower ones belong to services of the machine, and jobs must not get their rights.
pub(super) const PEOPLE_MIN: u32 = 1_000;
/// First user ID for submitters that this machine does not know. Neither people nor containers use IDs in this range
/// (see systemd's table of UIDs).
const STRANGERS_MIN: u32 = 0x7000_0000;
const STRANGERS: u32 = 0x0fff_ffff;
/// The range in containers that do not have such high IDs. systemd uses it for dynamic users.
const FEW_MIN: u32 = 61_184;
const FEW: u32 = 4_336;
/// Time until a user's ID and groups are looked up again.
const KNOWN_MAX: Duration = Duration::from_secs(60);
/// Maximum number of names that are remembered. Beyond it, all are looked up again.
const NAMES_MAX: usize = 4_096;
/// Size of the buffer for an entry of the user database. Entries are shorter.
const ENTRY_BYTES: usize = 64 << 10;
const GROUPS_MAX: usize = 1_024;

/// As which users jobs run if the node runs as root.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum JobUsers {
    /// As the user who submitted them, also if that is root.
    #[default]
    Submitter,
    /// As the user who submitted them. Jobs of root run as a user without rights.
    Unprivileged,
    /// As the user of the node.
    Node,
}

/// A user as which a job runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct User {
    pub(crate) account: Account,
    pub(crate) name: String,
    /// The home directory. `None` if the user has none here, or cannot write to it.
    pub(crate) home: Option<PathBuf>,
}

/// Looks up users and remembers the results.
#[derive(Debug)]
pub(crate) struct Accounts {
    rule: JobUsers,
    strangers: (u32, u32),
    known: Mutex<BTreeMap<String, (Instant, Option<User>)>>,
}

impl Accounts {
    pub(crate) fn new(rule: JobUsers) -> Self {
        let rule = if rustix::process::geteuid().is_root() { rule } else { JobUsers::Node };
        let map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
        let strangers = if maps(&map, STRANGERS_MIN) { (STRANGERS_MIN, STRANGERS) } else { (FEW_MIN, FEW) };
        Self { rule, strangers, known: Mutex::default() }
    }

    /// Whether jobs run as other users than the node.
    pub(crate) fn are_used(&self) -> bool {
        self.rule != JobUsers::Node
    }

    /// Whether jobs of `name` run as another user than the node, by the last lookup. It does not block.
    pub(crate) fn is_other(&self, name: &str) -> bool {
        self.are_used() && lock(&self.known).get(name).map_or(!matches!(name, "" | "root"), |(_, user)| user.is_some())
    }

    /// Whether [`Self::of`] can return without a lookup.
    fn is_known(&self, name: &str) -> bool {
        !self.are_used() || lock(&self.known).get(name).is_some_and(|(since, _)| since.elapsed() < KNOWN_MAX)
    }

    /// The user as which jobs of `name` run. `None` if it is the node's own user. The lookup may ask a server in the
    /// network.
    pub(crate) fn of(&self, name: &str) -> Option<User> {
        if !self.are_used() {
            return None;
        }
        if self.is_known(name) {
            return lock(&self.known).get(name).and_then(|(_, user)| user.clone());
        }
        let user = choose(self.rule, name, look_up(name).map(without_unusable_home), self.strangers);
        let mut known = lock(&self.known);
        if known.len() >= NAMES_MAX {
            known.clear();
        }
        known.insert(name.to_owned(), (Instant::now(), user.clone()));
        user
    }
}

/// Chooses the user for a name. `found` is the result of the lookup. An empty name comes from a program that does not
/// say for which user it works. Only root and the node's own user can start such a program.
fn choose(rule: JobUsers, name: &str, found: Option<User>, strangers: (u32, u32)) -> Option<User> {
    let is_root = name.is_empty() || found.as_ref().is_some_and(|user| user.account.uid == 0);
    if rule == JobUsers::Node || is_root && rule == JobUsers::Submitter {
        return None;
    }
    if let Some(user) = found.filter(|user| user.account.uid >= PEOPLE_MIN) {
        return Some(user);
    }
    let (first, count) = strangers;
    let hash = blake3::hash(name.as_bytes());
    let number = hash.as_bytes().iter().take(4).fold(0_u32, |number, &byte| number << 8 | u32::from(byte));
    let uid = first + number % count;
    Some(User { account: Account { uid, gid: uid, groups: Vec::new() }, name: name.to_owned(), home: None })
}

fn without_unusable_home(mut user: User) -> User {
    let Account { uid, groups, .. } = &user.account;
    user.home.take_if(|home| match fs::metadata(home) {
        Ok(meta) if meta.uid() == *uid => meta.mode() & 0o200 == 0,
        Ok(meta) => !groups.contains(&meta.gid()) || meta.mode() & 0o020 == 0,
        // A file server may show the home to its user, but not to root.
        Err(error) => error.kind() != io::ErrorKind::PermissionDenied,
    });
    user
}

/// Whether the user ID `uid` exists, according to the text of `/proc/self/uid_map`.
fn maps(map: &str, uid: u32) -> bool {
    map.lines().any(|line| {
        let mut numbers = line.split_ascii_whitespace().filter_map(|number| number.parse::<u64>().ok());
        let (Some(first), Some(_), Some(count)) = (numbers.next(), numbers.next(), numbers.next()) else {
            return false;
        };
        (first..first + count).contains(&uid.into())
    })
}

/// Looks up a user and its groups in the user database of the operating system.
pub(crate) fn look_up(name: &str) -> Option<User> {
    let text = CString::new(name).ok()?;
    let mut buffer = vec![0; ENTRY_BYTES];
    let mut groups = vec![0; GROUPS_MAX];
    // SAFETY: every pointer refers to memory of the length that is passed with it, and that memory outlives the calls.
    // On success, the texts of the entry are in `buffer` and end with a zero byte.
    #[expect(unsafe_code, reason = "only libc asks all the databases that a machine may have")]
    let (uid, gid, home) = unsafe {
        let mut entry = std::mem::zeroed::<libc::passwd>();
        let mut found = std::ptr::null_mut();
        let result = libc::getpwnam_r(text.as_ptr(), &raw mut entry, buffer.as_mut_ptr(), buffer.len(), &raw mut found);
        if result != 0 || found.is_null() {
            return None;
        }
        let mut count = i32::try_from(groups.len()).ok()?;
        if libc::getgrouplist(text.as_ptr(), entry.pw_gid, groups.as_mut_ptr(), &raw mut count) < 0 {
            return None;
        }
        groups.truncate(usize::try_from(count).ok()?);
        (entry.pw_uid, entry.pw_gid, CStr::from_ptr(entry.pw_dir).to_string_lossy().into_owned())
    };
    Some(User { account: Account { uid, gid, groups }, name: name.to_owned(), home: Some(home.into()) })
}

/// Lets jobs of other users access their directories within the data directory. Other programs cannot access them: the
/// data directory itself stays private, and jobs see another directory in its place.
pub(crate) fn open_to_jobs(home: &Home) -> io::Result<()> {
    let set = |dir: PathBuf, mode| {
        fs::create_dir_all(&dir)?;
        fs::set_permissions(dir, fs::Permissions::from_mode(mode))
    };
    // New files in these directories must be readable for jobs, too. Private files set their own mode.
    rustix::process::umask(Mode::from_raw_mode(0o022));
    set(home.jobs(), 0o711)?;
    set(home.checkpoints(), 0o711)?;
    set(home.run(), 0o711)?;
    set(home.cache(), 0o711)?;
    set(home.sdk(), 0o755)?;
    set(home.environments(), 0o755)
}

/// Makes `account` the owner of `dir` and everything in it. Does nothing if it already owns `dir` from an earlier
/// attempt, because the user may be changing the files.
pub(crate) fn give(dir: &Path, account: &Account) -> io::Result<()> {
    let owner = fs::symlink_metadata(dir)?.uid();
    if owner == account.uid {
        return Ok(());
    }
    if owner != rustix::process::geteuid().as_raw() {
        // An earlier attempt of the job ran as another user.
        job_files::take_over(dir, job_files::OWN)?;
    }
    fs::set_permissions(dir, fs::Permissions::from_mode(job_files::OWN))?;
    job_files::give(dir, account.uid, account.gid)
}

/// Does `work` with the rights of a job's account, in a thread of its own. Root would learn what that user may not,
/// and NFS gives root fewer rights. Blocks.
pub(crate) fn with_rights_of<T: Send>(user: Option<&User>, work: impl FnOnce() -> T + Send) -> io::Result<T> {
    use rustix::thread::{Gid, Uid, set_thread_groups, set_thread_res_gid, set_thread_res_uid};
    let Some(User { account, .. }) = user else { return Ok(work()) };
    let as_account = || {
        set_thread_groups(&Vec::from_iter(account.groups.iter().map(|&group| Gid::from_raw(group))))?;
        set_thread_res_gid(None, Gid::from_raw(account.gid), None)?;
        set_thread_res_uid(None, Uid::from_raw(account.uid), None)?;
        Ok(work())
    };
    let done =
        std::thread::scope(|scope| std::thread::Builder::new().spawn_scoped(scope, as_account).map(|it| it.join()));
    done?.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str, uid: u32) -> Option<User> {
        let account = Account { uid, gid: uid, groups: vec![uid] };
        Some(User { account, name: name.to_owned(), home: Some("/home".into()) })
    }

    #[test]
    fn jobs_run_as_their_submitter_and_never_as_a_service() {
        let strangers = (STRANGERS_MIN, STRANGERS);
        let uid = |rule, name: &str, found| choose(rule, name, found, strangers).map(|user| user.account.uid);
        let (submitter, unprivileged) = (JobUsers::Submitter, JobUsers::Unprivileged);
        assert_eq!(uid(submitter, "ada", user("ada", 1_000)), Some(1_000));
        assert_eq!(uid(submitter, "root", user("root", 0)), None);
        assert_eq!(uid(submitter, "", None), None);
        assert_eq!(uid(JobUsers::Node, "ada", user("ada", 1_000)), None);
        for (rule, name, found) in [
            (submitter, "ada", None),
            (submitter, "postgres", user("postgres", 101)),
            (unprivileged, "root", user("root", 0)),
            (unprivileged, "", None),
        ] {
            assert!(uid(rule, name, found).is_some_and(|uid| uid >= STRANGERS_MIN), "{name}");
        }
        assert_ne!(uid(submitter, "ada", None), uid(submitter, "bob", None));
    }

    #[test]
    fn containers_with_few_user_ids_are_detected() {
        assert!(maps("         0          0 4294967295\n", STRANGERS_MIN));
        assert!(!maps("0 100000 65536\n", STRANGERS_MIN) && maps("0 100000 65536\n", FEW_MIN + FEW - 1));
    }
}
