//! Saves a directory in which somebody works, again and again. Unlike the outputs of a job, a save has `.git` and
//! virtual environments, and is complete by itself. Only files that have changed are read.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use job_files::JobDirectory;
use proto::directory::private::{PRIVATE_FILE, PrivateFiles, is_closed};
use proto::model::blob::FileKind;
use proto::model::codec;
use proto::version::is_within;
use proto::{Manifest, ManifestFile};

use crate::BlobStore;
use crate::directories::manifests::{FILES_MAX, encoded_len_max, size_of, skeleton};
use crate::directories::outputs::{Outputs, SkipReason, skip_reason};
use crate::directories::scan::{DirScan, has_writer};
use crate::directories::stat_cache::StatCache;
use crate::directories::walk::{WalkedEntry, WalkedKind, walk_all_of_job};
use crate::error::{BlobError, PackError};
use job_files::now_ns;

/// A manifest cannot have a link that leaves its directory. Such a link is stored as a file with this suffix.
const LINK_SUFFIX: &str = ".fnode-link";
const LINK_MAX: u64 = 4_096;
/// If a limit is reached, new files from this size on are left out first, and then new packages.
const LARGE_BYTES: u64 = 16 << 20;
const PACKAGES: &str = ".venv/";
/// Each start makes the links into the node's data directory again whose paths begin like this.
const MADE_AGAIN: [&str; 3] = ["datasets/", "models/", ".venv/bin/python"];
/// An unsaved file that returns gets this suffix if its name is taken.
const UNSAVED_SUFFIX: &str = ".unsaved";

/// The limits of one save.
#[derive(Clone, Copy)]
struct SaveLimits {
    files: usize,
    bytes: u64,
}

struct Saving<'a> {
    store: &'a BlobStore,
    dir: JobDirectory,
    real: PathBuf,
    taken_ns: i64,
    outputs: Outputs,
    /// The paths that could not be listed or examined.
    unreadable: Vec<String>,
}

/// The files of a save that is being made.
#[derive(Default)]
struct Chosen {
    files: BTreeMap<String, ManifestFile>,
    /// The spelling of each file and directory, by its path in lower case. That of a directory ends with `/`.
    spellings: BTreeMap<String, String>,
    bytes: u64,
    encoded_len: usize,
}

impl BlobStore {
    /// Stores all files of `dir`, up to `limit_bytes`. A file of `previous` that still exists never gives way to a new
    /// one. If it cannot be saved now, it is listed as skipped and keeps its content from `previous`. The links to paths
    /// below `volatile` that each start makes again are left out.
    ///
    /// # Errors
    /// `dir` cannot be read, or the disk is full.
    pub fn save_working_directory(
        &self,
        dir: &Path,
        previous: &Manifest,
        volatile: &Path,
        limit_bytes: u64,
    ) -> Result<Outputs, PackError> {
        self.save_within(dir, previous, volatile, SaveLimits { files: FILES_MAX, bytes: limit_bytes })
    }

