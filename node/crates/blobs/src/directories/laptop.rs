//! Applies the rules of a bundle to the directory of a laptop, which the node cannot see. The laptop lists one level at
//! a time and [`choose`]s, so it never lists a folder that is left out. At the end, it sends a [`LaptopListing`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use ignore::gitignore::Gitignore;
use proto::checkpoint::moves::ancestors;
use proto::directory::private::PrivateFiles;
use proto::directory::times::FileTimes;
use proto::directory::{FETCHED_MARK, is_in_repository};
use proto::model::blob::{FileKind, os_path, stays_inside};
use proto::{Manifest, ManifestFile};
use serde::{Deserialize, Serialize};

use crate::directories::git_ignored;
use crate::directories::ignore_files::{self, IGNORE_FILE};
use crate::directories::links::target_in_bundle;
use crate::directories::manifests::{FILES_MAX, check_names};
use crate::directories::private_files::{DiskPrivacy, ListedPath, SharedPatterns};
use crate::directories::walk::{VENV_MARK, is_left_out_name};
use crate::error::PackError;

/// A larger size is a mistake, and the sum of such sizes could overflow.
const SIZE_MAX: u64 = 1 << 42;

/// One level of a directory.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ListedLevel {
    /// The directory as the laptop writes it, for messages.
    root: String,
    /// The text of each `.fnodeignore` so far, by its folder. The top is `""`.
    ignore_files: BTreeMap<String, String>,
    /// The entries of each folder of this level.
    folders: BTreeMap<String, Vec<LevelEntry>>,
    /// Files that need not exist, such as those that git knows as deleted.
    files: Vec<String>,
    /// Whether the folders `.git` are sent.
    has_repositories: bool,
    /// Number of files that the earlier levels have kept.
    count: usize,
}

#[derive(Deserialize)]
struct LevelEntry {
    name: String,
    #[serde(flatten)]
    kind: LevelKind,
}

#[derive(Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum LevelKind {
    File,
    Directory,
    Link {
        target: String,
        /// The absolute path that it names, and the same below the root if it is there.
        destination: String,
        inside: Option<String>,
        leads_to_file: bool,
    },
    Socket,
    Pipe,
    Device,
}

/// What a bundle has of a [`ListedLevel`].
#[derive(Default, Serialize)]
pub struct ChosenEntries {
    /// The folders of the level itself that stay. Only their entries show that one is a virtual environment.
    kept: Vec<String>,
    /// The folders of the next level.
    folders: Vec<String>,
    /// Some may be links that are followed.
    files: Vec<String>,
    /// The target that each link gets.
    links: BTreeMap<String, String>,
}

/// All that a laptop sends of a directory.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LaptopListing {
    root: String,
    /// With all folders, in any order.
    entries: Vec<ListedEntry>,
    git: GitFacts,
    /// The patterns of `shared`, and the path of the directory below `fnode.toml`, such as `""` or `"src/"`.
    shared: (Vec<String>, String),
    is_home: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ListedEntry {
    path: String,
    /// Only a file has it.
    content: Option<String>,
    size: u64,
    executable: bool,
    /// Only a link has it.
    target: Option<String>,
    /// Windows has none.
    mode: Option<u32>,
    /// A file that the laptop has made for the bundle has none.
    modified_ns: Option<i64>,
    /// Whether a link has led to this file.
    is_linked: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct GitFacts {
    /// The path of the directory below the top of its repository, such as `""` or `"src/"`.
    start: String,
    /// The patterns of each folder below that top, such as `""` or `"src/"`.
    patterns: BTreeMap<String, String>,
    /// The files that git tracks although its patterns match them.
    tracked: BTreeSet<String>,
    /// The files whose lines the uncommitted changes show.
    changed: Vec<String>,
}

/// # Errors
/// A `.fnodeignore` is invalid, an entry is not supported, or there are too many.
pub fn choose(level: &ListedLevel) -> Result<ChosenEntries, PackError> {
    let root = Path::new(&level.root);
    let mut patterns = BTreeMap::new();
    for (folder, text) in &level.ignore_files {
        patterns.insert(folder.as_str(), ignore_files::parse(&root.join(os_path(folder)), text, |_| false)?);
    }
    let rules = LevelRules { root, patterns, has_repositories: level.has_repositories };
    let mut choice = ChosenEntries::default();
    for (folder, entries) in &level.folders {
        rules.add_folder(folder, entries, &mut choice)?;
    }
    let is_kept = |path: &&String| !rules.excludes(path, false) && !ancestors(path).any(|it| rules.excludes(it, true));
    choice.files.extend(level.files.iter().filter(is_kept).cloned());
    if level.count + choice.files.len() + choice.links.len() > FILES_MAX {
        return Err(PackError::TooManyFiles { path: root.to_owned(), max: FILES_MAX });
    }
    Ok(choice)
}

struct LevelRules<'a> {
    root: &'a Path,
    patterns: BTreeMap<&'a str, Gitignore>,
    has_repositories: bool,
}

