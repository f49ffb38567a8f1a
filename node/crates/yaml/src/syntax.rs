//! Explains errors in the syntax of YAML.

use granit_parser::{ErrorKind, ScanError};

/// The line of an error in `text`, and what to do.
pub(crate) fn explain(text: &str, error: &ScanError) -> (usize, String) {
    let line = error.marker().line();
    // The parser often notices such a character only in a later line.
    let mut before = (1..=line).zip(text.lines()).filter(|(_, text)| !text.trim_start().starts_with('#'));
    if let Some(found) = before.find_map(|(line, text)| Some((line, false_space(text)?))) {
        return found;
    }
    let what = match error.kind() {
        ErrorKind::UnknownAnchor => {
            let name = name_at(text, error.marker().index());
            return (line, format!("there is no `&{name}` before `*{name}`; write the value, or use quotes"));
        }
        ErrorKind::MappingValueNotAllowed => {
            "`: ` is not allowed here; check the indentation, or put the value in quotes"
        }
        ErrorKind::ExpectedBlockMappingKey => {
            "a key is expected here; check the indentation, or put the value in quotes"
        }
        ErrorKind::SimpleKeyExpected | ErrorKind::InvalidSimpleKey => {
            "a key needs a colon and a space after it; check the indentation"
        }
        ErrorKind::ExpectedBlockSequenceEntry => {
            "a list entry, which begins with `- `, is expected here; check the indentation"
        }
        ErrorKind::TabNotAllowed
        | ErrorKind::TabInBlockIndentation
        | ErrorKind::TabAtBlockScalarStart
        | ErrorKind::TabInIndentation
        | ErrorKind::TabInPlainScalar => "a tab is not allowed here; use spaces",
        ErrorKind::ExpectedFlowSequenceSeparator
        | ErrorKind::UnexpectedEofFlowSequence
        | ErrorKind::UnclosedFlowCollection { open: '[' } => "a comma or the closing `]` is missing",
        ErrorKind::ExpectedFlowMappingSeparator
        | ErrorKind::UnexpectedEofFlowMapping
        | ErrorKind::UnclosedFlowCollection { .. } => "a comma or the closing `}` is missing",
        ErrorKind::UnclosedQuotedScalar => "the closing quote is missing",
        ErrorKind::InvalidTrailingSingleQuotedScalar | ErrorKind::InvalidTrailingDoubleQuotedScalar => {
            "there is text after the closing quote"
        }
        ErrorKind::UnknownQuotedScalarEscape | ErrorKind::InvalidQuotedScalarHexEscape => {
            "the text contains an unknown escape sequence; write a backslash as \\\\"
        }
        ErrorKind::MissingAnchorOrAliasName => {
            "`*` and `&` need a name after them; put the value in quotes if it is a text"
        }
        ErrorKind::UnexpectedCharacter { character } if !character.is_control() => {
            "a value cannot begin with this character; put it in quotes"
        }
        ErrorKind::FlowMappingValueAdjacentCollection => "a space is missing after the colon",
        ErrorKind::CommentNotSeparated => "a space is missing before `#`",
        ErrorKind::PlainScalarStartsWithDashFlowIndicator => "a single `-` between brackets needs quotes",
        ErrorKind::RecursionLimitExceeded => crate::TOO_DEEP,
        _ => return (line, error.info()),
    };
    let source = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
    let in_brackets = source.split_once('[').map_or("", |(_, rest)| rest);
    match in_brackets.chars().find_map(proto::text::look_alike) {
        Some(cause) => (line, cause),
        None if what.starts_with("a comma") && source.contains("${") => {
            (line, format!("{what}; between brackets, put a word with `${{…}}` in quotes"))
        }
        None => (line, what.to_owned()),
    }
}

/// Cause and remedy, if `text` has a character that only looks like a space, in a place where a space is syntax.
pub(crate) fn false_space(text: &str) -> Option<String> {
    let is_syntax = |at: usize, character: char| {
        text[..at].chars().next_back().is_none_or(|before| " :-".contains(before))
            || text[at + character.len_utf8()..].chars().next().is_none_or(|after| " #".contains(after))
    };
    let odd = text.char_indices().filter(|&(_, character)| !character.is_ascii() && !"‘’“”„".contains(character));
    odd.filter(|&(at, character)| is_syntax(at, character)).find_map(|(_, it)| proto::text::look_alike(it))
}

/// The name of the alias at a position in the file. The parser only reports numbers.
pub(crate) fn name_at(text: &str, index: usize) -> String {
    text.chars().skip(index + 1).take_while(|c| !c.is_whitespace() && !",[]{}".contains(*c)).collect()
}
