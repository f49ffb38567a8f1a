//! Blobs, which are identified by their BLAKE3 hash, and manifests, which describe a directory as a list of blobs.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::model::codec::{self, Enveloped};
use crate::model::id::{ParseIdError, hex, unhex};

/// A byte of a name that is not UTF-8 is stored as the character with this number plus the byte. These characters are
/// at the end of Unicode's last area for private use.
const ESCAPE_BASE: u32 = 0x10_FF00;

/// The id of a blob: the BLAKE3 hash of its bytes. Text form: 64 lowercase hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ContentId(pub [u8; 32]);

/// A directory as a list of blobs. It contains no times and no owners, so equal directories have equal ids. The id of a
/// bundle is the hash of its encoded manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Sorted by path, without duplicates.
    pub files: Vec<ManifestFile>,
    /// Only for the outputs of a job: files of its bundle that it deleted. For a deleted directory, all files in it are
    /// listed. Sorted, without duplicates.
    pub removed: Vec<String>,
}

/// One entry of a [`Manifest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManifestFile {
    /// Relative to the root of the bundle, with `/` as separator. No part is `.`, `..` or empty. [`os_path`] gives
    /// the name on a disk.
    pub path: String,
    pub kind: FileKind,
}

/// The type of an entry in a manifest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileKind {
    File {
        /// Hash of its contents.
        content: ContentId,
        /// Length in bytes.
        size: u64,
        /// Whether the owner may execute it. Other permissions are not stored.
        executable: bool,
    },
    /// A symbolic link with this target, which may be outside the bundle. Nodes never follow it.
    Link(String),
    /// An empty directory.
    EmptyDirectory,
}

/// Why a manifest is invalid. It is checked before any file is written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// The path is absolute or empty, or contains an empty part, `.`, `..` or a NUL byte.
    #[error("path {0:?} is invalid or outside the bundle")]
    Path(String),
    /// The path is not in order or appears twice, or it is both present and removed.
    #[error("path {0:?} is not in sorted order or appears twice")]
    Order(String),
    /// Two paths are equal on a case-insensitive file system.
    #[error("paths that differ only in case: {0:?}")]
    CaseTwins(String),
    /// A file or link has the path of a directory.
    #[error("path {0:?} is both a file and a directory")]
    FileAndDirectory(String),
    /// The target of a link is empty, or is outside the bundle where that is not allowed.
    #[error("link {path:?} leads out of the bundle to {target:?}")]
    Link {
        /// Path of the link.
        path: String,
        target: String,
    },
}

impl Enveloped for Manifest {
    const KIND: u16 = 1;
    const MAX: usize = codec::MANIFEST_MAX;
}

impl ContentId {
    /// The hash of `bytes`.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(*blake3::hash(bytes).as_bytes())
    }

    /// The first ten hexadecimal digits, for tables.
    #[must_use]
    pub fn short(&self) -> String {
        hex(&self.0[..5])
    }
}

impl Manifest {
    /// The id of the bundle: the hash of the encoded manifest.
    #[must_use]
    pub fn id(&self) -> ContentId {
        ContentId::of(&codec::encode(self))
    }

