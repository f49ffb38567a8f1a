//! Receives and sends the content of files over HTTP. The routes for blobs, versions, workspaces and MLflow use it.

use std::path::Path as FilePath;

use api::blob::{OutputFile, OutputKind};
use api::error::ErrorBody;
use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use blobs::{BlobError, write_sparse_at};
use daemon::{Home, NodeHandle};
use futures::StreamExt as _;
use proto::ContentId;
use proto::model::blob::FileKind;
use tokio_util::io::ReaderStream;

use crate::auth::blocking::blocking;
use crate::error::ApiError;

/// Maximum size of an uploaded blob that is held in memory. A larger one is written to a file.
const IN_MEMORY_MAX: usize = 1 << 20;
/// Number of bytes that are read from the disk at a time.
const CHUNK: usize = 256 << 10;

/// Returns an error if the missing files do not fit on the disk, before they are sent.
pub(crate) fn check_room(dir: &FilePath, need: u64) -> Result<(), ApiError> {
    let stat = rustix::fs::statvfs(dir).map_err(|errno| BlobError::Io {
        verb: "look at",
        path: dir.to_owned(),
        source: errno.into(),
    })?;
    let free = stat.f_bavail.saturating_mul(stat.f_frsize);
    if free < need.saturating_add(blobs::RESERVE_BYTES) {
        return Err(BlobError::DiskFull { dir: dir.to_owned(), need, free }.into());
    }
    Ok(())
}

/// Stores the body of a request as a blob, and returns its hash and size.
pub async fn receive(node: &NodeHandle, body: Body, wanted: Option<ContentId>) -> Result<(ContentId, u64), ApiError> {
    let (blobs, home) = (node.blobs().clone(), node.home().clone());
    let mut stream = body.into_data_stream();
    let mut held = Vec::new();
    let mut len = 0;
    let mut spilled: Option<tempfile::NamedTempFile> = None;
    while let Some(chunk) = stream.next().await {
        let chunk = chunk
            .map_err(|_| ErrorBody::bad_input("the connection ended before the file was complete", "send it again"))?;
        if spilled.is_none() && held.len() + chunk.len() <= IN_MEMORY_MAX {
            held.extend_from_slice(&chunk);
            len += chunk.len() as u64;
            continue;
        }
        check_room(home.dir(), chunk.len() as u64)?;
        // This write blocks only briefly: the data goes to the page cache and rarely to the disk.
        let file = match &mut spilled {
            Some(file) => file,
            None => spilled.insert(new_file(&home).and_then(|file| {
                write_sparse_at(file.as_file(), &held, 0).map_err(|source| upload_error(&home, source))?;
                held = Vec::new();
                Ok(file)
            })?),
        };
        write_sparse_at(file.as_file(), &chunk, len).map_err(|source| upload_error(&home, source))?;
        len += chunk.len() as u64;
    }
    let stored = blocking(move || match spilled {
        None => {
            check_content(wanted, ContentId::of(&held))?;
            Ok::<_, ApiError>((blobs.put_bytes(&held)?, held.len() as u64))
        }
        Some(file) => {
            file.as_file().set_len(len).map_err(|source| upload_error(&home, source))?;
            let (found, size) = blobs.take_file(file.path())?;
            check_content(wanted, found)?;
            Ok((found, size))
        }
    });
    let (content, size) = stored.await?;
    crate::auth::rights::private::allow(node, [content]);
    Ok((content, size))
}

fn new_file(home: &Home) -> Result<tempfile::NamedTempFile, ApiError> {
    // The file is in the data directory, so that the store can take it without a copy.
    tempfile::Builder::new().prefix("upload-").tempfile_in(home.run()).map_err(|source| upload_error(home, source))
}

fn upload_error(home: &Home, source: std::io::Error) -> ApiError {
    BlobError::Io { verb: "write to", path: home.run(), source }.into()
}

fn check_content(wanted: Option<ContentId>, found: ContentId) -> Result<(), ApiError> {
    let Some(wanted) = wanted.filter(|&wanted| wanted != found) else { return Ok(()) };
    let message = format!("the received data has the hash {}, not {}", found.short(), wanted.short());
    Err(ErrorBody::bad_input(message, "the file changed while it was sent; submit again").into())
}

/// A response with the content of a blob. If the blob is damaged or not on this node, it is first fetched.
pub async fn respond(node: &NodeHandle, (id, size): (ContentId, u64), media_type: &str) -> Result<Response, ApiError> {
    let blobs = node.blobs().clone();
    if blobs.has(id).is_none() {
        node.replication().fetch_blob(id, size).await?;
    }
    let size = blobs.has(id).ok_or(BlobError::Missing(id))?;
    let file = match blobs.open_blob_async(id).await {
        Err(BlobError::Corrupt(_)) => {
            node.replication().fetch_blob(id, size).await?;
            blobs.open_blob_async(id).await?
        }
        opened => opened?,
    };
    Ok(stream((file, size), media_type))
}

pub(crate) fn stream((file, size): (std::fs::File, u64), media_type: &str) -> Response {
    let stream = ReaderStream::with_capacity(tokio::fs::File::from_std(file), CHUNK);
    // `nosniff` stops browsers from guessing another type and executing the file.
    let headers = [
        (CONTENT_TYPE, media_type.to_owned()),
        (CONTENT_LENGTH, size.to_string()),
        (X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
    ];
    (headers, Body::from_stream(stream)).into_response()
}

pub(crate) fn output_file(file: &proto::ManifestFile) -> OutputFile {
    let empty = OutputFile {
        path: file.path.clone(),
        kind: OutputKind::EmptyDirectory,
        content: String::new(),
        target: String::new(),
        size_bytes: 0,
        executable: false,
    };
    match &file.kind {
        FileKind::File { content, size, executable } => OutputFile {
            kind: OutputKind::File,
            content: content.to_string(),
            size_bytes: *size,
            executable: *executable,
            ..empty
        },
        FileKind::Link(target) => OutputFile { kind: OutputKind::Link, target: target.clone(), ..empty },
        FileKind::EmptyDirectory => empty,
    }
}

/// Media type of a file, derived from its name. Only types that web pages can show are known.
pub fn media_type(path: &str) -> &'static str {
    let extension = path.rsplit('.').next().unwrap_or_default().to_ascii_lowercase();
    match extension.as_str() {
        "png" => "image/png",
        "jpg" | "jpeg" => "image/jpeg",
        "gif" => "image/gif",
        "webp" => "image/webp",
        "bmp" => "image/bmp",
        "svg" => "image/svg+xml",
        "html" | "htm" => "text/html; charset=utf-8",
        "wav" => "audio/wav",
        "mp3" => "audio/mpeg",
        "ogg" => "audio/ogg",
        "flac" => "audio/flac",
        "mp4" => "video/mp4",
        "txt" | "log" | "md" => "text/plain; charset=utf-8",
        "csv" => "text/csv; charset=utf-8",
        "json" => "application/json",
        _ => "application/octet-stream",
    }
}
