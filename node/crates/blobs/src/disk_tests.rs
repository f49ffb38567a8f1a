//! Tests of the store on a disk: storing, durability, packing, unpacking, collecting outputs, and sweeps.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use proto::model::blob::FileKind;
use proto::{ContentId, Manifest, ManifestFile};
use tempfile::TempDir;

use super::{BlobError, BlobStore, PackError, RESERVE_BYTES, SkipReason, UnpackError};
use crate::store::MODE_DURABLE;

struct Bench {
    tmp: TempDir,
    store: BlobStore,
}

#[derive(Debug)]
pub(crate) struct Packed {
    manifest: Manifest,
    pub(crate) id: ContentId,
}

impl BlobStore {
    /// Stores a bundle in the steps of `fnode submit`: the survey, the missing files, the manifest.
    pub(crate) fn pack(&self, dir: &Path, progress: impl FnMut(super::PackProgress)) -> Result<Packed, PackError> {
        let surveyed = crate::survey(dir, &self.dir().join("survey"), u64::MAX, false, progress)?;
        for file in &surveyed.manifest.files {
            if matches!(file.kind, FileKind::File { content, .. } if self.has(content).is_none()) {
                self.put_file(&dir.join(proto::model::blob::os_path(&file.path)).canonicalize().unwrap())?;
            }
        }
        Ok(Packed {
            id: self.put_bytes(&proto::model::codec::encode(&surveyed.manifest))?,
            manifest: surveyed.manifest,
        })
    }
}

/// Its small blobs are files, like large ones and like those of earlier releases.
fn bench_of_files() -> Bench {
    let Bench { tmp, store } = bench();
    Bench { tmp, store: store.without_packs() }
}

fn bench() -> Bench {
    let tmp = tempfile::tempdir().unwrap();
    let store = BlobStore::open(&tmp.path().join("store")).unwrap();
    Bench { tmp, store }
}

