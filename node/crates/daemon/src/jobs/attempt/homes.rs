//! Chooses the `HOME` of a job. This is the home of the account under which it runs, if the job can write there.
//! Otherwise the node keeps a home for the submitter, so that libraries download a model only once.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::{Access, access};

use crate::jobs::accounts::{self, User};
use crate::jobs::{Jobs, LocalAttempt};
use local::home::Home;

/// Maximum length of a user's name that is the name of a directory. Longer ones are hashed.
const NAME_MAX: usize = 64;

/// `None` if the job has no lasting home.
pub(crate) fn of_job(jobs: &Jobs, run: &LocalAttempt) -> Option<PathBuf> {
    let user = run.user();
    let of_account = user.as_ref().map_or(&jobs.own_home, |user| &user.home).clone();
    of_account.or_else(|| kept(&run.context.home, &run.spec.user, user.as_ref()))
}

/// The home of the node's own user, if jobs can write to it. They cannot write to the data directory.
pub(crate) fn of_node(data: &Home) -> Option<PathBuf> {
    let home = PathBuf::from(std::env::var_os("HOME")?);
    let is_hidden = home.canonicalize().ok()?.starts_with(data.dir().canonicalize().ok()?);
    (!is_hidden && home.is_dir() && access(&home, Access::WRITE_OK).is_ok()).then_some(home)
}

/// The home that the node keeps for `submitter`, whose jobs run as `user`. It is created if it is missing.
pub(crate) fn kept(data: &Home, submitter: &str, user: Option<&User>) -> Option<PathBuf> {
    let account = user.map(|user| &user.account);
    let dir = data.homes().join(directory_name(submitter, account.map(|account| account.uid)));
    let make = || {
        if !is_directory(&dir) {
            job_files::repair_directory(&data.homes())?;
            fs::set_permissions(data.homes(), fs::Permissions::from_mode(0o711))?;
        }
        job_files::repair_directory(&dir)?;
        account.map_or(io::Result::Ok(()), |account| accounts::give(&dir, account))
    };
    let made = make().inspect_err(|error| tracing::warn!(dir = %dir.display(), %error, "cannot make a home for jobs"));
    made.ok().map(|()| dir)
}

fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|meta| meta.is_dir())
}

/// The name contains the user ID, so that no account ever gets the files that another one has written.
fn directory_name(submitter: &str, uid: Option<u32>) -> String {
    let is_plain = submitter.len() <= NAME_MAX
        && submitter.starts_with(|first: char| first.is_ascii_alphanumeric())
        && submitter.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let name = if is_plain {
        submitter.to_owned()
    } else {
        format!("_{}", &blake3::hash(submitter.as_bytes()).to_hex()[..16])
    };
    match uid {
        Some(uid) => format!("{name}@{uid}"),
        None => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_submitter_and_account_has_a_directory_of_its_own() {
        assert_eq!(directory_name("ada.l", None), "ada.l");
        assert_eq!(directory_name("ada", Some(1_000)), "ada@1000");
        let odd = ["", "..", "../ada", "ada@1000", "a/b", &"a".repeat(300)].map(|name| directory_name(name, None));
        assert!(odd.iter().all(|name| name.len() == 17 && name.starts_with('_')), "{odd:?}");
        assert_eq!(std::collections::BTreeSet::from(odd).len(), 6);
    }
}
