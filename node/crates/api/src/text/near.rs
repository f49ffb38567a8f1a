//! Suggestions for misspelled names. The similarity is that of Python's `difflib`, so that this program and the
//! Python package suggest the same name. It is twice the number of common characters, in order, divided by the length
//! of both texts (Ratcliff and Obershelp 1988).

/// Minimum similarity of a suggestion.
const CUTOFF: f64 = 0.6;

/// The name in `known` that is most similar to `given`. `None` if no name is similar.
pub fn nearest<'a>(given: &str, known: &[&'a str]) -> Option<&'a str> {
    let rated = known.iter().map(|word| (ratio(word, given), *word)).filter(|(ratio, _)| *ratio >= CUTOFF);
    rated.max_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(b.1))).map(|(_, word)| word)
}

fn ratio(a: &str, b: &str) -> f64 {
    let (a, b): (Vec<char>, Vec<char>) = (a.chars().collect(), b.chars().collect());
    let all = a.len() + b.len();
    // Names are short. Long texts are not compared, because the algorithm is slow.
    if all == 0 || b.len() > 256 {
        return 0.0;
    }
    2.0 * common(&a, &b) as f64 / all as f64
}

/// Length of the longest common substring, plus the common characters before and after it.
fn common(a: &[char], b: &[char]) -> usize {
    let (mut best, mut from, mut to) = (0, 0, 0);
    for at in 0..a.len() {
        for other in 0..b.len() {
            let length = a[at..].iter().zip(&b[other..]).take_while(|(a, b)| a == b).count();
            if length > best {
                (best, from, to) = (length, at, other);
            }
        }
    }
    if best == 0 {
        return 0;
    }
    best + common(&a[..from], &b[..to]) + common(&a[from + best..], &b[to + best..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typing_error_finds_the_intended_name() {
        let known = ["project_name", "log_level", "ram", "num_gpus", "worker"];
        assert_eq!(nearest("project_nam", &known), Some("project_name"));
        assert_eq!(nearest("gpus", &known), Some("num_gpus"));
        assert_eq!(nearest("zzz", &known), None);
        assert_eq!(nearest("", &known), None);
    }

    #[test]
    fn the_similarity_is_that_of_difflib() {
        // Results of `difflib.SequenceMatcher(None, a, b).ratio()`.
        for (a, b, wanted) in
            [("abcd", "bcde", 0.75), ("worker", "wroker", 0.833_333), ("entrypoint", "entry", 0.666_667)]
        {
            assert!((ratio(a, b) - wanted).abs() < 1e-6, "{a} {b} {}", ratio(a, b));
        }
    }
}