impl Bench {
    /// Creates a directory with these files. A name that ends with `/` is a directory.
    fn dir(&self, name: &str, files: &[(&str, &str)]) -> PathBuf {
        let root = self.tmp.path().join(name);
        fs::create_dir_all(&root).unwrap();
        for (path, text) in files {
            let path = root.join(path);
            if path.as_os_str().as_encoded_bytes().ends_with(b"/") {
                fs::create_dir_all(path).unwrap();
            } else {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
        }
        root
    }

    fn pack(&self, dir: &Path) -> Result<Packed, PackError> {
        self.store.pack(dir, |_| ())
    }

    fn reopen(&self) -> BlobStore {
        BlobStore::open(&self.tmp.path().join("store")).unwrap()
    }

    fn files_in(&self, part: &str) -> usize {
        fs::read_dir(self.tmp.path().join("store").join(part)).unwrap().count()
    }
}

fn paths(manifest: &Manifest) -> Vec<&str> {
    manifest.files.iter().map(|file| file.path.as_str()).collect()
}

fn make_old(store: &BlobStore, id: ContentId, age: Duration) {
    let then = SystemTime::now() - age;
    let times = fs::FileTimes::new().set_accessed(then).set_modified(then);
    File::open(store.blob_path(id)).unwrap().set_times(times).unwrap();
}

/// Damages a blob in the same way as a crash of the machine can damage a blob that is not durable.
fn tear(store: &BlobStore, id: ContentId) {
    let path = store.blob_path(id);
    let mode = fs::metadata(&path).unwrap().permissions();
    let mut bytes = fs::read(&path).unwrap();
    bytes[0] ^= 1;
    fs::remove_file(&path).unwrap();
    fs::write(&path, bytes).unwrap();
    fs::set_permissions(&path, mode).unwrap();
}

#[test]
fn stored_bytes_and_files_can_be_read() {
    let bench = bench();
    let large = vec![7u8; (3 << 20) + 5];
    for bytes in [&b""[..], b"hello", &large] {
        let id = bench.store.put_bytes(bytes).unwrap();
        assert_eq!(id, ContentId::of(bytes));
        assert_eq!(bench.store.has(id), Some(bytes.len() as u64));
        assert_eq!(bench.store.read_small(id, 4 << 20).unwrap(), bytes);
        let path = bench.tmp.path().join("file");
        fs::write(&path, bytes).unwrap();
        assert_eq!(bench.store.put_file(&path).unwrap(), (id, bytes.len() as u64));
        let other = BlobStore::open(&bench.tmp.path().join("other")).unwrap();
        assert_eq!(other.put_file(&path).unwrap().0, id);
        assert_eq!(other.read_small(id, 4 << 20).unwrap(), bytes);
    }
    assert_eq!((bench.files_in("tmp"), bench.files_in("outboard")), (0, 1));
    assert!(bench.store.has(ContentId::of(b"other")).is_none());
    assert!(matches!(bench.store.open_blob(ContentId::of(b"other")), Err(BlobError::Missing(_))));
    assert!(matches!(bench.store.read_small(ContentId::of(b"hello"), 4), Err(BlobError::TooLarge { size: 5, .. })));
}

#[test]
fn synced_blobs_are_marked_as_durable() {
    let bench = bench_of_files();
    let few: Vec<ContentId> = (0..3u32).map(|n| bench.store.put_bytes(&n.to_le_bytes()).unwrap()).collect();
    let many: Vec<ContentId> = (10..210u32).map(|n| bench.store.put_bytes(&n.to_le_bytes()).unwrap()).collect();
    bench.store.sync(&few).unwrap();
    let mode = |id| fs::metadata(bench.store.blob_path(id)).unwrap().mode() & 0o777;
    assert_eq!((mode(few[0]), mode(many[0])), (MODE_DURABLE, 0o400));
    bench.store.sync(&many).unwrap();
    assert!(many.iter().all(|&id| mode(id) == MODE_DURABLE));
    let absent = ContentId::of(b"absent");
    assert!(matches!(bench.store.sync(&[absent]), Err(BlobError::Missing(id)) if id == absent));
    // Storing the same bytes again keeps the mark.
    bench.store.put_bytes(&0u32.to_le_bytes()).unwrap();
    assert_eq!(mode(few[0]), MODE_DURABLE);
}

#[test]
fn a_crash_of_the_machine_leaves_no_damaged_blobs() {
    let bench = bench_of_files();
    let torn = bench.store.put_bytes(b"torn").unwrap();
    let sound = bench.store.put_bytes(b"sound").unwrap();
    tear(&bench.store, torn);
    // In the same boot, nothing was lost, so no blob is read.
    assert!(bench.reopen().has(torn).is_some());
    fs::write(bench.tmp.path().join("store/boot"), "an earlier boot").unwrap();
    fs::write(bench.tmp.path().join("store/tmp/left"), "half a file").unwrap();
    let store = bench.reopen();
    assert_eq!((store.has(torn), store.has(sound)), (None, Some(5)));
    assert_eq!(bench.files_in("tmp"), 0);
}

#[test]
fn a_disk_is_full_when_only_the_reserve_is_left() {
    let tmp = tempfile::tempdir().unwrap();
    for (free, is_full) in [(RESERVE_BYTES, true), (RESERVE_BYTES + 1, false)] {
        let store = BlobStore::open_with(&tmp.path().join(free.to_string()), Arc::new(move |_: &Path| Ok(free)));
        assert_eq!(store.unwrap().is_full(), is_full);
    }
}

#[test]
fn a_full_disk_is_detected_before_anything_is_written() {
    let tmp = tempfile::tempdir().unwrap();
    let store = BlobStore::open_with(&tmp.path().join("store"), Arc::new(|_: &Path| Ok(RESERVE_BYTES + 100))).unwrap();
    let error = store.put_bytes(&[1; 101]).unwrap_err();
    assert!(error.is_disk_full() && error.to_string().contains("fnode gc"), "{error}");
    store.put_bytes(&[1; 100]).unwrap();
    let dir = tmp.path().join("dir");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("a"), [2; 60]).unwrap();
    fs::write(dir.join("b"), [3; 60]).unwrap();
    let imported = store.import(&dir, &proto::version::Pattern::parse("").unwrap(), Default::default, |_| ());
    assert!(matches!(imported, Err(PackError::Store(BlobError::DiskFull { need: 120, .. }))));
    assert_eq!(store.usage().unwrap().blobs, 1, "the first file must not be stored either");
    fs::write(dir.join("c"), vec![4; 2 << 20]).unwrap();
    assert!(store.put_file(&dir.join("c")).unwrap_err().is_disk_full());
    assert_eq!(fs::read_dir(tmp.path().join("store/tmp")).unwrap().count(), 0);
}

