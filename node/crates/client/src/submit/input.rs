//! Gives a job the standard input of `fnode run`. The input becomes a private file of the bundle, so a retry, a rerun and
//! the cache have it too, and the job does not need the command that has submitted it.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _};
use std::time::Duration;

use api::blob::{BlobResponse, BundleResponse};
use api::submit::{Choices, SubmitRequest};
use hyper::Method;
use proto::checkpoint::files::merged;
use proto::directory::STANDARD_INPUT_FILE;
use proto::directory::private::{PRIVATE_FILE, PrivateFiles};
use proto::model::blob::FileKind;
use proto::model::codec;
use proto::{ByteSize, ContentId, Manifest, ManifestFile};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{bundle, stored};
use crate::directory::user_cache::cache_file;
use crate::error::ClientError;
use crate::{Client, report};

/// A longer pipe is refused, because it may never end, as that of `yes`.
const PIPE_MAX: u64 = 1 << 30;
/// After this time without data, the user learns why the job does not start.
const QUIET_MAX: Duration = Duration::from_secs(5);
const CHUNK_BYTES: usize = 64 << 10;
const BYTES: &str = "application/octet-stream";
const OTHER_WAYS: &str = "to pass it while the job runs, use -i; to pass none, add </dev/null";

pub enum StandardInput {
    /// A terminal, a device, or an input without bytes.
    Absent,
    /// A pipe that nobody was writing to, such as that of `ssh` or of a CI system.
    Idle(File),
    Copied(File),
}

impl StandardInput {
    /// Reads the input of this process to its end. Blocks.
    pub fn read() -> Result<Self, ClientError> {
        let Ok(source) = io::stdin().as_fd().try_clone_to_owned().map(File::from) else { return Ok(Self::Absent) };
        let meta = source.metadata().map_err(unreadable)?;
        if meta.is_file() {
            return copy_file(&source).map_err(unreadable);
        }
        if !meta.file_type().is_fifo() && !meta.file_type().is_socket() {
            return Ok(Self::Absent);
        }
        match (is_ready(&source, Duration::ZERO).map_err(unreadable)?, has_data(&source)) {
            (true, false) => Ok(Self::Absent),
            (false, false) if !is_output_of_a_program() && !has_data(&source) => Ok(Self::Idle(source)),
            _ => copy_pipe(source),
        }
    }

    /// Whether bytes have arrived after the job had started without any.
    #[must_use]
    pub fn is_missed(&self) -> bool {
        matches!(self, Self::Idle(pipe) if has_data(pipe))
    }

    /// Adds the input to the `files` that `job` has got.
    pub async fn attach(
        &self,
        client: &mut Client,
        job: &mut SubmitRequest,
        files: Option<&Manifest>,
        is_quiet: bool,
    ) -> Result<(), ClientError> {
        let Self::Copied(copy) = self else { return Ok(()) };
        let (path, mut hasher) = (job_files::path_of(copy), blake3::Hasher::new());
        hasher.update_reader(File::open(&path).map_err(unreadable)?).map_err(unreadable)?;
        let (content, size) = (ContentId(*hasher.finalize().as_bytes()), hasher.count());
        let files = files.cloned().unwrap_or_default();
        let list = private_list(client, &files).await?;
        let listed = ContentId::of(list.as_bytes());
        let added = vec![entry(STANDARD_INPUT_FILE, content, size), entry(PRIVATE_FILE, listed, list.len() as u64)];
        let files = merged(&files, &Manifest { files: added, removed: Vec::new() });
        let response = client.send_bytes(Method::POST, "/bundles", BYTES, codec::encode(&files).into()).await?;
        let answer: BundleResponse = client.read_json(response).await?;
        let response = client.send_bytes(Method::PUT, &format!("/blobs/{listed}"), BYTES, list.into()).await?;
        let _: BlobResponse = client.read_json(response).await?;
        if answer.missing.contains(&content.to_string()) {
            let bar = report::bar("sending", is_quiet);
            bar.set_length(size);
            bundle::put(client, &content.to_string(), &path, size, &bar).await?;
            bar.finish_and_clear();
        }
        job.bundle = answer.manifest;
        Choices::edit(&mut job.env, |it| it.standard_input = Some(content.to_string()));
        Ok(())
    }
}

