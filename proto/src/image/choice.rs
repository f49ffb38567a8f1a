//! Which stored image a name means in a project, and when a submission prefers the image in the engine of its node.

use std::collections::BTreeSet;

use super::{NameError, Reference, StoredImage};
use crate::scope::{SHELF, ScopeError, WrittenName};

/// The name of an image as a user has written it, with its project if it names one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrittenImage {
    pub project: Option<String>,
    pub reference: Reference,
    /// Whether the text begins with a registry, as `docker.io/library/python` does.
    names_registry: bool,
}

impl WrittenImage {
    /// The names of images have slashes themselves. `vision/train` is the image `train` of the project `vision` if that
    /// project has one, and `own` has no image with the whole name. `docker.io/vision/train` never names a project.
    ///
    /// `readable` are the stored images that the caller can read.
    ///
    /// # Errors
    /// The text cannot name an image.
    pub fn parse(text: &str, own: &str, readable: &[StoredImage]) -> Result<Self, NameError> {
        let reference = Reference::parse(text)?;
        let (first, rest) = text.split_once('/').unwrap_or_default();
        let names_registry = first == "localhost" || first.contains(['.', ':']);
        // A project with the name of a registry must not replace the images of that registry.
        let may_be_project = !names_registry || reference.id.is_some();
        if let Ok(inner) = Reference::parse(rest)
            && may_be_project
            && reference.find_in(own, readable).is_none()
            && (first == SHELF || inner.find_in(first, readable).is_some())
        {
            return Ok(Self { project: Some(first.to_owned()), reference: inner, names_registry: false });
        }
        Ok(Self { project: None, reference, names_registry })
    }

    /// The version that a job in the project `own` gets. `None` if it must come from an engine or a registry.
    #[must_use]
    pub fn to_read<'a>(&self, own: &str, readable: &'a [StoredImage]) -> Option<&'a StoredImage> {
        match self.name().to_read(own, &self.holders(readable)) {
            Ok(full) => self.reference.find_in(&full.project, readable),
            // An id is the hash of the content, so it means the same in all projects.
            Err(_) if self.reference.id.is_some() => readable.iter().find(|image| self.reference.matches(image)),
            Err(_) => None,
        }
    }

    /// The project whose versions a removal means.
    ///
    /// # Errors
    /// The name does not exist, or only in other projects.
    pub fn to_change(&self, own: &str, readable: &[StoredImage]) -> Result<String, ScopeError> {
        Ok(self.name().to_change(own, &self.holders(readable))?.project)
    }

    /// The project in which a new version is stored.
    ///
    /// # Errors
    /// The name is bare, and the caller is in no project.
    pub fn to_write(&self, own: &str) -> Result<String, ScopeError> {
        Ok(self.name().to_write(own)?.project)
    }

    /// The refusal with the full names, if only other projects have this name and it does not begin with a registry.
    #[must_use]
    pub fn elsewhere(&self, own: &str, readable: &[StoredImage]) -> Option<ScopeError> {
        let refusal = self.name().to_read(own, &self.holders(readable)).err();
        refusal.filter(|refusal| !self.names_registry && matches!(refusal, ScopeError::Elsewhere { .. }))
    }

    fn name(&self) -> WrittenName<'_> {
        WrittenName { noun: "image", project: self.project.as_deref(), name: &self.reference.name }
    }

    fn holders(&self, readable: &[StoredImage]) -> BTreeSet<String> {
        let versions = readable.iter().filter(|image| self.reference.matches(image));
        versions.flat_map(StoredImage::projects).map(str::to_owned).collect()
    }
}

/// The image that the engine of a node has under the name that a submission asks for.
#[derive(Clone, Copy, Debug)]
pub struct EngineImage<'a> {
    pub id: &'a str,
    /// As in [`StoredImage::built`].
    pub built: &'a str,
    pub node: &'a str,
    /// The user and the project of the submission.
    pub user: &'a str,
    pub project: &'a str,
    /// Whether the node runs under that user's account, so that the images of its engine are that user's.
    pub is_users_engine: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageChoice<'a> {
    Stored(&'a StoredImage),
    /// The engine's image becomes the current version in the project.
    OfEngine,
    /// The engine has a later build, and nothing says whose it is.
    Unclear,
}