#[test]
fn packing_excludes_ignored_files() {
    let bench = bench();
    let dir = bench.dir(
        "rules",
        &[
            ("train.py", "1"),
            ("data/a.csv", "2"),
            ("data/b.tmp", "3"),
            ("data/keep.tmp", "4"),
            (".hidden", "5"),
            (".gitignore", "train.py"),
            (".fnodeignore", "*.tmp\n!keep.tmp\n/only_root\n!node_modules/\n"),
            ("only_root", "6"),
            ("sub/only_root", "7"),
            ("sub/.fnodeignore", "secret\n"),
            ("sub/secret", "8"),
            ("secret", "9"),
            (".git/HEAD", "x"),
            ("a/.git/HEAD", "x"),
            ("__pycache__/a.pyc", "x"),
            ("lib/b.pyc", "x"),
            ("lib/.DS_Store", "x"),
            (".venv/bin/python", "x"),
            ("venv/pyvenv.cfg", "x"),
            ("myenv/pyvenv.cfg", "x"),
            (".mypy_cache/x", "x"),
            (".pytest_cache/x", "x"),
            (".ipynb_checkpoints/x", "x"),
            (".hg/x", "x"),
            (".svn/x", "x"),
            (".fnode/blobs/x", "x"),
            ("node_modules/x.js", "rescued"),
            ("empty/", ""),
        ],
    );
    // An ignore file above the directory has no effect.
    fs::write(bench.tmp.path().join(".fnodeignore"), "train.py").unwrap();
    let packed = bench.pack(&dir).unwrap();
    assert_eq!(
        paths(&packed.manifest),
        [
            ".fnodeignore",
            ".gitignore",
            ".hidden",
            "a",
            "data/a.csv",
            "data/keep.tmp",
            "empty",
            "lib",
            "node_modules/x.js",
            "secret",
            "sub/.fnodeignore",
            "sub/only_root",
            "train.py"
        ]
    );
    assert_eq!(packed.manifest.check(), Ok(()));
    let encoded = bench.store.read_small(packed.id, 1 << 20).unwrap();
    assert_eq!(proto::model::codec::decode::<Manifest>(&encoded).unwrap(), packed.manifest);
    assert_eq!(packed.id, packed.manifest.id());
}

#[test]
fn errors_about_unsupported_files_contain_a_solution() {
    let bench = bench();
    let message = |result: Result<Packed, PackError>| result.unwrap_err().to_string();
    let refuses = |error: String, parts: &[&str]| {
        assert!(parts.iter().all(|part| error.contains(part)), "{error}");
        assert_eq!(error.lines().count(), 1, "{error}");
    };
    refuses(message(bench.pack(Path::new("/nowhere/at/all"))), &["no such directory", "/nowhere/at/all"]);
    refuses(message(bench.pack(&bench.dir("f", &[("file", "x")]).join("file"))), &["is not a directory"]);
    refuses(message(bench.pack(&bench.dir("e", &[]))), &["holds no files"]);
    refuses(message(bench.pack(&bench.dir("i", &[(".git/HEAD", "x")]))), &["holds no files"]);

    let dir = bench.dir("fifo", &[("x", "x")]);
    rustix::fs::mkfifoat(rustix::fs::CWD, dir.join("pipe"), rustix::fs::Mode::RUSR).unwrap();
    refuses(message(bench.pack(&dir)), &["pipe", "named pipe", ".fnodeignore"]);
    let dir = bench.dir("sock", &[("x", "x")]);
    let _socket = std::os::unix::net::UnixListener::bind(dir.join("sock")).unwrap();
    refuses(message(bench.pack(&dir)), &["socket"]);

    let dir = bench.dir("glob", &[("x", "x"), (".fnodeignore", "ok\n[z-a]\n")]);
    refuses(message(bench.pack(&dir)), &[".fnodeignore", "[z-a]"]);

    let dir = bench.dir("unreadable", &[("x", "x")]);
    fs::set_permissions(dir.join("x"), Permissions::from_mode(0o000)).unwrap();
    // Root can read everything, so there is no error.
    match bench.pack(&dir) {
        Err(error) => refuses(error.to_string(), &["cannot read", "/x", "permissions"]),
        Ok(_) => assert!(rustix::process::geteuid().is_root()),
    }
}

