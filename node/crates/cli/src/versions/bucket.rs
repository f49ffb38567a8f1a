//! Downloads an object, or all below a prefix, with the credentials of the user.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _};
use objects::{Credentials, ForeignObject, Objects, Patience, StorageError, Why};
use proto::ContentId;
use proto::model::place::Place;
use proto::version::Pattern;

use super::download::Staging;
use crate::output::say;
use api::error::{ErrorBody, ErrorCode};
use client::error::ClientError;
use client::report::bar;

const AT_ONCE: usize = 8;
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// Returns the path of the file or the directory. `of_node` is the node's file with credentials.
pub(super) async fn download(
    place: &Place,
    pattern: &str,
    of_node: PathBuf,
    staging: &Staging,
    is_quiet: bool,
) -> Result<PathBuf, ClientError> {
    let failed =
        |error: StorageError| ClientError::Refused(ErrorBody::new(ErrorCode::Unreachable, error.to_string(), ""));
    let pattern = Pattern::parse(pattern).map_err(|error| ClientError::Wrong(error.to_string()))?;
    // The user then means another store than the node. Their keys and end points must not be mixed.
    let has_own_store = place.account_variables().iter().any(|name| std::env::var_os(name).is_some());
    // Only the owner of the node can open the file.
    let is_used = !has_own_store && fs::File::open(&of_node).is_ok();
    let credentials = Credentials::read(&if is_used { of_node } else { PathBuf::new() });
    let patience = Patience::new(OUTAGE_MAX, Box::new(|line| say(&format!("fnode: {line}"))));
    let objects =
        Objects::new(credentials.map_err(|error| ClientError::Wrong(error.to_string()))?).with_patience(patience);
    let mut all = objects.foreign(place).await.map_err(failed)?;
    all.retain(|object| object.path.is_empty() || pattern.matches(&object.path));
    let (files, bar) = (staging.empty("files")?, bar("downloading", is_quiet));
    let path_of = |it: &ForeignObject| files.join(if it.path.is_empty() { it.file_name() } else { &it.path });
    bar.set_length(all.iter().map(ForeignObject::size).sum());
    let fetch = async |object: &ForeignObject| {
        let (part, path) = (staging.dir.join(ContentId::of(object.identity().as_bytes()).to_string()), path_of(object));
        let unwritable = |source| staging.unwritable(source);
        let mut file = fs::OpenOptions::new().create(true).append(true).open(&part).map_err(unwritable)?;
        let have = file.metadata().map_err(unwritable)?.len();
        bar.inc(have);
        if have < object.size() {
            let take = |data: &[u8]| file.write_all(data).map(|()| bar.inc(data.len() as u64)).map_err(Why::Disk);
            objects.read_foreign(place, object, have, take).await.map_err(failed)?;
        }
        let linked = fs::create_dir_all(path.parent().unwrap_or(&files)).and_then(|()| fs::hard_link(part, &path));
        linked.map_err(|source| ClientError::File {
            verb: "create",
            path,
            source,
            remedy: "leave it out with --pattern",
        })
    };
    futures::stream::iter(&all).map(|object| fetch(object)).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
    bar.finish_and_clear();
    match all.as_slice() {
        [] => Err(ClientError::usage(format!("{place} has no files to add"), "check the path and --pattern")),
        [one] if one.path.is_empty() => Ok(path_of(one)),
        _ => Ok(files),
    }
}
