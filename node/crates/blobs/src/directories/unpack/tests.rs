//! Compares recycled directories with new ones. Seeded jobs do the same to both, and their bundles change between them.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use job_files::{JobDirectory, Stamp};
use proto::directory::times::FileTimes;
use proto::model::blob::FileKind;
use proto::{Manifest, ManifestFile};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::{BlobStore, Checkout, Collecting};

const NAMES: [&str; 3] = ["a", "b", "c"];
/// So many further files make a directory worth keeping.
const UNTOUCHED: usize = 260;

fn some_path(random: &mut StdRng) -> String {
    let names: Vec<&str> = (0..random.random_range(1..=3)).map(|_| *NAMES.choose(random).unwrap()).collect();
    names.join("/")
}

/// Puts another entry into a bundle, in the place of those that are in its way.
fn edit(store: &BlobStore, files: &mut Manifest, random: &mut StdRng) {
    let path = some_path(random);
    let content = store.put_bytes(&[random.random()]).unwrap();
    let kind = match random.random_range(0..8) {
        0 => FileKind::EmptyDirectory,
        1 => FileKind::Link("elsewhere".to_owned()),
        other => FileKind::File { content, size: 1, executable: other == 2 },
    };
    let is_within = proto::version::is_within;
    files.files.retain(|file| !is_within(&file.path, &path) && !is_within(&path, &file.path));
    files.files.push(ManifestFile { path, kind });
    files.files.sort_by(|one, other| one.path.cmp(&other.path));
}

/// One thing that a job does. It may fail, in the same way for both directories.
fn act(work: &Path, random: &mut StdRng) -> std::io::Result<()> {
    let (one, other, outside) =
        (work.join(some_path(random)), work.join(some_path(random)), work.with_file_name("out"));
    match random.random_range(0..12) {
        0 => fs::write(one, "new"),
        1 => File::options().append(true).open(one)?.write_all(b"more"),
        2 => fs::read(one).map(drop),
        3 => fs::remove_file(one),
        4 => fs::remove_dir_all(one),
        5 => fs::rename(one, other),
        6 => fs::create_dir_all(one),
        7 => symlink("nowhere", one),
        8 => fs::set_permissions(one, Permissions::from_mode(0o700)),
        9 => File::open(one)?.set_modified(SystemTime::UNIX_EPOCH),
        10 => fs::rename(&one, &outside).and_then(|()| fs::rename(&outside, &one)),
        _ => {
            // No event of the directory shows this write.
            fs::hard_link(one, &outside)?;
            let written = File::options().write(true).open(&outside).and_then(|mut file| file.write_all(b"linked"));
            fs::remove_file(outside).and(written)
        }
    }
}

/// All that a job can see, except the times.
fn describe(dir: &Path) -> Vec<(PathBuf, u32, Vec<u8>)> {
    let mut seen = Vec::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let (meta, name) = (entry.metadata().unwrap(), PathBuf::from(entry.file_name()));
        let target = || entry.path().read_link().unwrap().into_os_string().into_encoded_bytes();
        if meta.is_dir() {
            seen.extend(describe(&entry.path()).into_iter().map(|(path, mode, bytes)| (name.join(path), mode, bytes)));
            seen.push((name, meta.mode(), Vec::new()));
        } else {
            seen.push((name, meta.mode(), if meta.is_symlink() { target() } else { fs::read(entry.path()).unwrap() }));
        }
    }
    seen.sort();
    seen
}

fn outputs(store: &BlobStore, path: &Path, files: &Manifest) -> Manifest {
    let dir = &JobDirectory::open(path).unwrap();
    let how = Collecting { dir, path, original: Some(files), is_ignored: &|_| false, has_ended: true };
    store.with_differences(path, || store.collect(how)).unwrap().manifest
}

