//! `fnode dataset get`. The files are written to a directory beside the destination, which is renamed when all hashes are
//! correct. After an interruption, the next call finds that directory and continues.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use proto::model::blob::{FileKind, os_path};
use proto::model::codec;
use proto::version::{AssetKind, Pattern};
use proto::{ByteSize, ContentId, Manifest, ManifestFile};
use serde::Serialize;

use super::{advance, calling_job, exact, route};
use crate::args::GetVersionArgs;
use crate::output::Printer;
use api::version::{UseRequest, UseResponse, VersionInfo, full_name};
use client::Client;
use client::error::ClientError;
use client::fetch::place::{Failures, check_free, create, file_error, make_directory, make_room};
use client::report::bar;
use client::report::clean;
use client::report::counted;

/// The output of the command.
#[derive(Serialize)]
pub(super) struct Got {
    name: String,
    version: VersionInfo,
    dir: String,
    files: usize,
    total_bytes: u64,
    is_link: bool,
}

pub(super) async fn get(
    client: &mut Client,
    kind: AssetKind,
    args: &GetVersionArgs,
    output: Printer,
) -> Result<(), ClientError> {
    output.print(&fetch(client, kind, args, output.is_json()).await?, |got| {
        let (verb, files) = (if got.is_link { "linked" } else { "copied" }, counted(got.files, "file"));
        format!("{verb} {files}, {} of {}@{} to {}", ByteSize(got.total_bytes), got.name, got.version.label, got.dir)
    })
}

pub(super) async fn fetch(
    client: &mut Client,
    kind: AssetKind,
    args: &GetVersionArgs,
    is_quiet: bool,
) -> Result<Got, ClientError> {
    args.to.as_deref().map(check_free).transpose()?;
    let request =
        UseRequest { pattern: args.pattern.clone().unwrap_or_default(), job: calling_job(), record_only: false };
    let (fetching, mut reference) = (bar("from other nodes", is_quiet), args.reference.clone());
    let (UseResponse { path, name, version, .. }, dest) = loop {
        let response: UseResponse = client.post(&format!("{}/uses", route(kind, &reference)), &request).await?;
        let dest = args.to.clone().unwrap_or_else(|| PathBuf::from(&response.name));
        check_free(&dest)?;
        if advance(&fetching, response.progress) {
            break (response, dest);
        }
        reference = exact(&reference, &full_name(&response.project, &response.name), &response.version);
    };
    let files = manifest(client, &version.hash, &request.pattern).await?;
    let unwritable = |source| file_error(&dest, source);
    let parent = dest.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    fs::create_dir_all(parent).map_err(unwritable)?;
    // Other users of the machine cannot enter the data directory.
    let is_link = args.link && fs::read_dir(&path).is_ok();
    if is_link {
        let _ = fs::remove_dir(&dest);
        symlink(&path, &dest).map_err(unwritable)?;
    } else {
        let key = format!("{} {} {}", version.hash, request.pattern, dest.display());
        let aside = parent.join(format!(".fnode-get-{}", ContentId::of(key.as_bytes()).short()));
        make_private(&aside).map_err(unwritable)?;
        let copying = bar("copying", is_quiet);
        let failures = copy(client, &files, Path::new(&path), &aside.join("files"), &copying).await?;
        copying.finish_and_clear();
        job_files::sync_tree(&aside).map_err(unwritable)?;
        fs::rename(aside.join("files"), &dest).map_err(unwritable)?;
        let _ = fs::remove_dir(aside);
        job_files::sync_paths(parent, &[parent.join(".")]).map_err(unwritable)?;
        failures.check(&dest)?;
    }
    let (dir, total_bytes) = (dest.display().to_string(), files.total_bytes());
    Ok(Got { name, version, dir, files: files.files.len(), total_bytes, is_link })
}

/// The verified list of files.
async fn manifest(client: &mut Client, hash: &str, pattern: &str) -> Result<Manifest, ClientError> {
    let bytes = client.get_bytes(&format!("/blobs/{hash}")).await?;
    let files = codec::decode::<Manifest>(&bytes).ok().filter(|_| ContentId::of(&bytes).to_string() == hash);
    let mut files = files.ok_or_else(|| client.broken("returned an invalid list of files".to_owned()))?;
    let pattern = Pattern::parse(pattern).map_err(|error| ClientError::Wrong(error.to_string()))?;
    files.files.retain(|file| pattern.matches(&file.path));
    Ok(files)
}

