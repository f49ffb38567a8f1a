//! Replaces secret values in a log by asterisks. The length stays the same, so offsets and the times of lines do too.
//!
//! The mask of a variable of the shell begins with ornate asterisks, which its name chooses. So the command that has
//! sent the value recognizes the mask, and can give its caller the output as the job has written it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use memchr::memmem;

use super::credential::credential_in;

/// A shorter text, such as the line `{` of a key in JSON, is part of too many others.
const LENGTH_MIN: usize = 4;
const SIGNS: [&str; 8] = ["∗", "⁎", "✱", "✲", "✳", "✻", "✼", "✽"];
const SIGN_BYTES: usize = 3;
const SIGNS_MAX: usize = 4;

/// The texts that the log of one attempt must not show, each with what stands in its place. None has a line break.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Masks(BTreeMap<String, String>);

/// Each line of a value is masked by itself, because programs indent lines, and terminals change their ends.
fn lines(value: &str) -> impl Iterator<Item = &str> {
    value.lines().map(str::trim).filter(|line| line.len() >= LENGTH_MIN)
}

/// Each line of the credentials among `variables`, with its mask.
fn signed<'a>(variables: impl IntoIterator<Item = (&'a str, &'a str)>) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for (name, value) in variables {
        for (number, line) in credential_in(name, value).into_iter().flat_map(lines).enumerate() {
            let hash = blake3::hash(format!("{name} {number}").as_bytes());
            let choices = hash.as_bytes().iter().take(SIGNS_MAX.min(line.len() / SIGN_BYTES));
            let signs: String = choices.map(|choice| SIGNS[usize::from(*choice) % SIGNS.len()]).collect();
            all.push((line.to_owned(), signs.clone() + &"*".repeat(line.len() - signs.len())));
        }
    }
    all
}

impl Masks {
    /// `variables` are the names and values of a shell. Only their credentials get a mask.
    pub fn new<'a>(
        secrets: impl IntoIterator<Item = &'a str>,
        variables: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let plain = secrets.into_iter().flat_map(lines).map(|line| (line.to_owned(), "*".repeat(line.len())));
        Self(plain.chain(signed(variables)).collect())
    }

    /// Turns the masks of these variables back into their values. A mask that two values share stays.
    pub fn reversed<'a>(variables: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let all = signed(variables);
        let is_unique = |(line, mask): &&(String, String)| all.iter().all(|other| other.1 != *mask || other.0 == *line);
        Self(all.iter().filter(is_unique).map(|(line, mask)| (mask.clone(), line.clone())).collect())
    }

    #[must_use]
    pub fn text(&self) -> String {
        self.0.iter().map(|(line, mask)| format!("{mask} {line}\n")).collect()
    }

    /// Reads the result of [`Self::text`].
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let pairs =
            text.lines().filter_map(|line| line.split_once(' ')).filter(|(mask, line)| mask.len() == line.len());
        Self(pairs.map(|(mask, line)| (line.to_owned(), mask.to_owned())).collect())
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of bytes before and after a part of a log that decide what is masked in it.
    #[must_use]
    pub fn reach(&self) -> usize {
        self.0.keys().map(|line| line.len() - 1).max().unwrap_or(0)
    }

    /// Masks all occurrences, also those that overlap. Returns whether there was one.
    pub fn apply(&self, bytes: &mut [u8]) -> bool {
        let mut found = Vec::new();
        for (line, mask) in &self.0 {
            let finder = memmem::Finder::new(line);
            let mut from = 0;
            while let Some(at) = finder.find(&bytes[from..]) {
                found.push((from + at..from + at + line.len(), mask));
                from += at + 1;
            }
        }
        found.sort_by_key(|(range, _)| (range.start, Reverse(range.end)));
        let mut end = 0;
        for (range, mask) in &found {
            if range.start >= end {
                bytes[range.clone()].copy_from_slice(mask.as_bytes());
            } else if range.end > end {
                bytes[end..range.end].fill(b'*');
            }
            end = end.max(range.end);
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
            |end: &[u8]| self.0.keys().any(|line| line.len() > end.len() && line.as_bytes().starts_with(end));
        let lengths = 1..=self.reach().min(bytes.len());
        lengths.rev().find(|length| begins_a_value(&bytes[bytes.len() - length..])).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_of_a_value_is_masked_and_the_length_stays() {
        let masks = Masks::new(["abab", "{\n  first line\r\n}", "xy", "geheim-ä"], []);
        assert_eq!(masks.applied_to("ababab {first line} xy geheim-ä!"), "****** {**********} xy *********!");
        assert!(Masks::parse(&masks.text()) == masks);
    }

    #[test]
    fn only_the_sender_of_a_variable_gets_its_value_back() {
        let shell = [("DB_PASSWORD", "test"), ("A_SECRET", "one line\ntwo line"), ("URL", "db://ada:latest-1@host")];
        let output = "a test of **** and ********: one line, two line, latest-1, of-a-secret";
        let masks = Masks::parse(&Masks::new(["of-a-secret"], shell).text());
        let log = masks.applied_to(output);
        assert!(log.len() == output.len() && !log.contains("test") && !log.contains("line"), "{log}");
        assert_eq!(Masks::reversed(shell).applied_to(&log), output.replace("of-a-secret", "***********"));
    }

    #[test]
    fn the_start_of_a_value_is_undecided() {
        let masks = Masks::new(["s3cret"], []);
        assert_eq!(
            ["a s3cre", "a s", "a s3cret", "s3\n", ""].map(|log| masks.undecided(log.as_bytes())),
            [5, 1, 0, 0, 0]
        );
    }
}
