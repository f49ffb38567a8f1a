//! The indices of an array's jobs, as ranges in the form in which users write them.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Maximum number of jobs in one group. Every node keeps the unfinished jobs of a group in memory.
pub const ARRAY_MAX: u64 = 1_000_000;

/// A sorted list of ranges that do not overlap or touch. Both ends are included. Text form: `1-10,20,30-40`. Decoding
/// fails if the ranges are not in this form or contain more than [`ARRAY_MAX`] indices, because all other code relies
/// on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Vec<(u32, u32)>")]
pub struct IndexRanges(Vec<(u32, u32)>);

/// The text is not a valid list of indices.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseRangesError {
    /// It contains something else than numbers and ranges.
    #[error("{0:?} is not a list of indices; write for example 1-1000 or 1,5,7-9")]
    Text(String),
    /// An index is larger than 32 bits.
    #[error("index {0} is larger than any array has; an index is at most {max}, and one array has at most {ARRAY_MAX} jobs", max = u32::MAX)]
    Large(String),
    /// There are more jobs than one group may have.
    #[error("{0} jobs are more than the {ARRAY_MAX} that one array may have")]
    TooMany(u64),
}

impl IndexRanges {
    /// The set of all given indices.
    #[must_use]
    pub fn from_indices(indices: impl IntoIterator<Item = u32>) -> Self {
        let mut ranges = Self::default();
        for index in indices {
            ranges.insert(index);
        }
        ranges
    }

    /// All indices from `first` to `last`. Empty if `last` is smaller than `first`.
    #[must_use]
    pub fn from_range(first: u32, last: u32) -> Self {
        Self((first <= last).then_some((first, last)).into_iter().collect())
    }

    /// Whether there are no indices.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Number of indices.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.0.iter().map(|&(first, last)| u64::from(last - first) + 1).sum()
    }

    /// Whether `index` is included.
    #[must_use]
    pub fn contains(&self, index: u32) -> bool {
        let at = self.0.partition_point(|&(_, last)| last < index);
        self.0.get(at).is_some_and(|&(first, _)| first <= index)
    }

    /// All indices in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        self.0.iter().flat_map(|&(first, last)| first..=last)
    }

    /// The index that has `position` smaller ones. The time depends only on the number of ranges.
    #[must_use]
    pub fn nth(&self, mut position: u32) -> Option<u32> {
        for &(first, last) in &self.0 {
            if position <= last - first {
                return Some(first + position);
            }
            position -= last - first + 1;
        }
        None
    }

    /// The largest index.
    #[must_use]
    pub fn last(&self) -> Option<u32> {
        self.0.last().map(|&(_, last)| last)
    }

    /// Adds `index`, and joins adjacent ranges.
    pub fn insert(&mut self, index: u32) {
        let at = self.0.partition_point(|&(_, last)| last < index);
        if self.0.get(at).is_some_and(|&(first, _)| first <= index) {
            return;
        }
        let joins_left = at > 0 && self.0[at - 1].1.checked_add(1) == Some(index);
        let joins_right = self.0.get(at).is_some_and(|&(first, _)| index.checked_add(1) == Some(first));
        match (joins_left, joins_right) {
            (true, true) => {
                self.0[at - 1].1 = self.0[at].1;
                self.0.remove(at);
            }
            (true, false) => self.0[at - 1].1 = index,
            (false, true) => self.0[at].0 = index,
            (false, false) => self.0.insert(at, (index, index)),
        }
    }

    /// Removes and returns the smallest index.
    pub fn pop_first(&mut self) -> Option<u32> {
        let &(first, last) = self.0.first()?;
        if first == last {
            self.0.remove(0);
        } else {
            self.0[0].0 = first + 1;
        }
        Some(first)
    }

    /// Removes `index`. Returns whether it was included.
    pub fn remove(&mut self, index: u32) -> bool {
        let at = self.0.partition_point(|&(_, last)| last < index);
        let Some(&(first, last)) = self.0.get(at).filter(|&&(first, _)| first <= index) else {
            return false;
        };
        match (first == index, last == index) {
            (true, true) => {
                self.0.remove(at);
            }
            (true, false) => self.0[at].0 = index + 1,
            (false, true) => self.0[at].1 = index - 1,
            (false, false) => {
                self.0[at].1 = index - 1;
                self.0.insert(at + 1, (index + 1, last));
            }
        }
        true
    }

    /// Whether the ranges are sorted, not empty and do not touch.
    #[must_use]
    pub fn is_normal(&self) -> bool {
        self.0.iter().all(|&(first, last)| first <= last)
            && self.0.windows(2).all(|pair| pair[0].1.checked_add(1).is_some_and(|next| next < pair[1].0))
    }
}

impl TryFrom<Vec<(u32, u32)>> for IndexRanges {
    type Error = ParseRangesError;

    fn try_from(ranges: Vec<(u32, u32)>) -> Result<Self, ParseRangesError> {
        let ranges = Self(ranges);
        if !ranges.is_normal() {
            return Err(ParseRangesError::Text(format!("{:?}", ranges.0)));
        }
        if ranges.len() > ARRAY_MAX { Err(ParseRangesError::TooMany(ranges.len())) } else { Ok(ranges) }
    }
}

