//! The one reader of the text files that people write, and explanations of the mistakes that editors hide.

pub mod progress;
pub mod shell;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark. It has no such mark, and `\n` at the ends of lines.
///
/// # Errors
/// The cause and the remedy. They fit after "cannot read FILE: ".
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, encoding, is_invalid) = encoding_rs::UTF_8.decode(bytes);
    // A line in UTF-8 that was appended to UTF-16 would be read as Chinese.
    let is_mixed = encoding == encoding_rs::UTF_16LE && (is_invalid || bytes.ends_with(b"\n"));
    if is_mixed || text.contains('\0') {
        return Err("it is not a text in UTF-8 or UTF-16, or it mixes encodings; save it as UTF-8".to_owned());
    }
    if is_invalid {
        let before = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        return Err(format!("line {} is not UTF-8 text; save it as UTF-8", before.split('\n').count()));
    }
    // DOS ends a file with Ctrl-Z. Files that were joined have a mark at the start of each part.
    let text = text.trim_end_matches('\u{1a}').replace("\n\u{feff}", "\n");
    Ok(text.replace(if text.contains('\n') { "\r\n" } else { "\r" }, "\n"))
}

/// JSON as Python writes it, with the JSON that `replacement` gives in place of each `NaN`, `Infinity` and `-Infinity`.
#[must_use]
pub fn replace_non_finite(mut rest: &str, replacement: impl Fn(&str) -> String) -> String {
    let (mut replaced, mut is_in_text, mut is_escaped) = (String::with_capacity(rest.len()), false, false);
    while let Some(letter) = rest.chars().next() {
        if let Some(word) = ["NaN", "Infinity", "-Infinity"].into_iter().find(|it| !is_in_text && rest.starts_with(it))
        {
            replaced.push_str(&replacement(word));
            rest = &rest[word.len()..];
        } else {
            is_in_text ^= letter == '"' && !is_escaped;
            is_escaped = letter == '\\' && !is_escaped;
            replaced.push(letter);
            rest = &rest[letter.len_utf8()..];
        }
    }
    replaced
}

/// Cause and remedy, if this character comes from a web page or a word processor and only looks like syntax.
#[must_use]
pub fn look_alike(character: char) -> Option<String> {
    let (name, remedy) = match character {
        '\u{a0}' | '\u{202f}' => ("a no-break space", "replace it with a space"),
        '\u{2000}'..='\u{200a}' | '\u{3000}' => ("an unusual space", "replace it with a space"),
        '\u{200b}' | '\u{2060}' | BYTE_ORDER_MARK => ("an invisible character", "remove it"),
        '‘' | '’' | '“' | '”' | '„' => ("a typographic quotation mark", "use a straight one"),
        _ => return None,
    };
    Some(format!("there is {name} (U+{:04X}); {remedy}", u32::from(character)))
}

/// The line, the cause and the remedy of an error in the JSON `text`.
#[must_use]
pub fn explain_json(text: &str, error: &serde_json::Error) -> String {
    let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
    let rest = &line[line.floor_char_boundary(error.column().saturating_sub(1))..];
    let message = error.to_string();
    let message = message.rsplit_once(" at line ").map_or(message.as_str(), |(message, _)| message);
    let begins = |words: &[&str]| words.iter().any(|word| rest.starts_with(word));
    let cause = match message {
        "trailing comma" => "there is a comma before the closing bracket; remove it",
        "recursion limit exceeded" => "the nesting is deeper than 127 levels; use fewer",
        _ if error.is_data() => "this is not an object; write keys with values, such as {\"lr\": 0.1}",
        _ if error.is_eof() => "the text ends early; add the closing quote or bracket",
        _ if begins(&["/", "#"]) => "JSON has no comments; remove it",
        _ if begins(&["NaN", "Infinity"]) => "JSON has neither NaN nor Infinity; write a number, or a text in quotes",
        _ if begins(&["True", "False", "None"]) => "JSON does not have the words of Python; write true, false or null",
        _ if begins(&["'"]) => "JSON has no single quotes; use double quotes",
        _ => &rest.chars().next().and_then(look_alike).unwrap_or_else(|| format!("{message}; correct it")),
    };
    format!("line {}, column {}: {cause}", error.line(), error.column())
}

