//! Sends a directory to the daemon as a bundle. The files are hashed first, and only those that the daemon does not
//! have are sent.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use bytes::Bytes;
use futures::stream;
use http_body_util::{BodyExt, StreamBody};
use hyper::Method;
use hyper::body::Frame;
use indicatif::ProgressBar;
use local::selection::shared;
use proto::directory::private::{PRIVATE_FILE, PrivateFiles};
use proto::directory::times::{self, FileTimes};
use proto::model::blob::{FileKind, os_path, path_text};
use proto::model::codec;
use proto::{ContentId, Manifest, ManifestFile};

use super::batches;
use super::prepare::WorkKind;
use crate::directory::checkout;
use crate::directory::checkout::CheckoutScan;
use crate::directory::user_cache::cache_file;
use crate::error::ClientError;
use crate::fetch::record::made_by_jobs;
use crate::report::bar;
use crate::{Client, segment};
use api::blob::{BlobResponse, BundleResponse};
use api::error::{ErrorBody, ErrorCode};
use api::node::NodeInfo;
use api::record::{CheckoutInfo, DiffInfo};
use api::submit::{Choices, Packages, SubmitRequest};
use blobs::{DirSurvey, PackProgress, RESERVE_BYTES, survey};

/// Number of bytes that are read at a time.
const CHUNK: usize = 256 << 10;
/// Maximum size of files that are sent from memory. Only these requests can be repeated.
const IN_MEMORY_MAX: u64 = 1 << 20;

/// A bundle that the daemon has stored.
#[derive(Clone, Debug)]
pub struct Sent {
    pub answer: BundleResponse,
    /// Size of the files that were sent.
    pub sent_bytes: u64,
    /// Size of the manifest, which is always sent, and of the list of times.
    pub manifest_bytes: u64,
    /// The git checkout that contains the directory.
    pub checkout: Option<CheckoutInfo>,
    pub files: Manifest,
}

/// The directories of one submission, with and without their repositories. Each is hashed once.
#[derive(Default)]
pub(super) struct Directories(BTreeMap<(PathBuf, bool), HashedDirectory>);

pub(super) struct HashedDirectory {
    surveyed: DirSurvey,
    checkout: Option<CheckoutScan>,
    /// The files that git tracks although its patterns match them.
    tracked: BTreeSet<String>,
    /// The saves of a workspace have no times, and its first files must be the same bundle at each start.
    has_times: bool,
    /// The steps of a pipeline often have the same bundle.
    last: Option<Sent>,
}

impl Directories {
    pub(super) async fn read(
        &mut self,
        client: &mut Client,
        dir: &Path,
        job: &SubmitRequest,
        work: WorkKind,
        is_quiet: bool,
    ) -> Result<&mut HashedDirectory, ClientError> {
        let choices = Choices::of(&job.env);
        let has_repositories = choices.has_git || work == WorkKind::Workspace;
        let place = match self.0.entry((dir.to_owned(), has_repositories)) {
            Entry::Occupied(known) => return Ok(known.into_mut()),
            Entry::Vacant(place) => place,
        };
        super::check_directory(dir)?;
        // Check that the daemon runs before a large directory is read.
        let _: NodeInfo = client.get("/node").await?;
        if choices.has_git && !dir.join(".git").is_dir() {
            let what = format!("--git finds no directory .git in {}", dir.display());
            return Err(ClientError::usage(what, "submit the top of a clone, and use --chdir"));
        }
        // A workspace has the repository itself, and no record of it among its files.
        let mut looking = (work != WorkKind::Workspace).then(|| checkout::begin(dir));
        // Git may rewrite its index, which must not happen after that file was hashed.
        let looked = looking.take_if(|_| has_repositories).map(JoinHandle::join);
        let mut surveyed = match hash(client, dir, has_repositories, is_quiet) {
            // The files of a run come back, so it needs a directory even if that is empty.
            Err(ClientError::Pack(blobs::PackError::Empty(dir))) if choices.is_run => {
                DirSurvey { dir, ..DirSurvey::default() }
            }
            surveyed => surveyed?,
        };
        keep_private_of_job(client, &mut surveyed).await?;
        let (patterns, start) = shared::patterns(&surveyed.dir).map_err(ClientError::Wrong)?;
        let patterns = blobs::SharedPatterns::new(&patterns, start);
        let paths = surveyed.manifest.files.iter().map(|file| &file.path);
        surveyed.privacy.add_private(paths.filter(|path| patterns.closes(path)).cloned());
        let has_ignored = surveyed.privacy.has_ignored();
        let tracked = if has_ignored { shared::tracked_despite_patterns(&surveyed.dir) } else { BTreeSet::new() };
        let checkout = looked.or(looking.map(JoinHandle::join)).and_then(Result::ok).flatten();
        let has_times = work != WorkKind::Workspace;
        Ok(place.insert(HashedDirectory { surveyed, checkout, tracked, has_times, last: None }))
    }
}

