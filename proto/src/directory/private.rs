//! Which of a job's files only its user may list and fetch. The client writes that into [`PRIVATE_FILE`], so the fact
//! travels with the bundle into reruns, sweeps, schedules and services. `docs/design/private-files.md` has the design.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::times::TIMES_FILE;
use crate::model::blob::{Manifest, ManifestFile};

/// The entry of a manifest that has its [`PrivateFiles`] as JSON. It is never unpacked or listed.
pub const PRIVATE_FILE: &str = ".fnode.private";

/// The private entries of one manifest, and the permissions that a manifest cannot hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrivateFiles {
    /// Files, and directories of which all is private.
    pub paths: BTreeSet<String>,
    /// The permissions of files and directories, such as 0o600.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub modes: BTreeMap<String, u32>,
    /// Those of a bundle's private files that jobs have made from nothing, in the form of `paths`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub results: BTreeSet<String>,
    /// Whose files they are. Only outputs name a user, because the job of a colleague can get them from the cache.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

impl PrivateFiles {
    /// Takes every path of a manifest, with whether it is private. A directory stands for its entries if all are private,
    /// so 100,000 files in `data/` take one path.
    pub fn among<'a>(entries: impl IntoIterator<Item = (&'a str, bool)>) -> Self {
        let mut private = Vec::new();
        let mut open_directories = BTreeSet::new();
        let mut last_directory = "";
        for (path, is_private) in entries {
            if is_private {
                private.push(path);
            } else if let Some((directory, _)) = path.rsplit_once('/')
                && directory != last_directory
            {
                open_directories.extend(directories_above(path));
                last_directory = directory;
            }
        }
        let mut paths = BTreeSet::new();
        for path in private {
            let top = directories_above(path).find(|directory| !open_directories.contains(directory)).unwrap_or(path);
            if !paths.contains(top) {
                paths.insert(top.to_owned());
            }
        }
        Self { paths, ..Self::default() }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty()
    }

    #[must_use]
    pub fn contains(&self, path: &str) -> bool {
        is_listed(&self.paths, path)
    }

    /// The private entries of `files`.
    pub fn entries<'a>(&'a self, files: &'a Manifest) -> impl Iterator<Item = &'a ManifestFile> {
        self.paths.iter().flat_map(|path| files.get(path).into_iter().chain(files.below(path)))
    }

    /// `files` without the private entries, and without the lists that describe them.
    #[must_use]
    pub fn hide(&self, mut files: Manifest) -> Manifest {
        files.files.retain(|file| {
            ![PRIVATE_FILE, TIMES_FILE, super::WRITTEN_FILE].contains(&&*file.path) && !self.contains(&file.path)
        });
        files.removed.retain(|path| !self.contains(path));
        files
    }

    /// The private entries of `submitted` that `outputs` has only because they lie in a checkpoint directory.
    #[must_use]
    pub fn unchanged_in(&self, submitted: &Manifest, outputs: &Manifest, is_saved: impl Fn(&str) -> bool) -> Self {
        let mut paths = BTreeSet::new();
        for file in self.entries(submitted) {
            if is_saved(&file.path) && outputs.get(&file.path) == Some(file) {
                paths.insert(file.path.clone());
            }
        }
        Self { paths, ..Self::default() }
    }

    /// The private entries of `submitted` that stay private in the `outputs`: those that the job has only touched, and
    /// those that it has edited. `is_edit` compares an entry with its output.
    #[must_use]
    pub fn kept_in(
        &self,
        submitted: &Manifest,
        outputs: &Manifest,
        is_edit: impl Fn(&ManifestFile, &ManifestFile) -> bool,
    ) -> KeptFiles {
        let mut kept = KeptFiles::default();
        for file in self.entries(submitted) {
            let Some(output) = outputs.get(&file.path) else { continue };
            let is_result = || is_listed(&self.results, &file.path);
            if output.kind == file.kind {
                kept.touched.insert(file.path.clone());
            } else if may_be_edited_credential(&file.path) || (!is_result() && is_edit(file, output)) {
                kept.edited.insert(file.path.clone());
            }
        }
        kept
    }
}

/// The paths of the private files that a job has among its outputs.
#[derive(Debug, Default)]
pub struct KeptFiles {
    touched: BTreeSet<String>,
    edited: BTreeSet<String>,
}

impl KeptFiles {
    /// The list for the outputs of a job of `user`.
    ///
    /// A colleague who gets them from the cache must get all that the job has made, and has submitted all that it has
    /// read. So edited files then belong to the user of each job. A touched file may be unread, and stays with `user`.
    #[must_use]
    pub fn list(self, user: &str, is_cached: bool) -> PrivateFiles {
        let (paths, user) = match (is_cached, self.touched.is_empty()) {
            (false, _) => (&self.touched | &self.edited, Some(user)),
            (true, true) => (self.edited, None),
            (true, false) => (self.touched, Some(user)),
        };
        PrivateFiles { paths, user: user.map(str::to_owned), ..PrivateFiles::default() }
    }
}