impl FromStr for IndexRanges {
    type Err = ParseRangesError;

    fn from_str(text: &str) -> Result<Self, ParseRangesError> {
        let refuse = || ParseRangesError::Text(text.to_owned());
        let mut ranges = Vec::new();
        for part in text.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let index = |text: &str| match text.trim() {
                digits if !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()) => {
                    digits.parse::<u32>().map_err(|_| ParseRangesError::Large(digits.chars().take(30).collect()))
                }
                _ => Err(refuse()),
            };
            let (first, last) = (index(first)?, index(last)?);
            if first > last {
                return Err(refuse());
            }
            ranges.push((first, last));
        }
        ranges.sort_unstable();
        let mut joined: Vec<(u32, u32)> = Vec::new();
        for (first, last) in ranges {
            match joined.last_mut() {
                Some(previous) if u64::from(first) <= u64::from(previous.1) + 1 => previous.1 = previous.1.max(last),
                _ => joined.push((first, last)),
            }
        }
        let ranges = Self(joined);
        if ranges.len() > ARRAY_MAX { Err(ParseRangesError::TooMany(ranges.len())) } else { Ok(ranges) }
    }
}

impl fmt::Display for IndexRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.0.iter().enumerate() {
            let comma = if at == 0 { "" } else { "," };
            if first == last { write!(f, "{comma}{first}")? } else { write!(f, "{comma}{first}-{last}")? }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn ranges_are_read_joined_and_printed() {
        let ranges: IndexRanges = "5,1-3,4,10-12".parse().expect("valid");
        assert_eq!(ranges.to_string(), "1-5,10-12");
        assert_eq!(ranges.len(), 8);
        assert!(ranges.contains(4) && !ranges.contains(6));
        for text in ["", "3-1", "x", "1-", "-1", "+1", "1,,2"] {
            assert_eq!(text.parse::<IndexRanges>(), Err(ParseRangesError::Text(text.to_owned())));
        }
        assert_eq!("0-1000000".parse::<IndexRanges>(), Err(ParseRangesError::TooMany(1_000_001)));
    }

    #[test]
    fn inserting_and_removing_keeps_ranges_normal() {
        let mut ranges = IndexRanges::from_indices([1, 3, 2, 7, 5, 6, u32::MAX]);
        assert_eq!(ranges.to_string(), format!("1-3,5-7,{}", u32::MAX));
        assert!(ranges.remove(6) && !ranges.remove(6));
        assert_eq!(ranges.to_string(), format!("1-3,5,7,{}", u32::MAX));
        assert_eq!(ranges.pop_first(), Some(1));
        assert!(ranges.is_normal());
        assert_eq!(ranges.iter().collect::<Vec<_>>(), [2, 3, 5, 7, u32::MAX]);
    }

    #[test]
    fn ranges_behave_like_an_ordinary_set() {
        let mut rng = StdRng::seed_from_u64(5);
        let (mut ranges, mut model) = (IndexRanges::default(), BTreeSet::new());
        for step in 0..3_000 {
            // Test indices at both ends of the possible values.
            let index = if rng.random_bool(0.5) { rng.random_range(0..12) } else { u32::MAX - rng.random_range(0..12) };
            if step % 100 == 99 {
                assert_eq!(ranges.pop_first(), model.pop_first());
            } else if rng.random_bool(0.5) {
                ranges.insert(index);
                model.insert(index);
            } else {
                assert_eq!(ranges.remove(index), model.remove(&index));
            }
            assert!(ranges.is_normal(), "{ranges}");
            assert_eq!((ranges.contains(index), ranges.len()), (model.contains(&index), model.len() as u64));
            assert_eq!((ranges.is_empty(), ranges.iter().eq(model.iter().copied())), (model.is_empty(), true));
            let read = if ranges.is_empty() { Ok(IndexRanges::default()) } else { ranges.to_string().parse() };
            assert_eq!(read, Ok(ranges.clone()), "the printed form can be parsed");
        }
    }

    #[test]
    fn ranges_from_other_nodes_must_be_in_normal_form() {
        let read = |ranges: &[(u32, u32)]| IndexRanges::try_from(ranges.to_vec());
        assert_eq!(read(&[(1, 3), (5, 5)]), Ok(IndexRanges::from_indices([1, 2, 3, 5])));
        for ranges in [[(3, 1), (5, 5)], [(1, 3), (4, 5)], [(5, 5), (1, 3)], [(1, u32::MAX), (5, 5)]] {
            assert!(matches!(read(&ranges), Err(ParseRangesError::Text(_))), "{ranges:?}");
        }
        assert!(read(&[(1, 1_000_000)]).is_ok());
        assert_eq!(read(&[(0, 1_000_000)]), Err(ParseRangesError::TooMany(1_000_001)));
        assert_eq!(IndexRanges::from_range(2, 1), IndexRanges::default());
        assert_eq!("1,4294967296".parse::<IndexRanges>(), Err(ParseRangesError::Large("4294967296".to_owned())));
    }
}