#[test]
fn an_unchanged_directory_is_not_read_again() {
    let bench = bench();
    let files: Vec<(String, String)> = (0..1_000).map(|n| (format!("d{}/f{n}", n % 10), format!("text {n}"))).collect();
    let files: Vec<(&str, &str)> = files.iter().map(|(path, text)| (path.as_str(), text.as_str())).collect();
    let dir = bench.dir("many", &files);
    let then = SystemTime::now() - Duration::from_secs(5);
    for (path, _) in &files {
        File::options().write(true).open(dir.join(path)).unwrap().set_modified(then).unwrap();
    }
    let first = bench.pack(&dir).unwrap();
    // Programs cannot set the change time of a file. The test therefore waits until the files are old enough for the
    // cache.
    let deadline = SystemTime::now() + Duration::from_secs(300);
    loop {
        let mut read = None;
        let first_look = |p: super::PackProgress| read = read.or(Some(p.files_total - p.files_done));
        let again = bench.store.pack(&dir, first_look).unwrap();
        assert_eq!(again.id, first.id);
        if read == Some(0) {
            break;
        }
        assert!(SystemTime::now() < deadline, "{read:?} of 1,000 unchanged files were read again");
    }
    // An import ignores a cached hash if its blob is missing.
    let import = || bench.store.import(&dir, &proto::version::Pattern::parse("").unwrap(), Default::default, |_| ());
    let FileKind::File { content, .. } = first.manifest.files[0].kind else { panic!("a file") };
    import().unwrap();
    bench.store.remove(content).unwrap();
    assert_eq!(import().unwrap(), first.id);
    assert!(bench.store.has(content).is_some());
}

#[test]
fn a_change_within_one_clock_tick_is_detected() {
    let bench = bench();
    let dir = bench.dir("racy", &[("a", "0000")]);
    for round in 0..200 {
        let text = format!("{round:04}");
        fs::write(dir.join("a"), &text).unwrap();
        let packed = bench.pack(&dir).unwrap();
        let FileKind::File { content, .. } = packed.manifest.files[0].kind else { panic!("a file") };
        assert_eq!(content, ContentId::of(text.as_bytes()), "round {round}");
    }
}

#[test]
fn the_stat_of_a_file_is_not_trusted_while_a_process_can_write_to_it() {
    let bench = bench();
    let dir = bench.dir("mapped", &[("closed", "0000"), ("open", "0000")]);
    let _writer = fs::OpenOptions::new().write(true).open(dir.join("open")).unwrap();
    let files_read = || {
        let mut count = 0;
        crate::survey(&dir, &bench.tmp.path().join("stats"), u64::MAX, false, |it| count = it.files_total).unwrap();
        count
    };
    // Both files are read while they are very new.
    while files_read() == 2 {}
    assert_eq!(files_read(), 1);
}

#[test]
fn unpacked_files_are_copies_with_standard_modes() {
    let bench = bench();
    let dir = bench.dir("tree", &[("run.sh", "#!"), ("sub/data", "x"), ("empty/", "")]);
    fs::write(dir.join("large"), vec![9; 2 << 20]).unwrap();
    fs::set_permissions(dir.join("run.sh"), Permissions::from_mode(0o4700)).unwrap();
    fs::set_permissions(dir.join("sub/data"), Permissions::from_mode(0o400)).unwrap();
    symlink("sub/data", dir.join("link")).unwrap();
    let packed = bench.pack(&dir).unwrap();
    let dest = bench.tmp.path().join("dest");
    bench.store.unpack(&packed.manifest, &dest).unwrap();
    for (path, mode) in [("run.sh", 0o100_755), ("sub/data", 0o100_644), ("large", 0o100_644)] {
        let meta = fs::metadata(dest.join(path)).unwrap();
        assert_eq!((meta.mode(), meta.nlink()), (mode, 1), "{path}");
        assert_eq!(fs::read(dest.join(path)).unwrap(), fs::read(dir.join(path)).unwrap());
    }
    assert_eq!(fs::read_link(dest.join("link")).unwrap(), Path::new("sub/data"));
    assert!(dest.join("empty").is_dir());
    assert_eq!(bench.pack(&dest).unwrap().id, packed.id);
    assert!(matches!(bench.store.unpack(&packed.manifest, &dest), Err(UnpackError::Exists(_))));
    let empty = bench.dir("waiting", &[]);
    bench.store.unpack(&packed.manifest, &empty).unwrap();
}

