//! The order in which people expect names: `layer/2` comes before `layer/10`. The page has the same rule in `byName`.

use std::cmp::Ordering;

/// Compares runs of digits as numbers, and everything else as text.
pub(crate) fn compare(one: &str, other: &str) -> Ordering {
    parts(one).cmp(parts(other)).then_with(|| one.cmp(other))
}

/// A number becomes `0`, its length and its digits, so it keeps its place among the other characters.
fn parts(name: &str) -> impl Iterator<Item = (u8, usize, &[u8])> {
    name.as_bytes().chunk_by(|one, other| one.is_ascii_digit() && other.is_ascii_digit()).map(|part| {
        if !part[0].is_ascii_digit() {
            return (part[0], 0, part);
        }
        let digits = &part[part.iter().take_while(|&&digit| digit == b'0').count()..];
        (b'0', digits.len(), digits)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn numbers_in_names_are_sorted_by_value() {
        let sorted = ["", "3.6", "3.13", "a", "a-1", "a0", "a02", "a2", "a2b", "a10", "a99999999999999999999999", "ab"];
        let mut names = sorted;
        names.reverse();
        names.sort_by(|one, other| super::compare(one, other));
        assert_eq!(names, sorted);
    }
}
