//! The paths that differ from user to user: those in a home, and those with the user's name, such as `/scratch/ada`. A
//! colleague's job would use its own, so their files count by content.

use serde::{Deserialize, Serialize};

use crate::version::is_within;

/// The user of a job, as its programs see it. Either field is empty if it is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobOwner {
    /// Without links.
    pub home: String,
    pub name: String,
}

impl JobOwner {
    /// The start of `path` that belongs to this user, such as `/scratch/ada` of `/scratch/ada/data`.
    #[must_use]
    pub fn root_of<'a>(&self, path: &'a str) -> Option<&'a str> {
        if self.is_in_home(path) {
            return Some(&path[..self.home.len()]);
        }
        let start = places_of_name(path, &self.name).next()?;
        Some(path[start..].find('/').map_or(path, |length| &path[..start + length]))
    }

    #[must_use]
    pub fn is_named_in(&self, path: &str) -> bool {
        places_of_name(path, &self.name).next().is_some()
    }

    /// The path that a job of `other` would use in place of this one.
    #[must_use]
    pub fn translate(&self, path: &str, other: &Self) -> String {
        let (mut translated, rest) =
            if self.is_in_home(path) { (other.home.clone(), &path[self.home.len()..]) } else { (String::new(), path) };
        let mut copied = 0;
        for start in places_of_name(rest, &self.name) {
            translated.push_str(&rest[copied..start]);
            translated.push_str(&other.name);
            copied = start + self.name.len();
        }
        translated + &rest[copied..]
    }

    fn is_in_home(&self, path: &str) -> bool {
        !self.home.is_empty() && is_within(path, &self.home)
    }
}

/// Where `name` is a whole word: `ada` is one in `runs_ada`, and none in `adam`.
fn places_of_name(path: &str, name: &str) -> impl Iterator<Item = usize> {
    let is_whole = move |&start: &usize| {
        !path[..start].ends_with(char::is_alphanumeric)
            && !path[start + name.len()..].starts_with(char::is_alphanumeric)
    };
    path.match_indices(name).take_while(move |_| !name.is_empty()).map(|(start, _)| start).filter(is_whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colleague_has_another_home_and_another_name() {
        let ada = JobOwner { home: "/home/ada".to_owned(), name: "ada".to_owned() };
        let bob = JobOwner { home: "/users/b".to_owned(), name: "bob".to_owned() };
        for (path, root, of_bob) in [
            ("/home/ada/.cache/model", Some("/home/ada"), "/users/b/.cache/model"),
            ("/scratch/ada/runs_ada/adam", Some("/scratch/ada"), "/scratch/bob/runs_bob/adam"),
            ("/tmp/ada.txt", Some("/tmp/ada.txt"), "/tmp/bob.txt"),
            ("/home/adam/nevada", None, "/home/adam/nevada"),
        ] {
            assert_eq!((ada.root_of(path), ada.translate(path, &bob).as_str()), (root, of_bob));
            assert_eq!(JobOwner::default().root_of(path), None);
        }
    }
}
