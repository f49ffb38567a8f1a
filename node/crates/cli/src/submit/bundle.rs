//! Sends a directory to the daemon as a bundle. The files are hashed first, and only those that the daemon does not
//! have are sent.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::Method;
use hyper::body::Frame;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use proto::blob::FileKind;
use proto::{ContentId, ManifestFile, codec};

use super::active_environment::ActiveEnvironment;
use super::batches;
use super::bundle_warnings;
use super::checkout;
use crate::client::Client;
use crate::error::CliError;
use crate::output::say;
use api::blob::{BlobResponse, BundleResponse};
use api::error::{ErrorBody, ErrorCode};
use api::record::{CheckoutInfo, DiffInfo};
use api::submit::{Choices, SubmitRequest};
use blobs::{DirSurvey, PackProgress, RESERVE_BYTES, survey};
use local::package_files::PackageFiles;

/// Number of bytes that are read at a time.
const CHUNK: usize = 256 << 10;
/// Maximum size of files that are sent from memory. Only these requests can be repeated.
const IN_MEMORY_MAX: u64 = 1 << 20;

/// A bundle that the daemon has stored.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) answer: BundleResponse,
    /// Size of the files that were sent.
    pub(crate) sent_bytes: u64,
    /// Size of the manifest, which is always sent.
    pub(crate) manifest_bytes: u64,
    pub(crate) packages: PackageFiles,
    /// The git checkout that contains the directory.
    pub(crate) checkout: Option<CheckoutInfo>,
    /// The links that lead out of the directory, with their targets.
    pub(crate) outside_links: Vec<(String, String)>,
    pub(crate) files: proto::Manifest,
}

/// Sends the directory `dir` to the daemon as a bundle. The packages of `active` replace those that `dir` lists.
pub(crate) async fn send(
    client: &mut Client,
    dir: &Path,
    active: Option<&ActiveEnvironment>,
    job: &SubmitRequest,
    is_quiet: bool,
) -> Result<Sent, CliError> {
    let has_git = Choices::of(&job.env).has_git;
    if has_git && !dir.join(".git").is_dir() {
        return Err(CliError::usage(
            format!("--git finds no directory .git in {}", dir.display()),
            "submit the top of a clone, and use --chdir",
        ));
    }
    let looking = checkout::begin(dir);
    // Git may rewrite its index, which must not happen after that file was hashed.
    let (looked, looking) = if has_git { (looking.join().ok(), None) } else { (None, Some(looking)) };
    let mut surveyed = match hash(client, dir, has_git, is_quiet) {
        // The files of a run come back, so it needs a directory even if that is empty.
        Err(CliError::Pack(blobs::PackError::Empty(dir))) if Choices::of(&job.env).is_run => {
            let manifest = proto::Manifest::default();
            DirSurvey { dir, encoded: codec::encode(&manifest), manifest }
        }
        surveyed => surveyed?,
    };
    super::chosen_files::narrow(&mut surveyed, job)?;
    bundle_warnings::warn_about_ignored(&surveyed.dir, &surveyed.manifest);
    let looked = looked.or_else(|| looking?.join().ok()).flatten();
    let mut generated = BTreeMap::new();
    let checkout = looked.map(|looked| {
        let has_new_files = looked.has_new_files(&surveyed.manifest);
        let diff_info = looked.diff_of(&surveyed.manifest).map(|(text, is_cut)| {
            let (content, size) = (add_file(&mut surveyed, checkout::DIFF_FILE, &text), text.len() as u64);
            generated.insert(content.clone(), text);
            DiffInfo { content, size, is_cut }
        });
        // Only changes to files of the bundle count. Other changes in the checkout do not affect the job.
        let is_dirty = looked.word.is_dirty || has_new_files || diff_info.is_some();
        CheckoutInfo { diff: diff_info, is_dirty, ..looked.word }
    });
    if let Some(text) = active.map(ActiveEnvironment::requirements) {
        generated.insert(add_file(&mut surveyed, api::submit::ACTIVE_PACKAGES, &text), text);
    }
    if let Some(text) = super::desk::order_of_times(&surveyed, job, checkout.as_ref().is_some_and(|it| !it.is_dirty)) {
        generated.insert(add_file(&mut surveyed, proto::directory::ORDER_FILE, &text), text);
    }
    add_description(&mut surveyed, &mut generated);
    Ok(Sent { checkout, ..store(client, &surveyed, generated, is_quiet).await? })
}

