//! Moves what a run has written into the home of another machine into the user's own home. The merge has put those files
//! into the folder `fnode-home` of the submitted directory.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use api::blob::{OutputFile, OutputKind};
use api::job::JobDetails;
use proto::directory::HOME_DIR;
use proto::model::blob::os_path;
use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::changes;
use super::place::file_error;
use crate::error::ClientError;
use crate::{Client, report};

/// The attribute with the content id with which a file has arrived. While that holds, its job has a copy of the file.
const MARK: &str = "user.fnode.home";

/// `dir` has got the outputs of `job`. Links stay there, and so do hidden entries, because no job may write `~/.ssh`.
pub async fn move_in(client: &mut Client, job: &JobDetails, dir: &Path) -> Result<(), ClientError> {
    let Some(home) = std::env::home_dir().filter(|_| dir.join(HOME_DIR).is_dir()) else { return Ok(()) };
    let submitted = UNIX_EPOCH + Duration::from_millis(job.line.submitted_unix_ms);
    let tag = &job.line.id[job.line.id.len().saturating_sub(8)..];
    for file in changes(client, &job.line.id, true).await?.files {
        let below = file.path.strip_prefix(HOME_DIR).and_then(|rest| rest.strip_prefix('/'));
        let Some(below) = below.filter(|below| !below.starts_with('.') && !below.split('/').any(|it| it == ".."))
        else {
            continue;
        };
        let (from, to) = (dir.join(os_path(&file.path)), home.join(os_path(below)));
        let moved = match file.kind {
            OutputKind::File if has_content(&from, &file.content) => move_file(&from, &to, &file, submitted, tag),
            OutputKind::EmptyDirectory => fs::create_dir_all(&to),
            OutputKind::File | OutputKind::Link => continue,
        };
        moved.map_err(|error| file_error(&to, error))?;
        // A folder that still has other files stays.
        for folder in from.ancestors().take_while(|folder| *folder != dir).filter(|folder| folder.is_dir()) {
            if fs::remove_dir(folder).is_err() {
                break;
            }
        }
    }
    Ok(())
}

/// The job has never seen the user's file at `to`, so no version is lost that only the user has.
fn move_file(from: &Path, to: &Path, file: &OutputFile, submitted: SystemTime, tag: &str) -> io::Result<()> {
    let mut place = to.to_owned();
    if let Ok(own) = to.symlink_metadata()
        && !has_content(to, &file.content)
        && !is_unchanged_result(to)
    {
        if own.modified()? < submitted && !own.is_dir() {
            let before = to.with_added_extension(format!("before-{tag}"));
            fs::rename(to, &before)?;
            report::note(&format!("the job has replaced {}; your file is now {}", to.display(), before.display()));
        } else {
            place = to.with_added_extension(format!("fnode-{tag}"));
            report::note(&format!("you have changed {}; the job's version is {}", to.display(), place.display()));
        }
    }
    let folder = place.parent().unwrap_or(&place);
    fs::create_dir_all(folder)?;
    if fs::rename(from, &place).is_err() {
        // The home is on another disk. The file appears whole or not at all.
        let copy = tempfile::NamedTempFile::new_in(folder)?;
        fs::copy(from, copy.path())?;
        copy.as_file().set_modified(from.metadata()?.modified()?)?;
        copy.as_file().sync_all()?;
        copy.persist(&place)?;
        fs::remove_file(from)?;
    }
    // Without the mark, the next run keeps this version too.
    let _ = setxattr(&place, MARK, file.content.as_bytes(), XattrFlags::empty());
    Ok(())
}

fn is_unchanged_result(path: &Path) -> bool {
    let mut content = [0_u8; 64];
    getxattr(path, MARK, &mut content[..]).is_ok_and(|len| has_content(path, &String::from_utf8_lossy(&content[..len])))
}

fn has_content(path: &Path, content: &str) -> bool {
    let mut hasher = blake3::Hasher::new();
    path.symlink_metadata().is_ok_and(|meta| meta.is_file())
        && File::open(path).is_ok_and(|file| hasher.update_reader(file).is_ok())
        && hasher.finalize().to_hex().as_str() == content
}
