//! Makes the directory of an attempt, and gives it to the user of the job.

use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use exec::protocol::LOG_MODE;
use proto::GroupSpec;
use proto::model::job::StartFailure;

use crate::error::system;
use crate::files_disk::has_read_only_mount;
use crate::jobs::accounts::{self, User};
use crate::jobs::attempt::layout::{NOTE_FILE, PARAMS_FILE, attempt_dir, checkpoint_dir, signed_note, work_dir};
use crate::jobs::attempt::{layout, trials};
use crate::jobs::{Jobs, LocalAttempt};

pub(super) fn make_dirs(jobs: &Jobs, run: &LocalAttempt) -> Result<(), StartFailure> {
    let home = &run.context.home;
    let dir = attempt_dir(home, run.attempt);
    let make = || {
        std::fs::create_dir_all(&dir).or_else(|_| {
            // The owner may have made `jobs` a link to another disk.
            job_files::repair_directory(&home.jobs().canonicalize()?)?;
            std::fs::create_dir_all(&dir)
        })?;
        std::fs::create_dir_all(dir.join(proto::directory::TEMPORARY_DIR))?;
        // A bundle is unpacked elsewhere and then renamed to this path, which must not exist then.
        if run.spec.bundle.is_none() {
            std::fs::create_dir_all(work_dir(home, run))?;
        }
        job_files::repair_directory(&home.checkpoints())?;
        if run.spec.options.checkpoint.is_none() {
            std::fs::create_dir_all(checkpoint_dir(home, run))?;
        }
        trials::record_params(home, run)?;
        std::fs::write(dir.join(NOTE_FILE), signed_note(jobs, run))
    };
    // Like a full disk, this sends the job to another node.
    make().map_err(|error| if has_read_only_mount(home) { StartFailure::DiskFull } else { system(&error) })
}

/// Writes the parameters file.
pub(super) fn write_params(spec: &GroupSpec, work: &Path) -> Result<(), StartFailure> {
    if spec.params_json.is_empty() {
        return Ok(());
    }
    write_anew(&work.join(PARAMS_FILE), &trials::params_text(spec))
}

/// The bundle may have a link with the name of the file, which must not be followed.
fn write_anew(path: &Path, text: &str) -> Result<(), StartFailure> {
    let write = || {
        let mut file = std::fs::File::create_new(path)?;
        file.write_all(text.as_bytes())?;
        // The time of access shows later whether a trial has read its parameters.
        let times = std::fs::FileTimes::new().set_accessed(std::time::UNIX_EPOCH);
        file.set_times(times.set_modified(blobs::time_of_content(text.as_bytes())))
    };
    write().or_else(|_| std::fs::remove_file(path).and_then(|()| write())).map_err(|error| system(&error))
}

/// Makes the job's user the owner of everything that the job may write. The node reads and writes the other files in
/// the attempt's directory, so they stay its own: a user could replace them by links to files of the node.
pub(super) fn give_to_user(run: &LocalAttempt) -> Result<(), StartFailure> {
    let dir = attempt_dir(&run.context.home, run.attempt);
    let Some(User { account, .. }) = run.user() else {
        return close_to_other_users(run, &dir).map_err(|error| system(&error));
    };
    let give = || {
        std::fs::create_dir_all(layout::artifacts_dir(&run.context.home, run.attempt))?;
        let work = work_dir(&run.context.home, run);
        if !run.context.blobs.give_recycled(&work)? {
            accounts::give(&work, &account)?;
        }
        for name in [dir.join(proto::directory::TEMPORARY_DIR), layout::artifacts_dir(&run.context.home, run.attempt)] {
            accounts::give(&name, &account)?;
        }
        accounts::give(&checkpoint_dir(&run.context.home, run), &account)?;
        for top in layout::inputs_beside(&run.spec)
            .iter()
            .map(|top| dir.join(top))
            .filter(|top| !top.is_symlink() && top.is_dir())
        {
            accounts::give(&top, &account)?;
        }
        // Other users may list the directory of the attempt, but must not read its arguments and variables.
        std::fs::set_permissions(dir.join(NOTE_FILE), std::fs::Permissions::from_mode(LOG_MODE))?;
        let track = layout::track_path(&run.context.home, run.attempt);
        std::fs::OpenOptions::new().create(true).append(true).mode(LOG_MODE).open(&track)?;
        std::os::unix::fs::chown(track, Some(account.uid), Some(account.gid))
    };
    give().map_err(|error| system(&error))
}

/// Closes the directories of a job that runs as root, if other jobs of this node run as other users.
fn close_to_other_users(run: &LocalAttempt, dir: &Path) -> std::io::Result<()> {
    if !run.accounts.are_used() {
        return Ok(());
    }
    let close = |dir: &Path| std::fs::set_permissions(dir, std::fs::Permissions::from_mode(job_files::OWN));
    close(dir)?;
    close(&checkpoint_dir(&run.context.home, run))
}
