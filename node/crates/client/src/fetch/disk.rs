//! The user's directory and the downloaded files, as a merge sees and changes them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use merge::{Change, DiskEntry, FetchedFile, MergedDirectory, Side};
use proto::ContentId;
use proto::checkpoint::moves::ancestors;
use proto::model::blob::{os_path, path_text};

use super::marks;
use super::mover::{Mover, inherit_owners};
use super::place::{Aside, make_room};
use super::times::touch;

/// Additions are compared in memory. With a longer one, the file gets two versions.
const BYTES_MAX: u64 = 256 << 20;
/// A directory inherits this bit from its parent, and keeps it.
const SET_GROUP: u32 = 0o2000;

pub(super) struct Disk {
    root: PathBuf,
    /// `None` before the download.
    downloads: Option<PathBuf>,
    /// The names under which files are downloaded that differ from another one only in case.
    pub(super) twins: BTreeMap<String, String>,
    mover: Mover,
    /// The directories whose names must be made durable.
    changed: BTreeSet<String>,
}

impl Disk {
    pub(super) fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            downloads: None,
            twins: BTreeMap::new(),
            mover: Mover::default(),
            changed: BTreeSet::new(),
        }
    }

    pub(super) fn open(&mut self, aside: &Aside) {
        self.downloads = Some(aside.files());
        self.mover = Mover::out_of(aside);
    }

    /// Returns the directories that have changed.
    pub(super) fn close(&mut self) -> Vec<PathBuf> {
        self.mover = Mover::default();
        self.changed.iter().map(String::as_str).chain(["."]).map(|dir| self.root.join(os_path(dir))).collect()
    }

    fn place(&self, side: Side, path: &str) -> io::Result<PathBuf> {
        match (side, &self.downloads) {
            (Side::User, _) => Ok(self.root.join(os_path(path))),
            (Side::Job, Some(files)) => Ok(files.join(os_path(self.twins.get(path).map_or(path, String::as_str)))),
            (Side::Job, None) => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// The place of a name that is about to be added or removed.
    fn changing(&mut self, path: &str) -> io::Result<PathBuf> {
        self.changed.extend(ancestors(path).map(str::to_owned));
        make_room(&self.root, path)
    }

    /// The new file gets the permissions and the group of the old one, as if the job had written into that.
    fn replace(&mut self, new: &Path, path: &str, executable: Option<bool>, modified_ns: i64) -> io::Result<()> {
        let place = self.changing(path)?;
        let is_new = place.symlink_metadata().is_err();
        self.mover.put(new, &place, &|file| {
            touch(file, modified_ns);
            if is_new {
                return Ok(());
            }
            inherit_owners(&place, file);
            inherit_mode(&place, executable, file)
        })
    }

    fn append(&mut self, from: &str, start: u64, path: &str, in_place: bool) -> io::Result<()> {
        let (download, place) = (self.place(Side::Job, from)?, self.place(Side::User, path)?);
        let mut added = Vec::new();
        let mut source = File::open(&download)?;
        source.seek(SeekFrom::Start(start))?;
        source.read_to_end(&mut added)?;
        if !in_place {
            fs::copy(&place, &download)?;
        }
        let mut file = File::options().append(true).open(if in_place { &place } else { &download })?;
        io::Write::write_all(&mut file, &added)?;
        file.sync_all()?;
        if in_place { Ok(()) } else { self.replace(&download, path, None, job_files::now_ns()) }
    }
}

impl MergedDirectory for Disk {
    fn entry(&self, side: Side, path: &str) -> Option<DiskEntry> {
        entry_at(&self.place(side, path).ok()?)
    }

    fn refresh(&self, path: &str) {
        job_files::refresh_attributes(&self.root.join(os_path(path)));
    }

    fn names(&self, path: &str, count: usize) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(self.place(Side::User, path)?)?.take(count);
        entries.map(|entry| Ok(path_text(Path::new(&entry?.file_name())))).collect()
    }

    fn content(&self, side: Side, path: &str, size: u64) -> io::Result<ContentId> {
        let file = File::open(self.place(side, path)?)?;
        Ok(ContentId(*blake3::Hasher::new().update_reader(file.take(size))?.finalize().as_bytes()))
    }

    fn bytes(&self, side: Side, path: &str, range: Range<u64>) -> io::Result<Option<Vec<u8>>> {
        let count = range.end - range.start;
        if count > BYTES_MAX {
            return Ok(None);
        }
        let mut bytes = vec![0; count as usize];
        File::open(self.place(side, path)?)?.read_exact_at(&mut bytes, range.start)?;
        Ok(Some(bytes))
    }

    fn now_ns(&self) -> i64 {
        job_files::now_ns()
    }

    fn modified_ns(&self, path: &str) -> Option<i64> {
        Some(job_files::Stamp::at(&self.root.join(os_path(path)))?.mtime_ns)
    }

    fn modified_after(&self, time: i64) -> io::Result<Vec<(String, i64)>> {
        blobs::modified_after(&self.root, time).map_err(io::Error::other)
    }

    fn mark(&self, path: &str) -> Option<FetchedFile> {
        marks::read(&self.root.join(os_path(path)), path)
    }

    fn apply(&mut self, change: Change) -> io::Result<()> {
        match change {
            Change::Put { from, path, modified_ns } => {
                let new = self.place(Side::Job, &from)?;
                let place = self.changing(&path)?;
                self.mover.put(&new, &place, &|file| {
                    touch(file, modified_ns);
                    Ok(())
                })
            }
            Change::Replace { from, path, executable, modified_ns } => {
                self.replace(&self.place(Side::Job, &from)?, &path, executable, modified_ns)
            }
            Change::Touch { path, executable, modified_ns } => {
                let place = self.place(Side::User, &path)?;
                touch(&place, modified_ns);
                inherit_mode(&place, executable, &place)
            }
            Change::Append { from, start, path, in_place } => self.append(&from, start, &path, in_place),
            Change::CopyToJob { path } => {
                let copy = self.place(Side::Job, &path)?;
                fs::create_dir_all(copy.parent().unwrap_or(&copy))?;
                fs::copy(self.place(Side::User, &path)?, &copy)?;
                File::open(copy)?.sync_all()
            }
            Change::Rename { path, to } => {
                let (old, new) = (self.changing(&path)?, self.changing(&to)?);
                self.mover.keep(&old, &new)
            }
            Change::Remove { path } => fs::remove_file(self.changing(&path)?),
            Change::RemoveDirectory { path } => fs::remove_dir(self.changing(&path)?),
            Change::IgnoreAll { path } => match File::create_new(self.changing(&path)?) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
                created => io::Write::write_all(&mut created?, b"*\n"),
            },
            Change::SetTime { path, modified_ns } => {
                // The mover's temporary directory would change the time again when it goes.
                self.mover = Mover::default();
                touch(&self.place(Side::User, &path)?, modified_ns);
                Ok(())
            }
            Change::SetMode { path, mode } => {
                let place = self.place(Side::User, &path)?;
                let old = place.symlink_metadata()?;
                let inherited = if old.is_dir() { old.mode() & SET_GROUP } else { 0 };
                // Some file systems have no modes.
                let _ = fs::set_permissions(place, Permissions::from_mode(mode & 0o777 | inherited));
                Ok(())
            }
        }
    }
}