/// Writes to the file of a blob and restores its modification time, like a program that hides the change.
fn change_in_place(store: &BlobStore, id: ContentId) {
    use std::os::unix::fs::FileExt as _;
    let path = store.blob_path(id);
    let before = fs::metadata(&path).unwrap();
    // On older kernels, file times advance only every few milliseconds.
    let probe = store.dir().join("probe");
    while {
        fs::write(&probe, "").unwrap();
        let now = fs::metadata(&probe).unwrap();
        (now.ctime(), now.ctime_nsec()) <= (before.ctime(), before.ctime_nsec())
    } {}
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
    file.write_all_at(b"!", 1_500_000).unwrap();
    file.set_times(fs::FileTimes::new().set_modified(before.modified().unwrap())).unwrap();
    fs::set_permissions(&path, before.permissions()).unwrap();
}

#[test]
fn a_large_blob_that_a_program_has_changed_is_never_used() {
    let bench = bench();
    let dir = bench.dir("tree", &[("small", "x")]);
    fs::write(dir.join("large"), vec![9; 2 << 20]).unwrap();
    let packed = bench.pack(&dir).unwrap();
    let id = ContentId::of(&vec![9; 2 << 20]);
    let arena = bench.dir("arena", &[]);
    let unpack = || {
        let unpacked = bench.store.unpack(&packed.manifest, &arena.join("dest"));
        let _ = fs::remove_dir_all(arena.join("dest"));
        assert_eq!(fs::read_dir(&arena).unwrap().count(), 0);
        unpacked
    };
    let is_verified = || {
        let file = File::open(bench.store.blob_path(id)).unwrap();
        bench.store.is_verified(id, &bench.store.look_at(id, &file).unwrap())
    };
    // Once the blob is changed before it was read for the first time, and once after it was verified.
    for is_known in [false, true] {
        fs::write(dir.join("large"), vec![9; 2 << 20]).unwrap();
        bench.pack(&dir).unwrap();
        make_old(&bench.store, id, Duration::from_secs(3_600));
        if is_known {
            unpack().unwrap();
            assert!(is_verified(), "the next call of unpack does not need to read it");
            unpack().unwrap();
            assert!(is_verified(), "updating the access time does not change this");
        }
        change_in_place(&bench.store, id);
        let error = unpack().unwrap_err();
        assert!(error.is_repairable(), "{error}");
        assert_eq!(bench.store.has(id), None, "the damaged blob is removed, so that it can be fetched again");
        assert!(matches!(bench.store.open_blob(id), Err(BlobError::Missing(_))));
    }
    // A truncated blob is not an error of the bundle.
    fs::write(dir.join("large"), vec![9; 2 << 20]).unwrap();
    bench.pack(&dir).unwrap();
    fs::set_permissions(bench.store.blob_path(id), fs::Permissions::from_mode(0o644)).unwrap();
    fs::write(bench.store.blob_path(id), "cut").unwrap();
    assert!(unpack().unwrap_err().is_repairable());
    assert_eq!(bench.store.has(id), None);
}

