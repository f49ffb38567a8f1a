//! Container images: their names, the documents of stored images, and what a job in a container requires of its node.
//! `docs/design/containers.md` explains the design.

mod choice;

use serde::{Deserialize, Serialize};

pub use self::choice::{EngineImage, ImageChoice, WrittenImage};
use crate::history::collection::Collection;
pub use crate::model::gpus::GPUS_LABEL;
pub use crate::model::job::Image;
use crate::model::role::JsonText;
use crate::scope::SHELF;
use crate::{ContentId, GroupSpec};

/// The collection with one [`StoredImage`] for each version of each name.
pub const IMAGES: Collection<StoredImage> = Collection::json("images");
/// Maximum number of stored versions in a cluster.
pub const IMAGES_MAX: usize = 1_000;
/// Label of nodes with an engine that works. Its value is `podman` or `docker`.
pub const ENGINE_LABEL: &str = "container-engine";
/// Label with the architecture of the images that the engine runs, such as `amd64`.
pub const ARCHITECTURE_LABEL: &str = "container-arch";

const NAME_MAX: usize = 400;
/// Number of hexadecimal digits that name a version.
const ID_DIGITS: usize = 12;

/// One version of an image whose files the cluster keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredImage {
    pub name: String,
    pub manifest: String,
    pub engine_id: String,
    pub architecture: String,
    /// When it was built, in UTC, as `2026-12-24T18:00:00`.
    pub built: String,
    pub layers: u32,
    pub bytes: u64,
    pub project: String,
    /// False up to release 0.6.0, in which all projects shared the names. Such a version is also on the shelf.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_only_of_project: bool,
    pub user: String,
    /// The node from whose engine it came. Empty if it came from a file.
    pub node: String,
    pub added_unix_ms: u64,
}

/// A checked name of an image, perhaps with the id of a stored version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// It has a tag or a digest, and no default registry.
    pub name: String,
    pub id: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} cannot name an image")]
pub struct NameError(String);

impl Reference {
    /// Names become arguments of the engine. So none may look like an option or like a path.
    ///
    /// # Errors
    /// The text is not `[REGISTRY/]NAME[:TAG][@DIGEST][@ID]`.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        let (name, id) = match text.rsplit_once('@') {
            Some((name, id)) if id.len() == ID_DIGITS && is_hex(id) => (name, Some(id.to_owned())),
            _ => (text, None),
        };
        let defaults = ["docker.io/library/", "docker.io/", "localhost/"];
        let name = defaults.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
        let (tagged, digest) = name.split_once("@sha256:").map_or((name, None), |(name, hex)| (name, Some(hex)));
        let (path, tag) = match tagged.rsplit_once(':') {
            Some((path, tag)) if !tag.contains('/') => (path, Some(tag)),
            _ => (tagged, None),
        };
        let is_word = |word: &str| {
            word.starts_with(|first: char| first.is_ascii_alphanumeric())
                && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        };
        let is_part = |(at, part): (usize, &str)| match part.split_once(':') {
            Some((host, port)) => at == 0 && path.contains('/') && is_word(host) && port.parse::<u16>().is_ok(),
            None => is_word(part),
        };
        let is_valid = path.split('/').enumerate().all(is_part)
            && tag.is_none_or(is_word)
            && digest.is_none_or(|hex| hex.len() == 64 && is_hex(hex));
        if !is_valid || text.len() > NAME_MAX {
            return Err(NameError(text.chars().take(NAME_MAX).collect()));
        }
        Ok(Self {
            name: if tag.is_none() && digest.is_none() { format!("{name}:latest") } else { name.to_owned() },
            id,
        })
    }

    /// The name with its registry. Podman has no default one.
    #[must_use]
    pub fn qualified(&self) -> String {
        match self.name.split_once('/') {
            Some((first, _)) if first.contains(['.', ':']) => self.name.clone(),
            Some(_) => format!("docker.io/{}", self.name),
            None => format!("docker.io/library/{}", self.name),
        }
    }

    /// The version of `project` with this id, or else the one that was added last.
    #[must_use]
    pub fn find_in<'a>(&self, project: &str, stored: &'a [StoredImage]) -> Option<&'a StoredImage> {
        let versions = stored.iter().filter(|image| self.matches(image) && image.is_in(project));
        versions.max_by_key(|image| (image.added_unix_ms, &image.manifest))
    }

    #[must_use]
    pub fn matches(&self, image: &StoredImage) -> bool {
        image.name == self.name && self.id.as_deref().is_none_or(|id| id == image.id())
    }
}

#[must_use]
pub fn is_hex(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

impl StoredImage {
    #[must_use]
    pub fn id(&self) -> &str {
        self.manifest.get(..ID_DIGITS).unwrap_or_default()
    }

    /// `NAME@ID`.
    #[must_use]
    pub fn reference(&self) -> String {
        format!("{}@{}", self.name, self.id())
    }

    /// The name of its document. The name of an image has no space.
    #[must_use]
    pub fn key(&self) -> String {
        if self.is_only_of_project { format!("{} {}", self.reference(), self.project) } else { self.reference() }
    }

    /// The projects in which its name means it.
    pub fn projects(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.project.as_str()).chain((!self.is_only_of_project).then_some(SHELF))
    }

    #[must_use]
    pub fn is_in(&self, project: &str) -> bool {
        self.projects().any(|own| own == project)
    }
}

