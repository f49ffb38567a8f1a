//! Makes results of what a run writes into a home that is not its user's. The runner observes that with an overlay
//! (`exec::runner::HomeOverlay`), and the client moves the files into the user's own home.

use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use api::submit::Choices;
use blobs::{BlobError, PackError};
use exec::protocol::StartOrder;
use exec::runner::HomeOverlay;
use local::home::identity_of_folder;
use proto::directory::HOME_DIR;
use proto::model::job::WARM_VARIABLE;

use super::homes;
use super::layout::{attempt_dir, note_in_log, work_dir};
use crate::jobs::accounts::with_rights_of;
use crate::jobs::{Jobs, LocalAttempt};

/// Orders the overlay, if the job needs one. Its directory must be at the fixed path. Blocks.
pub(crate) fn observe(jobs: &Jobs, run: &LocalAttempt, order: &mut StartOrder) {
    let spec = &run.spec;
    let Some((inode, birth)) = Choices::of(&spec.env).home else { return };
    // The tracer of a cached job sees these writes itself. Warm jobs and containers start in other namespaces.
    let is_possible = spec.options.cache.is_none() && !order.env.contains_key(WARM_VARIABLE) && spec.image.is_none();
    if !is_possible || !spec.keep_outputs || spec.bundle.is_none() || spec.round().len() > 1 {
        return;
    }
    let Some(home) = homes::of_job(jobs, run).and_then(|home| home.canonicalize().ok()) else { return };
    // Clients of NFS see the inode of the server, but often no time of birth.
    let is_users =
        identity_of_folder(&home).is_none_or(|own| own.0 == inode && own.1.zip(birth).is_none_or(|it| it.0 == it.1));
    if is_users {
        return;
    }
    match prepare(run, &home, order) {
        Ok(overlay) => drop(order.env.insert(HomeOverlay::VARIABLE.to_owned(), proto::version::to_text(&overlay))),
        Err(error) => tracing::warn!(attempt = %run.attempt, %error, "cannot observe what a job writes into its home"),
    }
}

fn prepare(run: &LocalAttempt, home: &Path, order: &StartOrder) -> io::Result<HomeOverlay> {
    let (dir, meta) = (attempt_dir(&run.context.home, run.attempt), home.metadata()?);
    let written = dir.join(HomeOverlay::WRITTEN);
    fs::create_dir_all(&written)?;
    fs::create_dir_all(dir.join(HomeOverlay::SCRATCH))?;
    // The job sees the owner and the permissions of this folder as those of its home.
    std::os::unix::fs::chown(&written, Some(meta.uid()), run.user().map(|user| user.account.gid))?;
    fs::set_permissions(&written, meta.permissions())?;
    let of_machine = places_of_machine(run, order)?;
    let mut shared = BTreeSet::new();
    for entry in fs::read_dir(home)? {
        let entry = entry?;
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        if entry.file_type()?.is_dir() && (is_hidden || of_machine.iter().any(|place| place.starts_with(entry.path())))
        {
            shared.insert(text(Path::new(&entry.file_name()))?);
        }
    }
    Ok(HomeOverlay { home: text(home)?, shared: shared.into_iter().collect() })
}

/// What belongs to the machine, also within a home: the node's files, programs, other disks, and the paths of `--data`.
fn places_of_machine(run: &LocalAttempt, order: &StartOrder) -> io::Result<Vec<PathBuf>> {
    let mounts = fs::read("/proc/self/mountinfo")?;
    let mounts = String::from_utf8_lossy(&mounts);
    let mut places = vec![run.context.home.dir().canonicalize()?, run.context.home.jobs().canonicalize()?];
    places.extend(mounts.lines().filter_map(|line| Some(line.split(' ').nth(4)?.replace("\\040", " ").into())));
    let named = order.env.get("PATH").into_iter().flat_map(|path| path.split(':'));
    let named = named.chain(run.spec.requirement.data.iter().map(String::as_str));
    places.extend(named.filter_map(|path| Path::new(path).canonicalize().ok()));
    Ok(places)
}

fn text(path: &Path) -> io::Result<String> {
    path.to_str().map(str::to_owned).ok_or_else(|| io::Error::other(format!("{} is not UTF-8", path.display())))
}

/// Moves what an ended job has written into its home among its outputs. The real home gets a copy, as without an overlay,
/// and only that gets the hidden entries, which are caches and settings. Blocks.
///
/// # Errors
/// A result cannot be moved, as on a full disk. A later call continues.
pub(crate) fn keep(jobs: &Jobs, run: &LocalAttempt) -> Result<(), PackError> {
    let written = attempt_dir(&run.context.home, run.attempt).join(HomeOverlay::WRITTEN);
    if !fs::read_dir(&written).is_ok_and(|mut entries| entries.next().is_some()) {
        return Ok(());
    }
    let (home, outputs) = (homes::of_job(jobs, run), work_dir(&run.context.home, run).join(HOME_DIR));
    let kept = with_rights_of(run.user().as_ref(), || distribute(&written, home.as_deref(), &outputs));
    let of_machine = kept.flatten().map_err(|source| BlobError::Io { verb: "keep", path: written, source })?;
    if let Some(error) = of_machine {
        note_in_log(run, &format!("the home on this machine has not got all that the job has written there: {error}"));
    }
    Ok(())
}

/// Returns the first error of a copy for the real home, which loses no result.
fn distribute(written: &Path, home: Option<&Path>, outputs: &Path) -> io::Result<Option<io::Error>> {
    let mut of_machine = None;
    for entry in fs::read_dir(written)?.collect::<io::Result<Vec<_>>>()? {
        let (from, name) = (entry.path(), entry.file_name());
        let is_result = !name.as_encoded_bytes().starts_with(b".");
        if let Some(home) = home {
            of_machine = of_machine.or(transfer(&from, &home.join(&name), !is_result).err());
        }
        if is_result {
            make_folder(outputs)?;
            transfer(&from, &outputs.join(&name), true)?;
        }
    }
    Ok(of_machine)
}

/// Copies a file, a link or a folder over what is at `to`, and follows no link. With `may_move`, `from` may be gone afterwards.
fn transfer(from: &Path, to: &Path, may_move: bool) -> io::Result<()> {
    let meta = from.symlink_metadata()?;
    // The overlay notes a removal with a device.
    if !(meta.is_dir() || meta.is_file() || meta.is_symlink()) || (may_move && fs::rename(from, to).is_ok()) {
        return Ok(());
    }
    if meta.is_dir() {
        let is_new = to.symlink_metadata().is_err();
        make_folder(to)?;
        for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
            transfer(&entry.path(), &to.join(entry.file_name()), may_move)?;
        }
        return if is_new { fs::set_permissions(to, meta.permissions()) } else { Ok(()) };
    }
    if to.symlink_metadata().is_ok() {
        fs::remove_file(to)?;
    }
    if meta.is_symlink() {
        return symlink(from.read_link()?, to);
    }
    fs::copy(from, to)?;
    fs::File::open(to)?.set_modified(meta.modified()?)
}

fn make_folder(path: &Path) -> io::Result<()> {
    if path.symlink_metadata().is_ok_and(|meta| meta.is_dir()) { Ok(()) } else { fs::create_dir(path) }
}