/// A duration with suitable units: `340ms`, `12.3s`, `4m05s`, `3h12m`, `2d04h`.
#[must_use]
pub fn length(ms: u64) -> String {
    let (s, m, h) = (ms / 1_000, ms / 60_000, ms / 3_600_000);
    match s {
        0 => format!("{ms}ms"),
        1..60 => format!("{}.{}s", s, ms % 1_000 / 100),
        60..3_600 => format!("{m}m{:02}s", s % 60),
        3_600..86_400 => format!("{h}h{:02}m", m % 60),
        _ => format!("{}d{:02}h", h / 24, h % 24),
    }
}

/// Whether `name` matches a glob in which only `*` is special.
#[must_use]
pub fn matches_glob(glob: &str, name: &str) -> bool {
    let Some((first, rest)) = glob.split_once('*') else { return glob == name };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = name.strip_prefix(first).and_then(|name| name.strip_suffix(last));
    inner.and_then(|inner| middle.split('*').try_fold(inner, |rest, part| Some(rest.split_once(part)?.1))).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "name: Köln 😀\nsize: 1\n";

    fn wide(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn every_form_of_a_file_gives_the_same_text() {
        let forms = [
            TEXT.to_owned(),
            format!("\u{feff}{TEXT}"),
            format!("\u{feff}{}\u{1a}", TEXT.replace('\n', "\r\n")),
            TEXT.replace('\n', "\r"),
            TEXT.replacen('\n', "\r\n\u{feff}", 1),
        ];
        for form in forms {
            let marked = format!("\u{feff}{}", form.trim_start_matches(BYTE_ORDER_MARK));
            for bytes in [form.into_bytes(), wide(&marked, u16::to_le_bytes), wide(&marked, u16::to_be_bytes)] {
                assert_eq!(decode(&bytes).as_deref(), Ok(TEXT), "{bytes:?}");
            }
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn another_encoding_is_refused_with_the_cause() {
        let widest: Vec<u8> = "\u{feff}a".chars().map(u32::from).flat_map(u32::to_le_bytes).collect();
        for bytes in [widest, wide("a: 1", u16::to_le_bytes)] {
            assert!(decode(&bytes).unwrap_err().contains("not a text in UTF-8 or UTF-16"), "{bytes:?}");
        }
        for bytes in [&b"# a\nB\xfcro"[..], b"\n# B\xfcro"] {
            assert_eq!(decode(bytes).unwrap_err(), "line 2 is not UTF-8 text; save it as UTF-8");
        }
    }

    #[test]
    fn a_file_to_which_another_encoding_was_appended_is_refused() {
        let windows = wide("\u{feff}a\r\n", u16::to_le_bytes);
        for parts in [[&windows[..], b"secret\n"], [&windows, b"secrets\n"], [b"a\n", &windows[2..]]] {
            assert!(decode(&parts.concat()).unwrap_err().contains("mixes encodings"), "{parts:?}");
        }
    }

    #[test]
    fn errors_in_json_have_their_line_and_cause() {
        for (text, start) in [
            ("{\n\"a\": 1,\n}", "line 3, column 1: there is a comma"),
            ("{\"a\": NaN}", "line 1, column 7: JSON has neither NaN"),
            ("{\"a\": -Infinity}", "line 1, column 8: JSON has neither NaN"),
            ("{\n// a\n}", "line 2, column 1: JSON has no comments"),
            ("{'a': 1}", "line 1, column 2: JSON has no single quotes"),
            ("{\"ä\": True}", "line 1, column 8: JSON does not have the words"),
            ("{\"a\":\u{a0}1}", "line 1, column 6: there is a no-break space (U+00A0)"),
            ("{“a”: 1}", "line 1, column 2: there is a typographic"),
            ("{\"a\": 1", "line 1, column 7: the text ends early"),
            ("{\"a\" 1}", "line 1, column 6: expected `:`; correct it"),
        ] {
            let error = serde_json::from_str::<serde_json::Value>(text).unwrap_err();
            assert!(explain_json(text, &error).starts_with(start), "{text}: {}", explain_json(text, &error));
        }
    }

    #[test]
    fn a_star_stands_for_any_text() {
        for (glob, name, expected) in [
            ("*", "", true),
            ("a", "ab", false),
            ("a*a", "a", false),
            ("a*b*c", "axbxc", true),
            ("a*b*c", "axc", false),
            ("*.c", "a.cc", false),
        ] {
            assert_eq!(matches_glob(glob, name), expected, "{glob} {name}");
        }
    }
}
