//! The rules that turn a set of batches into one journal. They do no I/O of their own.
//!
//! A batch is one append. It names the batch before it by hash, so the batches form a tree, which has branches only
//! after a partition. The journal is the longest path from a root. Of two equally long paths, the one whose last batch
//! has the lower id wins. The result depends only on the set of batches, not on the order of their arrival.

use std::collections::BTreeSet;

use proto::NodeId;

use crate::peer_messages::payloads::Cursor;

/// The first word of a stored batch. Batches of other formats are ignored.
const FORMAT: &str = "1";

/// The first line of a stored batch. Each further line is an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// The id of the batch before this one, or 0.
    pub(super) parent: u128,
    /// Identifies the request of the client, so that a repetition is recognized.
    pub(super) request: u128,
    /// Size of the journal up to and including this batch.
    pub(super) total_bytes: usize,
    pub(super) writer: NodeId,
}

impl Header {
    /// The text of a batch with this header.
    pub(super) fn with_entries(&self, entries: &[String]) -> String {
        let Self { parent, request, total_bytes, writer } = self;
        format!("{FORMAT} {parent:x} {request:x} {total_bytes} {writer}\n{}", entries.join("\n"))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let words: Vec<&str> = text.split_once('\n')?.0.split(' ').collect();
        let [FORMAT, parent, request, total_bytes, writer] = words.as_slice() else { return None };
        Some(Self {
            parent: u128::from_str_radix(parent, 16).ok()?,
            request: u128::from_str_radix(request, 16).ok()?,
            total_bytes: total_bytes.parse().ok()?,
            writer: writer.parse().ok()?,
        })
    }
}

/// The id of a batch, of a request or of a journal's name.
pub(super) fn id_of(text: &str) -> u128 {
    u128::from_be_bytes(blake3::hash(text.as_bytes()).as_bytes().first_chunk().copied().unwrap_or_default())
}

#[derive(Clone, Copy, Debug)]
struct ChainLink {
    id: u128,
    request: u128,
}

/// The batches of one journal, as far as this node has them.
pub(super) trait Batches {
    type Error;

    /// The id and the header of each batch that has `depth` batches before it, ordered by id.
    fn at(&self, depth: usize) -> Result<Vec<(u128, Header)>, Self::Error>;
}

/// The path that currently wins.
#[derive(Debug, Default)]
pub(super) struct Chain {
    links: Vec<ChainLink>,
    last: Option<Header>,
}

impl Chain {
    pub(super) fn end(&self) -> Cursor {
        Cursor { length: self.links.len(), last: self.links.last().map_or(0, |link| link.id) }
    }

    /// The header of the last batch.
    pub(super) fn last(&self) -> Option<Header> {
        self.last
    }

    pub(super) fn contains(&self, cursor: Cursor) -> bool {
        cursor.length.checked_sub(1).is_none_or(|depth| self.links.get(depth).is_some_and(|it| it.id == cursor.last))
    }

