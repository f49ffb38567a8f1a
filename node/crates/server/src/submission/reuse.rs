//! What `--files` and `--cache` mean for a submission: a smaller bundle, and no inputs that a key cannot contain.

use api::error::ErrorBody;
use api::submit::{Packages, SubmitRequest};
use daemon::{NodeError, NodeHandle};
use proto::reuse::{DIFF_FILE, leaving_link, obstacle};
use proto::version::Pattern;
use proto::{GroupSpec, Manifest};

use crate::auth::blocking::blocking;
use crate::error::ApiError;

/// The files that a tool reads together with the one that lists the packages.
const OF_PROJECT: [&str; 6] = ["pyproject.toml", "uv.lock", "poetry.lock", "setup.py", "setup.cfg", ".python-version"];
/// The starts of the files that clients add to a bundle.
const GENERATED: [&str; 2] = [".fnode.", "foundations_function-"];
const AS_DATASET: &str = "add the data with fnode dataset add and use --dataset, or leave out --cache";

/// Replaces the bundle of a request by the part that its `files` name. The files that list its packages stay.
pub(crate) async fn narrow(node: &NodeHandle, request: &mut SubmitRequest) -> Result<(), ApiError> {
    if request.files.is_empty() || request.bundle.is_empty() {
        return Ok(());
    }
    let (mut files, mut patterns) = (super::bundle_of(node, &request.bundle).await?.1, Vec::new());
    for text in &request.files {
        let pattern = Pattern::parse(text).map_err(NodeError::from)?;
        if !files.files.iter().any(|file| pattern.matches(&file.path)) {
            let hint = "correct it; to give earlier work further files, add --fresh";
            return Err(ErrorBody::bad_input(format!("--files {text} matches no submitted file"), hint).into());
        }
        patterns.push(pattern);
    }
    let chosen = if let Packages::File(path) = request.packages() { Some(path) } else { None };
    let list = request.environment.as_ref().map(|it| it.path.clone()).or(chosen).unwrap_or_default();
    let (dir, name) = list.split_at(list.rfind('/').map_or(0, |at| at + 1));
    let is_of_project =
        |path: &str| OF_PROJECT.contains(&name) && path.strip_prefix(dir).is_some_and(|it| OF_PROJECT.contains(&it));
    let is_implied =
        |path: &str| path == list || is_of_project(path) || GENERATED.iter().any(|start| path.starts_with(start));
    files.files.retain(|it| {
        it.path != DIFF_FILE && (is_implied(&it.path) || patterns.iter().any(|pattern| pattern.matches(&it.path)))
    });
    let blobs = node.blobs().clone();
    request.bundle =
        blocking(move || blobs.put_bytes(&proto::codec::encode(&files)).map_err(NodeError::from)).await?.to_string();
    request.checkout.iter_mut().for_each(|checkout| checkout.diff = None);
    Ok(())
}

/// Refuses a job with `--cache` whose inputs cannot be seen, and notes whom this node trusts.
pub(super) fn fit_to_cache(node: &NodeHandle, spec: &mut GroupSpec, files: Option<&Manifest>) -> Result<(), ErrorBody> {
    if spec.options.cache.is_none() {
        return Ok(());
    }
    let refuse = |what: String, hint| Err(ErrorBody::bad_input(format!("--cache cannot see {what}"), hint));
    if let Some(path) = spec.requirement.data.first() {
        return refuse(format!("whether --data {path} has changed"), AS_DATASET);
    }
    if let Some(link) = files.and_then(leaving_link) {
        return refuse(format!("the target of the link {link}, which leads out of the directory"), AS_DATASET);
    }
    let arguments =
        spec.command.iter().skip(1).filter(|word| spec.image.is_none() && !word.contains(char::is_whitespace));
    if let Some(path) = arguments.filter_map(|word| word.rsplit('=').next()).find(|word| is_outside(word)) {
        return refuse(format!("{path}, which is outside of the job's directory"), AS_DATASET);
    }
    if let Some(image) = proto::image::of(spec).filter(|it| it.manifest.is_empty() && !it.name.contains("@sha256:")) {
        return refuse(
            format!("which image {} a node will pull", image.name),
            "name its digest, or store it with fnode image add",
        );
    }
    if spec.env.contains_key(objects::VARIABLES[0]) {
        return Err(ErrorBody::bad_input("a reused job writes no archive", "leave out --archive or --cache"));
    }
    spec.edit_options(|options| options.cache_trust = node.cache().trusted_users());
    Ok(())
}

/// Whether a word looks like the path of data on a node. Programs and devices are no data.
fn is_outside(word: &str) -> bool {
    let rest = ["/", "~/", "$HOME/"].iter().find_map(|start| word.strip_prefix(start));
    rest.is_some_and(|rest| rest.starts_with(|c: char| c.is_alphabetic() || c == '.'))
        && !["/dev/", "/proc/", "/sys/"].iter().any(|start| word.starts_with(start))
        && !word.contains("/bin/")
}

/// What the user of `--cache` must know about a job that is accepted.
pub(super) fn warning(spec: &GroupSpec) -> Option<String> {
    spec.options.cache?;
    if let Some(why) = obstacle(spec) {
        return Some(format!("--cache has no effect, because {why}"));
    }
    let texts = spec.command.iter().chain(spec.env.values()).chain([&spec.params_json]);
    let mut words = texts.flat_map(|text| text.split(|c: char| c.is_whitespace() || "\"'=<>;,()|&".contains(c)));
    let unseen = words.find(|word| (spec.image.is_none() && is_outside(word)) || word.contains("://"))?;
    Some(format!("--cache does not notice changes of {unseen}, and a reused job writes nothing there"))
}
