//! Replaces secret values in a log by asterisks. The length stays the same, so offsets and the times of lines do too.

use std::collections::BTreeSet;

use memchr::memmem;

/// A shorter text, such as the line `{` of a key in JSON, is part of too many others.
const LENGTH_MIN: usize = 4;

/// The texts that the log of one attempt must not show. None of them has a line break.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Masks(BTreeSet<String>);

impl Masks {
    /// Each line of a value is masked by itself, because programs indent lines, and terminals change their ends.
    pub fn new<'a>(values: impl IntoIterator<Item = &'a str>) -> Self {
        let lines = values.into_iter().flat_map(str::lines).map(str::trim);
        Self(lines.filter(|line| line.len() >= LENGTH_MIN).map(str::to_owned).collect())
    }

    /// The value from which [`Self::new`] makes the same masks.
    #[must_use]
    pub fn text(&self) -> String {
        self.0.iter().map(|line| format!("{line}\n")).collect()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of bytes before and after a part of a log that decide what is masked in it.
    #[must_use]
    pub fn reach(&self) -> usize {
        self.0.iter().map(|line| line.len() - 1).max().unwrap_or(0)
    }

    /// Masks all occurrences, also those that overlap. Returns whether there was one.
    pub fn apply(&self, bytes: &mut [u8]) -> bool {
        let mut found = Vec::new();
        for line in &self.0 {
            let finder = memmem::Finder::new(line);
            let mut from = 0;
            while let Some(at) = finder.find(&bytes[from..]) {
                found.push(from + at..from + at + line.len());
                from += at + 1;
            }
        }
        for range in &found {
            bytes[range.clone()].fill(b'*');
        }
        !found.is_empty()
    }

    #[must_use]
    pub fn applied_to(&self, text: &str) -> String {
        let mut bytes = text.as_bytes().to_vec();
        self.apply(&mut bytes);
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// The length of the longest end of `bytes` with which a value begins. The job may be about to write the rest.
    #[must_use]
    pub fn undecided(&self, bytes: &[u8]) -> usize {
        let begins_a_value =
            |end: &[u8]| self.0.iter().any(|line| line.len() > end.len() && line.as_bytes().starts_with(end));
        let lengths = 1..=self.reach().min(bytes.len());
        lengths.rev().find(|length| begins_a_value(&bytes[bytes.len() - length..])).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_of_a_value_is_masked_and_the_length_stays() {
        let masks = Masks::new(["abab", "{\n  first line\r\n}", "xy", "geheim-ä"]);
        assert_eq!(masks.applied_to("ababab {first line} xy geheim-ä!"), "****** {**********} xy *********!");
        assert!(Masks::new([masks.text().as_str()]) == masks);
    }

    #[test]
    fn the_start_of_a_value_is_undecided() {
        let masks = Masks::new(["s3cret"]);
        assert_eq!(
            ["a s3cre", "a s", "a s3cret", "s3\n", ""].map(|log| masks.undecided(log.as_bytes())),
            [5, 1, 0, 0, 0]
        );
    }
}