impl EngineImage<'_> {
    /// Chooses between this image and `current`, which the name means in the cluster. A user's own image goes before a
    /// colleague's, however late that was built. Among a user's own images, the later build wins.
    #[must_use]
    pub fn choose<'a>(&self, current: &'a StoredImage, all: &'a [StoredImage]) -> ImageChoice<'a> {
        if self.id == current.engine_id {
            return ImageChoice::Stored(current);
        }
        let equal: Vec<&StoredImage> =
            all.iter().filter(|it| it.name == current.name && it.engine_id == self.id).collect();
        let is_current_own = current.user == self.user;
        let own_version = equal.iter().find(|it| it.user == self.user && it.project == self.project);
        if let Some(version) = own_version.filter(|_| !is_current_own) {
            return ImageChoice::Stored(version);
        }
        let is_of_colleague = !equal.is_empty() && equal.iter().all(|it| it.user != self.user);
        let is_later = self.built > current.built.as_str();
        let is_rebuilt_here = is_current_own && self.node == current.node;
        if is_of_colleague {
            ImageChoice::Stored(current)
        } else if is_rebuilt_here || (self.is_users_engine && (is_later || !is_current_own)) {
            ImageChoice::OfEngine
        } else if is_later {
            ImageChoice::Unclear
        } else {
            ImageChoice::Stored(current)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `digit` stands for the content, and a higher one was built and added later.
    fn stored(project: &str, name: &str, digit: u64, user: &str) -> StoredImage {
        StoredImage {
            name: name.to_owned(),
            manifest: digit.to_string().repeat(64),
            engine_id: digit.to_string(),
            built: digit.to_string(),
            added_unix_ms: digit,
            project: project.to_owned(),
            is_only_of_project: true,
            user: user.to_owned(),
            node: format!("of {user}"),
            ..StoredImage::default()
        }
    }

    fn read(text: &str, own: &str, all: &[StoredImage]) -> Option<u64> {
        WrittenImage::parse(text, own, all).unwrap().to_read(own, all).map(|image| image.added_unix_ms)
    }

    #[test]
    fn a_name_is_searched_in_the_own_project_and_then_on_the_shelf() {
        let all = [stored("birds", "a:1", 1, "ada"), stored("loans", "a:1", 3, "bob"), stored(SHELF, "a:1", 2, "cy")];
        let found = [("a:1", "birds"), ("a:1", "other"), ("loans/a:1", "birds"), ("default/a:1", "birds")];
        assert_eq!(found.map(|(text, own)| read(text, own, &all)), [1, 2, 3, 2].map(Some));
        assert_eq!(read("a:1@333333333333", "birds", &all), Some(3));
    }

    #[test]
    fn a_bare_name_of_another_project_is_not_found_and_the_refusal_has_the_full_name() {
        let all = [stored("loans", "a:1", 3, "bob")];
        let elsewhere = |text| WrittenImage::parse(text, "birds", &all).unwrap().elsewhere("birds", &all);
        assert_eq!(read("a:1", "birds", &all), None);
        assert_eq!(elsewhere("a:1").unwrap().hint(), "write loans/a:1");
        assert_eq!(elsewhere("docker.io/library/a:1"), None);
    }

    #[test]
    fn a_project_does_not_hide_the_names_of_a_registry_or_of_the_own_project() {
        let all =
            [stored("lab", "a:1", 1, "bob"), stored("birds", "lab/a:1", 2, "ada"), stored("x.io", "a:1", 3, "cy")];
        assert_eq!([read("lab/a:1", "birds", &all), read("lab/a:1", "other", &all)], [Some(2), Some(1)]);
        for text in ["docker.io/lab/a:1", "x.io/a:1", "lab/b:1"] {
            assert_eq!(read(text, "other", &all), None, "{text}");
        }
    }

    #[test]
    fn an_image_of_an_earlier_release_is_in_its_project_and_on_the_shelf() {
        let earlier =
            |project, digit| StoredImage { is_only_of_project: false, ..stored(project, "a:1", digit, "ada") };
        let all = [earlier("birds", 1), earlier("loans", 2)];
        assert_eq!([read("a:1", "birds", &all), read("a:1", "other", &all)], [Some(1), Some(2)]);
    }

    #[test]
    fn a_later_build_of_a_colleague_never_beats_the_own_image() {
        let all =
            [stored("birds", "a:1", 1, "ada"), stored("birds", "a:1", 2, "bob"), stored("loans", "a:1", 3, "bob")];
        let of_ada = |id, node, is_users_engine| EngineImage {
            id,
            built: id,
            node,
            user: "ada",
            project: "birds",
            is_users_engine,
        };
        assert_eq!(of_ada("1", "of ada", true).choose(&all[1], &all), ImageChoice::Stored(&all[0]));
        assert_eq!(of_ada("0", "of ada", true).choose(&all[1], &all), ImageChoice::OfEngine);
        assert_eq!(of_ada("3", "of ada", true).choose(&all[0], &all), ImageChoice::Stored(&all[0]));
        assert_eq!(of_ada("4", "of bob", false).choose(&all[0], &all), ImageChoice::Unclear);
    }

    #[test]
    fn an_older_image_on_another_machine_of_the_user_replaces_nothing() {
        let all = [stored("birds", "a:1", 5, "ada")];
        let choose = |id, node| {
            EngineImage { id, built: id, node, user: "ada", project: "birds", is_users_engine: true }
                .choose(&all[0], &all)
        };
        assert_eq!([choose("6", "other"), choose("4", "of ada")], [ImageChoice::OfEngine; 2]);
        assert_eq!([choose("4", "other"), choose("5", "other")], [ImageChoice::Stored(&all[0]); 2]);
    }
}
