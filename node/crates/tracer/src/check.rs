//! Checks before a hit that a new job would find outside of its directory what the origin has found.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};

use proto::model::blob::{os_path, path_text};
use proto::reuse::owner::JobOwner;
use proto::reuse::python::PythonPlace;
use proto::reuse::records;
use proto::reuse::trace::{Fingerprint, OutsideFact};
use rustix::fs::{AtFlags, CWD, StatxFlags};

use crate::contents::ContentHashes;
use crate::fingerprint::{fingerprint, listing, with_time};
use crate::programs::first_on_path;

pub struct ChangedPath {
    /// The path, or words about it such as "the modification time of /nfs/runs".
    pub path: String,
    /// Whether the origin has changed it itself, and it is still as the origin has left it.
    pub is_own_result: bool,
}

/// What the job would get on this node that wants to reuse another.
pub struct NewJob<'a> {
    pub owner: JobOwner,
    pub python: PythonPlace,
    /// The `PATH` of the node.
    pub search_path: &'a str,
}

/// Compares one list of facts with this machine.
pub struct FactCheck<'a> {
    list: &'a [u8],
    origin: JobOwner,
    origins_python: PythonPlace,
    is_personal: bool,
    new: NewJob<'a>,
    hashes: &'a ContentHashes,
    /// The directories whose entries are known to be current.
    refreshed: HashSet<PathBuf>,
}

impl<'a> FactCheck<'a> {
    /// # Errors
    /// The list does not begin with its origin.
    pub fn new(list: &'a [u8], new: NewJob<'a>, hashes: &'a ContentHashes) -> io::Result<Self> {
        let Some(Ok(OutsideFact { fingerprint: Fingerprint::Origin { owner, python, is_personal }, .. })) =
            records::read(list).next()
        else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        Ok(Self { list, origin: owner, origins_python: python, is_personal, new, hashes, refreshed: HashSet::new() })
    }

    /// Whether the result may name the files of a user other than that of the new job.
    #[must_use]
    pub fn is_of_other_owner(&self) -> bool {
        self.is_personal && self.origin != self.new.owner
    }

    /// The first path that differs. The origin's own results count only if nothing else does. Blocks.
    ///
    /// # Errors
    /// The list cannot be decoded.
    pub fn first_change(&mut self) -> io::Result<Option<ChangedPath>> {
        if !self.origins_python.is_comparable_with(&self.new.python) {
            return Ok(Some(ChangedPath { path: "the Python environment".to_owned(), is_own_result: false }));
        }
        // The paths that the origin has missed and that exist now, until a later fact shows that it has made them.
        let mut appeared = BTreeMap::new();
        let mut own_result = None;
        for fact in records::read::<OutsideFact>(self.list) {
            let fact = fact?;
            match self.changed_path(&fact) {
                None => own_result = own_result.or(appeared.remove(&fact.path)),
                Some(path) if fact.fingerprint == Fingerprint::Absent => drop(appeared.insert(fact.path, path)),
                Some(path) => return Ok(Some(ChangedPath { path, is_own_result: false })),
            }
        }
        let other = appeared.into_values().next().map(|path| ChangedPath { path, is_own_result: false });
        Ok(other.or(own_result.map(|path| ChangedPath { path, is_own_result: true })))
    }

    fn changed_path(&mut self, OutsideFact { path, fingerprint: earlier }: &OutsideFact) -> Option<String> {
        let own = self.translate(path);
        let expected = match earlier {
            Fingerprint::Origin { .. } => return None,
            Fingerprint::FirstOnPath => return self.other_program(&own),
            Fingerprint::Link(target) => Fingerprint::Link(self.translate(target)),
            _ => earlier.clone(),
        };
        // A link that all users have leads to the same place for all.
        if !self.holds(&own, if own == *path { earlier } else { &expected }) {
            return Some(self.describe(own, earlier));
        }
        // The code may spell the origin's path out, instead of taking it from `~` or `$USER`.
        (own != *path && self.is_visible(path) && !self.holds(path, earlier)).then(|| path.clone())
    }

    /// The path that the new job would use in place of one of the origin.
    fn translate(&self, path: &str) -> String {
        let in_python = self.origins_python.translate(path, &self.new.python);
        in_python.unwrap_or_else(|| self.origin.translate(path, &self.new.owner))
    }

    /// A personal file has a time in its fact only if the origin may have compared it. Equal bytes then still differ.
    fn describe(&self, path: String, earlier: &Fingerprint) -> String {
        let is_about_time = match (earlier, fingerprint(&os_path(&path))) {
            (Fingerprint::DirectoryTime(_), Fingerprint::Directory) => true,
            (Fingerprint::File { size, .. }, Fingerprint::File { size: found, .. }) => {
                *size == found && self.new.owner.root_of(&path).is_some()
            }
            _ => false,
        };
        if is_about_time { format!("the modification time of {path}") } else { path }
    }

    /// A program of the new job's user that its `PATH` would find in place of this one.
    fn other_program(&self, program: &str) -> Option<String> {
        let program = os_path(program);
        let found = first_on_path(program.file_name()?, self.new.search_path.as_ref())?;
        let is_other = found.canonicalize().ok() != program.canonicalize().ok();
        let directory = path_text(&found.parent()?.canonicalize().ok()?);
        (is_other && self.new.owner.root_of(&directory).is_some()).then(|| path_text(&found))
    }

    /// Whether the new job could look at a personal path of the origin.
    fn is_visible(&self, path: &str) -> bool {
        let root = self.origins_python.root_of(path).or_else(|| self.origin.root_of(path)).unwrap_or(path);
        fingerprint(&os_path(root)) != Fingerprint::Absent && fingerprint(&os_path(path)) != Fingerprint::Forbidden
    }

    fn holds(&mut self, path: &str, earlier: &Fingerprint) -> bool {
        let path = &os_path(path);
        self.refresh(path);
        match earlier {
            Fingerprint::Unknown => false,
            Fingerprint::Listing(_) => listing(path) == *earlier,
            Fingerprint::DirectoryTime(_) => {
                path.symlink_metadata().is_ok_and(|meta| with_time(path, &meta) == *earlier)
            }
            // Programs search many directories, and pass over both kinds alike.
            Fingerprint::Absent | Fingerprint::Forbidden => {
                matches!(fingerprint(path), Fingerprint::Absent | Fingerprint::Forbidden)
            }
            Fingerprint::Content { size, content } => {
                let now = fingerprint(path);
                matches!(now, Fingerprint::File { size: found, .. } if found == *size)
                    && self.hashes.of(path, &now, false) == Some(*content)
            }
            Fingerprint::Installed(content) => self.hashes.of(path, &fingerprint(path), true) == Some(*content),
            _ => fingerprint(path) == *earlier,
        }
    }

    /// NFS answers `stat` from its cache for up to a minute, although it asks its server when a job opens the file. So
    /// this check asks the server, too.
    fn refresh(&mut self, path: &Path) {
        let stale: Vec<&Path> = path.ancestors().skip(1).take_while(|it| !self.refreshed.contains(*it)).collect();
        // A client forgets the names in a directory when it learns that the directory has changed.
        for directory in stale.into_iter().rev() {
            ask_server(directory);
            self.refreshed.insert(directory.to_owned());
        }
        ask_server(path);
    }
}

/// Renews what a network file system has cached about `path`. The next look at the path meets any error again.
fn ask_server(path: &Path) {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_FORCE_SYNC;
    let _ = rustix::fs::statx(CWD, path, flags, StatxFlags::BASIC_STATS);
}
