//! The one place that keeps the private files of a job from other users. A route that shows files gets them from
//! [`submitted`] or [`outputs`]. A route that takes a hash asks [`withheld`] or [`require_bundle`].
//!
//! An admin sees private files only while acting for their user, as with `FNODE_USER`.

use std::collections::{BTreeMap, HashSet};

use api::error::{ErrorBody, ErrorCode};
use daemon::{NodeError, NodeHandle, private_files};
use proto::directory::private::{PRIVATE_FILE, PrivateFiles};
use proto::model::blob::FileKind;
use proto::model::codec::to_text;
use proto::version::Version;
use proto::version::series::bare_name;
use proto::{ContentId, GroupSpec, Manifest, ManifestFile};

use super::{current, may_name, to_check};
use crate::error::ApiError;

/// The user for whom the request acts.
fn viewer() -> Option<String> {
    current().map(|rights| rights.names.user.clone())
}

/// Whether the caller may see the private files of `user`. The node itself sees all.
pub fn sees_files_of(user: &str) -> bool {
    to_check().is_ok_and(|rights| rights.is_none_or(|rights| rights.names.user == user))
}

/// The private files of a manifest with a user's directory.
pub async fn of_directory(node: &NodeHandle, files: &Manifest) -> Result<PrivateFiles, NodeError> {
    private_files::of_directory(node.replication(), node.blobs(), files).await
}

/// The private files among the outputs of a job, and their user.
pub async fn of_outputs(
    node: &NodeHandle,
    spec: &GroupSpec,
    outputs: &Manifest,
) -> Result<(PrivateFiles, String), NodeError> {
    private_files::of_outputs(node.replication(), node.blobs(), spec, outputs).await
}

/// Those of the `files` that `user` has submitted which the caller may not see.
pub(crate) async fn hidden(node: &NodeHandle, user: &str, files: &Manifest) -> Result<PrivateFiles, NodeError> {
    if sees_files_of(user) { Ok(PrivateFiles::default()) } else { of_directory(node, files).await }
}

/// What the caller sees of the `files` that `user` has submitted.
pub async fn submitted(node: &NodeHandle, user: &str, files: Manifest) -> Result<Manifest, NodeError> {
    Ok(hidden(node, user, &files).await?.hide(files))
}

/// What the caller sees of the outputs of a job.
pub(crate) async fn outputs(node: &NodeHandle, spec: &GroupSpec, mut files: Manifest) -> Result<Manifest, NodeError> {
    let is_own = sees_files_of(&spec.user);
    let mut hidden = PrivateFiles::default();
    // With the cache, the outputs can be those of a colleague's job.
    if !is_own || spec.options.cache.is_some() {
        let (private, user) = of_outputs(node, spec, &files).await?;
        if !sees_files_of(&user) {
            hidden = private;
        }
    }
    if let Some(bundle) = spec.bundle.filter(|_| !is_own && !files.removed.is_empty()) {
        let given = async { of_directory(node, &node.replication().fetch_manifest(bundle.manifest).await?).await };
        match given.await {
            Ok(private) => files.removed.retain(|path| !private.contains(path)),
            Err(error) => {
                tracing::debug!(%error, "cannot tell which of the removed files are private");
                files.removed.clear();
            }
        }
    }
    Ok(hidden.hide(files))
}

/// Adds the list of their `private` files to the `files` of new work.
pub fn with_list(node: &NodeHandle, files: &Manifest, private: &PrivateFiles) -> Result<Manifest, NodeError> {
    if *private == PrivateFiles::default() && blobs::private_file_sources(files).is_empty() {
        return Ok(files.clone());
    }
    let text = to_text(private);
    let content = node.blobs().put_bytes(text.as_bytes())?;
    let kind = FileKind::File { content, size: text.len() as u64, executable: false };
    let list = vec![ManifestFile { path: PRIVATE_FILE.to_owned(), kind }];
    Ok(files.overlaid(&Manifest { files: list, removed: Vec::new() }))
}

