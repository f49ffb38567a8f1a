//! Puts values into the words of a command, so that a shell never runs them. Sweeps and pipelines use this, and
//! all other code uses its quotes.
//!
//! In the script of `sh -c`, a value with special characters is assigned to a variable, and the script gets a reference
//! to that. A shell does not parse what a variable contains. So the value stays text even where this file misjudges the
//! quotes around it.

use std::collections::BTreeMap;

const SHELLS: [&str; 6] = ["sh", "bash", "dash", "ash", "ksh", "zsh"];

/// How a shell reads a place in a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quoting {
    Bare,
    Single,
    /// Also in a here-document.
    Double,
    /// In a here-document whose delimiter has quotes.
    Literal,
}

/// Writes the values for the macros in one word of a command.
#[derive(Debug, Default)]
pub struct Inserter {
    /// For each byte of the word. Empty unless it is a script.
    quoting: Vec<Quoting>,
    /// The quoted values by the names of their variables.
    variables: BTreeMap<String, String>,
}

impl Inserter {
    /// One for each word. A script that is nothing but one macro gets its value as code.
    #[must_use]
    pub fn for_command(command: &[String]) -> Vec<Self> {
        let is_macro = |word: &str| word.starts_with("${") && word.find('}') == Some(word.len() - 1);
        let script = script_index(command).filter(|&index| !is_macro(command[index].trim()));
        let quoting = |index| if script == Some(index) { scan(&command[index]) } else { Vec::new() };
        (0..command.len()).map(|index| Self { quoting: quoting(index), ..Self::default() }).collect()
    }

    /// The text that stands for `value` at the byte `at` of the word.
    pub fn value(&mut self, at: usize, value: &str) -> String {
        match self.quoting.get(at) {
            None => value.to_owned(),
            Some(Quoting::Literal) if !value.contains('\n') => value.to_owned(),
            Some(_) if is_plain(value) => value.to_owned(),
            Some(_) => {
                // Values are inserted in two steps, on different machines. Names from a counter would collide.
                let name = format!("_v{}", &blake3::hash(value.as_bytes()).to_hex()[..12]);
                let reference = self.variable(at, &name).unwrap_or_default();
                self.variables.insert(name, quote(value));
                reference
            }
        }
    }

    /// The text that stands for several words. Between quotes, they are written for another shell.
    pub fn words(&mut self, at: usize, words: &[String]) -> String {
        if self.quoting.get(at) == Some(&Quoting::Bare) {
            return words.iter().map(|word| self.value(at, word)).collect::<Vec<_>>().join(" ");
        }
        self.value(at, &join(words))
    }

    /// The text that stands for the content of a variable. `None` where no shell would replace it.
    #[must_use]
    pub fn variable(&self, at: usize, name: &str) -> Option<String> {
        Some(match self.quoting.get(at)? {
            Quoting::Bare => format!("\"${{{name}}}\""),
            Quoting::Single => format!("'\"${{{name}}}\"'"),
            Quoting::Double | Quoting::Literal => format!("${{{name}}}"),
        })
    }

    /// Completes the word in which all macros were replaced.
    #[must_use]
    pub fn finish(self, word: &str) -> String {
        self.variables.iter().map(|(name, value)| format!("{name}={value}; ")).collect::<String>() + word
    }
}

/// Whether a shell takes `word` as it is, with or without quotes.
fn is_plain(word: &str) -> bool {
    !word.is_empty() && word.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_=+.,/:@%".contains(letter))
}