/// Whether `new` still has at least half of `old`, counted in its lines and their parts between commas.
#[must_use]
pub fn keeps_content(old: &[u8], new: &[u8]) -> bool {
    let is_border = |byte: &u8| b"\n,".contains(byte);
    let parts = BTreeSet::from_iter(new.split(is_border));
    let (mut kept, mut all) = (0, 0);
    for part in old.split(is_border) {
        kept += if parts.contains(part) { part.len() } else { 0 };
        all += part.len();
    }
    all > 0 && (2 * kept >= all || new.starts_with(old))
}

/// Whether a private file stays private whatever its new content is, as `.env` does.
#[must_use]
pub fn may_be_edited_credential(path: &str) -> bool {
    path.split('/').any(|name| name.starts_with('.') || name.ends_with(".env"))
}

fn is_listed(paths: &BTreeSet<String>, path: &str) -> bool {
    !paths.is_empty() && directories_above(path).chain([path]).any(|part| paths.contains(part))
}

fn directories_above(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at])
}

/// Whether other accounts may not read a file with this mode, or not enter a directory.
#[must_use]
pub fn is_closed(mode: u32, is_directory: bool) -> bool {
    mode & if is_directory { 0o001 } else { 0o004 } == 0
}

/// Whether a copy with the mode 644 or 755 will do. That the group may write, as with the umask 002, does not count.
#[must_use]
pub fn is_usual_mode(mode: u32) -> bool {
    [0o644, 0o755].contains(&(mode & 0o755))
}

/// Whether `path` is the configuration of a repository of git, or of one of its submodules.
#[must_use]
pub fn is_git_config(path: &str) -> bool {
    path.ends_with("/config") && path.split('/').any(|name| name == ".git")
}

/// Whether a configuration of git has a password or a token.
#[must_use]
pub fn has_git_login(config: &str) -> bool {
    config.lines().any(|line| {
        let host = line.split_once("http").and_then(|(_, url)| url.split('/').nth(2));
        let line = line.to_lowercase();
        host.is_some_and(|host| host.contains('@'))
            || ["extraheader", "password=", "token="].iter().any(|sign| line.contains(sign))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_stands_for_its_files_only_if_all_are_private() {
        let entries = [
            (".env", true),
            ("data/a/1", true),
            ("data/b", true),
            ("data.py", false),
            ("src/keys/id", true),
            ("src/lib/local.py", true),
            ("src/lib/model.py", false),
        ];
        let private = PrivateFiles::among(entries);
        assert_eq!(Vec::from_iter(&private.paths), [".env", "data", "src/keys", "src/lib/local.py"]);
        for (path, is_private) in entries {
            assert_eq!(private.contains(path), is_private, "{path}");
        }
    }

    #[test]
    fn an_edit_keeps_content_and_a_new_result_does_not() {
        for (old, new, is_kept) in [
            ("key: made-up\nruns: 1\n", "key: made-up\nruns: 2\n", true),
            (r#"{"key": "made-up", "runs": 1}"#, r#"{"key": "made-up", "runs": 2}"#, true),
            ("made-up", "made-up and more", true),
            ("step,loss\n1,0.91234\n2,0.81234\n", "step,loss\n1,0.74321\n2,0.64321\n", false),
            ("{\n\"loss\": 0.5\n}\n", "{\n\"loss\": 0.4\n}\n", false),
            ("", "new", false),
        ] {
            assert_eq!(keeps_content(old.as_bytes(), new.as_bytes()), is_kept, "{old}");
        }
    }

    #[test]
    fn the_stored_form_stays_readable() {
        let text = r#"{"paths":[".env"],"modes":{".env":384},"user":"ada"}"#;
        let private: PrivateFiles = crate::model::codec::from_text(text).unwrap();
        assert_eq!((private.contains(".env"), private.modes[".env"]), (true, 0o600));
        assert_eq!(crate::model::codec::to_text(&private), text);
    }

    #[test]
    fn a_login_is_found_in_a_url_and_in_a_header() {
        assert!(has_git_login("[remote \"origin\"]\n\turl = https://ada:pass@git.example.org/a.git"));
        assert!(has_git_login("\textraHeader = AUTHORIZATION: basic eA=="));
        assert!(!has_git_login("\turl = git@git.example.org:a.git\n\turl = https://git.example.org/a@b.git"));
    }
}
