//! Generated histories of packs, compared with a map and with the bytes on the disk.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

fn blob(number: usize) -> (ContentId, Vec<u8>) {
    let content = format!("<blob {number}>").repeat(1 + number % 7).into_bytes();
    (ContentId::of(&content), content)
}

fn add(packs: &Packs, number: usize) {
    let (id, content) = blob(number);
    packs.append(&[(id, &content), (id, &content)]).unwrap();
}

fn has(packs: &Packs, number: usize) -> bool {
    let (id, content) = blob(number);
    packs.read(id, false).unwrap().inspect(|found| assert_eq!(*found, content)).is_some()
}

/// What was not synced gets a hole, and may end early.
fn cut_power(packs: &Packs, chance: &mut StdRng) {
    for (&number, pack) in &lock(&packs.state).open {
        let safe = pack.records[..pack.synced].last().map_or(0, PackRecord::end);
        let [hole, end] = [0, 1].map(|_| chance.random_range(safe..=pack.len()).into());
        pack.file.write_all_at(&[0; 9], hole).and_then(|()| pack.file.set_len(end)).unwrap();
        assert!(!packs.index_path(number).exists());
    }
}

#[test]
fn synced_blobs_outlast_power_cuts_and_removed_ones_leave_the_disk() {
    for seed in 0..8 {
        let (dir, mut chance) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(seed));
        let (mut packs, mut is_durable) = (Packs::open(dir.path(), |_, _| ()).unwrap(), BTreeMap::new());
        for _ in 0..200 {
            let number = chance.random_range(0..60);
            match chance.random_range(0..10) {
                0 => packs.sync().map(|()| is_durable.values_mut().for_each(|it| *it = true)).unwrap(),
                1 => {
                    cut_power(&packs, &mut chance);
                    packs = Packs::open(dir.path(), |_, _| ()).unwrap();
                    is_durable.retain(|&number, it| *it || has(&packs, number));
                }
                2 => {
                    packs.remove(blob(number).0);
                    packs.rewrite(dir.path()).unwrap();
                    is_durable.remove(&number);
                    let disk: Vec<u8> =
                        dir.path().read_dir().unwrap().flat_map(|it| fs::read(it.unwrap().path()).unwrap()).collect();
                    assert!(!String::from_utf8_lossy(&disk).contains(&format!("<blob {number}>")), "seed {seed}");
                }
                _ => {
                    add(&packs, number);
                    is_durable.entry(number).or_insert(false);
                }
            }
            assert!((0..60).filter(|&number| has(&packs, number)).eq(is_durable.keys().copied()), "seed {seed}");
        }
    }
}

#[test]
fn a_damaged_byte_costs_one_blob() {
    let mut pack = Vec::new();
    let records = [1, 2, 3].map(|number| PackRecord::append(&mut pack, 0, blob(number).0, &blob(number).1));
    assert_eq!(pack[..8], *b"fnp1\x10\0\0\0");
    assert_eq!(decode_index(&encode_index(&records), pack.len() as u64).unwrap(), records);
    for at in 0..pack.len() {
        pack[at] ^= 4;
        assert_eq!(scan(&pack).iter().filter(|(_, is_intact)| *is_intact).count(), 2);
        pack[at] ^= 4;
    }
}

#[test]
fn readers_and_writers_lose_nothing_to_a_rewrite() {
    let dir = tempfile::tempdir().unwrap();
    let packs = &Packs::open(dir.path(), |_, _| ()).unwrap();
    std::thread::scope(|scope| {
        for first in [0, 40, 80] {
            scope.spawn(move || {
                for number in first..first + 40 {
                    [number, number + 1_000].into_iter().for_each(|it| add(packs, it));
                    packs.remove(blob(number + 1_000).0);
                    packs.sync().and_then(|()| packs.rewrite(&packs.dir)).unwrap();
                    assert!((first..=number).all(|it| has(packs, it)));
                }
            });
        }
    });
    let again = Packs::open(dir.path(), |_, _| panic!("nothing is damaged")).unwrap();
    assert!((0..2_000).filter(|&number| has(&again, number)).eq(0..120));
}

#[test]
fn unreadable_blobs_wait_until_the_disk_returns_them() {
    use std::os::unix::fs::PermissionsExt as _;
    let [dir, damaged] = [0, 1].map(|_| tempfile::tempdir().unwrap());
    let packs = Packs::open(dir.path(), |_, _| ()).unwrap();
    (0..5).for_each(|number| add(&packs, number));
    let whole = fs::read(packs.path(1)).unwrap();
    let readable = packs.place(blob(2).0).unwrap().offset as usize;
    fs::set_permissions(packs.path(1), fs::Permissions::from_mode(0o600)).unwrap();
    let disk = File::options().read(true).write(true).open(packs.path(1)).unwrap();
    disk.set_len(readable as u64).unwrap();

    packs.remove(blob(0).0);
    assert_eq!(packs.read_suspect(blob(2).0).unwrap(), Some(Vec::new()));
    assert!(packs.rewrite(damaged.path()).unwrap() && packs.take_back(damaged.path()).unwrap());
    assert!((0..5).filter(|&number| has(&packs, number)).eq([1]));
    assert!(!io::read_to_string(&disk).unwrap().contains("<blob 0>"), "an erased blob is not kept");

    fs::remove_file(damaged.path().join(blob(4).0.to_string())).unwrap();
    disk.write_all_at(&whole[readable..], readable as u64).unwrap();
    assert!(!packs.take_back(damaged.path()).unwrap());
    assert!((0..5).filter(|&number| has(&packs, number)).eq([1, 2, 3]));
    assert_eq!(disk.metadata().unwrap().nlink(), 0);
}
