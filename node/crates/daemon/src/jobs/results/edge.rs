//! Keeps what the outputs of a job would otherwise lack: the files beside its directory, and unusual permissions.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use api::submit::{Choices, USUAL_UMASK};
use blobs::{BlobError, Outputs, PackError};
use exec::place::{REAL_VARIABLE, ROOT};
use job_files::JobDirectory;
use local::home::{ARTIFACTS_DIR, CHECKPOINTS_DIR};
use proto::directory::private::{PRIVATE_FILE, PrivateFiles};
use proto::directory::{BESIDE_DIR, MODES_FILE, is_of_node};
use proto::model::blob::{FileKind, os_path};
use proto::{Manifest, ManifestFile};
use rustix::fs::OFlags;

use crate::jobs::LocalAttempt;
use crate::jobs::attempt::layout::{
    BESIDE_FILE, MOUNTS_DIR, attempt_dir, note_in_log, noted_files, temporary_dir, work_dir,
};

const NAMED_MAX: usize = 5;
/// The file in the directory of an attempt with the result of [`modes`].
const NOTED_MODES: &str = ".fnode-modes";

/// Moves what an ended job has written to `..` into its directory, and says so. Blocks.
pub(crate) fn keep_files_beside(run: &LocalAttempt) {
    let (parent, work) = (attempt_dir(&run.context.home, run.attempt), work_dir(&run.context.home, run));
    let Some(opened) = JobDirectory::open(&parent).ok().filter(|_| run.spec.external_process.is_none()) else { return };
    for file in noted_files(&parent.join(BESIDE_FILE)).unwrap_or_default().files {
        let path = os_path(&file.path);
        let is_given = opened.metadata(&path).is_ok_and(|meta| match file.kind {
            // An input has whole seconds, but so has a file from an archive.
            FileKind::File { size, content, .. } => {
                let is_same =
                    |file| blake3::Hasher::new().update_reader(file).is_ok_and(|it| it.finalize() == content.0);
                meta.len() == size && meta.mtime_nsec() == 0 && opened.read(&path).is_ok_and(is_same)
            }
            FileKind::Link(ref target) => opened.link_target(&path).is_ok_and(|now| now == os_path(target)),
            FileKind::EmptyDirectory => meta.is_dir(),
        });
        let _ = path
            .ancestors()
            .filter(|path| is_given && path.parent().is_some())
            .try_for_each(|path| opened.remove(path));
    }
    let mut names = opened.names(Path::new("")).unwrap_or_default();
    let entries = |dir: &str| opened.names(Path::new(dir)).unwrap_or_default();
    let has_named_no_artifact =
        || run.tracks.while_running(run.attempt, |it| it.summary().artifacts.is_empty()) == Some(true);
    // A script may have chosen one of the node's names for a directory of its own.
    names.retain(|name| match &*name.to_string_lossy() {
        ARTIFACTS_DIR => {
            Choices::of(&run.spec.env).is_run && !entries(ARTIFACTS_DIR).is_empty() && has_named_no_artifact()
        }
        "bin" => entries("bin").iter().any(|it| it != "uv" && !it.to_string_lossy().starts_with("python")),
        "tmp" => !temporary_dir(&run.context.home, run.attempt).ends_with("tmp"),
        "work" | CHECKPOINTS_DIR | "checkpoint" | exec::share::MARKS => false,
        // The other entries of the node are files and links.
        name => !is_of_node(name) || (!name.starts_with(".fnode") && !entries(name).is_empty()),
    });
    if names.is_empty() {
        return;
    }
    let numbered =
        std::iter::once(BESIDE_DIR.to_owned()).chain((2_u32..).map(|number| format!("{BESIDE_DIR}-{number}")));
    let place = { numbered }.find(|name| work.join(name).symlink_metadata().is_err()).unwrap_or_default();
    let is_kept = run.spec.keep_outputs
        && !work.is_symlink()
        && fs::create_dir(work.join(&place)).is_ok()
        && names.iter().all(|name| fs::rename(parent.join(name), work.join(&place).join(name)).is_ok());
    let shown: Vec<_> = names.iter().take(NAMED_MAX).map(|name| format!("../{}", name.display())).collect();
    let fate = if is_kept { format!("its outputs have that in {place}/") } else { "that is not kept".to_owned() };
    let remedy = "to keep such paths, submit the directory above, as in: fnode run .. -- COMMAND";
    note_in_log(
        run,
        &format!("warning: the job has written {} beside its directory, and {fate}; {remedy}", shown.join(", ")),
    );
}

/// Docker's daemon does not see the mounts of a job. It creates the fixed path on the machine if it is asked to mount it.
pub(crate) fn warn_of_files_on_machine(run: &LocalAttempt, started_unix_ms: u64) {
    let (work, started) = (Path::new(ROOT).join("work"), i64::try_from(started_unix_ms / 1_000).unwrap_or(i64::MAX));
    // A node that runs inside a job has its own directory there.
    if started == 0 || !work.is_dir() || std::env::var_os(REAL_VARIABLE).is_some() {
        return;
    }
    let entries = fs::read_dir(&work).into_iter().flatten().flatten().map(|entry| entry.metadata());
    if entries.chain([work.metadata()]).flatten().any(|meta| meta.ctime() >= started) {
        let text = format!(
            "warning: something has written to {ROOT}/work of the machine, which is not this job's directory; \
             if the job starts containers, mount $FNODE_ATTEMPT_DIR/work in place of $PWD"
        );
        note_in_log(run, &text);
    }
}