    fn save_within(
        &self,
        dir: &Path,
        previous: &Manifest,
        volatile: &Path,
        limits: SaveLimits,
    ) -> Result<Outputs, PackError> {
        let (mut saving, mut chosen) = (Saving::open(self, dir)?, Chosen::default());
        let (found, _) = saving.walk(dir, volatile)?;
        let mut described = Vec::new();
        for entry in &found {
            let one = self.describe(entry)?;
            let old = one.files.first().and_then(|file| find(previous, &file.path));
            old.into_iter().for_each(|old| chosen.put(old.clone()));
            described.push((entry, one, old.is_none()));
        }
        let is_hidden = |old: &&ManifestFile| saving.unreadable.iter().any(|path| is_within(&old.path, path));
        previous.files.iter().filter(is_hidden).for_each(|old| chosen.put(old.clone()));
        let sizes = directory_sizes(&found);
        let crowds = if found.len() > limits.files { crowds(&sizes, limits.files / 10) } else { BTreeSet::new() };
        described.sort_by_cached_key(|(entry, _, is_new)| {
            let sizes: Vec<usize> = parents(&entry.path).map(|parent| sizes[parent]).collect();
            (*is_new, entry.size() >= LARGE_BYTES, entry.path.starts_with(PACKAGES), sizes)
        });
        let mut admitted = BTreeSet::new();
        for (entry, one, _) in described {
            // A directory that cannot fit leaves room for the files that the user makes later.
            let is_crowded = parents(&entry.path).any(|parent| crowds.contains(parent));
            let files = limits.files - if is_crowded { limits.files / 10 } else { 0 };
            match chosen.admit(one, SaveLimits { files, ..limits }) {
                Ok(file) => {
                    admitted.insert(file.path.clone());
                    chosen.put(file);
                }
                Err(reason) => saving.outputs.skip(entry.path.clone(), entry.size(), reason),
            }
        }
        let scan = saving.read(found.into_iter().filter(|entry| admitted.contains(&entry.path)).collect())?;
        for entry in &scan.found {
            match find(&scan.manifest, &entry.path).or_else(|| find(previous, &entry.path)) {
                Some(file) => chosen.files.insert(entry.path.clone(), file.clone()),
                None => chosen.files.remove(&entry.path),
            };
        }
        if !scan.unread.is_empty() {
            scan.cache.save(self, &saving.real)?;
        }
        chosen.files.extend(saving.list_of_modes(&scan.found)?.map(|list| (list.path.clone(), list)));
        let mut outputs = saving.outputs;
        outputs.manifest.files = chosen.files.into_values().collect();
        outputs.total_bytes = outputs.manifest.total_bytes();
        Ok(outputs)
    }

    /// Moves the files of `left` that its last save `saved` lacks to `dir`, which has the files of `current`. Nothing
    /// that has changed since `saved` is replaced. Nobody else may be able to write to `dir` yet.
    ///
    /// # Errors
    /// A file cannot be read or moved. It stays in `left`.
    pub fn bring_back(
        &self,
        (left, saved): (&Path, &Manifest),
        (dir, current): (&Path, &Manifest),
        volatile: &Path,
    ) -> Result<(), PackError> {
        let mut saving = Saving::open(self, left)?;
        let (found, mut unneeded) = saving.walk(left, volatile)?;
        let mut alike = Vec::new();
        for entry in found {
            let Some(file) = self.describe(&entry)?.files.pop() else { continue };
            match (&entry.kind, find(saved, &file.path)) {
                (WalkedKind::File { stamp, .. }, Some(old)) if stamp.size == size_of(old) => alike.push(entry),
                (_, old) => unneeded.extend((old == Some(&file)).then_some(entry.path)),
            }
        }
        let read = saving.read(alike)?.manifest.files.into_iter();
        unneeded.extend(read.filter(|file| find(saved, &file.path) == Some(file)).map(|file| file.path));
        let is_outdated = |path: &str| find(saved, path).is_some_and(|old| find(current, path) == Some(old));
        let moved = job_files::take_over(left, job_files::OWN).and_then(|_| merge(left, dir, &unneeded, is_outdated));
        moved.map_err(|source| PackError::Unreadable { path: left.to_owned(), source })
    }

    /// A manifest with only this entry. A regular file has no content yet.
    fn describe(&self, entry: &WalkedEntry) -> Result<Manifest, BlobError> {
        let mut one = skeleton(std::slice::from_ref(entry));
        if let WalkedKind::Link(target) = &entry.kind
            && one.check_portable().is_err()
        {
            let (content, size) = (self.put_bytes(target.as_bytes())?, target.len() as u64);
            let kind = FileKind::File { content, size, executable: false };
            one.files = vec![ManifestFile { path: format!("{}{LINK_SUFFIX}", entry.path), kind }];
        }
        Ok(one)
    }

