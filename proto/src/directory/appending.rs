//! Files that several jobs have only made longer, such as a table to which each variant adds a row.
//!
//! Nothing shows how a job has opened a file. So a file counts as appended if it still begins with what the job got.

/// Another version does not begin with so many equal bytes by chance.
const TELLING_BYTES: u64 = 64;
/// An empty file begins every version. It counts only if its name says that it has rows.
const OF_ROWS: [&str; 5] = [".csv", ".tsv", ".jsonl", ".ndjson", ".log"];

/// Whether a job that has created this file may have meant to append to it.
#[must_use]
pub fn is_named_like_table(path: &str) -> bool {
    OF_ROWS.iter().any(|end| path.ends_with(end))
}

/// Whether a file was appended to, if it begins with the submitted one. That has `size` bytes, and ends with `last`.
#[must_use]
pub fn shows_appending(path: &str, size: u64, last: Option<u8>) -> bool {
    match last {
        None => is_named_like_table(path),
        Some(last) => last == b'\n' || size >= TELLING_BYTES,
    }
}

/// What follows the submitted content, in the user's file and in the job's.
#[derive(Clone, Copy, Debug, Default)]
pub struct Additions<'a> {
    pub local: &'a [u8],
    pub of_job: &'a [u8],
    /// Number of the job's bytes that a fetch has already brought.
    pub fetched: Option<usize>,
    /// Number of the first local bytes that no known fetch has brought.
    pub unexplained: usize,
    /// Whether the user's file is the version of one other job that got the same file, and a job has created it.
    pub is_of_sibling: bool,
}

impl<'a> Additions<'a> {
    /// The bytes that the user's file lacks. `None` if two jobs have written one text anew, and one of them got further.
    #[must_use]
    pub fn missing(&self) -> Option<&'a [u8]> {
        let Self { local, of_job, .. } = *self;
        let unexplained = &local[..self.unexplained.min(local.len())];
        let is_one_longer = local != of_job && (local.starts_with(of_job) || of_job.starts_with(local));
        if let Some(fetched) = self.fetched {
            Some(&of_job[fetched.min(of_job.len())..])
        } else if has_lines(unexplained, of_job) {
            Some(&[])
        } else if unexplained == local && of_job.starts_with(local) {
            Some(&of_job[local.len()..])
        } else if self.is_of_sibling && is_one_longer {
            None
        } else {
            Some(of_job)
        }
    }
}

/// Whether `part` is at the start of a line of `text`, or at its end.
fn has_lines(text: &[u8], part: &[u8]) -> bool {
    let mut starts = (0..text.len()).filter(|&at| at == 0 || text[at - 1] == b'\n');
    text.ends_with(part) || starts.any(|at| text[at..].starts_with(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(local: &'static str, of_job: &'static str) -> Additions<'static> {
        Additions { local: local.as_bytes(), of_job: of_job.as_bytes(), ..Additions::default() }
    }

    fn missing(additions: Additions<'_>) -> Option<&str> {
        additions.missing().map(|bytes| str::from_utf8(bytes).unwrap())
    }

    #[test]
    fn a_part_is_appended_once() {
        assert_eq!(missing(after("a\n", "b\n")), Some("b\n"));
        assert_eq!(missing(Additions { fetched: Some(2), ..after("b\na\n", "b\n") }), Some(""));
        assert_eq!(missing(Additions { fetched: Some(2), ..after("b\na\n", "b\nc\n") }), Some("c\n"));
    }

    #[test]
    fn an_equal_row_of_another_job_does_not_count_as_this_one() {
        assert_eq!(missing(Additions { is_of_sibling: true, ..after("a\n", "a\n") }), Some("a\n"));
    }

    #[test]
    fn without_a_record_the_content_shows_what_was_fetched() {
        let unknown = |local, of_job| missing(Additions { unexplained: usize::MAX, ..after(local, of_job) });
        assert_eq!(unknown("a\nb\nc\n", "b\n"), Some(""));
        assert_eq!(unknown("b\n", "b\nc\n"), Some("c\n"));
        assert_eq!(unknown("ab\nc\n", "b\n"), Some("b\n"));
    }

    #[test]
    fn a_longer_run_of_the_same_program_has_not_appended() {
        assert_eq!(missing(Additions { is_of_sibling: true, ..after("3\n", "3\n4\n") }), None);
        assert_eq!(missing(Additions { is_of_sibling: true, ..after("3\n4\n", "3\n") }), None);
    }

    #[test]
    fn a_short_or_empty_start_proves_nothing() {
        assert!(shows_appending("table", 2, Some(b'\n')) && shows_appending("rows.csv", 0, None));
        assert!(!shows_appending("epoch", 1, Some(b'1')) && !shows_appending("metrics.json", 0, None));
    }
}
