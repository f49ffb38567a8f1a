//! The filter language of the search. `api::search::SearchRequest` describes it for users.
//!
//! ```text
//! any  = all { "or" all }
//! all  = term { ["and"] term }
//! term = "not" term | "(" any ")" | word [operator word]
//! ```

use std::iter::Peekable;
use std::ops::Range;

use api::error::ErrorBody;
use api::job::JobStatus;
use api::text::moment::{Tense, WallClock};
use proto::JobId;

use super::row::{Keys, SearchColumn, SearchRow};
use crate::columns::cell::Cell;

/// Maximum number of words and symbols. It allows a list of 1,000 ids.
const TOKENS_MAX: usize = 4_100;
const DEPTH_MAX: usize = 32;
/// Longer symbols come first.
const SYMBOLS: [&str; 13] = ["<=", ">=", "!=", "==", "≤", "≥", "≠", "=", "<", ">", "~", "(", ")"];
/// A smaller number is no time in milliseconds since 1970, but for example a date without its dashes.
const UNIX_MS_MIN: u64 = 100_000_000_000;
/// Shorter words are not compared with ids.
const ID_PREFIX_MIN: usize = 6;

pub(super) enum SearchFilter {
    Any(Vec<SearchFilter>),
    All(Vec<SearchFilter>),
    Not(Box<SearchFilter>),
    Exists(SearchColumn),
    Compare {
        column: SearchColumn,
        operator: &'static str,
        text: String,
        number: Option<f64>,
    },
    /// The time in this column is in the range of milliseconds since 1970.
    During(SearchColumn, Range<u64>),
    /// One of these jobs, which are sorted.
    Ids(Vec<JobId>),
    Word(String),
}

#[derive(Debug, PartialEq)]
enum Token {
    /// An operator, a parenthesis or a keyword.
    Symbol(&'static str),
    Word(String),
    /// A word with quotes, which is meant as it is written.
    Quoted(String),
}

struct FilterParser<'a> {
    tokens: Peekable<std::vec::IntoIter<Token>>,
    keys: &'a Keys,
    clock: &'a WallClock,
}

impl SearchFilter {
    pub(super) fn parse(text: &str, keys: &Keys, clock: &WallClock) -> Result<Self, ErrorBody> {
        if text.trim().is_empty() {
            return Ok(Self::All(Vec::new()));
        }
        let mut parser = FilterParser { tokens: tokens(text)?.into_iter().peekable(), keys, clock };
        let filter = parser.any(0)?;
        parser.tokens.next().map_or(Ok(filter), |_| Err(invalid("a ) has no matching (")))
    }

    /// Fails if a text is compared with a column that `has_only_numbers`.
    pub(super) fn check_texts(&self, has_only_numbers: &dyn Fn(SearchColumn) -> bool) -> Result<(), ErrorBody> {
        match self {
            Self::Any(filters) | Self::All(filters) => {
                filters.iter().try_for_each(|it| it.check_texts(has_only_numbers))
            }
            Self::Not(filter) => filter.check_texts(has_only_numbers),
            Self::Compare { column, operator, text, number: None } if *operator != "~" && has_only_numbers(*column) => {
                Err(no_number(text))
            }
            _ => Ok(()),
        }
    }

    /// Whether the filter asks for exactly this id.
    pub(super) fn names(&self, id: JobId) -> bool {
        match self {
            Self::Any(filters) | Self::All(filters) => filters.iter().any(|filter| filter.names(id)),
            Self::Ids(ids) => ids.binary_search(&id).is_ok(),
            _ => false,
        }
    }

    pub(super) fn matches(&self, row: &SearchRow, keys: &Keys) -> bool {
        match self {
            Self::Any(filters) => filters.iter().any(|filter| filter.matches(row, keys)),
            Self::All(filters) => filters.iter().all(|filter| filter.matches(row, keys)),
            Self::Not(filter) => !filter.matches(row, keys),
            Self::Exists(column) => row.get(*column).is_some(),
            Self::Compare { column, operator, text, number } => {
                row.get(*column).is_some_and(|cell| compare(&cell, operator, text, *number))
            }
            Self::During(column, range) => {
                matches!(row.get(*column), Some(Cell::Number(time)) if range.contains(&(time as u64)))
            }
            Self::Ids(ids) => ids.binary_search(&row.id).is_ok(),
            Self::Word(word) => {
                let may_be_id =
                    word.get(..ID_PREFIX_MIN).is_some_and(|start| start.bytes().all(|c| c.is_ascii_hexdigit()));
                row.texts(keys).any(|text| contains(text, word)) || (may_be_id && row.id.to_string().starts_with(word))
            }
        }
    }
}

