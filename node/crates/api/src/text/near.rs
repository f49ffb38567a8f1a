//! Suggestions for misspelled names, for all messages that ask "did you mean".

/// Longer texts are no names. They are not compared, because the time grows with the product of both lengths.
const NAME_BYTES_MAX: usize = 256;

/// The name in `known` that is most similar to `given`, in any case. `None` if each needs more edits than a third of the
/// letters of `given`.
pub fn nearest<'a>(given: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if given.is_empty() || given.len() > NAME_BYTES_MAX {
        return None;
    }
    let given = given.to_lowercase();
    let names = known.into_iter().filter(|name| name.len() <= NAME_BYTES_MAX);
    // The shorter name wins a tie: `gpu` means `gpus`, and not `gpu-memory`.
    let (edits, _, name) = names.map(|name| (distance(&given, &name.to_lowercase()), name.len(), name)).min()?;
    (edits <= given.chars().count().div_ceil(3)).then_some(name)
}

/// The number of edits. Missing words at one end count as one: `gpus` is near `num_gpus`, and `lr` near `optimizer.lr`.
fn distance(given: &str, name: &str) -> usize {
    let lacks_start = name.strip_suffix(given).is_some_and(|start| start.ends_with(is_separator));
    let lacks_end = name.strip_prefix(given).is_some_and(|end| end.starts_with(is_separator));
    if lacks_start || lacks_end { 1 } else { strsim::osa_distance(given, name) }
}

fn is_separator(letter: char) -> bool {
    !letter.is_alphanumeric()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typing_error_finds_the_intended_name() {
        let known = ["project_name", "log_level", "ram", "num_gpus", "worker"];
        assert_eq!(nearest("project_nam", known), Some("project_name"));
        assert_eq!(nearest("gpus", known), Some("num_gpus"));
        assert_eq!(nearest("project", known), Some("project_name"));
        assert_eq!(nearest("Wroker", known), Some("worker"));
        assert_eq!(nearest("gpu", ["gpu-memory", "gpus"]), Some("gpus"));
        assert_eq!(nearest("zzz", known), None);
        assert_eq!(nearest("", known), None);
    }
}