    /// Makes the links again that a save has stored as files. Nobody else may be able to write to `dir` yet.
    pub fn restore_links(&self, manifest: &Manifest, dir: &Path) {
        for file in &manifest.files {
            let (Some(name), FileKind::File { content, .. }) = (file.path.strip_suffix(LINK_SUFFIX), &file.kind) else {
                continue;
            };
            let target = self.read_small(*content, LINK_MAX).ok().and_then(|bytes| String::from_utf8(bytes).ok());
            // If this fails, the file stays and shows where the link led.
            if target.is_some_and(|target| std::os::unix::fs::symlink(target, dir.join(name)).is_ok()) {
                let _ = fs::remove_file(dir.join(&file.path));
            }
        }
    }
}

fn find<'a>(manifest: &'a Manifest, path: &str) -> Option<&'a ManifestFile> {
    manifest.files.binary_search_by(|file| file.path.as_str().cmp(path)).ok().map(|at| &manifest.files[at])
}

/// The directories above `path`, the outermost first.
fn parents(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(move |(at, _)| &path[..at])
}

/// The number of entries below each directory.
fn directory_sizes(found: &[WalkedEntry]) -> BTreeMap<&str, usize> {
    let mut sizes = BTreeMap::new();
    for parent in found.iter().flat_map(|entry| parents(&entry.path)) {
        *sizes.entry(parent).or_default() += 1;
    }
    sizes
}

/// The innermost directories that have more than `least` entries.
fn crowds<'a>(sizes: &BTreeMap<&'a str, usize>, least: usize) -> BTreeSet<&'a str> {
    let large: BTreeSet<&str> = sizes.iter().filter(|&(_, &size)| size > least).map(|(&path, _)| path).collect();
    let outer: BTreeSet<&str> = large.iter().flat_map(|&path| parents(path)).collect();
    &large - &outer
}

/// Moves all files of `left` except the `unneeded` ones to the same paths in `dir`. Never follows a link.
fn merge(left: &Path, dir: &Path, unneeded: &BTreeSet<String>, is_outdated: impl Fn(&str) -> bool) -> io::Result<()> {
    let free_name = |mut path: PathBuf| {
        while path.symlink_metadata().is_ok() {
            path.as_mut_os_string().push(UNSAVED_SUFFIX);
        }
        path
    };
    let mut pending = vec![(PathBuf::new(), dir.to_owned())];
    while let Some((from, to)) = pending.pop() {
        for entry in fs::read_dir(left.join(&from))?.collect::<io::Result<Vec<_>>>()? {
            let (path, target) = (from.join(entry.file_name()), to.join(entry.file_name()));
            let (text, is_dir) = (path.to_str(), entry.file_type()?.is_dir());
            let is_byte_code = from.ends_with("__pycache__") && path.extension().is_some_and(|it| it == "pyc");
            if is_byte_code || text.is_some_and(|text| unneeded.contains(text)) {
                continue;
            }
            let is_target_dir = target.symlink_metadata().is_ok_and(|meta| meta.is_dir());
            let fits = if is_dir { is_target_dir } else { !is_target_dir && text.is_some_and(&is_outdated) };
            let target = if fits { target } else { free_name(target) };
            let has_unneeded = |text: &str| {
                let below = format!("{text}/");
                unneeded.range(below.clone()..).next().is_some_and(|first| first.starts_with(&below))
            };
            if is_dir && (fits || text.is_some_and(has_unneeded)) {
                pending.push((path, target));
            } else {
                fs::create_dir_all(&to)?;
                fs::rename(entry.path(), target)?;
            }
        }
    }
    Ok(())
}

impl Chosen {
    /// The only file of `one`, if the save has room for it and for its name.
    fn admit(&self, mut one: Manifest, limits: SaveLimits) -> Result<ManifestFile, SkipReason> {
        let encoded_len = encoded_len_max(&one);
        one.check_portable().map_err(|_| SkipReason::CannotTravel)?;
        let file = one.files.pop().ok_or(SkipReason::CannotTravel)?;
        let differs = |(lower, spelled): (String, String)| self.spellings.get(&lower).is_some_and(|it| *it != spelled);
        if spellings(&file.path).any(differs) {
            return Err(SkipReason::CaseTwin);
        }
        let old = self.files.get(&file.path);
        let growth = size_of(&file).saturating_sub(old.map_or(0, size_of));
        let has_place = self.files.len() < limits.files && self.encoded_len + encoded_len <= codec::BODY_MAX;
        let fits = (old.is_some() || has_place) && growth <= limits.bytes.saturating_sub(self.bytes);
        if fits { Ok(file) } else { Err(SkipReason::Limit) }
    }