fn entry_at(place: &Path) -> Option<DiskEntry> {
    let meta = place.symlink_metadata().ok()?;
    Some(if meta.is_file() {
        let changed_unix_ms = (meta.ctime() * 1_000 + meta.ctime_nsec() / 1_000_000).cast_unsigned();
        DiskEntry::File { size: meta.len(), executable: meta.mode() & 0o100 != 0, changed_unix_ms }
    } else if meta.is_dir() {
        DiskEntry::Directory
    } else {
        place.read_link().map_or(DiskEntry::Other, |target| DiskEntry::Link { target: path_text(&target) })
    })
}

/// Gives `file` the permissions that the user has at `place`, with the job's change of the executable bit.
fn inherit_mode(place: &Path, executable: Option<bool>, file: &Path) -> io::Result<()> {
    let (Ok(old), Ok(new)) = (place.symlink_metadata(), file.symlink_metadata()) else { return Ok(()) };
    let mode = match executable {
        None => old.mode(),
        Some(true) => old.mode() | (old.mode() & 0o444) >> 2,
        Some(false) => old.mode() & !0o111,
    };
    if old.is_file() && new.is_file() && mode != new.mode() {
        fs::set_permissions(file, Permissions::from_mode(mode & 0o777))?;
    }
    Ok(())
}
