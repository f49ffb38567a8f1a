//! Tests of damage in segments and bases, with and without the index.

use std::fs;
use std::path::{Path, PathBuf};

use super::erasure::{erase, is_on_disk, job_with};
use super::*;

const JOBS: u8 = 5;
const SEGMENT: &str = "journal/0000000000000001.seg";

fn jobs() -> Vec<VerifiedEntry> {
    let mut log = log(1);
    (0..JOBS).filter_map(|number| log.append(10, &mut job_with(number, &format!("job{number}")))).collect()
}

/// A closed store with one entry for each job.
async fn directory(has_base: bool) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    store.commit(jobs()).await.expect("committed");
    if has_base {
        erase(&store).await.expect("erased");
    }
    assert_eq!(store.check(None).await.expect("checked").damaged, 0);
    assert_eq!(store.damage().describe(), None);
    store.close().await;
    dir
}

fn open(dir: &Path) -> Store {
    Store::open(dir).expect("opened").0
}

fn without_index(dir: &Path) -> Store {
    fs::remove_dir_all(dir.join("sled")).expect("removed");
    open(dir)
}

fn edit(path: PathBuf, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(&path).expect("read");
    change(&mut bytes);
    fs::write(path, bytes).expect("written");
}

fn flip(bytes: &mut [u8], text: &str) {
    bytes[bytes.windows(text.len()).position(|it| it == text.as_bytes()).expect("found")] ^= 1;
}

/// The jobs that have their record and their log.
fn whole(store: &Store) -> Vec<u8> {
    let has_log =
        |number: &u8| matches!(store.inline(ContentId::of(format!("job{number}-log").as_bytes())), Ok(Some(_)));
    let has_record = |number: &u8| store.record(&RecordKey::Group(group(*number))).expect("sound").is_some();
    (0..JOBS).filter(has_log).filter(has_record).collect()
}

async fn rewrite(store: &Store) -> Installed {
    let (reply, result) = tokio::sync::oneshot::channel();
    store.rewrite_with(identity(1), |done| drop(reply.send(done))).await.expect("queued");
    result.await.expect("answered").expect("rewritten")
}

async fn copy(from: &Store, to: Store) -> Store {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let signed = from.export(identity(1), file.reopen().expect("opened")).await.expect("exported");
    to.install_snapshot(signed, file.reopen().expect("opened")).await.expect("installed");
    to
}

async fn backup_of(store: &Store) -> Vec<u8> {
    whole(&copy(store, Store::in_memory().0).await)
}

#[tokio::test]
async fn a_returning_node_keeps_the_blobs_of_old_entries() {
    let mut other = log(2);
    let mut entries = jobs();
    entries.extend([write(&mut other, 1), write(&mut other, 2)]);
    let store = copy(&all_of(&entries).await, all_of(&entries[..entries.len() - 1]).await).await;
    assert_eq!(store.compact(u64::MAX).await.expect("compacted"), vector_of(&entries));
    assert_eq!((whole(&store).len(), store.damage().describe()), (5, None));
}

#[tokio::test]
async fn damage_behind_a_sound_index_costs_nothing() {
    type Change = fn(&mut Vec<u8>);
    let cases: [(&str, Change); 5] = [
        (SEGMENT, |bytes| flip(bytes, "job2-argument")),
        (SEGMENT, |bytes| flip(bytes, "job4-argument")),
        (SEGMENT, |bytes| bytes[17] ^= 64),
        ("journal/0000000000000002.base", |bytes| flip(bytes, "job2-argument")),
        ("journal/0000000000000002.name", |bytes| bytes[60] ^= 1),
    ];
    for (file, change) in cases {
        let dir = directory(file != SEGMENT).await;
        edit(dir.path().join(file), change);
        let store = open(dir.path());
        assert_eq!(backup_of(&store).await.len(), 5);
        assert_eq!(store.check(None).await.expect("checked").damaged, 1);
        store.close().await;
        let store = open(dir.path());
        assert!(store.damage().describe().is_some());
        rewrite(&store).await;
        assert_eq!(store.check(None).await.expect("checked").damaged, 0);
        store.close().await;
        let store = without_index(dir.path());
        assert_eq!((whole(&store).len(), store.damage().describe()), (5, None));
        assert_eq!(store.shared.medium.files_aside().expect("listed").len(), 1);
    }
}

