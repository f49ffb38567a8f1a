//! Datasets and models: names for series of versions. This file has the documents that describe them, and the rules
//! that give every node the same labels from the same documents. `docs/design/versions.md` explains the design.

mod copies;
mod pattern;
mod reference;
pub mod series;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::history::collection::{Collection, Documents};
use crate::history::event::Event;
use crate::history::record::rank;
use crate::injected_bug::{InjectedBug, is_injected};
pub use crate::model::codec::{from_text, to_text};
use crate::model::input::as_text;
pub use crate::model::input::{AssetKind, Input};
use crate::model::role::JsonText;
use crate::{ContentId, GroupSpec, NodeId};
pub use pattern::Pattern;
pub use reference::{Reference, Selector, VersionError, check_alias, check_full_name, check_name};

/// The collection of [`Pin`]s.
pub const PINS: Collection<Pin> = Collection::json(crate::history::erasure::PIN_DOCUMENTS);

/// The collection with the [`History`] of a series. `name` is [its key](series).
#[must_use]
pub fn collection(kind: AssetKind, name: &str) -> Collection<String> {
    Collection::plain(kind.plural()).of(name)
}

/// The events after which the pins whose names begin with `prefix` are those of `manifests`. Users see `holder`.
pub fn pin_changes<D: Documents>(
    from: &D,
    prefix: &str,
    holder: &str,
    manifests: impl IntoIterator<Item = ContentId>,
) -> Result<Vec<Event>, D::Error> {
    let pin = |manifest| (format!("{prefix}{manifest}"), Pin { manifest, service: holder.to_owned() });
    let mut wanted: BTreeMap<String, Pin> = manifests.into_iter().map(pin).collect();
    let surplus =
        PINS.names(from)?.into_iter().filter(|name| name.starts_with(prefix) && wanted.remove(name).is_none());
    let mut events: Vec<Event> = surplus.map(|name| PINS.delete(name)).collect();
    events.extend(wanted.iter().map(|(name, pin)| PINS.put(name, pin)));
    Ok(events)
}

/// All datasets or all models, by [their keys](series). This includes those whose versions were all removed.
#[must_use]
pub fn assets(kind: AssetKind) -> Collection<Asset> {
    Collection::json(kind.plural())
}

/// What all versions of a name have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Asset {
    pub project: String,
    pub owner: String,
    pub description: String,
    pub tags: BTreeSet<String>,
}

/// One version. Its number and its hash are in the name of its document, so no write can change them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Version {
    #[serde(skip)]
    pub number: u64,
    #[serde(skip)]
    pub manifest: ContentId,
    /// `v3`, or `v3-1a2b` if an older version has the same number.
    #[serde(skip)]
    pub label: String,
    pub files: u32,
    pub total_bytes: u64,
    pub is_file: bool,
    pub user: String,
    pub added_unix_ms: u64,
    /// Id of the job that made it. Empty if none.
    pub job: String,
    /// The address that it was copied from. Empty if none.
    pub source: String,
    /// The node on which that job has run, if it has added the version itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub worker: Option<NodeId>,
    /// The id of the request that has added it, if that came from a job. A repeated request finds its version by this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<String>,
}

impl Default for Version {
    fn default() -> Self {
        Self {
            number: 0,
            manifest: ContentId([0; 32]),
            label: String::new(),
            files: 0,
            total_bytes: 0,
            is_file: false,
            user: String::new(),
            added_unix_ms: 0,
            job: String::new(),
            source: String::new(),
            worker: None,
            request: None,
        }
    }
}

impl Version {
    /// Tells it from all other versions of its name.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}-{}", self.number, self.manifest)
    }

    /// The name and the text of the document that adds this version.
    #[must_use]
    pub fn document(&self) -> (String, String) {
        (format!("version/{}", self.key()), to_text(self))
    }

    /// The name and the text of the document that removes this version.
    #[must_use]
    pub fn removal(&self) -> (String, String) {
        (format!("removed/{}", self.key()), "{}".to_owned())
    }

    fn read(key: &str, text: &str) -> Option<Self> {
        let (number, manifest) = key.split_once('-')?;
        let version = Self { number: number.parse().ok()?, manifest: manifest.parse().ok()?, ..from_text(text)? };
        (version.key() == key).then_some(version)
    }
}

/// The name of the document of an alias. Its text is the hash of a version.
#[must_use]
pub fn alias_document(alias: &str) -> String {
    format!("alias/{alias}")
}

/// The name of the document that says which of several versions with equal content an alias means. Its text is a
/// [`Version::key`].
#[must_use]
pub fn alias_version_document(alias: &str) -> String {
    format!("alias-version/{alias}")
}

