//! Copies the files of a running job for `fnode job get`. The job can change, remove and replace them meanwhile, or end.

use std::cell::RefCell;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use api::blob::{OutputFile, OutputKind};
use api::error::ErrorCode;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use indicatif::ProgressBar;

use super::job_files::JobFiles;
use crate::output::say;
use client::error::ClientError;
use client::fetch::place::{Aside, create, make_room};
use client::report::bar;
use client::{Client, query, segment};

/// Number of files that are fetched at the same time. Each one waits for a round trip to the node of the job.
const FETCHED_AT_ONCE: usize = 4;
/// Number of times that a file is read before the command gives up on it, and the pause before the first repetition.
/// The pause doubles, because a job that has begun to save a model needs some time.
const TRIES_MAX: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_millis(250);

/// The files that have arrived.
pub(crate) struct LiveCopy {
    pub(crate) aside: Aside,
    pub(crate) files: usize,
    pub(crate) total_bytes: u64,
}

/// How the transfer of one file has ended.
enum Transfer {
    Complete { bytes: u64 },
    Interrupted,
    Unwritable(io::Error),
}

/// Copies the listed files of `attempt` to a temporary directory. `None` if the attempt has ended too early.
pub(crate) async fn copy(
    client: &Client,
    listed: &JobFiles,
    attempt: &str,
    dest: &Path,
    is_quiet: bool,
) -> Result<Option<LiveCopy>, ClientError> {
    let all = || listed.files.iter().map(|entry| &entry.file);
    let others = all().filter(|file| file.kind != OutputKind::File).count();
    let copy = RefCell::new(LiveCopy { aside: Aside::new(dest)?, files: others, total_bytes: 0 });
    let bar = bar("fetching", is_quiet);
    bar.set_length(listed.total_bytes);
    let queue = RefCell::new(all().filter(|file| file.kind == OutputKind::File));
    let next = || queue.borrow_mut().next();
    let query = query(&[("attempt", attempt.to_owned())]);
    let work = || async {
        let mut client = client.another();
        while let Some(file) = next() {
            let route = format!("/jobs/{}/directory/{}{query}", segment(&listed.job), segment(&file.path));
            copy_file(&mut client, &route, file, &copy, &bar).await?;
        }
        Ok::<_, ClientError>(())
    };
    let copied = futures::future::try_join_all((0..FETCHED_AT_ONCE).map(|_| work())).await;
    bar.finish_and_clear();
    if copied.as_ref().is_err_and(|error| error.has_code(ErrorCode::Conflict)) {
        return Ok(None);
    }
    copied?;
    let mut copy = copy.into_inner();
    copy.aside.add_others(all());
    Ok(Some(copy))
}

/// Fails only if the other files cannot be fetched either.
async fn copy_file(
    client: &mut Client,
    route: &str,
    file: &OutputFile,
    copy: &RefCell<LiveCopy>,
    bar: &ProgressBar,
) -> Result<(), ClientError> {
    let root = copy.borrow().aside.files();
    // A file that has become smaller is probably being saved again. Only the last try accepts it.
    let mut transfer = download(client, route, file, file.size_bytes, &root, bar).await;
    for tries in 1..TRIES_MAX {
        if matches!(transfer, Ok(Transfer::Interrupted)) {
            tokio::time::sleep(PAUSE_MIN * (1 << (tries - 1))).await;
            let bytes_min = if tries + 1 < TRIES_MAX { file.size_bytes } else { 0 };
            transfer = download(client, route, file, bytes_min, &root, bar).await;
        }
    }
    if matches!(transfer, Ok(Transfer::Complete { bytes }) if bytes < file.size_bytes) {
        bar.suspend(|| {
            say(&format!("fnode: {:?} has just become smaller; the job may still be writing it", file.path))
        });
    }
    let copy = &mut *copy.borrow_mut();
    match transfer {
        Ok(Transfer::Complete { bytes }) => (copy.files, copy.total_bytes) = (copy.files + 1, copy.total_bytes + bytes),
        Ok(Transfer::Interrupted) => {
            let why = format!("cannot copy {}: the job has overwritten it during each of {TRIES_MAX} tries", file.path);
            bar.suspend(|| copy.aside.failures.add(&why));
        }
        Ok(Transfer::Unwritable(error)) => bar.suspend(|| copy.aside.failures.add_unwritable(&file.path, &error)),
        Err(error) if error.has_code(ErrorCode::Forbidden) => {
            bar.suspend(|| copy.aside.failures.add(&error.to_string()))
        }
        Err(error) if error.has_code(ErrorCode::NotFound) => {
            bar.suspend(|| say(&format!("fnode: the job has just removed {:?}", file.path)));
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Leaves the complete file, or none.
async fn download(
    client: &mut Client,
    route: &str,
    file: &OutputFile,
    bytes_min: u64,
    root: &Path,
    bar: &ProgressBar,
) -> Result<Transfer, ClientError> {
    let mut body = match client.open(route).await {
        Err(error) if error.has_code(ErrorCode::Busy) => return Ok(Transfer::Interrupted),
        response => response?.into_body(),
    };
    if body.size_hint().lower() < bytes_min {
        return Ok(Transfer::Interrupted);
    }
    let (mut to, path) = match make_room(root, &file.path).and_then(|path| Ok((create(&path, file.executable)?, path)))
    {
        Ok(created) => created,
        Err(error) => return Ok(Transfer::Unwritable(error)),
    };
    let grown = body.size_hint().lower().saturating_sub(file.size_bytes);
    bar.inc_length(grown);
    let mut bytes = 0;
    let failure = loop {
        let data = match body.frame().await {
            Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
            Some(Err(_)) => break Transfer::Interrupted,
            None => return Ok(Transfer::Complete { bytes }),
        };
        if let Err(error) = to.write_all(&data) {
            break Transfer::Unwritable(error);
        }
        bytes += data.len() as u64;
        bar.inc(data.len() as u64);
    };
    bar.dec(bytes);
    bar.dec_length(grown);
    Ok(std::fs::remove_file(path).map_or_else(Transfer::Unwritable, |()| failure))
}
