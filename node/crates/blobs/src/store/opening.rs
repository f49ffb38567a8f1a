//! Prepares the directory of a store when it is opened, also after a crash.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use super::{BlobFiles, MODE_DURABLE};
use crate::error::{BlobError, at};

/// The file with the kernel's id of the current boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// Jobs of other accounts can open a file in it by its hash. They cannot list it, so they find no private file.
pub(super) fn create_unlisted(dir: &Path) -> Result<(), BlobError> {
    fs::create_dir_all(dir).map_err(at("create", dir))?;
    let mode = fs::metadata(dir).map_err(at("read", dir))?.mode() & 0o7777;
    if mode & 0o044 != 0 {
        fs::set_permissions(dir, fs::Permissions::from_mode(mode & !0o044)).map_err(at("close", dir))?;
    }
    Ok(())
}

impl BlobFiles {
    pub(super) fn lay_out(&self) -> Result<(), BlobError> {
        let dir = &self.inner.dir;
        for name in ["blobs", "outboard", "partial", "cache", "tmp", "damaged", "checkpoints", "saves"] {
            create_unlisted(&dir.join(name))?;
        }
        let blobs = dir.join("blobs");
        for entry in fs::read_dir(&blobs).map_err(at("list", &blobs))? {
            let path = entry.map_err(at("list", &blobs))?.path();
            if path.is_dir() {
                create_unlisted(&path)?;
            }
        }
        let tmp = dir.join("tmp");
        for entry in fs::read_dir(&tmp).map_err(at("list", &tmp))? {
            let path = entry.map_err(at("list", &tmp))?.path();
            job_files::remove_tree(&path).map_err(at("remove", &path))?;
        }
        Ok(())
    }

    /// After a new boot, verifies all blobs that were not durable.
    pub(super) fn recover(&self) -> Result<(), BlobError> {
        let path = self.inner.dir.join("boot");
        let boot = fs::read(BOOT_ID).unwrap_or_default();
        if !boot.is_empty() && fs::read(&path).is_ok_and(|last| last == boot) {
            return Ok(());
        }
        for prefix in 0..=u8::MAX {
            for (id, meta) in self.files_with_prefix(prefix)? {
                if meta.mode() & 0o777 != MODE_DURABLE
                    && self.inner.packs.size(id).is_none()
                    && self.hash_blob(id)? != id
                {
                    self.set_aside(id)?;
                }
            }
        }
        let outboards = self.inner.dir.join("outboard");
        for entry in fs::read_dir(&outboards).map_err(at("list", &outboards))? {
            let entry = entry.map_err(at("list", &outboards))?;
            if entry.metadata().is_ok_and(|meta| meta.mode() & 0o777 != MODE_DURABLE) {
                fs::remove_file(entry.path()).map_err(at("remove", &outboards))?;
            }
        }
        fs::write(&path, boot).map_err(at("write", &path))
    }
}
