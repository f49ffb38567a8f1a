//! Gives copied files the permissions that they were submitted with, or that their job has given them.
//! `merge.rs` does that for the submitted directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use api::blob::Outputs;
use api::error::ErrorCode;
use proto::checkpoint::moves::ancestors;
use proto::directory::MODES_FILE;
use proto::directory::private::{PRIVATE_FILE, PrivateFiles};
use proto::model::blob::os_path;

use crate::args::GetArgs;
use client::error::ClientError;
use client::{Client, segment};

/// A directory inherits this bit from its parent, and keeps it.
const SET_GROUP: u32 = 0o2000;

/// The content of [`MODES_FILE`].
#[derive(Default)]
pub(crate) struct Modes(BTreeMap<String, u32>);

impl Modes {
    /// Empty if no file has unusual permissions.
    pub(super) async fn of(client: &mut Client, outputs: &Outputs, args: &GetArgs) -> Result<Self, ClientError> {
        let (job, mut all) = (segment(&outputs.job), Self::default());
        if args.submitted || args.whole || !args.paths.is_empty() {
            all = Self::of_private_files(client, &format!("/jobs/{job}/bundle/{PRIVATE_FILE}")).await?;
        }
        // The outputs of a script that was started by hand have such a list.
        all.0.extend(Self::of_private_files(client, &format!("/jobs/{job}/files/{PRIVATE_FILE}")).await?.0);
        if !args.submitted {
            all.0.extend(Self::of_results(client, outputs, args).await?.0);
        }
        Ok(all)
    }

    /// The modes in the list of private files at `route`. Only their user gets it.
    pub(crate) async fn of_private_files(client: &mut Client, route: &str) -> Result<Self, ClientError> {
        match client.get_bytes(route).await {
            Ok(text) => Ok(Self(serde_json::from_slice::<PrivateFiles>(&text).unwrap_or_default().modes)),
            // The outputs may outlive the submitted files.
            Err(error) if error.has_code(ErrorCode::NotFound) || error.has_code(ErrorCode::Unreachable) => {
                Ok(Self::default())
            }
            Err(error) => Err(error),
        }
    }

    async fn of_results(client: &mut Client, outputs: &Outputs, args: &GetArgs) -> Result<Self, ClientError> {
        let route = match outputs.files.iter().find(|file| file.path == MODES_FILE) {
            Some(file) => format!("/blobs/{}", segment(&file.content)),
            // The list of one attempt is complete. That of the job leaves the file out.
            None if args.attempt.is_some() => return Ok(Self::default()),
            None => format!("/jobs/{}/files/{MODES_FILE}", segment(&outputs.job)),
        };
        match client.get_bytes(&route).await {
            // The job itself may have written a file with this name.
            Ok(text) => Ok(Self(serde_json::from_slice(&text).unwrap_or_default())),
            Err(error) if error.has_code(ErrorCode::NotFound) => Ok(Self::default()),
            Err(error) => Err(error),
        }
    }

    /// Changes only the `copied` files in `dest` and their directories, and follows no link.
    pub(crate) fn apply(&self, dest: &Path, copied: &Outputs, conflicts: &[String]) {
        let Some(root) = dest.canonicalize().ok().filter(|_| !self.0.is_empty()) else { return };
        let paths = copied.files.iter().map(|file| file.path.as_str());
        let known: BTreeSet<&str> = paths.flat_map(|path| ancestors(path).chain([path])).collect();
        // A directory comes after its files, because it may become closed.
        for (path, mode) in self.0.iter().rev() {
            let place = root.join(os_path(path));
            if known.contains(path.as_str())
                && !conflicts.contains(path)
                && place.canonicalize().is_ok_and(|real| real == place)
                && let Ok(old) = place.metadata()
            {
                let inherited = if old.is_dir() { old.mode() & SET_GROUP } else { 0 };
                // Some file systems have no modes.
                let _ = fs::set_permissions(place, Permissions::from_mode(mode & 0o777 | inherited));
            }
        }
    }
}