    /// Adds a file, or replaces its earlier content.
    fn put(&mut self, file: ManifestFile) {
        let encoded_len = |file| encoded_len_max(&Manifest { files: vec![file], ..Manifest::default() });
        self.spellings.extend(spellings(&file.path));
        self.bytes += size_of(&file);
        self.encoded_len += encoded_len(file.clone());
        if let Some(old) = self.files.insert(file.path.clone(), file) {
            self.bytes -= size_of(&old);
            self.encoded_len -= encoded_len(old);
        }
    }
}

/// The entries of [`Chosen::spellings`] for a file.
fn spellings(path: &str) -> impl Iterator<Item = (String, String)> {
    let directories = parents(path).map(|parent| (parent.to_lowercase(), format!("{parent}/")));
    directories.chain([(path.to_lowercase(), path.to_owned())])
}

impl<'a> Saving<'a> {
    fn open(store: &'a BlobStore, dir: &Path) -> Result<Self, PackError> {
        let failure = |source: io::Error| match source.kind() {
            ErrorKind::NotFound => PackError::NotFound(dir.to_owned()),
            _ => PackError::Unreadable { path: dir.to_owned(), source },
        };
        let real = fs::canonicalize(dir).map_err(failure)?;
        Ok(Self {
            store,
            dir: JobDirectory::open(dir).map_err(failure)?,
            real,
            taken_ns: now_ns(),
            outputs: Outputs::default(),
            unreadable: Vec::new(),
        })
    }

    /// The entries to save, and the paths of the links that each start makes again.
    fn walk(&mut self, dir: &Path, volatile: &Path) -> Result<(Vec<WalkedEntry>, BTreeSet<String>), PackError> {
        let mut found = walk_all_of_job(&self.dir, |odd| match odd {
            PackError::Special { kind: "socket" | "named pipe", .. } => Ok(()),
            PackError::Unreadable { ref path, .. } if path.as_os_str().is_empty() => Err(odd),
            odd => {
                let (path, reason) = skip_reason(odd)?;
                let path = path.to_string_lossy().into_owned();
                self.unreadable.extend((reason == SkipReason::Unreadable).then(|| path.clone()));
                self.outputs.skip(path, 0, reason);
                Ok(())
            }
        })?;
        let mut made_again = BTreeSet::new();
        for entry in &mut found {
            let WalkedKind::Link(target) = &mut entry.kind else { continue };
            let to = PathBuf::from(target.as_str());
            if let Ok(inside) = to.strip_prefix(dir).or_else(|_| to.strip_prefix(&self.real)) {
                // The directory has another path after each start.
                let relative = format!("{}{}", "../".repeat(parents(&entry.path).count()), inside.display());
                *target = if relative.is_empty() { ".".to_owned() } else { relative.trim_end_matches('/').to_owned() };
            } else if to.starts_with(volatile) && MADE_AGAIN.iter().any(|start| entry.path.starts_with(start)) {
                made_again.insert(entry.path.clone());
            }
            for added in self.store.added_to_linked(&to) {
                self.outputs.skip(format!("{}/{added}", entry.path), 0, SkipReason::InInput);
            }
        }
        found.retain(|entry| !made_again.contains(&entry.path));
        Ok((found, made_again))
    }

