//! Rules for texts that users write and read, which several features share.

mod brief;
pub mod duration;
pub mod moment;
pub mod near;

use crate::error::ErrorBody;
pub use brief::{QUOTED_MAX, START_KEPT, brief};

/// The first `max` characters, and `…` if there are more.
#[must_use]
pub fn shortened(text: &str, max: usize) -> String {
    text.char_indices().nth(max).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// Checks a name that becomes a part of paths and addresses.
pub fn check_plain_name(name: &str, noun: &str, max: usize) -> Result<(), ErrorBody> {
    if name.len() <= max && name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_in_name) {
        return Ok(());
    }
    let hint = format!("use up to {max} letters, digits, -, _ and ., and begin with a letter or a digit");
    Err(ErrorBody::bad_input(format!("{name:?} cannot name a {noun}"), hint))
}

pub(crate) fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_.".contains(c)
}