/// The submitted `files` of the job `maker`, for work of `user` that only loads a model of that job.
pub async fn code_for(
    node: &NodeHandle,
    maker: &GroupSpec,
    user: &str,
    files: Manifest,
) -> Result<Manifest, NodeError> {
    if maker.user == user {
        return Ok(files);
    }
    let private = of_directory(node, &files).await?;
    with_list(node, &private.hide(files), &PrivateFiles::default())
}

/// Lets the caller get these contents by their hashes, because it has sent them or may see a list with them.
pub(crate) fn allow(node: &NodeHandle, contents: impl IntoIterator<Item = ContentId>) {
    if let Some(user) = viewer() {
        node.private_hashes().add_claims(&user, contents);
    }
}

/// Like [`allow`], for the files of a list that the caller gets.
pub(crate) async fn allow_listed(node: &NodeHandle, files: &Manifest) -> Result<(), NodeError> {
    node.private_hashes().follow_jobs().await?;
    allow(node, files.contents().map(|(id, _)| id));
    Ok(())
}

/// Lets the caller get a version that it may read by hashes. A version can have millions of files, so only those are
/// noted that would be withheld.
pub async fn allow_version(node: &NodeHandle, manifest: ContentId) -> Result<(), NodeError> {
    let Some(user) = viewer() else { return Ok(()) };
    if node.private_hashes().has_others(&user).await? {
        let files = node.replication().fetch_manifest(manifest).await?;
        allow(node, withheld(node, files.contents().map(|(id, _)| id).chain([manifest])).await?);
    }
    Ok(())
}

/// Lets the caller use a manifest, because it has all the files or may read them.
pub fn allow_bundle(node: &NodeHandle, manifest: ContentId) {
    if let Some(user) = viewer() {
        node.private_hashes().add_bundle(&user, manifest);
    }
}

/// Those of `contents` that the caller cannot get by their hashes. For the caller, the node does not have them.
pub(crate) async fn withheld(
    node: &NodeHandle,
    contents: impl IntoIterator<Item = ContentId>,
) -> Result<HashSet<ContentId>, NodeError> {
    match viewer() {
        Some(user) => node.private_hashes().withheld(&user, contents).await,
        None => Ok(HashSet::new()),
    }
}

/// Like [`withheld`], for blobs that the caller wants to read. All readers of a job know the id of its manifest, so a
/// manifest is examined at once.
pub(crate) async fn withheld_blobs(node: &NodeHandle, ids: &[ContentId]) -> Result<HashSet<ContentId>, NodeError> {
    let Some(user) = viewer() else { return Ok(HashSet::new()) };
    node.private_hashes().read_among(&user, ids).await?;
    withheld(node, ids.iter().copied()).await
}

/// Fails if a request names a bundle with private files that neither the caller has, nor the user `owner` for whom it may
/// act. A text that is no id passes, because its handler has the better message.
pub async fn require_bundle(node: &NodeHandle, bundle: &str, owner: &str) -> Result<(), ApiError> {
    let (Some(caller), Ok(manifest)) = (viewer(), bundle.parse()) else { return Ok(()) };
    if may_have(node, &caller, manifest).await?
        || (owner != caller && may_name(owner) && may_have(node, owner, manifest).await?)
    {
        return Ok(());
    }
    Err(refusal())
}

async fn may_have(node: &NodeHandle, user: &str, manifest: ContentId) -> Result<bool, NodeError> {
    let hashes = node.private_hashes();
    if hashes.has_bundle(user, manifest) || !hashes.has_others(user).await? {
        return Ok(true);
    }
    if let Some(is_allowed) = hashes.may_have_stored(user, manifest).await? {
        return Ok(is_allowed);
    }
    let files = match node.replication().fetch_manifest(manifest).await {
        Ok(files) => files,
        // The handler fails in the same way, and tells the client to send the bundle.
        Err(NodeError::Unreachable(_) | NodeError::Unknown(_)) => return Ok(true),
        Err(error) => return Err(error),
    };
    Ok(hashes.withheld(user, files.contents().map(|(id, _)| id)).await?.is_empty())
}

