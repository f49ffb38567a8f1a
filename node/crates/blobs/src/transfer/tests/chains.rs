//! Tests of fetches that follow another receiver.

use std::time::Duration;

use super::{A, B, Bench, MIB, Net, Provider, noise, put, whole};
use crate::{BlobStore, Patience, Wanted, fetch_with};

fn files(store: &BlobStore) -> Vec<Wanted> {
    (0..300).chain([MIB, 9 * MIB + 5]).map(|len| put(store, &noise(len as u64, len))).collect()
}

fn following(source: &BlobStore, holder: &BlobStore) -> Net {
    let providers = [(A, Provider::Honest(holder.clone())), (B, Provider::Honest(source.clone()))];
    Net { source: Some(B), ..Net::with(&providers) }
}

async fn until(is_reached: impl Fn() -> bool) {
    while !is_reached() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_gets_the_pieces_of_an_unfinished_file_and_the_rest_even_if_its_source_stops() {
    for stops in [false, true] {
        let bench = Bench::new();
        let (holder, first, second) = (bench.store("holder"), bench.store("first"), bench.store("second"));
        let wanted = files(&holder);
        let large = wanted[301];
        Net::with(&[(A, Provider::Breaks(holder.clone(), MIB as u64))]).fetch(&first, &[large]).await.unwrap_err();
        let turns = holder.transfers.serving.acquire_many(crate::transfer::SERVE_MAX as u32).await.unwrap();
        let (direct, chain) = (Net::with(&[(A, Provider::Honest(holder.clone()))]), following(&first, &holder));
        let lead = async {
            let mut fetching = Box::pin(direct.fetch(&first, &wanted));
            tokio::select! {
                result = &mut fetching => panic!("the holder must be busy: {result:?}"),
                () = until(|| chain.sent(B) > 3 * MIB as u64) => assert_eq!(first.has(large.id), None),
            }
            drop(turns);
            if !stops {
                fetching.await.unwrap();
            }
        };
        let follow = async {
            until(|| !direct.opened.lock().unwrap().is_empty()).await;
            chain.fetch(&second, &wanted).await.unwrap();
        };
        tokio::join!(lead, follow);
        assert!(wanted.iter().all(|&it| whole(&second, it) == whole(&holder, it)));
        assert!(chain.sent(A) + chain.sent(B) < 11 * MIB as u64);
        assert_eq!(chain.sent(A) > 0, stops);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_that_are_told_to_follow_each_other_still_finish() {
    let bench = Bench::new();
    let (holder, one, other) = (bench.store("holder"), bench.store("one"), bench.store("other"));
    let (wanted, patience) = (files(&holder), Patience { answer: Duration::from_secs(3), ..Patience::default() });
    let fetch =
        async |store, source| fetch_with(store, &wanted, &[A], &following(source, &holder), patience, |_| ()).await;
    tokio::try_join!(fetch(&one, &other), fetch(&other, &one)).unwrap();
    assert!(wanted.iter().all(|&it| whole(&one, it) == whole(&other, it)));
}