/// A job that submits its own directory passes its private files on as such. It lacks the settings of its user's git.
async fn keep_private_of_job(client: &mut Client, surveyed: &mut DirSurvey) -> Result<(), ClientError> {
    let top = std::env::var_os("FNODE_JOB_DIR").and_then(|dir| Path::new(&dir).canonicalize().ok());
    let top = top.filter(|top| surveyed.dir.starts_with(top));
    let (Ok(job), Some(top)) = (std::env::var("FNODE_JOB_ID"), top) else { return Ok(()) };
    let list = match client.get_bytes(&format!("/jobs/{}/bundle/{PRIVATE_FILE}", segment(&job))).await {
        Ok(text) => serde_json::from_slice::<PrivateFiles>(&text).unwrap_or_default(),
        Err(error) if error.has_code(ErrorCode::NotFound) => return Ok(()),
        Err(error) => return Err(error),
    };
    let is_listed = |place: &Path| place.strip_prefix(&top).is_ok_and(|path| list.contains(&path_text(path)));
    let is_private = |path: &&String| {
        let place = surveyed.dir.join(os_path(path));
        is_listed(&place) || place.canonicalize().is_ok_and(|target| is_listed(&target))
    };
    surveyed.privacy.add_private(surveyed.manifest.files.iter().map(|file| &file.path).filter(is_private).cloned());
    Ok(())
}

impl HashedDirectory {
    pub(super) fn files(&self) -> &Manifest {
        &self.surveyed.manifest
    }

    /// Sends `files` as a bundle, with the small files that describe them to the node. With `--active-env`, the job gets
    /// the user's version of Python, unless it has one.
    pub(super) async fn send(
        &mut self,
        client: &mut Client,
        files: Manifest,
        job: &mut SubmitRequest,
        is_quiet: bool,
    ) -> Result<Sent, ClientError> {
        let dir = &self.surveyed.dir;
        let times = self.has_times.then(|| FileTimes::describe(&files, |path| self.surveyed.modified_ns(path)));
        let mut bundle = Bundle { files, generated: BTreeMap::new() };
        let mut private = private_files(&self.surveyed, &self.tracked, &bundle.files)?;
        let checkout = self.checkout.as_ref().map(|scan| bundle.add_diff(scan));
        let has_private_changes = |list: &PrivateFiles| self.checkout.iter().any(|scan| scan.has_changes_in(list));
        let is_diff_private = private.as_ref().is_some_and(has_private_changes);
        if job.packages() == Packages::Active {
            bundle.add(api::submit::ACTIVE_PACKAGES, super::shell_python::freeze(job, dir)?);
        }
        if let Some(text) = description(dir, &bundle.files) {
            bundle.add(exec::environment::DESCRIPTION_FILE, text);
        }
        if let Some(list) = &mut private {
            let has_private_diff = is_diff_private && bundle.files.get(checkout::DIFF_FILE).is_some();
            list.paths.extend(has_private_diff.then(|| checkout::DIFF_FILE.to_owned()));
            bundle.add(PRIVATE_FILE, codec::to_text(list));
        }
        if let Some(times) = times.filter(|times| !times.is_empty()) {
            bundle.add_times(&times);
        }
        if let Some(last) = self.last.as_ref().filter(|last| last.files == bundle.files) {
            return Ok(last.clone());
        }
        let sent = Sent { checkout, ..store(client, dir, bundle, is_quiet).await? };
        Ok(self.last.insert(sent).clone())
    }
}

