//! Moves downloaded files from their temporary directory to their places. A file gets the group and the ACL that it
//! would have if it were created there, also on another mount. It appears whole. The caller syncs its directory.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{XattrFlags, lgetxattr, lsetxattr};

use super::place::{Aside, create, is_directory, make_directory};

const SET_GROUP: u32 = 0o2000;
const ACCESS_ACL: &str = "system.posix_acl_access";
/// The attributes from which new files get their ACLs, on local disks and on NFS 4.
const INHERITED_ACLS: [&str; 2] = ["system.posix_acl_default", "system.nfs4_acl"];
/// Enough for 500 entries.
const ACL_MAX: usize = 4 << 10;

/// Changes a file just before it takes its place.
type Prepare<'a> = &'a dyn Fn(&Path) -> io::Result<()>;

/// What a directory passes on to the files that are created in it.
#[derive(PartialEq, Eq)]
struct Heritage {
    device: u64,
    group: Option<u32>,
    acls: [Option<Vec<u8>>; 2],
}

#[derive(Default)]
pub(crate) struct Mover {
    /// That of the temporary directory.
    origin: Option<Heritage>,
    /// The directory of the last file, and whether its heritage is that of the origin.
    last: Option<(PathBuf, bool)>,
    /// The directory of the last copy, and the temporary one in it.
    near: Option<(PathBuf, Aside)>,
}

pub(crate) fn attribute(path: &Path, name: &str) -> Option<Vec<u8>> {
    let mut value = [0; ACL_MAX];
    let len = lgetxattr(path, name, &mut value[..]).ok()?;
    Some(value[..len].to_vec())
}

impl Heritage {
    fn of(dir: &Path) -> Option<Self> {
        let dir = dir.join(".");
        let meta = dir.metadata().ok()?;
        let group = (meta.mode() & SET_GROUP != 0).then(|| meta.gid());
        Some(Self { device: meta.dev(), group, acls: INHERITED_ACLS.map(|name| attribute(&dir, name)) })
    }
}

impl Mover {
    pub(crate) fn out_of(aside: &Aside) -> Self {
        Self { origin: Heritage::of(&aside.files()), ..Self::default() }
    }

    /// Moves a file, a link or an empty directory to `place`, where it replaces one of these.
    pub(crate) fn put(&mut self, new: &Path, place: &Path, prepare: Prepare<'_>) -> io::Result<()> {
        if new.symlink_metadata()?.is_dir() {
            if !is_directory(place) && place.symlink_metadata().is_ok() {
                fs::remove_file(place)?;
            }
            return make_directory(place);
        }
        if is_directory(place) {
            fs::remove_dir(place)?;
        }
        if self.is_alike(directory_of(place)) {
            prepare(new)?;
            match fs::rename(new, place) {
                // Two mounts can have one device.
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
                renamed => return renamed,
            }
        }
        self.copy(new, place, prepare).and_then(|()| fs::remove_file(new))
    }

    /// Moves a file of the user to a free place. It keeps its permissions.
    pub(crate) fn keep(&mut self, file: &Path, place: &Path) -> io::Result<()> {
        match fs::rename(file, place) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
            renamed => return renamed,
        }
        self.copy(file, place, &|copy| {
            if copy.is_symlink() { Ok(()) } else { fs::set_permissions(copy, file.metadata()?.permissions()) }
        })?;
        let above = Vec::from_iter(place.ancestors().skip(1).map(|dir| dir.join(".")));
        job_files::sync_paths(directory_of(place), &above)?;
        fs::remove_file(file)
    }

    /// Creates the file beside its place first.
    fn copy(&mut self, original: &Path, place: &Path, prepare: Prepare<'_>) -> io::Result<()> {
        let dir = directory_of(place);
        let near = match self.near.take().filter(|(last, _)| last == dir) {
            Some(near) => near,
            None => (dir.to_owned(), Aside::inside(dir)?),
        };
        let copy = near.1.files().join("copy");
        if original.is_symlink() {
            symlink(original.read_link()?, &copy)?;
        } else {
            let mut from = File::open(original)?;
            let mut to = create(&copy, from.metadata()?.mode() & 0o100 != 0)?;
            io::copy(&mut from, &mut to)?;
            to.sync_all()?;
        }
        prepare(&copy)?;
        fs::rename(copy, place)?;
        self.near = Some(near);
        Ok(())
    }

    fn is_alike(&mut self, dir: &Path) -> bool {
        self.last.take_if(|(last, _)| last != dir);
        self.last.get_or_insert_with(|| (dir.to_owned(), Heritage::of(dir) == self.origin)).1
    }
}

fn directory_of(place: &Path) -> &Path {
    place.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Gives `file` the group and the ACL of the file `old`, as far as this user may.
pub(crate) fn inherit_owners(old: &Path, file: &Path) {
    let (Ok(was), Ok(now)) = (old.symlink_metadata(), file.symlink_metadata()) else { return };
    if !was.is_file() || !now.is_file() {
        return;
    }
    // Only a member may give a file to a group. The file then has the group of new files there.
    if was.gid() != now.gid() {
        let _ = lchown(file, None, Some(was.gid()));
    }
    if let Some(acl) = attribute(old, ACCESS_ACL) {
        let _ = lsetxattr(file, ACCESS_ACL, &acl, XattrFlags::empty());
    }
}
