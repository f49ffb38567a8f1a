//! Sends many small files to the daemon with few requests. A request for each file takes longer than storing it.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use api::blob::{BATCH_BYTES_MAX, BlobBatchResponse};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use hyper::Method;
use indicatif::ProgressBar;

use crate::Client;
use crate::error::ClientError;

/// Larger files get a request of their own.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// With more files in a request, both sides would spend their time on getting new memory.
const FILES_MAX: usize = 200;
/// Size of the length before each file.
const LENGTH_BYTES: u64 = 4;

/// The content id of a file, its path and its size.
type Upload<'a> = (&'a str, &'a Path, u64);

/// Sends the small ones of `files` in requests of at most `bytes_max` bytes. Returns the files that the caller must send
/// one by one. These include files that have changed or cannot be read, so that the caller reports the reason.
pub(crate) async fn send<'a>(
    client: &mut Client,
    files: impl Iterator<Item = Upload<'a>>,
    bytes_max: u64,
    bar: &ProgressBar,
) -> Result<Vec<Upload<'a>>, ClientError> {
    let (batches, mut left) = split(files, bytes_max.min(BATCH_BYTES_MAX as u64));
    let start_reading = |batch: Vec<Upload<'a>>| {
        let files: Vec<_> = batch.iter().map(|&(_, path, size)| (path.to_owned(), size)).collect();
        let body = tokio::task::spawn_blocking(move || read(&files));
        async move { (batch, body.await.unwrap_or_default()) }
    };
    // The next batch is read while the daemon stores this one.
    let mut bodies = stream::iter(batches).map(start_reading).buffered(2);
    while let Some((batch, body)) = bodies.next().await {
        let response = client.send_bytes(Method::POST, "/blobs", "application/octet-stream", body).await?;
        let BlobBatchResponse { contents } = client.read_json(response).await?;
        for (index, (id, path, size)) in batch.into_iter().enumerate() {
            if contents.get(index).is_some_and(|stored| stored == id) {
                bar.inc(size);
            } else {
                left.push((id, path, size));
            }
        }
    }
    Ok(left)
}

/// Returns the batches, and the files that are too large for them.
fn split<'a>(files: impl Iterator<Item = Upload<'a>>, bytes_max: u64) -> (Vec<Vec<Upload<'a>>>, Vec<Upload<'a>>) {
    let (mut batches, mut large, mut room) = (Vec::<Vec<Upload<'a>>>::new(), Vec::new(), 0);
    for file in files {
        let need = file.2 + LENGTH_BYTES;
        if file.2 > FILE_BYTES_MAX || need > bytes_max {
            large.push(file);
        } else if let Some(batch) = batches.last_mut().filter(|batch| need <= room && batch.len() < FILES_MAX) {
            batch.push(file);
            room -= need;
        } else {
            batches.push(vec![file]);
            room = bytes_max - need;
        }
    }
    (batches, large)
}

/// The body of a request. A file that cannot be read completely is left empty, so it gets another content id.
/// One that has grown is sent with the length that was hashed.
fn read(files: &[(PathBuf, u64)]) -> Bytes {
    let mut body = vec![0; files.iter().map(|(_, size)| size + LENGTH_BYTES).sum::<u64>() as usize];
    let mut len = 0;
    for (path, size) in files {
        let (length, content) = body[len..].split_at_mut(LENGTH_BYTES as usize);
        let read = File::open(path).and_then(|mut file| file.read(&mut content[..*size as usize]));
        let count = read.ok().filter(|&count| count as u64 == *size).unwrap_or(0);
        length.copy_from_slice(&(count as u32).to_le_bytes());
        len += length.len() + count;
    }
    body.truncate(len);
    body.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(sizes: &[u64], bytes_max: u64) -> (Vec<usize>, usize) {
        let (batches, large) = split(sizes.iter().map(|&size| ("", Path::new(""), size)), bytes_max);
        (batches.iter().map(Vec::len).collect(), large.len())
    }

    #[test]
    fn batches_stay_within_the_limits_of_the_daemon() {
        assert_eq!(counts(&[46, 46, 0, 97, 92], 100), (vec![2, 2], 1));
        assert_eq!(counts(&[1; FILES_MAX + 1], 1 << 20), (vec![FILES_MAX, 1], 0));
        assert_eq!(counts(&[FILE_BYTES_MAX, FILE_BYTES_MAX + 1], 8 << 20), (vec![1], 1));
    }

    #[test]
    fn a_file_that_has_grown_is_cut_and_one_that_is_short_or_gone_is_left_empty() {
        let tmp = tempfile::tempdir().unwrap();
        let (file, gone) = (tmp.path().join("file"), tmp.path().join("gone"));
        std::fs::write(&file, "ab").unwrap();
        let body = read(&[(file.clone(), 1), (gone, 2), (file.clone(), 3), (file, 2)]);
        assert_eq!(body[..], *b"\x01\0\0\0a\0\0\0\0\0\0\0\0\x02\0\0\0ab");
    }
}
