//! Ties a data directory to one machine, so that machines with a shared home never use one identity or one journal.
//!
//! The file `machine` in the directory names its owner. The first machine gets `~/.fnode`, and each other one a
//! directory in `~/.fnode-machines`. `node/sdk/foundations/_home.py` finds these directories, too.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use exec::runner::{FIRST_DIRECTORY, OTHER_DIRECTORIES};
use serde::{Deserialize, Serialize};

const OWNER_FILE: &str = "machine";
/// The numbers that `statfs` reports for file systems that several machines mount.
const NETWORK: [(u32, &str); 13] = [
    (0x6969, "NFS"),
    (0xff53_4d42, "CIFS"),
    (0xfe53_4d42, "SMB"),
    (0x0102_1997, "9P"),
    (0x0bd0_0bd0, "Lustre"),
    (0x4750_4653, "GPFS"),
    (0x00c3_6400, "Ceph"),
    (0x1983_0326, "BeeGFS"),
    (0x5346_414f, "AFS"),
    (0x6b41_4653, "AFS"),
    (0x0116_1970, "GFS2"),
    (0x7461_636f, "OCFS2"),
    (0xaad7_aaea, "PanFS"),
];

/// The machine that a data directory belongs to.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OwningMachine {
    host: String,
    /// The content of `/etc/machine-id`. Empty if there is none, as in many containers.
    id: String,
    /// Whether this machine reaches the directory over the network. For the file server, it is local.
    network: bool,
}

/// Why this machine must not use a data directory.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error(
        "{0} belongs to the machine {1}; give this machine another --home, \
         or remove {0}/{OWNER_FILE} if it replaces {1} or is {1} after a reinstallation or with a new name"
    )]
    OtherMachine(PathBuf, String),
    #[error(
        "{0} is in use by a node that may run on another machine; \
         restart that node with this version of fnode, or start with another --home"
    )]
    InUse(PathBuf),
}

impl OwningMachine {
    fn this(dir: &Path) -> Self {
        Self {
            host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            id: fs::read_to_string("/etc/machine-id").unwrap_or_default().trim().to_owned(),
            network: network_file_system(dir).is_some(),
        }
    }

    /// `None` for a new directory, and for one of version 0.2.0 or earlier.
    fn of(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(dir.join(OWNER_FILE)).ok()?).ok()
    }

    fn is(&self, other: &Self) -> bool {
        self.host == other.host && self.id == other.id
    }

    /// On a local disk, either the name or the id may change: the machine was renamed or reinstalled, or a container was
    /// created again. On the network, that may be another machine, because machines from one image share either.
    fn may_follow(&self, owner: &Self) -> bool {
        self.is(owner) || (!self.network && !owner.network && (self.host == owner.host || self.id == owner.id))
    }

    /// Without `replace`, this fails if the file exists. Of two machines that start together, only one succeeds.
    fn write(&self, dir: &Path, replace: bool) -> io::Result<()> {
        let mut directories = DirBuilder::new();
        directories.recursive(true).mode(0o700).create(dir)?;
        if self.network && dir.ends_with(FIRST_DIRECTORY) {
            // The runner can hide the keys of later machines only if their directory exists when it starts.
            directories.create(dir.with_file_name(OTHER_DIRECTORIES))?;
        }
        let mut file = tempfile::NamedTempFile::new_in(dir)?;
        writeln!(file, "{}", serde_json::to_string(self)?)?;
        file.as_file().sync_all()?;
        let path = dir.join(OWNER_FILE);
        if replace { file.persist(path) } else { file.persist_noclobber(path) }?;
        Ok(())
    }
}

/// The name of the network file system that `dir` is on, or will be on when it is created.
pub(crate) fn network_file_system(dir: &Path) -> Option<&'static str> {
    let kind = dir.ancestors().find_map(|dir| rustix::fs::statfs(dir).ok())?.f_type as u32;
    NETWORK.iter().find(|(number, _)| *number == kind).map(|(_, name)| *name)
}

