//! Checks before a hit that a new job would find outside of its directory what the origin has found.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};

use proto::ContentId;
use proto::model::blob::{os_path, path_text};
use proto::reuse::owner::JobOwner;
use proto::reuse::records;
use proto::reuse::trace::{Fingerprint, OutsideFact};
use proto::reuse::zones::installed_directories;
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

/// Compares one list of facts with this machine.
pub struct FactCheck<'a> {
    list: &'a [u8],
    origin: JobOwner,
    /// The user of the new job.
    owner: JobOwner,
    /// The `PATH` that it would get from the node.
    search_path: &'a str,
    /// The directories with the packages and the programs that the new job would get.
    installed: Vec<String>,
    hashes: &'a ContentHashes,
    /// The directories whose entries are known to be current.
    refreshed: HashSet<PathBuf>,
}

impl<'a> FactCheck<'a> {
    /// `home` is that of the origin. `python_path` gives the entries of `sys.path` for a version of Python. Blocks.
    pub fn new(
        list: &'a [u8],
        home: String,
        (owner, search_path): (JobOwner, &'a str),
        python_path: impl FnOnce(&str) -> Vec<String>,
        hashes: &'a ContentHashes,
    ) -> Self {
        let (name, entries) = match records::read(list).next() {
            Some(Ok(OutsideFact { fingerprint: Fingerprint::Origin { user_name, python }, .. })) => {
                (user_name, python_path(&python))
            }
            _ => (String::new(), Vec::new()),
        };
        let directories = entries.iter().flat_map(|entry| installed_directories(entry));
        let installed = directories.filter_map(|(path, _)| Some(path_text(&os_path(&path).canonicalize().ok()?)));
        let origin = JobOwner { home, name };
        Self { list, origin, owner, search_path, installed: installed.collect(), hashes, refreshed: HashSet::new() }
    }

    /// The first path that differs. The origin's own results count only if nothing else does. Blocks.
    ///
    /// # Errors
    /// The list cannot be decoded.
    pub fn first_change(&mut self) -> io::Result<Option<ChangedPath>> {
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
        let own = self.origin.translate(path, &self.owner);
        let expected = match earlier {
            Fingerprint::Origin { .. } => return None,
            Fingerprint::Installed { name, content } => return self.changed_installed(path, name, *content),
            Fingerprint::FirstOnPath => return self.other_program(&own),
            Fingerprint::Link(target) => Fingerprint::Link(self.origin.translate(target, &self.owner)),
            _ => earlier.clone(),
        };
        // A link that all users have leads to the same place for all.
        if !self.holds(&own, if own == *path { earlier } else { &expected }) {
            return Some(self.describe(own, earlier));
        }
        // The code may spell the origin's path out, instead of taking it from `~` or `$USER`.
        (own != *path && self.is_visible(path) && !self.holds(path, earlier)).then(|| path.clone())
    }

    /// A personal file has a time in its fact only if the origin may have compared it. Equal bytes then still differ.
    fn describe(&self, path: String, earlier: &Fingerprint) -> String {
        let is_about_time = match (earlier, fingerprint(&os_path(&path))) {
            (Fingerprint::DirectoryTime(_), Fingerprint::Directory) => true,
            (Fingerprint::File { size, .. }, Fingerprint::File { size: found, .. }) => {
                *size == found && self.owner.root_of(&path).is_some()
            }
            _ => false,
        };
        if is_about_time { format!("the modification time of {path}") } else { path }
    }

    /// A program of the new job's user that its `PATH` would find in place of this one.
    fn other_program(&self, program: &str) -> Option<String> {
        let program = os_path(program);
        let found = first_on_path(program.file_name()?, self.search_path.as_ref())?;
        let is_other = found.canonicalize().ok() != program.canonicalize().ok();
        let directory = path_text(&found.parent()?.canonicalize().ok()?);
        (is_other && self.owner.root_of(&directory).is_some()).then(|| path_text(&found))
    }

    /// Whether the new job could look at a personal path of the origin.
    fn is_visible(&self, path: &str) -> bool {
        let root = self.origin.root_of(path).unwrap_or(path);
        fingerprint(&os_path(root)) != Fingerprint::Absent && fingerprint(&os_path(path)) != Fingerprint::Forbidden
    }

    /// Another installation may lack a file of the origin's installer, such as `_virtualenv.py`. The lists of the packages
    /// show all other missing files.
    fn changed_installed(&mut self, path: &str, name: &str, content: ContentId) -> Option<String> {
        let places = Vec::from_iter(self.installed.iter().map(|directory| format!("{directory}/{name}")));
        let is_file = |place: &String| os_path(place).is_file();
        let own =
            if places.iter().any(|it| it == path) { path.to_owned() } else { places.into_iter().find(is_file)? };
        let place = os_path(&own);
        self.refresh(&place);
        (self.hashes.of(&place, &fingerprint(&place), true) != Some(content)).then_some(own)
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