/// The name of the directory is predictable, so another user could have made it.
pub(super) fn make_private(dir: &Path) -> io::Result<()> {
    let is_own = |meta: fs::Metadata| meta.is_dir() && meta.uid() == rustix::process::geteuid().as_raw();
    match fs::DirBuilder::new().mode(0o700).create(dir) {
        Err(_) if dir.symlink_metadata().is_ok_and(is_own) => Ok(()),
        made => made,
    }
}

/// A full disk ends the copy, because the next call continues it. Other entries that cannot be written are left out.
async fn copy(
    client: &mut Client,
    files: &Manifest,
    from: &Path,
    to: &Path,
    bar: &ProgressBar,
) -> Result<Failures, ClientError> {
    make_directory(to).map_err(|source| file_error(to, source))?;
    bar.set_length(files.total_bytes());
    let (mut failures, mut inodes) = (Failures::default(), BTreeSet::new());
    let (regular, others): (Vec<_>, Vec<_>) =
        files.files.iter().partition(|it| matches!(it.kind, FileKind::File { .. }));
    for entry in regular.into_iter().chain(others) {
        let place = make_room(to, &entry.path).and_then(|path| match path.symlink_metadata() {
            // The file system takes this name for one that was just written.
            Ok(meta) if inodes.contains(&meta.ino()) => Err(io::ErrorKind::AlreadyExists.into()),
            _ => Ok(path),
        });
        let written = match place {
            Ok(path) => write(client, entry, from, &path, bar).await?.and_then(|()| path.symlink_metadata()),
            Err(error) => Err(error),
        };
        match written {
            Ok(meta) => drop(inodes.insert(meta.ino())),
            Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => {
                return Err(file_error(to, error));
            }
            Err(error) => bar.suspend(|| failures.add_unwritable(&entry.path, &error)),
        }
    }
    Ok(failures)
}

/// Writes an entry, unless an earlier call has done that. The inner result is about the user's disk.
async fn write(
    client: &mut Client,
    entry: &ManifestFile,
    from: &Path,
    path: &Path,
    bar: &ProgressBar,
) -> Result<io::Result<()>, ClientError> {
    let is_complete = |content: ContentId, size| {
        path.symlink_metadata().is_ok_and(|meta| meta.is_file() && meta.len() == size)
            && File::open(path)
                .is_ok_and(|file| blake3::Hasher::new().update_reader(file).is_ok_and(|it| it.finalize() == content.0))
    };
    match &entry.kind {
        FileKind::EmptyDirectory => Ok(make_directory(path)),
        FileKind::Link(target) => {
            let _ = fs::remove_file(path);
            Ok(symlink(os_path(target), path))
        }
        &FileKind::File { content, size, .. } if is_complete(content, size) => {
            bar.inc(size);
            Ok(Ok(()))
        }
        &FileKind::File { content, executable, .. } => {
            let _ = fs::remove_file(path);
            let written = match create(path, executable) {
                Ok(file) => fill(client, (&entry.path, content), from, file, bar).await?,
                Err(error) => Err(error),
            };
            Ok(written.inspect_err(|_| drop(fs::remove_file(path))))
        }
    }
}

/// Copies the content from the node's directory `from`, or else gets it from the daemon.
async fn fill(
    client: &mut Client,
    (listed, content): (&str, ContentId),
    from: &Path,
    mut file: File,
    bar: &ProgressBar,
) -> Result<io::Result<()>, ClientError> {
    let (mut hasher, mut written) = (blake3::Hasher::new(), Ok(()));
    let mut write = |bytes: &[u8]| {
        hasher.update(bytes);
        bar.inc(bytes.len() as u64);
        written = file.write_all(bytes);
        written.is_ok()
    };
    // If a read fails, the hash shows it.
    if let Ok(source) = File::open(from.join(os_path(listed))) {
        let mut source = io::BufReader::with_capacity(256 << 10, source);
        while let Ok(bytes @ [_, ..]) = source.fill_buf()
            && write(bytes)
        {
            let count = bytes.len();
            source.consume(count);
        }
    } else {
        let route = format!("/blobs/{content}");
        let mut body = client::connection::restarts::Download::open(client, &route).await?;
        while let Some(data) = body.next(client).await?
            && write(&data)
        {}
    }
    if written.is_ok() && hasher.finalize() != content.0 {
        let _ = client.post::<serde_json::Value>(&format!("/blobs/{content}/check"), &()).await;
        return Err(client.broken(format!("sent a damaged copy of {}; repeat the command", clean(listed, &[]))));
    }
    Ok(written)
}
