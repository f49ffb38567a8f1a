//! Finds the private files of a directory that a user submits, and reads those of a stored manifest.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use ignore::gitignore::Gitignore;
use proto::directory::private::{
    PRIVATE_FILE, PrivateFiles, has_git_login, is_closed, is_git_config, is_usual_mode, keeps_content,
};
use proto::model::blob::{FileKind, os_path};
use proto::model::codec;
use proto::results::content;
use proto::{ContentId, Manifest, ManifestFile};

use crate::directories::git_ignored::{self, GitVariables};
use crate::directories::walk::{WalkedEntry, WalkedKind};
use crate::error::at;
use crate::{BlobError, BlobStore};

/// An edit is recognised by this many bytes at the start of a file.
const COMPARED_BYTES: u64 = 256 << 10;

/// What the disk says about the readers of a directory's files. The permissions of the directory itself and of those
/// above it do not count, because its user has chosen to submit it. Many homes have the mode 700.
#[derive(Debug, Default)]
pub struct DiskPrivacy {
    /// What git's patterns match.
    ignored: PrivateFiles,
    /// What other accounts may not read.
    closed: PrivateFiles,
    /// The permissions other than 644 and 755.
    modes: BTreeMap<String, u32>,
}

/// The part of a [`WalkedEntry`] that [`DiskPrivacy`] needs. Another thread can have it while the files are hashed.
pub(super) struct ListedPath {
    pub(super) path: String,
    pub(super) is_directory: bool,
    /// Only a file has it.
    pub(super) mode: Option<u32>,
    /// Whether a link has brought this file in from outside.
    pub(super) is_linked: bool,
}

impl From<&WalkedEntry> for ListedPath {
    fn from(entry: &WalkedEntry) -> Self {
        let mode = if let WalkedKind::File { mode, .. } = entry.kind { Some(mode) } else { None };
        Self {
            path: entry.path.clone(),
            is_directory: matches!(entry.kind, WalkedKind::EmptyDirectory),
            mode,
            is_linked: entry.source.is_some(),
        }
    }
}

impl DiskPrivacy {
    /// `root` must be canonical.
    pub(super) fn read(root: &Path, user: &GitVariables, entries: &[ListedPath]) -> Self {
        let ignored = git_ignored::on_disk(root, user, entries.iter().map(|it| (it.path.as_str(), it.is_directory)));
        // A directory that has just gone counts as closed.
        let mode_of = |path: &str| root.join(os_path(path)).metadata().map_or(0o700, |meta| meta.mode() & 0o777);
        Self::of(entries, ignored, mode_of, user.is_home(root))
    }

    /// `mode_of` has the permissions of each directory. `is_home` is set for the whole home of a user.
    pub(super) fn of(
        entries: &[ListedPath],
        ignored: PrivateFiles,
        mode_of: impl Fn(&str) -> u32,
        is_home: bool,
    ) -> Self {
        let mut found = Self { ignored, ..Self::default() };
        let mut directories = BTreeSet::new();
        for entry in entries {
            if let Some(mode) = entry.mode {
                found.note(&entry.path, mode, false);
            }
            let mut directory = if entry.is_directory { Some(entry.path.as_str()) } else { parent(&entry.path) };
            while let Some(path) = directory.filter(|path| directories.insert(*path)) {
                directory = parent(path);
            }
        }
        for path in directories {
            found.note(path, mode_of(path), true);
        }
        // The user has chosen to submit the directory, but not the places to which its links lead.
        found.add_private(entries.iter().filter(|entry| entry.is_linked).map(|entry| entry.path.clone()));
        if is_home {
            let tops = entries.iter().filter_map(|entry| entry.path.split('/').next());
            found.closed.paths.extend(tops.filter(|name| name.starts_with('.')).map(str::to_owned));
        }
        found
    }

    /// Makes these files private for a reason that the disk does not show.
    pub fn add_private(&mut self, paths: impl Iterator<Item = String>) {
        self.closed.paths.extend(paths);
    }