/// One word for a POSIX shell. `shlex` would also quote `--lr=0.1`, and so change the commands that are stored and shown.
#[must_use]
pub fn quote(word: &str) -> String {
    if is_plain(word) { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Joins words, with quotes where a shell needs them.
pub fn join(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let quoted: Vec<String> = words.into_iter().map(|word| quote(word.as_ref())).collect();
    quoted.join(" ")
}

/// The place of the script in a command such as `env A=1 bash -euo pipefail -c SCRIPT`.
fn script_index(command: &[String]) -> Option<usize> {
    let is_shell = |word: &String| word.rsplit('/').next().is_some_and(|name| SHELLS.contains(&name));
    let script_after = |shell: usize| {
        let (mut index, mut has_script) = (shell + 1, false);
        while let Some(letters) = command.get(index)?.strip_prefix(['-', '+']) {
            let is_short = !letters.starts_with('-');
            has_script |= is_short && letters.contains('c');
            index += if is_short && letters.ends_with(['o', 'O']) { 2 } else { 1 };
        }
        has_script.then_some(index)
    };
    (0..command.len()).filter(|&index| is_shell(&command[index])).find_map(script_after)
}

/// How a POSIX shell reads each byte of `script`.
fn scan(script: &str) -> Vec<Quoting> {
    // The bytes that end the open quotes and brackets. `<` stands for a here-document, and `#` for a comment.
    let mut open: Vec<u8> = Vec::new();
    // The delimiter of a here-document, and whether it has quotes. Its text begins in the next line.
    let (mut document, mut all) = (None::<(&str, bool)>, Vec::with_capacity(script.len()));
    for line in script.split_inclusive('\n') {
        if let Some((delimiter, is_literal)) = document {
            if line.trim() == delimiter {
                open.truncate(open.iter().position(|&end| end == b'<').unwrap_or(open.len()));
                document = None;
            } else if !open.contains(&b'<') {
                open.push(b'<');
            }
            if is_literal {
                all.resize(all.len() + line.len(), Quoting::Literal);
                continue;
            }
        }
        let (mut previous, mut is_escaped) = (b' ', false);
        for (at, byte) in line.bytes().enumerate() {
            let end = open.last().copied();
            let quoting = match end {
                Some(b'\'') => Quoting::Single,
                Some(b'"' | b'<') => Quoting::Double,
                _ => Quoting::Bare,
            };
            all.push(quoting);
            match (quoting, byte) {
                _ if std::mem::take(&mut is_escaped) => {}
                _ if end == Some(b'#') => drop(open.pop_if(|_| byte == b'\n')),
                _ if end == Some(byte) && byte != b'<' => drop(open.pop()),
                (Quoting::Single, _) => {}
                (_, b'\\') => is_escaped = true,
                (_, b'`') | (Quoting::Bare, b'\'' | b'"') => open.push(byte),
                (_, b'(') if quoting == Quoting::Bare || previous == b'$' => open.push(b')'),
                (Quoting::Bare, b'#') if b" \t;&|(".contains(&previous) => open.push(byte),
                (Quoting::Bare, b'<') if previous != b'<' => document = document.or(here_document(&line[at..])),
                _ => {}
            }
            previous = byte;
        }
    }
    all
}

/// The delimiter and whether it has quotes, if `text` begins like `<<EOF`.
fn here_document(text: &str) -> Option<(&str, bool)> {
    let word = text.strip_prefix("<<")?.trim_start_matches(['-', ' ']);
    let name = word.trim_start_matches(['\'', '"', '\\']);
    let delimiter = name.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next()?;
    delimiter.starts_with(|letter: char| !letter.is_numeric()).then_some((delimiter, name.len() < word.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_script_of_a_shell_is_found() {
        for (command, index) in [
            ("sh -c x y", Some(2)),
            ("env A=1 /bin/bash --login -euo pipefail -c x", Some(7)),
            ("bash -lc -- x", Some(3)),
            ("bash run.sh -c x", None),
            ("python -c x", None),
            ("sh -c", None),
        ] {
            assert_eq!(script_index(&command.split(' ').map(str::to_owned).collect::<Vec<_>>()), index, "{command}");
        }
    }

    #[test]
    fn the_quotes_around_a_place_are_known() {
        for (script, quoting) in [
            ("a \"'\" \\' @", Quoting::Bare),
            ("a '\"\\' \"b @\"", Quoting::Double),
            ("a \"$(b '@')\"", Quoting::Single),
            ("a \"$(b) `c @`\"", Quoting::Bare),
            ("# don't\na $((1 << 2)) <<<b\n@", Quoting::Bare),
            ("a <<END\nit's @\nEND", Quoting::Double),
            ("a <<-'END'\n@\nEND", Quoting::Literal),
            ("a <<END\n\"\nEND\nb <<'X'\n'\nX\n@", Quoting::Bare),
        ] {
            assert_eq!(scan(script)[script.find('@').unwrap()], quoting, "{script}");
        }
    }
}