impl From<&StoredImage> for Image {
    fn from(stored: &StoredImage) -> Self {
        let StoredImage { name, manifest, engine_id, architecture, .. } = stored.clone();
        Self { name, manifest, engine_id, architecture, ..Self::default() }
    }
}

impl Image {
    #[must_use]
    pub fn manifest(&self) -> Option<ContentId> {
        self.manifest.parse().ok()
    }

    /// The text with which a user can ask for the same content again.
    #[must_use]
    pub fn reference(&self) -> String {
        self.manifest.get(..ID_DIGITS).map_or_else(|| self.name.clone(), |id| format!("{}@{id}", self.name))
    }
}

/// Whether the job runs in a container.
#[must_use]
pub fn has_image(spec: &GroupSpec) -> bool {
    spec.image.is_some()
}

#[must_use]
pub fn of(spec: &GroupSpec) -> Option<Image> {
    spec.image.as_ref()?.value()
}

/// Lets the job run in `image`, and only on nodes that can run it. Call it again if the number of GPUs changes.
pub fn set(spec: &mut GroupSpec, image: &Image) {
    spec.image = Some(JsonText::new(image));
    let labels = &mut spec.requirement.labels;
    labels.entry(ENGINE_LABEL.to_owned()).or_default();
    if !image.architecture.is_empty() {
        // A user may choose another architecture, whose nodes emulate that of the image.
        labels.entry(ARCHITECTURE_LABEL.to_owned()).or_insert_with(|| image.architecture.clone());
    }
    if spec.requirement.gpus > 0 {
        labels.entry(GPUS_LABEL.to_owned()).or_default();
    } else {
        labels.remove(GPUS_LABEL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(name: &str, digit: &str, added_unix_ms: u64) -> StoredImage {
        StoredImage { name: name.to_owned(), manifest: digit.repeat(64), added_unix_ms, ..StoredImage::default() }
    }

    #[test]
    fn names_get_a_tag_and_lose_the_default_registry() {
        let digest = format!("python@sha256:{}", "a".repeat(64));
        for (text, name, qualified) in [
            ("python", "python:latest", "docker.io/library/python:latest"),
            ("docker.io/library/python:3.12", "python:3.12", "docker.io/library/python:3.12"),
            ("localhost/lab/train", "lab/train:latest", "docker.io/lab/train:latest"),
            ("registry:5000/a/b", "registry:5000/a/b:latest", "registry:5000/a/b:latest"),
            (
                "nvcr.io/nvidia/pytorch:25.01@0123456789ab",
                "nvcr.io/nvidia/pytorch:25.01",
                "nvcr.io/nvidia/pytorch:25.01",
            ),
            (&digest, &digest, &format!("docker.io/library/{digest}")),
        ] {
            let reference = Reference::parse(text).expect(text);
            assert_eq!((reference.name.as_str(), reference.qualified().as_str()), (name, qualified));
        }
    }

    #[test]
    fn a_name_is_never_an_option_or_a_path() {
        for text in ["", "--privileged", "-v", "a b", "/etc", "dir:/etc", "oci:a/b", "a/../b", "a:", "a@b", "a\n", "é"]
        {
            assert!(Reference::parse(text).is_err(), "{text:?}");
        }
        assert!(Reference::parse(&"a".repeat(NAME_MAX + 1)).is_err());
    }

    #[test]
    fn a_name_means_the_version_that_was_added_last() {
        let all = [stored("a:1", "1", 5), stored("a:1", "2", 9), stored("a:2", "3", 20)];
        let find = |text: &str| Reference::parse(text).expect("valid").find_in(SHELF, &all);
        assert_eq!((find("a:1"), find("a:1@111111111111")), (Some(&all[1]), Some(&all[0])));
        assert_eq!((find("a"), find("a:2@111111111111")), (None, None));
        assert_eq!(find(&Image::from(&all[0]).reference()), Some(&all[0]));
    }

    #[test]
    fn a_job_requires_an_engine_for_its_architecture_and_its_gpus() {
        let image = Image { name: "a:1".to_owned(), architecture: "arm64".to_owned(), ..Image::default() };
        let mut spec = GroupSpec::new("ada", "vision", Vec::new());
        spec.requirement.gpus = 1;
        set(&mut spec, &image);
        assert!(spec.requirement.labels.keys().eq([ARCHITECTURE_LABEL, ENGINE_LABEL, GPUS_LABEL]));
        spec.requirement.gpus = 0;
        set(&mut spec, &image);
        assert!(spec.requirement.labels.keys().eq([ARCHITECTURE_LABEL, ENGINE_LABEL]));
        assert_eq!(of(&spec), Some(image));
    }
}