/// The name of the document with the metadata of a version.
#[must_use]
pub fn metadata_document(manifest: ContentId) -> String {
    format!("metadata/{manifest}")
}

/// The versions and aliases of a name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    versions: Vec<Version>,
    aliases: BTreeMap<String, ContentId>,
    alias_versions: BTreeMap<String, String>,
    removed: BTreeSet<ContentId>,
    metadata: BTreeMap<ContentId, String>,
    /// The highest number, including those of removed versions.
    last_number: u64,
    /// The labels of the versions from copies of a job that do not count, with those that stand for them.
    superseded: BTreeMap<String, String>,
    /// The aliases that were set for a superseded version, with its label.
    moved_aliases: BTreeMap<String, String>,
    /// The labels of the versions from copies that do not count, if the copy that counts has added none.
    unreplaced: BTreeSet<String>,
}

impl History {
    /// Reads the names and texts of the documents in a [`collection`]. Their order has no effect.
    pub fn read(documents: impl IntoIterator<Item = (String, String)>) -> Self {
        let (mut history, mut removed) = (Self::default(), BTreeSet::new());
        for (name, text) in documents {
            match name.split_once('/') {
                Some(("version", key)) => history.versions.extend(Version::read(key, &text)),
                Some(("removed", key)) => removed.extend(Version::read(key, &text).map(|it| (it.number, it.manifest))),
                Some(("alias", alias)) => history.aliases.extend(text.parse().ok().map(|id| (alias.to_owned(), id))),
                Some(("alias-version", alias)) => history.alias_versions.extend([(alias.to_owned(), text)]),
                Some(("metadata", hash)) => history.metadata.extend(hash.parse().ok().map(|id| (id, text))),
                _ => {}
            }
        }
        history.versions.sort_by_key(|version| (version.number, version.added_unix_ms, version.manifest));
        // Removed versions take part, so that a removal never changes the label of another version.
        history.versions.chunk_by_mut(|a, b| a.number == b.number).for_each(set_labels);
        let numbers = history.versions.iter().map(|version| version.number).chain(removed.iter().map(|key| key.0));
        history.last_number = numbers.max().unwrap_or(0);
        history.versions.retain(|version| !removed.contains(&(version.number, version.manifest)));
        let existing: BTreeSet<ContentId> = history.versions.iter().map(|version| version.manifest).collect();
        history.aliases.retain(|_, manifest| existing.contains(manifest));
        history.removed = removed.iter().map(|key| key.1).filter(|manifest| !existing.contains(manifest)).collect();
        history
    }

    /// The versions that were not removed, the oldest first.
    #[must_use]
    pub fn versions(&self) -> &[Version] {
        &self.versions
    }

    /// The aliases whose versions exist.
    #[must_use]
    pub fn aliases(&self) -> &BTreeMap<String, ContentId> {
        &self.aliases
    }

    #[must_use]
    pub fn metadata(&self, manifest: ContentId) -> BTreeMap<String, Value> {
        self.metadata.get(&manifest).and_then(|text| from_text(text)).unwrap_or_default()
    }

    /// The first number above all that were ever used.
    #[must_use]
    pub fn next_number(&self) -> u64 {
        self.last_number.saturating_add(1)
    }

    /// The newest version with this content.
    #[must_use]
    pub fn with_content(&self, manifest: ContentId) -> Option<&Version> {
        self.versions.iter().rfind(|version| version.manifest == manifest)
    }

    /// The label that means the same version as `selector` for ever. `None` unless that is the label of a version.
    #[must_use]
    pub fn lasting_label(&self, selector: &Selector) -> Option<String> {
        let version = self.resolve(selector).ok().filter(|_| matches!(selector, Selector::Label(_)))?;
        Some(format!("v{}", version.key()))
    }

    /// The versions whose numbers the other side of a partition has given to older ones.
    pub fn renamed(&self) -> impl Iterator<Item = &Version> {
        self.versions.iter().filter(|version| version.label.contains('-'))
    }

    /// Whether versions had this content, and all of them were removed.
    #[must_use]
    pub fn was_removed(&self, manifest: ContentId) -> bool {
        self.removed.contains(&manifest)
    }

    /// The version that an alias points to. Earlier releases write only the hash, which means the oldest version.
    #[must_use]
    pub fn aliased(&self, alias: &str) -> Option<&Version> {
        let (manifest, key) = (*self.aliases.get(alias)?, self.alias_versions.get(alias));
        let mut equal = self.versions.iter().filter(|version| version.manifest == manifest);
        equal.clone().find(|version| Some(&version.key()) == key).or_else(|| equal.next())
    }