fn compare(cell: &Cell<'_>, operator: &str, text: &str, number: Option<f64>) -> bool {
    let order = match (cell, number) {
        (Cell::Text(value), _) if operator == "~" => return contains(value, text),
        (Cell::Number(value), _) if operator == "~" => return value.to_string().contains(text),
        (Cell::Number(value), Some(number)) if value.is_nan() && number.is_nan() => Some(std::cmp::Ordering::Equal),
        (Cell::Number(value), _) => number.and_then(|number| value.partial_cmp(&number)),
        (Cell::Text(value), Some(number)) if value != text => {
            value.parse().ok().and_then(|value: f64| value.partial_cmp(&number))
        }
        (Cell::Text(value), _) => Some(value.as_ref().cmp(text)),
    };
    order.map_or(operator == "!=", |order| match operator {
        "<" => order.is_lt(),
        "<=" => order.is_le(),
        ">" => order.is_gt(),
        ">=" => order.is_ge(),
        "!=" => order.is_ne(),
        _ => order.is_eq(),
    })
}

/// Ignores the case of letters.
fn contains(text: &str, part: &str) -> bool {
    if !part.is_ascii() {
        return !text.is_ascii() && text.to_lowercase().contains(&part.to_lowercase());
    }
    part.is_empty() || text.as_bytes().windows(part.len()).any(|window| window.eq_ignore_ascii_case(part.as_bytes()))
}

impl FilterParser<'_> {
    fn accept(&mut self, symbol: &'static str) -> bool {
        self.tokens.next_if_eq(&Token::Symbol(symbol)).is_some()
    }

    fn any(&mut self, depth: usize) -> Result<SearchFilter, ErrorBody> {
        let (mut filters, mut ids) = (Vec::new(), Vec::new());
        loop {
            match self.all(depth)? {
                SearchFilter::Ids(more) => ids.extend(more),
                filter => filters.push(filter),
            }
            if !self.accept("or") {
                ids.sort_unstable();
                filters.push(SearchFilter::Ids(ids));
                return Ok(SearchFilter::Any(filters));
            }
        }
    }

    fn all(&mut self, depth: usize) -> Result<SearchFilter, ErrorBody> {
        let mut filters = vec![self.term(depth)?];
        while !matches!(self.tokens.peek(), None | Some(Token::Symbol("or" | ")"))) {
            let is_joined = self.accept("and");
            // `state is failed` would search for three words.
            let follows_word =
                matches!(filters.last(), Some(SearchFilter::Word(word)) if self.keys.column(word).is_err());
            let next = self.term(depth)?;
            // `name = my run` would search for "run" among the jobs with the name "my".
            if !is_joined
                && !follows_word
                && let SearchFilter::Word(word) = &next
            {
                return Err(invalid(&format!(
                    "{word:?} follows a condition or a column; compare with =, <, > or ~, put a value with spaces in quotes, or write \"and\" before a word"
                )));
            }
            filters.push(next);
        }
        Ok(if filters.len() == 1 { filters.remove(0) } else { SearchFilter::All(filters) })
    }

    fn term(&mut self, depth: usize) -> Result<SearchFilter, ErrorBody> {
        match self.tokens.next() {
            _ if depth > DEPTH_MAX => Err(invalid("it is nested too deeply")),
            Some(Token::Symbol("not")) => Ok(SearchFilter::Not(Box::new(self.term(depth + 1)?))),
            Some(Token::Symbol("(")) => {
                let filter = self.any(depth + 1)?;
                if self.accept(")") { Ok(filter) } else { Err(invalid("a ( is not closed")) }
            }
            Some(Token::Symbol(symbol)) => Err(invalid(&format!("a condition is missing before \"{symbol}\""))),
            Some(Token::Word(word)) if !word.contains(char::is_alphanumeric) => {
                Err(invalid(&format!("{word:?} is no operator, and no word without quotes")))
            }
            Some(Token::Word(word) | Token::Quoted(word)) => self.condition(word),
            None => Err(invalid("a condition is missing at its end")),
        }
    }

    fn condition(&mut self, word: String) -> Result<SearchFilter, ErrorBody> {
        let column = self.keys.column(&word);
        let Some(&operator) = SYMBOLS.iter().find(|symbol| !"()".contains(**symbol) && self.accept(symbol)) else {
            return Ok(column
                .ok()
                .filter(|_| word.contains(':'))
                .map_or(SearchFilter::Word(word), SearchFilter::Exists));
        };
        let (text, is_quoted) = match self.tokens.next() {
            Some(Token::Word(text)) => (text, false),
            Some(Token::Quoted(text)) => (text, true),
            _ => return Err(invalid(&format!("a value is missing after \"{word} {operator}\""))),
        };
        let (column, number) = (column?, text.parse().ok());
        let is_time = matches!(column, SearchColumn::Submitted | SearchColumn::Started | SearchColumn::Ended);
        let is_unfit = match operator {
            "~" => is_time || matches!(column, SearchColumn::Duration),
            "=" | "==" | "!=" => false,
            _ => matches!(column, SearchColumn::State),
        };
        if is_unfit {
            return Err(invalid(&format!("the operator {operator} does not fit {word}")));
        }
        let wrong = |what| invalid(&format!("{text:?} is not {what}"));
        let number = match column {
            _ if is_time => return self.time_condition(column, operator, &text),
            SearchColumn::Id if let (Ok(id), "=") = (text.parse(), operator) => return Ok(SearchFilter::Ids(vec![id])),
            SearchColumn::State if !JobStatus::parse_set(&text).is_ok_and(|states| states.len() == 1) => {
                return Err(wrong("one of queued, running, completed, failed, stopped and skipped"));
            }
            SearchColumn::Duration => {
                let with_unit = api::text::duration::parse(&text, api::text::duration::CapitalM::Unclear);
                let with_unit = with_unit.ok().map(|duration| duration.as_millis() as f64);
                // A bare number could mean seconds, as in options, or the milliseconds of the column.
                let milliseconds = if number.is_some() { number.filter(|&number| number == 0.0) } else { with_unit };
                Some(milliseconds.ok_or_else(|| wrong("a duration with its unit, such as 90s or 2h"))?)
            }
            // `0,5` and `50%` would be compared as texts.
            _ if word.contains(':') && number.is_none() && !is_quoted && operator != "~" && is_like_number(&text) => {
                return Err(no_number(&text));
            }
            _ => number,
        };
        Ok(SearchFilter::Compare { column, operator, text, number })
    }

    /// A day is a whole day. For `=` and `!=`, a time is its whole minute or second.
    fn time_condition(&self, column: SearchColumn, operator: &str, text: &str) -> Result<SearchFilter, ErrorBody> {
        let (Range { start, end }, is_day) = match text.parse::<u64>() {
            Ok(unix_ms) if unix_ms >= UNIX_MS_MIN || unix_ms == 0 => (unix_ms..unix_ms.saturating_add(1), false),
            _ => {
                let span = self.clock.span(text, daemon::unix_ms(), Tense::Past);
                span.map(|span| (span.range, span.is_day)).map_err(|why| invalid(&format!("{text:?}: {why}")))?
            }
        };
        let after = if is_day { end } else { start.saturating_add(1) };
        let during = |range| SearchFilter::During(column, range);
        Ok(match operator {
            "<" => during(0..start),
            "<=" => during(0..after),
            ">" => during(after..u64::MAX),
            ">=" => during(start..u64::MAX),
            "!=" => SearchFilter::Any(vec![during(0..start), during(end..u64::MAX)]),
            _ => during(start..end),
        })
    }
}