/// The permissions that an ended job has given its files. Empty if nobody gets them. Storing changes the permissions of
/// large files, and may be repeated, so they are read once before that and noted. Blocks.
pub(crate) fn modes(run: &LocalAttempt) -> Result<BTreeMap<String, u32>, PackError> {
    if !Choices::of(&run.spec.env).is_run && run.spec.options.writes.is_none() {
        return Ok(BTreeMap::new());
    }
    let note = attempt_dir(&run.context.home, run.attempt).join(NOTED_MODES);
    if let Some(modes) = job_files::read(&note).ok().and_then(|text| serde_json::from_slice(&text).ok()) {
        return Ok(modes);
    }
    // Storing the outputs reports a directory that cannot be opened.
    let work = work_dir(&run.context.home, run);
    let Ok(dir) = JobDirectory::open(&work) else { return Ok(BTreeMap::new()) };
    let modes = blobs::modes_of_job(&dir, &run.context.blobs.touched_paths(&work))?;
    let file = job_files::open(&note, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL, 0o600);
    if let Err(error) = file.and_then(|mut file| file.write_all(proto::version::to_text(&modes).as_bytes())) {
        tracing::debug!(attempt = %run.attempt, %error, "cannot note the permissions of the outputs");
    }
    Ok(modes)
}

/// Adds [`MODES_FILE`] to `outputs` if a new file of the user would get other permissions than these have. Blocks.
pub(crate) fn with_modes(
    run: &LocalAttempt,
    outputs: Manifest,
    made: &Outputs,
    modes: &BTreeMap<String, u32>,
) -> Result<Manifest, BlobError> {
    let choices = Choices::of(&run.spec.env);
    let (touched, work) = (BTreeSet::from_iter(&made.touched), work_dir(&run.context.home, run));
    // A copy of a mounted file inherits the mode that it has in the store.
    let inherited = attempt_dir(&run.context.home, run.attempt).join(MOUNTS_DIR).exists().then_some(0o444);
    let is_unusual = |&(path, mode): &(&String, &u32)| {
        let usual = if mode & 0o100 == 0 { 0o666 } else { 0o777 } & !choices.umask.unwrap_or(USUAL_UMASK);
        let is_declared = run.spec.options.writes.iter().flatten().any(|it| proto::version::is_within(path, it));
        *mode != usual
            && Some(*mode) != inherited
            && (choices.is_run || is_declared)
            && (outputs.get(path).is_some() || touched.contains(path) || work.join(os_path(path)).is_dir())
    };
    let mut modes: BTreeMap<_, _> = modes.iter().filter(is_unusual).collect();
    if !modes.is_empty() {
        // A directory that was submitted with its mode is no result.
        let given = submitted_private_files(run).map(|(_, private)| private.modes).unwrap_or_default();
        modes.retain(|path, mode| outputs.get(path).is_some() || given.get(*path) != Some(mode));
    }
    if modes.is_empty() {
        return Ok(outputs);
    }
    with_text(run, &outputs, MODES_FILE, &proto::version::to_text(&modes))
}

/// Lists the submitted private files that the `outputs` have, for example in the checkpoint directory. Blocks.
pub(crate) fn with_private_files(run: &LocalAttempt, outputs: Manifest) -> Result<Manifest, BlobError> {
    if outputs.files.is_empty() {
        return Ok(outputs);
    }
    let Some((submitted, given)) = submitted_private_files(run) else { return Ok(outputs) };
    let kept = given.kept_in(&submitted, &outputs, |old, new| run.context.blobs.is_edit(old, new));
    let list = kept.list(&run.spec.user, run.spec.options.cache.is_some());
    if list.is_empty() {
        return Ok(outputs);
    }
    with_text(run, &outputs, PRIVATE_FILE, &proto::version::to_text(&list))
}

/// `None` if the job has no bundle, or has ended before it got its files. Blocks.
fn submitted_private_files(run: &LocalAttempt) -> Option<(Arc<Manifest>, PrivateFiles)> {
    let submitted = crate::bundle::submitted_files(&run.context.blobs, &run.spec)?;
    let private = run.context.blobs.private_files(&submitted);
    let private =
        private.inspect_err(|error| tracing::debug!(attempt = %run.attempt, %error, "no list of private files"));
    Some((submitted, private.ok()?))
}

fn with_text(run: &LocalAttempt, outputs: &Manifest, path: &str, text: &str) -> Result<Manifest, BlobError> {
    let kind = FileKind::File {
        content: run.context.blobs.put_bytes(text.as_bytes())?,
        size: text.len() as u64,
        executable: false,
    };
    let files = vec![ManifestFile { path: path.to_owned(), kind }];
    Ok(proto::checkpoint::files::merged(outputs, &Manifest { files, removed: Vec::new() }))
}

/// One of its `writes` that a job has not written. Blocks.
pub(crate) fn missing_declared_path(run: &LocalAttempt) -> Option<String> {
    let work = work_dir(&run.context.home, run);
    let mut paths = run.spec.options.writes.iter().flatten().filter(|_| run.attempt.node_rank() == 0);
    paths.find(|path| work.join(path).symlink_metadata().is_err()).cloned()
}