#[test]
fn an_invalid_bundle_leaves_no_files() {
    let bench = bench_of_files();
    let content = bench.store.put_bytes(b"x").unwrap();
    let file = |path: &str, content, size| ManifestFile {
        path: path.to_owned(),
        kind: FileKind::File { content, size, executable: false },
    };
    let link = |path: &str, target: &str| ManifestFile { path: path.to_owned(), kind: FileKind::Link(target.into()) };
    let hostile = [
        vec![file("/etc/x", content, 1)],
        vec![file("../x", content, 1)],
        vec![file("a/../../x", content, 1)],
        vec![link("a", "/tmp"), file("a/x", content, 1)],
        vec![link("a", "b"), file("a/x", content, 1)],
        vec![file("b", content, 1), file("a", content, 1)],
        vec![file("a", content, 1), file("b", content, 2)],
        vec![file("a", content, 1), file("b", ContentId::of(b"absent"), 6)],
    ];
    let arena = bench.dir("arena", &[]);
    for files in hostile {
        let manifest = Manifest { files, ..Manifest::default() };
        let error = bench.store.unpack(&manifest, &arena.join("dest")).unwrap_err();
        assert_eq!(fs::read_dir(&arena).unwrap().count(), 0, "{error}");
    }
    let manifest = Manifest { files: vec![file("a", content, 1)], ..Manifest::default() };
    tear(&bench.store, content);
    let error = bench.store.unpack(&manifest, &arena.join("dest")).unwrap_err();
    assert!(matches!(error, UnpackError::Store(BlobError::Corrupt(id)) if id == content), "{error}");
    assert_eq!((fs::read_dir(&arena).unwrap().count(), bench.store.has(content)), (0, None));
}

#[test]
fn outputs_are_the_files_that_the_job_created_or_changed() {
    let bench = bench();
    let dir =
        bench.dir("job", &[("same", "s"), ("kept/data", "d"), ("edited", "12345"), ("touched", "t"), ("gone", "g")]);
    fs::write(dir.join(".fnodeignore"), "results/\n").unwrap();
    let packed = bench.pack(&dir).unwrap();
    let work = bench.tmp.path().join("work");
    bench.store.unpack(&packed.manifest, &work).unwrap();
    let collect = || bench.store.collect_outputs(&work, Some(&packed.manifest)).unwrap();
    let untouched = collect();
    assert_eq!((untouched.manifest, untouched.skipped), (Manifest::default(), Vec::new()));

    // The length and the restored modification time are the same. Only the change time differs.
    let then = fs::metadata(work.join("edited")).unwrap().modified().unwrap();
    fs::write(work.join("edited"), "54321").unwrap();
    File::options().write(true).open(work.join("edited")).unwrap().set_modified(then).unwrap();
    fs::write(work.join("touched"), "t").unwrap();
    fs::remove_file(work.join("gone")).unwrap();
    fs::create_dir_all(work.join("results")).unwrap();
    fs::write(work.join("results/model"), vec![1; 1000]).unwrap();
    fs::write(work.join("results/metrics"), "0.9").unwrap();
    fs::create_dir(work.join("__pycache__")).unwrap();
    fs::write(work.join("__pycache__/x.pyc"), "x").unwrap();
    symlink("/etc", work.join("out")).unwrap();
    symlink("results/model", work.join("best")).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, work.join("pipe"), rustix::fs::Mode::RUSR).unwrap();

    let outputs = collect();
    assert_eq!(paths(&outputs.manifest), ["best", "edited", "out", "results/metrics", "results/model", "touched"]);
    assert_eq!((outputs.manifest.removed.as_slice(), outputs.total_bytes), (&["gone".to_owned()][..], 1009));
    let skipped: Vec<_> = outputs.skipped.iter().map(|s| (s.path.as_str(), s.reason)).collect();
    assert_eq!(skipped, [("pipe", SkipReason::CannotTravel)]);
    bench.store.unpack(&outputs.manifest, &bench.tmp.path().join("results")).unwrap();
}

#[test]
fn every_name_and_link_is_packed_unpacked_and_collected() {
    let bench = bench();
    let dir = bench.dir("odd", &[("X", "1"), ("x", "2"), ("D/a\\b", "3"), ("d/line\nbreak", "4")]);
    let latin = proto::model::blob::os_path("caf\u{10ffe9}");
    fs::create_dir(dir.join(&latin)).unwrap();
    fs::write(dir.join(&latin).join(&latin), "5").unwrap();
    symlink(Path::new("/mnt").join(&latin), dir.join("data")).unwrap();
    let (packed, again) = (bench.pack(&dir).unwrap().manifest, bench.tmp.path().join("again"));
    bench.store.unpack(&packed, &again).unwrap();
    assert_eq!(fs::read(again.join(&latin).join(&latin)).unwrap(), b"5");
    assert_eq!((packed.files.len(), &bench.store.collect_outputs(&again, None).unwrap().manifest), (6, &packed));
}