/// The list of the private `files`, with the input. A password may come through a pipe.
async fn private_list(client: &mut Client, files: &Manifest) -> Result<String, ClientError> {
    let mut list = PrivateFiles::default();
    if files.get(PRIVATE_FILE).is_some() {
        let stored = stored::text(client, files, PRIVATE_FILE).await.and_then(|text| codec::from_text(&text));
        list = stored.ok_or_else(|| client.broken("has lost the list of private files".to_owned()))?;
    }
    list.paths.insert(STANDARD_INPUT_FILE.to_owned());
    Ok(codec::to_text(&list))
}

fn entry(path: &str, content: ContentId, size: u64) -> ManifestFile {
    ManifestFile { path: path.to_owned(), kind: FileKind::File { content, size, executable: false } }
}

/// The position in the file stays, so `while read …; do fnode run …; done <list` still gets its other lines.
fn copy_file(mut source: &File) -> io::Result<StandardInput> {
    let (mut copy, mut position, mut buffer) = (new_copy()?, source.stream_position()?, vec![0; CHUNK_BYTES]);
    loop {
        let len = source.read_at(&mut buffer, position)?;
        if len == 0 {
            return finished(copy);
        }
        copy.write_all(&buffer[..len])?;
        position += len as u64;
    }
}

fn copy_pipe(mut source: File) -> Result<StandardInput, ClientError> {
    let (mut copy, mut size, mut buffer) = (new_copy().map_err(unreadable)?, 0, vec![0; CHUNK_BYTES]);
    // The bytes stay in the pipe, so `ls | while read …; do fnode run …; done` also gets its other lines.
    if let Some(bytes) = exec::session::input::peek_ended_pipe(&source) {
        return copy.write_all(&bytes).and_then(|()| finished(copy)).map_err(unreadable);
    }
    let mut is_explained = false;
    loop {
        while !is_ready(&source, QUIET_MAX).map_err(unreadable)? {
            if !is_output_of_a_program() {
                return Err(ClientError::usage("standard input has begun, but does not end", OTHER_WAYS));
            }
            if !std::mem::replace(&mut is_explained, true) {
                report::note(&format!("the job starts when its standard input has ended; {OTHER_WAYS}"));
            }
        }
        let len = source.read(&mut buffer).map_err(unreadable)?;
        if len == 0 {
            return finished(copy).map_err(unreadable);
        }
        size += len as u64;
        if size > PIPE_MAX {
            let what = format!("the pipe into fnode run has more than {}", ByteSize(PIPE_MAX));
            return Err(ClientError::usage(what, format!("redirect a file in its place; {OTHER_WAYS}")));
        }
        copy.write_all(&buffer[..len]).map_err(unreadable)?;
    }
}

/// `/tmp` is often in memory, so the user's cache comes first.
fn new_copy() -> io::Result<File> {
    tempfile::tempfile_in(cache_file("/".as_ref()).with_file_name("")).or_else(|_| tempfile::tempfile())
}

fn finished(copy: File) -> io::Result<StandardInput> {
    Ok(if copy.metadata()?.len() == 0 { StandardInput::Absent } else { StandardInput::Copied(copy) })
}

/// Whether the pipe has data or has ended within `limit`.
fn is_ready(pipe: &File, limit: Duration) -> io::Result<bool> {
    let limit = Timespec { tv_sec: limit.as_secs().cast_signed(), tv_nsec: 0 };
    Ok(rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(pipe, PollFlags::IN)], Some(&limit)))? > 0)
}

fn has_data(pipe: &File) -> bool {
    rustix::io::ioctl_fionread(pipe).is_ok_and(|bytes| bytes > 0)
}

/// Whether the input is the standard output of another process, as in `slow | fnode run`. The program that has started
/// this one keeps an idle pipe under another number.
fn is_output_of_a_program() -> bool {
    let Ok(own) = std::fs::read_link("/proc/self/fd/0") else { return false };
    // Both ends of a socket have different names. With the same name, the output is that of a process like this one.
    let is_pipe = !own.as_os_str().as_encoded_bytes().starts_with(b"socket:");
    let mut processes = job_files::processes::ids().unwrap_or_default().into_iter();
    is_pipe && processes.any(|pid| std::fs::read_link(format!("/proc/{pid}/fd/1")).is_ok_and(|output| output == own))
}

fn unreadable(source: io::Error) -> ClientError {
    ClientError::File { verb: "copy", path: "standard input".into(), source, remedy: OTHER_WAYS }
}