fn is_like_number(text: &str) -> bool {
    text.trim_end_matches('%').replacen(',', ".", 1).parse::<f64>().is_ok()
}

fn no_number(text: &str) -> ErrorBody {
    invalid(&format!("{text:?} is not a number such as 0.5 or 1e-3, and a text needs quotes and a column of texts"))
}

fn tokens(text: &str) -> Result<Vec<Token>, ErrorBody> {
    let symbol_at = |text: &str| SYMBOLS.into_iter().find(|symbol| text.starts_with(symbol));
    let (mut tokens, mut rest) = (Vec::new(), text.trim_start());
    while !rest.is_empty() {
        if tokens.len() == TOKENS_MAX {
            return Err(invalid("it is too long"));
        }
        if let Some(symbol) = symbol_at(rest) {
            tokens.push(Token::Symbol(match symbol {
                "≤" => "<=",
                "≥" => ">=",
                "≠" => "!=",
                plain => plain,
            }));
            rest = rest[symbol.len()..].trim_start();
            continue;
        }
        let (mut word, mut quote, mut chars) = (String::new(), None, rest.chars());
        while quote.is_some() || symbol_at(chars.as_str()).is_none() {
            match (chars.next(), quote) {
                (None, Some(_)) => return Err(invalid("a quote is not closed")),
                (Some('\\'), Some(_)) => word.extend(chars.next()),
                (Some(c), Some(open)) if c == open => quote = None,
                (Some('\''), None) if word.ends_with(char::is_alphanumeric) => word.push('\''),
                (Some(c @ ('"' | '\'' | '`')), None) => quote = Some(c),
                (Some(c), None)
                    if !c.is_whitespace()
                        && let Some(cause) = proto::text::look_alike(c) =>
                {
                    return Err(invalid(&cause));
                }
                (Some(c), _) if quote.is_some() || !c.is_whitespace() => word.push(c),
                _ => break,
            }
        }
        let written = rest[..rest.len() - chars.as_str().len()].trim_end();
        let keyword = ["and", "or", "not"].into_iter().find(|keyword| written.eq_ignore_ascii_case(keyword));
        let word = if written == word { Token::Word(word) } else { Token::Quoted(word) };
        tokens.push(keyword.map_or(word, Token::Symbol));
        rest = chars.as_str().trim_start();
    }
    Ok(tokens)
}

fn invalid(why: &str) -> ErrorBody {
    let hint = "write for example: metric:accuracy > 0.9 and (user = ada or tag:baseline)";
    ErrorBody::bad_input(format!("the filter is not valid: {why}"), hint)
}