/// Fails if `spec` would give its user the private files of other work, from its bundle or from a checkpoint.
pub(crate) async fn require_own_files(node: &NodeHandle, spec: &GroupSpec) -> Result<(), ApiError> {
    let hashes = node.private_hashes();
    // A caller who has all the files may give them to the user for whom it submits.
    let sender = viewer().unwrap_or_default();
    if let Some(bundle) = spec.bundle.filter(|bundle| !hashes.has_bundle(&sender, bundle.manifest))
        && hashes.may_have_stored(&spec.user, bundle.manifest).await? == Some(false)
    {
        return Err(refusal());
    }
    let Some(resume) = &spec.options.resume else { return Ok(()) };
    let Some(earlier) = node.group(resume.job.group)?.and_then(|group| group.submitted) else { return Ok(()) };
    let earlier = &earlier.spec;
    if let Some(bundle) = earlier.bundle.filter(|_| earlier.user != spec.user && earlier.options.checkpoint.is_some()) {
        let files = node.replication().fetch_manifest(bundle.manifest).await?;
        if of_directory(node, &files).await?.entries(&files).any(|file| earlier.options.is_saved(&file.path)) {
            let message = format!("the checkpoint of job {} has private files of {}", resume.job, earlier.user);
            let hint = format!("get its results with fnode job get {}, and submit your own directory", resume.job);
            return Err(ErrorBody::new(ErrorCode::Forbidden, message, hint).into());
        }
    }
    Ok(())
}

/// Fails if `user` may not have all files of the work `earlier`.
pub async fn require_files_of(node: &NodeHandle, earlier: &GroupSpec, user: &str) -> Result<(), ApiError> {
    let Some(bundle) = earlier.bundle.filter(|_| earlier.user != user) else { return Ok(()) };
    node.private_hashes().add_manifest(bundle.manifest, &earlier.user);
    if may_have(node, user, bundle.manifest).await? { Ok(()) } else { Err(refusal()) }
}

/// The Python package sends a small function in one of these variables, with its globals and arguments.
const FUNCTION_VARIABLES: [&str; 2] = ["FOUNDATIONS_FUNCTION", "FOUNDATIONS_CALLS"];

/// Removes the sent function from the `variables` of a job of `user`, unless the caller is that user.
pub(crate) fn hide_function(mut variables: BTreeMap<String, String>, user: &str) -> BTreeMap<String, String> {
    if !sees_files_of(user) {
        variables.retain(|name, _| !FUNCTION_VARIABLES.contains(&name.as_str()));
    }
    variables
}

/// Fails if `spec`, which is a copy of work of `owner`, would give a sent function to another user.
pub(crate) fn require_own_function(spec: &GroupSpec, owner: &str) -> Result<(), ApiError> {
    if spec.user == owner || !FUNCTION_VARIABLES.iter().any(|name| spec.env.contains_key(*name)) {
        return Ok(());
    }
    let message = format!("this work runs a function whose globals and arguments are private to {owner}");
    Err(ErrorBody::new(ErrorCode::Forbidden, message, "run the script that has sent it").into())
}

/// Whether the dataset with this key has the large arguments of an executor. Its name is `executor-HASH-DAY`.
pub(crate) fn has_arguments(key: &str) -> bool {
    let is_part = |part: &str| part.len() == 8 && proto::image::is_hex(part);
    let parts = bare_name(key).strip_prefix("executor-").and_then(|rest| rest.split_once('-'));
    parts.is_some_and(|(hash, day)| is_part(hash) && is_part(day))
}

/// Fails if a version has the arguments of another user's executor.
pub(crate) fn require_own_arguments(key: &str, version: &Version) -> Result<(), ApiError> {
    if !has_arguments(key) || sees_files_of(&version.user) {
        return Ok(());
    }
    let message = format!("the arguments of these calls are private to {}", version.user);
    Err(ErrorBody::new(ErrorCode::Forbidden, message, "ask that user for them").into())
}

pub(crate) fn refusal() -> ApiError {
    let message = "this work has private files of another user, and would not compute the same without them";
    let hint = "give your own directory, as with fnode job rerun --fresh DIR, or ask that user to list them under \
                shared in fnode.toml and submit again";
    ErrorBody::new(ErrorCode::Forbidden, message, hint).into()
}