    /// # Errors
    /// No version matches, or the start of a hash matches several.
    pub fn resolve(&self, selector: &Selector) -> Result<&Version, VersionError> {
        let found = match selector {
            Selector::Latest => self.versions.last(),
            Selector::Label(label) => {
                // A number with the whole hash names a version, whatever a partition does to its label.
                let exact = label.strip_prefix('v').and_then(|key| Version::read(key, "{}"));
                let is_exact = |it: &Version| exact.as_ref().is_some_and(|exact| exact.key() == it.key());
                self.versions.iter().find(|version| version.label == *label || is_exact(version))
            }
            Selector::Alias(alias) => self.aliased(alias),
            Selector::Hash(start) => {
                let mut all =
                    self.versions.iter().rev().filter(|version| version.manifest.to_string().starts_with(start));
                let first = all.next();
                if first.is_some_and(|first| all.any(|other| other.manifest != first.manifest)) {
                    return Err(VersionError::Ambiguous(start.clone()));
                }
                first
            }
        };
        found.ok_or_else(|| VersionError::Missing(selector.to_string()))
    }
}

/// Labels versions with the same number, which are sorted by age.
fn set_labels(same_number: &mut [Version]) {
    let mut used = BTreeSet::new();
    for (at, version) in same_number.iter_mut().enumerate() {
        let number = version.number;
        version.label = if at == 0 || is_injected(InjectedBug::SameLabels) {
            format!("v{number}")
        } else {
            let hash = version.manifest.to_string();
            let digits = if used.insert(hash[..4].to_owned()) { 4 } else { hash.len() };
            format!("v{number}-{}", &hash[..digits])
        };
    }
}

impl Input {
    /// All files of a version, at the usual path.
    #[must_use]
    pub fn new(kind: AssetKind, name: &str, version: &Version) -> Self {
        let (label, manifest, path) = (version.label.clone(), version.manifest, usual_path(kind, name));
        Self { kind, name: name.to_owned(), label, manifest, pattern: String::new(), path }
    }

    #[must_use]
    pub fn link(&self) -> Link {
        Link { kind: self.kind, name: self.name.clone(), label: self.label.clone(), manifest: self.manifest }
    }
}

/// Where a job finds a version, such as `datasets/train`. `name` may have a project.
#[must_use]
pub fn usual_path(kind: AssetKind, name: &str) -> String {
    format!("{}/{}", kind.plural(), series::bare_name(name))
}

#[must_use]
pub fn inputs(spec: &GroupSpec) -> Vec<Input> {
    spec.inputs.as_ref().and_then(JsonText::value).unwrap_or_default()
}

pub fn set_inputs(spec: &mut GroupSpec, inputs: &[Input]) {
    spec.inputs = (!inputs.is_empty()).then(|| JsonText::new(&inputs.to_vec()));
}

/// Checks that the paths of inputs are inside the job's directory, and that none is inside another.
///
/// # Errors
/// The first path that is not.
pub fn check_paths(inputs: &[Input]) -> Result<(), VersionError> {
    for (at, Input { path, .. }) in inputs.iter().enumerate() {
        let is_plain = |part: &str| !matches!(part, "" | "." | "..") && part.len() <= 255;
        if path.len() > 1_024
            || path.contains(char::is_control)
            || !crate::directory::beside(path).unwrap_or(path).split('/').all(is_plain)
        {
            return Err(VersionError::Path(path.clone()));
        }
        if inputs[..at].iter().any(|other| is_within(path, &other.path) || is_within(&other.path, path)) {
            return Err(VersionError::SamePath(path.clone()));
        }
    }
    Ok(())
}

/// Whether `path` is `directory` or below it.
#[must_use]
pub fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// A version that a job has read or made.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Link {
    pub kind: AssetKind,
    /// The key of [its series](series).
    pub name: String,
    /// The label at that time.
    pub label: String,
    #[serde(with = "as_text")]
    pub manifest: ContentId,
}

/// Keeps the files of a manifest on two nodes, as long as its document exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pin {
    #[serde(with = "as_text")]
    pub manifest: ContentId,
    /// Name of the service that needs the files.
    pub service: String,
}

/// Sorts nodes by their rank for a collection, the highest first.
#[must_use]
pub fn ranked(collection: &str, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
    let key = crate::model::ranking::placement_key(collection);
    nodes.sort_by_cached_key(|&node| std::cmp::Reverse(rank(key, node)));
    nodes
}
