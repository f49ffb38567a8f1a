//! What `--files` and `--cache` mean for a submission: a smaller bundle, and no inputs that go unnoticed.

use api::error::ErrorBody;
use api::submit::{Choices, SubmitRequest};
use daemon::{NodeError, NodeHandle};
use local::selection::{Selection, words};
use proto::model::blob::FileKind;
use proto::reuse::obstacle;
use proto::reuse::untraced::{is_outside, named_outside, obstacle_to_tracing};
use proto::{GroupSpec, Manifest};

use crate::auth::blocking::blocking;
use crate::error::ApiError;

const AS_DATASET: &str = "add the data with fnode dataset add and use --dataset, or run it without the cache";
/// In code, a path below one of these is no route of a server, even if this node lacks the directory.
const USUAL_MOUNTS: [&str; 8] = ["data", "datasets", "scratch", "nfs", "gpfs", "lustre", "shared", "Users"];
/// The files that are searched for paths, and the maximum of their number and of each size.
const SEARCHED: [&str; 8] = [".py", ".sh", ".R", ".jl", ".yaml", ".yml", ".toml", ".json"];
const SEARCHED_MAX: (usize, u64) = (500, 1 << 20);

/// Replaces the bundle of a request by the part that its `files` and its `writes` leave.
pub(crate) async fn narrow(node: &NodeHandle, request: &mut SubmitRequest) -> Result<(), ApiError> {
    if (request.files.is_empty() && request.writes.is_empty()) || request.bundle.is_empty() {
        return Ok(());
    }
    let (all, node, job) = (super::bundle_of(node, &request.bundle).await?.1, node.clone(), request.clone());
    let select = move || {
        let read = |path: &str| text_of(&node, &all, path);
        let mut selection = Selection::of(all.clone(), &job, &read)?;
        for text in selection.finish(&read)? {
            node.blobs().put_bytes(text.as_bytes()).map_err(NodeError::from)?;
        }
        let Selection { files, is_listed, .. } = selection;
        let mut job = job.clone();
        job.checkout.iter_mut().filter(|_| is_listed).for_each(|checkout| checkout.diff = None);
        job.bundle = node.blobs().put_bytes(&proto::model::codec::encode(&files)).map_err(NodeError::from)?.to_string();
        Ok::<_, ApiError>(job)
    };
    *request = blocking(select).await?;
    Ok(())
}

/// Empty if the file is missing or large.
pub(crate) fn text_of(node: &NodeHandle, files: &Manifest, path: &str) -> String {
    let Some(&FileKind::File { content, .. }) = files.get(path).map(|it| &it.kind) else { return String::new() };
    String::from_utf8_lossy(&node.blobs().read_small(content, SEARCHED_MAX.1).unwrap_or_default()).into_owned()
}

/// Refuses a job with `--cache` whose inputs cannot be seen, and notes whom this node trusts.
pub(super) fn fit_to_cache(node: &NodeHandle, spec: &mut GroupSpec, files: Option<&Manifest>) -> Result<(), ErrorBody> {
    if spec.options.cache.is_none() {
        return Ok(());
    }
    let refuse = |what: String, hint| Err(ErrorBody::bad_input(format!("--cache cannot see {what}"), hint));
    let outside = named_outside(spec, files.unwrap_or(&Manifest::default()));
    if let Some((input, why)) = outside.as_ref().zip(why_untraced(spec)) {
        return refuse(format!("whether {input} has changed, because the job {why}"), AS_DATASET);
    }
    if let Some(image) = proto::image::of(spec).filter(|it| it.manifest.is_empty() && !it.name.contains("@sha256:")) {
        return refuse(
            format!("which image {} a node will pull", image.name),
            "name its digest, or store it with fnode image add",
        );
    }
    if spec.env.contains_key(proto::model::place::VARIABLES[0]) {
        return Err(ErrorBody::bad_input(
            "a reused job writes no archive",
            "leave out --archive, or run it without the cache",
        ));
    }
    spec.edit_options(|options| options.cache_trust = node.cache().trusted_users());
    Ok(())
}

fn why_untraced(spec: &GroupSpec) -> Option<&'static str> {
    obstacle_to_tracing(spec, Choices::of(&spec.env).is_untraced)
}

/// The first paths outside of a job that its code names. Blocks.
fn path_in_code(node: &NodeHandle, files: &Manifest) -> Option<String> {
    let is_directory = |top: &str| USUAL_MOUNTS.contains(&top) || std::path::Path::new("/").join(top).is_dir();
    let is_path =
        |word: &&str| is_outside(word) && (!word.starts_with('/') || word.split('/').nth(1).is_some_and(is_directory));
    let code =
        files.files.iter().filter(|it| !it.path.starts_with('.') && SEARCHED.iter().any(|end| it.path.ends_with(end)));
    let found = code.take(SEARCHED_MAX.0).filter_map(|file| {
        let text = text_of(node, files, &file.path);
        let path = text.lines().filter(|line| !line.trim_start().starts_with('#')).flat_map(words).find(is_path)?;
        Some(format!("{path:.200} (in {})", file.path))
    });
    found.take(5).reduce(|all, next| format!("{all}, {next}"))
}

/// What the user of `--cache` must know about a job that is accepted.
pub(super) async fn warning(node: &NodeHandle, spec: &GroupSpec) -> Option<String> {
    spec.options.cache?;
    if let Some(why) = obstacle(spec) {
        return Some(format!("--cache has no effect, because {why}"));
    }
    // A trace shows what a job really reads, so only an untraced one needs these guesses.
    why_untraced(spec)?;
    let sweep = proto::sweep::Definition::of(spec).map(|it| proto::version::to_text(&it));
    // The packages beside the program count.
    let is_surveyed = spec.command.first().is_some_and(|program| program.contains("/bin/python"));
    let texts =
        spec.command.iter().skip(is_surveyed.into()).chain(spec.env.values()).chain([&spec.params_json]).chain(&sweep);
    let is_unseen = |word: &&str| (spec.image.is_none() && is_outside(word)) || word.contains("://");
    let mut unseen = texts.flat_map(|text| words(text)).find(is_unseen).map(str::to_owned);
    if unseen.is_none() && spec.image.is_none() {
        let (files, node) = (node.replication().fetch_manifest(spec.bundle?.manifest).await.ok()?, node.clone());
        unseen = daemon::spawn::blocking(move || path_in_code(&node, &files)).await.ok()?;
    }
    Some(format!("--cache does not notice changes of {}, and a reused job writes nothing there", unseen?))
}