/// Which of the chosen `files` only their user may read. `None` if the bundle needs no such list.
fn private_files(
    surveyed: &DirSurvey,
    tracked: &BTreeSet<String>,
    files: &Manifest,
) -> Result<Option<PrivateFiles>, ClientError> {
    let DirSurvey { dir, privacy, .. } = surveyed;
    let (patterns, start) = shared::patterns(dir).map_err(ClientError::Wrong)?;
    let paths = files.files.iter().map(|file| file.path.as_str());
    let patterns = blobs::SharedPatterns::new(&patterns, start);
    let list = privacy.list(paths, tracked, |path| patterns.opens(path));
    Ok(list.map(|list| PrivateFiles { results: made_by_jobs(dir, files, &list), ..list }))
}

struct Bundle {
    files: Manifest,
    /// The contents that are in no file of the directory, by their id.
    generated: BTreeMap<String, Vec<u8>>,
}

impl Bundle {
    /// Adds a file that is not in the directory. Returns its content id.
    fn add(&mut self, path: &str, text: String) -> String {
        let content = ContentId::of(text.as_bytes());
        let kind = FileKind::File { content, size: text.len() as u64, executable: false };
        let file = ManifestFile { path: path.to_owned(), kind };
        let files = &mut self.files.files;
        match files.binary_search_by(|other| other.path.cmp(&file.path)) {
            // The directory already has such a file if outputs of an earlier job were copied into it.
            Ok(at) => files[at] = file,
            Err(at) => files.insert(at, file),
        }
        self.generated.insert(content.to_string(), text.into_bytes());
        content.to_string()
    }

    fn add_times(&mut self, times: &FileTimes) {
        let bytes = times.encode();
        times::attach(&mut self.files, &bytes);
        self.generated.insert(ContentId::of(&bytes).to_string(), bytes);
    }

    /// Adds the uncommitted changes. Only those to files of the bundle count, because others do not affect the job.
    fn add_diff(&mut self, scan: &CheckoutScan) -> CheckoutInfo {
        let has_new_files = scan.has_new_files(&self.files);
        let diff = scan.diff_of(&self.files).map(|(text, is_cut)| {
            let size = text.len() as u64;
            DiffInfo { content: self.add(checkout::DIFF_FILE, text), size, is_cut }
        });
        let is_dirty = scan.word.is_dirty || has_new_files || diff.is_some();
        CheckoutInfo { diff, is_dirty, ..scan.word.clone() }
    }
}

/// A node builds a project without its repository. Those that take their version from its tags get a description.
fn description(dir: &Path, files: &Manifest) -> Option<String> {
    const SIGNS: [&str; 6] = ["scm", "vcs", "dynamic-versioning", "dunamai", "pbr", "versioningit"];
    let describes_build =
        |path: &&str| ["pyproject.toml", "setup.py"].contains(&path.rsplit('/').next().unwrap_or(path));
    let paths = files.files.iter().map(|file| file.path.as_str()).filter(describes_build);
    let mut texts = paths.filter_map(|path| std::fs::read_to_string(dir.join(path)).ok());
    texts.any(|text| SIGNS.iter().any(|sign| text.contains(sign))).then(|| checkout::describe(dir))?
}

fn hash(client: &Client, dir: &Path, has_repositories: bool, is_quiet: bool) -> Result<DirSurvey, ClientError> {
    let bar = bar("packing", is_quiet);
    let progress = |PackProgress { bytes_done, bytes_total, .. }| {
        bar.set_length(bytes_total);
        bar.set_position(bytes_done);
    };
    let surveyed = survey(dir, &cache_file(dir), free_bytes(client.home()), has_repositories, progress)?;
    bar.finish_and_clear();
    Ok(surveyed)
}