impl LevelRules<'_> {
    fn add_folder(&self, folder: &str, entries: &[LevelEntry], choice: &mut ChosenEntries) -> Result<(), PackError> {
        let has_file =
            |name: &str| entries.iter().any(|it| it.name == name && !matches!(it.kind, LevelKind::Directory));
        if !folder.is_empty() && (has_file(VENV_MARK) || has_file(FETCHED_MARK)) && !self.includes(folder, true) {
            return Ok(());
        }
        if !has_file(IGNORE_FILE) && has_file(&format!("{IGNORE_FILE}.txt")) {
            return Err(ignore_files::saved_by_notepad(&self.root.join(os_path(folder))));
        }
        choice.kept.push(folder.to_owned());
        for LevelEntry { name, kind } in entries {
            let path = if folder.is_empty() { name.clone() } else { format!("{folder}/{name}") };
            if self.keeps(&path, name, matches!(kind, LevelKind::Directory)) {
                self.add_entry(path, kind, choice)?;
            }
        }
        Ok(())
    }

    fn add_entry(&self, path: String, kind: &LevelKind, choice: &mut ChosenEntries) -> Result<(), PackError> {
        let is_of_git = self.has_repositories && is_in_repository(&path);
        let special = |kind| Err(PackError::Special { path: self.root.join(os_path(&path)), kind });
        match kind {
            LevelKind::File => choice.files.push(path),
            LevelKind::Directory => choice.folders.push(path),
            LevelKind::Link { target, .. } if is_of_git && !stays_inside(&path, target) => {}
            LevelKind::Link { target, destination, inside, leads_to_file } => {
                match target_in_bundle(&path, target, destination, inside.as_deref(), *leads_to_file) {
                    Some(target) => drop(choice.links.insert(path, target)),
                    None => choice.files.push(path),
                }
            }
            // Git's file monitor keeps a socket there.
            _ if is_of_git => {}
            LevelKind::Socket => return special("socket"),
            LevelKind::Pipe => return special("named pipe"),
            LevelKind::Device => return special("device"),
        }
        Ok(())
    }

    fn keeps(&self, path: &str, name: &str, is_directory: bool) -> bool {
        // Patterns would damage a repository, so they can only leave it out as a whole.
        if self.has_repositories && is_in_repository(path) && (is_directory || name != ".git") {
            return name != ".git" || !self.excludes(path, true);
        }
        !self.excludes(path, is_directory)
            && (!is_left_out_name(name, is_directory) || self.includes(path, is_directory))
    }

    fn excludes(&self, path: &str, is_directory: bool) -> bool {
        let above = std::iter::once("").chain(ancestors(path)).filter_map(|folder| self.patterns.get(folder));
        ignore_files::excludes(above, &self.root.join(os_path(path)), is_directory)
    }

    /// Whether a `!pattern` at the top takes back what is left out by default.
    fn includes(&self, path: &str, is_directory: bool) -> bool {
        let place = self.root.join(os_path(path));
        self.patterns.get("").is_some_and(|patterns| patterns.matched(place, is_directory).is_whitelist())
    }
}

impl LaptopListing {
    /// `None` if a content id is invalid.
    #[must_use]
    pub fn manifest(&self) -> Option<Manifest> {
        let inhabited = BTreeSet::from_iter(self.entries.iter().filter_map(|entry| ancestors(&entry.path).next_back()));
        let mut files = Vec::new();
        for entry in &self.entries {
            let kind = match (&entry.content, &entry.target) {
                (Some(content), _) => FileKind::File {
                    content: content.parse().ok().filter(|_| entry.size <= SIZE_MAX)?,
                    size: entry.size,
                    executable: entry.executable,
                },
                (None, Some(target)) => FileKind::Link(target.clone()),
                (None, None) if inhabited.contains(entry.path.as_str()) => continue,
                (None, None) => FileKind::EmptyDirectory,
            };
            files.push(ManifestFile { path: entry.path.clone(), kind });
        }
        files.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        Some(Manifest { files, removed: Vec::new() })
    }

    /// # Errors
    /// A bundle cannot have `files`.
    pub fn check(&self, files: &Manifest, may_be_empty: bool) -> Result<(), PackError> {
        if files.files.is_empty() && !may_be_empty {
            return Err(PackError::Empty(self.root.clone().into()));
        }
        check_names(Path::new(&self.root), files)
    }

    #[must_use]
    pub fn times(&self, files: &Manifest) -> FileTimes {
        let by_path = BTreeMap::from_iter(self.entries.iter().map(|entry| (entry.path.as_str(), entry.modified_ns)));
        FileTimes::describe(files, |path| *by_path.get(path)?)
    }

    /// Which of the chosen `files` only their user may read. `None` if the bundle needs no such list.
    #[must_use]
    pub fn private_files(&self, files: &Manifest) -> Option<PrivateFiles> {
        let by_path = BTreeMap::from_iter(self.entries.iter().map(|entry| (entry.path.as_str(), entry)));
        let mut paths = Vec::new();
        for file in &files.files {
            let Some(entry) = by_path.get(file.path.as_str()) else { continue };
            paths.push(ListedPath {
                path: file.path.clone(),
                is_directory: file.kind == FileKind::EmptyDirectory,
                mode: entry.mode.filter(|_| entry.content.is_some()),
                is_linked: entry.is_linked,
            });
        }
        let ignored = git_ignored::matching(
            paths.iter().map(|it| (it.path.as_str(), it.is_directory)),
            &self.git.start,
            |folder| self.git.patterns.get(folder).cloned().unwrap_or_default(),
        );
        let mode_of = |folder: &str| by_path.get(folder).and_then(|entry| entry.mode).unwrap_or(0o755);
        let mut privacy = DiskPrivacy::of(&paths, ignored, mode_of, self.is_home);
        let shared = SharedPatterns::new(&self.shared.0, self.shared.1.clone());
        privacy.add_private(paths.iter().map(|it| &it.path).filter(|path| shared.closes(path)).cloned());
        privacy.list(files.files.iter().map(|file| file.path.as_str()), &self.git.tracked, |path| shared.opens(path))
    }

    /// Whether the uncommitted changes show lines of a private file.
    #[must_use]
    pub fn has_changes_in(&self, private: &PrivateFiles) -> bool {
        self.git.changed.iter().any(|path| private.contains(path))
    }
}