/// The data directory of this machine in the home of a user. It may not exist yet.
pub(crate) fn default_in(user_home: &Path) -> PathBuf {
    let (first, others) = (user_home.join(FIRST_DIRECTORY), user_home.join(OTHER_DIRECTORIES));
    let this = OwningMachine::this(&first);
    let existing = fs::read_dir(&others).into_iter().flatten().flatten().map(|entry| entry.path());
    if let Some(own) = existing.filter(|dir| OwningMachine::of(dir).is_some_and(|owner| this.is(&owner))).min() {
        return own;
    }
    if OwningMachine::of(&first).is_none_or(|owner| this.may_follow(&owner)) {
        return first;
    }
    let name: String = this.host.chars().take_while(|&c| c.is_ascii_alphanumeric() || c == '-').collect();
    let name = if name.is_empty() { "machine" } else { &name };
    let (mut dir, mut number) = (others.join(name), 1);
    while OwningMachine::of(&dir).is_some() {
        number += 1;
        dir = others.join(format!("{name}-{number}"));
    }
    dir
}

/// Fails if `dir` belongs to another machine. Changes nothing.
pub(crate) fn check(dir: &Path) -> Result<(), ClaimError> {
    match OwningMachine::of(dir) {
        Some(owner) if !OwningMachine::this(dir).may_follow(&owner) => {
            Err(ClaimError::OtherMachine(dir.to_owned(), owner.host))
        }
        _ => Ok(()),
    }
}

/// Makes this machine the owner of `dir`, unless that belongs to another one.
pub fn claim(dir: &Path) -> Result<(), ClaimError> {
    // Another machine may take the directory at any moment. So its file is not replaced, and the check is repeated.
    let has_file = dir.join(OWNER_FILE).exists();
    let this = OwningMachine::this(dir);
    check(dir)?;
    if OwningMachine::of(dir).as_ref() == Some(&this) {
        return Ok(());
    }
    if is_locked(dir) {
        check(dir)?;
        // On a local disk, the start fails with a message that names the process.
        return if this.network { Err(ClaimError::InUse(dir.to_owned())) } else { Ok(()) };
    }
    // A node must start on a full disk, and the daemon explains a directory that cannot be written.
    let _ = this.write(dir, has_file);
    check(dir)
}

/// Whether a daemon has opened the store.
fn is_locked(dir: &Path) -> bool {
    let lock = File::open(local::home::Home::new(dir).store().join("lock"));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(fs::TryLockError::WouldBlock)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_local_directory_follows_a_new_name_or_id() {
        let machine = |host: &str, id: &str, network| OwningMachine { host: host.into(), id: id.into(), network };
        for (of_owner, of_this) in [(false, false), (true, false), (false, true), (true, true)] {
            let may_follow = |(host, id)| machine(host, id, of_this).may_follow(&machine("a", "1", of_owner));
            let is_local = !of_owner && !of_this;
            let found = [("a", "1"), ("b", "1"), ("a", "2"), ("b", "2")].map(may_follow);
            assert_eq!(found, [true, is_local, is_local, false]);
        }
    }

    #[test]
    fn a_directory_of_an_earlier_version_is_claimed_only_after_its_daemon_has_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        fs::create_dir(dir.join("store")).unwrap();
        let lock = File::create(dir.join("store/lock")).unwrap();
        lock.lock().unwrap();
        let _ = claim(dir);
        assert_eq!(OwningMachine::of(dir), None);
        lock.unlock().unwrap();
        claim(dir).unwrap();
        assert_eq!(OwningMachine::of(dir), Some(OwningMachine::this(dir)));
    }

    #[test]
    fn the_stored_form_stays_readable_and_a_damaged_file_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, file) = (dir.path(), dir.path().join(OWNER_FILE));
        fs::write(&file, r#"{"host":"far","id":"1","network":true}"#).unwrap();
        assert!(matches!(claim(dir), Err(ClaimError::OtherMachine(_, host)) if host == "far"));
        fs::write(&file, "{").unwrap();
        claim(dir).unwrap();
        assert_eq!(OwningMachine::of(dir), Some(OwningMachine::this(dir)));
    }
}
