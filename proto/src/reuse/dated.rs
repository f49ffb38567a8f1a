//! Finds the results that a job has named after the second in which it ran, as Hydra does with
//! `outputs/2027-01-04/18-30-05`. No later run would use that path, so it may stay in the directory.

use std::collections::BTreeMap;

use jiff::Timestamp;

use crate::Manifest;

/// When an attempt has run.
#[derive(Clone, Copy, Debug)]
pub struct RunTime {
    pub started_unix_ms: u64,
    pub ended_unix_ms: u64,
    /// The time zone of its node.
    pub utc_offset_s: i64,
}

impl RunTime {
    /// The first and the last second as digits: since 1970, and as a date with a time, in UTC and in local time.
    fn spellings(self) -> [[String; 2]; 3] {
        let seconds = [self.started_unix_ms, self.ended_unix_ms].map(|ms| (ms / 1_000).cast_signed());
        let date = |second| Timestamp::from_second(second).unwrap_or_default().strftime("%Y%m%d%H%M%S").to_string();
        [seconds.map(|it| it.to_string()), seconds.map(date), seconds.map(|it| date(it + self.utc_offset_s))]
    }
}

/// The digits of a text, in their order.
#[must_use]
pub fn digits(text: &str) -> String {
    text.chars().filter(char::is_ascii_digit).collect()
}

/// The highest paths among `outputs` that name a second of the run, each with the digits of that second.
#[must_use]
pub fn dated_paths(outputs: &Manifest, time: RunTime) -> BTreeMap<String, String> {
    let spellings = time.spellings();
    let mut found = BTreeMap::new();
    for path in outputs.files.iter().map(|file| &file.path) {
        found.extend(starts_of(path).find_map(|start| Some((start.to_owned(), second_in(start, &spellings)?))));
    }
    found
}

/// For `a/b/c`, these are `a`, `a/b` and `a/b/c`.
pub(super) fn starts_of(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(end, _)| &path[..end]).chain([path])
}

fn second_in(path: &str, spellings: &[[String; 2]]) -> Option<String> {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let numbers = path.match_indices(is_digit).filter(|(start, _)| !path[..*start].ends_with(is_digit));
    for rest in numbers.map(|(start, _)| digits(&path[start..])) {
        for [first, last] in spellings {
            if let Some(second) = rest.get(..first.len()).filter(|it| (first.as_str()..=last.as_str()).contains(it)) {
                return Some(second.to_owned());
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reuse::observation::tests::files;

    #[test]
    fn only_a_second_of_the_run_dates_a_path() {
        // From 18:30:00 to 18:30:10 UTC on 2027-01-04.
        let time =
            RunTime { started_unix_ms: 1_799_087_400_000, ended_unix_ms: 1_799_087_410_000, utc_offset_s: 3_600 };
        for (path, expected) in [
            ("outputs/2027-01-04/18-30-05/train.log", Some("outputs/2027-01-04/18-30-05")),
            ("gpt2/run-20270104_193010-a7/log", Some("gpt2/run-20270104_193010-a7")),
            ("runs/1799087403123456789.csv", Some("runs/1799087403123456789.csv")),
            ("outputs/2027-01-04/18-29-59/train.log", None),
            ("outputs/2027-01-04/18-30/train.log", None),
            ("logs/version_0/train.log", None),
        ] {
            let found = dated_paths(&files(&format!("{path}=1")).manifest, time);
            assert_eq!(found.keys().next().map(String::as_str), expected, "{path}");
        }
    }
}