/// Like [`send`], for a directory in which its user goes on working. It keeps its repositories.
pub(crate) async fn send_with_repositories(
    client: &mut Client,
    dir: &Path,
    active: Option<&ActiveEnvironment>,
    is_quiet: bool,
) -> Result<Sent, CliError> {
    let mut surveyed = hash(client, dir, true, is_quiet)?;
    bundle_warnings::warn_about_ignored(&surveyed.dir, &surveyed.manifest);
    let checkout = surveyed.dir.ancestors().find(|above| above.join(".git").exists());
    if let Some(checkout) = checkout.filter(|_| surveyed.manifest.get(".git/HEAD").is_none()) {
        let (git, dir) = (checkout.join(".git"), dir.display());
        say(&format!(
            "fnode: the repository of {} is not copied with {dir}; use git clone in the workspace",
            git.display()
        ));
    }
    let mut generated = BTreeMap::new();
    if let Some(text) = active.map(ActiveEnvironment::requirements) {
        generated.insert(add_file(&mut surveyed, api::submit::ACTIVE_PACKAGES, &text), text);
    }
    add_description(&mut surveyed, &mut generated);
    store(client, &surveyed, generated, is_quiet).await
}

/// A node builds a project without its repository. Those that take their version from its tags get a description.
fn add_description(surveyed: &mut DirSurvey, generated: &mut BTreeMap<String, String>) {
    const SIGNS: [&str; 6] = ["scm", "vcs", "dynamic-versioning", "dunamai", "pbr", "versioningit"];
    let describes_build =
        |path: &&str| ["pyproject.toml", "setup.py"].contains(&path.rsplit('/').next().unwrap_or(path));
    let paths = surveyed.manifest.files.iter().map(|file| file.path.as_str()).filter(describes_build);
    let mut texts = paths.filter_map(|path| std::fs::read_to_string(surveyed.dir.join(path)).ok());
    if texts.any(|text| SIGNS.iter().any(|sign| text.contains(sign)))
        && let Some(text) = checkout::describe(&surveyed.dir)
    {
        generated.insert(add_file(surveyed, exec::environment::DESCRIPTION_FILE, &text), text);
    }
}

fn hash(client: &Client, dir: &Path, has_repositories: bool, is_quiet: bool) -> Result<DirSurvey, CliError> {
    let bar = bar("packing", is_quiet);
    let progress = |PackProgress { bytes_done, bytes_total, .. }| {
        bar.set_length(bytes_total);
        bar.set_position(bytes_done);
    };
    let surveyed = survey(dir, &cache_file(dir), free_bytes(client.home()), has_repositories, progress)?;
    bar.finish_and_clear();
    Ok(surveyed)
}

/// Sends the manifest and the missing files. `generated` has the texts that are in no file, by their content id.
async fn store(
    client: &mut Client,
    surveyed: &DirSurvey,
    generated: BTreeMap<String, String>,
    is_quiet: bool,
) -> Result<Sent, CliError> {
    let manifest = Bytes::from(surveyed.encoded.clone());
    let manifest_bytes = manifest.len() as u64;
    let response = client.send_bytes(Method::POST, "/bundles", "application/octet-stream", manifest).await?;
    let mut answer: BundleResponse = client.read_json(response).await?;
    let mut sent_bytes = 0;
    for (content, text) in generated {
        let Some(at) = answer.missing.iter().position(|missing| *missing == content) else { continue };
        sent_bytes += text.len() as u64;
        let route = format!("/blobs/{content}");
        let stored = client.send_bytes(Method::PUT, &route, "application/octet-stream", text.into()).await?;
        let _: BlobResponse = client.read_json(stored).await?;
        answer.missing.remove(at);
    }
    sent_bytes += upload(client, surveyed, &answer, is_quiet).await?;
    let packages = PackageFiles::of(&surveyed.manifest);
    let outside_links = bundle_warnings::outside_links(&surveyed.manifest);
    Ok(Sent {
        answer,
        sent_bytes,
        manifest_bytes,
        packages,
        checkout: None,
        outside_links,
        files: surveyed.manifest.clone(),
    })
}

/// Adds a file that is not in the directory to the bundle. Returns its content id.
fn add_file(surveyed: &mut DirSurvey, path: &str, text: &str) -> String {
    let (content, size) = (ContentId::of(text.as_bytes()), text.len() as u64);
    let kind = FileKind::File { content, size, executable: false };
    let file = ManifestFile { path: path.to_owned(), kind };
    let files = &mut surveyed.manifest.files;
    match files.binary_search_by(|other| other.path.cmp(&file.path)) {
        // The directory already has such a file if outputs of an earlier job were copied into it.
        Ok(at) => files[at] = file,
        Err(at) => files.insert(at, file),
    }
    surveyed.encoded = codec::encode(&surveyed.manifest);
    content.to_string()
}

/// Free disk space of the daemon, which runs on this machine. It is checked before a large directory is read.
pub(crate) fn free_bytes(home: &Path) -> u64 {
    let stat = rustix::fs::statvfs(home.join("blobs"));
    stat.map_or(u64::MAX, |stat| stat.f_bavail.saturating_mul(stat.f_frsize).saturating_sub(RESERVE_BYTES))
}