    /// Sum of the file sizes in bytes. Files with equal contents are counted separately.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.contents().map(|(_, size)| size).sum()
    }

    /// Hash and size of every file, sorted by path. Equal contents are listed more than once.
    pub fn contents(&self) -> impl Iterator<Item = (ContentId, u64)> + '_ {
        self.files.iter().filter_map(|file| match file.kind {
            FileKind::File { content, size, .. } => Some((content, size)),
            FileKind::Link(_) | FileKind::EmptyDirectory => None,
        })
    }

    /// The directory after the changes in `over`: its removed files are deleted, and its files are added. A file in
    /// `over` replaces everything that has the same path, is below it, or blocks it.
    #[must_use]
    pub fn overlaid(&self, over: &Self) -> Self {
        let mut files: BTreeMap<&str, &ManifestFile> =
            self.files.iter().map(|file| (file.path.as_str(), file)).collect();
        for path in &over.removed {
            files.remove(path.as_str());
        }
        for file in &over.files {
            let path = file.path.as_str();
            for below in self.below(path) {
                files.remove(below.path.as_str());
            }
            for (at, _) in path.match_indices('/') {
                files.remove(&path[..at]);
            }
            files.insert(path, file);
        }
        Self { files: files.into_values().cloned().collect(), removed: Vec::new() }
    }

    /// The entry with this path.
    #[must_use]
    pub fn get(&self, path: &str) -> Option<&ManifestFile> {
        self.files.binary_search_by(|file| file.path.as_str().cmp(path)).ok().map(|at| &self.files[at])
    }

    /// The entries below the directory `path`.
    #[must_use]
    pub fn below(&self, path: &str) -> &[ManifestFile] {
        let start = format!("{path}/");
        let rest = &self.files[self.files.partition_point(|file| file.path < start)..];
        &rest[..rest.partition_point(|file| file.path.starts_with(&start))]
    }

    /// Turns absolute links into relative ones if they lead into `root`, which the manifest has as the directory
    /// `inside`. An empty `inside` is the top. The links then work wherever the files are unpacked.
    pub fn make_links_relative(&mut self, root: &Path, inside: &str) {
        for file in &mut self.files {
            if let FileKind::Link(target) = &mut file.kind
                && let Ok(rest) = os_path(target).strip_prefix(root)
            {
                *target = relative_target(&file.path, &format!("{inside}/{}", path_text(rest)));
            }
        }
    }

    /// Checks everything that is required to unpack the manifest safely: order, valid paths, and no entry below a file
    /// or a link.
    ///
    /// # Errors
    /// The first [`ManifestError`] that is found.
    pub fn check(&self) -> Result<(), ManifestError> {
        for (at, file) in self.files.iter().enumerate() {
            if !is_plain(&file.path) {
                return Err(ManifestError::Path(file.path.clone()));
            }
            if at > 0 && self.files[at - 1].path >= file.path {
                return Err(ManifestError::Order(file.path.clone()));
            }
            if let FileKind::Link(target) = &file.kind
                && (target.is_empty() || target.contains('\0'))
            {
                return Err(ManifestError::Link { path: file.path.clone(), target: target.clone() });
            }
        }
        // If anything is below a path, the next path starts with it.
        let starts = self.files.windows(2).filter(|pair| pair[1].path.starts_with(&pair[0].path));
        match starts.map(|pair| &pair[0]).find(|file| !self.below(&file.path).is_empty()) {
            Some(file) => Err(ManifestError::FileAndDirectory(file.path.clone())),
            None => self.check_removed(),
        }
    }

    /// Like [`Self::check`], but also refuses what may mean something else on another machine:
    /// links to the outside, paths that differ only in case, backslashes, and names that are not UTF-8.
    ///
    /// # Errors
    /// The first [`ManifestError`] that is found.
    pub fn check_portable(&self) -> Result<(), ManifestError> {
        self.check()?;
        let (mut spellings, mut last) = (BTreeMap::new(), "");
        for ManifestFile { path, kind } in &self.files {
            if path.contains('\\') || path.contains(is_escape) {
                return Err(ManifestError::Path(path.clone()));
            }
            let before = std::mem::replace(&mut last, path);
            let new_directories = path.match_indices('/').filter(|&(at, _)| !before.starts_with(&path[..=at]));
            for spelled in new_directories.map(|(at, _)| &path[..at]).chain([path.as_str()]) {
                if *spellings.entry(spelled.to_lowercase()).or_insert(spelled) != spelled {
                    return Err(ManifestError::CaseTwins(spelled.to_owned()));
                }
            }
            if let FileKind::Link(target) = kind
                && (!stays_inside(path, target) || target.contains(is_escape))
            {
                return Err(ManifestError::Link { path: path.clone(), target: target.clone() });
            }
        }
        Ok(())
    }

    fn check_removed(&self) -> Result<(), ManifestError> {
        for (at, path) in self.removed.iter().enumerate() {
            if !is_plain(path) {
                return Err(ManifestError::Path(path.clone()));
            }
            let is_sorted = at == 0 || self.removed[at - 1] < *path;
            if !is_sorted || self.files.binary_search_by(|file| file.path.cmp(path)).is_ok() {
                return Err(ManifestError::Order(path.clone()));
            }
        }
        Ok(())
    }
}

/// The text of a path or of a link's target in a manifest. Each sequence of bytes has its own text.
#[must_use]
pub fn path_text(path: &Path) -> String {
    if let Some(text) = path.to_str().filter(|text| text.is_ascii()) {
        return text.to_owned();
    }
    let escaped = |byte: u8| char::from_u32(ESCAPE_BASE + u32::from(byte)).unwrap_or(char::REPLACEMENT_CHARACTER);
    let mut text = String::with_capacity(path.as_os_str().len());
    for chunk in path.as_os_str().as_bytes().utf8_chunks() {
        for character in chunk.valid().chars() {
            match is_escape(character) {
                true => text.extend(character.to_string().bytes().map(escaped)),
                false => text.push(character),
            }
        }
        text.extend(chunk.invalid().iter().copied().map(escaped));
    }
    text
}