    /// The place after each batch that follows `cursor`.
    pub(super) fn after(&self, cursor: Cursor) -> impl Iterator<Item = Cursor> + '_ {
        let links = self.links.iter().enumerate().skip(cursor.length);
        links.map(|(depth, link)| Cursor { length: depth + 1, last: link.id })
    }

    /// Whether a batch after `cursor` was written for `request`.
    pub(super) fn has_request(&self, cursor: Cursor, request: u128) -> bool {
        self.links.iter().skip(cursor.length).any(|link| link.request == request)
    }

    /// Takes in the batches that have arrived or were deleted since the last call.
    pub(super) fn update<B: Batches>(&mut self, batches: &B) -> Result<(), B::Error> {
        let end = self.end();
        if end.length > 0 && !batches.at(end.length - 1)?.iter().any(|(id, _)| *id == end.last) {
            *self = Self::default();
        }
        let mut top = self.links.len();
        while !batches.at(top)?.is_empty() {
            top += 1;
        }
        let mut visited = BTreeSet::new();
        for depth in (self.links.len().saturating_sub(1)..top).rev() {
            for (id, header) in batches.at(depth)? {
                if let Some(path) = self.path_to(batches, depth, (id, header), &mut visited)? {
                    self.links.truncate(depth + 1 - path.len());
                    self.links.extend(path.into_iter().rev());
                    self.last = Some(header);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// The batches from `batch` back to this chain. `None` if one of them is missing. A batch in `visited` was on an
    /// earlier path, which had a gap.
    fn path_to<B: Batches>(
        &self,
        batches: &B,
        mut depth: usize,
        mut batch: (u128, Header),
        visited: &mut BTreeSet<u128>,
    ) -> Result<Option<Vec<ChainLink>>, B::Error> {
        let mut path = Vec::new();
        while visited.insert(batch.0) {
            let (id, Header { parent, request, .. }) = batch;
            path.push(ChainLink { id, request });
            if self.contains(Cursor { length: depth, last: parent }) {
                return Ok(Some(path));
            }
            // Every chain contains the place with length 0.
            depth -= 1;
            let Some(before) = batches.at(depth)?.into_iter().find(|(id, _)| *id == parent) else { break };
            batch = before;
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::convert::Infallible;

    use rand::SeedableRng as _;
    use rand::seq::SliceRandom as _;

    use super::*;

    type Tree = BTreeMap<(usize, u128), Header>;

    impl Batches for Tree {
        type Error = Infallible;

        fn at(&self, depth: usize) -> Result<Vec<(u128, Header)>, Infallible> {
            Ok(self.range((depth, 0)..(depth + 1, 0)).map(|(&(_, id), &header)| (id, header)).collect())
        }
    }

    /// Adds a path with these ids after `from`. Each request equals the id of its batch.
    fn grow(tree: &mut Tree, mut from: Cursor, ids: &[u128]) -> Cursor {
        for &id in ids {
            let header = Header { parent: from.last, request: id, total_bytes: 0, writer: NodeId([1; 32]) };
            tree.insert((from.length, id), header);
            from = Cursor { length: from.length + 1, last: id };
        }
        from
    }

    fn updated(chain: &mut Chain, tree: &Tree) -> Vec<u128> {
        let Ok(()) = chain.update(tree);
        chain.after(Cursor::default()).map(|cursor| cursor.last).collect()
    }

    #[test]
    fn the_longer_branch_wins_and_readers_of_the_other_one_are_recognized() {
        let (mut tree, mut chain) = (Tree::new(), Chain::default());
        let common = grow(&mut tree, Cursor::default(), &[1, 2]);
        let ours = grow(&mut tree, common, &[3]);
        assert_eq!(updated(&mut chain, &tree), [1, 2, 3]);
        assert!(chain.has_request(common, 3) && !chain.has_request(ours, 3));
        grow(&mut tree, common, &[8, 9]);
        assert_eq!(updated(&mut chain, &tree), [1, 2, 8, 9]);
        assert!(chain.contains(common) && !chain.contains(ours) && !chain.has_request(common, 3));
    }

    #[test]
    fn every_order_of_arrival_gives_the_same_journal_and_never_a_gap() {
        let mut all = Tree::new();
        let common = grow(&mut all, Cursor::default(), &[10, 11]);
        grow(&mut all, common, &[20, 21, 29]);
        grow(&mut all, common, &[30, 31, 22]);
        grow(&mut all, Cursor::default(), &[1, 2, 3]);
        grow(&mut all, Cursor { length: 3, last: 99 }, &[4, 5, 6, 7]);
        let mut batches: Vec<_> = all.clone().into_iter().collect();
        for seed in 0..200 {
            batches.shuffle(&mut rand::rngs::StdRng::seed_from_u64(seed));
            let (mut tree, mut chain) = (Tree::new(), Chain::default());
            for &(key, header) in &batches {
                tree.insert(key, header);
                let ids = updated(&mut chain, &tree);
                assert_eq!(ids, updated(&mut Chain::default(), &tree), "seed {seed}");
                assert!((1..ids.len()).all(|depth| all[&(depth, ids[depth])].parent == ids[depth - 1]), "seed {seed}");
            }
            assert_eq!(updated(&mut chain, &tree), [10, 11, 30, 31, 22], "seed {seed}");
        }
    }

    #[test]
    fn a_deleted_journal_starts_again() {
        let (mut tree, mut chain) = (Tree::new(), Chain::default());
        let old = grow(&mut tree, Cursor::default(), &[1, 2]);
        updated(&mut chain, &tree);
        tree.clear();
        grow(&mut tree, Cursor::default(), &[5]);
        assert_eq!(updated(&mut chain, &tree), [5]);
        assert!(!chain.contains(old));
    }

    #[test]
    fn the_stored_form_of_a_batch_stays_readable() {
        let header = Header { parent: 0xab, request: 0xcd, total_bytes: 12, writer: NodeId([0x11; 32]) };
        let text = format!("1 ab cd 12 {}\nfirst\nsecond", "1".repeat(64));
        assert_eq!(header.with_entries(&["first".to_owned(), "second".to_owned()]), text);
        assert_eq!(Header::parse(&text), Some(header));
        assert_eq!(Header::parse(&text.replacen('1', "2", 1)), None);
        assert_eq!(Cursor::parse("3-ff").map(|cursor| cursor.to_string()).as_deref(), Some("3-ff"));
    }
}
