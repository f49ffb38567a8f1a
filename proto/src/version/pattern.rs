//! Patterns that select a part of a version. Every node must select the same files for a job, so the rules are here and
//! do not depend on the version of a library. `globset` would also change stored patterns: its `?` matches one byte.

use super::VersionError;

const PATTERN_MAX: usize = 256;

/// As in `.gitignore`: `*`, `?` and `[0-9]` match within a name, and `**` matches any number of directories. A pattern
/// without `/` matches at any depth. A directory that matches includes everything in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pattern(Vec<PatternPart<Vec<PatternPart<CharSet>>>>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum PatternPart<T> {
    /// Any number of names, or of characters.
    Many,
    One(T),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct CharSet {
    ranges: Vec<(char, char)>,
    is_negated: bool,
}

impl Pattern {
    /// The empty text matches everything.
    ///
    /// # Errors
    /// [`VersionError::Pattern`].
    pub fn parse(text: &str) -> Result<Self, VersionError> {
        let invalid = || VersionError::Pattern(text.to_owned());
        if text.is_empty() {
            return Ok(Self::default());
        }
        if text.len() > PATTERN_MAX || text.contains(char::is_control) {
            return Err(invalid());
        }
        let mut tokens = if text.trim_end_matches('/').contains('/') { Vec::new() } else { vec![PatternPart::Many] };
        for part in text.split('/').filter(|part| !matches!(*part, "" | ".")) {
            tokens.push(if part == "**" {
                PatternPart::Many
            } else {
                PatternPart::One(parse_name(part).ok_or_else(invalid)?)
            });
        }
        tokens.push(PatternPart::Many);
        Ok(Self(tokens))
    }

    /// Whether it matches `path`, or names something in a directory with that path.
    #[must_use]
    pub fn reaches(&self, path: &str) -> bool {
        let start = |end| Self(self.0[..end].to_vec());
        self.matches(path)
            || (self.0.first() != Some(&PatternPart::Many) && (1..self.0.len()).any(|end| start(end).matches(path)))
    }

    #[must_use]
    pub fn matches(&self, path: &str) -> bool {
        let has = |set: &CharSet, c: char| set.ranges.iter().any(|range| (range.0..=range.1).contains(&c));
        let is_name = |tokens: &Vec<PatternPart<CharSet>>, name: &str| {
            matches(tokens, name.chars(), |set, c| has(set, c) != set.is_negated)
        };
        self.0.is_empty() || matches(&self.0, path.split('/'), is_name)
    }
}

fn parse_name(text: &str) -> Option<Vec<PatternPart<CharSet>>> {
    let (mut tokens, mut chars) = (Vec::new(), text.chars());
    while let Some(c) = chars.next() {
        tokens.push(match c {
            '*' => PatternPart::Many,
            '?' => PatternPart::One(CharSet { ranges: Vec::new(), is_negated: true }),
            '[' => {
                let (set, rest) = chars.as_str().split_once(']')?;
                chars = rest.chars();
                PatternPart::One(parse_set(set))
            }
            c => PatternPart::One(CharSet { ranges: vec![(c, c)], is_negated: false }),
        });
    }
    Some(tokens)
}

fn parse_set(text: &str) -> CharSet {
    let negated = text.strip_prefix(['!', '^']);
    let chars: Vec<char> = negated.unwrap_or(text).chars().collect();
    let (mut ranges, mut rest) = (Vec::new(), chars.as_slice());
    loop {
        let (range, more) = match rest {
            [first, '-', last, more @ ..] => ((*first, *last), more),
            [one, more @ ..] => ((*one, *one), more),
            [] => return CharSet { ranges, is_negated: negated.is_some() },
        };
        ranges.push(range);
        rest = more;
    }
}

/// After a mismatch, only the last `Many` takes one more item. So no pattern needs exponential time.
fn matches<T, I: Iterator + Clone>(
    tokens: &[PatternPart<T>],
    mut items: I,
    is_match: impl Fn(&T, I::Item) -> bool,
) -> bool {
    let mut at = 0;
    let mut retry: Option<(usize, I)> = None;
    loop {
        if let Some(PatternPart::Many) = tokens.get(at) {
            at += 1;
            retry = Some((at, items.clone()));
            continue;
        }
        let Some(item) = items.next() else { return at == tokens.len() };
        if let Some(PatternPart::One(token)) = tokens.get(at)
            && is_match(token, item)
        {
            at += 1;
            continue;
        }
        let Some((after_many, rest)) = &mut retry else { return false };
        rest.next();
        (at, items) = (*after_many, rest.clone());
    }
}