/// The reverse of [`path_text`].
#[must_use]
pub fn os_path(text: &str) -> PathBuf {
    if text.is_ascii() {
        return text.into();
    }
    let mut bytes = Vec::with_capacity(text.len());
    for character in text.chars() {
        match is_escape(character) {
            true => bytes.push(u32::from(character).to_le_bytes()[0]),
            false => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    OsString::from_vec(bytes).into()
}

/// ASCII is never escaped, so no escape stands for `/`, `.` or NUL.
fn is_escape(character: char) -> bool {
    u32::from(character) >= ESCAPE_BASE + 0x80
}

/// Whether every part of `path` is an ordinary name. A second spelling of the same bytes is not.
fn is_plain(path: &str) -> bool {
    let is_only_spelling = !path.contains(is_escape) || path_text(&os_path(path)) == path;
    is_only_spelling && !path.contains('\0') && path.split('/').all(|part| !matches!(part, "" | "." | ".."))
}

/// Whether the text of a link shows that it stays inside the bundle. The target may start with `..`. It must not have
/// `..` after a name: the name could itself be a link, and then the text does not show where `..` leads.
#[must_use]
pub fn stays_inside(path: &str, target: &str) -> bool {
    let climb = |climbable: usize, part: &str| match part {
        "" | "." => Some(climbable),
        ".." => climbable.checked_sub(1),
        _ => Some(0),
    };
    !target.starts_with('/') && target.split('/').try_fold(path.matches('/').count(), climb).is_some()
}

/// The shortest target with which the link `path` leads to `to`. Both are relative to the same directory.
#[must_use]
pub fn relative_target(path: &str, to: &str) -> String {
    let from: Vec<&str> = path.rsplit_once('/').map_or(Vec::new(), |(directory, _)| directory.split('/').collect());
    let to: Vec<&str> = to.split('/').filter(|part| !part.is_empty()).collect();
    let shared = from.iter().zip(&to).take_while(|(one, other)| one == other).count();
    let parts = [vec![".."; from.len() - shared], to[shared..].to_vec()].concat();
    if parts.is_empty() { ".".to_owned() } else { parts.join("/") }
}

impl fmt::Display for ContentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl fmt::Debug for ContentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.short())
    }
}

impl FromStr for ContentId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        unhex(text).map(Self).ok_or_else(|| ParseIdError { text: text.to_owned(), kind: "content" })
    }
}