    /// The entry with the modes of what other accounts may not read. Without it, a key with the mode 600 would come back
    /// as 644, and would no longer be private in the jobs that the user submits.
    fn list_of_modes(&self, saved: &[WalkedEntry]) -> Result<Option<ManifestFile>, BlobError> {
        let mut modes = BTreeMap::new();
        for entry in saved {
            if let WalkedKind::File { mode, .. } = entry.kind
                && is_closed(mode, false)
            {
                modes.insert(entry.path.clone(), mode);
            }
        }
        for directory in directory_sizes(saved).into_keys() {
            let mode = self.dir.metadata(directory.as_ref()).map(|meta| meta.mode() & 0o777);
            modes.extend(mode.ok().filter(|&mode| is_closed(mode, true)).map(|mode| (directory.to_owned(), mode)));
        }
        if modes.is_empty() {
            return Ok(None);
        }
        let text = codec::to_text(&PrivateFiles { modes, ..PrivateFiles::default() });
        let content = self.store.put_bytes(text.as_bytes())?;
        let kind = FileKind::File { content, size: text.len() as u64, executable: false };
        Ok(Some(ManifestFile { path: PRIVATE_FILE.to_owned(), kind }))
    }

    /// Stores the sorted `entries`. Those that cannot be read are skipped, and the manifest lacks them.
    fn read(&mut self, entries: Vec<WalkedEntry>) -> Result<DirScan, BlobError> {
        let (mut scan, mut failed) = (DirScan::new(entries, self.taken_ns), BTreeMap::new());
        scan.recall(StatCache::load(self.store, &self.real).trusted_in(&self.real), |id, size| {
            self.store.has(id) == Some(size)
        });
        let store =
            |entry: &WalkedEntry| self.store.ingest_opened(entry.path.as_ref(), || self.dir.read(entry.path.as_ref()));
        let skip = |index, error: BlobError| {
            let reason =
                if matches!(error, BlobError::Changing(_)) { SkipReason::Changing } else { SkipReason::Unreadable };
            failed.insert(index, reason);
            if error.is_disk_full() { Err(error) } else { Ok(()) }
        };
        scan.read(|entry| has_writer(self.dir.read(entry.path.as_ref())), store, skip, |_| ())?;
        for (index, reason) in failed {
            self.outputs.skip(std::mem::take(&mut scan.manifest.files[index].path), scan.found[index].size(), reason);
        }
        scan.manifest.files.retain(|file| !file.path.is_empty());
        Ok(scan)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_save_has_repositories_packages_and_links_and_drops_packages_first() {
        let base = tempfile::tempdir().unwrap();
        let (store, dir) = (BlobStore::open(&base.path().join("blobs")).unwrap(), base.path().join("work"));
        for path in [".git/HEAD", ".venv/pyvenv.cfg", "__pycache__/a.pyc", "datasets/a", "notes.txt"] {
            fs::create_dir_all(dir.join(path).parent().unwrap()).unwrap();
            fs::write(dir.join(path), "1234").unwrap();
        }
        symlink("/mnt/data", dir.join("data")).unwrap();
        symlink("/node/jobs/7", dir.join("datasets/input")).unwrap();
        let save = |limit| store.save_working_directory(&dir, &Manifest::default(), Path::new("/node"), limit).unwrap();
        let saved = save(1_000).manifest;
        let paths: Vec<&str> = saved.files.iter().map(|file| file.path.as_str()).collect();
        assert_eq!(paths, [".git/HEAD", ".venv/pyvenv.cfg", "data.fnode-link", "datasets/a", "notes.txt"]);
        let skipped: Vec<String> = save(22).skipped.into_iter().map(|it| it.path).collect();
        assert_eq!(skipped, [".venv/pyvenv.cfg"]);

        let again = base.path().join("again");
        store.unpack(&saved, &again).unwrap();
        store.restore_links(&saved, &again);
        assert_eq!(fs::read_link(again.join("data")).unwrap(), Path::new("/mnt/data"));
        assert_eq!(store.save_working_directory(&again, &saved, Path::new("/node"), 1_000).unwrap().manifest, saved);
    }

    struct Place(tempfile::TempDir, BlobStore);

    impl Place {
        fn new() -> Self {
            let base = tempfile::tempdir().unwrap();
            let store = BlobStore::open(&base.path().join("blobs")).unwrap();
            Self(base, store)
        }

        fn path(&self, path: &str) -> PathBuf {
            self.0.path().join(path)
        }

        fn write(&self, path: &str, text: &str) {
            fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
            fs::write(self.path(path), text).unwrap();
        }

        /// The manifest of a save with at most 20 files and 100 bytes, and the skipped paths.
        fn save(&self, dir: &str, previous: &Manifest) -> (Manifest, Vec<String>) {
            let limits = SaveLimits { files: 20, bytes: 100 };
            let saved = self.1.save_within(&self.path(dir), previous, self.0.path(), limits).unwrap();
            (saved.manifest, saved.skipped.into_iter().map(|it| it.path).collect())
        }
    }

    #[test]
    fn a_saved_file_never_gives_way_and_the_largest_directory_is_cut() {
        let place = Place::new();
        ["w/data/a", "w/grows", "w/notes"].into_iter().for_each(|path| place.write(path, "1"));
        let (first, _) = place.save("w", &Manifest::default());
        ["w/Data/b", "w/NOTES", "w/p/thesis.py"].into_iter().for_each(|path| place.write(path, "2"));
        place.write("w/grows", &"x".repeat(99));
        (10..40).for_each(|number| place.write(&format!("w/p/aaa/{number}"), ""));
        let (second, skipped) = place.save("w", &first);
        assert!(first.files.iter().all(|file| second.files.contains(file)) && find(&second, "p/thesis.py").is_some());
        assert_eq!(skipped[..4], ["grows", "NOTES", "Data/b", "p/aaa/24"]);
        place.write("w/p/later.py", "3");
        let (third, _) = place.save("w", &second);
        assert!(second.files.iter().all(|file| third.files.contains(file)) && find(&third, "p/later.py").is_some());
    }

    #[test]
    fn links_into_the_directory_are_saved_and_files_in_a_dataset_are_named() {
        let place = Place::new();
        ["set/a", "w/f", "w/__pycache__/mine", "w/datasets/own"].into_iter().for_each(|path| place.write(path, "1"));
        let (set, _) = place.save("set", &Manifest::default());
        let linked = place.1.linked_root().join(format!("{}-0", place.1.put_bytes(&codec::encode(&set)).unwrap()));
        fs::create_dir_all(place.1.linked_root()).unwrap();
        place.1.unpack(&set, &linked).unwrap();
        fs::write(linked.join("new"), "2").unwrap();
        symlink(linked, place.path("w/datasets/set")).unwrap();
        symlink(place.path("w/f"), place.path("w/datasets/f")).unwrap();
        symlink(place.path("other"), place.path("w/other")).unwrap();
        let (saved, skipped) = place.save("w", &Manifest::default());
        let paths: Vec<&str> = saved.files.iter().map(|file| file.path.as_str()).collect();
        assert_eq!(paths, ["__pycache__/mine", "datasets/f", "datasets/own", "f", "other.fnode-link"]);
        assert_eq!(saved.files[1].kind, FileKind::Link("../f".to_owned()));
        assert_eq!(skipped, ["datasets/set/new"]);
    }

    #[test]
    fn unsaved_files_return_without_replacing_later_work_or_following_links() {
        let place = Place::new();
        ["w/both", "w/d/a", "w/deleted", "w/grows"].into_iter().for_each(|path| place.write(path, "1"));
        let (saved, _) = place.save("w", &Manifest::default());
        place.1.unpack(&saved, &place.path("next")).unwrap();
        ["w/both", "w/d/A", "w/grows", "w/out/x"].into_iter().for_each(|path| place.write(path, "unsaved"));
        ["next/both", "elsewhere/y"].into_iter().for_each(|path| place.write(path, "later"));
        fs::remove_file(place.path("next/deleted")).unwrap();
        symlink(place.path("elsewhere"), place.path("next/out")).unwrap();
        let (current, _) = place.save("next", &saved);
        place.1.bring_back((&place.path("w"), &saved), (&place.path("next"), &current), place.0.path()).unwrap();
        let read = |path: &str| fs::read_to_string(place.path("next").join(path)).unwrap_or_default();
        assert_eq!(["both.unsaved", "d/A", "grows", "out.unsaved/x"].map(read), ["unsaved"; 4]);
        assert_eq!(["both", "d/a", "deleted", "out/x"].map(read), ["later", "1", "", ""]);
    }
}