#[test]
fn large_outputs_need_no_room_and_can_be_collected_again() {
    let bench = bench();
    let store = BlobStore::open_with(&bench.tmp.path().join("full"), Arc::new(|_: &Path| Ok(RESERVE_BYTES))).unwrap();
    let (path, bytes) = (bench.dir("work", &[]), vec![7; 3 << 20]);
    fs::write(path.join("model"), &bytes).unwrap();
    fs::set_permissions(path.join("model"), Permissions::from_mode(0o000)).unwrap();
    let dir = job_files::JobDirectory::open(&path).unwrap();
    let how = super::Collecting { dir: &dir, path: &path, original: None, is_ignored: &|_| false, has_ended: true };
    for _ in 0..2 {
        let stored = store.collect(how).unwrap().manifest;
        assert_eq!(stored.contents().collect::<Vec<_>>(), [(ContentId::of(&bytes), 3 << 20)]);
    }
    assert_eq!(fs::metadata(path.join("model")).unwrap().nlink(), 2, "it is not a copy");
    let mut writer = File::create(path.join("open")).unwrap();
    std::io::Write::write_all(&mut writer, &[8; 2 << 20]).unwrap();
    assert!(store.collect(how).is_err(), "a file that somebody can still change must be copied");
}

#[test]
fn only_files_that_the_job_removed_are_listed_as_removed() {
    let bench = bench();
    let names =
        ["a", "d/x", "d/y/z", "node_modules/left", "node_modules/gone", "Old", "link/x", "now_dir", "now_link/x"];
    let files: Vec<_> = names.iter().map(|&name| (name, name)).collect();
    let dir = bench.dir("job", &files);
    fs::write(dir.join(".fnodeignore"), "!node_modules/\n").unwrap();
    fs::create_dir(dir.join("empty")).unwrap();
    let packed = bench.pack(&dir).unwrap();
    assert!(paths(&packed.manifest).contains(&"node_modules/left"), "{:?}", paths(&packed.manifest));
    let work = bench.tmp.path().join("work");
    bench.store.unpack(&packed.manifest, &work).unwrap();
    fs::remove_dir_all(work.join("d")).unwrap();
    fs::write(work.join("d"), "a file now").unwrap();
    fs::remove_file(work.join("node_modules/gone")).unwrap();
    fs::rename(work.join("Old"), work.join("OLD")).unwrap();
    fs::remove_dir(work.join("empty")).unwrap();
    // A directory with unsupported files, and a link in place of a directory that contains a file with the same name.
    fs::remove_file(work.join("now_dir")).unwrap();
    fs::create_dir(work.join("now_dir")).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, work.join("now_dir/pipe"), rustix::fs::Mode::RUSR).unwrap();
    fs::remove_dir_all(work.join("now_link")).unwrap();
    symlink("link", work.join("now_link")).unwrap();

    let outputs = bench.store.collect_outputs(&work, Some(&packed.manifest)).unwrap().manifest;
    assert_eq!(outputs.check(), Ok(()));
    assert_eq!(paths(&outputs), ["OLD", "d", "now_link"]);
    assert_eq!(outputs.removed, ["Old", "d/x", "d/y/z", "empty", "node_modules/gone", "now_dir", "now_link/x"]);
    let whole = packed.manifest.overlaid(&outputs);
    assert_eq!(paths(&whole), [".fnodeignore", "OLD", "a", "d", "link/x", "node_modules/left", "now_link"]);
}