/// Sends the missing files and returns their total size.
pub(crate) async fn upload(
    client: &mut Client,
    surveyed: &DirSurvey,
    response: &BundleResponse,
    is_quiet: bool,
) -> Result<u64, CliError> {
    if response.missing.is_empty() {
        return Ok(0);
    }
    let mut missing: HashSet<&str> = response.missing.iter().map(String::as_str).collect();
    // In the order of their paths, the files are read from one directory after the other.
    let wanted = Vec::from_iter(surveyed.manifest.files.iter().filter_map(|file| {
        let FileKind::File { content, size, .. } = file.kind else { return None };
        Some((missing.take(content.to_string().as_str())?, surveyed.dir.join(proto::blob::os_path(&file.path)), size))
    }));
    let total: u64 = wanted.iter().map(|(_, _, size)| size).sum();
    let bar = bar("sending", is_quiet);
    bar.set_length(total);
    let wanted = wanted.iter().map(|(id, path, size)| (*id, path.as_path(), *size));
    for (id, path, size) in batches::send(client, wanted, response.batch_bytes_max, &bar).await? {
        let mut wait = crate::client::restarts::RestartWait::default();
        let stored = loop {
            match put(client, id, path, size, &bar).await {
                Err(error) if size > IN_MEMORY_MAX && wait.pause(client, &error).await => {}
                stored => break stored.map_err(|error| changed(error, path))?,
            }
        };
        if stored.content != id {
            return Err(client.broken(format!("stored {} with another hash", path.display())));
        }
    }
    bar.finish_and_clear();
    Ok(total)
}

/// Replaces the error for an invalid file. The daemon does not know the path of the file. The only possible reason is
/// that the file has changed since it was hashed.
fn changed(error: CliError, path: &Path) -> CliError {
    match error {
        CliError::Refused(body) if body.code == ErrorCode::BadInput => CliError::Refused(ErrorBody {
            message: format!("{} changed while it was sent", path.display()),
            hint: "submit again when no program writes to it, or exclude it with .fnodeignore".to_owned(),
            ..body
        }),
        error => error,
    }
}

pub(crate) async fn put(
    client: &mut Client,
    id: &str,
    path: &Path,
    size: u64,
    bar: &ProgressBar,
) -> Result<BlobResponse, CliError> {
    let remedy = "change its permissions, or leave it out with .fnodeignore";
    let unreadable = |source| CliError::File { verb: "read", path: path.to_owned(), source, remedy };
    // A log may have grown since it was hashed.
    let mut file = File::open(path).map_err(unreadable)?.take(size);
    let route = format!("/blobs/{id}");
    let content_type = "application/octet-stream";
    let response = if size <= IN_MEMORY_MAX {
        let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
        file.read_to_end(&mut bytes).map_err(unreadable)?;
        bar.inc(bytes.len() as u64);
        client.send_bytes(Method::PUT, &route, content_type, Bytes::from(bytes)).await?
    } else {
        let bar = bar.clone();
        let mut done = false;
        // These reads block the thread, which is acceptable because it has nothing else to do.
        let chunks = std::iter::from_fn(move || {
            let mut chunk = vec![0; CHUNK];
            match file.read(&mut chunk) {
                _ if done => None,
                Ok(0) => None,
                Ok(count) => {
                    bar.inc(count as u64);
                    chunk.truncate(count);
                    Some(Ok(Frame::data(Bytes::from(chunk))))
                }
                Err(error) => {
                    done = true;
                    Some(Err(error))
                }
            }
        });
        let body = BodyExt::boxed(StreamBody::new(stream::iter(chunks)));
        client.send(Method::PUT, &route, content_type, body).await?
    };
    client.read_json(response).await
}

/// The file with the known hashes of the files in `dir`. It is in the cache directory of the user and avoids hashing
/// unchanged files again.
pub(crate) fn cache_file(dir: &Path) -> PathBuf {
    use std::os::unix::ffi::OsStrExt as _;
    let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let base = set("XDG_CACHE_HOME")
        .or_else(|| set("HOME").map(|home| home.join(".cache")))
        .unwrap_or_else(std::env::temp_dir);
    let caches = base.join("fnode");
    // Without this directory, all files are hashed each time.
    let _ = std::fs::create_dir_all(&caches);
    let full = std::fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
    let name = ContentId::of(full.as_os_str().as_bytes()).to_string();
    caches.join(name.get(..32).unwrap_or(&name))
}

/// A progress bar, or a hidden one if standard error is not a terminal.
pub fn bar(what: &'static str, is_quiet: bool) -> ProgressBar {
    if is_quiet || !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    // The bar is drawn only a few times per second, so fast commands do not show it.
    let bar = ProgressBar::with_draw_target(Some(0), ProgressDrawTarget::stderr_with_hz(5));
    let style = ProgressStyle::with_template("{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}");
    bar.with_message(what).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_the_changed_file() {
        let error = changed(
            CliError::Refused(ErrorBody::bad_input("the received data has the hash 1, not 2", "")),
            Path::new("a/b"),
        );
        assert!(error.to_string().starts_with("a/b changed while it was sent; submit again when"), "{error}");
        let full = CliError::Refused(ErrorBody::new(ErrorCode::DiskFull, "full", ""));
        assert_eq!(changed(full, Path::new("a/b")).to_string(), "full");
    }
}