    fn note(&mut self, path: &str, mode: u32, is_directory: bool) {
        let is_closed = is_closed(mode, is_directory);
        if is_closed {
            self.closed.paths.insert(path.to_owned());
        }
        if !is_usual_mode(mode) && (is_closed || self.ignored.contains(path)) {
            self.modes.insert(path.to_owned(), mode);
        }
    }

    /// Whether git's patterns match any file.
    #[must_use]
    pub fn has_ignored(&self) -> bool {
        !self.ignored.is_empty()
    }

    /// The list for these `paths` of the directory, or `None` if they need none. Git does not ignore the `tracked` files,
    /// whatever its patterns say. `is_shared` tells those that the user has opened to the project.
    pub fn list<'a>(
        &self,
        paths: impl Iterator<Item = &'a str>,
        tracked: &BTreeSet<String>,
        mut is_shared: impl FnMut(&str) -> bool,
    ) -> Option<PrivateFiles> {
        if self.ignored.is_empty() && self.closed.is_empty() {
            return None;
        }
        // Without a list, a node would apply the `.gitignore` of the bundle. So an empty list can be needed, too.
        let mut is_needed = false;
        let mut modes = BTreeMap::new();
        let private = PrivateFiles::among(paths.map(|path| {
            let (is_ignored, is_closed) = (self.ignored.contains(path), self.closed.contains(path));
            if !is_ignored && !is_closed {
                return (path, false);
            }
            is_needed = true;
            for part in std::iter::successors(Some(path), |path| parent(path)).filter(|_| !self.modes.is_empty()) {
                modes.extend(self.modes.get_key_value(part));
            }
            (path, (is_closed || !tracked.contains(path)) && !is_shared(path))
        }));
        let modes = modes.into_iter().map(|(path, mode)| (path.clone(), *mode)).collect();
        is_needed.then_some(PrivateFiles { modes, ..private })
    }
}

fn parent(path: &str) -> Option<&str> {
    path.rsplit_once('/').map(|(directory, _)| directory)
}

/// The patterns of `shared` in `fnode.toml`, in the syntax of `.gitignore`. One with `!` wins, whatever their order is.
pub struct SharedPatterns {
    opening: Gitignore,
    closing: Gitignore,
    start: String,
}

impl SharedPatterns {
    /// They hold for a directory in which the files have `start` before their paths, such as `""` or `"src/"`.
    #[must_use]
    pub fn new(patterns: &[String], start: String) -> Self {
        let opening = Vec::from_iter(patterns.iter().map(String::as_str).filter(|it| !it.starts_with('!')));
        let closing = Vec::from_iter(patterns.iter().filter_map(|pattern| pattern.strip_prefix('!')));
        Self {
            opening: git_ignored::parse(&opening.join("\n")),
            closing: git_ignored::parse(&closing.join("\n")),
            start,
        }
    }

    #[must_use]
    pub fn opens(&self, path: &str) -> bool {
        self.matches(&self.opening, path) && !self.closes(path)
    }

    #[must_use]
    pub fn closes(&self, path: &str) -> bool {
        self.matches(&self.closing, path)
    }

    fn matches(&self, patterns: &Gitignore, path: &str) -> bool {
        if patterns.is_empty() {
            return false;
        }
        let whole = format!("{}{path}", self.start);
        let mut parts = std::iter::successors(Some(whole.as_str()), |path| parent(path)).enumerate();
        parts.any(|(up, part)| patterns.matched(os_path(part), up > 0).is_ignore())
    }
}

fn has_patterns(file: &ManifestFile) -> bool {
    file.path == ".git/info/exclude" || file.path == ".gitignore" || file.path.ends_with("/.gitignore")
}

/// Whether this entry can say that other entries are private.
#[must_use]
pub fn tells_private_files(file: &ManifestFile) -> bool {
    file.path == PRIVATE_FILE || has_patterns(file)
}