#[test]
fn a_recycled_directory_has_the_files_and_the_outputs_of_a_new_one() {
    for seed in 0..9 {
        let (base, mut random) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(seed));
        let store = BlobStore::open(&base.path().join("store")).unwrap();
        let (has_mounts, is_too_large) = ((4..6).contains(&seed), seed >= 6);
        if is_too_large {
            store.directories.spare.watches.leave_no_room();
        }
        let kind = FileKind::File { content: store.put_bytes(b"x").unwrap(), size: 1, executable: false };
        let untouched =
            (0..UNTOUCHED).map(|number| ManifestFile { path: format!("z/{number:03}"), kind: kind.clone() });
        let mut files = Manifest { files: untouched.collect(), removed: Vec::new() };
        let mut first_change = None;
        for turn in 0..40 {
            for _ in 0..if turn == 0 { 20 } else { random.random_range(0..3) } {
                edit(&store, &mut files, &mut random);
            }
            // The other contents of a path have other times, and so has each folder in each turn.
            let times = FileTimes::describe(&files, |path| {
                Some(if path.starts_with('z') { 1 } else { (turn + 1) * 1_000_000_000 + path.len() as i64 })
            });
            store.attach_times(&mut files, &times).unwrap();
            // A directory with mounts is neither watched nor kept.
            let checkout = Checkout { submitted_ns: job_files::now_ns(), has_mounts, ..Checkout::default() };
            let [work, new] = ["recycled", "new"].map(|name| base.path().join(format!("{name}{turn}/work")));
            [&work, &new].iter().for_each(|dir| fs::create_dir(dir.parent().unwrap()).unwrap());
            let (bundle, was_kept) = (store.share_bundle(files.id(), files.clone(), 0).unwrap(), store.has_spare());
            store.unpack_for_job(&bundle, &work, &checkout).unwrap();
            store.unpack(&files, &new).unwrap();
            for (path, time) in times.by_path(&files) {
                assert_eq!(Stamp::at(&work.join(&path)).unwrap().mtime_ns, time, "seed {seed}, turn {turn}, {path}");
            }
            let is_watched = !store.touched_paths(&work).is_replaced("");
            assert!(!is_watched || !store.touched_paths(&work).leads_into("z"), "seed {seed}, turn {turn}");
            // A look at the files touches them all, and would hide what the watches have missed.
            if turn % 8 == 7 {
                assert_eq!(describe(&work), describe(&new), "seed {seed}, turn {turn}");
            }
            let of_job = random.random();
            for dir in [&work, &new] {
                let mut random = StdRng::seed_from_u64(of_job);
                (0..6).for_each(|_| drop(act(dir, &mut random)));
            }
            assert_eq!(outputs(&store, &work, &files), outputs(&store, &new, &files), "seed {seed}, turn {turn}");
            let changed = work.join("z/000").metadata().unwrap().ctime_nsec();
            let is_recycled = is_watched || (is_too_large && was_kept);
            assert!(!is_recycled || *first_change.get_or_insert(changed) == changed, "seed {seed}, turn {turn}");
            store.note_end(&work, false);
            store.keep_spare(&[work], base.path());
            assert!(turn == 0 || is_recycled || !store.has_spare(), "seed {seed}, turn {turn}");
        }
    }
}

#[test]
fn a_process_that_outlives_its_job_cannot_write_to_the_files_of_the_next() {
    for is_too_large in [false, true] {
        let base = tempfile::tempdir().unwrap();
        let store = BlobStore::open(&base.path().join("store")).unwrap();
        if is_too_large {
            store.directories.spare.watches.leave_no_room();
        }
        let kind = FileKind::File { content: store.put_bytes(b"x").unwrap(), size: 1, executable: false };
        let listed = (0..UNTOUCHED).map(|number| ManifestFile { path: format!("z/{number:03}"), kind: kind.clone() });
        let files = Manifest { files: listed.collect(), removed: Vec::new() };
        let bundle = store.share_bundle(files.id(), files, 0).unwrap();
        let mut left_open: Option<File> = None;
        for turn in 0..3 {
            let work = base.path().join(format!("{turn}/work"));
            fs::create_dir(work.parent().unwrap()).unwrap();
            store.unpack_for_job(&bundle, &work, &Checkout::default()).unwrap();
            left_open.iter_mut().for_each(|file| file.write_all(b"late").unwrap());
            assert_eq!(fs::read(work.join("z/007")).unwrap(), b"x", "turn {turn}");
            left_open = Some(File::options().write(true).open(work.join("z/007")).unwrap());
            store.note_end(&work, false);
            store.keep_spare(&[work], base.path());
        }
    }
}
