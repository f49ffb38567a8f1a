//! `fnode dataset get`. The files are written to a directory beside the destination, which is renamed when all hashes are
//! correct. After an interruption, the next call finds that directory and continues.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use http_body_util::BodyExt as _;
use hyper::Method;
use indicatif::ProgressBar;
use proto::blob::FileKind;
use proto::version::{AssetKind, Pattern};
use proto::{ByteSize, ContentId, Manifest, codec};
use serde::Serialize;

use super::{advance, calling_job, exact, route};
use crate::cli::args::GetVersionArgs;
use crate::cli::bundle::bar;
use crate::cli::client::Client;
use crate::cli::error::CliError;
use crate::cli::get::{check_free, file_error};
use crate::cli::output::{Printer, harmless_path};
use crate::cli::time::counted;
use api::version::{UseRequest, UseResponse, VersionInfo};

/// The output of the command.
#[derive(Serialize)]
struct Got {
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
) -> Result<(), CliError> {
    args.to.as_deref().map(check_free).transpose()?;
    let request = UseRequest { pattern: args.pattern.clone().unwrap_or_default(), job: calling_job() };
    let (fetching, mut reference) = (bar("from other nodes", output.is_json()), args.reference.clone());
    let (UseResponse { path, name, version, .. }, dest) = loop {
        let response: UseResponse = client.post(&format!("{}/uses", route(kind, &reference)), &request).await?;
        let dest = args.to.clone().unwrap_or_else(|| PathBuf::from(&response.name));
        check_free(&dest)?;
        if advance(&fetching, response.progress) {
            break (response, dest);
        }
        reference = exact(&reference, &response.name, &response.version.hash);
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
        let copying = bar("copying", output.is_json());
        copy(client, &files, Path::new(&path), &aside.join("files"), &copying).await?;
        copying.finish_and_clear();
        fs::rename(aside.join("files"), &dest).map_err(unwritable)?;
        let _ = fs::remove_dir(aside);
    }
    let (dir, total_bytes) = (dest.display().to_string(), files.total_bytes());
    output.print(&Got { name, version, dir, files: files.files.len(), total_bytes, is_link }, |got| {
        let (verb, files) = (if is_link { "linked" } else { "copied" }, counted(got.files, "file"));
        format!("{verb} {files}, {} of {}@{} to {}", ByteSize(total_bytes), got.name, got.version.label, got.dir)
    })
}

/// The verified list of files. Its paths are checked, because it must not lead out of the directory.
async fn manifest(client: &mut Client, hash: &str, pattern: &str) -> Result<Manifest, CliError> {
    let bytes = client.get_bytes(&format!("/blobs/{hash}")).await?;
    let files = codec::decode::<Manifest>(&bytes).ok().filter(|_| ContentId::of(&bytes).to_string() == hash);
    let files = files.filter(|files| files.check().is_ok());
    let mut files = files.ok_or_else(|| client.broken("returned an invalid list of files".to_owned()))?;
    let pattern = Pattern::parse(pattern).map_err(|error| CliError::Wrong(error.to_string()))?;
    files.files.retain(|file| pattern.matches(&file.path));
    Ok(files)
}

/// The name of the directory is predictable, so another user could have made it.
fn make_private(dir: &Path) -> io::Result<()> {
    let is_own = |meta: fs::Metadata| meta.is_dir() && meta.uid() == rustix::process::geteuid().as_raw();
    match fs::DirBuilder::new().mode(0o700).create(dir) {
        Err(_) if dir.symlink_metadata().is_ok_and(is_own) => Ok(()),
        made => made,
    }
}

async fn copy(
    client: &mut Client,
    files: &Manifest,
    from: &Path,
    to: &Path,
    bar: &ProgressBar,
) -> Result<(), CliError> {
    bar.set_length(files.total_bytes());
    let mut buffer = vec![0; 256 << 10];
    for entry in &files.files {
        let path = to.join(harmless_path(&entry.path));
        let unwritable = |source| file_error(&path, source);
        let dir = if entry.kind == FileKind::EmptyDirectory { &path } else { path.parent().unwrap_or(to) };
        fs::create_dir_all(dir).map_err(unwritable)?;
        let FileKind::File { content, size, executable } = entry.kind else { continue };
        let is_complete = path.metadata().is_ok_and(|meta| meta.len() == size)
            && File::open(&path)
                .is_ok_and(|file| blake3::Hasher::new().update_reader(file).is_ok_and(|it| it.finalize() == content.0));
        if is_complete {
            bar.inc(size);
            continue;
        }
        let mode = if executable { 0o777 } else { 0o666 };
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(mode).open(&path).map_err(unwritable)?;
        let mut hasher = blake3::Hasher::new();
        let mut write = |bytes: &[u8]| {
            hasher.update(bytes);
            bar.inc(bytes.len() as u64);
            file.write_all(bytes).map_err(unwritable)
        };
        // If a read fails, the hash shows it.
        if let Ok(mut source) = File::open(from.join(&entry.path)) {
            while let Ok(count @ 1..) = source.read(&mut buffer) {
                write(&buffer[..count])?;
            }
        } else {
            let route = format!("/blobs/{content}");
            let mut body =
                client.send_bytes(Method::GET, &route, "application/json", bytes::Bytes::new()).await?.into_body();
            while let Some(Ok(frame)) = body.frame().await {
                write(frame.data_ref().map_or(&[], |data| data))?;
            }
        }
        if hasher.finalize() != content.0 {
            let _ = client.post::<serde_json::Value>(&format!("/blobs/{content}/check"), &()).await;
            return Err(client.broken(format!("sent a damaged copy of {}; repeat the command", entry.path)));
        }
    }
    // Links come last, so that no file is written through one.
    for entry in &files.files {
        if let FileKind::Link(target) = &entry.kind {
            let path = to.join(harmless_path(&entry.path));
            let _ = fs::remove_file(&path);
            symlink(harmless_path(target), &path).map_err(|source| file_error(&path, source))?;
        }
    }
    Ok(())
}
