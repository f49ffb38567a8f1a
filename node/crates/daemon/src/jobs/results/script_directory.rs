//! Lets a script that was started by hand store only the files that have changed since its user's last one.
//!
//! The process that copies the directory has the rights of the user, and must not get files by naming their hashes. So the
//! node tells it which files are known, signs that list, and takes unchanged files only from there.

use std::io::{self, Read as _, Write as _};
use std::path::PathBuf;

use blobs::{ArchivedFiles, BlobError};
use proto::{ContentId, Manifest};
use rustix::fs::OFlags;

use crate::jobs::attempt::layout::{attempt_dir, note_in_log};
use crate::jobs::{Jobs, LocalAttempt};

/// Files in the directory of the attempt. The node writes the first two.
pub(crate) const KNOWN_FILE: &str = ".fnode-known";
const SIGNATURE_FILE: &str = ".fnode-known-signature";
pub(crate) const FOUND_FILE: &str = ".fnode-found";
/// Maximum size of that file in bytes. It is enough for more files than outputs can have.
const FOUND_MAX: u64 = 1 << 30;

/// `None` for other jobs. It is no path, so no other cache has this name.
fn archive_name(run: &LocalAttempt) -> Option<PathBuf> {
    Some(format!("script of {:?} in {}", run.spec.user, run.spec.external_process.as_ref()?.directory).into())
}

/// Call it before the start. Blocks.
pub(crate) fn offer_known(jobs: &Jobs, run: &LocalAttempt) -> io::Result<()> {
    let Some(name) = archive_name(run) else { return Ok(()) };
    let (dir, known) = (attempt_dir(&run.context.home, run.attempt), run.context.blobs.archived_files(&name).encode());
    let signature = jobs.programs.tokens.sign_note(run.attempt.job.group, ContentId::of(&known).0.to_vec());
    for (file, bytes) in [(SIGNATURE_FILE, signature), (KNOWN_FILE, known)] {
        job_files::append_to(&dir.join(file), 0o644)?.write_all(&bytes)?;
    }
    Ok(())
}

/// What [`offer_known`] has written. No clean-up may remove these files while the script runs. Blocks.
pub(crate) fn known(jobs: &Jobs, run: &LocalAttempt) -> ArchivedFiles {
    let dir = attempt_dir(&run.context.home, run.attempt);
    let [signature, known] =
        [SIGNATURE_FILE, KNOWN_FILE].map(|file| job_files::read(&dir.join(file)).unwrap_or_default());
    let signed = jobs.programs.tokens.verify_note(run.attempt.job.group, &signature);
    if signed == Some(&ContentId::of(&known).0[..]) { ArchivedFiles::decode(&known) } else { ArchivedFiles::default() }
}

/// Adds the unchanged files to the `copied` ones. Blocks.
pub(crate) fn complete(jobs: &Jobs, run: &LocalAttempt, copied: Manifest) -> Result<Manifest, BlobError> {
    let Some(name) = archive_name(run) else { return Ok(copied) };
    let (path, mut bytes) = (attempt_dir(&run.context.home, run.attempt).join(FOUND_FILE), Vec::new());
    match job_files::open(&path, OFlags::RDONLY, 0).and_then(|file| file.take(FOUND_MAX).read_to_end(&mut bytes)) {
        // The directory was not copied, and the log says why.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => note_in_log(run, &format!("the unchanged files of the directory are not stored: {error}")),
        Ok(_) => {}
    }
    let found = ArchivedFiles::decode(&bytes);
    let (unchanged, lost) = run.context.blobs.complete_archive(&name, &known(jobs, run), found, &copied)?;
    if let Some(first) = lost.first() {
        note_in_log(
            run,
            &format!("the node has lost {} unchanged files of the directory, such as {first}", lost.len()),
        );
    }
    Ok(proto::checkpoint::files::merged(&unchanged, &copied))
}