#[tokio::test]
async fn the_index_keeps_the_records_of_a_segment_that_is_gone() {
    let dir = directory(false).await;
    fs::remove_file(dir.path().join(SEGMENT)).expect("removed");
    let store = open(dir.path());
    rewrite(&store).await;
    assert!(store.damage().describe().is_some());
    store.survey((0..JOBS).map(|number| format!("job{number}-log").into_bytes()).collect()).await.expect("taken");
    assert_eq!(whole(&store).len(), 5);
}

#[tokio::test]
async fn without_an_index_a_bad_entry_costs_only_itself_until_a_peer_sends_it() {
    for bad in 0..JOBS {
        let dir = directory(false).await;
        edit(dir.path().join(SEGMENT), |bytes| flip(bytes, &format!("job{bad}-argument")));
        let others: Vec<u8> = (0..JOBS).filter(|&number| number != bad).collect();
        let store = without_index(dir.path());
        assert_eq!(backup_of(&store).await, others);
        rewrite(&store).await;
        store.close().await;
        let store = without_index(dir.path());
        assert_eq!(whole(&store), others);
        assert!(store.damage().describe().is_some());
        store.commit(jobs()).await.expect("committed");
        let expected = all_of(&jobs()).await.make_snapshot().await.expect("made");
        assert_eq!(store.make_snapshot().await.expect("made"), expected);
    }
}

#[tokio::test]
async fn an_accepted_gap_is_closed_and_an_erasure_removes_the_damaged_file() {
    let dir = directory(false).await;
    edit(dir.path().join(SEGMENT), |bytes| flip(bytes, "job2-argument"));
    let store = without_index(dir.path());
    fs::remove_file(dir.path().join("journal/incomplete")).expect("removed");
    store.damage().update(|_| {});
    assert_eq!(rewrite(&store).await.signed.name.vector, vector_of(&jobs()));
    assert_eq!(store.damage().describe(), None);
    assert!(is_on_disk(dir.path(), "job2-note"));
    erase(&store).await.expect("erased");
    assert!(!is_on_disk(dir.path(), "job2-note"));
}

#[tokio::test]
async fn a_lost_blob_is_reported_and_does_not_spread_with_a_snapshot() {
    let dir = directory(false).await;
    edit(dir.path().join(SEGMENT), |bytes| (0..2).for_each(|_| flip(bytes, "job2-log")));
    let store = open(dir.path());
    assert!(matches!(store.make_snapshot().await, Err(StoreError::Incomplete(2))));
    assert_eq!(backup_of(&store).await, [0, 1, 3, 4]);
    let peer = copy(&store, all_of(&jobs()[..3]).await).await;
    peer.compact(u64::MAX).await.expect("compacted");
    rewrite(&peer).await;
    assert_eq!(whole(&peer).len(), 5);

    store.survey(vec![b"job2-log".to_vec(), b"times of job2-log".to_vec()]).await.expect("taken");
    rewrite(&store).await;
    assert_eq!((whole(&store).len(), store.damage().describe()), (5, None));
}

#[tokio::test]
async fn a_write_that_a_crash_has_interrupted_is_no_damage() {
    let dir = directory(false).await;
    fs::remove_file(dir.path().join("sled.clean")).expect("removed");
    edit(dir.path().join(SEGMENT), |bytes| bytes.truncate(bytes.iter().rposition(|&it| it != 0).expect("data") - 100));
    let store = without_index(dir.path());
    assert_eq!((whole(&store).len(), store.damage().describe()), (4, None));
}

#[tokio::test]
async fn a_slow_check_lets_commits_pass_and_ends_with_the_store() {
    let store = all_of(&jobs()).await;
    let (checked, ()) = tokio::join!(store.check(Some(1)), async {
        keep(&store).await;
        store.commit(vec![write(&mut log(2), 1)]).await.expect("committed");
        store.close().await;
    });
    assert!(matches!(checked, Err(StoreError::Closed)));
}