/// The blobs that [`BlobStore::private_files`] reads.
#[must_use]
pub fn private_file_sources(files: &Manifest) -> Vec<(ContentId, u64)> {
    let has_list = files.get(PRIVATE_FILE).is_some();
    let mut sources = Vec::new();
    for file in &files.files {
        if let FileKind::File { content, size, .. } = file.kind
            && (file.path == PRIVATE_FILE || is_git_config(&file.path) || (!has_list && has_patterns(file)))
        {
            sources.push((content, size));
        }
    }
    sources
}

impl BlobStore {
    /// Whether the file `new` still has the content of `old`, or this cannot be found out.
    #[must_use]
    pub fn is_edit(&self, old: &ManifestFile, new: &ManifestFile) -> bool {
        let compared = self.start_of(old).and_then(|old| Ok(keeps_content(&old, &self.start_of(new)?)));
        compared.unwrap_or_else(|error| {
            tracing::debug!(%error, path = old.path, "a changed file stays private, because it cannot be compared");
            true
        })
    }

    fn start_of(&self, file: &ManifestFile) -> Result<Vec<u8>, BlobError> {
        let FileKind::File { content, size, .. } = file.kind else { return Ok(Vec::new()) };
        if size <= COMPARED_BYTES {
            return self.read_small(content, COMPARED_BYTES);
        }
        let mut bytes = Vec::new();
        let mut start = self.open_unverified(content)?.take(COMPARED_BYTES);
        start.read_to_end(&mut bytes).map_err(at("read", Path::new(&file.path)))?;
        Ok(bytes)
    }

    /// The list that a manifest has as [`PRIVATE_FILE`]. If that is invalid, all files are private.
    ///
    /// # Errors
    /// The list cannot be read.
    pub fn listed_private_files(&self, files: &Manifest) -> Result<Option<PrivateFiles>, BlobError> {
        if files.get(PRIVATE_FILE).is_none() {
            return Ok(None);
        }
        let list = codec::from_text(&self.text_in(files, PRIVATE_FILE)?);
        Ok(list.or_else(|| Some(PrivateFiles::among(files.files.iter().map(|file| (file.path.as_str(), true))))))
    }

    /// The private files of a manifest with a user's directory. If it has no list, as in earlier releases, its own
    /// `.gitignore` files decide. A configuration of git with a login is always private.
    ///
    /// # Errors
    /// One of [`private_file_sources`] cannot be read.
    pub fn private_files(&self, files: &Manifest) -> Result<PrivateFiles, BlobError> {
        let mut private = match self.listed_private_files(files)? {
            Some(list) => list,
            None => self.ignored_in(files)?,
        };
        for file in files.files.iter().filter(|file| is_git_config(&file.path)) {
            if has_git_login(&self.text_in(files, &file.path)?) && !private.contains(&file.path) {
                private.paths.insert(file.path.clone());
            }
        }
        Ok(private)
    }

    fn ignored_in(&self, files: &Manifest) -> Result<PrivateFiles, BlobError> {
        let mut patterns = BTreeMap::<&str, String>::new();
        // `.git/info/exclude` is sorted before `.gitignore`, and is weaker.
        for file in files.files.iter().filter(|file| has_patterns(file)) {
            let text = patterns.entry(file.path.strip_suffix(".gitignore").unwrap_or_default()).or_default();
            text.push_str(&self.text_in(files, &file.path)?);
            text.push('\n');
        }
        if patterns.is_empty() {
            return Ok(PrivateFiles::default());
        }
        let entries = files.files.iter().map(|file| (file.path.as_str(), file.kind == FileKind::EmptyDirectory));
        Ok(git_ignored::matching(entries, "", |directory| patterns.get(directory).cloned().unwrap_or_default()))
    }

    fn text_in(&self, files: &Manifest, path: &str) -> Result<String, BlobError> {
        let Some(id) = files.get(path).and_then(content) else { return Ok(String::new()) };
        Ok(git_ignored::decoded(&self.read_small(id, codec::MANIFEST_MAX as u64)?))
    }
}