/// The files of a job up to this size cost less than a transfer and a sync of their own, so they share both with others.
pub const SMALL_RESULT_BYTES: u64 = 512 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str) -> ManifestFile {
        ManifestFile {
            path: path.to_owned(),
            kind: FileKind::File { content: ContentId::of(b""), size: 0, executable: false },
        }
    }

    fn of(files: Vec<ManifestFile>) -> Manifest {
        Manifest { files, removed: Vec::new() }
    }

    fn link(path: &str, target: &str) -> ManifestFile {
        ManifestFile { path: path.to_owned(), kind: FileKind::Link(target.to_owned()) }
    }

    #[test]
    fn a_valid_manifest_is_accepted() {
        let files = vec![file("a/b.py"), link("a/c", "../d"), file("d")];
        assert_eq!(of(files).check(), Ok(()));
    }

    #[test]
    fn new_files_replace_existing_ones() {
        let changed = ManifestFile {
            kind: FileKind::File { content: ContentId::of(b"x"), size: 1, executable: false },
            ..file("b")
        };
        let empty = |path: &str| ManifestFile { path: path.to_owned(), kind: FileKind::EmptyDirectory };
        let given = of(vec![file("a"), file("b"), file("c/d"), file("c/e"), empty("f"), file("g")]);
        let made = of(vec![file("a/new"), changed.clone(), file("c"), file("f/x")]);
        let both = given.overlaid(&made);
        assert_eq!(both.files, vec![file("a/new"), changed, file("c"), file("f/x"), file("g")]);
        assert_eq!(both.check(), Ok(()));
        assert_eq!(given.overlaid(&of(Vec::new())), given);
    }

    #[test]
    fn removed_files_are_deleted_unless_they_were_created_again() {
        let given = of(vec![file("a"), file("b"), file("d/x"), file("d/y"), file("e/z")]);
        let removed = ["A", "b", "d", "d/x", "e/z"].map(str::to_owned).to_vec();
        let made = Manifest { files: vec![file("a"), file("b/new"), file("e")], removed };
        assert_eq!(made.check(), Ok(()), "a path that differs in case from one that is there");
        assert_eq!(given.overlaid(&made), of(vec![file("a"), file("b/new"), file("d/y"), file("e")]));
    }

    #[test]
    fn removed_paths_must_be_valid_sorted_and_absent() {
        let check = |removed: &[&str]| {
            let removed = removed.iter().map(|&path| path.to_owned()).collect();
            Manifest { files: vec![file("a")], removed }.check()
        };
        assert_eq!(check(&["b", "c/d"]), Ok(()));
        assert_eq!(check(&["../x"]), Err(ManifestError::Path("../x".to_owned())));
        assert_eq!(check(&["/x"]), Err(ManifestError::Path("/x".to_owned())));
        for (removed, path) in [(["c", "b"], "b"), (["b", "b"], "b"), (["a", "b"], "a")] {
            assert_eq!(check(&removed), Err(ManifestError::Order(path.to_owned())));
        }
    }

    #[test]
    fn paths_that_leave_the_bundle_are_refused() {
        for path in ["", "/etc/passwd", "../x", "a/../b", "a//b", "./a", "a/", "a\0", "\u{10ffc3}\u{10ffa9}"] {
            assert_eq!(of(vec![file(path)]).check(), Err(ManifestError::Path(path.to_owned())));
        }
    }

    #[test]
    fn duplicates_wrong_order_and_overlaps_are_refused() {
        let check = |files| of(files).check();
        assert_eq!(check(vec![file("b"), file("a")]), Err(ManifestError::Order("a".to_owned())));
        assert_eq!(check(vec![file("a"), file("a")]), Err(ManifestError::Order("a".to_owned())));
        let apart = vec![link("a", "/"), file("a.b"), file("a/etc/x")];
        assert_eq!(check(apart), Err(ManifestError::FileAndDirectory("a".to_owned())));
        assert_eq!(check(vec![file("a"), file("a/b")]), Err(ManifestError::FileAndDirectory("a".to_owned())));
        assert_eq!(check(vec![link("a", "b"), file("a/b")]), Err(ManifestError::FileAndDirectory("a".to_owned())));
    }

    #[test]
    fn every_name_and_link_of_linux_is_valid_but_not_portable() {
        let links = [("a", "/etc"), ("a", ".."), ("a/b", "../../x"), ("a", "b/../../c"), ("x/a", "b/..")];
        let names = [vec!["A", "a"], vec!["D/a", "d/b"], vec!["A", "a/b"], vec!["a\\b"], vec!["caf\u{10ffe9}"]];
        let names = names.map(|paths| paths.into_iter().map(file).collect());
        for files in links.map(|(path, target)| vec![link(path, target)]).into_iter().chain(names) {
            let manifest = of(files);
            assert!(manifest.check().is_ok() && manifest.check_portable().is_err(), "{manifest:?}");
        }
        assert!(of(vec![link("a", "")]).check().is_err());
    }

    #[test]
    fn any_bytes_of_a_name_come_back_from_their_text() {
        use rand::{RngExt as _, SeedableRng as _};
        let mut random = rand::rngs::StdRng::seed_from_u64(7);
        let pieces: [&[u8]; 7] = [b"a", b"\\", b"\xff", b"\xc3", b"\xa9", "é".as_bytes(), "\u{10ffe9}".as_bytes()];
        for _ in 0..2_000 {
            let bytes: Vec<u8> = (0..5).flat_map(|_| pieces[random.random_range(0..pieces.len())]).copied().collect();
            let path = PathBuf::from(OsString::from_vec(bytes));
            assert!(os_path(&path_text(&path)) == path && is_plain(&path_text(&path)), "{path:?}");
        }
        assert_eq!(path_text(Path::new("é/a\\b")), "é/a\\b");
    }

    #[test]
    fn absolute_links_into_the_directory_become_relative() {
        let given = [("a", "/job/x"), ("c/b", "/job"), ("c/d/e", "/job/d/f"), ("g", "/jobs/x"), ("h", "x")];
        let mut manifest = of(given.map(|(path, target)| link(path, target)).to_vec());
        manifest.make_links_relative(Path::new("/job"), "c");
        let made = [("a", "c/x"), ("c/b", "."), ("c/d/e", "f"), ("g", "/jobs/x"), ("h", "x")];
        assert_eq!(manifest.files, made.map(|(path, target)| link(path, target)));
    }
}
