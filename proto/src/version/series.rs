//! Where the documents of a name are. They are stored under a *key* that never changes, so jobs and services keep
//! their versions when a name moves to another project.
//!
//! A key is the full name at the time of its first version, such as `vision/train`. Releases up to 0.6.0 used the bare
//! name. Only the [`Asset`] says in which project a series is now.

use super::{Asset, AssetKind, assets};
use crate::history::collection::{Collection, Documents};
use crate::history::event::Event;
use crate::scope::FullName;

/// A name of a project, with the key of its versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Series {
    pub key: String,
    pub asset: Asset,
}

impl Series {
    #[must_use]
    pub fn full_name(&self) -> FullName {
        FullName::new(&self.asset.project, bare_name(&self.key))
    }
}

/// The name in a key or in a full name.
#[must_use]
pub fn bare_name(text: &str) -> &str {
    text.rsplit('/').next().unwrap_or(text)
}

/// The text with which a stored request names a series. It means the same in all projects, and after a move.
#[must_use]
pub fn lasting_name(key: &str) -> String {
    format!("/{key}")
}

/// The keys of all series with one name, as empty documents. A bare key is not listed.
fn keys(kind: AssetKind, name: &str) -> Collection<String> {
    Collection::plain("series").of(format!("{}/{name}", kind.plural()))
}

/// The event after which [`named`] finds a series.
#[must_use]
pub fn listing(kind: AssetKind, key: &str) -> Event {
    keys(kind, bare_name(key)).put(key, &String::new())
}

/// The reverse of [`listing`].
#[must_use]
pub fn unlisting(kind: AssetKind, key: &str) -> Event {
    keys(kind, bare_name(key)).delete(key)
}

/// The series of all projects that have a bare `name`, also those whose versions were all removed.
pub fn named<D: Documents>(from: &D, kind: AssetKind, name: &str) -> Result<Vec<Series>, D::Error> {
    let mut all_keys = keys(kind, name).names(from)?;
    all_keys.insert(name.to_owned());
    let mut found = Vec::new();
    for key in all_keys {
        found.extend(assets(kind).get(from, &key)?.map(|asset| Series { key, asset }));
    }
    Ok(found)
}

/// The key for a name that its project does not have yet. Both sides of a partition choose the same one.
/// If `vision/train` has moved away, the next `train` of that project gets `vision~2/train`.
#[must_use]
pub fn free_key(FullName { project, name }: &FullName, taken: &[Series]) -> String {
    let mut key = format!("{project}/{name}");
    for number in 2.. {
        if taken.iter().all(|series| series.key != key) {
            break;
        }
        key = format!("{project}~{number}/{name}");
    }
    key
}