#[test]
fn a_sweep_spares_kept_and_recently_used_blobs() {
    const HOUR: Duration = Duration::from_secs(3600);
    let bench = bench_of_files();
    let ids: Vec<ContentId> = (0..4u8).map(|n| bench.store.put_bytes(&[n; 10]).unwrap()).collect();
    for (age, &id) in (1..).zip(&ids[..3]) {
        make_old(&bench.store, id, HOUR * age);
    }
    assert_eq!((bench.store.usage().unwrap().blobs, bench.store.usage().unwrap().bytes), (4, 40));
    let pinned = ids[2];
    // This blob was just used, so it is kept although `keep` returns `false`. A copy for another node is no use.
    drop(bench.store.open_blob(ids[0]).unwrap());
    bench.store.for_copies().read_small(ids[1], 10).unwrap();
    let counted = bench.store.sweep(|id| id == pinned, true, |_, _| ()).unwrap();
    let freed = bench.store.sweep(|id| id == pinned, false, |_, _| ()).unwrap();
    assert_eq!(counted, freed, "a dry run counts the blobs that the next sweep removes");
    assert_eq!((freed.blobs, freed.bytes), (1, 10));
    assert_eq!((bench.store.has(ids[1]), bench.store.has(ids[0])), (None, Some(10)));
    assert_eq!(bench.store.sweep(|_| false, false, |_, _| ()).unwrap().blobs, 1);
    assert_eq!((bench.store.has(pinned), bench.store.has(ids[0]), bench.store.has(ids[3])), (None, Some(10), Some(10)));
}

#[test]
fn damaged_blobs_are_set_aside_until_nothing_names_them() {
    let bench = bench_of_files();
    let sound = bench.store.put_bytes(b"sound").unwrap();
    let damaged = bench.store.put_bytes(b"damaged").unwrap();
    bench.store.sync(&[sound, damaged]).unwrap();
    tear(&bench.store, damaged);
    assert_eq!([sound, damaged].map(|id| bench.store.scrub(id, |_| ()).unwrap()), [true, false]);
    assert_eq!((bench.store.has(damaged), bench.store.has(sound)), (None, Some(5)));
    for is_named in [true, false] {
        bench.store.sweep(|_| is_named, false, |_, _| ()).unwrap();
        assert_eq!(bench.store.damaged_path(damaged).exists(), is_named);
    }
}

#[test]
fn a_damaged_hash_tree_is_removed_and_its_blob_stays() {
    let bench = bench();
    let id = bench.store.put_bytes(&vec![7; 3 << 20]).unwrap();
    let tree = bench.store.outboard_path(id);
    assert!(bench.store.scrub(id, |_| ()).unwrap() && tree.exists());
    fs::set_permissions(&tree, Permissions::from_mode(0o600)).unwrap();
    fs::write(&tree, b"wrong").unwrap();
    assert!(bench.store.scrub(id, |_| ()).unwrap() && !tree.exists());
}

#[test]
fn using_a_blob_does_not_change_its_modification_time() {
    let bench = bench_of_files();
    let id = bench.store.put_bytes(b"bytes").unwrap();
    make_old(&bench.store, id, Duration::from_secs(3_600));
    let written = || fs::metadata(bench.store.blob_path(id)).unwrap().modified().unwrap();
    let before = written();
    assert!(bench.store.renew(id, 5) && bench.store.check(id).unwrap());
    assert_eq!(written(), before);
    assert_eq!(bench.store.sweep(|_| false, false, |_, _| ()).unwrap().blobs, 0, "it was used just now");
}

#[test]
fn storing_a_file_replaces_a_damaged_blob_with_the_same_hash() {
    let bench = bench_of_files();
    let id = bench.store.put_bytes(b"bytes").unwrap();
    let path = bench.store.blob_path(id);
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    fs::write(&path, b"bytez").unwrap();
    let file = bench.dir("in", &[("file", "bytes")]).join("file");
    assert_eq!(bench.store.take_file(&file).unwrap(), (id, 5));
    assert_eq!(fs::read(&path).unwrap(), b"bytes");
}

#[test]
fn a_link_is_not_stored_as_its_target() {
    let bench = bench();
    let (secret, offered) = (bench.tmp.path().join("secret"), bench.tmp.path().join("offered"));
    fs::write(&secret, "private").unwrap();
    std::os::unix::fs::symlink(&secret, &offered).unwrap();
    assert!(bench.store.take_file(&offered).is_err());
    assert_eq!(bench.store.has(ContentId::of(b"private")), None);
}
