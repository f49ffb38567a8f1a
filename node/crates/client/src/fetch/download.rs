//! Copies the contents of files from the daemon into a temporary directory, and checks their hashes. Small files
//! come together, because a request for each takes longer than writing it.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use api::blob::{BATCH_BLOBS_MAX, BATCH_BYTES_MAX, BlobReadRequest, OutputFile, split_blobs};
use api::error::ErrorCode;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::Method;
use indicatif::ProgressBar;

use crate::connection::restarts::Download;
use crate::error::ClientError;
use crate::fetch::place::{create, make_room};
use crate::{Client, segment};

/// Larger files get a request of their own.
const SMALL_BYTES_MAX: u64 = 256 << 10;
/// With larger responses, both sides would spend their time on getting new memory.
const BATCH_BYTES: u64 = BATCH_BYTES_MAX as u64 / 4;
const FILES_PER_THREAD: usize = 64;

/// Writes the small ones of `files`. Returns the others, which the caller must write one by one. These include the
/// files that are damaged or cannot be written, so that the caller reports the reason.
pub(super) async fn write_small<'a>(
    client: &mut Client,
    root: &Path,
    files: impl Iterator<Item = &'a OutputFile>,
    bar: &ProgressBar,
) -> Vec<&'a OutputFile> {
    let (small, mut left): (Vec<_>, Vec<_>) = files.partition(|file| file.size_bytes <= SMALL_BYTES_MAX);
    let mut rest = small.as_slice();
    while rest.len() > 1 {
        let mut bytes = 0;
        let fits = |file: &&&OutputFile| {
            bytes += file.size_bytes;
            bytes <= BATCH_BYTES
        };
        let (batch, after) = rest.split_at(rest.iter().take(BATCH_BLOBS_MAX).take_while(fits).count());
        // An error comes again with the first single file.
        let Some(body) = read_batch(client, batch).await else { break };
        let Some(contents) = split_blobs(&body).filter(|contents| contents.len() == batch.len()) else { break };
        let write = |&(file, content): &(&OutputFile, &[u8])| {
            blake3::hash(content).to_hex().as_str() == file.content && write_whole(root, file, content).is_ok()
        };
        let pairs = Vec::from_iter(batch.iter().copied().zip(contents));
        let Ok(()) = job_files::in_parallel(&pairs, FILES_PER_THREAD, write, |index, is_written| {
            if is_written {
                bar.inc(batch[index].size_bytes);
            } else {
                left.push(batch[index]);
            }
            Ok::<_, Infallible>(())
        });
        rest = after;
    }
    left.extend(rest);
    left
}

async fn read_batch(client: &mut Client, files: &[&OutputFile]) -> Option<Bytes> {
    let request = BlobReadRequest { contents: files.iter().map(|file| file.content.clone()).collect() };
    let body = serde_json::to_vec(&request).ok()?.into();
    let response = client.send_bytes(Method::POST, "/blob-reads", "application/json", body).await.ok()?;
    Some(response.into_body().collect().await.ok()?.to_bytes())
}

/// Leaves the complete file, or none.
fn write_whole(root: &Path, file: &OutputFile, content: &[u8]) -> io::Result<()> {
    let path = make_room(root, &file.path)?;
    create(&path, file.executable)?.write_all(content).or_else(|error| fs::remove_file(path).and(Err(error)))
}

/// Leaves the complete file, or none. The inner result is about the user's disk. It is false if the content does not
/// match the hash.
pub(super) async fn write(
    client: &mut Client,
    root: &Path,
    file: &OutputFile,
    bar: &ProgressBar,
) -> Result<io::Result<bool>, ClientError> {
    let (to, path) = match make_room(root, &file.path).and_then(|path| Ok((create(&path, file.executable)?, path))) {
        Ok(created) => created,
        Err(error) => return Ok(Err(error)),
    };
    let route = format!("/blobs/{}", segment(&file.content));
    let mut body = match Download::open(client, &route).await {
        // The daemon has just set a damaged copy aside.
        Err(error) if error.has_code(ErrorCode::NotFound) => return Ok(fs::remove_file(path).map(|()| false)),
        download => download?,
    };
    let mut hasher = blake3::Hasher::new();
    let mut written = blobs::SparseWriter::new(&to);
    while let Some(data) = body.next(client).await? {
        hasher.update(&data);
        if let Err(error) = written.append(&data) {
            return Ok(fs::remove_file(path).and(Err(error)));
        }
        bar.inc(data.len() as u64);
    }
    if let Err(error) = written.finish() {
        return Ok(fs::remove_file(path).and(Err(error)));
    }
    let is_intact = hasher.finalize().to_hex().as_str() == file.content;
    Ok(if is_intact { Ok(true) } else { fs::remove_file(path).map(|()| false) })
}

/// Copies large files straight from the store, several at a time. The account of the node needs no socket in between. Returns
/// the others, and those that have failed. For these, the request to the daemon finds the cause.
pub(super) async fn copy_from_store<'a>(
    client: &Client,
    root: &Path,
    files: Vec<&'a OutputFile>,
    bar: &ProgressBar,
) -> Vec<&'a OutputFile> {
    // Small blobs may have no file of their own.
    let (files, mut left): (Vec<_>, Vec<_>) = files.into_iter().partition(|file| file.size_bytes > SMALL_BYTES_MAX);
    if files.is_empty() {
        return left;
    }
    let (store, root, bar) = (local::home::Home::new(client.home()).blobs(), root.to_owned(), bar.clone());
    let wanted = Vec::from_iter(files.iter().copied().cloned());
    let (done, copied) = tokio::sync::oneshot::channel();
    // After Ctrl-C the command ends at once. It would wait for a blocking task of the runtime, but not for a thread.
    std::thread::spawn(move || {
        let (mut copied, before) = (BTreeSet::new(), bar.position());
        let copy = |file: &OutputFile| export(&store, &root, file, &bar);
        let Ok(()) = job_files::in_parallel(&wanted, 1, copy, |index, is_copied| {
            copied.extend(is_copied.then_some(index));
            Ok::<_, Infallible>(())
        });
        bar.set_position(before + copied.iter().map(|&index| wanted[index].size_bytes).sum::<u64>());
        done.send(copied).is_ok()
    });
    let copied = copied.await.unwrap_or_default();
    left.extend(files.into_iter().enumerate().filter(|(index, _)| !copied.contains(index)).map(|(_, file)| file));
    left
}

/// Leaves the complete file, or none.
fn export(store: &Path, root: &Path, file: &OutputFile, bar: &ProgressBar) -> bool {
    let (Ok(content), Ok(path)) = (file.content.parse(), make_room(root, &file.path)) else { return false };
    let Ok(to) = create(&path, file.executable) else { return false };
    let is_copied = matches!(blobs::export_blob(store, content, &to, |bytes| bar.inc(bytes)), Ok(true));
    if !is_copied {
        // If it stays, the next attempt to create it reports that.
        let _ = fs::remove_file(path);
    }
    is_copied
}
