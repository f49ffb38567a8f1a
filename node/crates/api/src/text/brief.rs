//! Shortens the input that an error quotes. Errors pass through [`brief`] where they leave the program, so the code
//! that creates one may quote anything. `brief` in the Python package has the same rules.

use super::shortened;

/// Maximum number of characters of a quotation or a word. Usual paths and URLs stay whole.
pub const QUOTED_MAX: usize = 250;
/// Number of characters that remain of a longer one.
pub const START_KEPT: usize = 60;
/// A message that is still longer keeps only both ends, which have the cause and the remedy.
const MESSAGE_MAX: usize = 2_000;
const ENDS_KEPT: usize = 300;

/// The message with only the start of each long quotation and of each long word.
#[must_use]
pub fn brief(message: &str) -> String {
    let text = ['"', '`', '\''].into_iter().fold(message.to_owned(), |text, mark| with_short_quotations(&text, mark));
    let short_word = |piece: &str| {
        let spaceless = piece.strip_suffix([' ', '\n']).unwrap_or(piece);
        let word = spaceless.strip_suffix([';', ':', ',']).unwrap_or(spaceless);
        start_of(word) + &piece[word.len()..]
    };
    let text: String = text.split_inclusive([' ', '\n']).map(short_word).collect();
    match text.chars().count() {
        ..=MESSAGE_MAX => text,
        count => shortened(&text, ENDS_KEPT).chars().chain(text.chars().skip(count - ENDS_KEPT)).collect(),
    }
}

fn start_of(input: &str) -> String {
    if input.chars().nth(QUOTED_MAX).is_some() { shortened(input, START_KEPT) } else { input.to_owned() }
}

/// A mark after a letter opens no quotation, because it is an apostrophe.
fn with_short_quotations(text: &str, mark: char) -> String {
    let (mut done, mut copied, mut start, mut previous) = (String::new(), 0, None, ' ');
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match start {
            None if character == mark && !previous.is_ascii_alphanumeric() => start = Some(at + 1),
            Some(_) if character == '\\' => _ = characters.next(),
            Some(from) if character == mark => {
                done.extend([&text[copied..from], &start_of(&text[from..at])]);
                (copied, start) = (at, None);
            }
            _ => {}
        }
        previous = character;
    }
    done + &text[copied..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_between_two_long_inputs_stays() {
        for (unit, mark) in [("学", ""), ("a ", "\""), ("\\\" ", "\""), ("a; ", "`"), ("a\n", "'")] {
            let message = |input: &str| format!("the job's {mark}{input}{mark}: no column; write {mark}{input}{mark}");
            let long = unit.repeat(40_000);
            assert_eq!(brief(&message(&long)), message(&shortened(&long, START_KEPT)));
            assert_eq!(brief(&message(&unit.repeat(80))), message(&unit.repeat(80)));
        }
    }

    #[test]
    fn many_words_without_quotes_lose_their_middle() {
        let text = brief(&format!("cannot read {}; check the name", "ä ".repeat(9_000)));
        assert!(text.starts_with("cannot read ä") && text.ends_with("; check the name"));
        assert_eq!(text.chars().count(), 2 * ENDS_KEPT + 1);
    }
}