/// Sends the manifest and the missing files.
async fn store(client: &mut Client, dir: &Path, bundle: Bundle, is_quiet: bool) -> Result<Sent, ClientError> {
    let Bundle { files, generated } = bundle;
    let surveyed = DirSurvey { dir: dir.to_owned(), manifest: files, ..DirSurvey::default() };
    let manifest = Bytes::from(codec::encode(&surveyed.manifest));
    let mut manifest_bytes = manifest.len() as u64;
    let response = client.send_bytes(Method::POST, "/bundles", "application/octet-stream", manifest).await?;
    let mut answer: BundleResponse = client.read_json(response).await?;
    let mut sent_bytes = 0;
    let list_of_times = surveyed.manifest.get(times::TIMES_FILE).and_then(proto::results::content);
    for (content, text) in generated {
        let Some(at) = answer.missing.iter().position(|missing| *missing == content) else { continue };
        let is_list = list_of_times.is_some_and(|list| list.to_string() == content);
        *(if is_list { &mut manifest_bytes } else { &mut sent_bytes }) += text.len() as u64;
        let route = format!("/blobs/{content}");
        let stored = client.send_bytes(Method::PUT, &route, "application/octet-stream", text.into()).await?;
        let _: BlobResponse = client.read_json(stored).await?;
        answer.missing.remove(at);
    }
    sent_bytes += upload(client, &surveyed, &answer, is_quiet).await?;
    Ok(Sent { answer, sent_bytes, manifest_bytes, checkout: None, files: surveyed.manifest })
}

/// Free disk space of the daemon, which runs on this machine. It is checked before a large directory is read.
pub fn free_bytes(home: &Path) -> u64 {
    let stat = rustix::fs::statvfs(home.join("blobs"));
    stat.map_or(u64::MAX, |stat| stat.f_bavail.saturating_mul(stat.f_frsize).saturating_sub(RESERVE_BYTES))
}

/// Sends the missing files and returns their total size.
pub async fn upload(
    client: &mut Client,
    surveyed: &DirSurvey,
    response: &BundleResponse,
    is_quiet: bool,
) -> Result<u64, ClientError> {
    if response.missing.is_empty() {
        return Ok(0);
    }
    let mut missing: HashMap<ContentId, &str> =
        response.missing.iter().filter_map(|text| Some((text.parse().ok()?, text.as_str()))).collect();
    // In the order of their paths, the files are read from one directory after the other.
    let wanted = Vec::from_iter(surveyed.manifest.files.iter().filter_map(|file| {
        let FileKind::File { content, size, .. } = file.kind else { return None };
        Some((missing.remove(&content)?, surveyed.dir.join(os_path(&file.path)), size))
    }));
    let total: u64 = wanted.iter().map(|(_, _, size)| size).sum();
    let bar = bar("sending", is_quiet);
    bar.set_length(total);
    let wanted = wanted.iter().map(|(id, path, size)| (*id, path.as_path(), *size));
    for (id, path, size) in batches::send(client, wanted, response.batch_bytes_max, &bar).await? {
        let mut wait = crate::connection::restarts::RestartWait::default();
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
fn changed(error: ClientError, path: &Path) -> ClientError {
    match error {
        ClientError::Refused(body) if body.code == ErrorCode::BadInput => ClientError::Refused(ErrorBody {
            message: format!("{} changed while it was sent", path.display()),
            hint: "submit again when no program writes to it, or exclude it with .fnodeignore".to_owned(),
            ..body
        }),
        error => error,
    }
}

pub async fn put(
    client: &mut Client,
    id: &str,
    path: &Path,
    size: u64,
    bar: &ProgressBar,
) -> Result<BlobResponse, ClientError> {
    let remedy = "change its permissions, or leave it out with .fnodeignore";
    let unreadable = |source| ClientError::File { verb: "read", path: path.to_owned(), source, remedy };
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_the_changed_file() {
        let error = changed(
            ClientError::Refused(ErrorBody::bad_input("the received data has the hash 1, not 2", "")),
            Path::new("a/b"),
        );
        assert!(error.to_string().starts_with("a/b changed while it was sent; submit again when"), "{error}");
        let full = ClientError::Refused(ErrorBody::new(ErrorCode::DiskFull, "full", ""));
        assert_eq!(changed(full, Path::new("a/b")).to_string(), "full");
    }
}
